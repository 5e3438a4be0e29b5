//! Garbage collection of objects.
//!
//! Deletes objects whose owners are all deleted, pods whose node is deleted, address allocations
//! whose Service or node is deleted, and terminating objects without finalizers. Foreground and
//! orphan deletion are in `dependents.rs`.
//!
//! Invariant: an owner counts as deleted only if the snapshot has no object with its kind, name and
//! UID in the dependent's namespace. An owner of an unknown kind counts as existing, and so does the
//! namespaced owner of a cluster-scoped object. The transaction also compares the owner's absence.

use quorate_objects::{
    kinds::{ADDRESSES, Kind, NAMESPACES, NODES, PODS, range_name},
    object::{Object, Owner},
    snapshot::{Snapshot, Stored},
};
use quorate_policy::inventory;
use quorate_proto::kv::txn::Txn;

pub(crate) use self::dependents::{awaits_dependents, propagate_deletion};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::delete,
        pod::{delete_pod, force_delete},
    },
    state::ClusterState,
};

mod dependents;
mod invalid_namespace;

/// Returns whether an object depends on another one or is terminating.
pub(crate) fn is_collectable(Stored { key, object, .. }: &Stored) -> bool {
    object.is_owned() || object.is_terminating() || PODS.matches_key(key) || ADDRESSES.matches_key(key)
}

/// Deletes an object if its owners or its node no longer exist.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    let is_pod = PODS.matches_key(&stored.key);
    if let Some(without_node) = is_pod.then(|| node_absent(state.objects, &stored.object)).flatten() {
        decision.propose(force_delete(without_node, stored, context.wall));
    } else if let Some(absences) = owners_absent(state.objects, stored) {
        let remove = if is_pod { delete_pod } else { delete };
        decision.propose(remove(absences, stored, context.wall));
    } else if !is_pod
        && stored.object.is_terminating()
        && !NAMESPACES.matches_key(&stored.key)
        && stored.object.finalizers().is_empty()
    {
        decision.propose(delete(Txn::new(), stored, context.wall));
    }
    let is_collected = !decision.operations.is_empty();
    decision.propose(invalid_namespace::report(state.objects, &stored.object, is_collected, context));
}

/// Returns compares that assert the absence of all owners of an object. Returns `None` if it has no
/// owners, one of them exists, or it is exempt from garbage collection.
pub(crate) fn owners_absent(objects: &Snapshot, Stored { key, object, .. }: &Stored) -> Option<Txn> {
    if inventory::is_exempt_from_collection(key) {
        return None;
    }
    if ADDRESSES.matches_key(key) {
        return match address_owner(object) {
            Some((namespace, owner)) => all_absent(objects, namespace, &[owner]),
            None => pod_cidr_unused(objects, object),
        };
    }
    object.is_owned().then(|| all_absent(objects, object.namespace(), &object.owners()))?
}

/// Returns compares that assert the absence of all `owners`, or `None` if one may exist.
fn all_absent(objects: &Snapshot, namespace: Option<&str>, owners: &[Owner]) -> Option<Txn> {
    let mut absences = Txn::new();
    for owner in owners {
        let key = objects.owner_key(namespace, owner)?;
        if objects.uid(&key) == Some(&owner.uid) {
            return None;
        }
        let namesake = objects.get(&key).map(|other| other.modified);
        absences = absences.expect(key, namesake);
    }
    Some(absences)
}

/// Returns the owner of an address allocation, from its `spec.owner`.
fn address_owner(address: &Object) -> Option<(Option<&str>, Owner)> {
    let text = |field: &str| address.text(&["spec", "owner", field]);
    let kind = Kind::from_name(text("kind")?)?;
    let owner = Owner {
        api_version: kind.api_version(),
        kind: kind.kind.to_string(),
        name: text("name")?.to_owned(),
        uid: text("uid")?.to_owned(),
        controller: false,
    };
    Some((text("namespace"), owner))
}

/// Returns compares which assert that no node uses this pod CIDR.
///
/// The allocation names its node without a UID, because a node keeps its CIDR when it rejoins. A
/// different machine with the same name has its own CIDR.
fn pod_cidr_unused(objects: &Snapshot, range: &Object) -> Option<Txn> {
    let owner = |field: &str| range.text(&["spec", "owner", field]);
    let node = owner("name").filter(|_| owner("kind") == Some(&*NODES.kind))?;
    let key = NODES.key(None, node).ok()?;
    let found = objects.get(&key);
    let own = found.map(|node| range_name(node.object.as_node().spec().pod_cidr().unwrap_or_default()));
    let is_free = own.is_none_or(|own| !own.is_empty() && own != range.name());
    is_free.then(|| Txn::new().expect(key, found.map(|node| node.modified)))
}

/// Returns compares which assert that no agent will ever report on a pod: its node is deleted, or
/// it was deleted before being bound to a machine.
fn node_absent(objects: &Snapshot, pod: &Object) -> Option<Txn> {
    match pod.as_pod().node_name() {
        Some(node) => {
            let key = NODES.key(None, node).ok()?;
            if pod.is_terminating()
                && let Some(node) =
                    objects.get(&key).filter(|node| quorate_objects::node_role::is_placeholder(&node.object))
            {
                return Some(Txn::new().expect(key, Some(node.modified)));
            }
            objects.uid(&key).is_none().then(|| Txn::new().expect(key, None))
        }
        None => pod.is_terminating().then(Txn::new),
    }
}

#[cfg(test)]
mod tests;
