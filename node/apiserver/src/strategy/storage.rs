//! Strategies of the `storage.k8s.io` group.

use quorate_objects::object::Object;

use super::Strategy;
use crate::{
    errors::FieldError,
    printers::{
        Column,
        columns::{self},
    },
    validation::immutable_field,
};

pub(super) struct StorageClassStrategy;

impl Strategy for StorageClassStrategy {
    fn set_defaults(&self, object: &mut Object) {
        // Kubernetes binds immediately by default, but here a volume is always provisioned on the
        // node of its first consumer.
        for (field, value) in [("reclaimPolicy", "Delete"), ("volumeBindingMode", "WaitForFirstConsumer")] {
            if object.at(&[field]).is_none() {
                object.set(&[field], value);
            }
        }
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        for field in ["provisioner", "reclaimPolicy"] {
            immutable_field(stored, next, &[field], errors);
        }
    }

    fn delete_returns_object(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        vec![
            Column::computed("NAME", columns::storage::class_name),
            Column::path("PROVISIONER", &["provisioner"], ""),
            Column::path("RECLAIMPOLICY", &["reclaimPolicy"], "Delete"),
            Column::path("VOLUMEBINDINGMODE", &["volumeBindingMode"], "WaitForFirstConsumer"),
            Column::path("ALLOWVOLUMEEXPANSION", &["allowVolumeExpansion"], "false"),
            Column::age(),
        ]
    }
}
