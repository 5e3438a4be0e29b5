//! Defaults for persistent volume claims and storage classes.

use quorate_objects::object::Object;
use serde_json::{Map, Value};

use super::set_if_missing;

/// Sets the defaults of a claim spec. A controller assigns the default storage class.
pub(super) fn claim(spec: &mut Map<String, Value>) {
    set_if_missing(spec, "volumeMode", "Filesystem");
}

/// Sets the defaults of a StorageClass. Kubernetes binds immediately by default, but here a volume
/// is always provisioned on the node of its first consumer.
pub(super) fn class(class: &mut Object) {
    for (field, value) in [("reclaimPolicy", "Delete"), ("volumeBindingMode", "WaitForFirstConsumer")] {
        if class.at(&[field]).is_none() {
            class.set(&[field], value);
        }
    }
}
