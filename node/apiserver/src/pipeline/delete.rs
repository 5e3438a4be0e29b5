//! What deleting an object means: pods get their grace, namespaces end contents first, finalizers are waited for, the rest goes at once.
//!
//! What a deleted object owns is collected by a controller: later, or before it if that was asked for. A pod that is bound to a node is removed when that node reports that
//! its containers are gone, because an object that is gone while its containers run would let a second copy start. Whoever gives it no grace at all
//! takes that upon himself: the pod is removed at once if its node is not heard, or has let its time pass, and otherwise when its node fails. So is
//! a pod that has ended, whatever grace it is given: nothing of it runs.
//!
//! Invariant: a pod with `deletionGracePeriodSeconds: 0` has no containers any more; users ask for at least one second.

use std::time::Duration;

use quorate_objects::{
    kinds::{Kind, NAMESPACES, NODES, PODS},
    meta::finalizers,
    object::Object,
    pod::{self, FORCED, node_name},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{Reason, Refusal},
    kv::txn::Txn,
    rpc::{ChangeKind, Propagation, Reference},
};
use serde_json::Value;

use crate::{
    errors::{Subject, Verb},
    pipeline::{self, Moment, Plan, node_leave, service_allocator},
};

/// The grace of a pod that names none, in seconds.
const GRACE: i64 = 30;

/// Plans a deletion.
pub(crate) fn plan(
    reference: &Reference,
    grace_seconds: Option<u32>,
    propagation: Propagation,
    snapshot: &Snapshot,
    moment: &Moment<'_>,
) -> Result<Plan, Refusal> {
    let (kind, subject, stored) = pipeline::existing(Verb::Delete, reference, snapshot)?;
    may_go(kind, &subject, &stored.object)?;
    let object = &stored.object;
    if kind == &PODS
        && let Some(node) = node(object, snapshot)
    {
        let has_ended = pod::is_finished(object);
        let is_given_up = has_ended || grace_seconds == Some(0);
        if !is_given_up || !object.finalizers().is_empty() || !is_overdue(object, node, moment.wall) {
            return Ok(with_grace(stored, grace_seconds, moment.wall));
        }
        if has_ended {
            return Ok(removed(stored, snapshot));
        }
        let (node, pod) = (node.name(), object.name());
        let warning =
            format!("{node} has not said that pod {pod} stopped: it may run on there until {node} is heard again");
        return Ok(Plan { warnings: vec![warning], ..removed(stored, snapshot) });
    }
    if kind == &NAMESPACES {
        return Ok(ending(stored, moment.wall, true));
    }
    let first = match propagation {
        Propagation::Background => None,
        Propagation::Foreground => Some(finalizers::FOREGROUND),
        Propagation::Orphan => Some(finalizers::ORPHAN),
    };
    if let Some(finalizer) = first.filter(|finalizer| !object.finalizers().contains(finalizer)) {
        return Ok(waiting(stored, finalizer, moment.wall));
    }
    // A node that was asked to leave and died meanwhile ends nothing in order any more.
    if !object.finalizers().is_empty() && !node_leave::is_asked(kind, object) {
        return Ok(ending(stored, moment.wall, false));
    }
    Ok(removed(stored, snapshot))
}

/// Whether a change lets go of an object whose deletion waited only for its finalizers.
pub(crate) fn is_finished(kind: &Kind, stored: &Object, next: &Object) -> bool {
    let waits_for_its_node = kind == &PODS && grace(next) != Some(0);
    next.is_terminating()
        && !stored.finalizers().is_empty()
        && next.finalizers().is_empty()
        && kind != &NAMESPACES
        && !waits_for_its_node
}

/// Marks an object as one whose deletion now waits for its finalizers only.
pub(crate) fn wait_for_finalizers(object: &mut Object) {
    object.set(&["metadata", "deletionGracePeriodSeconds"], 0);
}

fn may_go(kind: &Kind, subject: &Subject, object: &Object) -> Result<(), Refusal> {
    if kind == &NAMESPACES && object.name() == "default" {
        let because = "namespace `default` is where objects without a namespace are";
        return Err(subject.refuse(Reason::Forbidden, because).hint("delete the objects in it"));
    }
    if kind == &NODES && object.is_true("Ready") {
        let because = "the node is Ready: it would run on without being known";
        return Err(subject.refuse(Reason::Conflict, because).hint(format!(
            "to have it leave: `quorate leave {}`; if it is gone for good, stop its daemon first",
            object.name()
        )));
    }
    Ok(())
}

/// The node that a pod is bound to, if it is there.
fn node<'a>(pod: &Object, snapshot: &'a Snapshot) -> Option<&'a Object> {
    snapshot.find(&NODES, None, node_name(pod)?).map(|stored| &stored.object)
}

/// Whether a pod's node cannot be expected to say that the pod has stopped: it is not well, or should have said so before.
fn is_overdue(pod: &Object, node: &Object, wall: Timestamp) -> bool {
    !node.is_true("Ready") || pod.deletion_timestamp().is_some_and(|end| end < rfc3339(wall).as_str())
}

fn grace(object: &Object) -> Option<i64> {
    object.at(&["metadata", "deletionGracePeriodSeconds"]).and_then(Value::as_i64)
}

/// Asks the pod's node to stop it. Asked again, it gets no more time than it has, and less only if that is said.
fn with_grace(stored: &Stored, asked: Option<u32>, wall: Timestamp) -> Plan {
    let own = stored.object.at(&["spec", "terminationGracePeriodSeconds"]).and_then(Value::as_i64).unwrap_or(GRACE);
    let present = grace(&stored.object).filter(|_| stored.object.is_terminating());
    let seconds = asked.map(i64::from).or(present).unwrap_or(own).max(1);
    let mut object = stored.object.clone();
    if asked == Some(0) {
        object.set(&["metadata", "annotations", FORCED], "true");
    }
    if present.is_none_or(|present| present > seconds) {
        let end = wall.checked_add(Duration::from_secs(seconds.unsigned_abs())).unwrap_or(wall);
        object.set(&["metadata", "deletionTimestamp"], rfc3339(end));
        object.set(&["metadata", "deletionGracePeriodSeconds"], seconds);
    }
    if object == stored.object {
        return Plan::unchanged(stored, ChangeKind::Deleted, Vec::new());
    }
    rewritten(stored, object)
}

/// Removes an object at once.
fn removed(stored: &Stored, snapshot: &Snapshot) -> Plan {
    let txn =
        service_allocator::release(&stored.object, snapshot, Txn::new()).remove(stored.key.clone(), stored.modified);
    let (object, seen) = (stored.object.clone(), Some(stored.modified));
    Plan { txn, object, change: ChangeKind::Deleted, warnings: Vec::new(), seen }
}

/// Marks an object as one that goes when a controller has dealt with what it owns.
fn waiting(stored: &Stored, finalizer: &str, wall: Timestamp) -> Plan {
    let mut object = stored.object.clone();
    object.add_finalizer(finalizer);
    if !object.is_terminating() {
        object.set(&["metadata", "deletionTimestamp"], rfc3339(wall));
        wait_for_finalizers(&mut object);
    }
    rewritten(stored, object)
}

/// Marks an object as ending; a controller, or whoever set its finalizers, does the rest.
fn ending(stored: &Stored, wall: Timestamp, phase: bool) -> Plan {
    if stored.object.is_terminating() {
        return Plan::unchanged(stored, ChangeKind::Deleted, Vec::new());
    }
    let mut object = stored.object.clone();
    object.set(&["metadata", "deletionTimestamp"], rfc3339(wall));
    if phase {
        object.set(&["status", "phase"], "Terminating");
    } else {
        wait_for_finalizers(&mut object);
    }
    rewritten(stored, object)
}

fn rewritten(stored: &Stored, object: Object) -> Plan {
    let txn = Txn::new().update(stored.key.clone(), stored.modified, object.to_document());
    Plan { txn, object, change: ChangeKind::Deleted, warnings: Vec::new(), seen: Some(stored.modified) }
}

#[cfg(test)]
mod tests;
