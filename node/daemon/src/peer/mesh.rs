//! Peer transport over the QUIC mesh, and the tasks that maintain the mesh's view of its peers.

pub(crate) mod allow_list;
mod lost_join;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::join_all;
use quorate_membership::{join_approval, registration};
use quorate_mesh::{Alpn, Mesh, Peers, WeakMesh};
use quorate_objects::{
    kinds::NODES,
    node_role::{self, NodeRole},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_peer::{
    self as peer, ConnectionClass, LinkError, PeerAddresses, PeerTransport, Reader, StreamHeader, StreamPriority,
    Upstream, Writer,
};
use quorate_proto::{codec::cap, error::chain, ids::NodeId, kv::txn::Revision, version::StepTooLong};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, either_changed, wait_until};
use tokio::{
    sync::{SetOnce, watch},
    time::timeout,
};

/// Interval between address lookups while there is no leader.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for reaching a peer and receiving its lookup response.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between probes of the operator-supplied seed addresses while there is no leader.
const SEED_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Opens peer streams over the mesh.
pub(crate) struct MeshTransport(Arc<SetOnce<WeakMesh>>);

impl MeshTransport {
    /// Creates a transport for a mesh that is set later. The reference is weak because the mesh
    /// owns the services that use this transport.
    #[must_use]
    pub(crate) const fn new(mesh: Arc<SetOnce<WeakMesh>>) -> Self {
        Self(mesh)
    }
}

#[async_trait]
impl PeerTransport for MeshTransport {
    async fn open(
        &self,
        to: NodeId,
        class: ConnectionClass,
        priority: StreamPriority,
    ) -> Result<(Writer, Reader), LinkError> {
        let unreachable = |because: String| LinkError::Unreachable { to, because };
        let mesh = self.0.get().ok_or_else(|| unreachable("this node is still starting".to_owned()))?;
        let mesh = mesh.upgrade().ok_or_else(|| unreachable("this node is shutting down".to_owned()))?;
        let alpn = match class {
            ConnectionClass::Peer => Alpn::Peer,
            ConnectionClass::Data => Alpn::Data,
        };
        let stream = mesh.open(to, alpn).await.map_err(|error| unreachable(chain(&error)))?;
        let (send, receive) = stream.into_split();
        send.set_priority(match priority {
            StreamPriority::Low => -10,
            StreamPriority::Normal => 0,
            StreamPriority::High => 10,
        });
        Ok((Box::new(send), Box::new(receive)))
    }

    fn peer_addresses(&self, sought: &[NodeId]) -> PeerAddresses {
        let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) else { return PeerAddresses::new() };
        let peers = Arc::clone(&mesh.peers().borrow());
        let found = peers.iter().filter(|(node, peer)| peer.is_up && sought.contains(node));
        found.map(|(node, peer)| (*node, peer.addresses.clone())).collect()
    }

    fn relayed_peers(&self) -> Vec<NodeId> {
        let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) else { return Vec::new() };
        let peers = Arc::clone(&mesh.peers().borrow());
        peers.iter().filter(|(_, peer)| peer.is_relayed).map(|(node, _)| *node).collect()
    }

    fn stay_reachable_through(&self, member: NodeId) {
        if let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) {
            mesh.stay_reachable_through(member);
        }
    }

    fn clock_skews(&self) -> Vec<(NodeId, i64)> {
        let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) else { return Vec::new() };
        let peers = Arc::clone(&mesh.peers().borrow());
        peers.iter().filter_map(|(node, peer)| Some((*node, peer.clock_skew_secs?))).collect()
    }

    fn foreign_addresses(&self) -> Vec<(NodeId, std::net::SocketAddr)> {
        let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) else { return Vec::new() };
        let peers = Arc::clone(&mesh.peers().borrow());
        peers
            .iter()
            .filter(|(_, peer)| !peer.is_up)
            .filter_map(|(node, peer)| Some((*node, peer.foreign_address?)))
            .collect()
    }

    fn refused_versions(&self) -> Vec<(NodeId, StepTooLong)> {
        let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) else { return Vec::new() };
        let peers = Arc::clone(&mesh.peers().borrow());
        peers.iter().filter_map(|(node, peer)| Some((*node, StepTooLong::from_version(&peer.build)?))).collect()
    }
}

/// Returns the other members. An empty `members` means that this node has received no state yet, so
/// it falls back to the peers that it learned when it joined.
fn other_members(own: NodeId, members: &[NodeId], peers: &Peers) -> Vec<NodeId> {
    match members.is_empty() {
        true => peers.keys().copied().collect(),
        false => members.iter().copied().filter(|node| *node != own).collect(),
    }
}

/// Returns the nodes that are not connected.
fn disconnected(others: &[NodeId], peers: &Peers) -> Vec<NodeId> {
    let is_up = |node: &NodeId| peers.get(node).is_some_and(|peer| peer.is_up);
    others.iter().copied().filter(|node| !is_up(node)).collect()
}

/// The part of a Node that concerns the mesh.
#[derive(PartialEq, Eq)]
struct PeerRecord {
    id: NodeId,
    role: NodeRole,
    addresses: Vec<SocketAddr>,
}

impl PeerRecord {
    /// Returns `None` if there is no Node, or it is retired.
    fn read(stored: Option<&Arc<Stored>>) -> Option<Self> {
        // Read a copy, so that the snapshot does not keep the parsed form of every node.
        let node: &Object = &stored?.object.unparsed();
        let id = node.as_node().id()?;
        Some(Self { id, role: node_role::role(node), addresses: registration::addresses(node) })
    }
}

/// Starts the task that syncs member addresses and removals from the Node objects to the mesh, and lets the
/// mesh read the local revision.
pub(crate) fn spawn_address_sync(mesh: Mesh, snapshots: Snapshots, runner: &Runner) {
    let newest = snapshots.clone();
    mesh.set_revision_source(move || newest.borrow().revision());
    let mut seen = Arc::<Snapshot>::default();
    runner.spawn_on_change("peer_addresses", snapshots, move |snapshots| {
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        for change in snapshot.changes_since(&seen).filter(|change| NODES.matches_key(change.key)) {
            let (before, after) = (PeerRecord::read(change.before), PeerRecord::read(change.after));
            if before == after {
                continue;
            }
            let (old_id, new_id) = (before.as_ref().map(|peer| peer.id), after.as_ref().map(|peer| peer.id));
            let is_new_role = before.as_ref().map(|peer| peer.role) != after.as_ref().map(|peer| peer.role);
            if let Some(peer) = after {
                mesh.set_recorded_addresses(peer.id, peer.addresses);
            }
            // This has no effect while the node is still in the Raft group.
            if let Some(removed) = old_id.filter(|_| old_id != new_id) {
                mesh.forget(removed);
            }
            // Once this node's own Node appears, the state replaces the peers that it started with.
            // The removal of one of those may never show as a change.
            if is_new_role || new_id == Some(mesh.node()) {
                mesh.recheck_connections();
            }
        }
        seen = snapshot;
    });
}

/// Returns whether a peer that rejects this node as a non-member has reached at least this node's
/// revision. A lagging peer may not have seen the join yet. A node without any state cannot
/// determine which side is lagging.
fn is_removal_confirmed(refused_by: &BTreeMap<NodeId, Revision>, own: Revision) -> bool {
    own > Revision::default() && refused_by.values().any(|known| *known >= own)
}

/// Publishes whether all reachable peers reject this node as a non-member, and at least one of them is up to date.
pub(crate) struct RejectionWatch {
    by: watch::Receiver<BTreeMap<NodeId, Revision>>,
    peers: watch::Receiver<Peers>,
    snapshots: Snapshots,
    refused: watch::Sender<bool>,
    doubted: bool,
}

impl RejectionWatch {
    pub(crate) fn new(mesh: &Mesh, snapshots: Snapshots, refused: watch::Sender<bool>) -> Self {
        Self { by: mesh.rejected_by(), peers: mesh.peers(), snapshots, refused, doubted: false }
    }
}

impl Task for RejectionWatch {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::select! {
            changed = either_changed(&mut self.by, &mut self.peers) => changed,
            changed = self.snapshots.changed() => Ok(changed?),
        }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Self { by, peers, snapshots, refused, doubted } = self;
        // The rejections may predate this task, and the mesh may not have its revision source yet.
        let own_revision = snapshots.borrow_and_update().revision();
        let any_up = peers.borrow_and_update().values().any(|peer| peer.is_up);
        let refused_by = by.borrow_and_update().clone();
        let all = !any_up && is_removal_confirmed(&refused_by, own_revision);
        refused.send_if_modified(|refused| std::mem::replace(refused, all) != all);
        let doubts = !any_up && !all && !refused_by.is_empty();
        if doubts && !*doubted {
            tracing::warn!(
                "reachable peers do not recognize this node: either they have not seen its join yet, or it was \
                 deleted before it learned of the deletion; if it was deleted, run `quorate join TOKEN --fresh` \
                 here"
            );
        }
        *doubted = doubts;
        Ok(Next::OnWork)
    }
}

/// Queries every peer for the addresses of disconnected members while there is no leader.
///
/// Nodes that have all moved can thus find each other through any address that still works, and
/// through peers that know more. This also covers a node that has just joined, which the others
/// know only by the address in its join request. An election among fully connected nodes sends no
/// queries.
pub(crate) struct PeerLookup {
    pub(crate) mesh: Mesh,
    pub(crate) links: Arc<dyn PeerTransport>,
    pub(crate) upstream: Upstream,
    pub(crate) snapshots: Snapshots,
}

/// A peer that is down is expected here, so it does not fail a pass.
impl Task for PeerLookup {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::time::sleep(LOOKUP_INTERVAL).await;
        wait_until(&mut self.upstream, Option::is_none).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Self { mesh, links, upstream, snapshots } = &*self;
        if upstream.borrow().is_some() {
            return Ok(Next::OnWork);
        }
        let members: Vec<NodeId> = join_approval::peers(&snapshots.borrow()).iter().map(|peer| peer.node).collect();
        let peers = Arc::clone(&mesh.peers().borrow());
        let others = other_members(mesh.node(), &members, &peers);
        let sought = disconnected(&others, &peers);
        let called = if sought.is_empty() { &[][..] } else { &others[..] };
        let calls = called.iter().map(async |peer| {
            let lookup =
                peer::call::<_, PeerAddresses>(&**links, *peer, StreamHeader::AddressLookup, &sought, cap::API);
            match timeout(LOOKUP_TIMEOUT, lookup).await {
                Ok(Ok(found)) => {
                    found.into_iter().for_each(|(node, addresses)| mesh.set_peer_reported_addresses(node, addresses));
                }
                Ok(Err(error)) => tracing::debug!(error = %chain(&error), "failed to query peer for addresses"),
                Err(_) => tracing::debug!(%peer, "address lookup timed out"),
            }
        });
        join_all(calls).await;
        Ok(Next::OnWork)
    }
}

/// Probes the operator-supplied seed addresses while there is no leader. Nodes that have all moved
/// can thus find each other on networks without multicast.
pub(crate) struct SeedProbe {
    pub(crate) mesh: Mesh,
    pub(crate) seeds: Vec<String>,
    pub(crate) upstream: Upstream,
}

/// A seed that is down does not fail a pass. Its name may not even resolve meanwhile.
impl Task for SeedProbe {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::time::sleep(SEED_PROBE_INTERVAL).await;
        wait_until(&mut self.upstream, Option::is_none).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        if self.upstream.borrow().is_none() {
            join_all(self.seeds.iter().map(|seed| self.mesh.probe_endpoint(seed))).await;
        }
        Ok(if self.seeds.is_empty() { Next::Done } else { Next::OnWork })
    }
}

#[cfg(test)]
mod tests {
    use quorate_mesh::PeerState;

    use super::*;

    #[test]
    fn node_without_state_uses_peers_from_join() {
        let [n1, n2, n3] = [1, 2, 3].map(NodeId);
        let peers: Peers = Arc::new([(n1, PeerState::default())].into());
        assert_eq!(other_members(n2, &[], &peers), [n1]);
        assert_eq!(other_members(n2, &[n1, n2, n3], &peers), [n1, n3]);
    }

    #[test]
    fn only_disconnected_members_are_looked_up() {
        let peer = |node, is_up| (NodeId(node), PeerState { is_up, ..PeerState::default() });
        let looked_for = |peers: &[(NodeId, PeerState)]| {
            disconnected(&[NodeId(2), NodeId(3)], &Arc::new(peers.iter().cloned().collect::<BTreeMap<_, _>>()))
        };
        assert_eq!(looked_for(&[peer(2, true), peer(3, true)]), []);
        assert_eq!(looked_for(&[peer(2, true), peer(3, false)]), [NodeId(3)]);
        assert_eq!(looked_for(&[peer(3, true)]), [NodeId(2)]);
    }

    #[test]
    fn removal_is_confirmed_only_by_up_to_date_peer() {
        let confirmed = |refused_by: &[(u128, u64)], own| {
            let refused_by: BTreeMap<_, _> =
                refused_by.iter().map(|(node, known)| (NodeId(*node), Revision(*known))).collect();
            is_removal_confirmed(&refused_by, Revision(own))
        };
        assert!(!confirmed(&[], 42));
        assert!(!confirmed(&[(1, 40), (3, 41)], 42), "the node joined at revision 42");
        assert!(confirmed(&[(1, 40), (3, 42)], 42));
        assert!(!confirmed(&[(1, 0)], 42), "the peer has not reported its revision");
        assert!(!confirmed(&[(1, 40)], 0), "the node has just joined and has no state yet");
    }
}
