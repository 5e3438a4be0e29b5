//! What owners that are being deleted wait for: that what they own has gone first, or belongs to nobody.
//!
//! Invariant: an owner is let go only on a snapshot in which nothing is left to wait for, and only if it is still as it was there. What
//! comes to belong to it later finds it ending, and is collected with it.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{Kind, PODS},
    meta::finalizers::{FOREGROUND, ORPHAN},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::Value;

use crate::{
    decision::{Decision, Moment},
    object::{
        edit::{mark_deleted, update},
        pod::end,
    },
};

/// Deals with what is owned by what waits for that.
pub(super) fn settle(objects: &Snapshot, moment: &Moment<'_>, decision: &mut Decision) {
    let waits = |owner: &&Stored| {
        owner.object.is_terminating()
            && owner.object.finalizers().iter().any(|name| [FOREGROUND, ORPHAN].contains(name))
    };
    let owners: Vec<&Stored> = objects.all().map(AsRef::as_ref).filter(waits).collect();
    if owners.is_empty() {
        return;
    }
    let owned = by_owner(objects);
    for owner in owners {
        let uid = owner.object.uid();
        let dependents = owned.get(uid).map_or(&[][..], Vec::as_slice);
        let orphans = owner.object.finalizers().contains(&ORPHAN);
        for (dependent, _) in dependents {
            decision.propose(match PODS.is_at(&dependent.key) {
                _ if orphans || is_shared(objects, &dependent.object, uid) => {
                    update(Txn::new(), dependent, &without_owner(&dependent.object, uid))
                }
                true => end(Txn::new(), dependent, moment.wall),
                false => update(Txn::new(), dependent, &first_what_it_owns(&dependent.object, moment)),
            });
        }
        match dependents.iter().filter(|(_, blocks)| orphans || *blocks).count() {
            0 => decision.propose(update(Txn::new(), owner, &released(&owner.object))),
            left => decision.explain(&owner.key, format!("waits for {left} objects that belong to it")),
        }
    }
}

/// All objects by the uids of their owners, each with whether that owner waits for it.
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

/// Deletes an object as its owner is deleted: after what it owns itself.
fn first_what_it_owns(object: &Object, moment: &Moment<'_>) -> Object {
    let mut leaving = object.clone();
    if !object.is_terminating() {
        leaving.add_finalizer(FOREGROUND);
        mark_deleted(&mut leaving, moment.wall);
    }
    leaving
}

/// Whether an object has another owner that stays, or may: then it only lets go of this one, as in Kubernetes.
fn is_shared(objects: &Snapshot, object: &Object, owner: &str) -> bool {
    object.owners().iter().filter(|other| other.uid != owner).any(|other| {
        let Some(kind) = Kind::of(&other.api_version, &other.kind) else { return true };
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

fn released(owner: &Object) -> Object {
    let mut released = owner.clone();
    released.remove_finalizer(FOREGROUND);
    released.remove_finalizer(ORPHAN);
    released
}
