//! Checks of the operations that switch or create replicated volumes, and of the nodes that leave them.

use quorate_objects::{
    compose,
    kinds::{NODES, STORAGECLASSES},
    object::Object,
    record::{Record, RecordError},
    snapshot::{Snapshot, Stored},
};

use super::{claims::claim_data, error::CreateError};
use crate::{
    in_place::HOST_PATH,
    replicated_volume::{
        self, Health, ReplicatedVolume, Slot,
        record::{MAX_SIZE_BYTES, MIN_SIZE_BYTES, Phase},
    },
    volume_space,
};

/// Returns the state of a claim's volume, if that is replicated and [`claim_data`] succeeds.
#[must_use]
pub fn replication_of(snapshot: &Snapshot, claim: &Object) -> Option<ReplicatedVolume> {
    let volume = claim_data(snapshot, claim).ok()?.volume()?;
    ReplicatedVolume::of(snapshot, &volume.object).ok()?.map(|(_, replicated)| replicated)
}

/// Returns the node to which claims can move from `source`, or `None` if all are local and can move anywhere.
/// `named` is the node that the move already has as its target.
///
/// # Errors
/// Fails if the other copies are not all on one existing node, or if that is not `named`.
pub fn switch_target<'a>(
    snapshot: &'a Snapshot,
    claims: &[&Object],
    source: &Object,
    named: Option<&str>,
) -> Result<Option<&'a Stored>, CreateError> {
    let mut found: Option<(&str, &Stored)> = None;
    for claim in claims {
        let Some(replicated) = replication_of(snapshot, claim) else { continue };
        let peer = replicated.record.peer(source.name()).node.as_str();
        let Some(node) = existing_node(snapshot, peer) else {
            return Err(CreateError::NoOtherCopy { claim: claim.name().to_owned() });
        };
        if let Some((first, _)) = found.filter(|(_, earlier)| earlier.key != node.key) {
            return Err(CreateError::DifferentCopies { first: first.to_owned(), second: claim.name().to_owned() });
        }
        found = Some((claim.name(), node));
    }
    match found {
        Some((claim, node)) if named.is_some_and(|named| named != node.object.name()) => {
            Err(CreateError::NotOtherCopy { claim: claim.to_owned(), node: node.object.name().to_owned() })
        }
        _ => Ok(found.map(|(_, node)| node)),
    }
}

/// Checks that the local volumes of claims on `node` can become replicated ones of a class. The
/// controller looks for the second node.
///
/// # Errors
/// Fails if the class, the node or a claim is unsuitable.
pub fn check_migration(snapshot: &Snapshot, claims: &[&Object], node: &Object, class: &str) -> Result<(), CreateError> {
    let found = snapshot.find(&STORAGECLASSES, None, class);
    if found.and_then(|found| found.object.text(&["provisioner"])) != Some(replicated_volume::PROVISIONER) {
        return Err(CreateError::NotReplicatedClass { class: class.to_owned() });
    }
    for claim in claims {
        let name = claim.name().to_owned();
        let Some(volume) = claim_data(snapshot, claim)?.volume() else {
            return Err(CreateError::Unbound { claim: name });
        };
        if Slot::of(&volume.object).is_some() {
            return Err(CreateError::AlreadyReplicated { claim: name });
        }
        if compose::is_pin_claim(claim) {
            return Err(CreateError::PinClaim { claim: name, node: node.name().to_owned() });
        }
        if compose::is_project_claim(claim) || claim.annotation(HOST_PATH).is_some() {
            return Err(CreateError::NotReplicable { claim: name });
        }
        let requested_bytes = volume_space::requested_bytes(claim);
        if requested_bytes > MAX_SIZE_BYTES {
            return Err(CreateError::RequestTooLarge { claim: name });
        }
        let used_bytes = volume_space::used_bytes(&volume.object).unwrap_or_default();
        if used_bytes > requested_bytes.max(MIN_SIZE_BYTES) {
            return Err(CreateError::ExceedsRequest { claim: name, used_bytes, requested_bytes });
        }
    }
    if !replicated_volume::is_supported(node) {
        let reason = node.annotation(replicated_volume::SUPPORT).unwrap_or("it has not reported support for DRBD");
        return Err(CreateError::Unsupported { node: node.name().to_owned(), reason: reason.to_owned() });
    }
    Ok(())
}

/// Returns a replicated volume whose data would leave the cluster with a node. The node must stay until
/// another one can serve that volume.
///
/// # Errors
/// Fails if a record is unreadable, because it may name the node.
pub fn only_current_copy_on(snapshot: &Snapshot, node: &Object) -> Result<Option<ReplicatedVolume>, RecordError> {
    // A machine that is gone for good must be able to leave.
    if !node.as_node().is_ready() {
        return Ok(None);
    }
    let name = node.name();
    let volumes: Vec<_> = Record::<ReplicatedVolume>::list(snapshot).collect::<Result<_, _>>()?;
    Ok(volumes.into_iter().map(|(_, replicated)| replicated).find(|replicated| {
        let record = &replicated.record;
        let has_failed = replicated.health(name) == Some(Health::Failed);
        let is_current = record.phase == Phase::Formatted && record.may_promote(name) && !has_failed;
        let peer = record.peer(name).node.as_str();
        // Two nodes that leave together must not count on each other.
        let peer_stays = existing_node(snapshot, peer)
            .is_some_and(|peer| peer.object.as_node().is_ready() && !peer.object.is_terminating());
        let is_safe = peer_stays && replicated.can_serve(peer);
        is_current && !is_safe
    }))
}

fn existing_node<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a Stored> {
    let node: &Stored = snapshot.find(&NODES, None, name)?;
    (!node.object.as_node().is_retired()).then_some(node)
}
