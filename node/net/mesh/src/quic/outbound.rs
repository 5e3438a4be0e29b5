//! Standalone outbound connections, for joining nodes and clients that know addresses but no node
//! IDs.
//!
//! Each connection has its own socket of the address's family, so an unusable address does not
//! affect the next attempt.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, TokioRuntime};
use quorate_proto::{clock::Clock, ids::NodeId, rpc::cluster::NodeRole};
use rustls::CertificateError;
use tokio::{net::lookup_host, time::timeout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::{
    alpn::Alpn,
    close_reason::CloseReason,
    error::FailedAttempt,
    pki::{
        certificate::{ANY_NODE, Leaf, Subject},
        identity::Credentials,
    },
    quic::{
        bind,
        dial_error::{DialError, lacks_protocol},
        stream_socket::{RELAYED, StreamSocket},
        transport_config::{self, HANDSHAKE_TIMEOUT, LinkClass},
        udp_socket::QuicUdpSocket,
    },
    tls::{self, AnyNodeVerifier},
};

/// Maximum number of addresses to dial for one host name.
const MAX_RESOLVED: usize = 4;
/// Time to wait for the peer to receive the close. After that, the peer relies on its idle timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// A connection together with the endpoint that drives it.
#[derive(Debug)]
pub(crate) struct Outbound {
    endpoint: Endpoint,
    pub(crate) connection: quinn::Connection,
    /// The server's role.
    pub(crate) role: NodeRole,
    /// The connection that carries this one, and the task that moves the datagrams.
    carrier: Option<(Box<Self>, AbortOnDropHandle<()>)>,
}

/// Resolves `host:port` to socket addresses.
pub(crate) async fn resolve(host: &str) -> Result<Vec<SocketAddr>, FailedAttempt> {
    match lookup_host(host).await {
        Ok(addresses) => Ok(addresses.take(MAX_RESOLVED).collect()),
        Err(error) => Err(FailedAttempt {
            address: host.to_owned(),
            because: format!("failed to resolve the host name ({error})"),
        }),
    }
}

/// Returns the ID of the node at `address`, if it belongs to the cluster of `credentials`.
pub(crate) async fn identify(
    address: SocketAddr,
    credentials: &Credentials,
    clock: &Arc<dyn Clock>,
) -> Result<NodeId, DialError> {
    let introducer = AnyNodeVerifier::for_any_role(&credentials.authorities).map_err(DialError::Authorities)?;
    let outbound = Outbound::dial(address, Alpn::Client, Some(credentials), &introducer, clock).await?;
    let (_, leaf) = tls::handshake_info(&outbound.connection);
    outbound.close().await;
    match leaf {
        Ok(Some(Leaf { subject: Subject::Node(node), .. })) => Ok(node),
        _ => Err(DialError::NotNode),
    }
}

impl Outbound {
    /// Dials one address and verifies that the server is a node of the cluster that `introducer`
    /// trusts. Requires a tokio runtime.
    pub(crate) async fn dial(
        address: SocketAddr,
        alpn: Alpn,
        credentials: Option<&Credentials>,
        introducer: &Arc<AnyNodeVerifier>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, DialError> {
        let any: SocketAddr = if address.is_ipv4() { ([0_u8; 4], 0).into() } else { ([0_u16; 8], 0).into() };
        let socket = bind::bind(any)?;
        let socket = QuicUdpSocket::new(socket)?;
        Self::dial_on(socket, address, alpn, credentials, introducer, clock).await
    }

    /// Opens a client connection to a member inside a stream of this one, whose server is a worker or
    /// a witness. That node sees only ciphertext, because `members` does not accept its certificate.
    pub(crate) async fn tunnel(
        self,
        alpn: Alpn,
        credentials: Option<&Credentials>,
        members: &Arc<AnyNodeVerifier>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, DialError> {
        let streams = self.connection.open_bi().await?;
        let (socket, pump) = StreamSocket::new(streams);
        let mut pump = Box::pin(pump);
        let dial = Box::pin(Self::dial_on(socket, RELAYED, alpn, credentials, members, clock));
        let inner = tokio::select! {
            inner = dial => inner?,
            _ = &mut pump => {
                return Err(match self.connection.close_reason() {
                    Some(reason) => DialError::Closed(reason),
                    None => DialError::TunnelEnded(self.role),
                });
            }
        };
        let connection = inner.connection.clone();
        let pump = AbortOnDropHandle::new(TaskTracker::new().spawn(async move {
            if let Err(error) = pump.await {
                tracing::debug!(%error, "the tunnel to the member ended");
            }
            CloseReason::Stopping.close(&connection);
        }));
        Ok(Self { carrier: Some((Box::new(self), pump)), ..inner })
    }

    async fn dial_on(
        socket: Arc<dyn AsyncUdpSocket>,
        address: SocketAddr,
        alpn: Alpn,
        credentials: Option<&Credentials>,
        introducer: &Arc<AnyNodeVerifier>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, DialError> {
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new_with_abstract_socket(EndpointConfig::default(), None, socket, runtime)?;
        let verifier = Arc::<AnyNodeVerifier>::clone(introducer);
        let client = tls::client(credentials, verifier, alpn, Arc::clone(clock))?;
        let mut client = quinn::ClientConfig::new(Arc::new(client));
        client.transport_config(transport_config::outbound(alpn, LinkClass::Wan, true));
        let connecting = endpoint.connect_with(client, address, ANY_NODE)?;
        let connection = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => {
                return Err(match introducer.last_error() {
                    Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                        DialError::UnknownIssuer
                    }
                    Some(rustls::Error::InvalidCertificate(
                        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
                    )) => DialError::NotMember,
                    Some(error) => DialError::CertificateValidity(error),
                    // Only members offer the join protocol, so other nodes refuse before they send a certificate.
                    None if alpn == Alpn::Join && lacks_protocol(&error) => DialError::NotMember,
                    None => DialError::Closed(error),
                });
            }
            Err(_) => return Err(DialError::NoResponse),
        };
        match tls::handshake_info(&connection) {
            (_, Ok(Some(leaf))) if matches!(leaf.subject, Subject::Node(_)) => {
                Ok(Self { endpoint, connection, role: leaf.role, carrier: None })
            }
            _ => {
                CloseReason::Forbidden.close(&connection);
                Err(DialError::NotNode)
            }
        }
    }

    /// Closes the connection and waits briefly for the peer to receive the close.
    pub(crate) async fn close(self) {
        // The end of the tunnel also ends the connection inside it.
        let outermost = self.carrier.as_ref().map_or(&self, |(carrier, _)| carrier);
        CloseReason::Done.close(&outermost.connection);
        timeout(CLOSE_TIMEOUT, outermost.endpoint.wait_idle()).await.unwrap_or_default();
    }
}
