//! QUIC client for the CLI: opens streams to any cluster member, directly or through a worker.
//!
//! Invariant: the server's certificate is verified against the CAs of the client's own cluster.

use std::{net::SocketAddr, ops::Range, sync::Arc};

use futures_util::future::BoxFuture;
use quorate_proto::{
    clock::{Clock, Timestamp},
    rpc::cluster::NodeRole,
};
use thiserror::Error;
use tokio_util::task::TaskTracker;

use crate::{
    alpn::Alpn,
    close_reason::{CloseReason, clock_skew, stale_epoch},
    error::{FailedAttempt, describe_close, list},
    pki::{
        identity::{Credentials, Identity, IdentityError, UserIdentity},
        trust::ClusterTrust,
    },
    quic::{
        outbound::{Outbound, resolve},
        stream::Stream,
    },
    tls::AnyNodeVerifier,
};

/// The QUIC error codes that carry a TLS alert (RFC 9001, section 4.8).
const TLS_ALERT_CODES: Range<u64> = 0x100..0x200;

/// The reason the client cannot talk to any member.
#[derive(Debug, Error)]
pub enum ClientError {
    /// No endpoint responded.
    #[error("failed to connect to any cluster member ({})", list(tried))]
    Unreachable {
        /// The failed connection attempts.
        tried: Vec<FailedAttempt>,
    },
    /// An endpoint responded but belongs to another cluster.
    #[error("the endpoint belongs to a different cluster than this context ({})", list(tried))]
    OtherCluster {
        /// The failed connection attempts.
        tried: Vec<FailedAttempt>,
    },
    /// An endpoint's certificate has expired by this machine's clock.
    #[error("the node's certificate is not valid at this machine's time ({})", list(tried))]
    ServerCertificateExpired {
        /// The failed connection attempts.
        tried: Vec<FailedAttempt>,
    },
    /// The member rejected the client certificate.
    #[error("the member rejected this user's certificate: {because}")]
    Rejected {
        /// The reason that the member gave.
        because: String,
    },
    /// The endpoint list is empty.
    #[error("no endpoint is configured")]
    NoEndpoint,
    /// The certificate cannot be used.
    #[error("this context's certificate is invalid")]
    Identity(#[from] IdentityError),
}

/// A connection to one member, as a user, as a node or without a certificate.
#[derive(Debug)]
pub struct Client {
    outbound: Outbound,
    address: SocketAddr,
}

impl Client {
    /// Connects to the first endpoint (`host:port`) that responds, with a 3 s timeout for each.
    /// Requires a tokio runtime.
    ///
    /// # Errors
    /// Fails if no endpoint responds, the responder belongs to another cluster, or the certificate
    /// is invalid.
    pub fn connect<'a>(
        endpoints: &'a [String],
        identity: &'a UserIdentity,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'a, Result<Self, ClientError>> {
        Box::pin(Self::connect_as(endpoints, &identity.credentials, clock))
    }

    /// Like [`Self::connect`], but with a node's identity, for commands run on a node.
    ///
    /// # Errors
    /// Same as [`Self::connect`].
    pub fn connect_as_node<'a>(
        endpoints: &'a [String],
        identity: &'a Identity,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'a, Result<Self, ClientError>> {
        Box::pin(Self::connect_as(endpoints, &identity.credentials, clock))
    }

    /// Like [`Self::connect`], but without a certificate. Each stream must start with a
    /// [`quorate_proto::rpc::login::BearerHeader`].
    ///
    /// # Errors
    /// Same as [`Self::connect`].
    pub fn connect_as_bearer<'a>(
        endpoints: &'a [String],
        trust: &'a ClusterTrust,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'a, Result<Self, ClientError>> {
        Box::pin(Self::dial(endpoints, None, trust, clock))
    }

    async fn connect_as(
        endpoints: &[String],
        credentials: &Credentials,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, ClientError> {
        let trust = ClusterTrust::Authorities(credentials.authorities.as_slice().into());
        Box::pin(Self::dial(endpoints, Some(credentials), &trust, clock)).await
    }

    async fn dial(
        endpoints: &[String],
        credentials: Option<&Credentials>,
        trust: &ClusterTrust,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, ClientError> {
        if endpoints.is_empty() {
            return Err(ClientError::NoEndpoint);
        }
        let alpn = if credentials.is_some() { Alpn::Client } else { Alpn::Bearer };
        let (mut tried, mut other) = (Vec::new(), false);
        let mut is_expired = false;
        for host in endpoints {
            let resolved = match resolve(host).await {
                Ok(addresses) => addresses,
                Err(unknown) => {
                    tried.push(unknown);
                    continue;
                }
            };
            for address in resolved {
                let introducer = any_role_verifier(trust)?;
                let dialled = match Outbound::dial(address, alpn, credentials, &introducer, &clock).await {
                    Ok(gateway) if gateway.role != NodeRole::Member => {
                        let members = member_verifier(trust)?;
                        Box::pin(gateway.tunnel(alpn, credentials, &members, &clock)).await
                    }
                    dialled => dialled,
                };
                match dialled {
                    Ok(outbound) => return Ok(Self { outbound, address }),
                    Err(failure) => {
                        other |= failure.is_other_cluster();
                        is_expired |= failure.is_expired_certificate();
                        tried.push(failure.to_attempt(address));
                    }
                }
            }
        }
        if is_expired {
            return Err(ClientError::ServerCertificateExpired { tried });
        }
        Err(if other { ClientError::OtherCluster { tried } } else { ClientError::Unreachable { tried } })
    }

    /// Opens a stream. With TLS 1.3, a rejected client certificate surfaces only as a read error on
    /// the first stream. [`Self::close_error`] then returns the cause.
    ///
    /// # Errors
    /// Fails if the connection was rejected or lost.
    pub async fn open(&self) -> Result<Stream, ClientError> {
        let streams = self.outbound.connection.open_bi().await.map_err(|error| self.classify_close(&error))?;
        Ok(Stream::new(&self.outbound.connection, TaskTracker::new().token(), streams))
    }

    /// Returns the reason the connection closed, if it has. This explains a failed stream.
    #[must_use]
    pub fn close_error(&self) -> Option<ClientError> {
        self.outbound.connection.close_reason().map(|reason| self.classify_close(&reason))
    }

    /// Returns the member's epoch number if it closed the connection because of an epoch mismatch.
    #[must_use]
    pub fn other_epoch(&self) -> Option<u64> {
        self.outbound.connection.close_reason().as_ref().and_then(stale_epoch::parse_peer_epoch)
    }

    /// Returns the member's time if it closed the connection because the client's certificate has
    /// expired by that time.
    #[must_use]
    pub fn time_of_rejection(&self) -> Option<Timestamp> {
        self.outbound.connection.close_reason().as_ref().and_then(clock_skew::parse_peer_time)
    }

    /// Closes the connection and waits up to 200 ms for the member to be notified.
    pub async fn close(self) {
        self.outbound.close().await;
    }

    fn classify_close(&self, reason: &quinn::ConnectionError) -> ClientError {
        let because = describe_close(reason);
        if is_rejection(reason) {
            ClientError::Rejected { because }
        } else {
            ClientError::Unreachable { tried: vec![FailedAttempt { address: self.address.to_string(), because }] }
        }
    }
}

/// Returns whether the member closed the connection because of the client's certificate. The client's
/// side of a handshake ends first, so the member's handshake timeout also arrives as a close.
fn is_rejection(reason: &quinn::ConnectionError) -> bool {
    if let quinn::ConnectionError::ConnectionClosed(close) = reason {
        return TLS_ALERT_CODES.contains(&u64::from(close.error_code));
    }
    [CloseReason::Forbidden, CloseReason::NotMember, CloseReason::Expired, CloseReason::Distrusted]
        .iter()
        .any(|close| close.is(reason))
}

fn any_role_verifier(trust: &ClusterTrust) -> Result<Arc<AnyNodeVerifier>, IdentityError> {
    match trust {
        ClusterTrust::Pin(pin) => Ok(AnyNodeVerifier::pinned_for_any_role(*pin)),
        ClusterTrust::Authorities(roots) => AnyNodeVerifier::for_any_role(roots).map_err(IdentityError::Untrusted),
    }
}

fn member_verifier(trust: &ClusterTrust) -> Result<Arc<AnyNodeVerifier>, IdentityError> {
    match trust {
        ClusterTrust::Pin(pin) => Ok(AnyNodeVerifier::pinned(*pin)),
        ClusterTrust::Authorities(roots) => AnyNodeVerifier::from_authorities(roots).map_err(IdentityError::Untrusted),
    }
}

#[cfg(test)]
mod tests;
