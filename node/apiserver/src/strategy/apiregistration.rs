//! Strategies of the `apiregistration.k8s.io` group.

use quorate_objects::object::Object;

use super::Strategy;
use crate::{
    printers::{Column, columns},
    validation::names,
};

pub(super) struct ApiServiceStrategy;

impl Strategy for ApiServiceStrategy {
    fn validate_name(&self, name: &str) -> Result<(), String> {
        names::path_segment(name)
    }

    fn columns(&self) -> Vec<Column> {
        let service = |api: &Object| columns::joined(api, &["spec", "service"], &["namespace", "name"], "Local");
        vec![
            Column::name(),
            Column::computed("SERVICE", service),
            Column::computed("AVAILABLE", available),
            Column::age(),
        ]
    }
}

/// Formats the `Available` condition, with its reason unless it is true.
fn available(api: &Object) -> String {
    let field = |name: &str| api.condition("Available")?.get(name)?.as_str();
    match (field("status").unwrap_or("Unknown"), field("reason")) {
        (status @ "True", _) | (status, None) => status.to_owned(),
        (status, Some(reason)) => format!("{status} ({reason})"),
    }
}
