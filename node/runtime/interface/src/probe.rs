//! The checks that a runtime runs for probes and hooks, and the TLS interface for HTTPS probes.
//!
//! Invariant: no secrets are sent over probe connections, because the peer is not authenticated.

use std::{io, time::Duration};

use async_trait::async_trait;
use thiserror::Error;
use tokio::net::TcpStream;

use crate::Port;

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
    /// A check that this release cannot run. It always fails for this reason.
    Unsupported(UnsupportedProbe),
}

/// The result of one check: success with an optional warning, or the cause of the failure.
pub type ProbeResult = Result<Option<String>, ProbeFailure>;

/// The reason why a probe or hook cannot run as it is declared.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UnsupportedProbe {
    /// The probe has no known mechanism.
    #[error("only httpGet, tcpSocket, grpc and exec are supported")]
    ProbeAction,
    /// The hook has no known mechanism.
    #[error("only exec, httpGet and sleep are supported as hooks")]
    HookAction,
    /// This scheme is neither `HTTP` nor `HTTPS`.
    #[error("httpGet with scheme {0} is not supported")]
    Scheme(String),
    /// This port is not between 1 and 65535.
    #[error("invalid port number {0}")]
    PortNumber(i32),
    /// The container declares no port with this name.
    #[error("the container has no port named `{0}`")]
    PortName(String),
    /// The expanded command exceeds the kernel's limits.
    #[error("the command expands to more than a process accepts: 128 KiB in one word, or 2 MiB in all")]
    CommandTooLarge,
}

/// A check that the container did not pass. The messages follow the kubelet's.
#[derive(Debug, Error)]
pub enum ProbeFailure {
    /// The check cannot run.
    #[error(transparent)]
    Unsupported(#[from] UnsupportedProbe),
    /// An exec probe was passed to the network prober.
    #[error("an exec probe cannot run over the network")]
    ExecOverNetwork,
    /// A network probe got no result within this time.
    #[error("probe timed out after {} s", .0.as_secs())]
    Timeout(Duration),
    /// The TCP connection failed.
    #[error("dial tcp {host}:{port}: {source}")]
    Connect {
        /// The host name or address.
        host: String,
        /// The port.
        port: u16,
        /// The cause.
        source: io::Error,
    },
    /// An HTTP request got no usable response.
    #[error("Get {url:?}: {source}")]
    HttpRequest {
        /// The URL of the first request.
        url: String,
        /// The error of the URL parser, the connection, TLS or HTTP.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// An HTTP probe was redirected too often.
    #[error("Get {url:?}: stopped after {limit} redirects")]
    TooManyRedirects {
        /// The URL of the first request.
        url: String,
        /// The maximum number of requests.
        limit: usize,
    },
    /// The response had this status, which is not from 200 to 399.
    #[error("HTTP probe failed with statuscode: {0}")]
    HttpStatus(u16),
    /// The gRPC call failed for this reason.
    #[error("error: health rpc probe failed: {0}")]
    GrpcCall(String),
    /// The server has no health service, and sent this `grpc-message`.
    #[error("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {0}")]
    GrpcUnimplemented(String),
    /// The health service reported this status instead of `SERVING`.
    #[error("service unhealthy (responded with {0:?})")]
    NotServing(&'static str),
    /// The command did not exit within this time.
    #[error("command timed out after {} s", .0.as_secs())]
    CommandTimeout(Duration),
    /// The command exited with a code other than 0.
    #[error("exit code {code}: {output}")]
    ExitCode {
        /// The exit code.
        code: i32,
        /// The beginning of the command's output.
        output: String,
    },
    /// The simulated container has exited.
    #[error("the container is not running")]
    NotRunning,
    /// The simulated runtime is configured to fail every probe with this message.
    #[error("{0}")]
    Simulated(String),
}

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
