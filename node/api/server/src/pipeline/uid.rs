//! The UIDs of new objects.
//!
//! Volumes, tokens and garbage collection are keyed by UID. A client can repeat its request ID, so the
//! UID of its object comes from the server's own random bits. The last eight digits are a checksum
//! that includes the request ID. It tells a retry that the object may be its own, without a Raft write
//! for every other request that finds the name taken.
//!
//! Invariant: no client can choose a UID, or obtain the same one twice.

use data_encoding::HEXLOWER;
use quorate_proto::{ids::RequestId, random::Random as _};
use ring::digest::{Context, SHA256};

use super::{RequestContext, RequestRng};

/// Number of characters of a UID that precede its checksum. They hold 90 random bits.
const RANDOM_LEN: usize = 28;

/// Size of the checksum in bytes.
const CHECKSUM_LEN: usize = 4;

/// Returns the UID for the object that a request creates.
pub(super) fn generate(context: &RequestContext<'_>) -> String {
    let Some(nonce) = context.nonce else { return context.rng().uid() };
    let mut uid = RequestRng(RequestId(nonce)).uid();
    uid.truncate(RANDOM_LEN);
    let digits = checksum(&uid, context.request);
    uid + &digits
}

/// Returns whether an earlier attempt of the request can have generated `uid`. A client can forge the
/// checksum, so only the store's deduplication table proves it.
pub(super) fn may_be_from_request(uid: &str, context: &RequestContext<'_>) -> bool {
    // A request whose ID the server has chosen has no nonce, and gets this form.
    if uid == context.rng().uid() {
        return true;
    }
    uid.split_at_checked(RANDOM_LEN).is_some_and(|(random, digits)| digits == checksum(random, context.request))
}

fn checksum(random: &str, request: RequestId) -> String {
    let mut hash = Context::new(&SHA256);
    hash.update(&request.0.to_be_bytes());
    hash.update(random.as_bytes());
    HEXLOWER.encode(&hash.finish().as_ref()[..CHECKSUM_LEN])
}
