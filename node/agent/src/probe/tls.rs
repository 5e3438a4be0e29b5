//! The TLS interface for HTTPS probes, provided by the agent's owner.
//!
//! Invariant: no secrets are sent over these connections, because the peer is not authenticated.

use std::io;

use async_trait::async_trait;
use tokio::net::TcpStream;

use crate::runtime::Port;

/// Establishes TLS connections for probes.
#[async_trait]
pub trait Tls: Send + Sync + 'static {
    /// Performs a TLS handshake with `host` as the server name. As in Kubernetes, the certificate
    /// is not verified.
    ///
    /// # Errors
    /// Fails if the peer does not support a compatible TLS version.
    async fn encrypt(&self, stream: TcpStream, host: &str) -> io::Result<Port>;
}
