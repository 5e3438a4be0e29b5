//! The nodes that another one can expect to answer.

use std::sync::Arc;

use quorate_proto::ids::NodeId;

use crate::{
    node_role,
    snapshot::{Snapshot, Stored},
};

/// Returns the other members whose heartbeats reach the leader.
#[must_use]
pub fn live_members(snapshot: &Snapshot, own: NodeId) -> Vec<NodeId> {
    live(snapshot.members(), own)
}

/// Returns the other nodes that run pods and whose heartbeats reach the leader.
#[must_use]
pub fn live_hosts(snapshot: &Snapshot, own: NodeId) -> Vec<NodeId> {
    live(snapshot.nodes().filter(|node| !node_role::is_witness(&node.object)), own)
}

fn live<'a>(nodes: impl Iterator<Item = &'a Arc<Stored>>, own: NodeId) -> Vec<NodeId> {
    let nodes = nodes.filter(|node| node.object.as_node().ready_status() != Some("Unknown"));
    nodes.filter_map(|node| node.object.as_node().id()).filter(|node| *node != own).collect()
}
