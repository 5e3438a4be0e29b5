//! The scheduler's view of a node: its capacity, requested resources and pods.
//!
//! Invariant: `requested` is the sum of the requests of the node's pods.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    k8s::api::core::v1::Taint, node_fault::NodeFault, object::Object, pod::features::PodFeatures, snapshot::Stored,
};

use super::{
    pod_info::{PodInfo, QueueKey},
    resources::Resources,
};
use crate::object::{host_port::HostPort, taint::taints};

/// A node, or a node name that pods are bound to.
#[derive(Debug, Default)]
pub(super) struct NodeInfo {
    /// The Node object, or `None` if only pods refer to this name.
    pub(super) registered: Option<RegisteredNode>,
    pub(super) requested: Resources,
    /// The pods on the node, highest priority first.
    pub(super) pods: BTreeMap<QueueKey, Arc<PodInfo>>,
    /// The node's key in the utilisation order. `None` without a Node object.
    pub(super) order_key: Option<NodeOrderKey>,
}

/// Sort key for nodes: utilisation, then name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeOrderKey {
    pub(super) utilization: u32,
    pub(super) name: Arc<str>,
    pub(super) slot: usize,
}

/// The parsed spec and status of a Node object.
#[derive(Debug)]
pub(super) struct RegisteredNode {
    pub(super) stored: Arc<Stored>,
    pub(super) name: Arc<str>,
    pub(super) ready: bool,
    pub(super) cordoned: bool,
    pub(super) features: PodFeatures,
    pub(super) taints: Vec<Taint>,
    /// Whether it fails a part of its self-test, which counts like a `PreferNoSchedule` taint.
    pub(super) is_discouraged: bool,
    pub(super) allocatable: Resources,
}

impl RegisteredNode {
    /// Parses a Node.
    pub(super) fn new(stored: &Arc<Stored>) -> Self {
        let node = &stored.object;
        Self {
            stored: Arc::clone(stored),
            name: node.name().into(),
            ready: node.as_node().is_ready() && !node.is_terminating(),
            cordoned: node.as_node().spec().unschedulable(),
            features: PodFeatures::supported_by(node),
            taints: taints(node),
            is_discouraged: NodeFault::DISCOURAGING.iter().any(|fault| fault.condition(node).is_some()),
            allocatable: Resources::from_node(node),
        }
    }

    /// Returns the stored Node.
    pub(super) fn object(&self) -> &Object {
        &self.stored.object
    }

    /// Returns whether both versions have the same readiness, cordon, features, taints, labels and
    /// architecture.
    pub(super) fn filters_like(&self, other: &Self) -> bool {
        let is = |registered: &Self| (registered.ready, registered.cordoned);
        let has_same_architecture = self.object().as_node().architecture() == other.object().as_node().architecture();
        let runs_the_same_pods = has_same_architecture && self.features == other.features;
        let has_same_taints = self.taints == other.taints && self.is_discouraged == other.is_discouraged;
        runs_the_same_pods && is(self) == is(other) && has_same_taints && self.has_same_labels(other)
    }

    /// Returns whether both versions have the same labels.
    pub(super) fn has_same_labels(&self, other: &Self) -> bool {
        let [one, two] = [self, other].map(|registered| registered.stored.object.at(&["metadata", "labels"]));
        one == two
    }
}

impl NodeInfo {
    /// Computes the node's current sort key.
    pub(super) fn current_order_key(&self, slot: usize) -> Option<NodeOrderKey> {
        let registered = self.registered.as_ref()?;
        let utilization = self.requested.utilization(&registered.allocatable);
        Some(NodeOrderKey { utilization, name: Arc::clone(&registered.name), slot })
    }

    /// Returns the tie-breaker among equally ranked nodes, where lower is better: the utilisation,
    /// negated for bin packing.
    pub(super) fn utilization_score(&self, packs: bool) -> i64 {
        let utilization = self.order_key.as_ref().map_or(0, |key| i64::from(key.utilization));
        if packs { -utilization } else { utilization }
    }

    /// Returns a host port of `pod` that another pod on the node already uses.
    pub(super) fn conflicting_port(&self, pod: &PodInfo) -> Option<u64> {
        let used_ports = || self.pods.values().flat_map(|other| &other.host_ports);
        let taken = |port: &&HostPort| used_ports().any(|other| other.conflicts_with(port));
        pod.host_ports.iter().find(taken).map(|port| port.number)
    }
}
