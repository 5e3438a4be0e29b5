//! The agent's way to ask containers over HTTPS: TLS comes from whoever owns the agent.
//!
//! Invariant: nothing secret is ever sent over such a connection, since nobody knows who is at its other end.

use std::io;

use async_trait::async_trait;
use tokio::net::TcpStream;

use crate::runtime::Port;

/// Encrypts connections to containers that are asked how they are.
#[async_trait]
pub trait Tls: Send + Sync + 'static {
    /// Speaks TLS over a connection, to whoever is there: as in Kubernetes, a probe verifies no certificate. `host` is whom it asks for.
    ///
    /// # Errors
    /// If the other end speaks no TLS, or none that is known here.
    async fn encrypt(&self, stream: TcpStream, host: &str) -> io::Result<Port>;
}
