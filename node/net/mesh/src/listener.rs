//! QUIC listener on the node's single UDP port: accepts, authorises and dispatches connections.
//!
//! TLS verifies certificates before the ALPN is known, so it accepts clients with a missing or
//! expired certificate. [`admit`] is the only place that maps (ALPN, caller) to permitted actions,
//! and it denies by default.
//!
//! Invariant: no stream of a connection is read before [`admit`] has allowed the connection.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, Endpoint};
use quorate_proto::{
    clock::{Clock, Timestamp},
    ids::NodeId,
    limits::connection_pool::ConnectionPool,
    random::Random,
    rpc::{cluster::NodeRole, handshake::Epoch},
};
use quorate_task::{Next, Pass, PassResult, Task};
use tokio::{
    runtime::Handle,
    sync::SetOnce,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    allow_list::{AllowList, Membership},
    client_limits::ClientLimits,
    https::Https,
    tls_state::{TlsState, build_tls_state, wait_until_distrusted},
};
use crate::{
    alpn::Alpn,
    close_reason::{CloseReason, clock_skew, stale_epoch},
    error::{PortError, RelayedAcceptError},
    join::{JoinAdmission, server::Acceptor},
    pki::{
        certificate::{Leaf, Subject, server_name},
        identity::Identity,
    },
    quic::{
        bind::{self, canonical},
        dial_error::DialError,
        outbound,
        packet_runtime::{self, PacketRuntime},
        stream::Stream,
        transport_config::{self, HANDSHAKE_TIMEOUT, LinkClass, RETRY_THRESHOLD},
        udp_socket::QuicUdpSocket,
    },
    tls,
};

pub(crate) mod allow_list;
mod bearer;
pub(crate) mod client_limits;
pub(crate) mod https;
mod tls_state;

/// An authorised connection that a member has opened through a relay.
pub(crate) struct RelayedConnection {
    pub(crate) connection: quinn::Connection,
    pub(crate) node: NodeId,
    pub(crate) alpn: Alpn,
}

/// The peer that opened a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Subject of the caller's certificate, or `None` if it presented none.
    pub subject: Option<Subject>,
    /// The role in the certificate, if the caller is a node.
    pub role: NodeRole,
    /// Remote address. It may change during a connection and is not authenticated.
    pub address: SocketAddr,
    /// The negotiated protocol.
    pub alpn: Alpn,
}

impl Caller {
    /// Returns the caller's node ID, if the caller is a node.
    #[must_use]
    pub const fn node(&self) -> Option<NodeId> {
        match self.subject {
            Some(Subject::Node(node)) => Some(node),
            _ => None,
        }
    }
}

/// Serves the streams of one ALPN. Each stream runs in its own task, which is cancelled when the
/// mesh shuts down.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    /// Serves one stream. Dropping the stream before finishing it resets it.
    async fn stream(&self, caller: Caller, stream: Stream);
}

/// Receives the packets that members send with [`Mesh::send_packet`](crate::Mesh::send_packet).
pub trait PacketSink: Send + Sync + 'static {
    /// Processes a packet. It runs on the packet runtime and must not block.
    fn deliver(&self, from: NodeId, packet: &[u8]);

    /// Processes the `bytes` at `offset` of a packet that starts with `head`, and whose other parts were
    /// lost or reordered.
    fn deliver_part(&self, from: NodeId, head: &[u8], offset: usize, bytes: &[u8]);
}

/// The handlers for incoming streams. An ALPN without a handler is not offered.
#[derive(Clone)]
pub struct Handlers {
    /// Streams opened by nodes on `quorate-peer/1`.
    pub peer: Arc<dyn Handler>,
    /// Streams opened by nodes on `quorate-data/1`.
    pub data: Arc<dyn Handler>,
    /// Streams of clients.
    pub client: Arc<dyn Handler>,
    /// DNS over QUIC.
    pub doq: Option<Arc<dyn Handler>>,
    /// Packets on `quorate-packet/1`. Only nodes that have this handler relay connections.
    pub packets: Option<Arc<dyn PacketSink>>,
    /// Joins.
    pub admission: Option<Arc<dyn JoinAdmission>>,
}

/// The handling that an authorised connection receives.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConnectionRole {
    /// Exchange hellos, then allow streams in both directions.
    Peer(NodeId),
    /// Pass streams to a handler.
    Serve(Option<Subject>),
    /// Allow one join attempt. A caller with a node certificate rejoins under a new ID.
    Join(Option<NodeId>),
}

/// Authorises a caller for an ALPN. Every inbound connection passes through this check.
pub(crate) fn admit(
    alpn: Alpn,
    leaf: Option<&Leaf>,
    own: &Identity,
    members: &dyn Membership,
    wall: Timestamp,
) -> Result<ConnectionRole, CloseReason> {
    if leaf.is_some_and(|leaf| leaf.cluster != own.cluster) {
        return Err(CloseReason::Forbidden);
    }
    let ignores_expiry = match (alpn, leaf.map(|leaf| &leaf.subject)) {
        // A node that lost its data during a long downtime has only an expired certificate. It cannot
        // renew it, because the CA was in its store.
        (Alpn::Join, _) => true,
        // Nodes learn the time over these connections, so a wrong clock must not prevent them. The
        // key of a registered node would get a new certificate anyway.
        (Alpn::Peer | Alpn::Data | Alpn::Packet, Some(Subject::Node(node))) => members.is_registered(*node),
        _ => false,
    };
    if !ignores_expiry && leaf.is_some_and(|leaf| leaf.not_after < wall) {
        return Err(CloseReason::Expired);
    }
    let is_worker = leaf.is_some_and(|leaf| leaf.role == NodeRole::Worker);
    match (alpn, leaf.map(|leaf| &leaf.subject)) {
        (Alpn::Peer | Alpn::Data | Alpn::Packet | Alpn::Client, Some(Subject::Node(node)))
            if !members.is_member(*node) || is_worker && !members.is_registered(*node) =>
        {
            Err(CloseReason::NotMember)
        }
        (Alpn::Peer | Alpn::Data | Alpn::Packet, Some(Subject::Node(node))) if *node != own.node => {
            Ok(ConnectionRole::Peer(*node))
        }
        (Alpn::Client, Some(subject)) => Ok(ConnectionRole::Serve(Some(subject.clone()))),
        // The handler authenticates each stream.
        (Alpn::Bearer, None) => Ok(ConnectionRole::Serve(None)),
        (Alpn::Doq, subject) => Ok(ConnectionRole::Serve(subject.cloned())),
        (Alpn::Join, None) => Ok(ConnectionRole::Join(None)),
        // The join handler checks whether the node is a former member that may rejoin.
        (Alpn::Join, Some(Subject::Node(node))) => Ok(ConnectionRole::Join(Some(*node))),
        _ => Err(CloseReason::Forbidden),
    }
}

/// Listener configuration.
pub(crate) struct ListenerConfig {
    pub(crate) listen: SocketAddr,
    pub(crate) link: transport_config::LinkClass,
    pub(crate) segmentation_offload: bool,
    pub(crate) alpns: Vec<Alpn>,
    pub(crate) random: Arc<dyn Random>,
}

/// The bound QUIC endpoint.
pub(crate) struct QuicListener {
    endpoint: Endpoint,
    socket: ArcSwap<QuicUdpSocket>,
    /// The port's socket for sealed datagrams, on the packet runtime.
    pub(crate) sealed_socket: Option<Arc<QuicUdpSocket>>,
    tls_state: Arc<ArcSwap<TlsState>>,
    config: ListenerConfig,
    clock: Arc<dyn Clock>,
    /// Present if the listener offers `quorate-packet/1`.
    packet_runtime: Option<PacketRuntime>,
    /// Serialises identity replacements.
    replace_lock: Mutex<()>,
}

/// The task that accepts connections.
pub(crate) struct AcceptTask {
    pub(crate) port: Arc<QuicListener>,
    pub(crate) dispatcher: Arc<Dispatcher>,
}

impl Task for AcceptTask {
    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let accept_all = async {
            while let Some(incoming) = self.port.endpoint.accept().await {
                self.port.admit(incoming, &self.dispatcher);
            }
        };
        pass.serve(accept_all).await;
        pass.failed_permanently(
            "the QUIC endpoint has stopped, so this node accepts no connections; restart the daemon",
        );
        Ok(Next::Done)
    }

    /// Closes all connections, waits up to one second for peers to receive that, and releases the port.
    async fn stop(&mut self) {
        let port = &self.port;
        port.endpoint.close(CloseReason::Stopping.code(), CloseReason::Stopping.reason().as_bytes());
        // A peer that misses the close detects it by idle timeout.
        timeout(Duration::from_secs(1), port.endpoint.wait_idle()).await.unwrap_or_default();
        port.sealed_socket.iter().for_each(|socket| socket.close());
        port.socket.load().close();
    }
}

impl QuicListener {
    /// Binds the UDP port. Requires a tokio runtime.
    pub(crate) fn bind(config: ListenerConfig, identity: Identity, clock: Arc<dyn Clock>) -> Result<Self, PortError> {
        let tls_state = build_tls_state(&config, identity, &clock)?;
        let listen = config.listen;
        let failed = |source| PortError::Bind { listen, source };
        let packet_runtime =
            config.alpns.contains(&Alpn::Packet).then(PacketRuntime::start).transpose().map_err(failed)?;
        let (socket, sealed_socket) = match &packet_runtime {
            Some(runtime) => QuicUdpSocket::with_sealed_socket(bind::bind(listen)?, &runtime.handle).map_err(failed)?,
            None => (QuicUdpSocket::new(bind::bind(listen)?).map_err(failed)?, None),
        };
        let endpoint = tls_state.endpoint_on(Arc::clone(&socket) as _).map_err(failed)?;
        let (socket, tls_state) = (ArcSwap::new(socket), Arc::new(ArcSwap::from_pointee(tls_state)));
        Ok(Self {
            endpoint,
            socket,
            sealed_socket,
            tls_state,
            config,
            clock,
            packet_runtime,
            replace_lock: Mutex::new(()),
        })
    }

    /// Creates another endpoint with this listener's identity.
    pub(crate) fn endpoint_on(&self, socket: Arc<dyn AsyncUdpSocket>) -> io::Result<Endpoint> {
        self.tls_state.load().endpoint_on(socket)
    }

    pub(crate) fn packet_runtime(&self) -> Option<&Handle> {
        self.packet_runtime.as_ref().map(|runtime| &runtime.handle)
    }

    /// Returns a new acceptor for HTTPS connections that shares this listener's identity.
    pub(crate) fn https(&self) -> Https {
        Https::new(Arc::clone(&self.tls_state), Arc::clone(&self.clock))
    }

    pub(crate) fn local_address(&self) -> SocketAddr {
        self.endpoint.local_addr().unwrap_or(self.config.listen)
    }

    /// Rebinds to another local address. Dialled connections migrate, but accepted ones do not.
    /// Packets use only QUIC from then on.
    #[cfg(test)]
    pub(crate) fn rebind(&self, listen: SocketAddr) -> Result<(), PortError> {
        let failed = |source| PortError::Bind { listen, source };
        let socket = QuicUdpSocket::new(bind::bind(listen)?).map_err(failed)?;
        self.endpoint.rebind_abstract(Arc::clone(&socket) as _).map_err(failed)?;
        self.socket.store(socket);
        self.sealed_socket.iter().for_each(|socket| socket.close());
        Ok(())
    }

    /// Uses a renewed identity for all new connections.
    pub(crate) fn replace_identity(&self, identity: Identity) -> Result<(), PortError> {
        let _one = self.replace_lock.lock();
        let trust = Arc::new(build_tls_state(&self.config, identity, &self.clock)?);
        self.endpoint.set_server_config(Some(trust.server.clone()));
        self.tls_state.swap(trust).replaced.cancel();
        Ok(())
    }

    /// Returns the identity in use.
    pub(crate) fn identity(&self) -> Identity {
        self.tls_state.load().identity.clone()
    }

    /// Closes a connection when its peer's CA is no longer trusted.
    pub(crate) async fn close_on_distrust(&self, connection: &quinn::Connection) {
        wait_until_distrusted(&self.tls_state, &tls::peer_chain(connection)).await;
        CloseReason::Distrusted.close(connection);
    }

    /// Dials a node at one address and verifies its identity. The peer's verdict on this node
    /// arrives later, in the hello exchange. A link class overrides that of the listener.
    pub(crate) async fn dial(
        &self,
        to: NodeId,
        alpn: (Alpn, Option<LinkClass>),
        address: SocketAddr,
    ) -> Result<quinn::Connection, DialError> {
        self.dial_from(&self.endpoint, to, alpn, address).await
    }

    /// Like [`Self::dial`], from any endpoint.
    pub(crate) async fn dial_from(
        &self,
        endpoint: &Endpoint,
        to: NodeId,
        (alpn, link): (Alpn, Option<LinkClass>),
        address: SocketAddr,
    ) -> Result<quinn::Connection, DialError> {
        let trust = self.tls_state.load_full();
        let connecting = {
            let (config, _runtime) = match alpn {
                Alpn::Packet => (&trust.packet, self.packet_runtime().map(Handle::enter)),
                Alpn::Data => (&trust.data, None),
                _ => (&trust.peer, None),
            };
            let name = server_name(trust.identity.cluster, to);
            let mut config = config.clone();
            if let Some(link) = link {
                config.transport_config(transport_config::outbound(alpn, link, self.config.segmentation_offload));
            }
            endpoint.connect_with(config, address, &name)?
        };
        let connection = timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(|_| DialError::NoResponse)??;
        match tls::handshake_info(&connection) {
            (_, Ok(Some(leaf))) if leaf.subject == Subject::Node(to) && leaf.cluster == trust.identity.cluster => {
                Ok(connection)
            }
            _ => {
                CloseReason::Forbidden.close(&connection);
                Err(DialError::OtherNode)
            }
        }
    }

    /// Returns the ID of the node at `address`, if it belongs to this cluster.
    pub(crate) async fn identify(&self, address: SocketAddr) -> Result<NodeId, DialError> {
        let trust = self.tls_state.load_full();
        outbound::identify(address, &trust.identity.credentials, &self.clock).await
    }

    /// Starts the handshake of a connection attempt, and then serves the connection.
    fn admit(self: &Arc<Self>, incoming: quinn::Incoming, dispatcher: &Arc<Dispatcher>) {
        let waiting = dispatcher.handshakes.in_use();
        if waiting >= RETRY_THRESHOLD && incoming.may_retry() && !incoming.remote_address_validated() {
            // `retry` fails only for an address that is already validated.
            incoming.retry().unwrap_or_else(|error| error.into_incoming().refuse());
            return;
        }
        let address = canonical(incoming.remote_address());
        let evicted = CancellationToken::new();
        let eviction = evicted.clone();
        let slot = dispatcher.handshakes.admit(address.ip(), move || eviction.cancel());
        let (port, dispatcher) = (Arc::clone(self), Arc::clone(dispatcher));
        let shutdown = dispatcher.shutdown.clone();
        dispatcher.tasks.clone().spawn(async move {
            let connection = tokio::select! {
                connection = port.handshake(incoming) => connection,
                () = evicted.cancelled() => None,
            };
            drop(slot);
            if let Some(connection) = connection {
                tokio::select! {
                    () = shutdown.cancelled() => CloseReason::Stopping.close(&connection),
                    () = port.serve(&dispatcher, &connection, address) => {}
                }
            }
        });
    }

    /// Completes the handshake of an inbound connection.
    async fn handshake(&self, incoming: quinn::Incoming) -> Option<quinn::Connection> {
        let runtime = self.packet_runtime().filter(|_| packet_runtime::is_marked(&incoming));
        let connecting = match runtime.map(Handle::enter) {
            Some(_entered) => incoming.accept_with(Arc::clone(&self.tls_state.load().packet_server)),
            None => incoming.accept(),
        };
        let connection = timeout(HANDSHAKE_TIMEOUT, connecting.ok()?).await.ok()?.ok()?;
        if runtime.is_some() != (tls::handshake_info(&connection).0 == Some(Alpn::Packet)) {
            CloseReason::Forbidden.close(&connection);
            return None;
        }
        Some(connection)
    }

    /// Accepts and authorises a relayed connection, which only members may use.
    pub(crate) async fn accept_relayed(
        &self,
        incoming: quinn::Incoming,
        members: &dyn Membership,
    ) -> Result<RelayedConnection, RelayedAcceptError> {
        let connection = self.handshake(incoming).await.ok_or(RelayedAcceptError::Handshake)?;
        let (Some(alpn), Ok(leaf)) = tls::handshake_info(&connection) else {
            return Err(RelayedAcceptError::Certificate);
        };
        match admit(alpn, leaf.as_ref(), &self.tls_state.load().identity, members, self.clock.wall()) {
            Ok(ConnectionRole::Peer(node)) => {
                transport_config::raise_limits(&connection, alpn, self.config.link);
                Ok(RelayedConnection { connection, node, alpn })
            }
            _ => Err(RelayedAcceptError::NotMember),
        }
    }

    /// Serves a client whose connection runs inside a stream from the node at `address`.
    pub(crate) async fn serve_tunnelled(
        &self,
        dispatcher: &Arc<Dispatcher>,
        incoming: quinn::Incoming,
        address: SocketAddr,
    ) {
        match self.handshake(incoming).await {
            Some(connection) if matches!(tls::handshake_info(&connection).0, Some(Alpn::Client | Alpn::Bearer)) => {
                self.serve(dispatcher, &connection, address).await;
            }
            Some(connection) => CloseReason::Forbidden.close(&connection),
            None => tracing::debug!(%address, "the handshake of a tunnelled client failed"),
        }
    }

    async fn serve(&self, dispatcher: &Arc<Dispatcher>, connection: &quinn::Connection, address: SocketAddr) {
        let (alpn, leaf) = tls::handshake_info(connection);
        let (Some(alpn), Ok(leaf)) = (alpn, leaf) else {
            return CloseReason::Forbidden.close(connection);
        };
        let wall = self.clock.wall();
        let admitted = admit(alpn, leaf.as_ref(), &self.tls_state.load().identity, &*dispatcher.members, wall);
        let admitted = match admitted {
            Ok(admitted) => admitted,
            Err(close) => {
                let subject = leaf.as_ref().map(|leaf| &leaf.subject);
                tracing::debug!(%address, %alpn, ?subject, because = close.reason(), "rejected connection");
                return dispatcher.reject(connection, close, leaf.as_ref(), wall);
            }
        };
        let role = leaf.as_ref().map(|leaf| leaf.role).unwrap_or_default();
        let link = if role == NodeRole::Worker { LinkClass::OnDemand } else { self.config.link };
        if alpn != Alpn::Bearer {
            transport_config::raise_limits(connection, alpn, link);
        }
        match admitted {
            ConnectionRole::Peer(node) => dispatcher.peers.on_accepted(connection.clone(), node, alpn).await,
            ConnectionRole::Join(node) => match &dispatcher.acceptor {
                Some(acceptor) => acceptor.serve(connection, node, address).await,
                None => CloseReason::Forbidden.close(connection),
            },
            ConnectionRole::Serve(subject) => {
                let handler = match alpn {
                    Alpn::Doq => dispatcher.handlers.doq.as_ref(),
                    _ => Some(&dispatcher.handlers.client),
                };
                let Some(handler) = handler else { return CloseReason::Forbidden.close(connection) };
                let is_tunnel = alpn == Alpn::Bearer && self.tls_state.load().identity.role != NodeRole::Member;
                let client = match alpn {
                    Alpn::Bearer if !is_tunnel => Some(dispatcher.clients.admit_bearer(address.ip())),
                    _ => dispatcher.clients.admit(subject.as_ref(), address.ip()),
                };
                let Some(client) = client else { return CloseReason::Busy.close(connection) };
                let token_user = Arc::new(SetOnce::<String>::new());
                let evicted = dispatcher.clients.hold_until_evicted(client, &token_user);
                let caller = Caller { subject, role, address, alpn };
                let retired = async {
                    match caller.node() {
                        // DNS is open to everyone, and so also to a removed node.
                        Some(node) if alpn == Alpn::Client => {
                            dispatcher.members.close_on_retirement(connection, node).await;
                        }
                        _ => std::future::pending::<()>().await,
                    }
                };
                tokio::select! {
                    () = retired => {}
                    () = close_on_expiry(connection, leaf.map(|leaf| leaf.not_after), &*self.clock) => {}
                    () = self.close_on_distrust(connection) => {}
                    () = evicted => CloseReason::Busy.close(connection),
                    () = bearer::serve_first_stream(connection, handler, &caller), if is_tunnel => {}
                    () = serve_streams(connection, handler, &caller, &token_user, dispatcher), if !is_tunnel => {}
                }
            }
        }
    }
}

/// Routes accepted connections to their handlers.
pub(crate) struct Dispatcher {
    pub(crate) members: Arc<AllowList>,
    pub(crate) epoch: Epoch,
    pub(crate) handlers: Handlers,
    pub(crate) acceptor: Option<Acceptor>,
    pub(crate) peers: Arc<dyn PeerConnections>,
    pub(crate) handshakes: ConnectionPool<IpAddr>,
    pub(crate) clients: ClientLimits,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
}

impl Dispatcher {
    /// Closes an unauthorised connection, with diagnostic details in the close reason.
    fn reject(&self, connection: &quinn::Connection, close: CloseReason, leaf: Option<&Leaf>, wall: Timestamp) {
        match (close, leaf) {
            (CloseReason::Expired, Some(leaf)) => {
                if let Subject::Node(node) = &leaf.subject
                    && self.members.is_member(*node)
                {
                    self.peers.on_certificate_expired(*node, leaf.not_after);
                }
                clock_skew::reject(connection, wall);
            }
            (CloseReason::NotMember, leaf) => {
                if let Some(Leaf { subject: Subject::Node(node), role, registered_at, .. }) = leaf
                    && *role != NodeRole::Worker
                {
                    self.members.record_rejected(*node, *registered_at);
                }
                // Recovery removes the other members, so after a recovery most non-members that
                // connect are members of an earlier epoch.
                match self.epoch == Epoch::default() {
                    true => self.members.reject(connection),
                    false => stale_epoch::reject(connection, self.epoch, self.members.revision()),
                }
            }
            _ => close.close(connection),
        }
    }
}

/// Receives accepted peer connections.
#[async_trait]
pub(crate) trait PeerConnections: Send + Sync {
    /// Exchanges hellos, then installs or closes the connection. Returns once that is decided.
    async fn on_accepted(&self, connection: quinn::Connection, node: NodeId, alpn: Alpn);

    /// Records that a member was rejected because its certificate expired at `since`.
    fn on_certificate_expired(&self, node: NodeId, since: Timestamp);
}

/// Dispatches each stream of a connection to `handler` until the connection closes.
async fn serve_streams(
    connection: &quinn::Connection,
    handler: &Arc<dyn Handler>,
    caller: &Caller,
    token_user: &Arc<SetOnce<String>>,
    dispatcher: &Dispatcher,
) {
    let in_use = TaskTracker::new();
    while let Ok(streams) = connection.accept_bi().await {
        let stream = Stream::new(connection, in_use.token(), streams).with_token_user(Arc::clone(token_user));
        serve_stream(handler, caller.clone(), stream, &dispatcher.tasks, &dispatcher.shutdown);
    }
}

/// Serves one stream in its own task.
pub(crate) fn serve_stream(
    handler: &Arc<dyn Handler>,
    caller: Caller,
    stream: Stream,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) {
    let (handler, shutdown) = (Arc::clone(handler), shutdown.clone());
    tasks.spawn(async move { shutdown.run_until_cancelled_owned(handler.stream(caller, stream)).await });
}

/// Closes the connection when the peer's certificate expires. Otherwise a connection could outlive
/// the certificate.
pub(crate) async fn close_on_expiry(connection: &quinn::Connection, not_after: Option<Timestamp>, clock: &dyn Clock) {
    let Some(not_after) = not_after else { return std::future::pending().await };
    wait_for_expiry(not_after, clock).await;
    clock_skew::reject(connection, clock.wall());
}

/// Waits until a certificate expires.
pub(crate) async fn wait_for_expiry(not_after: Timestamp, clock: &dyn Clock) {
    loop {
        let left = not_after.as_second().saturating_sub(clock.wall().as_second());
        match u64::try_from(left) {
            // The wall clock may jump and timers have a maximum duration, so check at least once a
            // day.
            Ok(left) if left > 0 => sleep(Duration::from_secs(left.min(86_400))).await,
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests;
