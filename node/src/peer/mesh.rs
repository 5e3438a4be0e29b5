//! Links over the mesh, and the mesh's streams handed to the parts that answer them.
//!
//! The mesh is there before the parts are: streams that arrive earlier wait for them, as long as whoever opened them does.
//!
//! Invariant: who a caller is comes from its certificate; what it may do is decided by the part that answers.

mod allow_list;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_apiserver::Caller;
use quorate_dns::{Names, server::doq};
use quorate_mesh::{Alpn, Handler, Mesh, Peers, Stream, Subject, WeakMesh};
use quorate_proto::{codec::cap, error::chain, ids::NodeId, kv::txn::Revision};
use quorate_raft::{Status, Store};
use tokio::{
    sync::{SetOnce, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{
    membership::join_approval,
    peer::{self, Lane, LinkError, Links, Opening, Reader, Turn, Whereabouts, Writer},
    reconcile_loop::Snapshots,
    server::{Services, while_wanted},
};

/// How often peers are called on while nobody leads.
const GREET: Duration = Duration::from_secs(2);
/// How long they may take to be found and to say where the others are.
const ANSWER: Duration = Duration::from_secs(10);
/// How often it is asked meanwhile who is at the places that a person named.
const SEEK: Duration = Duration::from_secs(5);

/// Streams over the mesh.
pub(crate) struct MeshLinks(Arc<SetOnce<WeakMesh>>);

impl MeshLinks {
    /// Over the mesh, once it is there. The parts that the mesh hands streams to open streams over it, so they do not keep it.
    #[must_use]
    pub(crate) const fn new(mesh: Arc<SetOnce<WeakMesh>>) -> Self {
        Self(mesh)
    }
}

#[async_trait]
impl Links for MeshLinks {
    async fn open(&self, to: NodeId, lane: Lane, turn: Turn) -> Result<(Writer, Reader), LinkError> {
        let unreachable = |because: String| LinkError::Unreachable { to, because };
        let mesh = self.0.get().ok_or_else(|| unreachable("this node is still starting".to_owned()))?;
        let mesh = mesh.upgrade().ok_or_else(|| unreachable("this node is stopping".to_owned()))?;
        let alpn = match lane {
            Lane::Peer => Alpn::Peer,
            Lane::Data => Alpn::Data,
        };
        let stream = mesh.open(to, alpn).await.map_err(|error| unreachable(chain(&error)))?;
        let (send, receive) = stream.into_split();
        send.set_priority(match turn {
            Turn::Last => -10,
            Turn::Usual => 0,
            Turn::First => 10,
        });
        Ok((Box::new(send), Box::new(receive)))
    }

    fn whereabouts(&self, sought: &[NodeId]) -> Whereabouts {
        let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) else { return Whereabouts::new() };
        let peers = Arc::clone(&mesh.peers().borrow());
        let found = peers.iter().filter(|(node, peer)| peer.is_up && sought.contains(node));
        found.map(|(node, peer)| (*node, peer.addresses.clone())).collect()
    }

    fn clocks(&self) -> Vec<(NodeId, i64)> {
        let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) else { return Vec::new() };
        let peers = Arc::clone(&mesh.peers().borrow());
        peers.iter().filter_map(|(node, peer)| Some((*node, peer.ahead?))).collect()
    }
}

/// The other members. A node that knows none, not even itself, has heard nothing from its cluster yet: then whoever was there when it joined.
fn others(own: NodeId, members: &[NodeId], peers: &Peers) -> Vec<NodeId> {
    match members.is_empty() {
        true => peers.keys().copied().collect(),
        false => members.iter().copied().filter(|node| *node != own).collect(),
    }
}

/// The nodes that are not connected with this one.
fn missing(others: &[NodeId], peers: &Peers) -> Vec<NodeId> {
    let is_up = |node: &NodeId| peers.get(node).is_some_and(|peer| peer.is_up);
    others.iter().copied().filter(|node| !is_up(node)).collect()
}

/// Hands the mesh's streams to the parts.
pub(crate) struct Reception {
    services: Arc<SetOnce<Services>>,
}

impl Reception {
    /// To these parts, once they are there.
    #[must_use]
    pub(crate) const fn new(services: Arc<SetOnce<Services>>) -> Self {
        Self { services }
    }
}

#[async_trait]
impl Handler for Reception {
    async fn stream(&self, caller: quorate_mesh::Caller, stream: Stream) {
        let services = self.services.wait().await;
        let (send, receive) = stream.into_split();
        // A client has said all it had to say: that it wants no answer any more shows on the way back only.
        let gone = send.stopped();
        let (writer, reader): (Writer, Reader) = (Box::new(send), Box::new(receive));
        let lane = match caller.alpn {
            Alpn::Data => Lane::Data,
            _ => Lane::Peer,
        };
        let served = match (caller.alpn, caller.subject) {
            (Alpn::Peer | Alpn::Data, Some(Subject::Node(node))) => {
                services.node(node, lane, writer, reader, gone).await
            }
            (Alpn::Client, Some(Subject::User(name))) => {
                let served = services.request(Caller::User(name), Some(caller.address), writer, reader);
                while_wanted(served, gone).await
            }
            (Alpn::Client, Some(Subject::Node(node))) => {
                while_wanted(services.request(Caller::Node { id: node, name: None }, None, writer, reader), gone).await
            }
            _ => return,
        };
        if let Err(error) = served {
            tracing::debug!(error = %chain(&error), from = %caller.address, "a stream broke off");
        }
    }
}

/// Answers DNS over QUIC on the shared port.
pub(crate) struct NamesOverQuic(pub Names);

#[async_trait]
impl Handler for NamesOverQuic {
    async fn stream(&self, caller: quorate_mesh::Caller, mut stream: Stream) {
        let source = caller.address;
        let Stream { send, receive } = &mut stream;
        if let Err(error) = doq::serve(&self.0, send, receive, source).await {
            tracing::debug!(%error, from = %source, "a question was not answered");
            if let Some(code) = error.closes_connection() {
                stream.close_connection(code);
            }
        }
    }
}

/// Tells the mesh where members are, and which ones are none any more, as the node objects say; and how far this node has come with these.
pub(crate) async fn keep_addresses(mesh: Mesh, mut snapshots: Snapshots, shutdown: CancellationToken) {
    let newest = snapshots.clone();
    mesh.go_by(move || newest.borrow().revision());
    let mut known = BTreeMap::new();
    snapshots.mark_changed();
    while let Some(Ok(())) = shutdown.run_until_cancelled(snapshots.changed()).await {
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        let peers = join_approval::peers(&snapshot).into_iter().map(|peer| (peer.node, peer.addresses));
        let next: BTreeMap<_, _> = peers.collect();
        for (node, addresses) in &next {
            if known.get(node) != Some(addresses) {
                mesh.introduce(*node, addresses.clone());
            }
        }
        for node in known.keys().filter(|node| !next.contains_key(*node)) {
            mesh.forget(*node);
        }
        known = next;
    }
}

/// Whether one of the peers that refuse this node as no member has come at least as far as this node. One that is behind may not have heard yet that
/// it joined; and a node that has heard nothing from its cluster cannot tell who is behind.
fn is_told(refused_by: &BTreeMap<NodeId, Revision>, own: Revision) -> bool {
    own > Revision::default() && refused_by.values().any(|known| *known >= own)
}

/// Tells whether every peer that answers refuses this node, as one that is no member, and one of them must know.
pub(crate) async fn keep_refused(mesh: Mesh, refused: watch::Sender<bool>, shutdown: CancellationToken) {
    let (mut by, mut peers) = (mesh.refused_by(), mesh.peers());
    let mut doubted = false;
    loop {
        let any_up = peers.borrow_and_update().values().any(|peer| peer.is_up);
        let refused_by = by.borrow_and_update().clone();
        let all = !any_up && is_told(&refused_by, mesh.revision());
        refused.send_if_modified(|refused| std::mem::replace(refused, all) != all);
        let doubts = !any_up && !all && !refused_by.is_empty();
        if doubts && !doubted {
            tracing::warn!(
                "the nodes that answer do not know this one: either they have not heard yet that it joined, or it was deleted before it \
                 could hear of it; then run `quorate join TOKEN --fresh` here"
            );
        }
        doubted = doubts;
        let changes = async {
            tokio::select! {
                changed = by.changed() => changed.is_ok(),
                changed = peers.changed() => changed.is_ok(),
            }
        };
        if shutdown.run_until_cancelled(changes).await != Some(true) {
            return;
        }
    }
}

/// Lets in whoever belongs to the cluster, known here or not, and finds others that have moved.
pub(crate) async fn greet(
    mesh: Mesh,
    links: Arc<dyn Links>,
    store: Store,
    snapshots: Snapshots,
    shutdown: CancellationToken,
) {
    let letting_in = allow_list::keep(&mesh, &*links, store.status(), &snapshots);
    let calling = call(mesh.clone(), Arc::clone(&links), store, snapshots.clone(), shutdown.clone());
    tokio::join!(shutdown.run_until_cancelled(letting_in), calling);
}

/// Calls on every peer while nobody leads and some are not found, and asks each where it has found these: so nodes that all moved find each
/// other by the addresses that are still good, and by whoever more of them know. So does a node that has just joined: the others look for it
/// where it was when it asked to. An election among nodes that are all connected costs nothing.
async fn call(mesh: Mesh, links: Arc<dyn Links>, store: Store, snapshots: Snapshots, shutdown: CancellationToken) {
    let mut status = store.status();
    loop {
        let leaderless = status.wait_for(|status| status.leader.is_none());
        if !matches!(shutdown.run_until_cancelled(leaderless).await, Some(Ok(_))) {
            return;
        }
        let members: Vec<NodeId> = join_approval::peers(&snapshots.borrow()).iter().map(|peer| peer.node).collect();
        let peers = Arc::clone(&mesh.peers().borrow());
        let others = others(mesh.node(), &members, &peers);
        let sought = missing(&others, &peers);
        let called = if sought.is_empty() { &[][..] } else { &others[..] };
        let calls = called.iter().map(async |peer| {
            let asked = peer::ask::<_, Whereabouts>(&*links, *peer, Opening::Whereabouts, &sought, cap::API);
            match timeout(ANSWER, asked).await {
                Ok(Ok(found)) => found.into_iter().for_each(|(node, addresses)| mesh.found_by_peer(node, addresses)),
                Ok(Err(error)) => tracing::debug!(error = %chain(&error), "a peer was not found"),
                Err(_) => tracing::debug!(%peer, "a peer did not say where others are"),
            }
        });
        shutdown.run_until_cancelled(futures_util::future::join_all(calls)).await;
        shutdown.run_until_cancelled(tokio::time::sleep(GREET)).await;
    }
}

/// Asks at the places that a person named who is there, while nobody leads: so nodes that all moved find each other also where multicast
/// does not pass.
pub(crate) async fn seek(
    mesh: Mesh,
    places: Vec<String>,
    mut status: watch::Receiver<Status>,
    shutdown: CancellationToken,
) {
    while !places.is_empty() {
        let leaderless = status.wait_for(|status| status.leader.is_none());
        if !matches!(shutdown.run_until_cancelled(leaderless).await, Some(Ok(_))) {
            return;
        }
        let asked = places.iter().map(|place| mesh.seek(place));
        shutdown.run_until_cancelled(futures_util::future::join_all(asked)).await;
        shutdown.run_until_cancelled(tokio::time::sleep(SEEK)).await;
    }
}

#[cfg(test)]
mod tests {
    use quorate_mesh::PeerState;

    use super::*;

    #[test]
    fn who_has_not_heard_from_its_cluster_yet_calls_on_whoever_was_there_when_it_joined() {
        let [n1, n2, n3] = [1, 2, 3].map(NodeId);
        let peers: Peers = Arc::new([(n1, PeerState::default())].into());
        assert_eq!(others(n2, &[], &peers), [n1]);
        assert_eq!(others(n2, &[n1, n2, n3], &peers), [n1, n3]);
    }

    #[test]
    fn nobody_is_looked_for_who_is_connected_and_whoever_is_not_is() {
        let peer = |node, is_up| (NodeId(node), PeerState { is_up, ..PeerState::default() });
        let looked_for = |peers: &[(NodeId, PeerState)]| {
            missing(&[NodeId(2), NodeId(3)], &Arc::new(peers.iter().cloned().collect::<BTreeMap<_, _>>()))
        };
        assert_eq!(looked_for(&[peer(2, true), peer(3, true)]), []);
        assert_eq!(looked_for(&[peer(2, true), peer(3, false)]), [NodeId(3)]);
        assert_eq!(looked_for(&[peer(3, true)]), [NodeId(2)]);
    }

    #[test]
    fn a_node_believes_that_it_was_removed_only_if_somebody_says_so_who_knows_no_less() {
        let is_told = |refused_by: &[(u128, u64)], own| {
            let refused_by: BTreeMap<_, _> =
                refused_by.iter().map(|(node, known)| (NodeId(*node), Revision(*known))).collect();
            is_told(&refused_by, Revision(own))
        };
        assert!(!is_told(&[], 42));
        assert!(!is_told(&[(1, 40), (3, 41)], 42), "it joined at 42");
        assert!(is_told(&[(1, 40), (3, 42)], 42));
        assert!(!is_told(&[(1, 0)], 42), "an older version does not say how far it has come");
        assert!(!is_told(&[(1, 40)], 0), "it has just joined, and heard nothing yet");
    }
}
