//! The reasons why an attempt to reach a node at one address fails.

use std::{io, net::SocketAddr};

use quorate_proto::rpc::cluster::NodeRole;
use rustls::CertificateError;
use thiserror::Error;

use super::frame::FrameError;
use crate::{
    error::{FailedAttempt, PortError, describe_close},
    pki::identity::IdentityError,
};

/// The TLS alert `unknown_ca` (RFC 8446).
const UNKNOWN_CA: u8 = 48;
/// The TLS alert `no_application_protocol` (RFC 7301).
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Returns whether the server has ended the handshake because it does not offer the requested protocol.
pub(super) fn lacks_protocol(error: &quinn::ConnectionError) -> bool {
    let alert = quinn::TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL);
    matches!(error, quinn::ConnectionError::ConnectionClosed(close) if close.error_code == alert)
}

/// Failure to establish an outbound connection, or to complete a join request on it.
#[derive(Debug, Error)]
pub(crate) enum DialError {
    #[error(transparent)]
    Bind(#[from] PortError),
    #[error(transparent)]
    Socket(#[from] io::Error),
    /// This side's own key or certificate cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The trusted CA certificates cannot be used.
    #[error(transparent)]
    Authorities(rustls::Error),
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    #[error("no response")]
    NoResponse,
    #[error("{}", describe_close(.0))]
    Closed(#[from] quinn::ConnectionError),
    /// The server's certificate was not issued by a trusted CA.
    #[error("the server belongs to a different cluster")]
    UnknownIssuer,
    /// The server is a member, but its certificate is expired or not yet valid.
    #[error(transparent)]
    CertificateValidity(rustls::Error),
    #[error("the server is not a cluster node")]
    NotNode,
    #[error("the server is a worker or a witness, not a member")]
    NotMember,
    #[error("a different node responded")]
    OtherNode,
    /// The node that was to carry the connection has ended the tunnel.
    #[error("this {0} cannot reach a member")]
    TunnelEnded(NodeRole),
    #[error("no keying material")]
    NoKeyingMaterial,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("connected, but timed out waiting for the join decision")]
    DecisionTimeout,
}

impl DialError {
    /// Returns whether a server responded that is not a node of the expected cluster.
    pub(crate) const fn is_other_cluster(&self) -> bool {
        matches!(self, Self::UnknownIssuer | Self::NotNode)
    }

    /// Returns whether this node has ended a handshake with a peer, because it trusts no CA of its certificate.
    pub(crate) fn is_untrusted_peer(&self) -> bool {
        let alert = quinn::TransportErrorCode::crypto(UNKNOWN_CA);
        matches!(self, Self::Closed(quinn::ConnectionError::TransportError(error)) if error.code == alert)
    }

    /// Returns whether the server's certificate has expired by the local clock.
    pub(crate) const fn is_expired_certificate(&self) -> bool {
        matches!(
            self,
            Self::CertificateValidity(rustls::Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. }
            ))
        )
    }

    /// Returns the entry for the list of attempts that users see.
    pub(crate) fn to_attempt(&self, address: SocketAddr) -> FailedAttempt {
        FailedAttempt { address: address.to_string(), because: self.to_string() }
    }
}
