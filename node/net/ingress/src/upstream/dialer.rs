//! The addresses of endpoints, and TCP and TLS connects to them.

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use quorate_http::proxy_environment::{ProxyEnvironment, Target};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::clock::Clock;
use quorate_routing::{addresses::is_in_cluster, ingress::BackendProtocol};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;

use crate::{
    external::ExternalHost,
    tls::{Io, Tls},
};

/// The address of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    /// A pod that the Service selects.
    Pod(SocketAddr),
    External(ExternalHost),
    /// The host of an `auth-url`. Unlike the traffic of a Service, its requests use the machine's proxy.
    AuthHost(ExternalHost),
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pod(address) => write!(formatter, "{address}"),
            Self::External(host) | Self::AuthHost(host) => write!(formatter, "{}:{}", host.name, host.port),
        }
    }
}

/// The dependencies of backend connections.
pub(crate) struct Dialer {
    pub tls: Arc<dyn Tls>,
    pub clock: Arc<dyn Clock>,
    pub tasks: TaskTracker,
    /// The latest state, against which external hosts are checked.
    pub snapshot: ArcSwap<Snapshot>,
    /// The setting `ingress-upstream-keepalive-timeout`.
    pub keep_alive_seconds: std::sync::atomic::AtomicU8,
}

impl Dialer {
    /// Opens a stream to an endpoint, with TLS if the protocol has it. The certificate is verified only
    /// if there is a `verified_name`.
    pub(super) async fn open(
        &self,
        address: &Address,
        protocol: BackendProtocol,
        verified_name: Option<&str>,
    ) -> io::Result<Box<dyn Io>> {
        let (stream, server_name) = match address {
            Address::Pod(address) => (TcpStream::connect(address).await?, address.ip().to_string()),
            Address::External(host) => {
                let snapshot = self.snapshot.load_full();
                let addresses = host.resolve(&snapshot).await?;
                (TcpStream::connect(addresses.as_slice()).await?, host.name.clone())
            }
            Address::AuthHost(host) => {
                let snapshot = self.snapshot.load_full();
                let allowed = host.resolve(&snapshot).await?;
                let target = Target { host: &host.name, port: host.port, is_tls: protocol.tls };
                let is_in_cluster = |address| is_in_cluster(address, &snapshot);
                let stream = ProxyEnvironment::from_process().connect_checked(target, &allowed, &is_in_cluster).await?;
                (stream, host.name.clone())
            }
        };
        configure_socket(&SockRef::from(&stream))?;
        match verified_name {
            _ if !protocol.tls => Ok(Box::new(stream)),
            Some(name) => self.tls.connect_verified(stream, name).await,
            None => self.tls.connect(stream, &server_name, protocol.http2).await,
        }
    }
}

/// Disables Nagle's algorithm, and makes the kernel close a connection whose peer has vanished.
pub(crate) fn configure_socket(socket: &socket2::Socket) -> io::Result<()> {
    const INTERVAL: Duration = Duration::from_secs(15);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(INTERVAL).with_interval(INTERVAL).with_retries(3))
}
