//! Rate limits and connection limits for unauthenticated peers (pure).
//!
//! Invariant: an address without recent attempts has no entry, so the limiter's own memory use is
//! bounded.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use quorate_proto::clock::Instant;

/// Maximum join attempts per address and minute.
pub(crate) const JOINS_PER_MINUTE: usize = 5;
/// Maximum number of joins in flight.
pub(crate) const MAX_PENDING_JOINS: usize = 64;
/// Maximum number of join connections, including idle ones.
pub(crate) const MAX_JOIN_CONNECTIONS: usize = 256;
/// Maximum join connections per address. It is slightly above the attempt limit, so that a client
/// receives the rate limit error.
pub(crate) const MAX_JOIN_CONNECTIONS_PER_ADDRESS: usize = 8;
/// Maximum connections per address, counted separately for unauthenticated peers and authenticated
/// clients.
pub(crate) const CONNECTIONS_PER_ADDRESS: usize = 64;
/// Maximum number of addresses whose join attempts are tracked.
const MAX_TRACKED_ADDRESSES: usize = 4096;

const MINUTE: Duration = Duration::from_secs(60);

/// A sliding-window rate limiter for join attempts, keyed by address.
#[derive(Debug, Default)]
pub(crate) struct JoinRateLimiter {
    recent: BTreeMap<IpAddr, Vec<Instant>>,
}

impl JoinRateLimiter {
    /// Records an attempt, or returns `false` if it exceeds the limit.
    pub(crate) fn allow(&mut self, address: IpAddr, now: Instant) -> bool {
        self.recent.retain(|_, times| {
            times.retain(|at| now.since(*at) < MINUTE);
            !times.is_empty()
        });
        let known = self.recent.contains_key(&address);
        if !known && self.recent.len() >= MAX_TRACKED_ADDRESSES {
            return false;
        }
        let times = self.recent.entry(address).or_default();
        let allowed = times.len() < JOINS_PER_MINUTE;
        if allowed {
            times.push(now);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const CLIENT_B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    #[test]
    fn sixth_join_within_a_minute_is_rejected() {
        let (mut attempts, start) = (JoinRateLimiter::default(), Instant::default());
        for _ in 0..JOINS_PER_MINUTE {
            assert!(attempts.allow(CLIENT_A, start));
        }
        assert!(!attempts.allow(CLIENT_A, start + MINUTE - Duration::from_nanos(1)));
        assert!(attempts.allow(CLIENT_B, start), "other addresses must be unaffected");
        assert!(attempts.allow(CLIENT_A, start + MINUTE));
    }

    #[test]
    fn tracked_addresses_are_bounded() {
        let (mut attempts, start) = (JoinRateLimiter::default(), Instant::default());
        let allowed = (0..10_000_u32).filter(|n| attempts.allow(IpAddr::V4((*n).into()), start)).count();
        assert_eq!((allowed, attempts.recent.len()), (MAX_TRACKED_ADDRESSES, MAX_TRACKED_ADDRESSES));
    }
}
