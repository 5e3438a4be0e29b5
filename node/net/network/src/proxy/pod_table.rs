//! Pod IP table: maps pod addresses to nodes, independently of services (pure).
//!
//! Invariant: the node's own addresses never count as local pods, whatever a pod's status reports.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use ipnet::Ipv4Net;
use quorate_routing::network_policy::{Connection, PolicyTable};

use crate::proxy::config::Config;

/// The pod CIDRs of all nodes and the addresses of local pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PodAddresses {
    /// Each node's name and pod CIDR.
    pub(crate) nodes: Vec<(String, Ipv4Net)>,
    /// Addresses of the pods that currently run on this node.
    pub(crate) local: BTreeSet<Ipv4Addr>,
    /// The policies that select those pods.
    pub(crate) policies: Arc<PolicyTable>,
}

impl PodAddresses {
    /// Returns the node whose pod CIDR contains `address`.
    pub(crate) fn node_of(&self, address: Ipv4Addr) -> Option<&str> {
        self.cidr_of(address).map(|(node, _)| node.as_str())
    }

    /// Returns `true` if `node`, the local node, runs a pod with this address. The first address of
    /// its CIDR belongs to the bridge.
    pub(crate) fn is_local_pod(&self, node: &str, address: Ipv4Addr) -> bool {
        let is_pod_address = |(name, cidr): &(String, Ipv4Net)| name == node && cidr.hosts().next() != Some(address);
        self.local.contains(&address) && self.cidr_of(address).is_some_and(is_pod_address)
    }

    /// Returns whether the policies of local pods allow a relayed connection. The kernel cannot check
    /// it, because it sees the proxy as the client. A node's own processes are always allowed: their
    /// address is a loopback address, a gateway, or in the service range.
    pub(crate) fn allows(&self, connection: Connection, config: &Config) -> bool {
        let source = connection.source;
        let is_gateway = |source| self.cidr_of(source).is_some_and(|(_, cidr)| cidr.hosts().next() == Some(source));
        let is_node = source.is_loopback()
            || config.services.is_service_address(source)
            || config.services.dual_stack.to_ipv4(source).is_some_and(is_gateway);
        is_node || self.policies.blocker(connection).is_none()
    }

    fn cidr_of(&self, address: Ipv4Addr) -> Option<&(String, Ipv4Net)> {
        self.nodes.iter().find(|(_, cidr)| cidr.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_pods_exclude_node_addresses() {
        let cidr = |text: &str| text.parse::<Ipv4Net>().unwrap();
        let own = ["10.214.2.9", "10.214.2.1", "10.99.0.2", "10.214.1.5"].map(|text| text.parse::<Ipv4Addr>().unwrap());
        let nodes = vec![("n1".to_owned(), cidr("10.214.1.0/24")), ("n2".to_owned(), cidr("10.214.2.0/24"))];
        let pods = PodAddresses { nodes, local: own.into(), policies: Arc::default() };
        let has = |address: &str| pods.is_local_pod("n2", address.parse().unwrap());
        assert!(has("10.214.2.9"));
        assert!(!has("10.214.2.8"), "no pod has this address");
        assert!(!has("10.214.2.1"), "this is the gateway address");
        assert!(!has("10.99.0.2") && !has("10.214.1.5"), "these addresses are outside this node's pod CIDR");
        let node_of = |address: &str| pods.node_of(address.parse().unwrap());
        assert_eq!([node_of("10.214.1.77"), node_of("10.214.3.1"), node_of("10.99.0.2")], [Some("n1"), None, None]);
    }
}
