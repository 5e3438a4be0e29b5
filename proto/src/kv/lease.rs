//! Leases: grants that expire unless they are renewed.
//!
//! Keys attached to a lease are deleted with it in one revision. The lease holder sends keep-alives
//! to the leader, which tracks them in memory and records only the remaining time of an overdue
//! lease. Expiry is an ordinary Raft command.
//!
//! Invariant: a TTL is between [`MIN_TTL`] and [`MAX_TTL`], and is never measured with the wall
//! clock.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{codec::bounded_vec, kv::key::Key};

/// Minimum TTL in seconds.
pub const MIN_TTL: u64 = 1;

/// Maximum TTL in seconds: one year.
pub const MAX_TTL: u64 = 365 * 24 * 3600;

/// Maximum number of keys attached to one lease. They are all deleted in one revision.
/// Manual: limits/kv
pub const MAX_LEASE_KEYS: u32 = 10_000;

/// A non-zero lease ID, chosen by the client that requested the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(pub NonZeroU64);

impl LeaseId {
    /// Creates a lease ID. Returns `None` for zero, which means no lease.
    #[must_use]
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }
}

impl std::fmt::Display for LeaseId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// A TTL outside the allowed range.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("lease TTL must be between {MIN_TTL} and {MAX_TTL} seconds, got {0}")]
pub struct TtlError(pub u64);

/// Checks a time to live, in seconds.
///
/// # Errors
/// If it is shorter than [`MIN_TTL`] or longer than [`MAX_TTL`].
pub fn check_ttl(seconds: u64) -> Result<(), TtlError> {
    if (MIN_TTL..=MAX_TTL).contains(&seconds) { Ok(()) } else { Err(TtlError(seconds)) }
}

/// A lease as reported to clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The lease ID.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl_seconds: u64,
    /// The time until the lease expires without a keep-alive, in milliseconds.
    pub remaining_millis: u64,
    /// The keys that are attached to it, in order; at most [`MAX_LEASE_KEYS`].
    #[serde(deserialize_with = "bounded_vec::at_most::<20_000, _, _>")]
    pub keys: Vec<Key>,
}

/// A change of the remaining time that is recorded for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseCheckpoint {
    /// The lease.
    pub lease: LeaseId,
    /// The log index of the lease's grant or latest checkpoint, as the leader saw it. A remaining
    /// time is ignored if that has changed, because a renewal may have overtaken it.
    pub seen: u64,
    /// The remaining time in milliseconds. `None` restores the full TTL, whatever `seen` is.
    pub remaining_millis: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_ttl_is_rejected() {
        for seconds in [0, MAX_TTL + 1, u64::MAX] {
            let error = check_ttl(seconds).unwrap_err();
            assert_eq!(error.to_string(), format!("lease TTL must be between 1 and 31536000 seconds, got {seconds}"));
        }
        assert_eq!((check_ttl(MIN_TTL), check_ttl(MAX_TTL)), (Ok(()), Ok(())));
    }

    #[test]
    fn zero_lease_id_does_not_decode() {
        use crate::codec::{self, cap};
        assert_eq!(LeaseId::new(0), None);
        assert!(codec::decode::<LeaseId>(&[codec::VERSION, 0], cap::CONTROL).is_err());
    }
}
