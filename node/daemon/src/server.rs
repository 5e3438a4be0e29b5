//! Stream server: reads the header of an incoming stream and dispatches it to the matching service.
//!
//! A handler is cancelled as soon as its caller disconnects. An idle watch would otherwise never
//! notice.
//!
//! Invariant: a malformed or unauthorized stream gets one error response, if its caller can read
//! one, and is closed. It never affects another stream.

pub(crate) mod api_service;
mod bearer;
pub mod delegated;
pub(crate) mod fenced;
pub(crate) mod gateway;
pub(crate) mod https;
pub(crate) mod limited_api;
pub(crate) mod memory_limit;
mod peer_access;
pub(crate) mod pod_streams;
pub(crate) mod quic;
pub(crate) mod request_limits;
pub(crate) mod unix_socket;
pub(crate) mod worker_certificates;
mod worker_requests;
pub mod worker_services;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, future::BoxFuture};
use quorate_agent::TokenSource;
use quorate_apiserver::{Api, Caller, Credential, Tenant};
use quorate_distribution::ImageService;
use quorate_leader::heartbeats::NodeHeartbeats;
use quorate_membership::registration;
use quorate_mesh::Subject;
use quorate_metrics::reports::NodeReports;
use quorate_network::proxy::Proxy;
use quorate_operations::{VolumeHost, calls::service::CallService, standby::Leases, transfer};
use quorate_peer::{self as peer, ConnectionClass, LinkError, PeerTransport, Reader, StreamHeader, Writer};
use quorate_proto::{
    clock::{Clock, ClockReading},
    codec::cap,
    error::{ApiError, chain},
    ids::NodeId,
    rpc::{Request, Response, cluster::NodeRole},
};
use quorate_raft::Store;
use quorate_routing::network_settings::NetworkSettings;
use quorate_self_test::SelfTest;
use quorate_state::{faults::NodeFaults, snapshots::Snapshots};
use quorate_upgrade::service::UpgradeService;
use quorate_worker_sync::hub::WorkerHub;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{OnceCell, SetOnce},
};

use self::{
    gateway::TunnelServer,
    pod_streams::PodStreams,
    request_limits::{RequestPermits, WatchLimiter},
};
use crate::{
    backend::{kv::frame_cache::FrameCache, objects::RaftObjectStore},
    local::endpoint_drain::{self, RouteProgress},
    peer::raft_transport,
};

/// Limits on reading the request of a client whose credential or share is refused.
const MAX_DISCARDED_BYTES: u64 = 4 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// The source of a client that is passed through by a node without a recorded address.
const UNKNOWN_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The services that handle incoming streams.
#[derive(Clone)]
pub struct Services {
    /// Handles API requests.
    pub api: Api,
    /// Handles Raft messages.
    pub store: Store,
    /// Serves peer address lookups.
    pub(crate) links: Arc<dyn PeerTransport>,
    /// Handles streaming connections to pods.
    pub(crate) pods: PodStreams,
    /// Handles tunnelled connections. `None` on a simulated node.
    pub proxy: Option<Proxy>,
    /// Resolves node IDs to names.
    pub snapshots: Snapshots,
    /// The revision that this node's routes have reached.
    pub(crate) route_progress: RouteProgress,
    /// Serves local images to peers.
    pub(crate) images: ImageService,
    /// Serves the packages and the state of an upgrade to peers.
    pub(crate) upgrades: UpgradeService,
    /// Serves this node's metrics to peers.
    pub(crate) reports: NodeReports,
    /// Serves self-test requests from `quorate doctor` and from other nodes.
    pub(crate) self_test: SelfTest,
    /// This node's faults.
    pub(crate) faults: NodeFaults,
    /// Node heartbeats.
    pub(crate) heartbeats: Arc<NodeHeartbeats>,
    /// The store's objects.
    pub(crate) objects: RaftObjectStore,
    /// The workers that are subscribed to this node.
    pub(crate) workers: WorkerHub,
    /// Signs the tokens of workers' pods.
    pub(crate) tokens: Arc<dyn TokenSource>,
    /// Answers workers' calls about volume operations. `None` on a witness, which has no credentials.
    pub(crate) volume_calls: Option<CallService>,
    /// Serves the volumes that move away from this node, once its agent has started.
    pub(crate) volume_host: Arc<OnceCell<VolumeHost>>,
    /// Grants the leases for the standby copies on this node, once its agent has started.
    pub(crate) leases: Arc<OnceCell<Leases>>,
    /// Serves the clients that other nodes pass through, once the daemon has set it.
    pub(crate) tunnels: Arc<SetOnce<TunnelServer>>,
    /// Time source for heartbeats.
    pub(crate) clock: Arc<dyn Clock>,
    /// Enforces the watch limit of each QUIC connection.
    pub(crate) watch_limiter: WatchLimiter,
    /// Cache of encoded watch events.
    pub(crate) frames: FrameCache,
}

impl Services {
    fn name_of(&self, node: NodeId) -> Option<String> {
        registration::name_of(&self.snapshots.borrow(), node)
    }

    /// Serves a stream opened by another node, whose certificate states the role `certified`.
    /// `cancelled` completes when that node no longer wants a response, even if it still has data to
    /// send.
    ///
    /// # Errors
    /// Fails if the stream breaks or its header is invalid.
    pub fn serve_peer(
        &self,
        caller: (NodeId, NodeRole),
        class: ConnectionClass,
        writer: Writer,
        reader: Reader,
        cancelled: BoxFuture<'static, ()>,
    ) -> BoxFuture<'_, Result<(), LinkError>> {
        Box::pin(self.dispatch_stream(caller, class, writer, reader, cancelled))
    }

    async fn dispatch_stream(
        &self,
        (from, certified): (NodeId, NodeRole),
        class: ConnectionClass,
        mut writer: Writer,
        mut reader: Reader,
        cancelled: BoxFuture<'static, ()>,
    ) -> Result<(), LinkError> {
        let header = peer::receive::<StreamHeader>(&mut reader, cap::CONTROL).await?;
        let role = self.role_of(from, certified);
        if !peer_access::may_open(role, header) {
            tracing::debug!(%from, %role, ?header, "rejected a stream that the node's role does not allow");
            return Ok(());
        }
        // Any peer stream counts as a heartbeat. Record it first, so that a following Ready report
        // is not rejected for a missing heartbeat. Address lookups do not count: their sender has
        // no leader and does not act on committed state, so its pods should be rescheduled soon.
        // A node asks for the time and tests itself in that state too.
        if class == ConnectionClass::Peer
            && !matches!(header, StreamHeader::AddressLookup | StreamHeader::Clock | StreamHeader::SelfTest)
        {
            self.heartbeats.record_by_id(&self.snapshots.borrow(), from, self.clock.now());
        }
        match (class, header) {
            (ConnectionClass::Peer, StreamHeader::RaftCall) => {
                let request = peer::receive_bytes(&mut reader, cap::APPEND).await?;
                let response = self.store.handle_rpc(from, request).await;
                peer::send_bytes(&mut writer, &response, cap::APPEND).await?;
                writer.shutdown().await.map_err(LinkError::Broken)
            }
            (ConnectionClass::Peer, StreamHeader::RaftPipe) => {
                self.store.accept(from, raft_transport::pipe(writer, reader)).await;
                Ok(())
            }
            (_, StreamHeader::ApiRequest) => {
                until_cancelled(self.serve_node_request((from, certified), writer, reader), cancelled).await
            }
            (ConnectionClass::Peer, StreamHeader::WorkerSync) => {
                Box::pin(self.serve_subscription(from, writer, reader)).await
            }
            (ConnectionClass::Peer, StreamHeader::PodToken) => {
                Box::pin(self.serve_pod_token(from, writer, reader)).await
            }
            (ConnectionClass::Peer, StreamHeader::VolumeCall) => match &self.volume_calls {
                Some(calls) => calls.serve_peer(from, writer, reader).await,
                None => Ok(()),
            },
            (ConnectionClass::Data, StreamHeader::VolumeTransfer | StreamHeader::Standby) => {
                serve_transfer(&self.volume_host, header, from, writer, reader).await
            }
            (ConnectionClass::Peer, StreamHeader::Lease) => match self.leases.get() {
                Some(leases) => leases.serve(from, writer, reader).await,
                None => Ok(()),
            },
            (ConnectionClass::Peer, StreamHeader::WorkerHeartbeats) => {
                self.record_worker_heartbeats(&peer::receive::<Vec<NodeId>>(&mut reader, cap::API).await?);
                respond(writer, &()).await
            }
            (ConnectionClass::Data, StreamHeader::QuicClient | StreamHeader::HttpsClient) => {
                let via = self.snapshots.borrow().node_by_id(from).map(|node| registration::addresses(&node.object));
                // A node whose addresses were all refused still passes clients through.
                let via = via.map(|via| via.first().copied().unwrap_or(UNKNOWN_ADDRESS));
                if let Some((tunnels, via)) = self.tunnels.get().zip(via) {
                    Box::pin(tunnels.serve(header, via, writer, reader)).await;
                }
                Ok(())
            }
            (ConnectionClass::Data, StreamHeader::KubeletClient) => {
                if let Some(tunnels) = self.tunnels.get() {
                    Box::pin(tunnels.serve_kubelet(from, &self.snapshots, writer, reader)).await;
                }
                Ok(())
            }
            (ConnectionClass::Peer, StreamHeader::Withdrawal) => {
                endpoint_drain::serve(&self.route_progress, &mut writer, &mut reader).await?;
                writer.shutdown().await.map_err(LinkError::Broken)
            }
            (ConnectionClass::Peer, StreamHeader::AddressLookup) => {
                let sought = peer::receive::<Vec<NodeId>>(&mut reader, cap::API).await?;
                respond(writer, &self.links.peer_addresses(&sought)).await
            }
            (ConnectionClass::Peer, StreamHeader::Clock) => respond(writer, &ClockReading::take(&*self.clock)).await,
            (ConnectionClass::Peer, StreamHeader::SelfTest) => {
                let request = peer::receive(&mut reader, cap::CONTROL).await?;
                let settings = NetworkSettings::read(&self.snapshots.borrow());
                respond(writer, &Box::pin(self.self_test.serve_peer(from, request, &*self.links, &settings)).await)
                    .await
            }
            (ConnectionClass::Data, StreamHeader::Tunnel) => {
                let caller = self.name_of(from).unwrap_or_else(|| from.to_string());
                if let Some(proxy) = &self.proxy
                    && let Err(error) = proxy.accept(&caller, writer, reader).await
                {
                    tracing::debug!(error = %chain(&error), "tunnelled connection failed");
                }
                Ok(())
            }
            (ConnectionClass::Data, StreamHeader::Image) => self.images.serve_peer(from, writer, reader).await,
            (ConnectionClass::Data, StreamHeader::Report) => Box::pin(self.reports.serve_peer(writer, reader)).await,
            (ConnectionClass::Data, StreamHeader::Upgrade) => {
                self.upgrades.serve_peer(from, role == NodeRole::Member, writer, reader).await
            }
            (class, header) => {
                tracing::warn!(%from, %class, ?header, "rejected a stream on the wrong connection class");
                Ok(())
            }
        }
    }

    /// Returns the role by which a node is authorized: the lesser of those in its certificate and in
    /// its Node. A demoted node stays a member for as long as it is in the Raft group. A node without
    /// a Node is connected only because Raft may need it, so it has the rights of a witness.
    fn role_of(&self, node: NodeId, certified: NodeRole) -> NodeRole {
        let recorded =
            self.snapshots.borrow().node_by_id(node).map(|node| quorate_objects::node_role::role(&node.object));
        let in_group = || self.store.status().borrow().members.iter().any(|member| member.id == node);
        match (certified, recorded) {
            (NodeRole::Member, Some(NodeRole::Worker)) if in_group() => NodeRole::Member,
            (NodeRole::Member, Some(recorded)) => recorded,
            (NodeRole::Member, None) => NodeRole::Witness,
            (certified, _) => certified,
        }
    }

    /// Serves a stream that carries one request of another node.
    pub(crate) async fn serve_node_request(
        &self,
        (id, certified): (NodeId, NodeRole),
        writer: Writer,
        reader: Reader,
    ) -> Result<(), LinkError> {
        self.serve_as(
            Caller::Node { id, name: self.name_of(id) },
            Some(self.role_of(id, certified)),
            None,
            writer,
            reader,
        )
        .await
    }

    /// Serves a stream that carries one request, plus the frames that follow a pod `Connect`
    /// request. `connection` is the client's remote address.
    ///
    /// # Errors
    /// Fails if the stream breaks.
    pub fn serve_request(
        &self,
        caller: Caller,
        connection: Option<SocketAddr>,
        writer: Writer,
        reader: Reader,
    ) -> BoxFuture<'_, Result<(), LinkError>> {
        Box::pin(self.serve_as(caller, None, connection, writer, reader))
    }

    async fn serve_as(
        &self,
        caller: Caller,
        role: Option<NodeRole>,
        connection: Option<SocketAddr>,
        mut writer: Writer,
        mut reader: Reader,
    ) -> Result<(), LinkError> {
        // Its state is frozen, and the client must move on to a node that has a leader.
        if let Some(error) = fenced::check(&self.store) {
            return Box::pin(reject(writer, reader, error)).await;
        }
        let budgets = self.api.access().budgets().for_tenant(Tenant::from_caller(&caller));
        let counted = match RequestPermits::acquire(&budgets) {
            Ok(counted) => counted,
            Err(exceeded) => return Box::pin(reject(writer, reader, exceeded.into())).await,
        };
        let (request, mut permit) = match memory_limit::receive(&mut reader, &budgets).await? {
            Ok(received) => received,
            Err(error) => return send_error(writer, error).await,
        };
        if let Some(Err(error)) = role.map(|role| peer_access::check_request(role, &request)) {
            return send_error(writer, error).await;
        }
        if let Request::Connect(connect) = request {
            // From here on, the request counts as a stream.
            drop((permit, counted));
            // Box this future so that it does not enlarge the future of every other request.
            return Box::pin(self.pods.serve(&caller, connect, writer, reader)).await;
        }
        if request == Request::SelfTest && caller == Caller::local(unix_socket::ROOT_USER) {
            return respond(writer, &Box::pin(self.self_test.run_once()).await.unwrap_or_else(Response::Error)).await;
        }
        let counted = match counted.classify(&request, connection, &self.watch_limiter) {
            Ok(counted) => counted,
            Err(error) => return send_error(writer, error).await,
        };
        let is_mutating = request.is_mutating();
        let mut responses = self.api.handle(caller, request);
        let (mut listening, mut byte) = (true, [0; 1]);
        loop {
            let response = tokio::select! {
                biased;
                // The caller sends nothing after its request. EOF is normal, and a reset cancels
                // the request. EOF almost always arrives before the response, so poll for it first,
                // before waiting for the response.
                read = reader.read(&mut byte), if listening => match read {
                    Ok(0) => { listening = false; continue }
                    _ => return Ok(()),
                },
                response = responses.next() => response,
            };
            match response {
                Some(response) => {
                    // A streaming handler no longer needs the request after its first response.
                    drop(permit.take());
                    let response = peer_access::redact(role, response);
                    let frame = self.frames.encode(&response).map_err(LinkError::Malformed)?;
                    drop(response);
                    let _unread = match counted.count_frame(&frame) {
                        Ok(unread) => unread,
                        Err(exceeded) => {
                            // Sending the error can block too, so free the memory first.
                            drop((frame, responses));
                            return send_error(writer, request_limits::response_dropped(exceeded, is_mutating)).await;
                        }
                    };
                    peer::send_frame(&mut writer, &frame).await?;
                }
                None => return writer.shutdown().await.map_err(LinkError::Broken),
            }
        }
    }
}

/// Serves the copy of a moving volume, or a standby's primary. A node that is still starting closes the stream, and the
/// other node tries again.
async fn serve_transfer(
    host: &OnceCell<VolumeHost>,
    header: StreamHeader,
    from: NodeId,
    writer: Writer,
    reader: Reader,
) -> Result<(), LinkError> {
    match host.get() {
        Some(host) if header == StreamHeader::Standby => {
            quorate_operations::standby::serve(host, from, writer, reader).await
        }
        Some(host) => transfer::serve(host, from, writer, reader).await,
        None => Ok(()),
    }
}

/// Returns the user credential that a client certificate represents.
fn credential(subject: Subject) -> Credential {
    match subject {
        Subject::User(name) => Credential::Administrator(name),
        Subject::Registered { name, id } => Credential::Registered { name, id },
        Subject::Node(_) => Credential::Anonymous,
    }
}

/// Responds with an error without decoding the request. The request is discarded concurrently,
/// because a client that cannot finish sending reports a broken connection instead of the error.
async fn reject(writer: Writer, reader: Reader, error: ApiError) -> Result<(), LinkError> {
    let (mut request, mut sink) = (reader.take(MAX_DISCARDED_BYTES), tokio::io::sink());
    let discard = tokio::time::timeout(DISCARD_TIMEOUT, tokio::io::copy(&mut request, &mut sink));
    tokio::join!(send_error(writer, error), discard).0
}

/// Sends an error response and finishes the stream.
async fn send_error(writer: Writer, error: ApiError) -> Result<(), LinkError> {
    respond(writer, &Response::Error(error)).await
}

/// Sends the only response and finishes the stream.
async fn respond<T: serde::Serialize + Sync>(mut writer: Writer, response: &T) -> Result<(), LinkError> {
    peer::send(&mut writer, response, cap::API).await?;
    writer.shutdown().await.map_err(LinkError::Broken)
}

/// Runs `served` until it completes or the caller cancels.
///
/// # Errors
/// Fails if the stream breaks.
pub(crate) async fn until_cancelled(
    served: impl Future<Output = Result<(), LinkError>>,
    cancelled: impl Future<Output = ()>,
) -> Result<(), LinkError> {
    tokio::select! {
        served = served => served,
        () = cancelled => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
