//! The phases of a started operation, up to its commit.
//!
//! Invariant: a move is aborted after any failure before its commit, so its pods return to the source.
//! A restore in `Finishing` may have replaced data, and is therefore repeated while its node serves the volumes.

use std::time::Duration;

use quorate_proto::rpc::volume::Phase;
use quorate_storage::{
    backup_target::BackupTarget,
    replicated_volume::Slot,
    volume_operation::{
        Action, Operation, OperationVolume, Origin, StepOutcome, StepResult,
        create::{self, ClaimData, CreateError},
    },
};

use super::{
    backups,
    change::{CANCELLED, Change, Obstacle},
    commit, ending, replicas, stopping,
};

/// Time for which a node may be not Ready while the application runs. It allows for a reboot.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Time for which a node may be not Ready while the application is stopped.
pub(super) const STOPPED_NODE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time after which the last copy of a move or a migration is given up if its step reports that it waits.
const STALLED_FINISH_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Advances a started operation, aborts it, or records what it waits for.
pub(super) fn reconcile(change: &mut Change<'_>, all: &[Operation]) {
    let result = match (change.operation.phase, &change.operation.action) {
        (Phase::Cleaning | Phase::Aborting, _) => ending::clean_up(change),
        (Phase::Pruning, Action::DeleteBackup { .. }) => backups::end_deletion(change),
        (Phase::Pruning, _) => {
            ending::end_pruning(change);
            Ok(())
        }
        _ if is_overtaken(&change.operation, all) => {
            Err(Obstacle::Fail("its node is lost, and a failover to the standby has begun".to_owned()))
        }
        (Phase::Finishing, Action::Restore { .. }) => roll_forward(change),
        _ => advance(change, all),
    };
    match result {
        Ok(()) => {}
        Err(Obstacle::Wait(reason)) => change.operation.waiting = Some(reason),
        Err(Obstacle::Fail(error)) => ending::fail(change, error),
    }
}

/// Returns whether a failover waits for the claims of an operation on the node that it gives up.
fn is_overtaken(operation: &Operation, all: &[Operation]) -> bool {
    let shares_claim = |other: &Operation| {
        other.volumes.iter().any(|volume| operation.volumes.iter().any(|own| own.claim_uid == volume.claim_uid))
    };
    // The target of a move may have received everything, which is more than the standby has.
    let can_finish = operation.phase == Phase::Finishing && operation.target().is_some();
    let mut failovers = all.iter().filter(|other| other.is_failover() && other.phase == Phase::Pending);
    !can_finish
        && failovers.any(|other| !other.is_cancelled && other.restore_node != operation.node && shares_claim(other))
}

fn advance(change: &mut Change<'_>, all: &[Operation]) -> Result<(), Obstacle> {
    let phase = change.operation.phase;
    replicas::check_served(change)?;
    let result = take_result(change)?;
    let is_done = result.is_some();
    let result = result.unwrap_or_default();
    // The result of these exists now, whatever has happened meanwhile.
    match change.operation.action {
        Action::Backup { .. } if is_done && phase == Phase::Copying => {
            return backups::commit(change, &result);
        }
        Action::TestRestore if is_done && phase == Phase::Copying => {
            return backups::commit_test(change, result.verdict.as_ref());
        }
        Action::SiteBackup { .. } if is_done => return backups::commit_site(change),
        Action::Verify if is_done => {
            change.enter(Phase::Succeeded);
            return Ok(());
        }
        Action::Checkpoint if is_done => {
            commit::checkpoint(change);
            return Ok(());
        }
        Action::Clone { .. } if is_done => {
            commit::cloned_claim(change);
            return Ok(());
        }
        _ => {}
    }
    if change.operation.is_cancelled {
        return Err(Obstacle::Fail(CANCELLED.to_owned()));
    }
    let reads_repository = change.operation.uses_repository() && phase != Phase::Stopping;
    if reads_repository && BackupTarget::read(change.objects)?.is_none() {
        return Err(CreateError::NoBackupTarget.into());
    }
    if matches!(change.operation.action, Action::SiteBackup { .. } | Action::Verify) {
        return Ok(());
    }
    if change.operation.action != Action::TestRestore {
        check_claims(change)?;
    }
    if phase == Phase::Finishing && is_done {
        if let Action::Migrate { class, .. } = change.operation.action.clone() {
            return commit::migrated_volumes(change, &class);
        }
        // The target has everything, so the state of the source no longer matters.
        return commit::moved_volumes(change);
    }
    check_nodes(change)?;
    match (phase, is_done) {
        (Phase::Opening, true) => {
            if matches!(change.operation.action, Action::Restore { .. }) {
                replicas::replace_lost(change)?;
            }
            change.enter(Phase::Copying);
        }
        (Phase::Copying, false) if matches!(change.operation.action, Action::Migrate { .. }) => {
            replicas::check_unformatted(change, NODE_TIMEOUT)?;
        }
        // Nothing is replaced, so no pod has to stop.
        (Phase::Copying, true) if spares_all_data(change, &result) => commit::restored_claims(change, &result.spared),
        (Phase::Copying, true) => stopping::begin(change, all)?,
        (Phase::Stopping, true) => stopping::end(change)?,
        (Phase::Stopping, false) => stopping::supervise(change)?,
        (Phase::Finishing, false) => {
            if let Some(waiting) = change.operation.waiting.clone()
                && change.has_lasted(STALLED_FINISH_TIMEOUT)
            {
                let seconds = STALLED_FINISH_TIMEOUT.as_secs();
                return Err(Obstacle::Fail(format!("the last copy did not finish within {seconds} s: {waiting}")));
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns whether all claims of a restore have data, and keep it.
fn spares_all_data(change: &Change<'_>, result: &StepResult) -> bool {
    let volumes = &change.operation.volumes;
    let is_spared =
        |volume: &OperationVolume| change.operation.spares_files_of(volume) && result.spared.contains(&volume.claim);
    volumes.iter().all(is_spared) && change.claims_with_data().len() == volumes.len()
}

/// Adds the result of the phase's step to the record. Returns it if the step is done.
fn take_result(change: &mut Change<'_>) -> Result<Option<StepResult>, Obstacle> {
    let operation = &mut change.operation;
    match operation.outcome.clone() {
        None => Ok(None),
        Some(StepOutcome::Failed { error }) => Err(Obstacle::Fail(error)),
        Some(StepOutcome::Done(result)) => {
            operation.snapshot = result.snapshot.clone().or(operation.snapshot.take());
            operation.frozen_millis = result.frozen_millis.or(operation.frozen_millis);
            Ok(Some(result))
        }
    }
}

/// Fails if a claim that it writes is being deleted, or if another node has adopted a local volume or has
/// returned with one that was to be given up.
fn check_claims(change: &Change<'_>) -> Result<(), Obstacle> {
    change.check_written_claims()?;
    let own_uid = change.operation.node.as_ref().map(|node| node.uid.as_str());
    for claim in change.required_claims()? {
        if let ClaimData::Present { volume, node } = change.claim_data(&claim.object)?
            && Slot::of(&volume.object).is_none()
            && Some(node.object.uid()) != own_uid
        {
            let (claim, node) = (claim.object.name(), node.object.name());
            return Err(Obstacle::Fail(format!("node {node} has adopted the data of claim {claim}")));
        }
    }
    refuse_adopted_data(change)
}

/// Fails the restore of a site if a machine has returned with a claim's data, which is newer than the
/// backup. Nobody has asked such a restore to replace anything.
pub(super) fn refuse_adopted_data(change: &Change<'_>) -> Result<(), Obstacle> {
    if change.operation.origin != Origin::SiteRestore {
        return Ok(());
    }
    let Some(claim) = change.claims_with_data().first().copied() else { return Ok(()) };
    Err(Obstacle::Fail(format!(
        "a node still had the data of claim {}, which was kept: run `quorate restore claim` to replace it",
        claim.name()
    )))
}

/// Waits for the nodes of the operation to be Ready, and fails if one is gone or stays away.
fn check_nodes(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let phase = change.operation.phase;
    let is_stopped = matches!(phase, Phase::Stopping | Phase::Finishing);
    let timeout = if is_stopped { STOPPED_NODE_TIMEOUT } else { NODE_TIMEOUT };
    let source = change.node(change.operation.node.as_ref());
    // The target may already have the only remaining copy, and merely not have reported that.
    let is_finishing_move = phase == Phase::Finishing && change.operation.target().is_some();
    if source.is_err() && is_finishing_move && !change.has_lasted(timeout) {
        return Err(Obstacle::Wait("the source node was deleted: waiting for the target's result".to_owned()));
    }
    let source = source?;
    let mut target_state = Ok(());
    if change.operation.target().is_some() {
        let target = change.node(change.operation.target())?;
        create::check_target(&source.object, &target.object)?;
        target_state = change.require_ready(&target.object, Some(timeout));
    }
    match (change.require_ready(&source.object, Some(timeout)), target_state) {
        (Err(failure @ Obstacle::Fail(_)), _) | (_, Err(failure @ Obstacle::Fail(_))) => Err(failure),
        (source_state, target_state) => source_state.and(target_state),
    }
}

/// Completes a restore whose node may have swapped some of the volumes.
fn roll_forward(change: &mut Change<'_>) -> Result<(), Obstacle> {
    replicas::check_served(change)?;
    let node = change.node(change.operation.node.as_ref())?;
    match change.operation.outcome.clone() {
        Some(StepOutcome::Done(result)) => {
            commit::restored_claims(change, &result.spared);
            Ok(())
        }
        Some(StepOutcome::Failed { error }) => Err(ending::retry(change, &error)),
        None => change.require_ready(&node.object, None),
    }
}
