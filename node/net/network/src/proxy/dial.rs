//! Backend dialling: tries a service port's endpoints until one accepts, or connects to a pod by
//! its IP.
//!
//! Invariant: another endpoint is tried only while no client data has been sent.

use std::{
    io,
    net::{SocketAddr, SocketAddrV4},
    sync::Arc,
};

use quorate_objects::ports::Protocol;
use quorate_proto::random::Random;
use quorate_routing::{endpoints::PodPort, network_policy::Connection};
use socket2::SockRef;
use thiserror::Error;
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpSocket, TcpStream, UdpSocket},
    sync::watch,
    time::timeout,
};

use crate::{
    proxy::{
        balancer::{
            active_connections::{ActiveConnections, ConnectionGuard},
            address, pick, pick_by_client_ip,
        },
        config::Config,
        copy::configure_socket,
        pod_table::PodAddresses,
        published_table::PublishedTable,
        tunnel::{
            Receiver, Sender, Tunnel, TunnelError,
            header::{self, Flow, Header, HeaderError, TunnelStatus},
        },
    },
    ruleset::IPV6_CLIENT_MARK,
    service_table::ListenAddr,
};

/// Failure to connect to a pod.
#[derive(Debug, Error)]
pub enum DialError {
    /// The service has no ready endpoint that has not been tried.
    #[error("no ready endpoints for {0}")]
    NoReadyEndpoints(ListenAddr),
    /// The address is not in the pod CIDR of any other node.
    #[error("{0} is not in the pod CIDR of any other node")]
    UnknownPodIp(SocketAddrV4),
    /// A network policy or `loadBalancerSourceRanges` forbids the connection.
    #[error("{client} may not connect to {target}")]
    Forbidden {
        /// The client.
        client: SocketAddr,
        /// The pod or the service port.
        target: SocketAddr,
    },
    /// The pod could not be dialled.
    #[error("failed to connect to the pod at {endpoint}")]
    Pod {
        /// The pod's address.
        endpoint: SocketAddrV4,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The pod's node could not be reached.
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
    /// The tunnel to the pod's node failed.
    #[error("tunnel to node {node} failed")]
    Stream {
        /// The node.
        node: String,
        /// The underlying error.
        #[source]
        source: HeaderError,
    },
    /// The pod's node rejected the request.
    #[error("node {node} failed to connect to the pod at {endpoint}: {status}")]
    Refused {
        /// The node.
        node: String,
        /// The pod's address.
        endpoint: SocketAddrV4,
        /// The status that the node returned.
        status: TunnelStatus,
    },
    /// The dial timed out.
    #[error("connecting to the pod at {endpoint} on node {node} timed out after {} ms", limit.as_millis())]
    Timeout {
        /// The node.
        node: String,
        /// The pod's address.
        endpoint: SocketAddrV4,
        /// [`Limits::dial`](crate::Limits::dial), doubled for pods of other nodes.
        limit: std::time::Duration,
    },
}

/// An established connection to a pod.
pub(crate) enum Backend {
    /// A pod of this node, TCP.
    Tcp(TcpStream),
    /// A pod of this node, UDP.
    Udp(UdpSocket),
    /// A pod of another node, through a stream to it.
    Stream(Sender, Receiver),
}

/// A connection to a pod, counted among its endpoint's active connections.
pub(crate) struct BackendConnection {
    pub(crate) far: Backend,
    pub(crate) endpoint: SocketAddrV4,
    pub(crate) _load: ConnectionGuard,
}

/// Connects clients to pods.
pub(crate) struct Dialler {
    pub(crate) config: Arc<Config>,
    pub(crate) tunnel: Arc<dyn Tunnel>,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) table: watch::Receiver<Arc<PublishedTable>>,
    pub(crate) pods: watch::Receiver<Arc<PodAddresses>>,
    pub(crate) active: ActiveConnections,
}

impl Dialler {
    /// Connects to an endpoint of the service port at `listen`.
    pub(crate) async fn connect(&self, listen: ListenAddr, source: SocketAddr) -> Result<BackendConnection, DialError> {
        let mut tried = Vec::new();
        let mut failed = DialError::NoReadyEndpoints(listen);
        while tried.len() < self.config.limits.attempts {
            // Read the table on every attempt, because it may have changed during a dial that took
            // seconds.
            let (port, dial) = {
                let table = self.table.borrow();
                (table.ports.get(&listen).cloned(), table.dials.token())
            };
            let Some(port) = port else { break };
            if !port.admits(source.ip()) {
                return Err(DialError::Forbidden { client: source, target: listen.address });
            }
            let random = self.random.number();
            let target = if port.affinity.is_some() {
                pick_by_client_ip(&port.endpoints, &tried, source.ip())
            } else {
                pick(
                    &port.endpoints,
                    &self.config.services.node,
                    &tried,
                    |endpoint| self.active.count(endpoint),
                    random,
                )
            };
            let Some(target) = target else { break };
            let endpoint = address(target);
            let flow = Flow {
                id: random,
                source,
                namespace: port.namespace.clone(),
                service: port.name.clone(),
                port: port.port,
                endpoint,
            };
            let load = self.active.add(endpoint);
            match self.dial(listen, target, flow).await {
                Ok(far) => return Ok(BackendConnection { far, endpoint, _load: load }),
                Err(error) => {
                    drop(dial);
                    let (namespace, service) = (&port.namespace, &port.name);
                    tracing::debug!(%namespace, %service, %endpoint, error = &error as &dyn std::error::Error, "trying another endpoint");
                    failed = error;
                    tried.push(endpoint);
                }
            }
        }
        Err(failed)
    }

    /// Connects to a remote pod by its IP, on any port. Local pods are reached without the proxy.
    pub(crate) async fn connect_pod(
        &self,
        endpoint: SocketAddrV4,
        source: SocketAddr,
    ) -> Result<BackendConnection, DialError> {
        let node = self.pods.borrow().node_of(*endpoint.ip()).map(str::to_owned);
        let node = node.filter(|node| *node != self.config.services.node).ok_or(DialError::UnknownPodIp(endpoint))?;
        self.check_policies(source, endpoint, connection(source, Protocol::Tcp, endpoint))?;
        let (id, port) = (self.random.number(), endpoint.port());
        let flow = Flow { id, source, namespace: String::new(), service: String::new(), port, endpoint };
        let load = self.active.add(endpoint);
        let far = self.dial_node(&node, endpoint, &Header::Direct(flow)).await?;
        Ok(BackendConnection { far, endpoint, _load: load })
    }

    fn check_policies(
        &self,
        client: SocketAddr,
        target: SocketAddrV4,
        connection: Connection,
    ) -> Result<(), DialError> {
        let is_allowed = self.pods.borrow().allows(connection, &self.config);
        if is_allowed { Ok(()) } else { Err(DialError::Forbidden { client, target: target.into() }) }
    }

    async fn dial(&self, listen: ListenAddr, target: &PodPort, flow: Flow) -> Result<Backend, DialError> {
        let (protocol, endpoint) = (listen.protocol, flow.endpoint);
        let is_to_host_port = !self.config.services.is_service_address(listen.address.ip());
        let checked = Connection { is_to_host_port, ..connection(flow.source, protocol, endpoint) };
        self.check_policies(flow.source, endpoint, checked)?;
        let node = &target.endpoint.node;
        if node.is_empty() || *node == self.config.services.node {
            let limit = self.config.limits.dial;
            let deadline = |_| DialError::Timeout { node: node.clone(), endpoint, limit };
            let dialled = timeout(limit, dial_pod(protocol, endpoint, flow.source)).await.map_err(deadline)?;
            return dialled.map_err(|source| DialError::Pod { endpoint, source });
        }
        let header = match protocol {
            Protocol::Tcp => Header::Connection(flow),
            Protocol::Udp => Header::Session(flow),
            Protocol::Sctp => return Err(DialError::Pod { endpoint, source: io::ErrorKind::Unsupported.into() }),
        };
        self.dial_node(node, endpoint, &header).await
    }

    /// Requests another node to dial one of its pods.
    async fn dial_node(&self, node: &str, endpoint: SocketAddrV4, header: &Header) -> Result<Backend, DialError> {
        // The remote node applies `limits.dial` to its own dial, so allow twice that.
        let limit = 2 * self.config.limits.dial;
        let result = timeout(limit, self.open_tunnel(node, endpoint, header)).await;
        result.map_err(|_| DialError::Timeout { node: node.to_owned(), endpoint, limit })?
    }

    async fn open_tunnel(&self, node: &str, endpoint: SocketAddrV4, header: &Header) -> Result<Backend, DialError> {
        let stream_error = |source| DialError::Stream { node: node.to_owned(), source };
        let (mut send, mut receive) = self.tunnel.open(node).await?;
        header::write(&mut send, header).await.map_err(stream_error)?;
        let status = receive.read_u8().await.map_err(|source| stream_error(HeaderError::Io(source)))?;
        match TunnelStatus::from_byte(status) {
            TunnelStatus::Connected => Ok(Backend::Stream(send, receive)),
            status => Err(DialError::Refused { node: node.to_owned(), endpoint, status }),
        }
    }
}

/// Describes a connection to a pod for its network policies.
pub(crate) fn connection(client: SocketAddr, transport: Protocol, pod: SocketAddrV4) -> Connection {
    let destination = (*pod.ip()).into();
    Connection { source: client.ip(), destination, transport, port: pod.port(), is_to_host_port: false }
}

/// Connects to a pod on this node, on behalf of `client`.
pub(crate) async fn dial_pod(protocol: Protocol, endpoint: SocketAddrV4, client: SocketAddr) -> io::Result<Backend> {
    let client = client.ip().to_canonical();
    let needs_mark = client.is_ipv6() && !client.is_loopback();
    let mark = |socket: SockRef<'_>| if needs_mark { socket.set_mark(IPV6_CLIENT_MARK) } else { Ok(()) };
    match protocol {
        Protocol::Tcp => {
            let socket = TcpSocket::new_v4()?;
            mark(SockRef::from(&socket))?;
            let stream = socket.connect(endpoint.into()).await?;
            configure_socket(&stream)?;
            Ok(Backend::Tcp(stream))
        }
        Protocol::Udp => {
            let socket = UdpSocket::bind("0.0.0.0:0").await?;
            mark(SockRef::from(&socket))?;
            socket.connect(endpoint).await?;
            Ok(Backend::Udp(socket))
        }
        Protocol::Sctp => Err(io::ErrorKind::Unsupported.into()),
    }
}
