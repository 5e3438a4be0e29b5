//! The local node: its identity, and the background tasks that every node runs, leader or not.

pub(crate) mod backstop_faults;
pub mod docker_writers;
pub(crate) mod endpoint_drain;
pub mod faults;
pub(crate) mod heartbeat;
pub(crate) mod host_path_space;
pub mod ingress;
pub mod kubelet_port;
pub mod network;
pub(crate) mod node_status;
pub(crate) mod oidc_keys;
pub(crate) mod probe_tls;
pub(crate) mod reachability;
mod resend_backoff;
pub(crate) mod resolv_conf;
pub(crate) mod revocation;
pub(crate) mod self_test;
pub(crate) mod service_sync;
pub(crate) mod set_aside_stores;
pub(crate) mod status_reporter;
pub(crate) mod store_gate;
pub(crate) mod volume_writes;

use std::net::SocketAddr;

use quorate_proto::ids::NodeId;

/// Identity and addresses of the local node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNode {
    /// The node ID.
    pub node: NodeId,
    /// The node name.
    pub name: String,
    /// Number of times the node has started.
    pub incarnation: u64,
    /// The node's addresses, best first.
    pub addresses: Vec<SocketAddr>,
    /// Version and build, as returned by [`quorate_host::version::version()`].
    pub version: &'static str,
}
