//! Job controller.
//!
//! Runs pods until enough have succeeded or too many have failed. Each pod has a finalizer until it
//! is counted, and one transaction both counts the pod and removes the finalizer. A pod is
//! therefore counted exactly once, even if it, its node or its namespace is deleted. Kubernetes
//! writes pods and the Job separately and needs `uncountedTerminatedPods` for this. Here the write
//! is atomic.
//!
//! Invariant: until a Job finishes, every transaction that writes one of its pods also compares and
//! writes the Job. Two decisions on the same snapshot create and count pods once.

use quorate_objects::{
    kinds::{JOBS, PODS},
    object::Object,
    snapshot::Stored,
};
use quorate_policy::workload::job::{external_manager, is_managed_externally};
use quorate_proto::{
    clock::{rfc3339, time_between},
    kv::txn::Txn,
};

use self::{
    completion::Outcome,
    indexes::Indexes,
    pod_counts::{CompletionCounts, JobPods, index, is_tracked},
    spec::Spec,
};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{delete, time, touch_condition, update, update_as_lock},
        event,
    },
    state::ClusterState,
    workload::{adoption::Adopter, displacement, ownership::namespace_accepts_objects, pod_template::TxnBudget},
};

mod backoff;
mod completion;
mod evidence;
mod failure_policy;
mod indexes;
mod new_pod;
mod pod_counts;
mod spec;
mod status;

/// Maximum number of pods of one Job that a decision creates, deletes or counts. It exposes a
/// mistake early and keeps the transaction small.
const MAX_PODS_PER_STEP: usize = 40;

/// The pod annotation that holds the number of earlier failures of its index.
const INDEX_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";

/// Reconciles a Job: creates, deletes and counts its pods.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    job: &Stored,
    decision: &mut Decision,
) {
    if job.object.is_terminating() {
        return;
    }
    if completion::final_condition(&job.object).is_some() {
        return delete_after_ttl(job, context, decision);
    }
    if let Some(manager) = external_manager(job.object.as_job().managed_by()) {
        return decision.explain(&job.key, format!("the Job is left to the controller `{manager}` (`managedBy`)"));
    }
    if let Ok(adopter) = Adopter::new(state.objects, job) {
        adopter.claim(&PODS, decision);
    }
    // An adoption or a release triggers another reconcile.
    if decision.operations.is_empty() {
        reconcile_job(state, context, job, &state.objects.controlled_by(&PODS, &job.object), decision);
    }
}

/// Returns whether an object is a pod that has the Job tracking finalizer.
pub(crate) fn is_tracked_pod(stored: &Stored) -> bool {
    PODS.matches_key(&stored.key) && is_tracked(&stored.object)
}

/// Removes the tracking finalizer of a pod that no Job will count.
pub(crate) fn release_abandoned_pod(
    state: &ClusterState<'_>,
    _: &ReconcileContext<'_>,
    pod: &Stored,
    decision: &mut Decision,
) {
    let job = state.objects.controller_of(&JOBS, &pod.object);
    let is_counting = |job: &Object| !job.is_terminating() && completion::final_condition(job).is_none();
    // Another controller removes the finalizers of its own pods, for as long as the Job exists.
    if !job.is_some_and(|job| is_counting(&job.object) || is_managed_externally(&job.object)) {
        decision.propose(new_pod::release(Txn::new(), pod));
    }
}

/// Deletes a finished Job once `ttlSecondsAfterFinished` has elapsed.
fn delete_after_ttl(job: &Stored, context: &ReconcileContext<'_>, decision: &mut Decision) {
    let Some(ttl) = spec::ttl(&job.object) else { return };
    let Some(finished) = completion::finished_at(&job.object) else {
        // A client wrote the status. With a guessed time, the Job and its logs could go too early.
        let reason = "`ttlSecondsAfterFinished` does not apply: the final condition has no valid `lastTransitionTime`";
        return decision.explain(&job.key, reason);
    };
    if !context.is_wall_confirmed {
        return decision.wait_for_confirmed_time(&job.key, context);
    }
    if let Some(condition) = completion::final_condition(&job.object).filter(|_| context.is_misdated(finished)) {
        let mut redated = job.object.clone();
        touch_condition(&mut redated, condition, "lastTransitionTime", context.wall);
        return decision.propose(update(Txn::new(), job, &redated));
    }
    let elapsed = time_between(finished, context.wall);
    match ttl.checked_sub(elapsed).filter(|left| !left.is_zero()) {
        Some(left) => decision.wake_at(context.now + left),
        None => decision.propose(delete(Txn::new(), job, context.wall)),
    }
}

/// The planned changes to the pods of one Job.
#[derive(Debug, Default)]
struct Plan<'a> {
    delete: Vec<&'a Stored>,
    /// Whether the deleted pods count as failed, because the Job has failed.
    count_as_failed: bool,
    /// Pods to create, each with its completion index if the Job is indexed.
    create: Vec<Option<u32>>,
}

fn reconcile_job(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    job: &Stored,
    owned: &[&Stored],
    decision: &mut Decision,
) {
    let spec = match Spec::parse(&job.object) {
        Ok(spec) => spec,
        // Without its policies, the Job could retry a pod that must fail it, or fail when it must not.
        Err(error) => return decision.explain(&job.key, error.to_string()),
    };
    let pods = JobPods::classify(owned, &spec);
    let mut tally = CompletionCounts::from_status(&job.object, &spec);
    let mut written = tally.clone();
    pods.uncounted.iter().for_each(|pod| tally.add(&pod.object, &spec));

    let outcome =
        Outcome::recorded(&job.object).or_else(|| Outcome::evaluate(&job.object, &spec, &pods, &tally, context.wall));
    let plan = match &outcome {
        Some(outcome) => {
            Plan { delete: pods.active.clone(), count_as_failed: !outcome.is_success(), create: Vec::new() }
        }
        None if spec.suspended => Plan { delete: pods.active.clone(), ..Plan::default() },
        None => {
            if let Some(left) = completion::time_left(&job.object, &spec, context.wall) {
                decision.wake_at(context.now + left);
            }
            let mut plan = plan_pods(&spec, &pods, &tally, owned);
            if spec.backoff_limit_per_index.is_some() {
                // Each index has its own backoff.
                plan.create.retain(|new| {
                    let earlier: Vec<_> = owned.iter().copied().filter(|pod| index(&pod.object) == *new).collect();
                    may_create_pods(state, context, job, &earlier, decision)
                });
            } else if !plan.create.is_empty() && !may_create_pods(state, context, job, owned, decision) {
                plan.create.clear();
            }
            plan
        }
    };

    let (mut txn, mut budget) = (Txn::new(), TxnBudget::for_owner(&job.object, state));
    let mut counted = 0;
    for pod in pods.uncounted.iter().take(MAX_PODS_PER_STEP) {
        if !budget.try_add_step(&mut txn, new_pod::release(Txn::new(), pod)) {
            break;
        }
        written.add(&pod.object, &spec);
        counted += 1;
    }
    let all_counted = counted == pods.uncounted.len();
    let mut left = if all_counted { MAX_PODS_PER_STEP - counted } else { 0 };
    let mut deleted: Vec<&Stored> = Vec::new();
    for pod in plan.delete.into_iter().take(left) {
        if !budget.try_add_step(&mut txn, new_pod::release_and_delete(Txn::new(), pod, context.wall)) {
            break;
        }
        if plan.count_as_failed {
            written.add(&pod.object, &spec);
        }
        deleted.push(pod);
    }
    left -= deleted.len();
    let mut created = 0;
    for index in plan.create.iter().take(left) {
        let mut pod = new_pod::build(&job.object, *index, context);
        if let (Some(pod), Some(index), Some(_)) = (&mut pod, index, spec.backoff_limit_per_index) {
            let failures = tally.retries.get(index).copied().unwrap_or_default();
            pod.set(&["metadata", "annotations", INDEX_FAILURE_COUNT], failures.to_string());
        }
        if let Err(error) = budget.create_pod(&mut txn, pod) {
            // With other writes, the transaction may only have been full. The next decision reports
            // a real rejection.
            if txn.writes.is_empty() {
                let reason = error.to_string();
                event::record_failed_create(decision, state, job, &reason, context);
            }
            break;
        }
        created += 1;
    }

    let is_deleted = |pod: &Stored| deleted.iter().any(|deleted| deleted.key == pod.key);
    let remaining = || pods.active.iter().filter(|pod| !is_deleted(pod));
    // A leader of the last release displaces the pods of Jobs too, and quotas ignore a pod with the mark.
    let returned = remaining().filter(|pod| pod.object.as_pod().is_displaced() && !pod.object.as_pod().is_lost());
    for pod in returned.take(left - created) {
        budget.try_add_step(&mut txn, displacement::reinstate(pod));
    }
    let counts = status::Counts {
        active: remaining().count() + created,
        ready: remaining().filter(|pod| pod.object.as_pod().is_ready()).count(),
        terminating: pods.terminating + deleted.iter().filter(|pod| pod.object.as_pod().node_name().is_some()).count(),
        all_counted,
    };
    let mut changed = status::updated(job, &spec, outcome.as_ref(), &counts, &written, context.wall);
    // `activeDeadlineSeconds` counts from the start.
    if time(&changed, &["status", "startTime"]).is_some_and(|start| context.is_misdated(start)) {
        changed.set_start_time(rfc3339(context.wall));
    }
    if outcome.as_ref().is_some_and(|outcome| !outcome.is_success()) {
        evidence::record(&mut changed, owned);
    }
    if !decision.reasons.contains_key(&job.key)
        && let Some(reason) = status::pending_reason(&changed, &spec, outcome.as_ref(), &counts, &written)
    {
        decision.explain(&job.key, reason);
    }
    decision.propose(update_as_lock(txn, job, &changed));
}

/// Plans the deletion of surplus pods and the creation of missing ones.
fn plan_pods<'a>(spec: &Spec, pods: &JobPods<'a>, tally: &CompletionCounts, owned: &[&'a Stored]) -> Plan<'a> {
    let mut used = tally.finished_indexes();
    let (mut useful, mut surplus): (Vec<&Stored>, Vec<&Stored>) = pods.active.iter().partition(|pod| {
        let Some(index) = index(&pod.object).filter(|_| spec.indexed) else { return !spec.indexed };
        let spec = index < spec.indexes() && !used.contains(index);
        used.insert(index);
        spec
    });
    let count = |pods: usize| i64::try_from(pods).unwrap_or(i64::MAX);
    let target = spec.desired_active(count(useful.len()), tally.succeeded + tally.failed_indexes.len());
    // Sort the pods to keep first: bound, then ready, then older.
    useful.sort_by_key(|pod| {
        (pod.object.as_pod().node_name().is_none(), !pod.object.as_pod().is_ready(), pod.created, pod.key.clone())
    });
    let keep = usize::try_from(target).unwrap_or_default().min(useful.len());
    surplus.extend(useful.split_off(keep));

    let awaited = if spec.replace_only_terminated { pods.terminating } else { 0 };
    let missing = usize::try_from(target - count(useful.len() + awaited)).unwrap_or_default().min(MAX_PODS_PER_STEP);
    let create = if spec.indexed {
        covered_indexes(spec, tally, &useful, owned).missing(spec.indexes()).take(missing).map(Some).collect()
    } else {
        vec![None; missing]
    };
    Plan { delete: surplus, count_as_failed: false, create }
}

/// Returns the indexes that need no new pod, because they are complete or have a running pod.
fn covered_indexes(spec: &Spec, tally: &CompletionCounts, active: &[&Stored], owned: &[&Stored]) -> Indexes {
    let mut taken = tally.finished_indexes();
    active.iter().filter_map(|pod| index(&pod.object)).for_each(|index| taken.insert(index));
    if spec.replace_only_terminated {
        let ending = owned.iter().filter(|pod| pod.object.is_terminating() && !pod.object.as_pod().is_terminated());
        ending.filter_map(|pod| index(&pod.object)).for_each(|index| taken.insert(index));
    }
    taken
}

/// Returns whether pods can be created now. They cannot during the failure backoff or in a
/// terminating namespace.
fn may_create_pods(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    job: &Stored,
    owned: &[&Stored],
    decision: &mut Decision,
) -> bool {
    let (failures, wait) = backoff::wait(owned, context.wall);
    if !wait.is_zero() {
        let at = rfc3339(context.wall.checked_add(wait).unwrap_or(context.wall));
        decision.wake_at(context.now + wait);
        let pods = if failures == 1 { "pod" } else { "pods" };
        decision.explain(
            &job.key,
            format!("backing off after {failures} failed {pods}: the next pod will be created at {at}"),
        );
        return false;
    }
    namespace_accepts_objects(state.objects, &job.object)
}

#[cfg(test)]
mod tests;
