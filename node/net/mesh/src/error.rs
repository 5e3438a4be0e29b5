//! Errors from binding the port, reaching peers and accepting HTTPS connections.

use std::{fmt, io, net::SocketAddr};

use quorate_proto::ids::NodeId;
use thiserror::Error;

use crate::{alpn::Alpn, pki::identity::IdentityError};

/// The reason the UDP port could not be opened.
#[derive(Debug, Error)]
pub enum PortError {
    /// Another process is using the address.
    #[error("UDP {listen} is in use: is Quorate running already? Otherwise choose another port")]
    InUse {
        /// The address.
        listen: SocketAddr,
        /// The operating system error.
        #[source]
        source: io::Error,
    },
    /// The process lacks permission to bind the port.
    #[error("permission denied binding UDP {listen}: ports below 1024 require root or CAP_NET_BIND_SERVICE")]
    Permission {
        /// The address.
        listen: SocketAddr,
        /// The operating system error.
        #[source]
        source: io::Error,
    },
    /// Not an address of this machine.
    #[error("{} is not an address of this machine: use one of its own, or `[::]` for all", listen.ip())]
    NotLocal {
        /// The address.
        listen: SocketAddr,
        /// The operating system error.
        #[source]
        source: io::Error,
    },
    /// Any other bind error.
    #[error("failed to bind UDP {listen}")]
    Bind {
        /// The address.
        listen: SocketAddr,
        /// The operating system error.
        #[source]
        source: io::Error,
    },
    /// The identity cannot be used.
    #[error("this node's identity is invalid")]
    Identity(#[from] IdentityError),
}

/// A failed connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedAttempt {
    /// The address, as it was given.
    pub address: String,
    /// The cause of the failure.
    pub because: String,
}

impl fmt::Display for FailedAttempt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.address, self.because)
    }
}

/// Formats the failed attempts in order.
pub(crate) fn list(tried: &[FailedAttempt]) -> String {
    tried.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// The reason a stream to a peer could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MeshError {
    /// The node is not, or is no longer, a member.
    #[error("node {0} is not a member of this cluster")]
    NotMember(NodeId),
    /// No address is known for the node, and it has not connected to this one.
    #[error("no address of node {0} is known yet")]
    NoAddress(NodeId),
    /// The node did not respond at any address.
    #[error("node {node} cannot be reached ({})", list(tried))]
    Unreachable {
        /// The node.
        node: NodeId,
        /// The failed connection attempts.
        tried: Vec<FailedAttempt>,
    },
    /// The ALPN is not a node-to-node protocol.
    #[error("{0} is not a node-to-node protocol")]
    UnsupportedAlpn(Alpn),
    /// Peers have seen a newer incarnation of this node.
    #[error("duplicate node identity: peers have seen a newer incarnation of this node and reject this one")]
    StaleIncarnation,
    /// The mesh is stopping.
    #[error("this node is stopping")]
    Stopping,
}

/// The reason an HTTPS connection was rejected.
#[derive(Debug, Error)]
pub enum HttpsError {
    /// The peer does not support this TLS version, disconnected, or has no currently valid
    /// certificate of this cluster.
    #[error("TLS handshake failed")]
    Handshake(#[source] io::Error),
    /// The certificate's subject may not use HTTPS.
    #[error("{0}")]
    Rejected(&'static str),
}

/// The reason a relayed connection was not accepted.
#[derive(Debug, Error)]
pub(crate) enum RelayedAcceptError {
    #[error("the handshake failed")]
    Handshake,
    #[error("the certificate is invalid")]
    Certificate,
    #[error("the caller is not a member")]
    NotMember,
}

/// Describes a connection error for users.
pub(crate) fn describe_close(error: &quinn::ConnectionError) -> String {
    match error {
        quinn::ConnectionError::TimedOut => "no response".to_owned(),
        quinn::ConnectionError::ApplicationClosed(close) => {
            format!("refused: {}", String::from_utf8_lossy(&close.reason))
        }
        // QUIC has no room for an application's reason before the handshake is complete. A node abandons
        // a handshake only if it takes too long or the node stops.
        quinn::ConnectionError::ConnectionClosed(close)
            if close.error_code == quinn::TransportErrorCode::APPLICATION_ERROR =>
        {
            "the handshake timed out, or the node is stopping".to_owned()
        }
        quinn::ConnectionError::ConnectionClosed(close) => {
            format!("refused in the handshake: {}", String::from_utf8_lossy(&close.reason))
        }
        other => other.to_string(),
    }
}
