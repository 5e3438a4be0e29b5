//! Checks of the backups of claims and of the site: failures, damage, schedules that are not kept, and data that they
//! leave out.

use std::collections::BTreeMap;

use quorate_objects::{
    compose,
    diagnosis::{Finding, Inspector},
    kinds::{NAMESPACES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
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
    in_place::EXCLUDED_PATHS,
    persistent_volume,
    volume_backup::{
        self, EVERY, Failure, History,
        coverage::{self, Uncovered},
        verification::Fault,
    },
    volume_operation::{Action, Operation},
};

use crate::{
    CLUSTER_KIND,
    report::{Report, SHORT_GRACE, START_GRACE},
};

/// The cluster has a backup target, but [no backup covers](backups.md#unprotected-data) the claim. A workload or a
/// retained volume can have this problem too.
/// Manual: problems/volumes; grace: {SHORT_GRACE:seconds}, or {UNSCHEDULED_GRACE:seconds} for a claim that only lacks a
/// schedule
const NOT_BACKED_UP: &str = "NotBackedUp";

/// The seconds in which the owner of a claim without a schedule can set one, or make a backup.
const UNSCHEDULED_GRACE: i64 = 3600;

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
    for data in coverage::uncovered(snapshot, None) {
        report.add(&data.object, [not_backed_up(&data)]);
    }
    report_same_file_system(snapshot, &target, report);
    let site_backup = running.iter().find(|operation| matches!(operation.action, Action::SiteBackup { .. }));
    let mut findings = check_site(&target, site_backup, inspector.now.as_second());
    findings.extend(check_repositories(inspector.snapshot, &target));
    for finding in findings {
        report.add_to(Subject { kind: CLUSTER_KIND.to_owned(), namespace: None, name: cluster.to_string() }, finding);
    }
}

fn not_backed_up(Uncovered { object, reasons }: &Uncovered) -> Finding {
    let (name, namespace) = (object.name(), object.namespace().unwrap_or_default());
    let remedy = if object.kind() == PERSISTENTVOLUMECLAIMS.kind {
        format!("run `quorate backup schedule {name} --off -n {namespace}`")
    } else if object.kind() == PERSISTENTVOLUMES.kind {
        format!("run `quorate annotate pv {name} {EVERY}=never`")
    } else if object.label(compose::PROJECT_LABEL).is_some() {
        "set the path to `host` under `x-quorate.paths`, and run `quorate compose up`".to_owned()
    } else {
        format!("list the path or the volume's name in the annotation {EXCLUDED_PATHS}, as a JSON array")
    };
    Finding::warning(NOT_BACKED_UP, format!("it has data that is in no backup: {}", reasons.join("; ")))
        .hint(format!("if the data needs no backup, or another tool makes one, {remedy}"))
        .tolerated(object.creation_time(), SHORT_GRACE)
}

/// Reports the nodes that keep data on the file system of the target.
fn report_same_file_system(snapshot: &Snapshot, target: &BackupTarget, report: &mut Report) {
    if target.allows_same_file_system {
        return;
    }
    let location = &target.location;
    for (name, path) in &target.same_file_system {
        let Some(node) = snapshot.existing_node(name) else { continue };
        let cause = format!("the backup target {location} is on the same file system as its data in {path}");
        let hint = format!(
            "mount the backup disk or choose another target, and run `quorate backup now`; or accept this with \
             `quorate backup setup {location} --allow-same-file-system`"
        );
        // The node's last backup has found the target on [a file system with its
        // data](backups.md#a-target-on-the-file-system-of-the-data).
        // Manual: problems/nodes
        report.add(&node.unparsed(), [Finding::warning("BackupOnSameFileSystem", cause).hint(hint)]);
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
                // The claim has backups, but its disk has no room for the second copy of its data that a restore needs.
                // The claim's Node has the condition `RestoreSpaceLacking`.
                // Manual: problems/volumes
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
        // The claim's last [backup](backups.md#schedules) has failed.
        // Manual: problems/volumes
        failed("BackupFailed", &failure).hint(format!("correct the cause, and run `{command}`"))
    }));
    if volume_backup::last_backup(claim).is_some()
        && let Some(fault) = coverage::verification(snapshot, target, claim).fault
    {
        let command = format!("{} --restore -n {}", claim.name(), claim.namespace().unwrap_or_default());
        findings.push(unverified("its backups", &fault, &command));
    }
    let has_backup = volume_backup::last_backup(claim).is_some_and(|time| time >= target.created);
    let is_exempt = coverage::is_ephemeral(claim) || compose::is_pin_claim(claim) || compose::is_project_claim(claim);
    if schedule.is_none() && !has_backup && !is_exempt && !volume_backup::needs_no_backup(snapshot, claim) {
        let command = format!("quorate backup schedule {} -n {}", claim.name(), claim.namespace().unwrap_or_default());
        let finding = Finding::warning(NOT_BACKED_UP, "it has no backup, and no schedule")
            .hint(format!("run `{command}` with `--every 24h`, or with `--off` if the data needs no backup"));
        let since = volume.creation_time().max(Timestamp::from_second(target.created).ok());
        findings.push(finding.tolerated(since, UNSCHEDULED_GRACE));
    }
    // The suspension is one problem of the cluster, instead of one of each claim.
    if let Some(schedule) = schedule.filter(|_| !target.is_suspended) {
        let provisioned = volume.creation_time().map_or(target.configured, Timestamp::as_second);
        let adherence = Adherence {
            every_seconds: schedule.every_seconds,
            history: History::of_claim(snapshot, claim, target, now),
            possible_since: provisioned.max(target.configured),
            running,
        };
        // A scheduled backup of the claim is late, or the claim has a schedule but the cluster has no backup target.
        // Manual: problems/volumes; grace: Half of the schedule's interval, but between {history::MIN_GRACE:seconds}
        // and {history::MAX_GRACE:seconds}
        findings.extend(overdue("BackupOverdue", &adherence, now));
    }
    findings
}

fn check_site(target: &BackupTarget, running: Option<&Operation>, now: i64) -> Vec<Finding> {
    if target.is_suspended {
        let finding =
            // The cluster was restored from a backup. It starts no scheduled backup until [the former cluster has
            // missed one](backups.md#in-a-restored-cluster).
            // Manual: problems/cluster
            Finding::warning("BackupsSuspended", "scheduled backups are suspended since the cluster was restored");
        return vec![finding.hint(
            "they resume once the original site has missed a backup; if it is gone, `quorate backup schedule --cluster \
             --every DURATION` resumes them now",
        )];
    }
    let mut findings = Vec::new();
    if let Some((time, error)) = target.site_backup_failed.zip(target.site_backup_error.clone()) {
        // The last [backup of the site](backups.md#schedules) has failed.
        // Manual: problems/cluster
        findings.push(failed("SiteBackupFailed", &Failure { time, count: 1, error }));
    }
    if let Some(schedule) = target.schedule {
        let adherence = Adherence {
            every_seconds: schedule.every_seconds,
            history: History::of_site(target, now),
            possible_since: target.configured,
            running,
        };
        // A scheduled backup of the site is late.
        // Manual: problems/cluster; grace: Half of the schedule's interval, but between {history::MIN_GRACE:seconds}
        // and {history::MAX_GRACE:seconds}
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
        // The last verification of the site's backup repository could not finish.
        // Manual: problems/cluster
        //
        // The last verification of the claim's backups could not finish.
        // Manual: problems/volumes
        let finding = Finding::warning("BackupUnverified", format!("{backups} could not be verified: {}", fault.error));
        return finding.hint(format!("correct the cause, and run {verify}"));
    }
    // A [verification](backups.md#verification) has found corrupt or missing data in the site's backup repository.
    // Damage in the repository of a namespace is also a problem of the cluster if no claim of that namespace reports
    // it.
    // Manual: problems/cluster
    //
    // A [verification](backups.md#verification) has found corrupt or missing data, so you may be unable to restore the
    // claim's backups. [Repair the repository](../guides/backup.md#repair-a-damaged-repository).
    // Manual: problems/volumes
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
    let regular = history.next_regular(*every_seconds);
    let mut due = regular.unwrap_or(*possible_since);
    // The schedule may have been added or shortened just now, so a first attempt gets the full grace period.
    if let Some(running) = running.filter(|_| history.failure.is_none()) {
        due = due.max(running.created);
    }
    // A clock that was ahead must not postpone the first backup for years.
    let is_misdated = regular.is_none() && due > now.saturating_add(MAX_CLOCK_SKEW);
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
    let grace = volume_backup::grace_seconds(*every_seconds);
    let finding = Finding::warning(reason, format!("a backup is due every {interval}, but {state}{waiting}"));
    Some(finding.since(Timestamp::from_second(due).ok(), grace.cast_signed()))
}
