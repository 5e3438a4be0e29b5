//! The nodes of the cluster, as the data plane sees them (pure).

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use quorate_proto::ids::NodeId;
use quorate_routing::endpoints::Routing;

/// The name of the device that leads to the tunnel.
pub(crate) const TUN_DEVICE: &str = "quoratetun";

/// The index of `lo` in every network namespace. A route to it makes its range local.
pub(crate) const LOOPBACK: u32 = 1;

/// The way in which a node exchanges pod traffic with other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// IP packets travel encrypted, in QUIC datagrams.
    #[default]
    Tunnel,
    /// IP packets travel unencrypted to nodes on the same LAN that also use this mode, and through
    /// the tunnel to all others.
    Direct,
    /// The userspace proxy relays connections.
    Relay,
}

impl Mode {
    /// Returns whether a node in this mode sends a Service's outside clients only to its own pods. Only
    /// the tunnel can pass a client's address to another node.
    #[must_use]
    pub fn is_external_local(self, routing: Routing) -> bool {
        routing.external_local || (routing.keeps_client_address && self != Self::Tunnel)
    }
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node's ID.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's pod CIDR.
    pub pod_range: Ipv4Net,
    /// The node's first address of each family.
    pub addresses: Vec<IpAddr>,
    /// The mode that the node has reported. A node that has reported none relays.
    pub mode: Mode,
    /// The node's `topology.kubernetes.io/zone`.
    pub zone: Option<String>,
    /// Whether the node may announce floating addresses.
    pub announces: bool,
    /// Whether the node is a worker.
    pub is_worker: bool,
    /// Whether the node runs the built-in Ingress controller.
    pub serves_ingress: bool,
}

/// Returns a node's own address in its pod CIDR. It is the gateway of the node's pods, and the
/// source of the connections that the node's processes open to pods.
#[must_use]
pub fn gateway(pod_range: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(pod_range.network().to_bits() + 1)
}
