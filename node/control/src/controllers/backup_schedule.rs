//! Backup schedule controller: creates the pending backups of claims and of the site when they are due.
//!
//! The next backup follows from the recorded result of the last one, so a missed interval causes one
//! backup and not several. An operation's ID is derived from the revision of the object that holds that
//! result, so a repeated decision conflicts instead of creating a second backup.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use quorate_objects::{
    compose,
    kinds::PERSISTENTVOLUMECLAIMS,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, time_between},
    kv::txn::Txn,
};
use quorate_storage::{
    backup_target::{self, BackupTarget},
    in_place,
    volume_backup::{self, History, Interval, ScheduleSettings},
    volume_operation::{
        Action, HOLD, LOCK, Operation,
        create::{self, ClaimData, CreateError, NewOperation},
    },
};

use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::update,
    state::ClusterState,
};

/// The longest wait for a due time. The wall clock may be stepped meanwhile.
const MAX_WAIT: Duration = Duration::from_secs(600);

/// The error of a backup whose record has ended without a recorded result.
const CANCELLED: &str = "it was cancelled";

/// Starts the most overdue backup in a namespace. Its record causes the next reconcile, so each
/// backup is checked against the limit of unfinished operations.
pub(crate) fn reconcile_namespace(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    namespace: &Stored,
    decision: &mut Decision,
) {
    let objects = state.objects;
    let Some(target) = active_target(objects).filter(|_| !namespace.object.is_terminating()) else { return };
    let now = context.wall.as_second();
    let mut due_claims: Vec<(i64, &Stored)> = Vec::new();
    for claim in objects.list_in(&PERSISTENTVOLUMECLAIMS, namespace.object.name()) {
        let schedule = volume_backup::resolve_schedule(&claim.object, Some(&namespace.object), target.schedule);
        let Some(schedule) = schedule else { continue };
        if !context.is_wall_confirmed {
            return decision.wait_for_confirmed_time(&namespace.key, context);
        }
        let history = History::of_claim(objects, &claim.object, &target, now);
        if is_due(history.next_due(schedule.every_seconds, now), context, decision) {
            due_claims.push((history.last_backup.unwrap_or(i64::MIN), claim.as_ref()));
        }
    }
    due_claims.retain(|(_, claim)| is_available(objects, claim));
    if due_claims.is_empty() {
        return;
    }

    // A separate volume can take long, so the others start first.
    due_claims.sort_by_key(|(last_backup, claim)| (in_place::is_separate(&claim.object), *last_backup));
    let mut unfinished: Vec<Operation> = Operation::readable(objects).map(|(_, operation)| operation).collect();
    unfinished.retain(|operation| !operation.phase.is_final() && matches!(operation.action, Action::Backup { .. }));
    for (_, claim) in due_claims {
        let mut volumes = unfinished.iter().flat_map(|operation| &operation.volumes);
        if volumes.any(|volume| volume.claim_uid == claim.object.uid()) {
            continue;
        }
        match back_up_claim(objects, claim, now) {
            Ok(txn) => return decision.propose(txn),
            Err(CreateError::Duplicate { .. }) => {}
            Err(CreateError::TooManyOperations { .. }) => return,
            Err(error) => return decision.propose(record_failure(claim, now, &error.to_string())),
        }
    }
}

/// Starts a backup of the site when it is due.
pub(crate) fn reconcile_site(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    let objects = state.objects;
    let Some(target) = active_target(objects) else { return decision };
    let Some(schedule) = target.schedule else { return decision };
    let Some(record) = backup_target::target_key().ok().and_then(|key| objects.get(&key)) else { return decision };
    if !context.is_wall_confirmed {
        decision.wait_for_confirmed_time(&record.key, context);
        return decision;
    }
    let now = context.wall.as_second();
    if !is_due(History::of_site(&target, now).next_due(schedule.every_seconds, now), context, &mut decision) {
        return decision;
    }
    let is_running = Operation::readable(objects)
        .any(|(_, operation)| !operation.phase.is_final() && matches!(operation.action, Action::SiteBackup { .. }));
    if !is_running {
        match back_up_site(objects, record, target, now) {
            Ok(txn) => decision.propose(txn),
            Err(error) => decision.explain(&record.key, error.to_string()),
        }
    }
    decision
}

/// Returns the target, unless the cluster was restored and may share it with a site that still runs.
/// No backup starts while it is unreadable, which `quorate problems` reports.
fn active_target(objects: &Snapshot) -> Option<BackupTarget> {
    BackupTarget::read(objects).ok()?.filter(|target| !target.is_suspended)
}

/// Returns whether the Unix time `due` has come, and otherwise requests a reconcile for then.
fn is_due(due: i64, context: &ReconcileContext<'_>, decision: &mut Decision) -> bool {
    let remaining = time_between(context.wall, Timestamp::from_second(due).unwrap_or(Timestamp::MAX));
    if !remaining.is_zero() {
        decision.wake_at(context.now + remaining.min(MAX_WAIT));
    }
    remaining.is_zero()
}

/// Returns whether a claim has complete data that can be read now. The backups of an unreachable node
/// would take the namespace's places for operations from the other nodes.
fn is_available(objects: &Snapshot, claim: &Stored) -> bool {
    let claim = &claim.object;
    let is_busy = claim.annotation(LOCK).is_some() || claim.annotation(HOLD).is_some();
    if is_busy || compose::is_import_unfinished(claim) {
        return false;
    }
    matches!(create::claim_data(objects, claim), Ok(ClaimData::Present { node, .. }) if node.object.as_node().is_ready())
}

/// Returns the transaction that starts the backup of a claim and of those that share a pod with it.
fn back_up_claim(objects: &Snapshot, claim: &Stored, now: i64) -> Result<Txn, CreateError> {
    let id = operation_id(claim);
    if let Some((_, ended)) = Operation::find(objects, &id)? {
        return Ok(record_failure(claim, now, ended.error.as_deref().unwrap_or(CANCELLED)));
    }
    let namespace = claim.object.namespace().unwrap_or_default();
    let mut operation = NewOperation { id, now }.backup(objects, namespace, &[claim.object.name().to_owned()], true)?;
    // A claim that merely lacks a schedule stays, because the pod's data may be useless without it.
    operation.volumes.retain(|volume| {
        let other = objects.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), &volume.claim);
        other.is_none_or(|other| ScheduleSettings::read(&other.object).every != Some(Interval::Never))
    });
    let txn = create::transaction(&operation)?.expect(claim.key.clone(), Some(claim.modified));
    Ok(BackupTarget::expect_unchanged(objects, txn)?)
}

fn back_up_site(objects: &Snapshot, record: &Stored, mut target: BackupTarget, now: i64) -> Result<Txn, CreateError> {
    let id = operation_id(record);
    if let Some((_, ended)) = Operation::find(objects, &id)? {
        target.record_site_failure(ended.error.as_deref().unwrap_or(CANCELLED), now);
        return Ok(target.write(objects, Txn::new())?);
    }
    let operation = NewOperation { id, now }.site_backup(objects, true)?;
    Ok(BackupTarget::expect_unchanged(objects, create::transaction(&operation)?)?)
}

fn record_failure(claim: &Stored, now: i64, error: &str) -> Txn {
    let mut changed = claim.object.clone();
    volume_backup::record_failure(&mut changed, now, error);
    update(Txn::new(), claim, &changed)
}

/// Returns the ID of the backup that follows the result in this revision of a claim or of the target.
fn operation_id(holder: &Stored) -> String {
    let mut hasher = DefaultHasher::new();
    (holder.key.as_str(), holder.modified.0).hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests;
