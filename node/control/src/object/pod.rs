//! Pod finish times, availability and graceful deletion.
//!
//! A controller never removes a bound pod while its node exists. It sets `deletionTimestamp`, and
//! the agent confirms termination. The only exceptions are out-of-service nodes and force deletion,
//! which taint eviction handles, and the failover of a replicated volume.

use std::time::Duration;

use quorate_objects::{object::Object, snapshot::Stored};
use quorate_policy::workload::disruption_budget;
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};
use serde_json::json;

use crate::{
    decision::ReconcileContext,
    object::edit::{delete, update},
    state::ClusterState,
};

/// Default `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD: i64 = 30;

/// Returns the time at which a pod's last container exited, or else its last `Ready` transition.
/// The time comes from the node's clock and may be in the future.
pub(crate) fn finished_at(pod: &Object) -> Option<Timestamp> {
    let status = pod.as_pod().status();
    let ends = status
        .container_statuses()
        .filter_map(|container| container.state().terminated()?.finished_at()?.parse::<Timestamp>().ok());
    ends.max().or_else(|| status.ready_transition_time()?.parse().ok())
}

/// Returns a pod's finish time, no later than `wall`.
///
/// Falls back to the creation time if the node's clock is ahead. If that is in the future too, the
/// leader's clock has moved backwards, for example after a power failure. The result is then the
/// minimum timestamp, because waiting for the clock to catch up could take days.
pub(crate) fn clamped_finish_time(pod: &Object, wall: Timestamp) -> Timestamp {
    let created = pod.creation_time();
    [finished_at(pod), created].into_iter().flatten().find(|reported| *reported <= wall).unwrap_or(Timestamp::MIN)
}

/// Returns a workload's `spec.minReadySeconds`.
pub(crate) fn min_ready(workload: &Object) -> Duration {
    Duration::from_secs(workload.as_workload().min_ready_seconds().unwrap_or_default().max(0).unsigned_abs())
}

/// Returns the time until a pod has been ready for `min_ready`. Returns zero if it is already
/// available and `None` if it is not ready.
pub(crate) fn available_in(
    pod: &Stored,
    min_ready: Duration,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
) -> Option<Duration> {
    if !pod.object.as_pod().is_ready() {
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
    if pod.object.as_pod().node_name().is_none() {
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
    if pod.object.as_pod().node_name().is_some() && !pod.object.as_pod().is_finished() {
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
    if pod.is_terminating() {
        return;
    }
    let grace = pod.as_pod().spec().termination_grace_period_seconds().unwrap_or(DEFAULT_GRACE_PERIOD).max(1);
    let deadline = wall.checked_add(Duration::from_secs(grace.unsigned_abs())).unwrap_or(wall);
    pod.merge(&json!({"metadata": {"deletionTimestamp": rfc3339(deadline), "deletionGracePeriodSeconds": grace}}));
}
