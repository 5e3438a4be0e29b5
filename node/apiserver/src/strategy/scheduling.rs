//! Strategies of the `scheduling.k8s.io` group.

use quorate_objects::{kinds::Registry, object::Object};

use super::Strategy;
use crate::{
    errors::FieldError,
    printers::Column,
    validation::{self, immutable_field, typed},
};

pub(super) struct PriorityClassStrategy;

impl Strategy for PriorityClassStrategy {
    fn set_defaults(&self, object: &mut Object) {
        if object.at(&["preemptionPolicy"]).is_none() {
            object.set(&["preemptionPolicy"], "PreemptLowerPriority");
        }
    }

    fn validate(&self, object: &Object, _: &Registry, errors: &mut Vec<FieldError>) {
        typed(object, errors, validation::scheduling::priority_class);
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        for field in ["value", "preemptionPolicy"] {
            immutable_field(stored, next, &[field], errors);
        }
    }

    fn columns(&self) -> Vec<Column> {
        vec![
            Column::name(),
            Column::path("VALUE", &["value"], "0"),
            Column::path("GLOBAL-DEFAULT", &["globalDefault"], "false"),
            Column::age(),
            Column::path("PREEMPTIONPOLICY", &["preemptionPolicy"], "PreemptLowerPriority"),
        ]
    }
}
