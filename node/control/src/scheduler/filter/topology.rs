//! Topology domains: groups of nodes with the same value of a label.
//!
//! Domain numbers are arbitrary and only identify which nodes share a domain.

use std::collections::BTreeMap;

use crate::scheduler::{cache::interner::Interner, node_info::NodeInfo};

/// Pseudo-label under which every node is its own domain.
pub(crate) const EACH_NODE: &str = "";

/// The domains of one label.
#[derive(Debug)]
pub(crate) struct Topology {
    /// The domain of each node, by slot.
    domain_by_slot: Vec<usize>,
    domains: usize,
}

impl Topology {
    /// Groups all nodes by a label. Domain 0 holds the nodes without it.
    pub(crate) fn from_label(label: &str, nodes: &Interner<NodeInfo>) -> Self {
        let mut topology = Self { domain_by_slot: vec![0; nodes.slot_count()], domains: 1 };
        let mut known = BTreeMap::new();
        for (slot, node) in nodes.iter() {
            let Some(registered) = &node.registered else { continue };
            let object = &registered.stored.object;
            let value = if label == EACH_NODE { Some(object.name()) } else { object.label(label) };
            if let Some(value) = value {
                topology.domain_by_slot[slot] = *known.entry(value).or_insert(topology.domains);
                topology.domains = known.len() + 1;
            }
        }
        topology
    }

    /// Returns the domain of a node, or 0 if it lacks the label.
    pub(crate) fn domain(&self, slot: usize) -> usize {
        self.domain_by_slot.get(slot).copied().unwrap_or_default()
    }

    /// Returns the number of domains, including domain 0.
    pub(crate) const fn domains(&self) -> usize {
        self.domains
    }
}
