//! Checks of the backups of claims and of the site: failures, damage, and schedules that are not kept.

use std::collections::BTreeMap;

use quorate_objects::{
    diagnosis::{Finding, Inspector},
    kinds::{NAMESPACES, PERSISTENTVOLUMECLAIMS},
    meta::{age::human_duration, duration},
    node_fault::NodeFault,
    object::Object,
    record::{RecordError, cluster_id},
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{MAX_CLOCK_SKEW, Timestamp},
    rpc::problem::Subject,
};
use quorate_storage::{
    backup_target::{BackupTarget, repository::BackupRepository},
    persistent_volume,
    volume_backup::{self, EVERY, Failure, History, coverage, verification::Fault},
    volume_operation::{Action, Operation},
};

use crate::{
    CLUSTER_KIND,
    report::{Report, START_GRACE},
};

/// The limits of the seconds by which a backup may be late. Within them, it is half of the interval.
const MIN_GRACE: u64 = 120;
const MAX_GRACE: u64 = 6 * 3600;

/// A schedule, and how it has been kept.
struct Adherence<'a> {
    every_seconds: u64,
    history: History,
    /// The Unix time since which a backup could have been made.
    possible_since: i64,
    /// The backup that is pending or running.
    running: Option<&'a Operation>,
}

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    // Without this, each claim with a schedule would report that there is no target.
    let Ok(target) = BackupTarget::read(snapshot) else { return };
    let operations = Operation::readable(snapshot).map(|(_, operation)| operation);
    let running: Vec<Operation> = operations.filter(|operation| !operation.phase.is_final()).collect();

    let mut by_claim_uid = BTreeMap::new();
    for backup in running.iter().filter(|operation| matches!(operation.action, Action::Backup { .. })) {
        by_claim_uid.extend(backup.volumes.iter().map(|volume| (volume.claim_uid.as_str(), backup)));
    }
    for stored in snapshot.list(&PERSISTENTVOLUMECLAIMS) {
        let claim = stored.object.unparsed();
        report.add(&claim, check_claim(inspector, &claim, target.as_ref(), by_claim_uid.get(claim.uid()).copied()));
    }

    report_lack_of_space(snapshot, report);
    let Some((target, cluster)) = target.zip(cluster_id(snapshot)) else { return };
    let site_backup = running.iter().find(|operation| matches!(operation.action, Action::SiteBackup { .. }));
    let mut findings = check_site(&target, site_backup, inspector.now.as_second());
    findings.extend(check_repositories(inspector.snapshot, &target));
    for finding in findings {
        report.add_to(Subject { kind: CLUSTER_KIND.to_owned(), namespace: None, name: cluster.to_string() }, finding);
    }
}

/// Reports the claims that have backups which their node has no room to restore.
fn report_lack_of_space(snapshot: &Snapshot, report: &mut Report) {
    let fault = NodeFault::RestoreSpaceLacking;
    for stored in snapshot.nodes() {
        let node = stored.object.unparsed();
        for (namespace, name) in fault.listed_objects(&node) {
            let Some(stored) = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name) else { continue };
            let claim = stored.object.unparsed();
            // A node speaks only for its own volumes.
            let is_there = checked_volume(snapshot, &claim).is_some_and(|it| persistent_volume::is_on(it, &node));
            if is_there && volume_backup::last_backup(&claim).is_some() {
                let cause = format!("its disk on node {} has no room to restore a backup beside the data", node.name());
                report.add(&claim, [Finding::warning("RestoreLacksSpace", cause).hint(fault.hint())]);
            }
        }
    }
}

/// Returns the volume of a claim that reports the faults of its backups.
fn checked_volume<'a>(snapshot: &'a Snapshot, claim: &Object) -> Option<&'a Object> {
    // A claim without data has nothing to back up, and a lost one has a problem of its own.
    if claim.is_terminating() || claim.as_storage().phase() != Some("Bound") {
        return None;
    }
    volume_backup::local_volume(snapshot, claim)
}

fn check_claim(
    inspector: Inspector<'_>,
    claim: &Object,
    target: Option<&BackupTarget>,
    running: Option<&Operation>,
) -> Vec<Finding> {
    let snapshot = inspector.snapshot;
    let Some(volume) = checked_volume(snapshot, claim) else { return Vec::new() };
    let namespace = claim.namespace().and_then(|name| snapshot.find(&NAMESPACES, None, name));
    let site = target.and_then(|target| target.schedule);
    let schedule = volume_backup::resolve_schedule(claim, namespace.map(|stored| &stored.object), site);
    let Some(target) = target else {
        let finding =
            Finding::warning("BackupOverdue", "it has a backup schedule, but the cluster has no backup target")
                .hint(format!("ask an administrator to set a target, or set the annotation {EVERY} to `never`"))
                .tolerated(volume.creation_time(), START_GRACE);
        return schedule.map(|_| finding).into_iter().collect();
    };

    let now = inspector.now.as_second();
    let mut findings = Vec::from_iter(volume_backup::last_failure(claim).map(|failure| {
        let command = format!("quorate backup now {} -n {}", claim.name(), claim.namespace().unwrap_or_default());
        failed("BackupFailed", &failure).hint(format!("correct the cause, and run `{command}`"))
    }));
    if volume_backup::last_backup(claim).is_some()
        && let Some(fault) = coverage::verification(snapshot, target, claim).fault
    {
        let command = format!("{} --restore -n {}", claim.name(), claim.namespace().unwrap_or_default());
        findings.push(unverified("its backups", &fault, &command));
    }
    // The suspension is one problem of the cluster, instead of one of each claim.
    if let Some(schedule) = schedule.filter(|_| !target.is_suspended) {
        let provisioned = volume.creation_time().map_or(target.configured, Timestamp::as_second);
        let adherence = Adherence {
            every_seconds: schedule.every_seconds,
            history: History::of_claim(claim, target, now),
            possible_since: provisioned.max(target.configured),
            running,
        };
        findings.extend(overdue("BackupOverdue", &adherence, now));
    }
    findings
}

fn check_site(target: &BackupTarget, running: Option<&Operation>, now: i64) -> Vec<Finding> {
    if target.is_suspended {
        let finding =
            Finding::warning("BackupsSuspended", "scheduled backups are suspended since the cluster was restored");
        return vec![finding.hint("once the original site is gone, set the backup target or its schedule again")];
    }
    let mut findings = Vec::new();
    if let Some((time, error)) = target.site_backup_failed.zip(target.site_backup_error.clone()) {
        findings.push(failed("SiteBackupFailed", &Failure { time, count: 1, error }));
    }
    if let Some(schedule) = target.schedule {
        let adherence = Adherence {
            every_seconds: schedule.every_seconds,
            history: History::of_site(target, now),
            possible_since: target.configured,
            running,
        };
        findings.extend(overdue("SiteBackupOverdue", &adherence, now));
    }
    findings
}

/// Checks the site's repository, and those of namespaces in which no claim reports their faults.
fn check_repositories(snapshot: &Snapshot, target: &BackupTarget) -> Vec<Finding> {
    let repositories = match BackupRepository::list(snapshot) {
        Ok(repositories) => repositories,
        Err(error) => return vec![Finding::error("BackupUnverified", error.to_string()).hint(RecordError::HINT)],
    };
    let mut findings = Vec::new();
    for repository in repositories.iter().filter(|repository| repository.target == target.id) {
        let Some(fault) = &repository.verification.fault else { continue };
        let Some(namespace) = &repository.namespace else {
            findings.push(unverified("the backups of the site", fault, "--site"));
            continue;
        };
        let mut claims = snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace).map(|stored| stored.object.unparsed());
        let is_reported = claims
            .any(|claim| checked_volume(snapshot, &claim).is_some() && volume_backup::last_backup(&claim).is_some());
        // No schedule repeats a check that could not finish there.
        if fault.is_damage && !is_reported {
            findings.push(unverified(
                &format!("the backups of namespace {namespace}"),
                fault,
                &format!("-n {namespace}"),
            ));
        }
    }
    findings
}

/// `arguments` are those of the `quorate volume verify` that clears the finding.
fn unverified(backups: &str, fault: &Fault, arguments: &str) -> Finding {
    let verify = format!("`quorate backup verify {arguments}`");
    if !fault.is_damage {
        let finding = Finding::warning("BackupUnverified", format!("{backups} could not be verified: {}", fault.error));
        return finding.hint(format!("correct the cause, and run {verify}"));
    }
    Finding::error("BackupDamaged", format!("{backups} may not restore: {}", fault.error)).hint(format!(
        "copy the repository back from another medium; or move it aside, and run `quorate backup target reset` and \
         `quorate backup now`; then run {verify}; docs/guides/backup.md also has a repair in place"
    ))
}

fn failed(reason: &'static str, failure: &Failure) -> Finding {
    let cause = match failure.count {
        0 | 1 => format!("its last backup has failed: {}", failure.error),
        count => format!("its last {count} backups have failed: {}", failure.error),
    };
    Finding::warning(reason, cause)
}

/// Returns a finding that is due once the next backup is late by more than its grace period.
fn overdue(reason: &'static str, adherence: &Adherence<'_>, now: i64) -> Option<Finding> {
    let Adherence { every_seconds, history, possible_since, running } = adherence;
    let mut due = history.last_backup.map_or(*possible_since, |last| last.saturating_add_unsigned(*every_seconds));
    // The schedule may have been added or shortened just now, so a first attempt gets the full grace period.
    if let Some(running) = running.filter(|_| history.failure.is_none()) {
        due = due.max(running.created);
    }
    // A clock that was ahead must not postpone the first backup for years.
    let is_misdated = history.last_backup.is_none() && due > now.saturating_add(MAX_CLOCK_SKEW);
    if due > now && !is_misdated {
        return None;
    }
    let interval = duration::format(*every_seconds);
    let state = match history.last_backup {
        Some(last) => format!("the last one is {} old", human_duration(now.saturating_sub(last).max(0))),
        None => "none has been made since the backup target or its schedule was set".to_owned(),
    };
    let waiting = running.and_then(|running| running.waiting.as_deref());
    let waiting = waiting.map(|waiting| format!("; the next one waits: {waiting}")).unwrap_or_default();
    let grace = (*every_seconds / 2).clamp(MIN_GRACE, MAX_GRACE);
    let finding = Finding::warning(reason, format!("a backup is due every {interval}, but {state}{waiting}"));
    Some(finding.since(Timestamp::from_second(due).ok(), grace.cast_signed()))
}
