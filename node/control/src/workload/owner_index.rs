//! Owner references and the index of objects by controller.
//!
//! Owners are identified by UID, so a recreated object with the same name is not the owner.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{Kind, NAMESPACES, STATEFULSETS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use serde_json::{Value, json};

/// Returns whether a pod belongs to a StatefulSet, so that its replacement will have the same name.
pub(crate) fn has_stable_identity(pod: &Object) -> bool {
    pod.controller().is_some_and(|owner| owner.kind == STATEFULSETS.kind)
}

/// Indexes the objects of a kind by the UID of their controller.
pub(crate) fn by_controller<'a>(objects: &'a Snapshot, kind: &Kind) -> BTreeMap<&'a str, Vec<&'a Stored>> {
    let mut index: BTreeMap<&str, Vec<&Stored>> = BTreeMap::new();
    for stored in objects.list(kind) {
        if let Some(uid) = stored.object.controller_uid() {
            index.entry(uid).or_default().push(stored);
        }
    }
    index
}

/// Builds the controller owner reference that points to `owner`.
pub(crate) fn controlled_by(owner: &Object) -> Value {
    json!({
        "apiVersion": owner.api_version(),
        "kind": owner.kind(),
        "name": owner.name(),
        "uid": owner.uid(),
        "controller": true,
        "blockOwnerDeletion": true,
    })
}

/// Returns whether objects can be created in the namespace of `object`. They cannot while it is
/// terminating.
pub(crate) fn namespace_accepts_objects(objects: &Snapshot, object: &Object) -> bool {
    let namespace = object.namespace().and_then(|namespace| objects.find(&NAMESPACES, None, namespace));
    namespace.is_none_or(|namespace| !namespace.object.is_terminating())
}
