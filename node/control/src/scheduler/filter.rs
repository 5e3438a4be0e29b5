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

use self::pod_affinity::AffinityState;
use super::{node_info::NodeInfo, pod_info::PodInfo, resources::ResourceName};

/// The reason why a pod does not fit on a node, in the order of evaluation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FitError {
    NodeAffinity,
    NodeSelector,
    ImageArchitecture { image: String, architectures: String },
    OldRelease,
    MissingFeature(PodFeature),
    NotReady,
    Cordoned,
    DiskPressure,
    MemoryPressure,
    Tainted(String),
    HostPort(u64),
    Insufficient(ResourceName),
    VolumeOldRelease,
    VolumeNodeConflict(String),
    VolumeZoneConflict(String),
    VolumeInUse { claim: String, pod: String },
    VolumeLocked(String),
    VolumeCopyBehind(String),
    VolumeCapacity(String),
    VolumeNotReplicable { claim: String, reason: String },
    ProvisioningFailed(String),
    VolumeLimit { driver: String },
    MissingTopologyLabel(String),
    MaxSkew(String),
    PodAffinity,
    PodAntiAffinity,
    ExistingAntiAffinity,
    ClaimNodeConflict(String),
    DeviceSelector { request: String, error: String },
    DevicePoolIncomplete,
    DevicePoolInvalid,
    DevicesUnavailable,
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

impl fmt::Display for FitError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeAffinity => formatter.write_str("node(s) didn't match Pod's node affinity"),
            Self::NodeSelector => formatter.write_str("node(s) didn't match Pod's node selector"),
            Self::ImageArchitecture { image, architectures } => {
                write!(formatter, "node(s) can't run image {image}, which is loaded only for {architectures}")
            }
            Self::OldRelease => {
                formatter.write_str("node(s) run a release before 0.3, which ignores settings of the pod")
            }
            Self::MissingFeature(feature) => {
                write!(formatter, "node(s) don't support {} (needs {})", feature.setting(), feature.requirement())
            }
            Self::NotReady => formatter.write_str("node(s) were not ready"),
            Self::Cordoned => formatter.write_str("node(s) were unschedulable"),
            Self::DiskPressure => formatter.write_str("node(s) had disk pressure"),
            Self::MemoryPressure => formatter.write_str("node(s) had memory pressure"),
            Self::Tainted(taint) => write!(formatter, "node(s) had untolerated taint {taint}"),
            Self::HostPort(port) => write!(formatter, "node(s) didn't have host port {port} free"),
            Self::Insufficient(resource) => write!(formatter, "Insufficient {resource}"),
            Self::MissingTopologyLabel(label) => {
                write!(formatter, "node(s) didn't have the topology spread label {label}")
            }
            Self::MaxSkew(label) => write!(formatter, "node(s) would exceed maxSkew for {label}"),
            Self::PodAffinity => formatter.write_str("node(s) didn't match pod affinity rules"),
            Self::PodAntiAffinity => formatter.write_str("node(s) didn't match pod anti-affinity rules"),
            Self::ExistingAntiAffinity => {
                formatter.write_str("node(s) didn't satisfy existing pods anti-affinity rules")
            }
            Self::VolumeNodeConflict(claim) => {
                write!(formatter, "node(s) had volume node affinity conflict for claim {claim}")
            }
            Self::VolumeOldRelease => {
                formatter.write_str("node(s) run a release before 0.3, which cannot mount the pod's volumes")
            }
            Self::VolumeZoneConflict(claim) => {
                write!(formatter, "node(s) had no available volume zone for claim {claim}")
            }
            Self::VolumeInUse { claim, pod } => {
                write!(formatter, "node(s) can't attach claim {claim}, which pod {pod} uses on another node")
            }
            Self::VolumeLocked(claim) => {
                write!(formatter, "node(s) can't take over claim {claim} until its volume operation ends")
            }
            Self::VolumeCopyBehind(claim) => {
                write!(formatter, "node(s) had a copy of claim {claim} that is not known to be current")
            }
            Self::VolumeNotReplicable { claim, reason } => {
                write!(formatter, "node(s) can't replicate claim {claim} ({reason})")
            }
            Self::VolumeCapacity(claim) => {
                write!(formatter, "node(s) did not have enough free storage for claim {claim}")
            }
            Self::ProvisioningFailed(claim) => {
                write!(formatter, "node(s) were recently rejected by the provisioner of claim {claim}")
            }
            Self::VolumeLimit { driver } => write!(formatter, "node(s) exceed max volume count of driver {driver}"),
            Self::ClaimNodeConflict(claim) => {
                write!(formatter, "node(s) can't use the devices of resourceclaim {claim}")
            }
            Self::DeviceSelector { request, error } => {
                write!(formatter, "node(s) had a device on which a selector of request {request} failed ({error})")
            }
            Self::DevicePoolIncomplete => {
                formatter.write_str("node(s) had a device pool that is still being published")
            }
            Self::DevicePoolInvalid => formatter.write_str("node(s) had a device pool that lists a device twice"),
            Self::DevicesUnavailable => formatter.write_str("node(s) cannot allocate all claims"),
            Self::DeviceSearchLimit => formatter
                .write_str("node(s) exceeded the step limit of the device search (use fewer or narrower requests)"),
        }
    }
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
