//! Join errors, defined in one place so that every node reports them identically.
//!
//! Invariant: an unknown token and a wrong proof produce the same error, so a client without the
//! secret learns nothing about the token.

use quorate_proto::error::{ApiError, Reason};

use crate::error::{FailedAttempt, list};

const WHAT: &str = "this machine did not join the cluster";
const NEW_TOKEN: &str = "create a new token on any member with `quorate token create`";

/// The token is unknown or the proof is wrong. The two cases are deliberately indistinguishable.
#[must_use]
pub fn unknown_token() -> ApiError {
    ApiError::new(Reason::Unauthorized, WHAT, "the token is not known to the cluster").hint(NEW_TOKEN)
}

/// The token has no uses left. Return this only after the proof was verified.
#[must_use]
pub fn token_exhausted() -> ApiError {
    ApiError::new(Reason::Forbidden, WHAT, "the token has no uses left").hint(NEW_TOKEN)
}

/// The token has expired. Return this only after the proof was verified.
#[must_use]
pub fn expired(since: &str) -> ApiError {
    ApiError::new(Reason::Forbidden, WHAT, format!("the token expired at {since}")).hint(NEW_TOKEN)
}

/// A node of that name exists.
#[must_use]
pub fn name_taken(name: &str) -> ApiError {
    ApiError::new(Reason::AlreadyExists, WHAT, format!("a node named `{name}` is already a member")).hint(format!(
        "choose another name with `--name`, or run `quorate delete node {name}` if that machine is permanently gone"
    ))
}

/// The request is malformed.
#[must_use]
pub fn malformed(because: impl std::fmt::Display) -> ApiError {
    ApiError::new(Reason::BadRequest, WHAT, format!("malformed join request: {because}"))
        .hint("use the same version of quorate on both machines")
}

/// A limit was exceeded: five failed attempts per minute and address, or 64 concurrent attempts.
pub(super) fn too_many(because: &str) -> ApiError {
    ApiError::new(Reason::TooManyRequests, WHAT, because).hint("wait a minute and try again")
}

/// The cluster did not decide in time.
pub(super) fn timed_out() -> ApiError {
    ApiError::new(Reason::Timeout, WHAT, "timed out after 10 seconds waiting for the cluster to admit the node").hint(
        "run `quorate status` on a member to check that a majority of voters is up, then run the same command again",
    )
}

/// The token is a user token.
pub(super) fn not_for_nodes() -> ApiError {
    ApiError::new(Reason::BadRequest, WHAT, "the token is a user login token, not a node token").hint(NEW_TOKEN)
}

/// The token carries no address.
pub(super) fn no_address() -> ApiError {
    ApiError::new(Reason::BadRequest, WHAT, "the token contains no member address")
        .hint("append `@HOST:PORT` of a member to the token")
}

/// The responder does not belong to the token's cluster.
pub(super) fn other_cluster(tried: &[FailedAttempt]) -> ApiError {
    let because = format!("the address belongs to a different cluster than the token ({})", list(tried));
    ApiError::new(Reason::Unauthorized, WHAT, because)
        .hint("check the address after `@`, and that the cluster has not been recreated since the token was issued")
}

/// The member's certificate belongs to the right cluster but is not valid at the local time.
pub(super) fn certificate_not_valid_now(tried: &[FailedAttempt]) -> ApiError {
    let because = format!("the member's certificate is not valid at this machine's current time ({})", list(tried));
    ApiError::new(Reason::Unauthorized, WHAT, because).hint("check the clocks of both machines with `date -u`")
}

/// Every address belongs to a worker or a witness.
pub(super) fn not_a_member(tried: &[FailedAttempt]) -> ApiError {
    ApiError::new(Reason::BadRequest, WHAT, format!("only a member can admit a machine ({})", list(tried)))
        .hint("put the address of a member after the `@` of the token; `quorate status` lists the members")
}

/// No member responded.
pub(super) fn unreachable(tried: &[FailedAttempt]) -> ApiError {
    ApiError::new(Reason::Unavailable, WHAT, format!("no member answered ({})", list(tried)))
        .hint("check that a member is running there and is reachable over UDP: firewalls often allow only TCP")
}

/// The join was cancelled by a shutdown request.
pub(super) fn cancelled() -> ApiError {
    ApiError::new(Reason::Unavailable, WHAT, "the join was cancelled before a member admitted this machine")
        .hint("nothing was changed on this machine: run the same command to try again")
}

/// The grant failed verification.
pub(super) fn bad_grant(because: impl std::fmt::Display) -> ApiError {
    ApiError::new(Reason::Internal, WHAT, format!("invalid join response: {because}"))
        .hint("check the clocks of both machines with `date -u`, and that both run the same version of quorate")
}

/// A local error prevented the request from being sent.
pub(super) fn local_failure(because: impl std::fmt::Display) -> ApiError {
    ApiError::new(Reason::Internal, WHAT, because.to_string())
}
