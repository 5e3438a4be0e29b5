//! Workload checks: the faults of pods, grouped under their top-level controller, and the
//! conditions of controllers and autoscalers.

use std::collections::BTreeMap;

use quorate_objects::{
    compose::{ONE_OFF_LABEL, POPULATION_SOURCE, SERVICE_LABEL},
    diagnosis::{Finding, Inspector, explain_command},
    kinds::{
        CRONJOBS, DAEMONSETS, DEPLOYMENTS, HORIZONTALPODAUTOSCALERS, JOBS, Kind, PODS, REPLICASETS,
        REPLICATIONCONTROLLERS, STATEFULSETS,
    },
    object::Object,
    pod::run_state,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::workload::{cron_schedule::Schedule, job::LAST_FAILURE};
use quorate_proto::{
    clock::{Timestamp, is_from_the_future},
    rpc::problem::{Severity, Subject},
};

use crate::{
    Warnings, pod,
    report::{
        CONTROLLER_GRACE, FIRST_RUN_GRACE, Report, SHORT_GRACE, changed, condition, message, parse_time,
        seconds_between, subject,
    },
    scheduled_service,
};

/// The built-in kinds that control pods, directly or through another of them.
pub static CONTROLLERS: [&Kind; 7] =
    [&DEPLOYMENTS, &STATEFULSETS, &DAEMONSETS, &CRONJOBS, &JOBS, &REPLICASETS, &REPLICATIONCONTROLLERS];

/// The pods of one top-level controller, or a pod without one.
struct PodGroup<'a> {
    owner: &'a Object,
    /// The number of pods that are ready and have no fault.
    working: u64,
    faults: BTreeMap<&'static str, SharedFault>,
}

/// A fault that several pods of a group may have.
struct SharedFault {
    /// The name of the first pod with the fault.
    pod: String,
    /// That pod's finding.
    finding: Finding,
    other_pods: usize,
}

pub(crate) fn report(inspector: Inspector<'_>, warnings: &Warnings, report: &mut Report) {
    let snapshot = inspector.snapshot;
    let groups = group_pods(inspector, warnings);
    for group in groups.values() {
        report.add(group.owner, group.findings());
    }
    for kind in CONTROLLERS {
        for stored in snapshot.list(kind).filter(|stored| !stored.object.is_terminating()) {
            let object = stored.object.unparsed();
            let owner = top_controller(snapshot, &stored.object);
            report.add(owner, check_pod_creation(snapshot, warnings, &object));
            if kind == &DEPLOYMENTS {
                report.add(owner, scheduled_service::check(inspector, warnings, &object));
                // The faults of its pods are the cause.
                if groups.get(&subject(owner)).is_none_or(|group| group.faults.is_empty()) {
                    report.add(owner, check_rollout(&object));
                }
            } else if kind == &CRONJOBS {
                report.add(owner, check_cron_job(inspector, &object));
            } else if kind == &JOBS && owner.kind() == JOBS.kind {
                report.add(owner, check_job(snapshot, &object));
            }
        }
    }
    for stored in snapshot.list(&HORIZONTALPODAUTOSCALERS) {
        let autoscaler = stored.object.unparsed();
        report.add(&autoscaler, check_autoscaler(inspector, &autoscaler));
    }
}

/// Returns the outermost built-in controller of an object, or the object itself.
pub(crate) fn top_controller<'a>(snapshot: &'a Snapshot, mut object: &'a Object) -> &'a Object {
    // No built-in chain is longer, and users can write cycles.
    for _ in 0..2 {
        let Some(reference) = object.controller() else { break };
        let Some(kind) = CONTROLLERS.iter().find(|kind| kind.kind == reference.kind) else { break };
        let Some(controller) = snapshot.controller_of(kind, object) else { break };
        object = &controller.object;
    }
    object
}

fn group_pods<'a>(inspector: Inspector<'a>, warnings: &Warnings) -> BTreeMap<Subject, PodGroup<'a>> {
    let mut groups = BTreeMap::new();
    for stored in inspector.snapshot.list(&PODS) {
        let owner = top_controller(inspector.snapshot, &stored.object);
        let pod = stored.object.unparsed();
        if !matters_to(&pod, owner) {
            continue;
        }
        let group =
            groups.entry(subject(owner)).or_insert_with(|| PodGroup { owner, working: 0, faults: BTreeMap::new() });
        if pod::is_settled(&pod, warnings, inspector.now) {
            group.working += 1;
            continue;
        }
        let fault = pod::check(inspector, warnings, &pod);
        if fault.is_none() && pod.as_pod().is_ready() {
            group.working += 1;
        }
        let fault = fault.filter(|fault| fault.is_due(inspector.now));
        if let Some(finding) = fault.or_else(|| pod::check_memory(inspector, warnings, &pod)) {
            group.add(&pod, finding);
        }
    }
    groups
}

/// Returns whether the state of a pod says anything about its top-level controller.
fn matters_to(pod: &Object, owner: &Object) -> bool {
    if owner.is_terminating() {
        return false;
    }
    // `quorate compose` reports the outcome of its own pods, and a pod that populates a volume fails on purpose.
    if !pod.has_controller() && (pod.label(ONE_OFF_LABEL).is_some() || pod.annotation(POPULATION_SOURCE).is_some()) {
        return false;
    }
    if pod.as_pod().is_finished() {
        // A controller replaces a failed pod, or reports the failure itself.
        return !pod.has_controller() && !pod.is_terminating();
    }
    // A StatefulSet cannot replace a pod until it is gone.
    !pod.is_terminating() || owner.kind() == STATEFULSETS.kind
}

impl PodGroup<'_> {
    fn add(&mut self, pod: &Object, finding: Finding) {
        match self.faults.get_mut(finding.reason) {
            Some(shared) => shared.other_pods += 1,
            None => {
                self.faults.insert(finding.reason, SharedFault { pod: pod.name().to_owned(), finding, other_pods: 0 });
            }
        }
    }

    fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for SharedFault { pod, finding, other_pods } in self.faults.values() {
            let mut finding = finding.clone();
            if finding.reason == pod::NODE_UNAVAILABLE && !self.misses_lost_pods() {
                continue;
            }
            if self.working == 0 {
                let available = condition(self.owner, "Available").filter(|available| !available.is_true());
                finding = finding.continuing(available.and_then(changed));
            }
            // The users of a Compose project know its services, and not their pods.
            if self.owner.kind() != PODS.kind && self.owner.label(SERVICE_LABEL).is_none() {
                let others = if *other_pods == 0 { String::new() } else { format!(" (and {other_pods} more)") };
                finding.cause = format!("pod {pod}{others}: {}", finding.cause);
            }
            if self.working > 0 {
                finding.severity = Severity::Warning;
            }
            finding.hint.get_or_insert_with(|| format!("run `{}`", explain_command(self.owner)));
            findings.push(finding);
        }
        findings
    }

    /// Returns whether the pods on nodes that are down leave the owner short of pods.
    fn misses_lost_pods(&self) -> bool {
        if self.owner.kind() == DAEMONSETS.kind {
            return false; // Such a pod serves only its own node.
        }
        desired_pods(self.owner).is_none_or(|desired| self.working < desired)
    }
}

pub(crate) fn desired_pods(controller: &Object) -> Option<u64> {
    u64::try_from(controller.as_workload().desired_pods()?).ok()
}

/// Finds out whether admission, such as a quota, refuses the pods of a controller.
fn check_pod_creation(snapshot: &Snapshot, warnings: &Warnings, controller: &Object) -> Option<Finding> {
    // A quota or another admission rule refuses the workload's pods.
    // Manual: problems/workloads; grace: {SHORT_GRACE:seconds}
    let refused = |why: &str| Finding::error("PodCreationFailed", format!("its pods cannot be created: {why}"));
    if let Some(failure) = condition(controller, "ReplicaFailure").filter(|failure| failure.is_true()) {
        return Some(refused(message(failure)).since(changed(failure), SHORT_GRACE));
    }
    // The other kinds have only an event, which outlives the failure.
    let desired = match controller.kind() {
        kind if kind == STATEFULSETS.kind || kind == DAEMONSETS.kind => desired_pods(controller)?,
        kind if kind == JOBS.kind && !is_finished(controller) && !controller.as_job().suspend() => 1,
        _ => return None,
    };
    let event = warnings.latest(controller, &["FailedCreate"])?;
    let pods = snapshot.controlled_by(&PODS, controller);
    let has_recovered = pods.iter().any(|pod| pod.object.creation_time().is_some_and(|time| time > event.last_seen));
    let is_short = (pods.len() as u64) < desired;
    (is_short && !has_recovered).then(|| refused(&event.message).tolerated(controller.creation_time(), SHORT_GRACE))
}

fn check_rollout(deployment: &Object) -> Option<Finding> {
    if deployment.annotation(run_state::STOPPED).is_some() {
        return None;
    }
    let stalled = condition(deployment, "Progressing")
        .filter(|progressing| progressing.reason() == Some("ProgressDeadlineExceeded"))?;
    // A Deployment's rollout has passed its progress deadline, and no other problem explains why.
    // Manual: problems/workloads
    let finding = Finding::warning("RolloutStalled", format!("its rollout makes no progress: {}", message(stalled)));
    Some(finding.hint(format!("run `{}`", explain_command(deployment))).since(changed(stalled), 0))
}

fn is_finished(job: &Object) -> bool {
    job.is_true("Complete") || job.is_true("Failed")
}

fn check_job(snapshot: &Snapshot, job: &Object) -> Option<Finding> {
    let failed = condition(job, "Failed").filter(|failed| failed.is_true())?;
    // A Job, the last Job of a CronJob, or the last run of a [scheduled service](compose.md#scheduled-jobs) has failed.
    // The Job keeps the exit code of its last pod.
    // Manual: problems/workloads
    let mut finding = Finding::error("JobFailed", format!("job {} has failed: {}", job.name(), message(failed)));
    let pods = snapshot.controlled_by(&PODS, job).into_iter();
    let failed_pods = pods.filter(|pod| pod.object.as_pod().status().phase() == Some("Failed"));
    if let Some(last) = failed_pods.max_by_key(|pod| pod.created) {
        let name = last.object.name();
        finding.cause = format!("{}; pod {name}: {}", finding.cause, pod::failure(&last.object));
        let logs = format!("`quorate logs {name} -n {}`", job.namespace().unwrap_or("default"));
        finding = finding.hint(match job.label(SERVICE_LABEL) {
            Some(service) => pod::failed_task_hint(&logs, service),
            None => format!("run {logs}"),
        });
    } else if let Some(evidence) = job.annotation(LAST_FAILURE) {
        finding.cause = format!("{}; {evidence}", finding.cause);
    }
    Some(finding.since(changed(failed), 0))
}

fn check_cron_job(inspector: Inspector<'_>, cron_job: &Object) -> Option<Finding> {
    if cron_job.as_cron_job().suspend() == Some(true) {
        return None;
    }
    let is_credible = |time: &Timestamp| !is_from_the_future(*time, inspector.now);
    let jobs = inspector.snapshot.controlled_by(&JOBS, cron_job);
    let last_finished = jobs.iter().filter(|job| is_finished(&job.object)).max_by_key(|job| job.created);
    if let Some(job) = last_finished {
        // The history may keep failed Jobs for longer than the successful ones that followed them.
        let last_success = parse_time(cron_job.as_cron_job().last_successful_time()).filter(is_credible);
        let failed_at = condition(&job.object, "Failed").and_then(changed);
        if last_success.is_none_or(|success| Some(success) < failed_at)
            && let Some(finding) = check_job(inspector.snapshot, &job.object)
        {
            return Some(finding);
        }
    }
    let origin = cron_job.creation_time()?;
    // Validation has accepted the schedule.
    let schedule = Schedule::parse(cron_job.as_cron_job().schedule()?, cron_job.as_cron_job().time_zone()).ok()?;
    let last_scheduled = parse_time(cron_job.as_cron_job().last_schedule_time());
    let latest_creation = jobs.iter().filter_map(|job| job.object.creation_time()).filter(is_credible).max();
    let last_run = match last_scheduled {
        Some(time) if !is_credible(&time) => latest_creation?,
        time => time.unwrap_or(origin),
    };
    let due = schedule.with_origin(origin).next_after(last_run)?;
    if seconds_between(due, inspector.now) < CONTROLLER_GRACE {
        return None;
    }
    if jobs.iter().any(|job| !is_finished(&job.object)) {
        return check_blocking_job(cron_job, &jobs, due, inspector.now);
    }
    // A CronJob or a scheduled service has not started a run that is due.
    // Manual: problems/workloads; grace: {CONTROLLER_GRACE:seconds}
    let finding = Finding::warning("ScheduleMissed", format!("the Job that was due at {due} has not been started"));
    Some(finding.hint(format!("run `{}`", explain_command(cron_job))).since(Some(due), 0))
}

/// Finds a hung Job that keeps the one that was due at `due` from starting. A Job may delay the next
/// one on purpose, so it counts as hung only after twice the time of the longest completed one.
fn check_blocking_job(cron_job: &Object, jobs: &[&Stored], due: Timestamp, now: Timestamp) -> Option<Finding> {
    if cron_job.as_cron_job().concurrency_policy() != Some("Forbid") {
        return None;
    }
    let running = &jobs.iter().filter(|job| !is_finished(&job.object)).min_by_key(|job| job.created)?.object;
    // Its author has said how long it may take, and it fails after that.
    if running.as_job().active_deadline_seconds().is_some() {
        return None;
    }
    let durations = jobs.iter().filter_map(|job| {
        let complete = condition(&job.object, "Complete").filter(|complete| complete.is_true())?;
        Some(seconds_between(job.object.creation_time()?, changed(complete)?))
    });
    let allowed = durations.max().map_or(FIRST_RUN_GRACE, |longest| (2 * longest).max(CONTROLLER_GRACE));
    let started = running.creation_time()?;
    if seconds_between(started, now) < allowed && !is_from_the_future(started, now) {
        return None;
    }
    let (name, namespace) = (running.name(), running.namespace().unwrap_or("default"));
    let cause = format!("job {name} has not finished since {started}, and blocks the Job that was due at {due}");
    let hint = format!(
        "if it hangs, run `quorate delete job {name} -n {namespace}`; `activeDeadlineSeconds` in the job template \
         ends such runs"
    );
    // A CronJob with `concurrencyPolicy: Forbid` cannot start its next Job, because the previous Job seems to hang. A
    // Job counts as hung if it has no `activeDeadlineSeconds`, and has run twice as long as the CronJob's longest
    // completed Job and at least {CONTROLLER_GRACE:seconds}, or for {FIRST_RUN_GRACE:seconds} if none has completed.
    // The run of a scheduled service counts as hung after {FIRST_RUN_GRACE:seconds}.
    // Manual: problems/workloads; grace: {CONTROLLER_GRACE:seconds}
    Some(Finding::warning("ScheduleBlocked", cause).hint(hint).since(Some(due), 0))
}

/// Checks that an autoscaler has a target and metrics.
#[must_use]
pub fn check_autoscaler(inspector: Inspector<'_>, autoscaler: &Object) -> Option<Finding> {
    let failing = |type_: &str| condition(autoscaler, type_).filter(|found| found.status() == Some("False"));
    if let Some(unable) = failing("AbleToScale") {
        let target = |field: &str| autoscaler.text(&["spec", "scaleTargetRef", field]).unwrap_or_default();
        let kind = CONTROLLERS.iter().find(|kind| kind.kind == target("kind"));
        let similar = kind.and_then(|kind| inspector.similar_name(kind, autoscaler.namespace(), target("name")));
        // The autoscaler cannot find the workload that it should scale, or gets no metrics for it.
        // Manual: problems/workloads; grace: {SHORT_GRACE:seconds} for a missing workload, or
        // {CONTROLLER_GRACE:seconds} for missing metrics
        let finding = Finding::warning("AutoscalerInactive", message(unable));
        return Some(finding.suggest(similar).since(changed(unable), SHORT_GRACE));
    }
    // A target that is scaled to zero turns its autoscaler off on purpose.
    let inactive = failing("ScalingActive").filter(|inactive| inactive.reason() != Some("ScalingDisabled"))?;
    Some(Finding::warning("AutoscalerInactive", message(inactive)).since(changed(inactive), CONTROLLER_GRACE))
}
