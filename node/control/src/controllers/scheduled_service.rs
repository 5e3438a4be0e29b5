//! Starts the runs of Compose services that have a schedule, and deletes their oldest ones.
//!
//! A time that falls into a run, into an operation on the project or into an outage is made up for once, as soon as
//! possible. One that passes while the service rests is not.
//!
//! Invariant: one transaction creates a run, records its time and compares the Deployment. No time thus runs twice, and
//! no run begins after a restore has stopped the service.

use quorate_objects::{
    compose::{ONE_OFF_LABEL, PROJECT_LABEL, project::ProjectRecord},
    kinds::{DEPLOYMENTS, PODS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::workload::{
    rollout::REVISION,
    scheduled_service::{self, HANDLED_UNTIL, ScheduledService},
};
use quorate_proto::{clock::time_between, kv::txn::Txn, rpc::project::OperationKind};
use serde_json::json;

use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{update, update_as_lock},
        pod::delete_pod,
    },
    state::ClusterState,
    workload::pod_template::{self, TxnBudget},
};

/// The number of finished runs that are kept for their logs.
const KEPT_RUNS: usize = 3;

pub(crate) fn has_schedule(stored: &Stored) -> bool {
    DEPLOYMENTS.matches_key(&stored.key) && ScheduledService::of(&stored.object).is_some()
}

pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    let workload = &stored.object;
    let Some(service) = ScheduledService::of(workload).filter(|_| !workload.is_terminating()) else { return };
    let schedule = match scheduled_service::parse(service.schedule) {
        Ok(schedule) => schedule,
        Err(error) => return decision.explain(&stored.key, format!("its schedule {error}")),
    };
    let namespace = workload.namespace().unwrap_or_default();
    let is_resting = service.is_resting(state.objects.list_in(&DEPLOYMENTS, namespace).map(|other| &other.object));
    let operation = active_operation(state.objects, workload);
    // A release does not end a scheduled run, just as it does not end a pod of `compose run`.
    let must_end =
        is_resting || operation.is_some_and(|kind| !matches!(kind, OperationKind::Release | OperationKind::Creation));
    let pods: Vec<&Stored> = state.objects.list_in(&PODS, namespace).map(AsRef::as_ref).collect();
    let is_superseded = |run: &Object| run.annotation(REVISION) != workload.annotation(REVISION) && cannot_start(run);
    for run in obsolete_runs(service, &pods, |run| must_end || is_superseded(run)) {
        let pod = run.object.as_pod();
        let has_output = pod.status().phase() == Some("Running") && !pod.is_lost();
        if !has_output {
            decision.propose(delete_pod(Txn::new(), run, context.wall));
        } else if !scheduled_service::is_ended_early(&run.object) {
            let mut ended = run.object.clone();
            ended.merge(&scheduled_service::end_patch());
            decision.propose(update(Txn::new(), run, &ended));
        }
    }

    if !context.is_wall_confirmed {
        return decision.wait_for_confirmed_time(&stored.key, context);
    }
    if let Some(next) = schedule.next_after(context.wall) {
        decision.wake_at(context.now + time_between(context.wall, next));
    }
    let mut handled = workload.clone();
    handled.set(&["metadata", "annotations", HANDLED_UNTIL], service.handled_mark(context.wall));
    let Some(until) = service.handled_until().filter(|until| !context.is_misdated(*until)) else {
        return decision.propose(update(Txn::new(), stored, &handled));
    };
    if schedule.next_after(until).is_none_or(|due| due > context.wall) {
        return;
    }
    if is_resting {
        return decision.propose(update(Txn::new(), stored, &handled));
    }
    if operation.is_some() || pods.iter().any(|pod| service.is_running_in(&pod.object)) {
        return decision
            .explain(&stored.key, "its next run waits for the previous one, or for an operation on its project");
    }
    let mut txn = Txn::new();
    match TxnBudget::for_owner(workload, state).create_pod(&mut txn, new_run(workload, context)) {
        Ok(()) => decision.propose(update_as_lock(txn, stored, &handled)),
        Err(error) => decision.explain(&stored.key, format!("cannot start its run: {error}")),
    }
}

/// Returns the kind of the operation that is changing a workload's project.
fn active_operation(objects: &Snapshot, workload: &Object) -> Option<OperationKind> {
    // The requests about an unreadable record report it, and no operation runs on it.
    let record = ProjectRecord::find(objects, workload.namespace()?, workload.label(PROJECT_LABEL)?).ok()??;
    record.status.active().map(|operation| operation.kind)
}

/// Returns the finished runs beyond the limit, and the active ones that `must_end`.
fn obsolete_runs<'a>(
    service: ScheduledService<'_>,
    pods: &[&'a Stored],
    must_end: impl Fn(&Object) -> bool,
) -> Vec<&'a Stored> {
    let runs = pods.iter().copied().filter(|pod| service.has_started(&pod.object) && !pod.object.is_terminating());
    let (mut finished, active): (Vec<&Stored>, Vec<&Stored>) = runs.partition(|run| run.object.as_pod().is_finished());
    finished.sort_by_key(|run| run.created);
    finished.truncate(finished.len().saturating_sub(KEPT_RUNS));
    finished.into_iter().chain(active.into_iter().filter(|run| must_end(&run.object))).collect()
}

/// Returns whether a run fits no node, or its container has failed to start. It would block all later runs.
fn cannot_start(run: &Object) -> bool {
    let status = run.as_pod().status();
    let is_unschedulable = status.condition("PodScheduled").is_some_and(|scheduled| !scheduled.is_true());
    let mut reasons = status.all_container_statuses().filter_map(|container| container.state().waiting()?.reason());
    is_unschedulable || reasons.any(|reason| !matches!(reason, "ContainerCreating" | "PodInitializing"))
}

/// Builds the pod of a run. It keeps the service's label, so that the service's NetworkPolicy applies to it.
fn new_run(workload: &Object, context: &ReconcileContext<'_>) -> Option<Object> {
    let mut pod = pod_template::pod(workload, "-run", context)?;
    pod.set(&["metadata", "labels", ONE_OFF_LABEL], workload.name());
    // The Deployment does not manage the pod as a replica, but its deletion takes the pod along.
    let owner = json!({"apiVersion": workload.api_version(), "kind": workload.kind(), "name": workload.name(), "uid": workload.uid()});
    pod.set(&["metadata", "ownerReferences"], json!([owner]));
    pod.set(&["spec", "restartPolicy"], "Never");
    if let Some(revision) = workload.annotation(REVISION) {
        pod.set(&["metadata", "annotations", REVISION], revision);
    }
    Some(pod)
}

#[cfg(test)]
mod tests {
    use quorate_objects::{compose::is_scheduled_run, pod::run_state::STOPPED};
    use quorate_policy::workload::scheduled_service::SCHEDULE;
    use quorate_proto::kv::key::Key;

    use super::*;
    use crate::testing::{Cluster, deployment};

    const HOUR: u64 = 3600;

    /// Returns a project with a server and an hourly job, and their keys.
    fn project() -> (Cluster, Key, Key) {
        let mut cluster = Cluster::with_nodes(3);
        let [mut web, mut job] = [deployment("web", 1, "web:1"), deployment("cleanup", 0, "web:1")];
        for workload in [&mut web, &mut job] {
            workload["metadata"]["labels"] = json!({PROJECT_LABEL: "shop"});
            workload["spec"]["template"]["metadata"]["labels"][PROJECT_LABEL] = json!("shop");
        }
        job["metadata"]["annotations"] = json!({SCHEDULE: "@every 1h"});
        let (web, job) = (cluster.apply(web), cluster.apply(job));
        cluster.run();
        (cluster, web, job)
    }

    fn runs(cluster: &Cluster, is_finished: bool) -> Vec<Key> {
        let all = cluster.objects.list(&PODS).filter(|pod| is_scheduled_run(&pod.object));
        all.filter(|pod| pod.object.as_pod().is_finished() == is_finished).map(|pod| pod.key.clone()).collect()
    }

    fn finish(cluster: &mut Cluster) {
        let [run] = <[Key; 1]>::try_from(runs(cluster, false)).unwrap();
        cluster.patch(&run, &json!({"status": {"phase": "Succeeded"}}));
        cluster.run();
    }

    #[test]
    fn runs_never_overlap_and_missed_times_are_made_up_for_once() {
        let (mut cluster, ..) = project();
        assert_eq!(runs(&cluster, false).len(), 0, "the deployment starts no run");
        for _ in 0..3 {
            cluster.advance(HOUR);
        }
        finish(&mut cluster);
        finish(&mut cluster);
        assert_eq!((runs(&cluster, false).len(), runs(&cluster, true).len()), (0, 2));
        for _ in 0..3 {
            cluster.advance(HOUR);
            finish(&mut cluster);
        }
        assert_eq!(runs(&cluster, true).len(), KEPT_RUNS);
    }

    #[test]
    fn run_on_a_lost_node_blocks_the_next_only_until_it_is_evicted() {
        let (mut cluster, ..) = project();
        cluster.advance(HOUR);
        let [lost] = <[Key; 1]>::try_from(runs(&cluster, false)).unwrap();
        cluster.partitioned = vec![cluster.get(&lost).object.as_pod().node_name().unwrap().into()];
        cluster.advance(10);
        cluster.advance(HOUR);
        assert!(cluster.get(&lost).object.is_terminating());
        assert_eq!(runs(&cluster, false).len(), 2);
    }

    #[test]
    fn release_ends_a_run_only_if_that_cannot_start() {
        for (selector, is_kept) in [(json!({"disk": "none"}), false), (json!({}), true)] {
            let (mut cluster, _, job) = project();
            cluster.patch(&job, &json!({"spec": {"template": {"spec": {"nodeSelector": selector}}}}));
            cluster.run();
            cluster.advance(HOUR);
            let first = runs(&cluster, false);
            cluster.advance(HOUR / 2);
            assert_eq!((first.len(), &runs(&cluster, false)), (1, &first));
            cluster.patch(&job, &json!({"spec": {"template": {"spec": {"nodeSelector": null, "hostname": "new"}}}}));
            cluster.run();
            assert_eq!(runs(&cluster, false).contains(&first[0]), is_kept);
        }
    }

    #[test]
    fn stop_ends_a_run_and_owes_none_afterwards() {
        for stops_the_job in [true, false] {
            let (mut cluster, web, job) = project();
            let stopped = if stops_the_job { &job } else { &web };
            cluster.advance(HOUR);
            assert_eq!(runs(&cluster, false).len(), 1);
            cluster.patch(stopped, &json!({"metadata": {"annotations": {STOPPED: "10"}}}));
            cluster.advance(HOUR);
            assert!(scheduled_service::is_ended_early(&cluster.get(&runs(&cluster, false)[0]).object));
            finish(&mut cluster);
            cluster.patch(stopped, &json!({"metadata": {"annotations": {STOPPED: null}}}));
            cluster.run();
            assert_eq!(runs(&cluster, false).len(), 0);
            cluster.advance(HOUR);
            assert_eq!(runs(&cluster, false).len(), 1);
        }
    }
}
