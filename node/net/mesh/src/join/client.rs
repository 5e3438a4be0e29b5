//! Client side of the join protocol: finds a member of the token's cluster, proves the secret and
//! verifies the grant.
//!
//! Once a request is sent, the client waits for the response even during shutdown, because it may
//! have consumed the token. The request is persisted first so that it can be retried.
//!
//! Invariant: no part of the grant is used before its certificate is verified against the pinned
//! CA.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{ApiError, Reason},
    join_token::{Token, TokenKind},
    random::Random,
    rpc::cluster::NodeRole,
};
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{JoinFrame, JoinGrant, JoinGrantParts, JoinResponse, Verifier, errors, exporter, pending::PendingJoin};
use crate::{
    alpn::Alpn,
    error::FailedAttempt,
    pki::{
        certificate::pin,
        identity::{Identity, PrivateKey},
    },
    quic::{
        dial_error::DialError,
        frame,
        outbound::{Outbound, resolve},
        stream::Stream,
    },
    tls::AnyNodeVerifier,
};

/// Timeout for a member's response, slightly longer than the member's own timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);

/// The settings of a joining machine.
#[derive(Debug, Clone)]
pub struct Joiner<'a> {
    /// The requested node name.
    pub name: &'a str,
    /// The requested role. The cluster may admit a worker in place of a member.
    pub role: NodeRole,
    /// The node's advertised addresses.
    pub addresses: Vec<SocketAddr>,
    /// The version of its binary.
    pub build: &'a str,
    /// The data directory, which holds the pending request until the node starts.
    pub data_dir: &'a Path,
}

/// Joins the token's cluster as a node, through the first of its addresses that responds. The
/// private key is generated locally and never sent. After `shutdown` is cancelled, no further
/// members are contacted.
///
/// The call is idempotent. After an interruption at any point, calling it again with the same token
/// and name yields the same node and consumes the token only once.
///
/// # Errors
/// Errors with `Reason::Unavailable` or `Reason::Timeout` can be retried with the same token.
pub fn join<'a>(
    token: &'a Token,
    joiner: Joiner<'a>,
    clock: Arc<dyn Clock>,
    random: &'a dyn Random,
    shutdown: &'a CancellationToken,
) -> BoxFuture<'a, Result<JoinGrant, ApiError>> {
    Box::pin(async move {
        if token.kind != TokenKind::Node {
            return Err(errors::not_for_nodes());
        }
        if token.addresses.is_empty() {
            return Err(errors::no_address());
        }
        let data_dir = joiner.data_dir;
        let pending = PendingJoin::load_or_create(token, joiner, random)?;
        let parts = try_addresses(token, &pending, data_dir, &clock, shutdown).await?;
        let first = parts.authorities.first().ok_or_else(|| errors::bad_grant("it contains no CA certificate"))?;
        if pin(first).map_err(errors::bad_grant)? != token.pin {
            return Err(errors::bad_grant("its CA does not match the token"));
        }
        assemble_grant(pending.key, parts, &*clock)
    })
}

/// Checks that the certificate in a grant is for `key` and for the granted node. The caller checks its CA.
pub(super) fn assemble_grant(key: PrivateKey, parts: JoinGrantParts, clock: &dyn Clock) -> Result<JoinGrant, ApiError> {
    let cluster_key = (&parts.cluster_key).into();
    let identity = Identity::assemble(key, parts.leaf, parts.authorities, clock.wall()).map_err(errors::bad_grant)?;
    if identity.node != parts.node {
        return Err(errors::bad_grant("its certificate is for another node"));
    }
    Ok(JoinGrant { identity, name: parts.name, cluster_key, peers: parts.peers, settings: parts.settings })
}

/// Tries each address in turn. The request ID ensures that the token is consumed only once.
async fn try_addresses(
    token: &Token,
    pending: &PendingJoin,
    data_dir: &Path,
    clock: &Arc<dyn Clock>,
    shutdown: &CancellationToken,
) -> Result<JoinGrantParts, ApiError> {
    let mut tried = Vec::new();
    let mut found_other_cluster = false;
    let mut found_invalid_time = false;
    let mut non_members = 0;
    // The last response of a member that could not decide. It explains more than a failed dial.
    let mut undecided = None;
    for host in &token.addresses {
        let resolved = match shutdown.run_until_cancelled(resolve(host)).await {
            Some(Ok(addresses)) => addresses,
            Some(Err(unknown)) => {
                tried.push(unknown);
                continue;
            }
            None => return Err(undecided.unwrap_or_else(errors::cancelled)),
        };
        for address in resolved {
            let introducer = AnyNodeVerifier::pinned(token.pin);
            let dialled = Outbound::dial(address, Alpn::Join, None, &introducer, clock);
            let response = match shutdown.run_until_cancelled(dialled).await {
                Some(Ok(outbound)) => {
                    pending.save(data_dir)?;
                    send_proof(token, &pending.request, outbound).await
                }
                Some(Err(failure)) => Err(failure),
                None => return Err(undecided.unwrap_or_else(errors::cancelled)),
            };
            match response {
                Ok(JoinResponse::Granted(parts)) => return Ok(parts),
                Ok(JoinResponse::Rejected(error)) if matches!(error.reason, Reason::Unavailable | Reason::Timeout) => {
                    tried.push(FailedAttempt { address: address.to_string(), because: error.because.clone() });
                    undecided = Some(error);
                }
                // The rejection is final, so other members would return the same.
                Ok(JoinResponse::Rejected(error)) => {
                    PendingJoin::discard_if_final(data_dir, &error);
                    return Err(error);
                }
                Err(failure) => {
                    found_other_cluster |= failure.is_other_cluster();
                    found_invalid_time |= matches!(failure, DialError::CertificateValidity(_));
                    non_members += usize::from(matches!(failure, DialError::NotMember));
                    tried.push(failure.to_attempt(address));
                }
            }
        }
    }
    Err(match undecided {
        Some(error) => error,
        None if found_invalid_time => errors::certificate_not_valid_now(&tried),
        None if found_other_cluster => errors::other_cluster(&tried),
        None if non_members == tried.len() => errors::not_a_member(&tried),
        None => errors::unreachable(&tried),
    })
}

async fn send_proof(token: &Token, request: &Bytes, outbound: Outbound) -> Result<JoinResponse, DialError> {
    let exporter = exporter(&outbound.connection).ok_or(DialError::NoKeyingMaterial)?;
    let proof = Verifier::from_secret(&token.secret).proof(&exporter, request);
    exchange(&JoinFrame::V1 { request: request.clone(), proof }, outbound).await
}

/// Sends a request to a member and waits for the cluster's decision.
pub(super) async fn exchange(message: &JoinFrame, outbound: Outbound) -> Result<JoinResponse, DialError> {
    let response = match timeout(RESPONSE_TIMEOUT, round_trip(message, &outbound.connection)).await {
        Ok(response) => response,
        Err(_) => Err(DialError::DecisionTimeout),
    };
    outbound.close().await;
    response
}

async fn round_trip(message: &JoinFrame, connection: &quinn::Connection) -> Result<JoinResponse, DialError> {
    let streams = connection.open_bi().await?;
    let mut stream = Stream::new(connection, TaskTracker::new().token(), streams);
    let call = async {
        stream.write_frame(message, cap::CONTROL).await?;
        stream.finish()?;
        frame::expect(&mut stream.receive, cap::CONTROL).await
    };
    let result: Result<JoinResponse, frame::FrameError> = call.await;
    result.map_err(|error| match connection.close_reason() {
        Some(closed) => DialError::Closed(closed),
        None => DialError::Frame(error),
    })
}
