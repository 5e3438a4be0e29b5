//! Metadata rules for all kinds: server-managed fields and `generation`.
//!
//! Invariant: user input never changes `status`, `uid`, timestamps or `generation`. The stored
//! values are preserved.

use quorate_objects::{object::Object, patch::MANAGED_FIELDS};
use quorate_proto::{clock::rfc3339, random::Random};
use serde_json::Value;

use crate::{pipeline::RequestContext, strategy::Strategy};

/// Annotation that holds the last applied manifest.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Server-managed fields that are preserved across updates.
const SERVER_MANAGED: &[&str] =
    &["uid", "creationTimestamp", "generation", "deletionTimestamp", "deletionGracePeriodSeconds"];

/// Fields that are never stored.
const NOT_STORED: &[&str] = &["resourceVersion", "selfLink"];

/// Removes the server-managed fields and `status`.
pub(crate) fn strip(object: &mut Object) {
    for field in SERVER_MANAGED.iter().chain(NOT_STORED) {
        object.unset(&["metadata", field]);
    }
    object.unset(&["status"]);
}

/// Sets the server-managed metadata of a new object.
pub(crate) fn create(strategy: &dyn Strategy, object: &mut Object, context: &RequestContext<'_>) {
    object.set(&["metadata", "uid"], context.rng().uid());
    object.set(&["metadata", "creationTimestamp"], rfc3339(context.wall));
    normalize_managed_fields(object, context);
    if object.at(&["spec"]).is_some() || strategy.always_has_generation() {
        object.set(&["metadata", "generation"], 1);
    }
}

/// Copies the server-managed metadata and `status` from the stored object to an update.
pub(crate) fn preserve(stored: &Object, next: &mut Object, context: &RequestContext<'_>) {
    strip(next);
    if let Some(entries) = stored.at(&MANAGED_FIELDS).filter(|_| next.items(&MANAGED_FIELDS).is_empty()) {
        next.set(&MANAGED_FIELDS, entries.clone());
    }
    normalize_managed_fields(next, context);
    for field in SERVER_MANAGED {
        if let Some(value) = stored.at(&["metadata", field]) {
            next.set(&["metadata", field], value.clone());
        }
    }
    if let Some(status) = stored.at(&["status"]) {
        next.set(&["status"], status.clone());
    }
}

/// Retains only the `Apply` entries of `managedFields` and timestamps new ones. Other entries, such
/// as those from other clusters, are not used here.
fn normalize_managed_fields(object: &mut Object, context: &RequestContext<'_>) {
    let mut entries = object.items(&MANAGED_FIELDS).to_vec();
    entries.retain(|entry| {
        entry.get("manager").is_some_and(Value::is_string)
            && entry.get("operation").is_some_and(|operation| operation == "Apply")
            && entry.get("fieldsV1").is_some_and(Value::is_object)
    });
    for entry in entries.iter_mut().filter_map(Value::as_object_mut) {
        entry.entry("time").or_insert_with(|| rfc3339(context.wall).into());
    }
    if entries.is_empty() {
        object.unset(&MANAGED_FIELDS);
    } else {
        object.set(&MANAGED_FIELDS, entries);
    }
}

/// Increments the generation if anything other than `metadata` and `status` changed.
pub(crate) fn bump_generation(strategy: &dyn Strategy, stored: &Object, next: &mut Object) {
    let desired_state = |object: &Object| {
        let mut map = object.as_map().clone();
        map.retain(|field, _| field != "metadata" && field != "status");
        map
    };
    // Config maps and secrets from earlier versions have no generation yet.
    let counted =
        stored.at(&["metadata", "generation"]).and_then(Value::as_i64).is_some() || strategy.always_has_generation();
    if counted && desired_state(stored) != desired_state(next) {
        next.set(&["metadata", "generation"], stored.generation() + 1);
    }
}
