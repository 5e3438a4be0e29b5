//! Pod predicates and graceful pod deletion for controllers.
//!
//! A controller never removes a bound pod while its node exists. It sets `deletionTimestamp`, and
//! the agent confirms termination. The only exceptions are out-of-service nodes and force deletion,
//! which taint eviction handles.

use std::time::Duration;

pub(crate) use quorate_objects::pod::{is_finished, is_ready, is_terminated, node_name};
use quorate_objects::{object::Object, snapshot::Stored, workload::disruption_budget};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};
use serde_json::{Value, json};

use crate::{
    decision::ReconcileContext,
    object::edit::{condition_field, delete, number, time, update},
    state::ClusterState,
};

/// Default `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD: i64 = 30;

/// Returns whether a pod has a deletion timestamp.
pub(crate) fn is_terminating(pod: &Object) -> bool {
    pod.is_terminating()
}

/// Returns the time at which a pod's last container exited, or else its last `Ready` transition.
/// The time comes from the node's clock and may be in the future.
pub(crate) fn finished_at(pod: &Object) -> Option<Timestamp> {
    let ends = pod.items(&["status", "containerStatuses"]).iter().filter_map(|container| {
        let finished = container.pointer("/state/terminated/finishedAt").and_then(Value::as_str)?;
        finished.parse::<Timestamp>().ok()
    });
    ends.max().or_else(|| condition_field(pod, "Ready", "lastTransitionTime")?.parse().ok())
}

/// Returns a pod's finish time, no later than `wall`.
///
/// Falls back to the creation time if the node's clock is ahead. If that is in the future too, the
/// leader's clock has moved backwards, for example after a power failure. The result is then the
/// minimum timestamp, because waiting for the clock to catch up could take days.
pub(crate) fn clamped_finish_time(pod: &Object, wall: Timestamp) -> Timestamp {
    let created = time(pod, &["metadata", "creationTimestamp"]);
    [finished_at(pod), created].into_iter().flatten().find(|reported| *reported <= wall).unwrap_or(Timestamp::MIN)
}

/// Returns whether a pod counts as a replica: it is neither terminating nor finished.
pub(crate) fn is_active(pod: &Object) -> bool {
    !is_terminating(pod) && !is_finished(pod)
}

/// Returns the time until a pod has been ready for `min_ready`. Returns zero if it is already
/// available and `None` if it is not ready.
pub(crate) fn available_in(
    pod: &Stored,
    min_ready: Duration,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
) -> Option<Duration> {
    if !is_ready(&pod.object) {
        return None;
    }
    if min_ready.is_zero() {
        return Some(Duration::ZERO);
    }
    Some(min_ready.saturating_sub(state.ready.ready_for(&pod.key, context.now)?))
}

/// Deletes a pod: immediately if it is unbound, and otherwise gracefully through its agent. Does
/// nothing if it is already terminating.
pub(crate) fn delete_pod(txn: Txn, pod: &Stored, wall: Timestamp) -> Txn {
    if node_name(&pod.object).is_none() {
        return delete(txn, pod, wall);
    }
    let mut terminating = pod.object.clone();
    mark_terminating(&mut terminating, wall);
    update(txn, pod, &terminating)
}

/// Deletes a pod whose agent will never confirm termination, because its node is gone. A pod that
/// remains for its finalizers gets a `DisruptionTarget` condition, which its Job needs in order to
/// count it.
pub(crate) fn force_delete(txn: Txn, pod: &Stored, wall: Timestamp) -> Txn {
    let mut pod = pod.clone();
    if node_name(&pod.object).is_some() && !is_finished(&pod.object) {
        disruption_budget::mark_disrupted(
            &mut pod.object,
            disruption_budget::DisruptionReason::NodeGone,
            "PodGC: node no longer exists",
            wall,
        );
    }
    delete(txn, &pod, wall)
}

/// Starts the graceful termination of a bound pod, unless it is already terminating. The grace
/// period is at least one second, because zero means that the containers have stopped.
pub(crate) fn mark_terminating(pod: &mut Object, wall: Timestamp) {
    if is_terminating(pod) {
        return;
    }
    let grace = number(pod, &["spec", "terminationGracePeriodSeconds"]).unwrap_or(DEFAULT_GRACE_PERIOD).max(1);
    let deadline = wall.checked_add(Duration::from_secs(grace.unsigned_abs())).unwrap_or(wall);
    pod.merge(&json!({"metadata": {"deletionTimestamp": rfc3339(deadline), "deletionGracePeriodSeconds": grace}}));
}
