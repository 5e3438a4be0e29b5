//! Which nodes are near each other: those with the same value of a label are one domain.
//!
//! Invariant: the numbers of domains say nothing but which nodes are near each other.

use std::collections::BTreeMap;

use crate::scheduler::{cache::interner::Shared, node_info::Node};

/// What stands for a label where every node is a domain of its own.
pub(crate) const EACH_NODE: &str = "";

/// The label of zones.
pub(crate) const ZONE: &str = "topology.kubernetes.io/zone";

/// The domains of one label.
#[derive(Debug)]
pub(crate) struct Topology {
    /// By the places of nodes.
    domains_of: Vec<usize>,
    domains: usize,
}

impl Topology {
    /// Looks at the labels of all nodes. Domain 0 has those without the label.
    pub(crate) fn of_label(label: &str, nodes: &Shared<Node>) -> Self {
        let mut topology = Self { domains_of: vec![0; nodes.places()], domains: 1 };
        let mut known = BTreeMap::new();
        for (place, node) in nodes.iter() {
            let Some(machine) = &node.machine else { continue };
            let object = &machine.stored.object;
            let value = if label == EACH_NODE { Some(object.name()) } else { object.label(label) };
            if let Some(value) = value {
                topology.domains_of[place] = *known.entry(value).or_insert(topology.domains);
                topology.domains = known.len() + 1;
            }
        }
        topology
    }

    /// The domain of the node at a place; 0 if it has no such label.
    pub(crate) fn of(&self, place: usize) -> usize {
        self.domains_of.get(place).copied().unwrap_or_default()
    }

    /// How many domains there are, that of nodes without the label included.
    pub(crate) const fn domains(&self) -> usize {
        self.domains
    }
}
