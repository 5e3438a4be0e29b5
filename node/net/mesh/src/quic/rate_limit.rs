//! Rate limits and connection limits for unauthenticated peers (pure).
//!
//! Invariant: an address without recent failures has no entry, so the limiter's own memory use is
//! bounded.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use quorate_proto::clock::Instant;

/// Maximum failed join attempts per address and minute.
pub(crate) const FAILED_JOINS_PER_MINUTE: usize = 5;
/// Maximum number of joins in flight.
pub(crate) const MAX_PENDING_JOINS: usize = 64;
/// Maximum number of join connections, including idle ones.
pub(crate) const MAX_JOIN_CONNECTIONS: usize = 256;
/// Maximum join connections per address. Machines behind NAT share an address and may all
/// join at once.
pub(crate) const MAX_JOIN_CONNECTIONS_PER_ADDRESS: usize = 32;
/// Maximum number of QUIC connections of one user from one address.
/// Manual: limits/api
///
/// The unauthenticated peers of an address have the same limit, and are counted separately.
pub(crate) const CONNECTIONS_PER_ADDRESS: usize = 64;
/// Maximum number of addresses whose failed joins are tracked.
const MAX_TRACKED_ADDRESSES: usize = 4096;

const MINUTE: Duration = Duration::from_secs(60);

/// A sliding-window rate limiter for failed join attempts, keyed by address.
#[derive(Debug, Default)]
pub(crate) struct JoinRateLimiter {
    recent: BTreeMap<IpAddr, Vec<Instant>>,
}

impl JoinRateLimiter {
    /// Returns whether an address may attempt a join. While the table is full, only the addresses
    /// in it may, because the failures of others could not be counted.
    pub(crate) fn allows(&mut self, address: IpAddr, now: Instant) -> bool {
        self.recent.retain(|_, times| {
            times.retain(|at| now.since(*at) < MINUTE);
            !times.is_empty()
        });
        match self.recent.get(&address) {
            Some(failures) => failures.len() < FAILED_JOINS_PER_MINUTE,
            None => self.recent.len() < MAX_TRACKED_ADDRESSES,
        }
    }

    /// Records a failed attempt, unless the address has reached its limit in the meantime.
    pub(crate) fn record_failure(&mut self, address: IpAddr, now: Instant) {
        if self.allows(address, now) {
            self.recent.entry(address).or_default().push(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const CLIENT_B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    #[test]
    fn five_failures_block_an_address_for_a_minute() {
        let (mut limiter, start) = (JoinRateLimiter::default(), Instant::default());
        for _ in 0..FAILED_JOINS_PER_MINUTE {
            assert!(limiter.allows(CLIENT_A, start));
            limiter.record_failure(CLIENT_A, start);
        }
        assert!(!limiter.allows(CLIENT_A, start + MINUTE - Duration::from_nanos(1)));
        assert!(limiter.allows(CLIENT_B, start), "other addresses must be unaffected");
        assert!(limiter.allows(CLIENT_A, start + MINUTE));
    }

    #[test]
    fn tracked_addresses_are_bounded() {
        let (mut limiter, start) = (JoinRateLimiter::default(), Instant::default());
        (0..5_000_u32).for_each(|n| limiter.record_failure(IpAddr::V4(n.into()), start));
        assert_eq!(limiter.recent.len(), MAX_TRACKED_ADDRESSES);
        assert!(!limiter.allows(CLIENT_A, start));
    }
}
