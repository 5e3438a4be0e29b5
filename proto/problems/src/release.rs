//! The releases of Compose projects that have failed or are unfinished, and the services that an operation has left stopped.

use std::collections::BTreeMap;

use quorate_objects::{
    compose::{
        ONE_OFF_LABEL, PROJECT_LABEL, RECORD_LABEL,
        project::ProjectRecord,
        release::{Outcome, RELEASE, Release, Source},
    },
    diagnosis::{Finding, Inspector},
    kinds::{CONFIGMAPS, DAEMONSETS, DEPLOYMENTS, JOBS, PODS},
    object::Object,
    pod::{container_options::has_completed, run_state, task},
    record::Record,
};
use quorate_proto::clock::Timestamp;

use crate::report::Report;

/// Seconds for which an operation may keep services stopped before that is a problem.
const HOLD_GRACE: i64 = 300;

/// Seconds for which a crash counts against a release whose command has not waited for its health.
const PROBATION: i64 = 3600;

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    // The requests about an unreadable record report it.
    let records: Vec<ProjectRecord> = Record::list(inspector.snapshot).flatten().map(|(_, record)| record).collect();
    for record in &records {
        report_held_services(record, inspector, report);
    }
    let mut newest: BTreeMap<(&str, &str), (&Object, Release)> = BTreeMap::new();
    for object in inspector.snapshot.list(&CONFIGMAPS).map(|stored| &stored.object) {
        // Unlike `label`, this does not parse the ConfigMap.
        let labels = object.labels();
        let Some(project) = labels.get(RECORD_LABEL).copied().filter(|_| labels.contains_key(RELEASE)) else {
            continue;
        };
        // The commands that need an unreadable summary report it.
        let Some(Ok(release)) = Release::read(object) else { continue };
        let key = (object.namespace().unwrap_or_default(), project);
        if newest.get(&key).is_none_or(|(_, known)| known.number < release.number) {
            newest.insert(key, (object, release));
        }
    }
    for ((namespace, project), (object, release)) in newest {
        // The first release has nothing to return to, and its pods report their own problems.
        if release.outcome == Outcome::Ready || release.number == 1 {
            continue;
        }
        let pods = inspector.snapshot.list_in(&PODS, namespace).map(|stored| &stored.object);
        let is_own = |pod: &&Object| pod.label(PROJECT_LABEL) == Some(project) && pod.label(ONE_OFF_LABEL).is_none();
        let pods: Vec<&Object> = pods.filter(is_own).collect();
        let record = records.iter().find(|record| record.namespace == namespace && record.project == project);
        let is_active = record.is_some_and(|record| record.status.active().is_some());
        let finding = check(&release, project, &pods, is_active, inspector.now.as_second());
        report.add(object, finding.map(|finding| finding.hint(hint(&release, project, namespace))));
    }
}

fn report_held_services(record: &ProjectRecord, inspector: Inspector<'_>, report: &mut Report) {
    let Some(operation) = record.operation() else { return };
    let ProjectRecord { namespace, project, status, .. } = record;
    let command = format!("quorate compose -p {project} -n {namespace}");
    let kind = operation.kind.name();
    for workload in
        [&DEPLOYMENTS, &DAEMONSETS, &JOBS].into_iter().flat_map(|kind| inspector.snapshot.list_in(kind, namespace))
    {
        let workload = &workload.object;
        if workload.label(PROJECT_LABEL) != Some(project) || !run_state::is_held(workload) {
            continue;
        }
        let finding = if status.active().is_some() {
            Finding::warning(
                // An [operation](compose-releases.md#operations), such as a rollback or a restore, keeps a service
                // stopped.
                // Manual: problems/releases; grace: {HOLD_GRACE:seconds}
                "OperationSlow",
                format!("it cannot start a pod until the {kind} of project {project} ends"),
            )
            .since(Timestamp::from_second(operation.requested).ok(), HOLD_GRACE)
            .hint(format!("`{command} operation` shows what that waits for"))
        } else {
            let cause = format!("a rollback or a restore of project {project} has stopped it, and has not finished");
            // A rollback or a restore has ended without starting a service that it had stopped.
            // Manual: problems/releases
            Finding::error("OperationFailed", cause).hint(format!(
                "`{command} operation` shows the cause; repeat that command, or run `{command} rollback`"
            ))
        };
        report.add(workload, [finding]);
    }
}

/// `is_active` tells whether an operation on the project has steps left.
fn check(release: &Release, project: &str, pods: &[&Object], is_active: bool, now: i64) -> Option<Finding> {
    let subject = format!("release {} of project {project}", release.number);
    let age = now.saturating_sub(release.time);
    let is_failing = |pod: &&Object| {
        let has_failed = pod.as_pod().status().phase() == Some("Failed") && !pod.is_terminating();
        has_failed || pod.as_pod().keeps_exiting() || task::failed_container(pod).is_some()
    };
    let is_unready = |pod: &&Object| {
        pod.as_pod().is_active() && !pod.as_pod().is_ready() && !run_state::is_stopped(pod) && !has_completed(pod)
    };
    let is_newer = |pod: &&Object| pod.creation_time().is_none_or(|created| created.as_second() >= release.time);
    let has_failing_pod = pods.iter().any(is_failing);
    let has_failed = match release.outcome {
        // Otherwise it has recovered, the earlier version runs again, or the project is down.
        Outcome::Failed => has_failing_pod || pods.iter().any(is_unready),
        // A rollback or a correction has yet to replace the failing pods of the release before it.
        Outcome::Deploying if is_active => pods.iter().any(|pod| is_failing(pod) && is_newer(pod)),
        Outcome::Deploying => has_failing_pod,
        Outcome::Started => has_failing_pod && age < PROBATION,
        Outcome::Ready => false,
    };
    if has_failed {
        let cause = release.cause.as_deref().unwrap_or("a container keeps exiting");
        // The newest [release](compose-releases.md#a-release-that-fails) of a project has a pod that fails or is not
        // ready. The first release of a project never has this problem, because there is no release to return to.
        // Manual: problems/releases
        return Some(Finding::error("ReleaseFailed", format!("{subject} has failed: {cause}")));
    }
    let is_unfinished = release.outcome == Outcome::Deploying && !is_active && !pods.is_empty();
    let cause = format!("{subject} was ended early, so some services may run the earlier version");
    // The release was cancelled or has ended early, so some services may still run the earlier version.
    // Manual: problems/releases
    is_unfinished.then(|| Finding::warning("ReleaseUnfinished", cause))
}

fn hint(release: &Release, project: &str, namespace: &str) -> String {
    let correction = match (release.source, &release.commit) {
        (Source::ImageUpdate, _) => "wait for a corrected image",
        (Source::Up, Some(_)) => "push a correction",
        _ => "run `quorate compose up` again",
    };
    format!("{correction}; or {}", release.rollback_hint(project, namespace))
}
