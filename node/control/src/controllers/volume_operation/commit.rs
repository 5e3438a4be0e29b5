//! The transaction with which an operation takes effect. It also releases the claims.

use quorate_objects::{
    compose::{POPULATED, POPULATION_SOURCE},
    snapshot::{Snapshot, Stored},
};
use quorate_policy::admission::admit_writes;
use quorate_proto::{kv::txn::Txn, rpc::volume::Phase};
use quorate_storage::{
    in_place, persistent_volume,
    replicated_volume::{self, SLOT},
    standby::LeftData,
    volume_backup::restores::{self, PastRestore},
    volume_operation::{Action, HOLD, create::Hold, markers},
    volume_space::USED_BYTES,
};

use super::{
    change::{Change, Obstacle, objects_of},
    locks, replicas, stopping,
};
use crate::controllers::persistent_volume::PROVISIONED_BY;

/// Makes the target's copy of a move authoritative, and the source's copy of a local volume stale.
///
/// # Errors
/// Fails if the target was deleted, or its copy of a replicated volume is behind.
pub(super) fn moved_volumes(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let target = change.node(change.operation.target())?;
    replicas::check_takeover(change, &target.object)?;
    change.expect(target);
    for volume in change.volumes() {
        persistent_volume::assign(change.edit(volume), &target.object);
    }
    for claim in change.claims() {
        LeftData::record_arrival(change.edit(claim), target.object.name(), None);
    }
    let source_marker = persistent_volume::source_marker(&change.operation.id);
    let target_marker = persistent_volume::target_marker(&change.operation.id);
    for volume in change.local_volumes() {
        let next = change.edit(volume);
        persistent_volume::add_stale_copy(next, &source_marker);
        markers::record(next, &target_marker);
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

/// Checks that the quotas of a class have room for the claims of a migration. A commit that admission
/// refused would wait with the pods stopped.
///
/// # Errors
/// Fails if a quota is exceeded.
pub(super) fn check_class_quotas(objects: &Snapshot, claims: &[&Stored], class: &str) -> Result<(), Obstacle> {
    let mut txn = Txn::new();
    for claim in claims {
        let mut migrated = claim.object.clone();
        migrated.set_storage_class_name(class);
        txn = txn.put(claim.key.clone(), migrated.to_document());
    }
    admit_writes(txn, objects).map(drop).map_err(|refusal| Obstacle::Fail(refusal.to_string()))
}

/// Makes the replicated copies of a migration authoritative. No node adopts the directory of a volume that
/// has a slot, so it need not be listed as stale.
///
/// # Errors
/// Fails if the node was deleted, or a quota of the class has filled up.
pub(super) fn migrated_volumes(change: &mut Change<'_>, class: &str) -> Result<(), Obstacle> {
    check_class_quotas(change.objects, &change.claims(), class)?;
    let node = change.node(change.operation.node.as_ref())?;
    change.expect(node);
    for volume in change.volumes() {
        let own = change.operation.volumes.iter().find(|own| own.volume.as_deref() == Some(volume.object.name()));
        let Some(slot) = own.and_then(|own| own.slot) else { continue };
        let next = change.edit(volume);
        next.set(&["metadata", "annotations", SLOT], slot.to_string());
        next.set(&["metadata", "annotations", PROVISIONED_BY], replicated_volume::PROVISIONER);
        next.unset(&["metadata", "annotations", USED_BYTES]);
        next.set_storage_class_name(class);
    }
    for claim in change.claims() {
        change.edit(claim).set_storage_class_name(class);
    }
    locks::release(change);
    change.enter(Phase::Cleaning);
    change.announce("Normal", "Succeeded", &format!("Converted to the class {class}"));
    Ok(())
}

/// Ends a checkpoint, which leaves the claims as they are.
pub(super) fn checkpoint(change: &mut Change<'_>) {
    locks::release(change);
    change.enter(Phase::Succeeded);
    change.announce("Normal", "Succeeded", "Kept a copy on the node");
}

/// Lets pods start on the claim of a clone.
pub(super) fn cloned_claim(change: &mut Change<'_>) {
    let marker = markers::clone_marker(&change.operation.id);
    for volume in change.local_volumes() {
        markers::record(change.edit(volume), &marker);
    }
    filled_claims(change, Phase::Succeeded);
}

/// Lets pods start on the claims of a restore, and records it on them so that it can be undone. The `spared` claims
/// have kept their files.
pub(super) fn restored_claims(change: &mut Change<'_>, spared: &[String]) {
    let operation = change.operation.clone();
    let time = change.now();
    for claim in change.claims() {
        let name = claim.object.name();
        let spared_path = in_place::separate_path(&claim.object).filter(|_| spared.iter().any(|it| it == name));
        if let Some(path) = &spared_path {
            let namespace = claim.object.namespace().unwrap_or_default();
            // The next backup has the files that stay, and would then be the latest.
            let choice = operation.snapshot.as_ref().map(|id| format!(" --snapshot {id:.8}")).unwrap_or_default();
            let command = format!("quorate restore claim {name} -n {namespace}{choice}");
            change.operation.error = Some(format!("{path} already has files, which stay; `{command}` replaces them"));
        }
        let node = operation.node.as_ref().filter(|_| !Hold::awaits_data(&claim.object) && spared_path.is_none());
        let restore = PastRestore {
            operation: operation.id.clone(),
            time,
            snapshot: operation.snapshot.clone(),
            replaced_on: node.map(|node| node.name.clone()),
        };
        restores::record(change.edit(claim), restore, operation.undoes.as_deref());
    }
    filled_claims(change, Phase::Cleaning);
}

/// Lets pods start on the claims of a restore or a clone.
fn filled_claims(change: &mut Change<'_>, next_phase: Phase) {
    locks::release(change);
    for claim in change.claims() {
        let next = change.edit(claim);
        next.unset(&["metadata", "annotations", HOLD]);
        // An interrupted import would keep pods waiting, and Compose would replace the claim.
        if next.annotation(POPULATION_SOURCE).is_some() {
            next.unset(&["metadata", "annotations", POPULATION_SOURCE]);
            next.set(&["metadata", "annotations", POPULATED], "true");
        }
    }
    change.enter(next_phase);
    let message = match (&change.operation.action, &change.operation.undoes) {
        _ if change.operation.error.is_some() => "Kept the files of a separate volume".to_owned(),
        (Action::Clone { source }, _) => format!("Copied from claim {}", source.claim),
        (_, Some(undone)) => format!("Brought back the data from before restore {undone}"),
        _ if change.operation.is_failover() => "Started from the standby's copy".to_owned(),
        _ if change.operation.checkpoint.is_some() => "Restored from a checkpoint".to_owned(),
        _ => format!("Restored from backup {:.8}", change.operation.snapshot.as_deref().unwrap_or_default()),
    };
    change.announce("Normal", "Succeeded", &message);
}
