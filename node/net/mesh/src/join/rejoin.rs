//! Rejoining after data loss, authenticated by the member's TLS certificate instead of a token.
//!
//! The node keeps its name but gets a new ID, so that no vote or acknowledged log entry of the old
//! ID is expected from it. The old ID stops being a member when the new one is added.
//!
//! Invariant: a grant is accepted only from a member that the old identity's CAs vouch for.

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    ids::{NodeId, RequestId},
};
use serde::{Deserialize, Serialize};

use super::{
    JoinFrame, JoinGrant, JoinGrantParts, JoinResponse,
    client::{assemble_grant, exchange},
    errors,
};
use crate::{
    alpn::Alpn,
    error::FailedAttempt,
    pki::identity::{Credentials, Identity, PrivateKey},
    quic::{dial_error::DialError, outbound::Outbound},
    tls::AnyNodeVerifier,
};

/// The parameters of a rejoin request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejoinParams {
    /// The idempotency key. A retry gets the same node ID.
    pub request: RequestId,
    /// A certificate signing request (PKCS #10, DER). Only its public key is used.
    pub signing_request: Bytes,
    /// The node's advertised addresses.
    pub addresses: Vec<SocketAddr>,
    /// The version of its binary.
    pub build: String,
}

/// What a node knows about the age of its disk, of which there may be several copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCopy {
    /// The peers remember a later state of this node than the disk has.
    Older {
        /// The Raft log index that the copy with that state has reached.
        required_index: u64,
    },
    /// The node's ID is retired, possibly by an older copy.
    Retired {
        /// The index of the last Raft log entry on the disk.
        last_index: u64,
    },
}

/// A rejoin attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejoinAttempt {
    /// The node ID in the client's certificate, which is being retired.
    pub node: NodeId,
    /// The request parameters.
    pub params: RejoinParams,
    /// `None` if nothing suggests that the disk has another copy.
    pub copy: Option<DiskCopy>,
    /// The client's address.
    pub source: SocketAddr,
}

/// Requests a new identity to replace `old`, trying each of `members` in turn. The new key is
/// generated locally and never sent.
///
/// # Errors
/// Errors with `Reason::Unavailable` or `Reason::Timeout` can be retried with the same request ID.
pub fn replace<'a>(
    old: &'a Identity,
    request: RequestId,
    copy: Option<DiskCopy>,
    members: &'a [SocketAddr],
    addresses: Vec<SocketAddr>,
    build: &'a str,
    clock: Arc<dyn Clock>,
) -> BoxFuture<'a, Result<JoinGrant, ApiError>> {
    Box::pin(async move {
        let key = PrivateKey::generate().map_err(errors::local_failure)?;
        let signing_request = key.signing_request().map_err(errors::local_failure)?;
        let params = RejoinParams { request, signing_request, addresses, build: build.to_owned() };
        let frame = match copy {
            Some(copy) => JoinFrame::ReplaceCopy(params, copy),
            None => JoinFrame::Replace(params),
        };
        let parts = try_members(old, Some(&old.credentials), members, &clock, |_| Ok(frame.clone())).await?;
        let grant = verify_grant(old, key, parts, &*clock)?;
        if grant.identity.node == old.node {
            return Err(errors::bad_grant("it retains the old node ID"));
        }
        Ok(grant)
    })
}

/// Checks the grant of a member for `key`. Its CA may be newer than those of `old`.
pub(super) fn verify_grant(
    old: &Identity,
    key: PrivateKey,
    parts: JoinGrantParts,
    clock: &dyn Clock,
) -> Result<JoinGrant, ApiError> {
    let grant = assemble_grant(key, parts, clock)?;
    if grant.identity.cluster != old.cluster {
        return Err(errors::bad_grant("its CA does not belong to this cluster"));
    }
    Ok(grant)
}

/// Sends a request to each of `members` in turn, until one decides it. `credentials` are presented
/// in the handshake.
pub(super) async fn try_members(
    old: &Identity,
    credentials: Option<&Credentials>,
    members: &[SocketAddr],
    clock: &Arc<dyn Clock>,
    request: impl Fn(&quinn::Connection) -> Result<JoinFrame, DialError>,
) -> Result<JoinGrantParts, ApiError> {
    let (mut tried, mut undecided) = (Vec::new(), None);
    for address in members {
        let response = async {
            let introducer = AnyNodeVerifier::from_authorities(&old.credentials.authorities);
            let introducer = introducer.map_err(DialError::Authorities)?;
            let outbound = Outbound::dial(*address, Alpn::Join, credentials, &introducer, clock).await?;
            exchange(&request(&outbound.connection)?, outbound).await
        };
        let because = match Box::pin(response).await {
            Ok(JoinResponse::Granted(parts)) => return Ok(parts),
            Ok(JoinResponse::Rejected(error)) if matches!(error.reason, Reason::Unavailable | Reason::Timeout) => {
                undecided.insert(error).because.clone()
            }
            // The rejection is final, so other members would return the same.
            Ok(JoinResponse::Rejected(error)) => return Err(error),
            Err(failure) => failure.to_string(),
        };
        tried.push(FailedAttempt { address: address.to_string(), because });
    }
    Err(undecided.unwrap_or_else(|| errors::unreachable(&tried)))
}
