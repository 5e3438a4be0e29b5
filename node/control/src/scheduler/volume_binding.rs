//! Volume binding for pending pods.
//!
//! Restricts a pod to the nodes that can mount its persistent volumes. An unbound claim gets a static
//! volume that the chosen node can mount, or else a new one from its provisioner. A replicated volume
//! that no pod uses follows the pod to the node of its other copy.
//!
//! Invariant: the binding compares the pod's claims, so it is stale if one of them has changed or
//! been deleted.

use std::{borrow::Cow, collections::BTreeSet};

use quorate_objects::{
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::{key::Key, txn::Txn};
use quorate_storage::{persistent_volume, volume_space};
use thiserror::Error;

use self::{
    attach_limit::DriverVolume,
    claim::{Choice, Claim, ClaimProblem},
};
use super::{filter::FitError, node_info::NodeInfo};
use crate::{
    controllers::persistent_volume::{ReplicaPlacer, bind_static, provision, select_node},
    decision::ReconcileContext,
    object::{
        edit::update,
        event::{self, Event},
    },
};

mod attach_limit;
mod claim;
mod topology;

/// A claim that keeps its pod from being bound to any node.
#[derive(Debug, Error)]
#[error("persistentvolumeclaim \"{claim}\" {source}")]
pub(super) struct ClaimError {
    claim: String,
    source: ClaimProblem,
}

impl ClaimError {
    fn new(claim: &Claim<'_>, source: ClaimProblem) -> Self {
        Self { claim: claim.stored.object.name().to_owned(), source }
    }
}

/// The volumes of one pod.
#[derive(Debug, Default)]
pub(super) struct PodVolumes<'a> {
    claims: Vec<Claim<'a>>,
    /// The free space below which a node gets no new local volume. A node that reports none passes.
    pub(super) min_free_bytes: u64,
    /// Whether a replicated volume is accessible only from the node that serves it.
    pub(super) avoids_switch: bool,
    /// Present if a claim may get a new replicated volume.
    placer: Option<ReplicaPlacer<'a>>,
}

/// The volumes that must be provisioned before a pod is bound.
#[derive(Debug)]
pub(super) struct ProvisioningRequest {
    /// Selects the node in the claims. It is empty if all of them have it already.
    pub(super) txn: Txn,
    /// The first claim that the pod waits for.
    pub(super) cause: ClaimError,
}

impl<'a> PodVolumes<'a> {
    /// Looks up the claims that a pod mounts.
    ///
    /// # Errors
    /// Fails if a claim makes the pod unschedulable on every node.
    pub(super) fn from_pod(objects: &'a Snapshot, pod: &Object) -> Result<Self, ClaimError> {
        let mut volumes = Self::default();
        // A pod may mount the same claim under several volume names.
        let names: BTreeSet<Cow<'_, str>> = pod.as_pod().claims().collect();
        for name in names {
            match Claim::resolve(objects, pod, &name) {
                Ok(claim) => volumes.claims.push(claim),
                Err(source) => return Err(ClaimError { claim: name.into_owned(), source }),
            }
        }
        if volumes.claims.iter().any(Claim::may_be_replicated) {
            let placer = ReplicaPlacer::new(objects);
            for claim in volumes.claims.iter().filter(|claim| claim.needs_replicated_volume()) {
                placer.check_cluster(&claim.stored.object).map_err(|error| ClaimError::new(claim, error.into()))?;
            }
            volumes.placer = Some(placer);
        }
        Ok(volumes)
    }

    /// Returns whether the binding may create replicated volumes.
    pub(super) const fn creates_replicas(&self) -> bool {
        self.placer.is_some()
    }

    /// Returns whether one of the volumes can switch to the node of its other copy.
    pub(super) fn can_switch(&self) -> bool {
        self.claims.iter().any(Claim::can_switch)
    }

    /// Returns whether the pod mounts no claims.
    pub(super) const fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Returns the keys of the claims.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.claims.iter().map(|claim| &claim.stored.key)
    }

    /// Returns the sum of the requests for which the built-in provisioner may create volumes.
    pub(super) fn new_local_bytes(&self) -> u64 {
        let local = self.claims.iter().filter(|claim| claim.needs_local_volume());
        local.map(|claim| volume_space::requested_bytes(&claim.stored.object)).fold(0, u64::saturating_add)
    }

    /// Chooses a volume for each claim, or returns why one has none on this node.
    fn choose(&self, node: &Object) -> Result<Vec<Choice<'a>>, FitError> {
        let mut taken = BTreeSet::new();
        self.claims.iter().map(|claim| claim.choose(node, &mut taken)).collect()
    }

    /// Returns an error if a node cannot mount one of the pod's volumes.
    pub(super) fn fit_error(&self, objects: &Snapshot, node: &NodeInfo) -> Option<FitError> {
        let registered = node.registered.as_ref()?;
        if self.is_empty() {
            return None;
        }
        let choices = match self.choose(registered.object()) {
            Ok(choices) => choices,
            Err(error) => return Some(error),
        };
        let lacks_space = self.min_free_bytes > 0
            && volume_space::free_bytes(registered.object()).is_some_and(|free| free < self.min_free_bytes);
        let mut wanted = BTreeSet::new();
        let mut placer = self.placer.clone();
        for (claim, choice) in self.claims.iter().zip(choices) {
            let name = claim.stored.object.name();
            if let Choice::Replicated(volume) = choice
                && self.avoids_switch
                && !persistent_volume::is_on(&volume.object, registered.object())
            {
                return Some(FitError::VolumeNodeConflict(name.to_owned()));
            }
            if let (Choice::Provision(class), Some(placer)) = (choice, &mut placer)
                && persistent_volume::is_replicated_class(class)
                && let Err(error) = placer.reserve(&claim.stored.object, registered.object())
            {
                return Some(FitError::VolumeNotReplicable { claim: name.to_owned(), reason: error.to_string() });
            }
            if lacks_space && matches!(choice, Choice::Provision(_)) {
                return Some(FitError::VolumeCapacity(name.to_owned()));
            }
            wanted.extend(match choice {
                Choice::Bound(volume) => DriverVolume::existing(volume),
                Choice::Static(volume) => DriverVolume::existing(&volume.object),
                Choice::Replicated(_) | Choice::Provision(_) => None,
                Choice::External(class) | Choice::Awaited(class) => DriverVolume::planned(claim.stored, class),
            });
        }
        attach_limit::fit_error(objects, node, &wanted)
    }

    /// Requests volumes on `node` from external provisioners. Returns `None` if the pod can be bound
    /// without waiting for any.
    pub(super) fn request_provisioning(&self, node: &Object) -> Option<ProvisioningRequest> {
        let mut txn = Txn::new();
        let mut cause = None;
        for (claim, choice) in self.claims.iter().zip(self.choose(node).unwrap_or_default()) {
            let class = match choice {
                Choice::External(class) => {
                    let mut annotated = claim.stored.object.clone();
                    select_node(&mut annotated, node.name());
                    txn = update(txn, claim.stored, &annotated);
                    class
                }
                Choice::Awaited(class) => class,
                Choice::Bound(_) | Choice::Replicated(_) | Choice::Static(_) | Choice::Provision(_) => continue,
            };
            if cause.is_none() {
                let source = ClaimProblem::AwaitsVolume { class: class.name().to_owned() };
                cause = Some(ClaimError::new(claim, source));
            }
        }
        cause.map(|cause| ProvisioningRequest { txn, cause })
    }

    /// Adds the compares on the claims, and the provisioning of missing volumes, to a pod's
    /// binding.
    ///
    /// # Errors
    /// Fails if a replicated volume cannot be placed, which [`Self::fit_error`] also reports.
    pub(super) fn bind(&self, mut txn: Txn, node: &Object, context: &ReconcileContext<'_>) -> Result<Txn, ClaimError> {
        let mut placer = self.placer.clone();
        for (claim, choice) in self.claims.iter().zip(self.choose(node).unwrap_or_default()) {
            let stored = claim.stored;
            txn = match choice {
                // Write the claim unchanged, so that a concurrent binding of a second pod fails its
                // compare.
                Choice::Bound(_) if claim.is_exclusive => {
                    txn.update(stored.key.clone(), stored.modified, stored.object.to_document())
                }
                Choice::Bound(_) | Choice::External(_) | Choice::Awaited(_) => {
                    txn.expect(stored.key.clone(), Some(stored.modified))
                }
                Choice::Static(volume) => bind_static(txn, stored, volume),
                Choice::Replicated(volume) => bind_replicated(txn, stored, volume, node, context),
                Choice::Provision(class) => {
                    let placed = match &mut placer {
                        Some(placer) => placer.place_for_class(&stored.object, class, node, context.random),
                        None => Ok(None),
                    };
                    let replicated = placed.map_err(|error| ClaimError::new(claim, error.into()))?;
                    provision(txn, stored, class, node, replicated.as_ref(), context)
                }
            };
        }
        Ok(txn)
    }
}

/// Adds to a pod's binding that `node` serves a replicated volume.
fn bind_replicated(txn: Txn, claim: &Stored, volume: &Stored, node: &Object, context: &ReconcileContext<'_>) -> Txn {
    // Write the claim unchanged, so that a concurrent binding to the other node fails its compare.
    let txn = txn.update(claim.key.clone(), claim.modified, claim.object.to_document());
    if persistent_volume::is_on(&volume.object, node) {
        return txn.expect(volume.key.clone(), Some(volume.modified));
    }
    let mut switched = volume.object.clone();
    persistent_volume::assign(&mut switched, node);
    let previous = persistent_volume::node_name(&volume.object).unwrap_or_default();
    let message = format!("Switching from node {previous} to the copy on node {}", node.name());
    let event = Event { kind: "Normal", reason: "SwitchedOver", message: &message, component: super::COMPONENT };
    event::attach(update(txn, volume, &switched), claim, event, context)
}
