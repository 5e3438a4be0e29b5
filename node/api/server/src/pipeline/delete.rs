//! Object deletion: graceful pod termination, namespace termination and finalizers.
//!
//! A namespace's contents are deleted first, and an object with finalizers waits for them. Other
//! objects are removed immediately. The garbage collector deletes dependents afterwards, or first
//! with foreground propagation.
//!
//! A bound pod is removed when its node reports that its containers have stopped. Removing it
//! earlier would let a second copy start. A client that requests a grace period of zero frees the name
//! at once, and the next pod waits for the volumes instead (see [`stopping_pod`]). If that is not
//! possible, the pod is removed once its node is not ready or has missed the deadline. The same
//! applies to a finished pod with any grace period, because none of its containers are running.
//!
//! Finalizers retain the object of a deleted node, but not its machine's identity. A forced deletion
//! of a node skips them.
//!
//! Invariant: a pod with `deletionGracePeriodSeconds: 0` has no containers. The grace period of a
//! user request is at least one second.

use std::time::Duration;

use quorate_objects::{
    kinds::{CLEANUP_FINALIZER, Kind, NAMESPACES, NODES, PODS},
    meta::finalizers,
    node_role,
    object::Object,
    pod::FORCED,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    kv::txn::{MAX_OPERATIONS, MAX_TXN, Txn},
    rpc::{ChangeKind, Propagation, Reference, write::DeleteOptions},
};
use quorate_storage::{single_writer::HOLD_FINALIZER, stopping_pod};
use serde_json::Value;

use crate::{
    errors::{ErrorSubject, StatusError, Verb},
    pipeline::{self, RequestContext, WritePlan, node_leave, node_volumes, service_allocator},
};

/// Default termination grace period in seconds.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// Plans a deletion.
pub(crate) fn plan(
    reference: &Reference,
    options: &DeleteOptions,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let deletion = plan_object(reference, options, snapshot, context)?;
    Ok(node_volumes::protect(deletion, snapshot, context.wall))
}

/// Plans the change to the deleted object itself.
fn plan_object(
    reference: &Reference,
    options: &DeleteOptions,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let (kind, subject, stored) = pipeline::existing(Verb::Delete, reference, snapshot, context.registry)?;
    pipeline::check_preconditions(&subject, stored, &options.preconditions)?;
    // A stolen node may stay Ready and ignore the request to leave, so its deletion can be forced.
    let has_other_member =
        || snapshot.members().any(|member| member.key != stored.key && member.object.as_node().is_ready());
    if !(kind == &NODES && options.grace_seconds == Some(0) && has_other_member()) {
        check_deletable(kind, &subject, &stored.object)?;
    }
    let (object, grace_seconds) = (&stored.object, options.grace_seconds);
    if kind == &NODES && grace_seconds == Some(0) {
        return Ok(force_node_deletion(stored, options.propagation, snapshot, context.wall));
    }
    if kind == &PODS
        && let Some(node) = bound_node(object, snapshot)
    {
        let has_ended = object.as_pod().is_finished();
        let is_forced = has_ended || grace_seconds == Some(0);
        let own_grace = object.as_pod().spec().termination_grace_period_seconds();
        // A hold on a claim only gives the node time, so it replaces the node's report only on request.
        let is_immediate = match grace_seconds {
            Some(seconds) => seconds == 0,
            None => own_grace == Some(0) && stopping_pod::shared_claims(snapshot, object).is_empty(),
        };
        if is_immediate && let Some(plan) = remove_running_pod(stored, node, snapshot, context.wall) {
            return Ok(plan);
        }
        if !is_forced || !object.finalizers().is_empty() || !is_overdue(object, node, context.wall) {
            return Ok(terminate_gracefully(stored, grace_seconds, context.wall));
        }
        if has_ended {
            return Ok(remove_now(stored, snapshot));
        }
        let (node, pod) = (node.name(), object.name());
        let warning =
            format!("{node} has not confirmed that pod {pod} stopped: it may keep running until {node} reconnects");
        return Ok(WritePlan { warnings: vec![warning], ..remove_now(stored, snapshot) });
    }
    if kind == &NAMESPACES {
        return Ok(mark_terminating(stored, context.wall, true));
    }
    let first = match options.propagation {
        Propagation::Background => (object.is_definition() && !object.is_terminating()).then_some(CLEANUP_FINALIZER),
        Propagation::Foreground => Some(finalizers::FOREGROUND),
        Propagation::Orphan => Some(finalizers::ORPHAN),
    };
    if let Some(finalizer) = first.filter(|finalizer| !object.finalizers().contains(finalizer)) {
        return Ok(wait_for_dependents(stored, finalizer, context.wall));
    }
    // A leaving node that has died cannot finish an orderly leave, so ignore its finalizer.
    if !object.finalizers().is_empty() && !node_leave::is_leaving_node(kind, object) {
        return Ok(mark_terminating(stored, context.wall, false));
    }
    Ok(remove_now(stored, snapshot))
}

/// Plans the immediate removal of a pod from a ready node, if the cluster can protect its volumes without it.
fn remove_running_pod(pod: &Stored, node: &Object, snapshot: &Snapshot, wall: Timestamp) -> Option<WritePlan> {
    if !node.as_node().is_ready() || !pod.object.finalizers().is_empty() {
        return None;
    }
    let mut plan = remove_now(pod, snapshot);
    if !pod.object.as_pod().is_finished() {
        for claim in stopping_pod::shared_claims(snapshot, &pod.object) {
            plan.txn = stopping_pod::hold(plan.txn, claim, node.name(), wall);
        }
    }
    (plan.txn.max_list_len() <= MAX_OPERATIONS && plan.txn.size() <= MAX_TXN).then_some(plan)
}

/// Plans the deletion of a node without waiting for its finalizers. Anyone who may edit Nodes can add one.
fn force_node_deletion(stored: &Stored, propagation: Propagation, snapshot: &Snapshot, wall: Timestamp) -> WritePlan {
    let own = [node_leave::FINALIZER, HOLD_FINALIZER, finalizers::FOREGROUND, finalizers::ORPHAN];
    let mut skipped = stored.object.finalizers();
    skipped.retain(|finalizer| !own.contains(finalizer));
    let mut warnings = Vec::new();
    if !skipped.is_empty() {
        let (node, skipped) = (stored.object.name(), skipped.join(", "));
        warnings.push(format!("node {node} was deleted without waiting for its finalizers: {skipped}"));
    }
    let finalizer = match propagation {
        Propagation::Background => return WritePlan { warnings, ..remove_now(stored, snapshot) },
        Propagation::Foreground => finalizers::FOREGROUND,
        Propagation::Orphan => finalizers::ORPHAN,
    };
    let mut object = stored.object.clone();
    object.unset(&["metadata", "finalizers"]);
    WritePlan { warnings, ..wait_for_dependents(&stored.with_object(object), finalizer, wall) }
}

/// Returns whether an update removes the last finalizer of a terminating object, which completes
/// its deletion.
pub(crate) fn completes_deletion(kind: &Kind, stored: &Object, next: &Object) -> bool {
    let waits_for_its_node = kind == &PODS && next.deletion_grace_seconds() != Some(0);
    next.is_terminating()
        && !stored.finalizers().is_empty()
        && next.finalizers().is_empty()
        && kind != &NAMESPACES
        && !waits_for_its_node
}

/// Marks an object's deletion as waiting only for finalizers.
pub(crate) fn wait_for_finalizers(object: &mut Object) {
    object.set(&["metadata", "deletionGracePeriodSeconds"], 0);
}

fn check_deletable(kind: &Kind, subject: &ErrorSubject, object: &Object) -> Result<(), ApiError> {
    if kind == &NAMESPACES && object.name() == "default" {
        let because = "namespace `default` cannot be deleted: it holds the objects that specify no namespace";
        return Err(subject.error(Reason::Forbidden, because).hint("delete the objects in it instead"));
    }
    if kind == &NODES && object.as_node().is_ready() && !object.as_node().is_retired() {
        let because = "the node is Ready and would keep running outside the cluster";
        return Err(subject.error(Reason::Conflict, because).hint(format!(
            "run `quorate leave {}` to remove it gracefully; if it is permanently lost, stop its daemon first",
            object.name()
        )));
    }
    Ok(())
}

/// Returns the node that a pod is bound to, if it exists.
fn bound_node<'a>(pod: &Object, snapshot: &'a Snapshot) -> Option<&'a Object> {
    let node = &snapshot.find(&NODES, None, pod.as_pod().node_name()?)?.object;
    (!node_role::is_placeholder(node)).then_some(node)
}

/// Returns whether the node is unlikely to confirm that the pod stopped, because it is not ready or
/// has missed the deadline.
fn is_overdue(pod: &Object, node: &Object, wall: Timestamp) -> bool {
    !node.as_node().is_ready() || pod.deletion_timestamp().is_some_and(|end| end < rfc3339(wall).as_str())
}

/// Marks a pod for graceful termination. A repeated request never extends the grace period, and
/// shortens it only if it specifies a shorter one.
fn terminate_gracefully(stored: &Stored, requested: Option<u32>, wall: Timestamp) -> WritePlan {
    let own = stored.object.as_pod().spec().termination_grace_period_seconds().unwrap_or(DEFAULT_GRACE_SECONDS);
    let present = stored.object.deletion_grace_seconds().filter(|_| stored.object.is_terminating());
    let seconds = requested.map(i64::from).or(present).unwrap_or(own).max(1);
    let mut object = stored.object.clone();
    if requested == Some(0) {
        object.set(&["metadata", "annotations", FORCED], "true");
    }
    if present.is_none_or(|present| present > seconds) {
        let end = wall.checked_add(Duration::from_secs(seconds.unsigned_abs())).unwrap_or(wall);
        object.set(&["metadata", "deletionTimestamp"], rfc3339(end));
        object.set(&["metadata", "deletionGracePeriodSeconds"], seconds);
    }
    if object == stored.object {
        return WritePlan::unchanged(stored, ChangeKind::Deleted, Vec::new());
    }
    WritePlan::update(stored, object, ChangeKind::Deleted)
}

/// Plans the immediate removal of an object.
fn remove_now(stored: &Stored, snapshot: &Snapshot) -> WritePlan {
    let txn =
        service_allocator::release(&stored.object, snapshot, Txn::new()).remove(stored.key.clone(), stored.modified);
    let (object, previous_revision) = (stored.object.clone(), Some(stored.modified));
    WritePlan { txn, object, change: ChangeKind::Deleted, warnings: Vec::new(), previous_revision }
}

/// Marks an object as terminating until the garbage collector has handled its dependents.
fn wait_for_dependents(stored: &Stored, finalizer: &str, wall: Timestamp) -> WritePlan {
    let mut object = stored.object.clone();
    object.add_cleanup_finalizer();
    // The two policies contradict each other, and the requested one wins.
    match finalizer {
        finalizers::FOREGROUND => object.remove_finalizer(finalizers::ORPHAN),
        finalizers::ORPHAN => object.remove_finalizer(finalizers::FOREGROUND),
        _ => {}
    }
    object.add_finalizer(finalizer);
    if !object.is_terminating() {
        start_finalization(&mut object, wall);
    }
    WritePlan::update(stored, object, ChangeKind::Deleted)
}

/// Marks an object as waiting for its finalizers. It gets a new generation, because many operators
/// ignore every other change.
fn start_finalization(object: &mut Object, wall: Timestamp) {
    object.set(&["metadata", "deletionTimestamp"], rfc3339(wall));
    wait_for_finalizers(object);
    // The generation of these kinds identifies their contents, so a new one would roll pods or end watches.
    let is_configuration = object.api_version() == "v1" && matches!(object.kind(), "ConfigMap" | "Secret");
    let generation = object.at(&["metadata", "generation"]).and_then(Value::as_i64);
    if let Some(generation) = generation.filter(|_| !is_configuration && !object.is_definition()) {
        object.set(&["metadata", "generation"], generation + 1);
    }
}

/// Marks an object as terminating. A controller, or the owner of each finalizer, completes the
/// deletion.
fn mark_terminating(stored: &Stored, wall: Timestamp, phase: bool) -> WritePlan {
    if stored.object.is_terminating() {
        return WritePlan::unchanged(stored, ChangeKind::Deleted, Vec::new());
    }
    let mut object = stored.object.clone();
    if phase {
        object.set(&["metadata", "deletionTimestamp"], rfc3339(wall));
        object.set(&["status", "phase"], "Terminating");
    } else {
        start_finalization(&mut object, wall);
    }
    WritePlan::update(stored, object, ChangeKind::Deleted)
}

#[cfg(test)]
mod tests;
