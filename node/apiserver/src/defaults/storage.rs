//! Defaults of persistent volume claims and storage classes.

use quorate_objects::object::Object;
use serde_json::{Map, Value};

use super::missing;

/// Fills in the spec of a claim. Its class is chosen by a controller, which knows the default.
pub(super) fn claim(spec: &mut Map<String, Value>) {
    missing(spec, "volumeMode", "Filesystem");
}

/// Fills in a storage class. Kubernetes would bind at once; here a volume is always made where it is first used.
pub(super) fn class(class: &mut Object) {
    for (field, value) in [("reclaimPolicy", "Delete"), ("volumeBindingMode", "WaitForFirstConsumer")] {
        if class.at(&[field]).is_none() {
            class.set(&[field], value);
        }
    }
}
