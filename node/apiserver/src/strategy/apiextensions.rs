//! Strategies of the `apiextensions.k8s.io` group.

use super::Strategy;
use crate::printers::Column;

pub(super) struct CustomResourceDefinitionStrategy;

impl Strategy for CustomResourceDefinitionStrategy {
    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::path("CREATED AT", &["metadata", "creationTimestamp"], "")]
    }
}
