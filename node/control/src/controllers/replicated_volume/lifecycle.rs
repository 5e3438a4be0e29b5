//! Growth and deletion of one replicated volume, and the upkeep of its record.
//!
//! Invariant: the copies are deleted only for a PersistentVolume with the `Delete` policy. It stays until
//! all nodes that still exist have deleted theirs.

use quorate_objects::{
    kinds::{NODES, PERSISTENTVOLUMES},
    record::Record as StoredRecord,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{
    persistent_volume::{self, DATA_FINALIZER},
    replicated_volume::{
        ReplicatedVolume,
        record::{Phase, Record},
    },
    volume_space,
};

use super::Volume;
use crate::{
    controllers::persistent_volume::{ReplicaError, ReplicaPlacer},
    decision::{Decision, ReconcileContext},
    object::edit::{update, update_or_remove},
    state::ClusterState,
};

/// Reconciles one ReplicatedVolume.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    let objects = state.objects;
    // An unreadable record stays as it is, and keeps its slot.
    let Ok(Some(current)) = StoredRecord::<ReplicatedVolume>::decode(objects, stored) else { return };
    let volume = Volume::new(objects, stored, current.clone());
    if current.record.is_deleted() {
        let txn = Txn::new().remove(stored.key.clone(), stored.modified);
        return decision.propose(match &volume {
            Some(volume) => release(txn, volume.persistent),
            None => txn,
        });
    }
    if current.record.phase != Phase::Deleting
        && let Ok(key) = PERSISTENTVOLUMES.key(None, &current.volume)
        && objects.uid(&key).is_none()
    {
        // The policy was `Retain`. Without a record, the nodes keep their copies on disk.
        return decision.propose(Txn::new().expect(key, None).remove(stored.key.clone(), stored.modified));
    }

    let mut next = current.clone();
    let mut txn = forget_deleted_nodes(objects, &mut next);
    next.reports.retain(|node, _| current.involves(node));
    if let Some(volume) = &volume {
        if persistent_volume::should_remove_data(&volume.persistent.object) {
            // The policy can change to `Retain` until this commits.
            txn = txn.expect(volume.persistent.key.clone(), Some(volume.persistent.modified));
            next.record.delete();
        } else if current.record.phase != Phase::Deleting {
            grow(objects, volume, &mut next, context, decision);
            decision.propose(follow_reinstalled_node(objects, volume));
        }
    }
    if next != current {
        decision.propose(txn.update(stored.key.clone(), stored.modified, next.to_document()));
    }
}

/// Adds the removal of the finalizer of a PersistentVolume whose copies are deleted.
fn release(txn: Txn, volume: &Stored) -> Txn {
    let mut released = volume.object.clone();
    released.remove_finalizer(DATA_FINALIZER);
    update_or_remove(txn, volume, &released)
}

/// Stops waiting for deleted nodes to delete their copies. Returns the compares on their absence.
fn forget_deleted_nodes(objects: &Snapshot, volume: &mut ReplicatedVolume) -> Txn {
    let mut txn = Txn::new();
    for replica in volume.record.retired.clone() {
        if let Ok(key) = NODES.key(None, &replica.node)
            && objects.uid(&key).is_none()
        {
            txn = txn.expect(key, None);
            volume.record.forget_node(&replica.node);
        }
    }
    txn
}

/// Raises the size in the record to the claim's request.
fn grow(
    objects: &Snapshot,
    volume: &Volume<'_>,
    next: &mut ReplicatedVolume,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) {
    let Some(claim) = volume.claim else { return };
    let requested = volume_space::requested_bytes(&claim.object);
    if requested <= next.record.size_bytes {
        return;
    }
    match grown_record(objects, &next.record, requested) {
        Ok(record) => next.record = record,
        Err(error) => {
            let message = format!("failed to expand the volume: {error}; lower the request");
            volume.warn(objects, "VolumeResizeFailed", &message, context, decision);
        }
    }
}

/// Returns the record with a larger size, if its nodes have the space. Unlike a request, a size can never
/// be lowered, and counts against both nodes from then on.
fn grown_record(objects: &Snapshot, record: &Record, requested_bytes: u64) -> Result<Record, ReplicaError> {
    let mut grown = record.clone();
    grown.grow(requested_bytes)?;
    ReplicaPlacer::new(objects).check_growth(record, grown.size_bytes - record.size_bytes)?;
    Ok(grown)
}

/// Points the PersistentVolume at the current Node of the name that it has. The record knows nodes by
/// name, and a machine without the copy reports it as failed.
fn follow_reinstalled_node(objects: &Snapshot, volume: &Volume<'_>) -> Txn {
    let node = objects.existing_node(volume.serving());
    let Some(node) = node.filter(|node| !persistent_volume::is_on(&volume.persistent.object, node)) else {
        return Txn::new();
    };
    let mut assigned = volume.persistent.object.clone();
    persistent_volume::assign(&mut assigned, node);
    update(Txn::new(), volume.persistent, &assigned)
}
