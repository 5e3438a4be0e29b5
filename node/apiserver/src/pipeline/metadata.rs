//! The rules of `metadata` that hold for every kind: what only the cluster sets, and when a generation rises.
//!
//! Invariant: what users send never reaches `status`, `uid`, times or the generation; those of the stored object stay.

use quorate_objects::{
    kinds::{CONFIGMAPS, SECRETS},
    object::Object,
    patch::MANAGED,
};
use quorate_proto::{clock::rfc3339, random::Random};
use serde_json::Value;

use crate::pipeline::Moment;

/// The annotation that keeps the manifest an object was last applied from.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// What only the cluster sets, and keeps when an object is changed.
const KEPT: &[&str] = &["uid", "creationTimestamp", "generation", "deletionTimestamp", "deletionGracePeriodSeconds"];

/// What is never stored.
const DROPPED: &[&str] = &["resourceVersion", "selfLink"];

/// Leaves out what only the cluster sets.
pub(crate) fn strip(object: &mut Object) {
    for field in KEPT.iter().chain(DROPPED) {
        object.unset(&["metadata", field]);
    }
    object.unset(&["status"]);
}

/// Gives a new object what every object has.
pub(crate) fn create(object: &mut Object, moment: &Moment<'_>) {
    object.set(&["metadata", "uid"], moment.chance().uid());
    object.set(&["metadata", "creationTimestamp"], rfc3339(moment.wall));
    managed(object, moment);
    // What configures pods is counted too: so it is known to have changed without anything of its contents being kept.
    if object.at(&["spec"]).is_some() || [CONFIGMAPS.kind, SECRETS.kind].contains(&object.kind()) {
        object.set(&["metadata", "generation"], 1);
    }
}

/// Takes over from the stored object what a change by a user does not touch.
pub(crate) fn carry(stored: &Object, next: &mut Object, moment: &Moment<'_>) {
    strip(next);
    if let Some(entries) = stored.at(&MANAGED).filter(|_| next.items(&MANAGED).is_empty()) {
        next.set(&MANAGED, entries.clone());
    }
    managed(next, moment);
    for field in KEPT {
        if let Some(value) = stored.at(&["metadata", field]) {
            next.set(&["metadata", field], value.clone());
        }
    }
    if let Some(status) = stored.at(&["status"]) {
        next.set(&["status"], status.clone());
    }
}

/// Keeps of `managedFields` who applied what, and gives an entry that is new its time. What other clusters note there is of no use here.
fn managed(object: &mut Object, moment: &Moment<'_>) {
    let mut entries = object.items(&MANAGED).to_vec();
    entries.retain(|entry| {
        entry.get("manager").is_some_and(Value::is_string)
            && entry.get("operation").is_some_and(|operation| operation == "Apply")
            && entry.get("fieldsV1").is_some_and(Value::is_object)
    });
    for entry in entries.iter_mut().filter_map(Value::as_object_mut) {
        entry.entry("time").or_insert_with(|| rfc3339(moment.wall).into());
    }
    if entries.is_empty() {
        object.unset(&MANAGED);
    } else {
        object.set(&MANAGED, entries);
    }
}

/// Raises the generation if anything but `metadata` and `status` changed: what a controller has to deal with.
pub(crate) fn generation(stored: &Object, next: &mut Object) {
    let wanted = |object: &Object| {
        let mut map = object.as_map().clone();
        map.retain(|field, _| field != "metadata" && field != "status");
        map
    };
    // Config maps and secrets of earlier versions have none yet.
    let counted = stored.at(&["metadata", "generation"]).and_then(Value::as_i64).is_some()
        || [CONFIGMAPS.kind, SECRETS.kind].contains(&stored.kind());
    if counted && wanted(stored) != wanted(next) {
        next.set(&["metadata", "generation"], stored.generation() + 1);
    }
}
