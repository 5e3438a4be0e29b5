//! Owner references.
//!
//! A reference includes the UID, so a recreated object with the same name is not the owner.

use quorate_objects::{
    kinds::{NAMESPACES, STATEFULSETS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::clock::rfc3339;
use serde_json::{Value, json};

use crate::decision::ReconcileContext;

/// Returns whether a pod belongs to a StatefulSet, so that its replacement will have the same name.
pub(crate) fn has_stable_identity(pod: &Object) -> bool {
    pod.controller().is_some_and(|owner| owner.kind == STATEFULSETS.kind)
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

/// Builds the metadata of a new object that `owner` controls, in the owner's namespace.
pub(crate) fn owned_metadata(owner: &Object, name: &str, context: &ReconcileContext<'_>) -> Value {
    json!({
        "name": name,
        "namespace": owner.namespace(),
        "uid": context.random.uid(),
        "creationTimestamp": rfc3339(context.wall),
        "generation": 1,
        "ownerReferences": [controlled_by(owner)],
    })
}

/// Returns whether objects can be created in the namespace of `object`. They cannot while it is
/// terminating.
pub(crate) fn namespace_accepts_objects(objects: &Snapshot, object: &Object) -> bool {
    let namespace = object.namespace().and_then(|namespace| objects.find(&NAMESPACES, None, namespace));
    namespace.is_none_or(|namespace| !namespace.object.is_terminating())
}
