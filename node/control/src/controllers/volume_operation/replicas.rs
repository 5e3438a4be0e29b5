//! The replicated volumes of an operation: their records, and the node that serves them.
//!
//! Invariant: an operation advances only while its node serves all of its replicated volumes. A failover
//! ignores locks, and what a deposed node reports may not be on the copy that is served.

use std::{mem, time::Duration};

use quorate_objects::{
    kinds::NODES,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::rpc::volume::Phase;
use quorate_storage::{
    persistent_volume::{self, NODE_UID},
    replicated_volume::{self, Health, ReplicatedVolume, SLOT, Slot, record::Phase as RecordPhase},
    volume_operation::{
        Action, OperationVolume, Origin,
        create::{self, ClaimData, Hold},
    },
};

use super::change::{Change, Obstacle, locked_volumes, objects_of};
use crate::controllers::persistent_volume::{ReplicaError, ReplicaPlacer, create_replicated};

/// The record that a claim's volume has when an operation starts.
pub(super) enum Replication {
    /// The volume is local, or gets its record when `Opening` ends.
    Absent,
    /// The operation's node serves the volume in this slot.
    Existing(Slot),
    /// The start of the operation creates this record.
    New(Box<ReplicatedVolume>),
}

impl From<ReplicaError> for Obstacle {
    fn from(error: ReplicaError) -> Self {
        if error.is_permanent() {
            Self::Fail(error.to_string())
        } else {
            Self::Wait(format!("waiting, because {error}"))
        }
    }
}

/// Returns the record with which an operation on `node` starts for a claim. It edits nothing.
///
/// # Errors
/// Waits until the node serves the volume, or until there are nodes for new copies. A migration fails
/// instead, because its claim is usable as it is.
pub(super) fn plan(
    change: &Change<'_>,
    placer: &mut ReplicaPlacer<'_>,
    claim: &Object,
    node: &Object,
) -> Result<Replication, Obstacle> {
    let random = change.context.random;
    let volume = match create::claim_data(change.objects, claim)? {
        ClaimData::Unbound(class) => {
            let placed = placer.place_for_class(claim, &class.object, node, random)?;
            return Ok(placed.map_or(Replication::Absent, |placed| Replication::New(Box::new(placed))));
        }
        ClaimData::Present { volume, .. } | ClaimData::Lost(volume) | ClaimData::Unfilled(volume) => &volume.object,
    };
    if matches!(change.operation.action, Action::Migrate { .. }) {
        let refused = |error: ReplicaError| Obstacle::Fail(error.to_string());
        let placed = placer.place(claim, volume.name(), node, random).map_err(refused)?;
        return Ok(Replication::New(Box::new(placed)));
    }
    if Slot::of(volume).is_none() {
        return Ok(Replication::Absent);
    }
    if let Some(slot) = served_slot(change.objects, volume, node)? {
        return Ok(Replication::Existing(slot));
    }
    wait_for_old_copies(change, claim)?;
    placer.reserve(claim, node)?;
    Ok(Replication::Absent)
}

/// Returns the slot of a replicated volume that `node` serves, or `None` if the volume is lost.
///
/// # Errors
/// Waits for the end of a switch to `node`, and fails if another node serves the volume.
fn served_slot(objects: &Snapshot, volume: &Object, node: &Object) -> Result<Option<Slot>, Obstacle> {
    let (Some(serving), Some((_, replicated))) =
        (create::serving_node(objects, volume), ReplicatedVolume::of(objects, volume)?)
    else {
        return Ok(None);
    };
    let (name, serving) = (volume.name(), serving.object.name());
    if serving != node.name() {
        return Err(Obstacle::Fail(format!("node {serving} has taken over volume {name}: try again")));
    }
    if replicated.record.owner != serving {
        return Err(Obstacle::Wait(format!("waiting for node {serving} to take over volume {name}")));
    }
    Ok(Some(replicated.slot))
}

/// Keeps the restore of a site from superseding a copy that a machine still has, and that is newer than the
/// backup. A new machine with the old name reports its copy as failed.
fn wait_for_old_copies(change: &Change<'_>, claim: &Object) -> Result<(), Obstacle> {
    if change.operation.origin != Origin::SiteRestore || Hold::awaits_data(claim) {
        return Ok(());
    }
    let Some(replicated) = create::replication_of(change.objects, claim) else { return Ok(()) };
    let may_have_copy = |name: &str| {
        let node = change.objects.find(&NODES, None, name);
        let is_supported = node.is_some_and(|node| replicated_volume::is_supported(&node.object));
        is_supported && replicated.health(name) != Some(Health::Failed)
    };
    let Some(copy) = replicated.record.replicas.iter().find(|copy| may_have_copy(&copy.node)) else { return Ok(()) };
    Err(Obstacle::Wait(format!(
        "node {} may have a newer copy of claim {} than the backup: join node {}, run `quorate volume promote \
         --force`, or cancel this operation and run `quorate restore claim`",
        copy.node,
        claim.name(),
        replicated.record.peer(&copy.node).node
    )))
}

/// Checks that a restore on `node` could create the copies of claims that no node serves.
///
/// # Errors
/// Returns the reason against the node.
pub(super) fn check_new_copies(objects: &Snapshot, claims: &[&Object], node: &Object) -> Result<(), String> {
    let mut placer = None;
    for claim in claims {
        let is_replicated = match create::claim_data(objects, claim) {
            Ok(ClaimData::Unbound(class)) => persistent_volume::is_replicated_class(&class.object),
            Ok(ClaimData::Lost(volume) | ClaimData::Unfilled(volume)) => Slot::of(&volume.object).is_some(),
            Ok(ClaimData::Present { .. }) | Err(_) => false,
        };
        if is_replicated {
            let placer = placer.get_or_insert_with(|| ReplicaPlacer::new(objects));
            placer.reserve(claim, node).map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}

/// Gives each lost replicated volume of a restore new copies, into which its node can download. This follows
/// `Opening`, so that the old record stays if the backup does not exist.
///
/// # Errors
/// Waits until there are nodes for the copies.
pub(super) fn replace_lost(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let objects = change.objects;
    let node = change.node(change.operation.node.as_ref())?;
    let mut placer = ReplicaPlacer::new(objects);
    let mut slots = Vec::new();
    let mut replaced = Vec::new();
    for claim in change.required_claims()? {
        let volume = create::claim_data(objects, &claim.object)?.volume();
        let Some(volume) = volume.filter(|volume| Slot::of(&volume.object).is_some()) else {
            slots.push(None);
            continue;
        };
        if let Some(slot) = served_slot(objects, &volume.object, &node.object)? {
            slots.push(Some(slot));
            continue;
        }
        wait_for_old_copies(change, &claim.object)?;
        let placed = placer.place(&claim.object, volume.object.name(), &node.object, change.context.random)?;
        slots.push(Some(placed.slot));
        replaced.push((claim, volume, placed));
    }

    for (volume, slot) in change.operation.volumes.iter_mut().zip(slots) {
        volume.slot = slot;
    }
    for (claim, volume, placed) in replaced {
        // Without `Record::delete`, a machine that returns keeps its copy on disk for an operator.
        if let Some((old, _)) = ReplicatedVolume::of(objects, &volume.object)? {
            change.txn = mem::take(&mut change.txn).delete(old.key.clone());
        }
        create_record(change, &placed);
        Hold::Unrestored.set(change.edit(claim));
        let next = change.edit(volume);
        next.set(&["metadata", "annotations", SLOT], placed.slot.to_string());
        persistent_volume::assign(next, &node.object);
    }
    Ok(())
}

/// Adds a new record to the transaction.
pub(super) fn create_record(change: &mut Change<'_>, replicated: &ReplicatedVolume) {
    change.txn = create_replicated(mem::take(&mut change.txn), replicated);
}

/// Tells the nodes to delete the copies of a migration that has not committed.
pub(super) fn delete_records(change: &mut Change<'_>) {
    let objects = change.objects;
    let records: Vec<_> = change.operation.volumes.iter().filter_map(|volume| record_of(objects, volume)).collect();
    for (stored, mut replicated) in records {
        replicated.record.delete();
        change.txn = mem::take(&mut change.txn).update(stored.key.clone(), stored.modified, replicated.to_document());
    }
}

/// Checks that the operation's node still serves its replicated volumes, and makes the transaction depend on that.
///
/// # Errors
/// Fails after a failover, and after a recovery of the store.
pub(super) fn check_served(change: &mut Change<'_>) -> Result<(), Obstacle> {
    let (objects, operation) = (change.objects, &change.operation);
    let Some(node) = &operation.node else { return Ok(()) };
    // With its pods stopped, a move loses nothing by a failover to its target.
    let target = operation.target().filter(|_| operation.phase == Phase::Finishing);
    let mut served = Vec::new();
    for volume in locked_volumes(operation).filter(|volume| volume.slot.is_some()) {
        let deposed = || Obstacle::Fail(format!("node {} no longer serves claim {}", node.name, volume.claim));
        let (_, replicated) = record_of(objects, volume).ok_or_else(deposed)?;
        let stored = replicated.persistent_volume(objects).ok_or_else(deposed)?;
        let named = stored.object.annotation(NODE_UID);
        let is_switched = target.is_some_and(|target| named == Some(target.uid.as_str()));
        let is_live = matches!(replicated.record.phase, RecordPhase::Unformatted | RecordPhase::Formatted);
        let is_served = is_live && named == Some(node.uid.as_str()) && replicated.record.owner == node.name;
        if !is_served && !is_switched {
            return Err(deposed());
        }
        served.push(stored);
    }
    for stored in served {
        change.edit(stored);
    }
    Ok(())
}

/// Checks the nodes of a migration's volumes that have yet to be mounted. The first mount needs both copies,
/// and no controller replaces those of a migration.
///
/// # Errors
/// Waits for a node that is not Ready. Fails after `timeout` if one is still not, is gone, or has a failed copy.
pub(super) fn check_unformatted(change: &mut Change<'_>, timeout: Duration) -> Result<(), Obstacle> {
    let objects = change.objects;
    let records: Vec<_> = change.operation.volumes.iter().filter_map(|volume| record_of(objects, volume)).collect();
    for (_, replicated) in records {
        if replicated.record.phase != RecordPhase::Unformatted {
            continue;
        }
        for copy in &replicated.record.replicas {
            let name = copy.node.as_str();
            let failure = match (objects.find(&NODES, None, name), replicated.reports.get(name)) {
                (None, _) => format!("node {name} was deleted before it had a copy: try again"),
                (Some(_), Some(report)) if report.health == Health::Failed => {
                    let reason = report.waiting.as_deref().unwrap_or("no reason given");
                    format!("node {name} failed to create its copy: {reason}")
                }
                (Some(node), _) => {
                    change.require_ready(&node.object, Some(timeout))?;
                    continue;
                }
            };
            if change.has_lasted(timeout) {
                return Err(Obstacle::Fail(failure));
            }
        }
    }
    Ok(())
}

/// Checks that a move can switch its replicated volumes to `target` without a resynchronisation.
///
/// # Errors
/// Waits until the copies are in sync, and fails if the target has none.
pub(super) fn wait_for_sync(change: &Change<'_>, target: &Object) -> Result<(), Obstacle> {
    let name = target.name();
    for claim in objects_of(&change.claims()) {
        let Some(replicated) = create::replication_of(change.objects, claim) else { continue };
        let claim = claim.name();
        if replicated.record.replica(name).is_none() {
            return Err(Obstacle::Fail(format!("node {name} no longer has a copy of claim {claim}: try again")));
        }
        if !replicated.can_serve(name) || replicated.health(name) != Some(Health::InSync) {
            return Err(Obstacle::Wait(format!("waiting for the copy of claim {claim} on node {name} to be in sync")));
        }
    }
    Ok(())
}

/// Checks that `target` can take over the replicated volumes of a move now.
///
/// # Errors
/// Fails otherwise, because the pods are stopped.
pub(super) fn check_takeover(change: &Change<'_>, target: &Object) -> Result<(), Obstacle> {
    let name = target.name();
    for volume in &change.operation.volumes {
        if record_of(change.objects, volume).is_some_and(|(_, replicated)| !replicated.can_serve(name)) {
            return Err(Obstacle::Fail(format!("the copy of claim {} on node {name} has fallen behind", volume.claim)));
        }
    }
    Ok(())
}

/// Returns the record of an operation's volume. Its slot may have been given to another volume since.
fn record_of<'a>(objects: &'a Snapshot, volume: &OperationVolume) -> Option<(&'a Stored, ReplicatedVolume)> {
    // `Change::check_records` has ruled out an unreadable record.
    ReplicatedVolume::find(objects, volume.slot?)
        .ok()?
        .filter(|(_, found)| volume.volume.as_ref() == Some(&found.volume))
}
