//! A node as the scheduler sees it: what it has, what is taken, who is there.
//!
//! Invariant: what is taken is the sum over the pods that are there.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{k8s::api::core::v1::Taint, object::Object, snapshot::Stored};
use serde_json::Value;

use super::{
    pod_info::{HostPort, Pod, Turn},
    resources::Resources,
};
use crate::object::taint::taints;

/// A node, or what pods say is one.
#[derive(Debug, Default)]
pub(super) struct Node {
    /// The node itself; `None` if there are only pods that name it.
    pub(super) machine: Option<Machine>,
    pub(super) taken: Resources,
    /// The pods that are here, the most important first.
    pub(super) pods: BTreeMap<Turn, Arc<Pod>>,
    /// Where it stands in the order of all nodes; `None` without a machine.
    pub(super) spot: Option<Spot>,
}

/// Where a node stands among all others: by how full it is, then by its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spot {
    pub(super) fullness: u32,
    pub(super) name: Arc<str>,
    pub(super) place: usize,
}

/// What a node says of itself, and users of it.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) stored: Arc<Stored>,
    pub(super) name: Arc<str>,
    pub(super) ready: bool,
    pub(super) cordoned: bool,
    pub(super) taints: Vec<Taint>,
    pub(super) allocatable: Resources,
}

impl Machine {
    /// Reads a node.
    pub(super) fn of(stored: &Arc<Stored>) -> Self {
        let node = &stored.object;
        Self {
            stored: Arc::clone(stored),
            name: node.name().into(),
            ready: node.is_true("Ready") && !node.is_terminating(),
            cordoned: node.at(&["spec", "unschedulable"]).and_then(Value::as_bool) == Some(true),
            taints: taints(node),
            allocatable: Resources::of_node(node),
        }
    }

    /// The node as it is stored.
    pub(super) fn object(&self) -> &Object {
        &self.stored.object
    }

    /// Whether pods may go there that could not go to the other, or the other way round.
    pub(super) fn is_open_like(&self, other: &Self) -> bool {
        let is = |machine: &Self| (machine.ready, machine.cordoned);
        is(self) == is(other) && self.taints == other.taints && self.is_labelled_like(other)
    }

    /// Whether it has the same labels.
    pub(super) fn is_labelled_like(&self, other: &Self) -> bool {
        let [one, two] = [self, other].map(|machine| machine.stored.object.at(&["metadata", "labels"]));
        one == two
    }
}

impl Node {
    /// Where it should stand now.
    pub(super) fn spot(&self, place: usize) -> Option<Spot> {
        let machine = self.machine.as_ref()?;
        let fullness = self.taken.fullness(&machine.allocatable);
        Some(Spot { fullness, name: Arc::clone(&machine.name), place })
    }

    /// What decides among nodes that suit a pod equally well, the least first: how full it is, or how empty where pods are packed.
    pub(super) fn distance(&self, packs: bool) -> i64 {
        let fullness = self.spot.as_ref().map_or(0, |spot| i64::from(spot.fullness));
        if packs { -fullness } else { fullness }
    }

    /// The port that a pod wants and another one has.
    pub(super) fn port_taken(&self, pod: &Pod) -> Option<u64> {
        let there = || self.pods.values().flat_map(|other| &other.host_ports);
        let taken = |port: &&HostPort| there().any(|other| other.excludes(port));
        pod.host_ports.iter().find(taken).map(|port| port.number)
    }
}
