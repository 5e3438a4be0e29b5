//! Dynamic resource allocation: the devices for the ResourceClaims of pending pods.
//!
//! Restricts a pod to the nodes that can use its allocated claims and have devices for the others.
//! The allocations, finalizers and reservations are part of the transaction that binds the pod.
//!
//! Invariant: no device is allocated to two claims, except for admin access. The transaction compares
//! and rewrites every ResourceSlice that lists a chosen device. Of two transactions that choose the
//! same device, only one can commit, whichever snapshots they were computed from.

use std::{cell::RefCell, collections::BTreeSet};

use quorate_objects::{
    object::Object,
    resource_claim::{self, ClaimError, FINALIZER, MAX_CONSUMERS},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::{key::Key, txn::Txn};
use serde_json::json;
use thiserror::Error;

use self::{
    allocator::{Allocator, Assignment},
    request::{RequestError, Requests},
};
use super::{device_index::DeviceIndex, filter::FitError};
use crate::{object::node_affinity::NodeAffinity, spec_error::SpecError};

mod allocator;
mod request;
mod search;
mod status;

/// Maximum number of claims of one pod.
/// Manual: limits/resource-claims
///
/// It bounds the depth of the search.
const MAX_CLAIMS: usize = 32;

/// The reason why a pod's claims keep it from being bound to any node.
#[derive(Debug, Error)]
pub(super) enum DeviceError {
    #[error(transparent)]
    Lookup(#[from] ClaimError),
    #[error("the pod has more than the limit of {MAX_CLAIMS} resource claims")]
    TooManyClaims,
    #[error("resourceclaim \"{0}\" is being deleted")]
    Terminating(String),
    #[error("resourceclaim \"{0}\" is in use by the limit of {MAX_CONSUMERS} consumers")]
    FullyReserved(String),
    #[error("resourceclaim \"{claim}\" {source}")]
    Request { claim: String, source: RequestError },
    #[error("resourceclaim \"{claim}\" has an invalid allocation: {source}")]
    Allocation { claim: String, source: Box<SpecError> },
}

/// A claim of the pod.
#[derive(Debug)]
struct Claim<'a> {
    stored: &'a Stored,
    /// The nodes that can use the claim, or `None` if it is not allocated yet.
    nodes: Option<NodeAffinity>,
}

/// The resource claims of one pod, during one attempt to schedule it.
#[derive(Debug, Default)]
pub(super) struct PodDevices<'a> {
    claims: Vec<Claim<'a>>,
    requests: Requests<'a>,
    /// Filters take the claims by shared reference, but they spend and record the allocator's work.
    allocator: RefCell<Allocator>,
}

impl<'a> PodDevices<'a> {
    /// Looks up the claims of a pod.
    ///
    /// # Errors
    /// Fails if a claim makes the pod unschedulable on every node.
    pub(super) fn look_up(&mut self, objects: &'a Snapshot, pod: &Object) -> Result<(), DeviceError> {
        let entries = resource_claim::pod_claims(pod);
        if entries.len() > MAX_CLAIMS {
            return Err(DeviceError::TooManyClaims);
        }
        for entry in &entries {
            if let Some(stored) = resource_claim::resolve(objects, pod, entry)? {
                self.add(objects, pod, stored)?;
            }
        }
        Ok(())
    }

    /// Returns the work that the attempt has caused so far, also if the lookup has failed.
    pub(super) fn work(&self) -> usize {
        self.requests.source_bytes + self.allocator.borrow().work()
    }

    fn add(&mut self, objects: &'a Snapshot, pod: &Object, stored: &'a Stored) -> Result<(), DeviceError> {
        // A pod may list the same claim under several names.
        if !self.allocator.get_mut().own_claims.insert(stored.key.clone()) {
            return Ok(());
        }
        let claim = &stored.object;
        let name = || claim.name().to_owned();
        if claim.is_terminating() {
            return Err(DeviceError::Terminating(name()));
        }
        let is_full = claim.items(&["status", "reservedFor"]).len() >= MAX_CONSUMERS;
        if is_full && !resource_claim::is_reserved_for(claim, pod) {
            return Err(DeviceError::FullyReserved(name()));
        }
        let nodes = if resource_claim::is_allocated(claim) {
            let nodes = NodeAffinity::from_node_selector(claim.at(&["status", "allocation", "nodeSelector"]));
            Some(nodes.map_err(|source| DeviceError::Allocation { claim: name(), source: Box::new(source) })?)
        } else {
            let added = self.requests.add(objects, self.claims.len(), claim);
            added.map_err(|source| DeviceError::Request { claim: name(), source })?;
            None
        };
        self.claims.push(Claim { stored, nodes });
        Ok(())
    }

    /// Returns whether the pod has no claims.
    pub(super) const fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Returns the keys of the claims.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.claims.iter().map(|claim| &claim.stored.key)
    }

    /// Chooses the devices for the pod on a node, or returns why its claims cannot be used there.
    pub(super) fn allocate(&self, index: &DeviceIndex, node: &Object) -> Result<Allocation, FitError> {
        for claim in &self.claims {
            if claim.nodes.as_ref().is_some_and(|nodes| !nodes.allows(node)) {
                return Err(FitError::ClaimNodeConflict(claim.stored.object.name().to_owned()));
            }
        }
        if self.requests.list.is_empty() {
            return Ok(Allocation::default());
        }
        self.allocator.borrow_mut().allocate(&self.requests, index, node).map(Allocation)
    }

    /// Returns the assignments that keep their devices from other claims.
    fn exclusive<'b>(&self, allocation: &'b Allocation) -> Vec<&'b Assignment> {
        allocation.0.iter().filter(|assignment| !self.requests.list[assignment.request].admin_access).collect()
    }

    /// Sets the chosen devices aside for the rest of the pass.
    pub(super) fn assume(&self, allocation: &Allocation, index: &mut DeviceIndex) {
        for assignment in self.exclusive(allocation) {
            let claim = &self.claims[self.requests.list[assignment.request].claim];
            index.assumed.insert(assignment.device().id.clone(), claim.stored.key.clone());
        }
    }

    /// Returns the keys of the slices that [`Self::bind`] rewrites as locks.
    ///
    /// While a driver moves a device to another slice, an older snapshot may offer it from the outdated
    /// one. That slice is therefore locked too.
    pub(super) fn locks(&self, allocation: &Allocation, index: &DeviceIndex) -> BTreeSet<Key> {
        let assignments = self.exclusive(allocation).into_iter();
        assignments.flat_map(|assignment| index.slices_listing(&assignment.device().id)).collect()
    }

    /// Adds the allocations and reservations to a pod's binding, and the locks on their slices.
    pub(super) fn bind(
        &self,
        mut txn: Txn,
        pod: &Object,
        allocation: &Allocation,
        locks: &BTreeSet<Key>,
        objects: &Snapshot,
    ) -> Txn {
        for (position, Claim { stored, nodes }) in self.claims.iter().enumerate() {
            let mut claim = stored.object.clone();
            if nodes.is_none() {
                let is_own = |assignment: &&Assignment| self.requests.list[assignment.request].claim == position;
                let own: Vec<&Assignment> = allocation.0.iter().filter(is_own).collect();
                claim.set(&["status", "allocation"], status::allocation(&stored.object, &self.requests, &own));
                claim.add_finalizer(FINALIZER);
            }
            if !resource_claim::is_reserved_for(&claim, pod) {
                let mut consumers = claim.items(&["status", "reservedFor"]).to_vec();
                consumers.push(json!({"resource": "pods", "name": pod.name(), "uid": pod.uid()}));
                claim.set(&["status", "reservedFor"], consumers);
            }
            // Written even if unchanged, so that a concurrent deallocation fails its compare.
            txn = txn.update(stored.key.clone(), stored.modified, claim.to_document());
        }
        for slice in locks.iter().filter_map(|key| objects.get(key)) {
            txn = txn.update(slice.key.clone(), slice.modified, slice.object.to_document());
        }
        txn
    }
}

/// The devices that are chosen for a pod's unallocated claims on one node.
#[derive(Debug, Default)]
pub(super) struct Allocation(Vec<Assignment>);
