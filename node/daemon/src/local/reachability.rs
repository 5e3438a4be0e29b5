//! Finds the nodes that this one cannot reach, while no leader judges them.
//!
//! Invariant: a node that follows a leader or a member sends nothing for this.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_membership::node_info::node_info;
use quorate_network::NodeInfo;
use quorate_objects::{
    node_role::{self, NodeRole},
    snapshot::Snapshot,
};
use quorate_peer::{ConnectionClass, PeerTransport, StreamPriority, Upstream};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::{sync::watch, time::timeout};

/// Interval between two attempts. A node counts after the second, so that an election changes no route.
const INTERVAL: Duration = Duration::from_secs(2);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of workers that a node tests, because all nodes do so at once.
const MAX_WORKERS: usize = 32;

pub(crate) struct Reachability {
    pub(crate) node: String,
    pub(crate) snapshots: Snapshots,
    pub(crate) links: Arc<dyn PeerTransport>,
    pub(crate) upstream: Upstream,
    /// Receives the names of the nodes that have failed twice in a row.
    pub(crate) unreachable: watch::Sender<BTreeSet<String>>,
    /// The nodes that have failed the last attempt.
    pub(crate) suspects: BTreeSet<String>,
}

impl Task for Reachability {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.upstream.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let is_cut_off = self.upstream.borrow_and_update().is_none();
        let peers = if is_cut_off { select(&self.snapshots.borrow(), &self.node) } else { Vec::new() };
        let links = &*self.links;
        let test = |peer: NodeInfo| async move {
            // The peer learns of a stream only from its first byte.
            let opened = timeout(CONNECT_TIMEOUT, links.open(peer.id, ConnectionClass::Peer, StreamPriority::Low));
            (!matches!(opened.await, Ok(Ok(_)))).then_some(peer.name)
        };
        let failed: BTreeSet<String> = join_all(peers.into_iter().map(test)).await.into_iter().flatten().collect();
        let lasting: BTreeSet<String> = failed.intersection(&self.suspects).cloned().collect();
        self.suspects = failed;
        self.unreachable.send_if_modified(|known| mem::replace(known, lasting) != *known);
        Ok(if is_cut_off { Next::After(INTERVAL) } else { Next::OnWork })
    }
}

/// Returns the other members, and some workers unless a metered link would carry the attempts.
fn select(snapshot: &Snapshot, own: &str) -> Vec<NodeInfo> {
    let mut members = Vec::new();
    let mut workers = Vec::new();
    let mut is_metered = false;
    for stored in snapshot.nodes() {
        let node = stored.object.unparsed();
        if node.name() == own {
            is_metered = node_role::is_metered(&node);
        } else if node_role::role(&node) != NodeRole::Worker {
            members.extend(node_info(&node));
        } else if workers.len() < MAX_WORKERS && !node_role::is_metered(&node) {
            workers.extend(node_info(&node));
        }
    }
    if !is_metered {
        members.append(&mut workers);
    }
    members
}
