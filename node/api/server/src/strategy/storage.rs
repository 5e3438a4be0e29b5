//! Strategies of the `storage.k8s.io` group.

use quorate_objects::object::Object;
use quorate_storage::{persistent_volume, replicated_volume};

use super::Strategy;
use crate::{
    defaults::set_at,
    errors::{FieldError, FieldReason},
    printers::{
        Column,
        columns::{self},
    },
    validation::{field::check, immutable_field, immutable_field_as, names},
};

/// The provisioners that are part of Quorate.
const BUILTIN_PROVISIONERS: [&str; 2] = [persistent_volume::PROVISIONER, replicated_volume::PROVISIONER];

/// Returns the provisioner of a class, if it is a built-in one.
fn builtin_provisioner(class: &Object) -> Option<&str> {
    class.text(&["provisioner"]).filter(|name| BUILTIN_PROVISIONERS.contains(name))
}

pub(super) struct StorageClassStrategy;

impl Strategy for StorageClassStrategy {
    fn set_defaults(&self, object: &mut Object) {
        // A built-in provisioner always creates a volume on the node of its first consumer.
        let is_builtin = builtin_provisioner(object).is_some();
        let binding_mode = if is_builtin { "WaitForFirstConsumer" } else { "Immediate" };
        set_at(object, "reclaimPolicy", "Delete");
        set_at(object, "volumeBindingMode", binding_mode);
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |class| {
            class.get("provisioner").required().syntax(names::qualified);
            class.get("reclaimPolicy").one_of(&["Delete", "Retain"]);
            let Some(provisioner) = builtin_provisioner(object) else {
                return class.get("volumeBindingMode").one_of(&["Immediate", "WaitForFirstConsumer"]);
            };
            class.get("volumeBindingMode").one_of(&["WaitForFirstConsumer"]);
            let parameters = (!object.strings(&["parameters"]).is_empty()).then_some("parameters");
            for field in parameters.into_iter().chain(["allowedTopologies", "mountOptions"]) {
                class.get(field).forbidden(&format!("for the provisioner `{provisioner}`"));
            }
        });
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        for field in ["provisioner", "parameters", "reclaimPolicy"] {
            immutable_field_as(FieldReason::Forbidden, stored, next, &[field], errors);
        }
        immutable_field(stored, next, &["volumeBindingMode"], errors);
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
