//! The peer mesh: streams to any member by node ID, over one QUIC connection per peer and ALPN.
//!
//! A connection is established when either side first needs it, is re-established after loss, and
//! lasts until one side is no longer a member. A worker's connections instead exist only while they
//! are used, so that a fleet needs no full mesh. Addresses are only hints, learnt from the cluster's
//! records, from handshakes and from the source of incoming connections.
//!
//! Invariant: connections are keyed by (node ID, ALPN), never by address, and are usable only after
//! both hellos.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    ids::{ClusterId, NodeId},
    kv::txn::Revision,
    limits::connection_pool::ConnectionPool,
    random::Random,
    rpc::{cluster::NodeRole, handshake::Epoch},
};
use quorate_task::{Runner, TaskRegistry};
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    address_book::{AddressBook, AddressSource},
    connection::Link,
    packets::FastPath,
};
use crate::{
    alpn::Alpn,
    close_reason::superseded::NewerIncarnation,
    error::{FailedAttempt, MeshError, PortError},
    join::server::Acceptor,
    listener::{
        AcceptTask, Dispatcher, Handlers, ListenerConfig, QuicListener,
        allow_list::{AllowList, Membership, RejectedNodes},
        client_limits::ClientLimits,
        https::Https,
    },
    pki::identity::Identity,
    quic::{
        outbound::resolve,
        stream::Stream,
        transport_config::{self, MAX_HANDSHAKES},
    },
};

mod address_book;
mod connection;
mod dial;
pub(crate) mod duplicate_check;
mod on_demand;
pub(crate) mod packets;
mod relay;
mod tie_break;

/// The time that [`Mesh::open`] waits for a connection.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The mesh configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// The listen address, usually `[::]:7443`, which also serves IPv4.
    pub listen: SocketAddr,
    /// The addresses advertised in this node's hello. See [`Mesh::set_addresses`].
    pub addresses: Vec<SocketAddr>,
    /// This node's identity.
    pub identity: Identity,
    /// A counter that is incremented and persisted before each start. A higher incarnation replaces
    /// all connections of a lower one.
    pub incarnation: u64,
    /// This node's cluster epoch. Nodes from other epochs are rejected.
    pub epoch: Epoch,
    /// The version of this binary.
    pub build: String,
    /// The type of network between the nodes.
    pub link: transport_config::LinkClass,
    /// Enables generic segmentation offload (GSO). It triples throughput but is broken on some NICs
    /// and tunnels.
    pub segmentation_offload: bool,
    /// Receives the health of the accept loop.
    pub task_registry: TaskRegistry,
}

/// The current state of a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerState {
    /// Whether there is a connection for `quorate-peer/1`.
    pub is_up: bool,
    /// Whether that connection leads through a third node.
    pub is_relayed: bool,
    /// The peer's last seen incarnation.
    pub incarnation: u64,
    /// The version of its binary in its last hello, which may have been refused for that version.
    pub build: String,
    /// The peer's candidate addresses, most recently working first.
    pub addresses: Vec<SocketAddr>,
    /// This node's address as observed by the peer.
    pub observed_address: Option<SocketAddr>,
    /// The seconds by which the peer's clock is ahead, negative if it is behind. Known only while
    /// one side rejects the other's certificate as expired because of clock skew.
    pub clock_skew_secs: Option<i64>,
    /// An address of the peer at which another cluster has answered the last dial, which has failed.
    pub foreign_address: Option<SocketAddr>,
    /// The peer's clock in the latest handshake.
    pub clock: Option<HandshakeTime>,
}

/// The time that a peer stated in a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandshakeTime {
    /// The time on the peer's clock.
    pub wall: Timestamp,
    /// When this node received it.
    pub received: Instant,
}

/// All known peers that have not been forgotten.
pub type Peers = Arc<BTreeMap<NodeId, PeerState>>;

/// A handle to the mesh. Cheap to clone. The port stays open until all clones are dropped, so code
/// reachable from its handlers must hold a [`WeakMesh`].
#[derive(Clone)]
pub struct Mesh(Arc<Inner>);

/// A handle that does not keep the mesh alive.
#[derive(Clone)]
pub struct WeakMesh(Weak<Inner>);

impl WeakMesh {
    /// The mesh, if it was not dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Mesh> {
        self.0.upgrade().map(Mesh)
    }
}

struct Inner {
    cluster: ClusterId,
    node: NodeId,
    role: NodeRole,
    incarnation: u64,
    epoch: Epoch,
    build: String,
    port: Arc<QuicListener>,
    fast_path: Option<Arc<FastPath>>,
    handlers: Handlers,
    /// Weak, because the dispatcher owns this mesh.
    dispatcher: OnceLock<Weak<Dispatcher>>,
    members: Arc<AllowList>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// The runtime of everything except packets.
    runtime: Handle,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    table: Mutex<PeerTable>,
    peers: watch::Sender<Peers>,
    /// The peers whose last response rejected this node as a non-member, with their revisions.
    rejected_by: watch::Sender<BTreeMap<NodeId, Revision>>,
    /// A newer incarnation of this node reported by a peer.
    newer_incarnation: watch::Sender<Option<NewerIncarnation>>,
    /// The peers that are in a later epoch, each with its number.
    later_epochs: watch::Sender<BTreeMap<NodeId, u64>>,
}

#[derive(Default)]
struct PeerTable {
    own_addresses: Vec<SocketAddr>,
    addresses: BTreeMap<NodeId, AddressBook>,
    /// The highest dial number seen between us and a peer.
    dials: BTreeMap<NodeId, u64>,
    slots: BTreeMap<(NodeId, Alpn), Slot>,
}

/// The connection to one peer for one ALPN, or the attempt to establish it.
struct Slot {
    state: watch::Sender<SlotState>,
    /// Interrupts the backoff between dial attempts.
    retry_now: Arc<Notify>,
    /// The packets that wait for an on-demand connection.
    queued: Vec<Vec<u8>>,
}

#[derive(Debug, Clone)]
enum SlotState {
    /// Not connected and not dialling.
    Idle,
    /// Being dialled.
    Dialling,
    /// The last dial failed and will be retried after a delay.
    Backoff(MeshError),
    /// Connected.
    Up(Arc<Link>),
}

impl Default for Slot {
    fn default() -> Self {
        Self { state: watch::Sender::new(SlotState::Idle), retry_now: Arc::default(), queued: Vec::new() }
    }
}

impl Slot {
    fn link(&self) -> Option<Arc<Link>> {
        match &*self.state.borrow() {
            SlotState::Up(link) => Some(Arc::clone(link)),
            _ => None,
        }
    }
}

impl Mesh {
    /// Binds the port and starts accepting connections. Requires a tokio runtime. The mesh stops
    /// when `shutdown` is cancelled, and the port is free once its `tasks` have finished.
    ///
    /// # Errors
    /// Fails if the port cannot be bound or the identity is invalid.
    pub fn start(
        config: Config,
        handlers: Handlers,
        members: Arc<dyn Membership>,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) -> Result<Self, PortError> {
        let mut alpns = vec![Alpn::Peer, Alpn::Data, Alpn::Client, Alpn::Bearer];
        alpns.extend(handlers.admission.is_some().then_some(Alpn::Join));
        alpns.extend(handlers.doq.is_some().then_some(Alpn::Doq));
        alpns.extend(handlers.packets.is_some().then_some(Alpn::Packet));
        let port = ListenerConfig {
            listen: config.listen,
            link: config.link,
            segmentation_offload: config.segmentation_offload,
            alpns,
            random: Arc::clone(&random),
        };
        let Identity { cluster, node, role, .. } = config.identity;
        let port = Arc::new(QuicListener::bind(port, config.identity, Arc::clone(&clock))?);
        let members = Arc::new(AllowList::new(members));
        let inner = Arc::new(Inner {
            cluster,
            node,
            role,
            incarnation: config.incarnation,
            epoch: config.epoch,
            build: config.build,
            port: Arc::clone(&port),
            fast_path: port.sealed_socket.clone().map(|socket| FastPath::new(socket, config.segmentation_offload)),
            handlers: handlers.clone(),
            dispatcher: OnceLock::new(),
            members: Arc::clone(&members),
            clock: Arc::clone(&clock),
            random,
            runtime: Handle::current(),
            tasks: tasks.clone(),
            shutdown: shutdown.clone(),
            table: Mutex::new(PeerTable { own_addresses: config.addresses, ..PeerTable::default() }),
            peers: watch::Sender::default(),
            rejected_by: watch::Sender::default(),
            newer_incarnation: watch::Sender::default(),
            later_epochs: watch::Sender::default(),
        });
        let dispatcher = Arc::new(Dispatcher {
            acceptor: handlers.admission.clone().map(|admission| Acceptor::new(admission, clock)),
            members,
            epoch: config.epoch,
            handlers,
            peers: Arc::new(dial::PeerAcceptor(Arc::clone(&inner))),
            handshakes: ConnectionPool::new(MAX_HANDSHAKES),
            clients: ClientLimits::default(),
            tasks,
            shutdown: shutdown.clone(),
        });
        inner.dispatcher.get_or_init(|| Arc::downgrade(&dispatcher));
        let runner = Runner { tracker: inner.tasks.clone(), registry: config.task_registry, shutdown };
        // The task fails if the node's listener for other nodes has stopped serving. The failure lasts until you
        // restart the daemon.
        // Manual: problems/tasks
        runner.spawn("mesh_listener", AcceptTask { port, dispatcher });
        if let Some((path, sink)) = inner.fast_path.clone().zip(inner.handlers.packets.clone()) {
            inner.spawn_on_packet_runtime(path.receive(sink));
        }
        Ok(Self(inner))
    }

    /// Returns a handle that does not keep the mesh alive.
    #[must_use]
    pub fn downgrade(&self) -> WeakMesh {
        WeakMesh(Arc::downgrade(&self.0))
    }

    /// Returns the TLS acceptor for clients without QUIC. It can outlive the mesh and does not hold
    /// the port open.
    #[must_use]
    pub fn https(&self) -> Https {
        self.0.port.https()
    }

    /// This node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Returns this node's cluster epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.0.epoch
    }

    /// Returns the identity in use.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.0.port.identity()
    }

    /// Returns the mesh's clock.
    #[must_use]
    pub fn clock(&self) -> &dyn Clock {
        &*self.0.clock
    }

    /// Returns the bound address, including the port that the system chose if none was configured.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.0.port.local_address()
    }

    /// Opens an [`Alpn::Peer`] or [`Alpn::Data`] stream to a member. The peer sees the stream after
    /// the first write.
    ///
    /// Waits up to 5 s for a connection, but fails immediately while the peer is in dial backoff.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Fails if the node is not a member, has no known address or is unreachable.
    pub async fn open(&self, to: NodeId, alpn: Alpn) -> Result<Stream, MeshError> {
        if !matches!(alpn, Alpn::Peer | Alpn::Data) {
            return Err(MeshError::UnsupportedAlpn(alpn));
        }
        match timeout(OPEN_TIMEOUT, self.0.open(to, alpn)).await {
            Ok(opened) => opened,
            Err(_) => {
                let tried =
                    FailedAttempt { address: "all addresses".to_owned(), because: "no response within 5 s".to_owned() };
                Err(MeshError::Unreachable { node: to, tried: vec![tried] })
            }
        }
    }

    /// Sets a member's addresses from the cluster's records. A pending dial retries immediately
    /// with new addresses.
    pub fn set_recorded_addresses(&self, node: NodeId, addresses: Vec<SocketAddr>) {
        if node != self.0.node {
            self.0.learn(node, AddressSource::Recorded, addresses);
            self.0.maintain_packet_link(node);
        }
    }

    /// Sets the addresses at which another peer reached `node`. Ignored for non-members.
    pub fn set_peer_reported_addresses(&self, node: NodeId, addresses: Vec<SocketAddr>) {
        self.0.learn_if_member(node, AddressSource::PeerReported, addresses);
    }

    /// Sets the addresses announced for `node` on the local network. They are tried last, and
    /// ignored for non-members.
    pub fn set_lan_addresses(&self, node: NodeId, addresses: Vec<SocketAddr>) {
        self.0.learn_if_member(node, AddressSource::LanDiscovery, addresses);
    }

    /// Resolves `endpoint` (`host:port`), identifies the node at each address and records the
    /// address for members. Used for operator-supplied endpoints whose node is unknown.
    pub fn probe_endpoint<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let addresses = match resolve(endpoint).await {
                Ok(addresses) => addresses,
                Err(unknown) => return tracing::debug!(%unknown, "failed to resolve peer endpoint"),
            };
            let probes = addresses.into_iter().map(async |address| match self.0.port.identify(address).await {
                Ok(node) => {
                    if !self.0.learn_if_member(node, AddressSource::Configured, vec![address]) {
                        tracing::debug!(endpoint, %node, "node at endpoint is not another member");
                    }
                }
                Err(because) => tracing::debug!(endpoint, %address, %because, "no node responded at endpoint"),
            });
            join_all(probes).await;
        })
    }

    /// Sets the function that returns the revision of the committed state on which membership is
    /// based. Rejected peers receive that revision.
    pub fn set_revision_source(&self, revision: impl Fn() -> Revision + Send + Sync + 'static) {
        self.0.members.set_revision_source(revision);
    }

    /// Sets the Raft group. Its nodes count as members even after deletion, because the quorum that
    /// removes them may need their votes.
    pub fn set_group(&self, group: BTreeSet<NodeId>) {
        self.replace(&self.0.members.group, group);
    }

    /// Replaces the set of temporarily allowed non-members.
    pub fn set_guests(&self, guests: BTreeSet<NodeId>) {
        self.replace(&self.0.members.guests, guests);
    }

    fn replace(&self, set: &ArcSwap<BTreeSet<NodeId>>, next: BTreeSet<NodeId>) {
        let next = Arc::new(next);
        let before = set.swap(Arc::clone(&next));
        before.difference(&next).for_each(|node| self.forget(*node));
    }

    /// Waits until nodes of this cluster have been rejected as non-members, and returns them.
    /// Cancel-safe.
    pub async fn take_rejected(&self) -> RejectedNodes {
        self.0.members.take_rejected().await
    }

    /// Closes the connections of all nodes that have been removed or demoted since they connected.
    pub fn recheck_connections(&self) {
        self.0.members.recheck_connections();
    }

    /// Closes all connections with a node and forgets it, unless it is a member.
    pub fn forget(&self, node: NodeId) {
        // The table has neither superseded connections nor those that the node has as a client.
        self.recheck_connections();
        if self.0.members.is_member(node) {
            return;
        }
        let links: Vec<_> = {
            let mut table = self.0.table.lock();
            table.addresses.remove(&node);
            table.dials.remove(&node);
            let slots = Alpn::BETWEEN_NODES.map(|alpn| table.slots.remove(&(node, alpn)));
            slots
                .into_iter()
                .flatten()
                .filter_map(|slot| {
                    let link = slot.link();
                    slot.retry_now.notify_one();
                    link
                })
                .collect()
        };
        for link in links {
            self.0.members.reject(&link.connection);
        }
        self.0
            .peers
            .send_if_modified(|peers| peers.contains_key(&node) && Arc::make_mut(peers).remove(&node).is_some());
    }

    /// Uses a renewed certificate, or other CAs, for all new connections. Existing connections would
    /// be cut when the old certificate expires, so they are redialled now.
    ///
    /// # Errors
    /// Fails and keeps the old identity if the new one is invalid.
    pub fn replace_identity(&self, identity: Identity) -> Result<(), PortError> {
        let is_renewed = identity.credentials.leaf != self.identity().credentials.leaf;
        self.0.port.replace_identity(identity)?;
        self.0.redial(|_| is_renewed);
        Ok(())
    }

    /// Watches the peers whose last response rejected this node as a non-member. Each maps to the
    /// peer's revision, or 0 if it reported none.
    #[must_use]
    pub fn rejected_by(&self) -> watch::Receiver<BTreeMap<NodeId, Revision>> {
        self.0.rejected_by.subscribe()
    }

    /// Watches for a peer's report of a newer incarnation of this node. After such a report the
    /// mesh stops dialling, because peers reject this incarnation.
    #[must_use]
    pub fn newer_incarnation(&self) -> watch::Receiver<Option<NewerIncarnation>> {
        self.0.newer_incarnation.subscribe()
    }

    /// Watches the peers that are in a later epoch than this node, with their epoch numbers. They
    /// have recovered the cluster without it.
    #[must_use]
    pub fn later_epochs(&self) -> watch::Receiver<BTreeMap<NodeId, u64>> {
        self.0.later_epochs.subscribe()
    }

    /// Watches the state of all peers.
    #[must_use]
    pub fn peers(&self) -> watch::Receiver<Peers> {
        self.0.peers.subscribe()
    }
}

impl Inner {
    /// Keeps a packet connection to a peer from now on, if this node carries packets. A node behind
    /// NAT must dial before anyone needs it, because nobody can dial that node. A worker instead uses
    /// [`Mesh::stay_reachable_through`].
    fn maintain_packet_link(self: &Arc<Self>, to: NodeId) {
        if self.handlers.packets.is_some() && self.members.is_member(to) && !self.is_on_demand(to) {
            self.ensure_connecting(to, Alpn::Packet);
        }
    }

    /// Runs a task on the packet runtime until shutdown.
    fn spawn_on_packet_runtime(&self, task: impl Future<Output = ()> + Send + 'static) {
        let runtime = self.port.packet_runtime().unwrap_or(&self.runtime);
        self.tasks.spawn_on(self.shutdown.clone().run_until_cancelled_owned(task), runtime);
    }

    /// Records that `peer` accepted this node as a member, or rejected it at a revision.
    fn record_membership_verdict(&self, peer: NodeId, rejected_at: Option<Revision>) {
        self.rejected_by.send_if_modified(|by| match rejected_at.filter(|_| !self.members.is_worker(peer)) {
            Some(revision) => by.insert(peer, revision) != Some(revision),
            None => by.remove(&peer).is_some(),
        });
    }

    /// Records a peer's report of a newer incarnation. Reports about older incarnations are
    /// ignored.
    fn record_newer_incarnation(&self, peer: NodeId, later: NewerIncarnation) {
        if self.members.is_worker(peer) {
            return;
        }
        self.newer_incarnation.send_if_modified(|known| {
            let is_new = later.incarnation > self.incarnation && Some(later) > *known;
            if is_new {
                *known = Some(later);
            }
            is_new
        });
    }

    /// Records the epoch number of an authenticated node of this cluster.
    fn record_peer_epoch(&self, peer: NodeId, epoch: u64) {
        if epoch > self.epoch.number && !self.members.is_worker(peer) {
            self.later_epochs.send_if_modified(|known| known.insert(peer, epoch) != Some(epoch));
        }
    }

    /// Publishes a peer's current table entry to [`Mesh::peers`], after applying `change`.
    ///
    /// The table is read under the watch channel's lock, so the last published state is the latest
    /// one.
    fn publish_peer(&self, node: NodeId, change: impl FnOnce(&mut PeerState)) {
        self.peers.send_if_modified(|peers| {
            let mut state = peers.get(&node).cloned().unwrap_or_default();
            change(&mut state);
            {
                let table = self.table.lock();
                let Some(known) = table.addresses.get(&node) else { return false };
                state.addresses = known.candidates();
                let link = table.slots.get(&(node, Alpn::Peer)).and_then(|slot| slot.link());
                state.is_up = link.is_some();
                state.is_relayed = link.is_some_and(|link| link.is_relayed());
            }
            let changed = peers.get(&node) != Some(&state);
            if changed {
                Arc::make_mut(peers).insert(node, state);
            }
            changed
        });
    }

    /// Records second-hand addresses of `node` if it is another member, and returns whether it is.
    fn learn_if_member(&self, node: NodeId, origin: AddressSource, addresses: Vec<SocketAddr>) -> bool {
        let is_peer = node != self.node && self.members.is_member(node);
        if is_peer {
            self.learn(node, origin, addresses);
        }
        is_peer
    }

    fn learn(&self, node: NodeId, origin: AddressSource, addresses: Vec<SocketAddr>) {
        let to_wake: Vec<_> = {
            let mut table = self.table.lock();
            let is_new = table.addresses.entry(node).or_default().learn(origin, addresses);
            let slots = Alpn::BETWEEN_NODES.into_iter().filter_map(|alpn| table.slots.get(&(node, alpn)));
            slots.filter(|_| is_new).map(|slot| (slot.state.clone(), Arc::clone(&slot.retry_now))).collect()
        };
        self.publish_peer(node, |_| {});
        for (state, to_wake) in to_wake {
            state.send_if_modified(|state| {
                let in_backoff = matches!(state, SlotState::Backoff(_));
                if in_backoff {
                    *state = SlotState::Dialling;
                }
                in_backoff
            });
            to_wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
