//! The location of a claim's data, and the claims and nodes that an operation can include.

use quorate_objects::{
    compose,
    kinds::{NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    node_role,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::rpc::volume::MAX_VOLUMES;

use super::{error::CreateError, hold::Hold, pods::pods_using};
use crate::{
    in_place, persistent_volume,
    replicated_volume::{Health, ReplicatedVolume, Slot, record::Phase},
    standby::Standby,
    volume_operation::NodeRef,
};

/// Maximum number of claims in one move.
/// Manual: limits/volumes
///
/// Unlike a backup, a move has no format that limits it to [`MAX_VOLUMES`], and a Compose project cannot move in parts.
/// Each phase must fit into one transaction, which compares and writes each claim and volume, and must leave room for
/// the record of a replicated one.
pub const MAX_MOVED_VOLUMES: usize = 20;

/// The data of a claim of the built-in provisioner.
#[derive(Debug, Clone, Copy)]
pub enum ClaimData<'a> {
    /// A node has the data.
    Present {
        /// The PersistentVolume.
        volume: &'a Stored,
        /// The Node.
        node: &'a Stored,
    },
    /// The node of this volume no longer exists, or no copy of a replicated volume is usable.
    Lost(&'a Stored),
    /// This volume waits for a restore or a clone.
    Unfilled(&'a Stored),
    /// The claim has no volume, and would get one of this class.
    Unbound(&'a Stored),
}

impl<'a> ClaimData<'a> {
    /// Returns the PersistentVolume.
    #[must_use]
    pub const fn volume(self) -> Option<&'a Stored> {
        match self {
            Self::Present { volume, .. } | Self::Lost(volume) | Self::Unfilled(volume) => Some(volume),
            Self::Unbound(_) => None,
        }
    }
}

/// Returns the Node that a reference names, unless it has been deleted. A leaving node still counts.
#[must_use]
pub fn live_node<'a>(snapshot: &'a Snapshot, reference: &NodeRef) -> Option<&'a Stored> {
    reference.find(snapshot)
}

/// Locates the data of a claim.
///
/// # Errors
/// Fails if the built-in provisioner does not serve it, or if the record of its copies is unreadable.
pub fn claim_data<'a>(snapshot: &'a Snapshot, claim: &Object) -> Result<ClaimData<'a>, CreateError> {
    let name = || claim.name().to_owned();
    let Some(volume) = claim.as_claim().bound_volume() else {
        let class = persistent_volume::builtin_class(snapshot, claim);
        return class.map(ClaimData::Unbound).ok_or_else(|| CreateError::NotBuiltIn { claim: name() });
    };
    // Any editor of a claim can name a volume, so only the volume's `claimRef` proves the binding.
    let volume = snapshot.find(&PERSISTENTVOLUMES, None, volume);
    let volume = volume.filter(|volume| persistent_volume::is_bound_to(&volume.object, claim));
    let volume: &Stored = volume.ok_or_else(|| CreateError::Misbound { claim: name() })?;
    if !persistent_volume::is_provisioned(&volume.object) {
        return Err(CreateError::NotBuiltIn { claim: name() });
    }
    // Every operation depends on the record of a replicated volume.
    ReplicatedVolume::of(snapshot, &volume.object)?;
    if Hold::awaits_data(claim) {
        return Ok(ClaimData::Unfilled(volume));
    }
    Ok(match serving_node(snapshot, &volume.object) {
        Some(node) => ClaimData::Present { volume, node },
        None => ClaimData::Lost(volume),
    })
}

/// Like [`claim_data`], for an operation with this `restore_node`. A copy on another node counts as lost.
///
/// # Errors
/// Also fails if that other node is Ready and still has the data, or if the volume is replicated.
pub fn remaining_data<'a>(
    snapshot: &'a Snapshot,
    claim: &Object,
    restore_node: Option<&NodeRef>,
) -> Result<ClaimData<'a>, CreateError> {
    let data = claim_data(snapshot, claim)?;
    let ClaimData::Present { volume, node } = data else { return Ok(data) };
    if restore_node.is_none_or(|named| named.uid == node.object.uid()) {
        return Ok(data);
    }
    let mut standbys = Standby::readable(snapshot);
    let is_damaged = restore_node.is_some_and(|named| standbys.any(|(_, it)| it.replaces_damaged(claim, named)));
    let (claim, name) = (claim.name().to_owned(), node.object.name().to_owned());
    if Slot::of(&volume.object).is_some() {
        Err(CreateError::ServedElsewhere { claim, node: name })
    } else if node.object.as_node().is_ready() && !is_damaged {
        Err(CreateError::DataElsewhere { claim, node: name })
    } else {
        Ok(ClaimData::Lost(volume))
    }
}

/// Returns the node that has a local volume or serves a replicated one, unless the volume is lost.
#[must_use]
pub fn serving_node<'a>(snapshot: &'a Snapshot, volume: &Object) -> Option<&'a Stored> {
    let node: &Stored = snapshot.find(&NODES, None, persistent_volume::node_name(volume)?)?;
    let has_volume = persistent_volume::is_on(volume, &node.object) && !node.object.as_node().is_retired();
    (has_volume && !lacks_usable_copy(snapshot, volume)).then_some(node)
}

/// Returns whether a volume is replicated and no node can mount it. Its record refers to nodes by name, so
/// their existence does not show that they have the data.
fn lacks_usable_copy(snapshot: &Snapshot, volume: &Object) -> bool {
    let replicated = match ReplicatedVolume::of(snapshot, volume) {
        Ok(Some((_, replicated))) => replicated,
        Ok(None) => return Slot::of(volume).is_some(),
        // A lost volume would get new copies in place of those that the record names.
        Err(_) => return false,
    };
    let is_gone =
        |node: &str| replicated.health(node) == Some(Health::Failed) || snapshot.find(&NODES, None, node).is_none();
    let record = &replicated.record;
    let peer = record.peer(&record.owner).node.as_str();
    // A copy that is behind can catch up only from the owner's.
    let can_peer_take_over = !is_gone(peer) && replicated.can_serve(peer);
    matches!(record.phase, Phase::Restored | Phase::Deleting) || (is_gone(&record.owner) && !can_peer_take_over)
}

/// Returns the node that has the data of all claims.
///
/// # Errors
/// Fails if there is no claim, if one has no data, or if they are on several nodes.
pub fn common_node<'a>(snapshot: &'a Snapshot, claims: &[&Object]) -> Result<&'a Stored, CreateError> {
    let (first, others) = claims.split_first().ok_or(CreateError::NoClaims)?;
    let node = data_node(snapshot, first)?;
    for other in others {
        if data_node(snapshot, other)?.key != node.key {
            return Err(CreateError::DifferentNodes {
                first: first.name().to_owned(),
                second: other.name().to_owned(),
            });
        }
    }
    Ok(node)
}

fn data_node<'a>(snapshot: &'a Snapshot, claim: &Object) -> Result<&'a Stored, CreateError> {
    let name = claim.name().to_owned();
    match claim_data(snapshot, claim)? {
        ClaimData::Present { node, .. } => Ok(node),
        ClaimData::Lost(volume) if Slot::of(&volume.object).is_some() => Err(CreateError::NoUsableCopy { claim: name }),
        ClaimData::Lost(_) => Err(CreateError::Lost { claim: name }),
        ClaimData::Unfilled(_) => Err(CreateError::Unfilled { claim: name }),
        ClaimData::Unbound(_) => Err(CreateError::Unbound { claim: name }),
    }
}

/// Returns the claims, and all claims on `node` that pods or a Compose project tie to them directly or through
/// others, by name. Ephemeral volumes are not added, because they end with their pod.
///
/// # Errors
/// Fails if there are more than [`MAX_MOVED_VOLUMES`], or if one is a separate volume.
pub fn with_shared_claims<'a>(
    snapshot: &'a Snapshot,
    claims: &[&'a Object],
    node: &Object,
) -> Result<Vec<&'a Object>, CreateError> {
    let group = follow_ties(snapshot, claims, node, |_| true, MAX_MOVED_VOLUMES)?;
    for claim in &group {
        if let Some(path) = in_place::separate_path(claim) {
            return Err(CreateError::SeparateVolume { claim: claim.name().to_owned(), path });
        }
    }
    Ok(group)
}

/// Like [`with_shared_claims`], for a backup. A project with more claims than one operation takes is backed up in parts.
/// A separate volume is tied to no other.
///
/// # Errors
/// Fails if even the claims that share a pod are more than [`MAX_VOLUMES`].
pub fn backup_group<'a>(
    snapshot: &'a Snapshot,
    claims: &[&'a Object],
    node: &Object,
) -> Result<Vec<&'a Object>, CreateError> {
    match follow_ties(snapshot, claims, node, |claim| !in_place::is_separate(claim), MAX_VOLUMES) {
        Err(CreateError::TooManyVolumes { .. }) => {
            let can_tie = |claim: &Object| !in_place::is_separate(claim) && !compose::is_project_claim(claim);
            follow_ties(snapshot, claims, node, can_tie, MAX_VOLUMES)
        }
        whole => whole,
    }
}

/// Adds the claims on `node` that are tied to the group. A tie counts if both of its claims pass `can_tie`.
fn follow_ties<'a>(
    snapshot: &'a Snapshot,
    claims: &[&'a Object],
    node: &Object,
    can_tie: fn(&Object) -> bool,
    limit: usize,
) -> Result<Vec<&'a Object>, CreateError> {
    let mut group = claims.to_vec();
    let mut visited = 0;
    while let Some(claim) = group.get(visited).copied() {
        visited += 1;
        if visited > limit {
            return Err(CreateError::TooManyVolumes { limit });
        }
        for other in tied_claims(snapshot, claim) {
            if !can_tie(claim) || !can_tie(other) || group.iter().any(|known| known.name() == other.name()) {
                continue;
            }
            if data_node(snapshot, other).is_ok_and(|found| found.object.uid() == node.uid()) {
                group.push(other);
            }
        }
    }
    group.sort_by(|first, second| first.name().cmp(second.name()));
    Ok(group)
}

/// Returns the claims that share a pod with a claim. A project claim is also tied to each of its local claims,
/// so that they stay together while the project has no pods.
fn tied_claims<'a>(snapshot: &'a Snapshot, claim: &'a Object) -> Vec<&'a Object> {
    let mut tied = Vec::new();
    for pod in pods_using(snapshot, &[claim]) {
        for name in pod.object.as_pod().named_claims() {
            tied.extend(snapshot.find(&PERSISTENTVOLUMECLAIMS, claim.namespace(), name).map(|other| &other.object));
        }
    }
    let Some(project) = claim.label(compose::PROJECT_LABEL) else { return tied };
    let is_local_data = |candidate: &Object| {
        let is_local = snapshot.named_volume(candidate).is_some_and(|volume| Slot::of(&volume.object).is_none());
        let has_data = !compose::is_pin_claim(candidate) && !compose::is_import_unfinished(candidate);
        is_local && has_data && !candidate.is_terminating() && !in_place::is_separate(candidate)
    };
    for stored in snapshot.list_in(&PERSISTENTVOLUMECLAIMS, claim.namespace().unwrap_or_default()) {
        let other = &stored.object;
        let includes_project_claim = compose::is_project_claim(claim) || compose::is_project_claim(other);
        let is_same_project = other.label(compose::PROJECT_LABEL) == Some(project);
        if includes_project_claim && is_same_project && is_local_data(claim) && is_local_data(other) {
            tied.push(other);
        }
    }
    tied
}

/// Checks that claims may be written. One that is being deleted can still be read.
///
/// # Errors
/// Fails if one is terminating.
pub fn check_not_terminating(claims: &[&Object]) -> Result<(), CreateError> {
    match claims.iter().find(|claim| claim.is_terminating()) {
        Some(claim) => Err(CreateError::Terminating { claim: claim.name().to_owned() }),
        None => Ok(()),
    }
}

/// Checks that claims have data that is worth copying.
///
/// # Errors
/// Fails if an import into one is running or was interrupted.
pub fn check_imports(claims: &[&Object]) -> Result<(), CreateError> {
    match claims.iter().find(|claim| compose::is_import_unfinished(claim)) {
        Some(claim) => Err(CreateError::UnfinishedImport { claim: claim.name().to_owned() }),
        None => Ok(()),
    }
}

/// Checks that a node can run the steps of an operation.
///
/// # Errors
/// Fails if it is a witness.
pub fn check_node(node: &Object) -> Result<(), CreateError> {
    if node_role::is_witness(node) { Err(CreateError::Witness { node: node.name().to_owned() }) } else { Ok(()) }
}

/// Checks that volumes can move from one node to another.
///
/// # Errors
/// Fails if the target is the source, is leaving, or cannot run the steps.
pub fn check_target(source: &Object, target: &Object) -> Result<(), CreateError> {
    if source.uid() == target.uid() {
        Err(CreateError::SameNode { node: target.name().to_owned() })
    } else if target.is_terminating() {
        Err(CreateError::LeavingNode { node: target.name().to_owned() })
    } else {
        check_node(target)
    }
}
