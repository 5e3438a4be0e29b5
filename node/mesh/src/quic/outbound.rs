//! Standalone outbound connections, for joining nodes and clients that know addresses but no node
//! IDs.
//!
//! Each connection has its own socket of the address's family, so an unusable address does not
//! affect the next attempt.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quinn::{Endpoint, EndpointConfig, TokioRuntime};
use quorate_proto::{clock::Clock, ids::NodeId};
use rustls::CertificateError;
use tokio::{net::lookup_host, time::timeout};

use crate::{
    alpn::Alpn,
    close_reason::CloseReason,
    error::{FailedAttempt, describe_close},
    pki::{
        certificate::{ANY_NODE, Leaf, Subject},
        identity::Credentials,
    },
    quic::{
        bind,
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
}

/// Failure to establish an outbound connection.
#[derive(Debug)]
pub(crate) enum DialError {
    /// The server's certificate was not issued by a trusted CA.
    OtherCluster(String),
    /// The server is a member, but its certificate is expired or not yet valid.
    CertificateValidity(String),
    /// The server did not respond or rejected the connection.
    Other(String),
}

impl DialError {
    pub(crate) fn reason(&self) -> &str {
        match self {
            Self::OtherCluster(because) | Self::CertificateValidity(because) | Self::Other(because) => because,
        }
    }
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
) -> Result<NodeId, String> {
    let introducer = AnyNodeVerifier::from_authorities(&credentials.authorities).map_err(|error| error.to_string())?;
    let dialled = Outbound::dial(address, Alpn::Client, Some(credentials), &introducer, clock).await;
    let outbound = dialled.map_err(|failure| failure.reason().to_owned())?;
    let (_, leaf) = tls::handshake_info(&outbound.connection);
    outbound.close().await;
    match leaf {
        Ok(Some(Leaf { subject: Subject::Node(node), .. })) => Ok(node),
        _ => Err("the server is not a cluster node".to_owned()),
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
        let other = |error: &dyn std::fmt::Display| DialError::Other(error.to_string());
        let any: SocketAddr = if address.is_ipv4() { ([0_u8; 4], 0).into() } else { ([0_u16; 8], 0).into() };
        let socket = bind::bind(any).map_err(|error| other(&error))?;
        let socket = QuicUdpSocket::new(socket).map_err(|error| other(&error))?;
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new_with_abstract_socket(EndpointConfig::default(), None, socket, runtime);
        let endpoint = endpoint.map_err(|error| other(&error))?;
        let verifier = Arc::<AnyNodeVerifier>::clone(introducer);
        let client = tls::client(credentials, verifier, alpn, Arc::clone(clock)).map_err(|error| other(&error))?;
        let mut client = quinn::ClientConfig::new(Arc::new(client));
        client.transport_config(transport_config::outbound(alpn, LinkClass::Wan, true));
        let connecting = endpoint.connect_with(client, address, ANY_NODE).map_err(|error| other(&error))?;
        let connection = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => {
                return Err(match introducer.last_error() {
                    Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                        DialError::OtherCluster("the server belongs to a different cluster".to_owned())
                    }
                    Some(error) => DialError::CertificateValidity(error.to_string()),
                    None => DialError::Other(describe_close(&error)),
                });
            }
            Err(_) => return Err(DialError::Other("no response".to_owned())),
        };
        match tls::handshake_info(&connection) {
            (_, Ok(Some(leaf))) if matches!(leaf.subject, Subject::Node(_)) => Ok(Self { endpoint, connection }),
            _ => {
                CloseReason::Forbidden.close(&connection);
                Err(DialError::OtherCluster("the server is not a cluster node".to_owned()))
            }
        }
    }

    /// Closes the connection and waits briefly for the peer to receive the close.
    pub(crate) async fn close(self) {
        CloseReason::Done.close(&self.connection);
        timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await.unwrap_or_default();
    }
}
