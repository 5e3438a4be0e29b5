//! Strategies of the `scheduling.k8s.io` group.

use quorate_objects::object::Object;

use super::Strategy;
use crate::{
    defaults::set_at,
    errors::{FieldError, FieldReason},
    printers::Column,
    validation::{self, immutable_field, immutable_field_as, typed},
};

pub(super) struct PriorityClassStrategy;

impl Strategy for PriorityClassStrategy {
    fn set_defaults(&self, object: &mut Object) {
        set_at(object, "preemptionPolicy", "PreemptLowerPriority");
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        typed(object, errors, validation::scheduling::priority_class);
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field_as(FieldReason::Forbidden, stored, next, &["value"], errors);
        immutable_field(stored, next, &["preemptionPolicy"], errors);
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
