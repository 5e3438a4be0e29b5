//! One claim of a pending pod: its possible volumes, and the choice among them for a node.

use std::collections::BTreeSet;

use quorate_objects::{
    compose::is_export_pod,
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::key::Key;
use quorate_storage::{
    csi, persistent_volume,
    replicated_volume::ReplicatedVolume,
    volume_operation::{LOCK, create::held_reason},
};
use thiserror::Error;

use super::topology::{self, StorageCapacity};
use crate::{
    controllers::persistent_volume::{
        ProvisionError, Provisioner, ReplicaError, SELECTED_NODE, claim_users, data_loss_reason, matching_volumes,
        storage_class, waits_for_consumer, was_tried,
    },
    scheduler::filter::FitError,
};

/// The reason why a claim cannot be used on any node.
#[derive(Debug, Error)]
pub(super) enum ClaimProblem {
    #[error("not found")]
    NotFound,
    #[error("of an ephemeral volume has not been created yet: see the pod's events")]
    NotCreated,
    #[error("was not created for this pod's ephemeral volume")]
    NotOwned,
    #[error("is being deleted")]
    Terminating,
    #[error("is on hold: {reason}")]
    Held { reason: String },
    #[error("has access mode ReadWriteOncePod and is already used by pod {pod}")]
    InUse { pod: String },
    /// The claim controller or an external provisioner must bind the claim first.
    #[error("is not bound: waiting for a volume of class `{class}`")]
    AwaitsVolume { class: String },
    #[error("is not bound: {0}")]
    Unprovisionable(#[from] ProvisionError),
    #[error("is not bound: {0}")]
    Unreplicable(#[from] ReplicaError),
    #[error("is not bound to the volume that it names")]
    NotBoundToVolume,
    #[error(
        "is lost: {reason}; join a machine that has the data, or go on from a standby or a backup; `quorate problems` \
         names the command"
    )]
    Lost { reason: String },
}

/// A claim with its volume, or with the storage class to provision one from.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    pub(super) stored: &'a Stored,
    /// Whether the claim is `ReadWriteOncePod`.
    pub(super) is_exclusive: bool,
    source: Source<'a>,
}

/// The possible volumes of a claim.
#[derive(Debug)]
enum Source<'a> {
    /// `holders` are the pods that keep a single-node volume attached to their node.
    Bound {
        volume: &'a Object,
        holders: Vec<&'a Object>,
    },
    /// `standby` is the node of the copy that does not serve the volume.
    Replicated {
        volume: &'a Stored,
        standby: String,
        /// Why the volume cannot switch to `standby` now.
        obstacle: Option<FitError>,
    },
    /// The volume is being provisioned for a node.
    Selected {
        class: &'a Object,
        node: &'a str,
    },
    Unbound {
        class: &'a Object,
        candidates: Vec<&'a Stored>,
        supply: Supply,
    },
}

/// What the provisioner of a claim's class can create.
#[derive(Debug)]
enum Supply {
    Nothing,
    Builtin,
    External(StorageCapacity),
}

/// The way in which a claim gets its volume on one node.
#[derive(Clone, Copy)]
pub(super) enum Choice<'a> {
    /// The claim has this volume.
    Bound(&'a Object),
    /// The claim has this replicated volume, which the node serves or takes over.
    Replicated(&'a Stored),
    /// The claim binds to this available volume.
    Static(&'a Stored),
    /// The built-in provisioner creates a volume of this class.
    Provision(&'a Object),
    /// An external provisioner must be asked for a volume of this class.
    External(&'a Object),
    /// The provisioner of this class has been asked already.
    Awaited(&'a Object),
}

impl<'a> Claim<'a> {
    /// Looks up a claim of a pod.
    ///
    /// # Errors
    /// Fails if the pod cannot use it on any node.
    pub(super) fn resolve(objects: &'a Snapshot, pod: &Object, name: &str) -> Result<Self, ClaimProblem> {
        let Some(stored) = objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name) else {
            let is_named = pod.as_pod().named_claims().any(|named| named == name);
            return Err(if is_named { ClaimProblem::NotFound } else { ClaimProblem::NotCreated });
        };
        let stored: &'a Stored = stored;
        let claim = &stored.object;
        // An export saves the data of a deleted claim, which then waits for its pod.
        let is_last_export = claim.is_terminating() && claim.as_claim().bound_volume().is_some() && is_export_pod(pod);
        if claim.is_terminating() && !is_last_export {
            return Err(ClaimProblem::Terminating);
        }
        if !pod.as_pod().uses_claim(claim) {
            return Err(ClaimProblem::NotOwned);
        }
        if let Some(reason) = held_reason(claim) {
            return Err(ClaimProblem::Held { reason: reason.to_owned() });
        }
        let is_exclusive = claim.as_storage().has_access_mode("ReadWriteOncePod");
        // The export cannot wait for the other pod, because the claim would end with it.
        if is_exclusive
            && !is_last_export
            && let Some(other) = claim_users(objects, claim).iter().find(|user| user.as_pod().node_name().is_some())
        {
            return Err(ClaimProblem::InUse { pod: other.name().to_owned() });
        }
        let source = match claim.as_claim().bound_volume() {
            Some(volume) => Source::bound(objects, claim, volume)?,
            None => Source::unbound(objects, claim)?,
        };
        Ok(Self { stored, is_exclusive, source })
    }

    /// Returns whether the claim is unbound, and the built-in provisioner can create its volume.
    pub(super) const fn needs_local_volume(&self) -> bool {
        matches!(self.source, Source::Unbound { supply: Supply::Builtin, .. })
    }

    /// Returns whether the claim is unbound, and can only get a new replicated volume.
    pub(super) fn needs_replicated_volume(&self) -> bool {
        matches!(&self.source, Source::Unbound { candidates, .. } if candidates.is_empty()) && self.may_be_replicated()
    }

    /// Returns whether the claim is unbound, and its provisioner creates replicated volumes.
    pub(super) fn may_be_replicated(&self) -> bool {
        matches!(
            &self.source,
            Source::Unbound { class, supply: Supply::Builtin, .. } if persistent_volume::is_replicated_class(class)
        )
    }

    /// Returns whether the claim's volume can switch to the node of its other copy.
    pub(super) const fn can_switch(&self) -> bool {
        matches!(self.source, Source::Replicated { obstacle: None, .. })
    }

    /// Chooses the claim's volume on a node. `taken` has the static volumes of the pod's other claims.
    ///
    /// # Errors
    /// Fails if the claim can have no volume on this node.
    pub(super) fn choose(&self, node: &Object, taken: &mut BTreeSet<Key>) -> Result<Choice<'a>, FitError> {
        match &self.source {
            Source::Bound { volume, holders } => {
                self.check_access(volume, node)?;
                let is_held_here = holders.iter().any(|pod| pod.as_pod().node_name() == Some(node.name()));
                match holders.first() {
                    Some(pod) if !is_held_here => {
                        Err(FitError::VolumeInUse { claim: self.name(), pod: pod.name().to_owned() })
                    }
                    _ => Ok(Choice::Bound(volume)),
                }
            }
            Source::Replicated { volume, .. } if persistent_volume::is_on(&volume.object, node) => {
                Ok(Choice::Replicated(volume))
            }
            Source::Replicated { volume, standby, obstacle } if standby == node.name() => {
                obstacle.clone().map_or(Ok(Choice::Replicated(volume)), Err)
            }
            Source::Selected { class, node: selected } if *selected == node.name() => Ok(Choice::Awaited(class)),
            Source::Replicated { .. } | Source::Selected { .. } => Err(FitError::VolumeNodeConflict(self.name())),
            Source::Unbound { class, candidates, supply } => {
                for volume in candidates {
                    if self.check_access(&volume.object, node).is_ok() && taken.insert(volume.key.clone()) {
                        return Ok(Choice::Static(volume));
                    }
                }
                self.choose_new_volume(class, supply, node)
            }
        }
    }

    fn choose_new_volume(&self, class: &'a Object, supply: &Supply, node: &Object) -> Result<Choice<'a>, FitError> {
        let capacity = match supply {
            Supply::Nothing => return Err(FitError::VolumeNodeConflict(self.name())),
            Supply::Builtin => return Ok(Choice::Provision(class)),
            Supply::External(capacity) => capacity,
        };
        if !topology::is_allowed(class, node) {
            Err(FitError::VolumeNodeConflict(self.name()))
        } else if !capacity.suffices_on(node) {
            Err(FitError::VolumeCapacity(self.name()))
        } else if was_tried(&self.stored.object, node.name()) {
            Err(FitError::ProvisioningFailed(self.name()))
        } else {
            Ok(Choice::External(class))
        }
    }

    /// Checks that a node can mount an existing volume.
    fn check_access(&self, volume: &Object, node: &Object) -> Result<(), FitError> {
        if !persistent_volume::is_accessible_from(volume, node) {
            Err(FitError::VolumeNodeConflict(self.name()))
        } else if !topology::is_in_zone(volume, node) {
            Err(FitError::VolumeZoneConflict(self.name()))
        } else {
            Ok(())
        }
    }

    fn name(&self) -> String {
        self.stored.object.name().to_owned()
    }
}

impl<'a> Source<'a> {
    fn bound(objects: &'a Snapshot, claim: &Object, volume_name: &str) -> Result<Self, ClaimProblem> {
        let stored = objects.find(&PERSISTENTVOLUMES, None, volume_name);
        let stored = stored.filter(|stored| persistent_volume::is_bound_to(&stored.object, claim));
        let stored: &'a Stored = stored.ok_or(ClaimProblem::NotBoundToVolume)?;
        let volume = &stored.object;
        if let Some(reason) = data_loss_reason(objects, volume) {
            return Err(ClaimProblem::Lost { reason });
        }
        if let Ok(Some((_, replicated))) = ReplicatedVolume::of(objects, volume) {
            return Ok(Self::replicated(objects, claim, stored, &replicated));
        }
        let mut holders = Vec::new();
        if csi::driver_of(volume).is_some() && !volume.as_storage().is_shared() {
            // On any other node, a pod would wait for as long as these run. A terminating pod will
            // release the volume, so its replacement may go elsewhere.
            holders = claim_users(objects, claim);
            holders.retain(|pod| pod.as_pod().is_active() && pod.as_pod().node_name().is_some());
        }
        Ok(Self::Bound { volume, holders })
    }

    fn replicated(objects: &Snapshot, claim: &Object, volume: &'a Stored, replicated: &ReplicatedVolume) -> Self {
        let serving = persistent_volume::node_name(&volume.object).unwrap_or_default();
        let standby = replicated.record.peer(serving).node.clone();
        // A terminating pod counts, because the node steps down only when its processes have ended.
        let holder = claim_users(objects, claim).into_iter().find(|pod| pod.as_pod().node_name() == Some(serving));
        let name = claim.name().to_owned();
        let obstacle = if let Some(pod) = holder {
            Some(FitError::VolumeInUse { claim: name, pod: pod.name().to_owned() })
        } else if claim.annotation(LOCK).is_some() {
            Some(FitError::VolumeLocked(name))
        } else if !replicated.can_serve(&standby) || replicated.record.is_forced(serving) {
            Some(FitError::VolumeCopyBehind(name))
        } else {
            None
        };
        Self::Replicated { volume, standby, obstacle }
    }

    fn unbound(objects: &'a Snapshot, claim: &'a Object) -> Result<Self, ClaimProblem> {
        let class = &storage_class(objects, claim)?.object;
        if !waits_for_consumer(class) {
            return Err(ClaimProblem::AwaitsVolume { class: class.name().to_owned() });
        }
        let provisioner = Provisioner::of(class, claim);
        if provisioner.is_ok()
            && let Some(node) = claim.annotation(SELECTED_NODE)
        {
            return Ok(Self::Selected { class, node });
        }
        let candidates = matching_volumes(objects, claim);
        let supply = match provisioner {
            Ok(Provisioner::Builtin) => Supply::Builtin,
            Ok(Provisioner::External(name)) => {
                Supply::External(StorageCapacity::for_claim(objects, name, class, claim))
            }
            Err(error) if candidates.is_empty() => return Err(error.into()),
            Err(_) => Supply::Nothing,
        };
        Ok(Self::Unbound { class, candidates, supply })
    }
}
