//! The transaction with which an operation takes effect. It also releases the claims.

use std::mem;

use quorate_objects::{
    backup_target::BackupTarget,
    compose::{FILL_SOURCE, POPULATED},
    persistent_volume, volume_backup,
    volume_operation::{Action, HOLD},
};
use quorate_proto::rpc::volume::Phase;

use super::{
    change::{Change, Obstacle, objects_of},
    locks, stopping,
};

/// Makes the target's copy of a move authoritative, and the source's copy stale.
///
/// # Errors
/// Fails if the target was deleted.
pub(super) fn moved_volumes(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let target = change.node(change.operation.target())?;
    change.expect(target);
    let marker = persistent_volume::source_marker(&change.operation.id);
    for volume in change.volumes() {
        let next = change.edit(volume);
        persistent_volume::assign(next, &target.object);
        persistent_volume::add_stale_copy(next, &marker);
    }
    // A pod that bypassed the scheduler during the hold would wait on the source for good.
    let mut stranded = stopping::bound_pods(change, &objects_of(&change.claims()));
    stranded.retain(|pod| pod.object.has_controller() && pod.object.as_pod().node_name() != Some(target.object.name()));
    stopping::delete_pods(change, &stranded);
    locks::release(change);
    change.enter(Phase::Cleaning);
    change.announce("Normal", "Succeeded", &format!("Moved to node {}", target.object.name()));
    Ok(())
}

/// Lets pods start on the claims of a restore or a clone.
pub(super) fn filled_claims(change: &mut Change<'_>, next_phase: Phase) {
    locks::release(change);
    for claim in change.claims() {
        let next = change.edit(claim);
        next.unset(&["metadata", "annotations", HOLD]);
        // An interrupted import would keep pods waiting, and Compose would replace the claim.
        if next.annotation(FILL_SOURCE).is_some() {
            next.unset(&["metadata", "annotations", FILL_SOURCE]);
            next.set(&["metadata", "annotations", POPULATED], "true");
        }
    }
    change.enter(next_phase);
    let message = match &change.operation.action {
        Action::Clone { source } => format!("Copied from claim {}", source.claim),
        _ => format!("Restored from backup {:.8}", change.operation.snapshot.as_deref().unwrap_or_default()),
    };
    change.announce("Normal", "Succeeded", &message);
}

/// Records a complete backup on its claims. Retention applies only to scheduled backups.
pub(super) fn backup(change: &mut Change<'_>, is_scheduled: bool) {
    locks::release(change);
    let now = change.now();
    for claim in change.claims() {
        volume_backup::record_success(change.edit(claim), now);
    }
    change.enter(if is_scheduled { Phase::Pruning } else { Phase::Succeeded });
    let message = format!("Wrote backup {:.8}", change.operation.snapshot.as_deref().unwrap_or_default());
    change.announce("Normal", "Succeeded", &message);
}

/// Records a complete backup of the site in the target's record.
///
/// # Errors
/// Fails if that record cannot be written.
pub(super) fn site_backup(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let now = change.now();
    edit_target(change, |target| target.record_site_success(now)).map_err(Obstacle::Fail)?;
    change.enter(Phase::Pruning);
    Ok(())
}

/// Changes the record of the backup target, if one is still set.
///
/// # Errors
/// Returns the text for the operation's `error` if the record cannot be written.
pub(super) fn edit_target(change: &mut Change<'_>, edit: impl FnOnce(&mut BackupTarget)) -> Result<(), String> {
    let Some(mut target) = BackupTarget::read(change.objects) else { return Ok(()) };
    edit(&mut target);
    let txn = target.write(change.objects, mem::take(&mut change.txn));
    change.txn = txn.map_err(|error| format!("failed to record the result in the backup target: {error}"))?;
    Ok(())
}
