//! Where pods are by their own addresses, whatever services they are behind: pure.
//!
//! Invariant: what is said to be a pod of this node is none of this node's own addresses, whatever a pod's status claims.

use std::{collections::BTreeSet, net::Ipv4Addr};

use ipnet::Ipv4Net;

/// Which node has which pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodAddresses {
    /// Each node, and its part of the pod range.
    pub nodes: Vec<(String, Ipv4Net)>,
    /// Where the pods are that this node runs now.
    pub own: BTreeSet<Ipv4Addr>,
}

impl PodAddresses {
    /// The node that would run a pod with this address.
    pub(crate) fn node_of(&self, address: Ipv4Addr) -> Option<&str> {
        self.part_of(address).map(|(node, _)| node.as_str())
    }

    /// Whether `node`, which is this one, runs a pod with this address. The first address of its part is that of the pods' bridge.
    pub(crate) fn has(&self, node: &str, address: Ipv4Addr) -> bool {
        let is_a_pods = |(name, part): &(String, Ipv4Net)| name == node && part.hosts().next() != Some(address);
        self.own.contains(&address) && self.part_of(address).is_some_and(is_a_pods)
    }

    fn part_of(&self, address: Ipv4Addr) -> Option<&(String, Ipv4Net)> {
        self.nodes.iter().find(|(_, part)| part.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_the_pods_that_it_runs_and_never_its_own_addresses() {
        let part = |text: &str| text.parse::<Ipv4Net>().unwrap();
        let own = ["10.214.2.9", "10.214.2.1", "10.99.0.2", "10.214.1.5"].map(|text| text.parse::<Ipv4Addr>().unwrap());
        let nodes = vec![("n1".to_owned(), part("10.214.1.0/24")), ("n2".to_owned(), part("10.214.2.0/24"))];
        let pods = PodAddresses { nodes, own: own.into() };
        let has = |address: &str| pods.has("n2", address.parse().unwrap());
        assert!(has("10.214.2.9"));
        assert!(!has("10.214.2.8"), "no pod has it");
        assert!(!has("10.214.2.1"), "it is the gateway's");
        assert!(!has("10.99.0.2") && !has("10.214.1.5"), "it is in no part of this node's");
        let node_of = |address: &str| pods.node_of(address.parse().unwrap());
        assert_eq!([node_of("10.214.1.77"), node_of("10.214.3.1"), node_of("10.99.0.2")], [Some("n1"), None, None]);
    }
}
