//! What a backup records of its claims, and what they and the target record of backups and their verification.

use std::{collections::BTreeMap, mem};

use quorate_objects::{
    kinds::{NAMESPACES, PERSISTENTVOLUMECLAIMS},
    object::Object,
};
use quorate_proto::rpc::volume::Phase;
use quorate_storage::{
    backup_target::BackupTarget,
    volume_backup::{
        self, claim_metadata, coverage, namespace_identity, restores,
        verification::{Verdict, Verification},
    },
    volume_operation::{Origin, Sample, StepOutcome, StepResult, create::CreateError},
};

use super::{
    change::{Change, Obstacle},
    locks,
};

/// A scheduled test restores this fraction of what a check reads of the repository, because each claim has one.
const SAMPLE_DIVISOR: u64 = 4;

/// Adds to a backup that starts what its node writes beside the data, and a test restore if one is due.
///
/// # Errors
/// Fails if there is no target.
pub(super) fn prepare(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let target = require_target(change)?;
    let claims = change.required_claims()?;
    change.operation.revision = Some(change.requested_revision());
    let namespace = change.operation.namespace.as_deref().and_then(|name| change.objects.find(&NAMESPACES, None, name));
    change.operation.namespace_identity = namespace.map(|stored| namespace_identity::of(&stored.object).to_owned());
    for (volume, claim) in change.operation.volumes.iter_mut().zip(&claims) {
        volume.metadata = Some(claim_metadata::describe(&claim.object));
        volume.is_restored = restores::is_restored(&claim.object);
    }
    if !change.operation.action.is_scheduled() {
        return Ok(());
    }
    let now = change.now();
    change.operation.sample = claims.iter().find_map(|claim| {
        let bytes = volume_backup::schedule_of(change.objects, &claim.object)?.verify_bytes / SAMPLE_DIVISOR;
        let verification = Verification::of_claim(&claim.object, &target.id);
        let is_due = bytes > 0 && verification.is_due(target.configured, now);
        is_due.then(|| Sample { bytes, seed: verification.passed.unwrap_or_default() })
    });
    Ok(())
}

/// Records a complete backup on its claims. Retention applies only to scheduled backups.
///
/// # Errors
/// Waits while the target's record is unreadable.
pub(super) fn commit(change: &mut Change<'_>, result: &StepResult) -> Result<(), Obstacle> {
    let target = BackupTarget::read(change.objects)?;
    if let Some((target, paths)) = target.as_ref().zip(result.beside_target.as_ref()) {
        record_file_system(change, target, paths)?;
    }
    locks::release(change);
    let (now, objects) = (change.now(), change.objects);
    // Daily releases would keep the schedule from ever being due, and their backups are kept for a shorter time.
    let counts_for_schedule = change.operation.origin != Origin::Release;
    // Otherwise the next scheduled backup deletes the surplus, and no release waits for that.
    let mut prunes = change.operation.action.is_scheduled();
    for claim in change.claims() {
        let next = change.edit(claim);
        prunes |= !counts_for_schedule && volume_backup::schedule_of(objects, next).is_none();
        if counts_for_schedule {
            volume_backup::record_success(next, now);
        }
        let Some(target) = &target else { continue };
        if let Some(verdict) = &result.verdict {
            record_verdict(next, target, verdict, now);
        }
        // restic does not write data again that the repository seems to have.
        if let Some(damage) = coverage::verification(objects, target, next).damage() {
            change.operation.error = Some(format!("the backup is written, but may not restore: {damage}"));
        }
    }
    change.enter(if prunes { Phase::Pruning } else { Phase::Succeeded });
    let mut message = format!("Wrote backup {:.8}", change.operation.snapshot.as_deref().unwrap_or_default());
    let metadata = change.operation.volumes.iter().filter_map(|volume| volume.metadata.as_ref());
    let omitted: usize = metadata.map(|metadata| metadata.omitted).sum();
    if omitted > 0 {
        message = format!("{message}, without {omitted} labels or annotations beyond the limit of 8 KiB");
    }
    change.announce("Normal", "Succeeded", &message);
    Ok(())
}

/// Records whether the node of a backup has data on the target's file system, at these `paths`.
fn record_file_system(change: &mut Change<'_>, target: &BackupTarget, paths: &[String]) -> Result<(), Obstacle> {
    let Some(node) = change.operation.node.clone() else { return Ok(()) };
    let path = paths.first().map(|path| format!("{path:.200}"));
    if target.same_file_system.get(&node.name) == path.as_ref() {
        return Ok(());
    }
    let edit = |target: &mut BackupTarget| {
        target.same_file_system.remove(&node.name);
        target.same_file_system.extend(path.map(|path| (node.name, path)));
    };
    edit_target(change, edit).map_err(Obstacle::Fail)
}

/// Records a test restore on its claims.
///
/// # Errors
/// Fails if it has not passed.
pub(super) fn commit_test(change: &mut Change<'_>, verdict: Option<&Verdict>) -> Result<(), Obstacle> {
    let target = require_target(change)?;
    let verdict = verdict.ok_or_else(|| Obstacle::Fail("the node has reported no result".to_owned()))?;
    let now = change.now();
    for claim in change.claims() {
        record_verdict(change.edit(claim), &target, verdict, now);
    }
    if let Some(fault) = &verdict.fault {
        return Err(Obstacle::Fail(fault.error.clone()));
    }
    change.enter(Phase::Succeeded);
    Ok(())
}

fn record_verdict(claim: &mut Object, target: &BackupTarget, verdict: &Verdict, now: i64) {
    let mut verification = Verification::of_claim(claim, &target.id);
    verification.record(verdict.clone(), now);
    verification.write_to(claim);
}

/// Records a complete backup of the site in the target's record.
///
/// # Errors
/// Fails if that record cannot be written.
pub(super) fn commit_site(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let now = change.now();
    edit_target(change, |target| target.record_site_success(now)).map_err(Obstacle::Fail)?;
    change.enter(Phase::Pruning);
    Ok(())
}

/// Ends the deletion of a backup, so that no claim or site counts on it as its last one.
///
/// # Errors
/// Fails if the step has.
pub(super) fn end_deletion(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let result = match change.operation.outcome.clone() {
        None => return Ok(()),
        Some(StepOutcome::Failed { error }) => return Err(Obstacle::Fail(error)),
        Some(StepOutcome::Done(result)) => result,
    };
    change.operation.snapshot = result.snapshot;
    if let Some(namespace) = change.operation.namespace.clone() {
        correct_last_backups(change, &namespace, &result.remaining);
    } else if let Some(latest) = result.remaining.get(&change.operation.cluster.to_string()) {
        edit_target(change, |target| target.last_site_backup = *latest).map_err(Obstacle::Fail)?;
    }
    change.enter(Phase::Succeeded);
    Ok(())
}

fn correct_last_backups(change: &mut Change<'_>, namespace: &str, remaining: &BTreeMap<String, Option<i64>>) {
    let objects = change.objects;
    for claim in objects.list_in(&PERSISTENTVOLUMECLAIMS, namespace) {
        if let Some(latest) = claim.object.as_claim().volume_name().and_then(|volume| remaining.get(volume)) {
            volume_backup::set_last_backup(change.edit(claim), *latest);
        }
    }
}

fn require_target(change: &Change<'_>) -> Result<BackupTarget, Obstacle> {
    Ok(BackupTarget::read(change.objects)?.ok_or(CreateError::NoBackupTarget)?)
}

/// Changes the record of the backup target, if one is still set.
///
/// # Errors
/// Returns the text for the operation's `error` if the record cannot be written.
pub(super) fn edit_target(change: &mut Change<'_>, edit: impl FnOnce(&mut BackupTarget)) -> Result<(), String> {
    let Some(mut target) = BackupTarget::read(change.objects).map_err(|error| error.to_string())? else {
        return Ok(());
    };
    edit(&mut target);
    let txn = target.write(change.objects, mem::take(&mut change.txn));
    change.txn = txn.map_err(|error| format!("failed to record the result in the backup target: {error}"))?;
    Ok(())
}
