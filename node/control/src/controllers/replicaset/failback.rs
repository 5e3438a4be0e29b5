//! Failback of a ReplicaSet's displaced pods.
//!
//! A displaced pod whose node has returned is reinstated once it is available again. It may need
//! some time, because readiness probes often fail during a partition. At its deadline, it is kept
//! only if no replica is in a better state. A task does not restart while it is displaced, so the pod
//! that has come furthest stays as soon as the node returns.
//!
//! Invariant: one transaction reinstates a pod and deletes its replacement, so the number of
//! replicas does not exceed `spec.replicas` and the number of ready replicas does not decrease.

use std::cmp::Reverse;

use quorate_objects::{pod::task, snapshot::Stored};
use quorate_proto::kv::txn::Txn;

use super::MAX_PODS_PER_STEP;
use crate::{
    decision::{Decision, ReconcileContext},
    object::pod::{available_in, delete_pod, min_ready},
    state::ClusterState,
    workload::{displacement, pod_template::TxnBudget},
};

/// Plans the next step for a set's `displaced` pods. The transaction is empty if all of them have
/// to wait.
pub(super) fn plan(
    set: &Stored,
    displaced: &[&Stored],
    replicas: &[&Stored],
    desired: usize,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) -> Txn {
    let mut txn = Txn::new();
    if displaced.is_empty() || set.object.is_terminating() {
        return txn;
    }
    // Replacements are the newest replicas. The last element is deleted first.
    let mut replicas = replicas.to_vec();
    replicas.sort_by_key(|pod| (Reverse(progress(pod)), pod.created));
    let mut count = replicas.len();
    let mut steps = Vec::new();
    for (index, pod) in displaced.iter().enumerate() {
        // The replacement takes over the exit. Another run would be requested of both pods.
        let is_spent = pod.object.as_pod().is_lost() && task::has_finished(&pod.object);
        let is_surplus = index >= desired || is_spent;
        if !is_surplus && !is_due(set, pod, state, context, decision) {
            continue;
        }
        if is_surplus {
            steps.push(delete_pod(Txn::new(), pod, context.wall));
        } else if count < desired {
            count += 1;
            steps.push(displacement::reinstate(pod));
        } else if let Some(replacement) = replicas.pop_if(|replica| progress(replica) <= progress(pod)) {
            steps.push(delete_pod(displacement::reinstate(pod), replacement, context.wall));
        } else {
            steps.push(delete_pod(Txn::new(), pod, context.wall));
        }
    }
    let mut budget = TxnBudget::for_owner(&set.object, state);
    for step in steps.into_iter().take(MAX_PODS_PER_STEP) {
        if !budget.try_add_step(&mut txn, step) {
            break;
        }
    }
    txn
}

/// Returns whether a displaced pod's node has returned, and the pod is available or out of time.
/// While the node is unreachable, taint eviction enforces the deadline.
fn is_due(
    set: &Stored,
    pod: &Stored,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) -> bool {
    if pod.object.as_pod().is_lost() {
        return false;
    }
    if pod.object.annotation(task::MAX_RESTARTS).is_some() {
        return true;
    }
    let left = displacement::time_left(&pod.object, context.wall);
    let wait = available_in(pod, min_ready(&set.object), state, context).map_or(left, |wait| wait.min(left));
    if !wait.is_zero() {
        decision.wake_at(context.now + wait);
        decision
            .explain(&pod.key, "displaced by a node outage: the pod counts as a replica again once it is available");
    }
    wait.is_zero()
}

/// Ranks a pod by how far it has come: bound, then running, then ready, then finished.
fn progress(pod: &Stored) -> (bool, bool, bool, bool) {
    let has_finished = task::has_finished(&pod.object);
    let pod = pod.object.as_pod();
    (has_finished, pod.is_ready(), pod.status().phase() == Some("Running"), pod.node_name().is_some())
}
