//! Scheduler filters and their failure reasons.
//!
//! Filters run in three stages, starting with the most stable: node properties (`NodeConstraints`),
//! free ports and resources (here), and inter-pod rules ([`AffinityState`]). Devices are the most
//! expensive, and are checked last. To add a filter, add a variant with its message and a check in the
//! matching stage.
//!
//! Invariant: each infeasible node has exactly one reason, the first in declaration order, so the
//! counts add up to the number of nodes.

mod domain_counts;
pub(crate) mod node_constraints;
pub(crate) mod pod_affinity;
pub(crate) mod topology;
mod topology_spread;

use std::{collections::BTreeMap, fmt};

use quorate_objects::pod::features::PodFeature;
use thiserror::Error;

use self::pod_affinity::AffinityState;
use super::{node_info::NodeInfo, pod_info::PodInfo, resources::ResourceName};

/// The reason why a pod does not fit on a node, in the order of evaluation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Error)]
pub(super) enum FitError {
    #[error("node(s) didn't match Pod's node affinity")]
    NodeAffinity,
    #[error("node(s) didn't match Pod's node selector")]
    NodeSelector,
    #[error("node(s) can't run image {image}, which is loaded only for {architectures}")]
    ImageArchitecture { image: String, architectures: String },
    #[error("node(s) don't support {} (needs {})", .0.setting(), .0.requirement())]
    MissingFeature(PodFeature),
    #[error("node(s) were not ready")]
    NotReady,
    #[error("node(s) were unschedulable")]
    Cordoned,
    #[error("node(s) had disk pressure")]
    DiskPressure,
    #[error("node(s) had memory pressure")]
    MemoryPressure,
    #[error("node(s) had untolerated taint {0}")]
    Tainted(String),
    #[error("node(s) didn't have host port {0} free")]
    HostPort(u64),
    #[error("Insufficient {0}")]
    Insufficient(ResourceName),
    #[error("node(s) had volume node affinity conflict for claim {0}")]
    VolumeNodeConflict(String),
    #[error("node(s) had no available volume zone for claim {0}")]
    VolumeZoneConflict(String),
    #[error("node(s) can't attach claim {claim}, which pod {pod} uses on another node")]
    VolumeInUse { claim: String, pod: String },
    #[error("node(s) can't take over claim {0} until its volume operation ends")]
    VolumeLocked(String),
    #[error("node(s) had a copy of claim {0} that is not known to be current")]
    VolumeCopyBehind(String),
    #[error("node(s) did not have enough free storage for claim {0}")]
    VolumeCapacity(String),
    #[error("node(s) can't replicate claim {claim} ({reason})")]
    VolumeNotReplicable { claim: String, reason: String },
    #[error("node(s) were recently rejected by the provisioner of claim {0}")]
    ProvisioningFailed(String),
    #[error("node(s) exceed max volume count of driver {driver}")]
    VolumeLimit { driver: String },
    #[error("node(s) didn't have the topology spread label {0}")]
    MissingTopologyLabel(String),
    #[error("node(s) would exceed maxSkew for {0}")]
    MaxSkew(String),
    #[error("node(s) didn't match pod affinity rules")]
    PodAffinity,
    #[error("node(s) didn't match pod anti-affinity rules")]
    PodAntiAffinity,
    #[error("node(s) didn't satisfy existing pods anti-affinity rules")]
    ExistingAntiAffinity,
    #[error("node(s) can't use the devices of resourceclaim {0}")]
    ClaimNodeConflict(String),
    #[error("node(s) had a device on which a selector of request {request} failed ({error})")]
    DeviceSelector { request: String, error: String },
    #[error("node(s) had a device pool that is still being published")]
    DevicePoolIncomplete,
    #[error("node(s) had a device pool that lists a device twice")]
    DevicePoolInvalid,
    #[error("node(s) cannot allocate all claims")]
    DevicesUnavailable,
    #[error("node(s) exceeded the step limit of the device search (use fewer or narrower requests)")]
    DeviceSearchLimit,
}

/// Returns the first reason why a pod does not fit on a node that passes its node constraints.
pub(super) fn check_fit(pod: &PodInfo, slot: usize, node: &NodeInfo, affinity: &AffinityState) -> Option<FitError> {
    let registered = node.registered.as_ref()?;
    if let Some(port) = node.conflicting_port(pod) {
        return Some(FitError::HostPort(port));
    }
    if let Some(resource) = registered.allocatable.first_insufficient(&node.requested, &pod.resources) {
        return Some(FitError::Insufficient(resource));
    }
    affinity.fit_error(slot)
}

/// The start of a displayed [`FitErrors`] that has at least one node.
const COUNTS_PREFIX: &str = "0/";

/// Returns whether the message of a pod's `PodScheduled` condition starts with counts of nodes.
pub(super) fn counts_nodes(message: &str) -> bool {
    message.starts_with(COUNTS_PREFIX)
}

/// Counts of infeasible nodes by reason. Displays as `0/2 nodes are available: 2 Insufficient
/// memory`.
#[derive(Debug, Clone, Default)]
pub(super) struct FitErrors(BTreeMap<FitError, usize>);

impl FitErrors {
    /// Adds `nodes` to the count of a reason.
    pub(super) fn add(&mut self, error: FitError, nodes: usize) {
        if nodes > 0 {
            *self.0.entry(error).or_default() += nodes;
        }
    }

    /// Adds all counts of `others`.
    pub(super) fn extend(&mut self, others: Self) {
        others.0.into_iter().for_each(|(error, nodes)| self.add(error, nodes));
    }
}

impl fmt::Display for FitErrors {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: usize = self.0.values().sum();
        if all == 0 {
            return formatter.write_str("no nodes available to schedule pods");
        }
        write!(formatter, "{COUNTS_PREFIX}{all} nodes are available: ")?;
        for (index, (error, count)) in self.0.iter().enumerate() {
            write!(formatter, "{}{count} {error}", if index == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}
