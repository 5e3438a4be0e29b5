//! The checks that a runtime runs for probes and hooks, and the TLS interface for HTTPS probes.
//!
//! Invariant: no secrets are sent over probe connections, because the peer is not authenticated.

use std::io;

use async_trait::async_trait;
use tokio::net::TcpStream;

use crate::runtime::Port;

/// The mechanism of a probe or hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeHandler {
    /// An HTTP GET, which succeeds with a status from 200 to 399.
    Http {
        /// Use TLS, without verifying the certificate.
        tls: bool,
        /// Overrides the pod IP.
        host: Option<String>,
        /// The port.
        port: u16,
        /// The path, with its query.
        path: String,
        /// Headers to send.
        headers: Vec<(String, String)>,
        /// Succeed regardless of the status.
        any_status: bool,
    },
    /// Succeeds if the port accepts a connection.
    Tcp {
        /// Overrides the pod IP.
        host: Option<String>,
        /// The port.
        port: u16,
    },
    /// Succeeds if the gRPC health service (`grpc.health.v1`) reports `SERVING`.
    Grpc {
        /// The port.
        port: u16,
        /// The service to query. Empty for the server as a whole.
        service: String,
    },
    /// Succeeds if the command exits with 0 in the container.
    Exec {
        /// The program and its arguments.
        command: Vec<String>,
    },
    /// A check that this release cannot run. It always fails with this message.
    Unsupported(String),
}

/// The result of one check: success with an optional warning, or a failure message.
pub type ProbeResult = Result<Option<String>, String>;

/// Establishes TLS connections for probes. The agent's owner provides it.
#[async_trait]
pub trait Tls: Send + Sync + 'static {
    /// Performs a TLS handshake with `host` as the server name. As in Kubernetes, the certificate
    /// is not verified.
    ///
    /// # Errors
    /// Fails if the peer does not support a compatible TLS version.
    async fn encrypt(&self, stream: TcpStream, host: &str) -> io::Result<Port>;
}
