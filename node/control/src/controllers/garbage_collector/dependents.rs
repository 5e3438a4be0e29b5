//! Foreground and orphan deletion.
//!
//! A terminating owner waits until its dependents are deleted or orphaned. Its finalizer is removed
//! only if the snapshot has no blocking dependent and the owner is unchanged since that snapshot. A
//! dependent that is created later is garbage collected with the owner.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{PODS, Registry},
    meta::finalizers::{FOREGROUND, ORPHAN},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::Value;

use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{mark_deleted, update},
        pod::delete_pod,
    },
};

/// Deletes or orphans the dependents of owners that have the `foregroundDeletion` or `orphan`
/// finalizer.
pub(super) fn propagate_deletion(
    objects: &Snapshot,
    registry: &Registry,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) {
    let is_waiting = |owner: &&Stored| {
        owner.object.is_terminating()
            && owner.object.finalizers().iter().any(|name| [FOREGROUND, ORPHAN].contains(name))
    };
    let owners: Vec<&Stored> = objects.all().map(AsRef::as_ref).filter(is_waiting).collect();
    if owners.is_empty() {
        return;
    }
    let owned = by_owner(objects);
    for owner in owners {
        let uid = owner.object.uid();
        let dependents = owned.get(uid).map_or(&[][..], Vec::as_slice);
        let orphans = owner.object.finalizers().contains(&ORPHAN);
        for (dependent, _) in dependents {
            decision.propose(match PODS.matches_key(&dependent.key) {
                _ if orphans || is_shared(objects, registry, &dependent.object, uid) => {
                    update(Txn::new(), dependent, &without_owner(&dependent.object, uid))
                }
                true => delete_pod(Txn::new(), dependent, context.wall),
                false => update(Txn::new(), dependent, &with_foreground_deletion(&dependent.object, context)),
            });
        }
        match dependents.iter().filter(|(_, blocks)| orphans || *blocks).count() {
            0 => decision.propose(update(Txn::new(), owner, &without_gc_finalizers(&owner.object))),
            left => decision.explain(&owner.key, format!("waiting for {left} dependent objects")),
        }
    }
}

/// Indexes all objects by owner UID, each with its `blockOwnerDeletion` flag.
fn by_owner(objects: &Snapshot) -> BTreeMap<&str, Vec<(&Stored, bool)>> {
    let mut owned: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for stored in objects.all() {
        for reference in stored.object.items(&["metadata", "ownerReferences"]) {
            let blocks = reference.get("blockOwnerDeletion") == Some(&Value::Bool(true));
            if let Some(uid) = reference.get("uid").and_then(Value::as_str) {
                owned.entry(uid).or_default().push((&**stored, blocks));
            }
        }
    }
    owned
}

/// Marks a dependent for foreground deletion, so that its own dependents are deleted first.
fn with_foreground_deletion(object: &Object, context: &ReconcileContext<'_>) -> Object {
    let mut leaving = object.clone();
    if !object.is_terminating() {
        leaving.add_finalizer(FOREGROUND);
        mark_deleted(&mut leaving, context.wall);
    }
    leaving
}

/// Returns whether an object has another owner that is live or of an unknown kind. As in
/// Kubernetes, such an object only loses its reference to `owner`.
fn is_shared(objects: &Snapshot, registry: &Registry, object: &Object, owner: &str) -> bool {
    object.owners().iter().filter(|other| other.uid != owner).any(|other| {
        let Some(kind) = registry.by_type_meta(&other.api_version, &other.kind) else { return true };
        let found = objects.find(kind, object.namespace(), &other.name).map(|found| &found.object);
        found.is_some_and(|found| found.uid() == other.uid && !found.is_terminating())
    })
}

fn without_owner(object: &Object, owner: &str) -> Object {
    let mut freed = object.clone();
    let mut owners = object.items(&["metadata", "ownerReferences"]).to_vec();
    owners.retain(|reference| reference.get("uid").and_then(Value::as_str) != Some(owner));
    freed.set(&["metadata", "ownerReferences"], owners);
    freed
}

fn without_gc_finalizers(owner: &Object) -> Object {
    let mut released = owner.clone();
    released.remove_finalizer(FOREGROUND);
    released.remove_finalizer(ORPHAN);
    released
}
