//! Who manages whom, looked up once per decision.
//!
//! Invariant: an owner is known by its uid; another object of the same name is not the owner.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{Kind, NAMESPACES, STATEFULSETS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use serde_json::{Value, json};

/// Whether a pod has a name of its own that its successor will have too: it is a stateful set's.
pub(crate) fn is_one_of_a_kind(pod: &Object) -> bool {
    pod.controller().is_some_and(|owner| owner.kind == STATEFULSETS.kind)
}

/// The objects of a kind by the uid of their controller.
pub(crate) fn by_controller<'a>(objects: &'a Snapshot, kind: &Kind) -> BTreeMap<&'a str, Vec<&'a Stored>> {
    let mut index: BTreeMap<&str, Vec<&Stored>> = BTreeMap::new();
    for stored in objects.list(kind) {
        if let Some(uid) = stored.object.controller_uid() {
            index.entry(uid).or_default().push(stored);
        }
    }
    index
}

/// The owner reference by which `owner` manages an object.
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

/// Whether new objects may be made in the namespace of `object`: not while it ends.
pub(crate) fn may_create_beside(objects: &Snapshot, object: &Object) -> bool {
    let namespace = object.namespace().and_then(|namespace| objects.find(&NAMESPACES, None, namespace));
    namespace.is_none_or(|namespace| !namespace.object.is_terminating())
}
