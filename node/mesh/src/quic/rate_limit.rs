//! How much strangers may ask of this node. Pure.
//!
//! Invariant: what is counted per address is forgotten when nothing of it is left, so that counting itself cannot fill the memory.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use quorate_proto::clock::Instant;

/// Joins tried per address and minute.
pub(crate) const JOINS_PER_MINUTE: usize = 5;
/// Joins under way at a time.
pub(crate) const JOINS_PENDING: usize = 64;
/// Connections for joining that there may be, whatever is said on them.
pub(crate) const JOINERS: usize = 256;
/// Those from one address: a few more than it may try joins, so that it is told about that.
pub(crate) const JOINERS_PER_ADDRESS: usize = 8;
/// Connections that strangers, and clients whom we know, may each have from one address.
pub(crate) const CONNECTIONS_PER_ADDRESS: usize = 64;
/// Addresses whose joins are remembered.
const REMEMBERED: usize = 4096;

const MINUTE: Duration = Duration::from_secs(60);

/// Joins tried lately, by address.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    lately: BTreeMap<IpAddr, Vec<Instant>>,
}

impl Attempts {
    /// Counts an attempt; `false` if it is one too many.
    pub(crate) fn allow(&mut self, address: IpAddr, now: Instant) -> bool {
        self.lately.retain(|_, tried| {
            tried.retain(|at| now.since(*at) < MINUTE);
            !tried.is_empty()
        });
        let known = self.lately.contains_key(&address);
        if !known && self.lately.len() >= REMEMBERED {
            return false;
        }
        let tried = self.lately.entry(address).or_default();
        let allowed = tried.len() < JOINS_PER_MINUTE;
        if allowed {
            tried.push(now);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    #[test]
    fn the_sixth_join_within_a_minute_waits_for_the_next_one() {
        let (mut attempts, start) = (Attempts::default(), Instant::default());
        for _ in 0..JOINS_PER_MINUTE {
            assert!(attempts.allow(HERE, start));
        }
        assert!(!attempts.allow(HERE, start + MINUTE - Duration::from_nanos(1)));
        assert!(attempts.allow(THERE, start), "others are not held up");
        assert!(attempts.allow(HERE, start + MINUTE));
    }

    #[test]
    fn many_addresses_do_not_fill_the_memory() {
        let (mut attempts, start) = (Attempts::default(), Instant::default());
        let allowed = (0..10_000_u32).filter(|n| attempts.allow(IpAddr::V4((*n).into()), start)).count();
        assert_eq!((allowed, attempts.lately.len()), (REMEMBERED, REMEMBERED));
    }
}
