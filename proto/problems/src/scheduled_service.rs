//! The runs of scheduled Compose services that have failed, cannot start or do not end.

use quorate_objects::{
    compose::PROJECT_LABEL,
    diagnosis::{Finding, Inspector, explain_command},
    kinds::{DEPLOYMENTS, PODS},
    object::Object,
};
use quorate_policy::workload::scheduled_service::{self, ScheduledService};

use crate::{
    Warnings, pod,
    report::{CONTROLLER_GRACE, FIRST_RUN_GRACE, seconds_between},
};

/// Checks a Deployment, if it has a schedule.
pub(crate) fn check(inspector: Inspector<'_>, warnings: &Warnings, workload: &Object) -> Vec<Finding> {
    let Some(service) = ScheduledService::of(workload) else { return Vec::new() };
    let namespace = workload.namespace().unwrap_or_default();
    if service.is_resting(inspector.snapshot.list_in(&DEPLOYMENTS, namespace).map(|other| &other.object)) {
        return Vec::new();
    }
    let mut runs: Vec<_> =
        inspector.snapshot.list_in(&PODS, namespace).filter(|pod| service.has_started(&pod.object)).collect();
    runs.sort_by_key(|run| run.created);
    let (finished, active): (Vec<&Object>, Vec<&Object>) =
        runs.iter().map(|run| &run.object).partition(|run| run.as_pod().is_finished());
    let (name, project) = (workload.name(), workload.label(PROJECT_LABEL).unwrap_or_default());
    let compose = format!("quorate compose -p {project} -n {namespace}");

    let mut findings = Vec::new();
    // A run that a stop or an operation has ended says nothing about the job.
    let last = finished.iter().rfind(|run| !scheduled_service::is_ended_early(run));
    if let Some(failed) = last.filter(|run| run.as_pod().status().phase() == Some("Failed")) {
        let finding = Finding::error("JobFailed", format!("its last run has failed: {}", pod::failure(failed)));
        let hint = format!("`{compose} logs {name}` has its output; the problem ends when a scheduled run succeeds");
        findings.push(finding.hint(hint).since(failed.creation_time(), 0));
    }
    let obstacle = active.first().and_then(|run| pod::check(inspector, warnings, run));
    findings.extend(obstacle.filter(|obstacle| obstacle.reason != "NotReady"));

    let next = |until| scheduled_service::parse(service.schedule).ok()?.next_after(until);
    let Some(due) = service.handled_until().and_then(next).filter(|due| *due <= inspector.now) else { return findings };
    let late = match active.first().and_then(|run| run.creation_time()) {
        None => Finding::warning("ScheduleMissed", format!("the run that was due at {due} has not started"))
            .hint(format!("run `{}`", explain_command(workload))),
        Some(started) if seconds_between(started, inspector.now) >= FIRST_RUN_GRACE => Finding::warning(
            "ScheduleBlocked",
            format!("its run of {started} has not ended, and blocks the one of {due}"),
        )
        .hint(format!("if it hangs, `{compose} stop {name}` ends it, and `start {name}` resumes the schedule")),
        Some(_) => return findings,
    };
    findings.push(late.since(Some(due), CONTROLLER_GRACE));
    findings
}
