//! Removes what nobody claims any more: objects whose every owner is gone, pods whose node is gone, addresses whose service or node is gone,
//! and what was asked to end and has no finalizer left. What is to go before its owner, or to stay without it, is in `collect/dependents.rs`.
//!
//! Invariant: positive knowledge only. An owner is gone if the snapshot holds no object of that kind, name and uid; an owner of a kind
//! this binary does not know is there. The transaction compares the owner's absence too.

use quorate_objects::{
    kinds::{ADDRESSES, Kind, NAMESPACES, NODES, PODS, range_name},
    object::{Object, Owner},
    snapshot::{self, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::Value;

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::delete,
        pod::{end, give_up, is_terminating, node_name},
    },
};

mod dependents;

/// Removes what nobody claims.
pub(crate) fn collect(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    dependents::settle(snapshot.objects, moment, &mut decision);
    let mut owners = Owners { objects: snapshot.objects, there: None };
    for stored in snapshot.objects.all() {
        let is_pod = PODS.is_at(&stored.key);
        let txn = if let Some(without_node) = is_pod.then(|| without_node(snapshot.objects, &stored.object)).flatten() {
            give_up(without_node, stored, moment.wall)
        } else if let Some(absences) = owners.absences(stored) {
            if is_pod { end(absences, stored, moment.wall) } else { delete(absences, stored, moment.wall) }
        } else if is_pod {
            continue;
        } else if is_terminating(&stored.object)
            && !NAMESPACES.is_at(&stored.key)
            && stored.object.finalizers().is_empty()
        {
            delete(Txn::new(), stored, moment.wall)
        } else {
            continue;
        };
        decision.propose(txn);
    }
    decision
}

/// Looks for the owners of one object after the other.
struct Owners<'a> {
    objects: &'a snapshot::Snapshot,
    /// Those of which one was there last, and their namespace: the pods of a set stand side by side, and it is looked for once.
    there: Option<(Option<&'a str>, &'a [Value])>,
}

impl<'a> Owners<'a> {
    /// The compares by which all owners of an object are gone; `None` if it has no owner, or one that is there.
    fn absences(&mut self, stored: &'a Stored) -> Option<Txn> {
        let object = &stored.object;
        if ADDRESSES.is_at(&stored.key) {
            return match claimant(object) {
                Some((namespace, owner)) => absences(self.objects, namespace, &[owner]),
                None => without_range(self.objects, object),
            };
        }
        if !object.is_owned() {
            return None;
        }
        let named = Some((object.namespace(), object.items(&["metadata", "ownerReferences"])));
        if self.there == named {
            return None;
        }
        let gone = absences(self.objects, object.namespace(), &object.owners());
        if gone.is_none() {
            self.there = named;
        }
        gone
    }
}

/// The compares by which all of these owners are gone; `None` if one is there.
fn absences(objects: &snapshot::Snapshot, namespace: Option<&str>, owners: &[Owner]) -> Option<Txn> {
    let mut absences = Txn::new();
    for owner in owners {
        let kind = Kind::of(&owner.api_version, &owner.kind)?;
        let key = kind.key(namespace, &owner.name).ok()?;
        let found = objects.get(&key);
        if found.is_some_and(|found| found.object.uid() == owner.uid) {
            return None;
        }
        absences = absences.expect(key, found.map(|other| other.modified));
    }
    Some(absences)
}

/// Who an address was given to, from its `spec.owner`.
fn claimant(address: &Object) -> Option<(Option<&str>, Owner)> {
    let text = |field: &str| address.text(&["spec", "owner", field]);
    let kind = Kind::named(text("kind")?)?;
    let owner = Owner {
        api_version: kind.api_version(),
        kind: kind.kind.to_owned(),
        name: text("name")?.to_owned(),
        uid: text("uid")?.to_owned(),
        controller: false,
    };
    Some((text("namespace"), owner))
}

/// The compares by which no node has this part of the pod range any more. Its record names a node without a uid, since that keeps the range when
/// it begins anew; another machine of that name has a range of its own.
fn without_range(objects: &snapshot::Snapshot, range: &Object) -> Option<Txn> {
    let owner = |field: &str| range.text(&["spec", "owner", field]);
    let node = owner("name").filter(|_| owner("kind") == Some(NODES.kind))?;
    let key = NODES.key(None, node).ok()?;
    let found = objects.get(&key);
    let own = found.map(|node| range_name(node.object.text(&["spec", "podCIDR"]).unwrap_or_default()));
    let is_free = own.is_none_or(|own| !own.is_empty() && own != range.name());
    is_free.then(|| Txn::new().expect(key, found.map(|node| node.modified)))
}

/// The compares by which no agent will ever report on a pod: its node is gone, or it was asked to end before it had one.
fn without_node(objects: &snapshot::Snapshot, pod: &Object) -> Option<Txn> {
    match node_name(pod) {
        Some(node) => {
            let key = NODES.key(None, node).ok()?;
            objects.get(&key).is_none().then(|| Txn::new().expect(key, None))
        }
        None => is_terminating(pod).then(Txn::new),
    }
}

#[cfg(test)]
mod tests;
