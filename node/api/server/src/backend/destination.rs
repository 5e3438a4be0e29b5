//! The servers that the API server asks the node to connect to.

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream to a server.
pub trait Connection: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Connection for T {}

/// A server that the API server connects to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// An IP address, or a name for the host's resolver.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The name that the server's certificate must have.
    pub server_name: String,
    /// The protection of the connection.
    pub security: Security,
    /// Whether a tenant has chosen the host, which is then subject to the address policy.
    pub is_chosen_by_tenant: bool,
}

/// The protection of an outbound connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Security {
    /// Plain TCP.
    None,
    /// TLS with any certificate.
    Unverified,
    /// TLS with a certificate that this PEM bundle trusts. An empty bundle selects the host's roots.
    Verified(Bytes),
    /// Like [`Self::Verified`], or [`Self::Unverified`] without a bundle, and with the client
    /// certificate for which an aggregated API server trusts the identity headers.
    FrontProxy(Option<Bytes>),
}
