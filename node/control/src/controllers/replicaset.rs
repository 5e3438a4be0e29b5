//! ReplicaSet controller, which also reconciles ReplicationControllers.
//!
//! Terminating, finished and displaced pods do not count as replicas and are replaced. As in
//! Kubernetes, matching orphans are adopted and pods that no longer match are released.
//!
//! Invariant: a decision never raises the number of replicas above `spec.replicas`. The
//! transaction that creates pods also compares and writes the set, so a second decision on the same
//! snapshot fails.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{kinds::PODS, object::Object, pod::REBALANCE_TO, snapshot::Stored};
use quorate_proto::kv::txn::Txn;
use serde_json::json;

use self::scale_down_order::{ScaleDownKey, scale_down_key};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{Condition, number, set_condition, unset_condition, update_as_lock},
        event,
        pod::{available_in, delete_pod},
    },
    state::ClusterState,
    workload::{
        adoption::{Adopter, selector},
        ownership::namespace_accepts_objects,
        pod_template::{self, TxnBudget},
    },
};

mod failback;
mod scale_down_order;

/// Maximum number of pods of one set that a decision creates or deletes. It exposes a mistake early
/// and keeps the transaction small.
pub(crate) const MAX_PODS_PER_STEP: usize = 25;

/// The condition type of a set that cannot create its pods.
pub(crate) const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Reconciles a ReplicaSet: creates and deletes pods, and updates its status.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    set: &Stored,
    decision: &mut Decision,
) {
    let selector = match selector(&set.object) {
        Ok(selector) => selector,
        Err(reason) => return decision.explain(&set.key, reason),
    };
    let terminating = set.object.is_terminating();
    let owned = Adopter { objects: state.objects, owner: set, selector: &selector }.claim(&PODS, decision);
    let (displaced, mut active): (Vec<&Stored>, Vec<&Stored>) =
        owned.iter().filter(|pod| pod.object.as_pod().is_active()).partition(|pod| pod.object.as_pod().is_displaced());

    let desired = usize::try_from(number(&set.object, &["spec", "replicas"]).unwrap_or(1)).unwrap_or_default();
    let mut txn = failback::plan(set, &displaced, &active, desired, state, context, decision);
    if !txn.writes.is_empty() {
        // The write triggers another reconcile, which scales the set and updates its status.
        return decision.propose(update_as_lock(txn, set, &set.object));
    }
    let mut deleted: Vec<&str> = Vec::new();
    let (mut created, mut rejection) = (0, None);
    if !terminating && active.len() > desired {
        sort_for_scale_down(&mut active);
        let mut budget = TxnBudget::for_owner(&set.object, state);
        for pod in active.iter().take((active.len() - desired).min(MAX_PODS_PER_STEP)) {
            if !budget.try_add_step(&mut txn, delete_pod(Txn::new(), pod, context.wall)) {
                break;
            }
            deleted.push(pod.object.name());
        }
    } else if !terminating && active.len() < desired && namespace_accepts_objects(state.objects, &set.object) {
        let missing = (desired - active.len()).min(MAX_PODS_PER_STEP);
        let mut evicted = owned.iter().filter(|pod| pod.object.is_terminating() && !pod.object.as_pod().is_lost());
        let nominated = evicted.find_map(|pod| pod.object.annotation(REBALANCE_TO));
        (txn, created, rejection) = create_pods(set, missing, nominated, state, context);
    }
    active.retain(|pod| !deleted.contains(&pod.object.name()));
    let mut changed = with_status(&set.object, &active, created, state, context, decision);
    match rejection.filter(|_| created == 0) {
        Some(message) => {
            let failed = Condition { kind: REPLICA_FAILURE, status: "True", reason: "FailedCreate", message: &message };
            set_condition(&mut changed, failed, context.wall);
            event::record_failed_create(decision, state, set, &message, context);
            decision.explain(&set.key, message);
        }
        None => unset_condition(&mut changed, REPLICA_FAILURE),
    }
    decision.propose(update_as_lock(txn, set, &changed));
}

/// Creates as many of the missing pods as the quota and the transaction size allow. Returns the
/// transaction, the count, and the reason for any shortfall. The scheduler tries the `nominated`
/// node first for the first pod.
fn create_pods(
    set: &Stored,
    missing: usize,
    mut nominated: Option<&str>,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
) -> (Txn, usize, Option<String>) {
    let mut budget = TxnBudget::for_owner(&set.object, state);
    let (mut txn, mut created) = (Txn::new(), 0);
    while created < missing {
        let mut pod = pod_template::pod(&set.object, "", context);
        if let (Some(pod), Some(node)) = (&mut pod, nominated.take()) {
            pod.set(&["status", "nominatedNodeName"], node);
        }
        if let Err(reason) = budget.create_pod(&mut txn, pod) {
            return (budget.charge_quotas(txn), created, Some(reason));
        }
        created += 1;
    }
    (budget.charge_quotas(txn), created, None)
}

/// Returns a set's `spec.minReadySeconds`.
fn min_ready(set: &Object) -> Duration {
    Duration::from_secs(number(set, &["spec", "minReadySeconds"]).unwrap_or_default().max(0).unsigned_abs())
}

fn sort_for_scale_down(pods: &mut [&Stored]) {
    let mut per_node: BTreeMap<String, usize> = BTreeMap::new();
    for node in pods.iter().filter_map(|pod| pod.object.as_pod().node_name()) {
        *per_node.entry(node.to_owned()).or_default() += 1;
    }
    pods.sort_by_cached_key(|pod| -> ScaleDownKey { scale_down_key(pod, &per_node) });
}

/// Returns the set with a status that counts its active pods and the pods being created.
fn with_status(
    set: &Object,
    active: &[&Stored],
    created: usize,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) -> Object {
    let min_ready = min_ready(set);
    let template = set.strings(&["spec", "template", "metadata", "labels"]);
    let labelled = |pod: &Object| template.iter().all(|(label, value)| pod.label(label) == Some(value));
    let (mut ready, mut available) = (0, 0);
    for pod in active {
        ready += u32::from(pod.object.as_pod().is_ready());
        match available_in(pod, min_ready, state, context) {
            Some(wait) if wait.is_zero() => available += 1,
            Some(wait) => decision.wake_at(context.now + wait),
            None => {}
        }
    }
    let fully_labelled = created + active.iter().filter(|pod| labelled(&pod.object)).count();
    let mut changed = set.clone();
    changed.merge(&json!({"status": {
        "replicas": active.len() + created,
        "fullyLabeledReplicas": fully_labelled,
        "readyReplicas": ready,
        "availableReplicas": available,
        "observedGeneration": set.generation(),
    }}));
    changed
}

#[cfg(test)]
mod tests;
