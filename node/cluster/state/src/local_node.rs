//! The identity of the node that this process runs.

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
