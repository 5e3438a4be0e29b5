//! ReplicaSet controller, which also reconciles ReplicationControllers.
//!
//! Terminating, finished and displaced pods do not count as replicas and are replaced. As in
//! Kubernetes, matching orphans are adopted and pods that no longer match are released.
//!
//! Invariant: a decision never raises the number of replicas above `spec.replicas`. The
//! transaction that creates pods also compares and writes the set, so a second decision on the same
//! snapshot fails.

use quorate_objects::{kinds::PODS, object::Object, pod::REBALANCE_TO, snapshot::Stored};
use quorate_proto::kv::txn::Txn;
use serde_json::json;

use self::{finished_tasks::FinishedTasks, scale_down_order::sort_for_scale_down};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{Condition, set_condition, unset_condition, update_as_lock},
        event,
        pod::{available_in, delete_pod, min_ready},
    },
    state::ClusterState,
    workload::{
        adoption::Adopter,
        create_error::CreateError,
        ownership::namespace_accepts_objects,
        pod_template::{self, TxnBudget},
    },
};

mod failback;
mod finished_tasks;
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
    let owned = match Adopter::new(state.objects, set) {
        Ok(adopter) => adopter.claim(&PODS, decision),
        Err(error) => return decision.explain(&set.key, error.to_string()),
    };
    let unfinished = owned.iter().filter(|pod| pod.object.as_pod().is_active());
    let (displaced, mut active): (Vec<&Stored>, Vec<&Stored>) =
        unfinished.partition(|pod| pod.object.as_pod().is_displaced());
    let replicas = set.object.as_workload().replicas().unwrap_or(1);
    let desired = usize::try_from(replicas).unwrap_or(0);

    let mut txn = failback::plan(set, &displaced, &active, desired, state, context, decision);
    if !txn.writes.is_empty() {
        // The write triggers another reconcile, which scales the set and updates its status.
        return decision.propose(update_as_lock(txn, set, &set.object));
    }

    if let Some(reset) = finished_tasks::reset_unscheduled(&active) {
        return decision.propose(reset);
    }
    let mut finished = FinishedTasks::observe(&set.object, &active, desired);

    // A set that is being deleted only updates its status. The garbage collector handles its pods.
    let may_scale = !set.object.is_terminating();
    let mut created = 0;
    let mut rejection = None;
    if may_scale && active.len() > desired {
        let deleted = delete_surplus(set, &mut active, desired, &mut txn, state, context);
        active.retain(|pod| !deleted.contains(&pod.object.name()));
    } else if may_scale && active.len() < desired && namespace_accepts_objects(state.objects, &set.object) {
        let missing = (desired - active.len()).min(MAX_PODS_PER_STEP);
        // The rebalancer notes on the pod that it evicts where the replacement should run.
        let mut evicted = owned.iter().filter(|pod| pod.object.is_terminating() && !pod.object.as_pod().is_lost());
        let nominated = evicted.find_map(|pod| pod.object.annotation(REBALANCE_TO));
        let scale_up = create_pods(set, missing, nominated, &mut finished, state, context);
        txn = scale_up.txn;
        created = scale_up.created;
        rejection = scale_up.rejection;
    }

    let mut changed = with_status(&set.object, &active, created, state, context, decision);
    finished.store(&mut changed);
    match rejection {
        // After some pods, the transaction may only have been full. The next decision reports a real
        // rejection.
        Some(error) if created == 0 => {
            let message = error.to_string();
            let failed = Condition { kind: REPLICA_FAILURE, status: "True", reason: "FailedCreate", message: &message };
            set_condition(&mut changed, failed, context.wall);
            event::record_failed_create(decision, state, set, &message, context);
        }
        _ => unset_condition(&mut changed, REPLICA_FAILURE),
    }
    decision.propose(update_as_lock(txn, set, &changed));
}

/// Deletes as many of the pods beyond `desired` as fit in the transaction. Returns their names.
fn delete_surplus<'a>(
    set: &Stored,
    active: &mut [&'a Stored],
    desired: usize,
    txn: &mut Txn,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
) -> Vec<&'a str> {
    sort_for_scale_down(active);
    let surplus = (active.len() - desired).min(MAX_PODS_PER_STEP);
    let mut budget = TxnBudget::for_owner(&set.object, state);
    let mut deleted = Vec::new();
    for &pod in &active[..surplus] {
        if !budget.try_add_step(txn, delete_pod(Txn::new(), pod, context.wall)) {
            break;
        }
        deleted.push(pod.object.name());
    }
    deleted
}

/// The pods that one decision creates.
struct ScaleUp {
    txn: Txn,
    created: usize,
    /// The reason why fewer pods are created than are missing.
    rejection: Option<CreateError>,
}

/// Creates as many of the missing pods as the quota and the transaction size allow. The scheduler
/// tries the `nominated` node first for the first pod.
fn create_pods(
    set: &Stored,
    missing: usize,
    mut nominated: Option<&str>,
    finished: &mut FinishedTasks,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
) -> ScaleUp {
    let mut budget = TxnBudget::for_owner(&set.object, state);
    let mut txn = Txn::new();
    let mut created = 0;
    let mut rejection = None;
    while created < missing {
        let mut pod = pod_template::pod(&set.object, "", context);
        if let (Some(pod), Some(node)) = (&mut pod, nominated.take()) {
            pod.set(&["status", "nominatedNodeName"], node);
        }
        let mut heir = None;
        if let (Some(pod), Some(statuses)) = (&mut pod, finished.next_inheritance()) {
            finished_tasks::inherit(pod, statuses);
            heir = Some(pod.name().to_owned());
        }
        if let Err(error) = budget.create_pod(&mut txn, pod) {
            rejection = Some(error);
            break;
        }
        if let Some(heir) = heir {
            finished.pass_to(heir);
        }
        created += 1;
    }
    ScaleUp { txn, created, rejection }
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
    let template = set.as_workload().pod_labels();
    let labelled = |pod: &Object| template.iter().all(|(label, value)| pod.label(label) == Some(value));
    let mut ready = 0;
    let mut available = 0;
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
