//! Prediction of what the loss of a node would cost, for `quorate status` and `quorate explain loss`.
//!
//! A `rehearsal` shows what the cluster would do. This module compares its pods with the real ones,
//! `setback` explains the differences, and `stranded_data` says which data stays behind.

mod rehearsal;
mod setback;
mod stranded_data;
mod summary;

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    compose::{self, is_scheduled_run},
    kinds::{
        CRONJOBS, DAEMONSETS, EVENTS, JOBS, MUTATINGWEBHOOKCONFIGURATIONS, PODS, REPLICASETS,
        VALIDATINGADMISSIONPOLICYBINDINGS, VALIDATINGWEBHOOKCONFIGURATIONS,
    },
    node_fault::NodeFault,
    object::Object,
    pod::run_state,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    kv::txn::Txn,
    rpc::{
        cluster_status::{ClusterHealth, Role},
        node_loss::{NodeLoss, PodOutcome, VolumeLoss, WorkloadLoss},
        problem::Subject,
    },
};
use quorate_storage::volume_backup::coverage::{self, Uncovered};
use serde_json::Value;

pub use self::summary::summarize;
use self::{
    rehearsal::{Rehearsal, is_newly_bound},
    setback::Setback,
};
use crate::{ReconcileContext, controllers::cronjob};

/// Maximum number of workloads, and of volumes, in a prediction, which must fit in one frame.
const MAX_LISTED: usize = 200;

const UNASKED_ADMISSION: &str = "admission webhooks and policies were not asked, and may refuse its new pod";

/// Returns whether the cluster would accept writes without a node.
#[must_use]
pub fn keeps_quorum(health: &ClusterHealth, node: &str) -> bool {
    let member = health.members.iter().find(|member| member.name == node);
    // The tolerance already leaves out a voter that is unreachable.
    let is_needed =
        member.is_some_and(|member| member.role != Role::Learner && member.ready.as_deref() != Some("Unknown"));
    // The tolerance is one lower for a broken link, which no longer matters once either of its ends is lost.
    let reason = NodeFault::MembersRelayed.condition_type();
    let ends: Vec<&str> =
        health.node_alarms.iter().filter(|alarm| alarm.reason == reason).map(|alarm| alarm.node.as_str()).collect();
    let are_all_healthy = health.members.iter().all(|member| member.ready.as_deref() != Some("Unknown"));
    let mends_link = ends.len() == 2 && ends.contains(&node) && are_all_healthy;
    health.tolerates.is_some_and(|spare| spare > 0 || !is_needed || mends_link)
}

/// Predicts the loss of one node.
#[must_use]
pub fn predict(objects: &Snapshot, node: &Stored, keeps_quorum: bool, context: &ReconcileContext<'_>) -> NodeLoss {
    let mut loss = simulate(&Stage::new(objects), node, keeps_quorum, context);
    loss.omitted = loss.workloads.len().saturating_sub(MAX_LISTED) + loss.volumes.len().saturating_sub(MAX_LISTED);
    loss.workloads.truncate(MAX_LISTED);
    loss.volumes.truncate(MAX_LISTED);
    loss
}

/// The cluster as rehearsals start from it.
struct Stage {
    /// It has no events, which only cost time. Its CronJobs are suspended, so that the hour does not matter.
    objects: Snapshot,
    /// Those that are not really suspended.
    cron_jobs: Vec<Object>,
    uncovered: Vec<Uncovered>,
}

impl Stage {
    fn new(real: &Snapshot) -> Self {
        let (mut objects, mut cron_jobs) = (real.clone(), Vec::new());
        for event in real.list(&EVENTS) {
            objects.replace(&event.key, None);
        }
        for stored in real.list(&CRONJOBS).filter(|stored| stored.object.as_cron_job().suspend() != Some(true)) {
            let mut suspended = stored.object.unparsed();
            cron_jobs.push(suspended.clone());
            suspended.set(&["spec", "suspend"], true);
            objects.replace(&stored.key, Some(stored.with_object(suspended)));
        }
        Self { objects, cron_jobs, uncovered: coverage::uncovered(real, None) }
    }
}

/// The comparison of a cluster with its rehearsal.
struct Outage<'a> {
    before: &'a Snapshot,
    lost: &'a str,
    stranded: &'a [VolumeLoss],
    workloads: Vec<WorkloadLoss>,
}

fn simulate(stage: &Stage, node: &Stored, keeps_quorum: bool, context: &ReconcileContext<'_>) -> NodeLoss {
    let (before, lost) = (&stage.objects, node.object.name());
    let volumes = stranded_data::find(before, &stage.uncovered, &node.object, context.wall);
    let mut outage = Outage { before, lost, stranded: &volumes, workloads: Vec::new() };
    // Read copies, so that the snapshot does not keep the parsed form of the pods.
    let mut pods: Vec<Stored> = before.pods_on_node(lost).map(|pod| pod.unparsed()).collect();
    pods.retain(|pod| {
        // The other nodes have their own pods of a DaemonSet, so nothing is missing there.
        let is_daemon_pod = pod.object.controller().is_some_and(|owner| owner.kind == DAEMONSETS.kind);
        is_in_service(&pod.object) && !(is_daemon_pod && runs_elsewhere(before, &pod.object, lost))
    });
    if !keeps_quorum {
        let setback =
            Setback::new(PodOutcome::NoQuorum, "nothing is replaced without a quorum", "keep three healthy voters");
        for pod in &pods {
            outage.record_setback(workload_of(before, &pod.object), &pod.object, setback.clone(), before);
        }
    } else if !pods.is_empty() || !stage.cron_jobs.is_empty() {
        let mut rehearsal = Rehearsal::run(before, Some(lost), context);
        outage.compare(pods, &rehearsal);
        outage.compare_cron_jobs(&stage.cron_jobs, &mut rehearsal, context);
    }
    let mut workloads = outage.workloads;
    workloads.sort_by(|one, other| {
        (!one.stops, one.outcome, &one.object).cmp(&(!other.stops, other.outcome, &other.object))
    });
    NodeLoss { node: lost.to_owned(), keeps_quorum, workloads, volumes, omitted: 0 }
}

impl Outage<'_> {
    /// Matches each lost or preempted pod with a new pod of its workload.
    fn compare(&mut self, mut missing: Vec<Stored>, rehearsal: &Rehearsal<'_>) {
        let (before, after) = (self.before, &rehearsal.objects);
        let mut new_pods = BTreeMap::<Subject, Vec<Stored>>::new();
        for change in after.changes_since(before).filter(|change| PODS.matches_key(change.key)) {
            let new = change.after.map(|pod| pod.unparsed());
            let old = change.before.map(|pod| pod.unparsed());
            let is_gone = |old: &Stored| new.as_ref().is_none_or(|new| new.object.uid() != old.object.uid());
            let was_serving = |old: &Stored| {
                let pod = old.object.as_pod();
                is_in_service(&old.object) && pod.is_ready() && pod.node_name() != Some(self.lost)
            };
            missing.extend(old.filter(|old| was_serving(old) && is_gone(old)));
            if let Some(new) = new.filter(|new| is_newly_bound(new, before) && new.object.as_pod().is_active()) {
                new_pods.entry(workload_of(after, &new.object)).or_default().push(new);
            }
        }
        // The running ones are last, and so are taken first.
        new_pods.values_mut().for_each(|pods| pods.sort_by_key(|pod| pod.object.as_pod().is_ready()));
        for pod in missing {
            let workload = workload_of(before, &pod.object);
            let setback = match new_pods.get_mut(&workload).and_then(Vec::pop) {
                _ if !rehearsal.has_settled => Setback::new(
                    PodOutcome::Unknown,
                    "the simulated cluster does not come to rest",
                    "run `quorate problems`",
                ),
                Some(new) if new.object.as_pod().is_ready() => {
                    self.record_move(workload, &new.object);
                    continue;
                }
                Some(new) => setback::of_waiting_pod(rehearsal, &new),
                None => setback::of_missing_pod(rehearsal, &pod),
            };
            self.record_setback(workload, &pod.object, setback, after);
        }
    }

    /// Records the CronJobs whose next Job runs in the real cluster, and would not run after the loss.
    fn compare_cron_jobs(
        &mut self,
        cron_jobs: &[Object],
        rehearsal: &mut Rehearsal<'_>,
        context: &ReconcileContext<'_>,
    ) {
        let mut intact = None;
        for cron_job in cron_jobs {
            let Some(pod) = run_job(rehearsal, cron_job, context).filter(|pod| !pod.object.as_pod().is_ready()) else {
                continue;
            };
            let setback = setback::of_waiting_pod(rehearsal, &pod);
            let intact = intact.get_or_insert_with(|| Rehearsal::run(self.before, None, context));
            if run_job(intact, cron_job, context).is_some_and(|pod| pod.object.as_pod().is_ready()) {
                let (kind, namespace) = (CRONJOBS.kind.to_string(), cron_job.namespace().map(str::to_owned));
                let workload = Subject { kind, namespace, name: cron_job.name().to_owned() };
                self.record_setback(workload, &pod.object, setback, &rehearsal.objects);
            }
        }
    }

    fn record_move(&mut self, workload: Subject, pod: &Object) {
        let entry = match host_path_setback(pod) {
            Some(Setback { outcome, cause, hint }) => self.entry(workload, pod, outcome, Some(cause), Some(hint)),
            None => {
                let caveat = has_admission_rules(self.before).then(|| UNASKED_ADMISSION.to_owned());
                self.entry(workload, pod, PodOutcome::Moves, caveat, None)
            }
        };
        entry.destinations.extend(pod.as_pod().node_name().map(str::to_owned));
    }

    /// `after` is the cluster without the node. Data that stays behind explains more than any other setback.
    fn record_setback(&mut self, workload: Subject, pod: &Object, setback: Setback, after: &Snapshot) {
        let armed = setback::armed_standby(self.before, pod, self.lost);
        if let Some(standby) = armed.filter(|_| setback.outcome != PodOutcome::NoQuorum) {
            let seconds = standby.failover_seconds.unwrap_or_default();
            let is_left_out = |name: &&str| standby.left_out.iter().any(|claim| claim == name);
            let emptied =
                pod.as_pod().named_claims().filter(is_left_out).map(|name| format!(", and with {name} empty"));
            let emptied: String = emptied.collect();
            let cause =
                format!("its standby takes over after {seconds} s, without the last seconds of writes{emptied}");
            let entry = self.entry(workload, pod, PodOutcome::Moves, Some(cause), None);
            return entry.destinations.extend(standby.node.map(|node| node.name));
        }
        let Setback { outcome, cause, hint } =
            setback::of_data(self.before, pod, self.stranded, self.lost).unwrap_or(setback);
        let stops = !runs_elsewhere(after, pod, self.lost);
        self.entry(workload, pod, outcome, Some(cause), Some(hint)).stops = stops;
    }

    /// Counts one more pod of a workload with an outcome.
    fn entry(
        &mut self,
        object: Subject,
        pod: &Object,
        outcome: PodOutcome,
        cause: Option<String>,
        hint: Option<&str>,
    ) -> &mut WorkloadLoss {
        let known = self.workloads.iter().position(|entry| entry.object == object && entry.outcome == outcome);
        let index = known.unwrap_or_else(|| {
            let (hint, destinations) = (hint.map(str::to_owned), BTreeSet::new());
            let scope = compose::scope(pod);
            self.workloads.push(WorkloadLoss {
                object,
                scope,
                outcome,
                pods: 0,
                stops: false,
                destinations,
                cause,
                hint,
            });
            self.workloads.len() - 1
        });
        self.workloads[index].pods += 1;
        &mut self.workloads[index]
    }
}

/// Runs a Job of a CronJob in a rehearsal, and returns its first pod. The Job is then removed, so that CronJobs
/// do not compete for room.
fn run_job(rehearsal: &mut Rehearsal<'_>, cron_job: &Object, context: &ReconcileContext<'_>) -> Option<Stored> {
    let name = format!("rehearsal-{}", context.random.number());
    let mut job = cronjob::new_job(cron_job, &name, "", &ReconcileContext { wall: rehearsal.wall(), ..*context })?;
    // One pod answers the question, and a template may ask for any number.
    if job.at(&["spec", "parallelism"]).and_then(Value::as_u64).is_some_and(|pods| pods > 1) {
        job.set(&["spec", "parallelism"], 1);
    }
    let key = JOBS.key(cron_job.namespace(), &name).ok()?;
    rehearsal.write(&Txn::new().put(key.clone(), job.to_document()));
    rehearsal.settle();
    let pods: Vec<Stored> = rehearsal.objects.controlled_by(&PODS, &job).into_iter().map(Stored::unparsed).collect();
    let removal = pods.iter().fold(Txn::new().delete(key), |txn, pod| txn.delete(pod.key.clone()));
    rehearsal.write(&removal);
    pods.into_iter().next()
}

/// Returns whether a webhook or a policy may review new pods.
fn has_admission_rules(objects: &Snapshot) -> bool {
    let covers_pods = |rule: &Value| {
        rule["resources"].as_array().is_some_and(|resources| resources.iter().any(|name| name == "pods" || name == "*"))
    };
    let configurations =
        objects.list(&MUTATINGWEBHOOKCONFIGURATIONS).chain(objects.list(&VALIDATINGWEBHOOKCONFIGURATIONS));
    let mut rules = configurations
        .flat_map(|stored| stored.object.items(&["webhooks"]))
        .filter_map(|hook| hook["rules"].as_array());
    rules.any(|rules| rules.iter().any(covers_pods))
        || objects.list(&VALIDATINGADMISSIONPOLICYBINDINGS).next().is_some()
}

/// Returns whether a pod is meant to run, and has no replacement yet.
fn is_in_service(pod: &Object) -> bool {
    // The next run of a scheduled service starts wherever it can.
    let is_wanted = !run_state::is_stopped(pod) && !is_scheduled_run(pod);
    pod.as_pod().is_active() && !pod.as_pod().is_displaced() && is_wanted
}

/// Returns whether a pod's controller has a ready pod on another node than `lost`.
fn runs_elsewhere(objects: &Snapshot, pod: &Object, lost: &str) -> bool {
    objects.siblings(&PODS, pod).iter().any(|sibling| {
        let sibling = sibling.object.as_pod();
        sibling.is_active() && sibling.is_ready() && sibling.node_name() != Some(lost)
    })
}

fn host_path_setback(pod: &Object) -> Option<Setback> {
    let path = coverage::written_host_path(pod.at(&["spec"])?)?;
    let cause = format!("it writes to the host path {path:.200}, which stays behind and is in no backup");
    Some(Setback::new(PodOutcome::MovesWithoutData, cause, "keep the data in a claim"))
}

/// Returns the object by which users know a pod: its Deployment, its other controller, or the pod itself.
fn workload_of(objects: &Snapshot, pod: &Object) -> Subject {
    let deployment = objects.controller_of(&REPLICASETS, pod).and_then(|set| set.object.controller());
    let (kind, name) = match deployment.or_else(|| pod.controller()) {
        Some(owner) => (owner.kind, owner.name),
        None => (pod.kind().to_owned(), pod.name().to_owned()),
    };
    Subject { kind, namespace: pod.namespace().map(str::to_owned), name }
}

#[cfg(test)]
mod tests;
