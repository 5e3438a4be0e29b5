//! What the data plane needs to know of a registered node.

use std::net::Ipv4Addr;

use quorate_network::{Mode, NodeInfo};
use quorate_objects::{
    node_role::{self, NodeRole},
    object::Object,
};
use quorate_routing::endpoints::is_excluded_from_load_balancers;

use crate::{local_addresses::first_of_each_family, registration};

/// The node condition that publishes a node's [`Mode`]. It is false if the kernel forwards.
pub const POD_NETWORK_RELAYED: &str = "PodNetworkRelayed";

/// Converts a Node for the data plane.
pub fn node_info(node: &Object) -> Option<NodeInfo> {
    let condition = node.condition(POD_NETWORK_RELAYED);
    let mode = match condition.and_then(|condition| condition["reason"].as_str()) {
        Some("Tunnel") => Mode::Tunnel,
        Some("Direct") => Mode::Direct,
        _ => Mode::Relay,
    };
    Some(NodeInfo {
        id: node.as_node().id().filter(|_| !node_role::is_witness(node))?,
        name: node.name().to_owned(),
        pod_range: registration::pod_range(node)?,
        addresses: first_of_each_family(&registration::addresses(node)),
        mode,
        zone: node.label("topology.kubernetes.io/zone").map(str::to_owned),
        announces: !is_excluded_from_load_balancers(node),
        is_worker: node_role::role(node) == NodeRole::Worker,
        serves_ingress: node_role::serves_ingress(node),
    })
}

/// Returns a node's own address in its pod CIDR, on which it replicates volumes.
pub fn gateway_address(node: &Object) -> Option<Ipv4Addr> {
    registration::pod_range(node).map(quorate_network::gateway)
}
