//! Garbage collection of objects.
//!
//! Deletes objects whose owners are all deleted, pods whose node is deleted, address allocations
//! whose Service or node is deleted, and terminating objects without finalizers. Foreground and
//! orphan deletion are in `dependents.rs`.
//!
//! Invariant: an owner counts as deleted only if the snapshot has no object with its kind, name and
//! UID. An owner of an unknown kind counts as existing. The transaction also compares the owner's
//! absence.

use quorate_objects::{
    kinds::{ADDRESSES, NAMESPACES, NODES, PODS, Registry, range_name},
    object::{Object, Owner},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::Value;

use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::delete,
        pod::{delete_pod, force_delete},
    },
    state::ClusterState,
};

mod dependents;

/// Deletes objects whose owners or nodes no longer exist.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    dependents::propagate_deletion(state.objects, state.registry, context, &mut decision);
    let mut owners = OwnerLookup { objects: state.objects, registry: state.registry, last_live: None };
    for stored in state.objects.all() {
        let is_pod = PODS.matches_key(&stored.key);
        let txn = if let Some(without_node) = is_pod.then(|| node_absent(state.objects, &stored.object)).flatten() {
            force_delete(without_node, stored, context.wall)
        } else if let Some(absences) = owners.owners_absent(stored) {
            if is_pod { delete_pod(absences, stored, context.wall) } else { delete(absences, stored, context.wall) }
        } else if is_pod {
            continue;
        } else if stored.object.is_terminating()
            && !NAMESPACES.matches_key(&stored.key)
            && stored.object.finalizers().is_empty()
        {
            delete(Txn::new(), stored, context.wall)
        } else {
            continue;
        };
        decision.propose(txn);
    }
    decision
}

/// Checks whether the owners of successive objects exist.
struct OwnerLookup<'a> {
    objects: &'a Snapshot,
    registry: &'a Registry,
    /// The namespace and owner references of the last object with a live owner. The pods of a set
    /// are adjacent in key order, so their owner is looked up once.
    last_live: Option<(Option<&'a str>, &'a [Value])>,
}

impl<'a> OwnerLookup<'a> {
    /// Returns compares that assert the absence of all owners of an object. Returns `None` if it
    /// has no owners or one of them exists.
    fn owners_absent(&mut self, stored: &'a Stored) -> Option<Txn> {
        let object = &stored.object;
        if ADDRESSES.matches_key(&stored.key) {
            return match address_owner(object, self.registry) {
                Some((namespace, owner)) => all_absent(self.objects, self.registry, namespace, &[owner]),
                None => pod_cidr_unused(self.objects, object),
            };
        }
        if !object.is_owned() {
            return None;
        }
        let references = Some((object.namespace(), object.items(&["metadata", "ownerReferences"])));
        if self.last_live == references {
            return None;
        }
        let gone = all_absent(self.objects, self.registry, object.namespace(), &object.owners());
        if gone.is_none() {
            self.last_live = references;
        }
        gone
    }
}

/// Returns compares that assert the absence of all `owners`, or `None` if one exists.
fn all_absent(objects: &Snapshot, registry: &Registry, namespace: Option<&str>, owners: &[Owner]) -> Option<Txn> {
    let mut absences = Txn::new();
    for owner in owners {
        let kind = registry.by_type_meta(&owner.api_version, &owner.kind)?;
        let key = kind.key(namespace, &owner.name).ok()?;
        let found = objects.get(&key);
        if found.is_some_and(|found| found.object.uid() == owner.uid) {
            return None;
        }
        absences = absences.expect(key, found.map(|other| other.modified));
    }
    Some(absences)
}

/// Returns the owner of an address allocation, from its `spec.owner`.
fn address_owner<'a>(address: &'a Object, registry: &Registry) -> Option<(Option<&'a str>, Owner)> {
    let text = |field: &str| address.text(&["spec", "owner", field]);
    let kind = registry.by_name(text("kind")?)?;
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
/// it was deleted before being bound.
fn node_absent(objects: &Snapshot, pod: &Object) -> Option<Txn> {
    match pod.as_pod().node_name() {
        Some(node) => {
            let key = NODES.key(None, node).ok()?;
            objects.get(&key).is_none().then(|| Txn::new().expect(key, None))
        }
        None => pod.is_terminating().then(Txn::new),
    }
}

#[cfg(test)]
mod tests;
