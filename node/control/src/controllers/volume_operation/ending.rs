//! The end of an operation: its failure, and the phases that delete what is no longer needed.

use std::time::Duration;

use quorate_proto::rpc::volume::Phase;
use quorate_storage::{
    backup_target::BackupTarget,
    persistent_volume, volume_backup,
    volume_operation::{
        Action, Actor, Origin, StepOutcome,
        create::{self, Hold},
    },
};

use super::{
    backups,
    change::{Change, Obstacle},
    locks, replicas,
};

/// Minimum interval between the attempts of a step that cannot be given up.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Gives up an operation. Its claims are released at once, and its node cleans up when it can.
pub(super) fn fail(change: &mut Change<'_>, mut error: String) {
    let (phase, now) = (change.operation.phase, change.now());
    let is_cancelled = change.operation.is_cancelled;
    locks::release(change);
    match change.operation.action {
        // The release reports it, and tries a checkpoint instead.
        Action::Backup { .. } | Action::Checkpoint if change.operation.origin == Origin::Release => {}
        // Without a recorded failure, a schedule would repeat a cancelled backup at once.
        Action::Backup { is_scheduled } if is_scheduled || !is_cancelled => {
            for claim in change.claims() {
                volume_backup::record_failure(change.edit(claim), now, &error);
            }
        }
        Action::SiteBackup { is_scheduled } if is_scheduled || !is_cancelled => {
            if let Err(unrecorded) = backups::edit_target(change, |target| target.record_site_failure(&error, now)) {
                error = format!("{error}; {unrecorded}");
            }
        }
        // The target may have put its copy in place.
        Action::Move { .. } if phase == Phase::Finishing => {
            let marker = persistent_volume::target_marker(&change.operation.id);
            for volume in change.local_volumes() {
                persistent_volume::add_stale_copy(change.edit(volume), &marker);
            }
        }
        Action::Migrate { .. } => replicas::delete_records(change),
        // The swaps that the node has made reach the other copy, or return with a deleted machine that joins
        // again. Pods could then start on a mix of old and new data.
        Action::Restore { .. } if phase == Phase::Finishing => {
            for claim in change.claims() {
                Hold::Unrestored.set(change.edit(claim));
            }
            error = format!("{error}; the data may be partly replaced, so no pod starts until you restore it again");
        }
        _ => {}
    }
    let has_written = !matches!(phase, Phase::Pending | Phase::Opening) && change.operation.node.is_some();
    let next_phase = match phase {
        _ if has_written => Phase::Aborting,
        Phase::Copying => after_failure(change),
        _ => Phase::Failed,
    };
    change.enter(next_phase);
    if is_cancelled {
        change.announce("Normal", "Cancelled", &error);
    } else {
        change.announce("Warning", "Failed", &error);
    }
    change.operation.error = Some(error);
}

/// Returns the phase after a failed copy. A backup prunes what it has uploaded, or a full target would stay full.
fn after_failure(change: &Change<'_>) -> Phase {
    let is_backup = matches!(change.operation.action, Action::Backup { .. } | Action::SiteBackup { .. });
    let prunes =
        is_backup && !change.operation.is_cancelled && matches!(BackupTarget::read(change.objects), Ok(Some(_)));
    if prunes { Phase::Pruning } else { Phase::Failed }
}

/// Ends `Cleaning` or `Aborting` once the node has deleted its copy, or no longer exists.
///
/// # Errors
/// Waits for the node.
pub(super) fn clean_up(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let is_committed = change.operation.phase == Phase::Cleaning;
    let end = if is_committed { Phase::Succeeded } else { after_failure(change) };
    let node = match change.operation.actor() {
        Some(Actor::Node(node)) => create::live_node(change.objects, node),
        Some(Actor::Leader) | None => None,
    };
    let Some(node) = node else {
        // The stale marker stays, because the machine may join again.
        change.enter(end);
        return Ok(());
    };
    let has_lost_target = change.operation.target().is_some() && change.node(change.operation.target()).is_err();
    match change.operation.outcome.clone() {
        Some(StepOutcome::Done(_)) => {
            let id = &change.operation.id;
            let marker =
                if is_committed { persistent_volume::source_marker(id) } else { persistent_volume::target_marker(id) };
            for volume in change.local_volumes() {
                persistent_volume::remove_stale_copy(change.edit(volume), &marker);
            }
            change.enter(end);
            Ok(())
        }
        // The source's copy is outdated, but it may be the last one.
        _ if is_committed && has_lost_target => {
            change.enter(end);
            let message = format!("The new node was deleted, so node {} keeps its outdated copy", node.object.name());
            change.announce("Warning", "KeptOldCopy", &message);
            Ok(())
        }
        Some(StepOutcome::Failed { error }) => Err(retry(change, &error)),
        None => change.require_ready(&node.object, None),
    }
}

/// Ends a backup after its pruning, whose outcome does not decide whether the backup has succeeded.
pub(super) fn end_pruning(change: &mut Change<'_>) {
    let Some(outcome) = change.operation.outcome.clone() else { return };
    change.enter(if change.operation.snapshot.is_some() { Phase::Succeeded } else { Phase::Failed });
    if let StepOutcome::Failed { error } = outcome {
        change.announce("Warning", "PruningFailed", &error);
        change.operation.error.get_or_insert(error);
    }
}

/// Lets the actor repeat a failed step after [`RETRY_INTERVAL`].
pub(super) fn retry(change: &mut Change<'_>, error: &str) -> Obstacle {
    if change.has_lasted(RETRY_INTERVAL) {
        change.enter(change.operation.phase);
    }
    Obstacle::Wait(format!("trying again every {} s: {error}", RETRY_INTERVAL.as_secs()))
}
