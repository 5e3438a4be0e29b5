//! Fair-share concurrency limiter, keyed by client IP, for connections, handshakes and forwarded
//! DNS queries.
//!
//! Unlike a rate limit, it bounds the permits held at one time. A client gets a permit only while
//! more permits are free than it already holds. One client can therefore take at most half, and
//! exhausting the limiter takes many clients. See Choudhury and Hahne, "Dynamic Queue Length
//! Thresholds for Shared-Memory Packet Switches" (1998).
//!
//! Invariant: neither the total nor the per-address limit is exceeded, and dropping a permit
//! releases it. An address without permits has no entry, so memory use is bounded.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A pool of permits with per-address accounting. Clones share the pool.
#[derive(Debug, Clone)]
pub struct FairShareLimiter {
    capacity: usize,
    max_per_address: usize,
    counts: Arc<Mutex<PermitCounts>>,
}

/// A permit, released on drop.
#[derive(Debug)]
pub struct Permit {
    limiter: FairShareLimiter,
    address: IpAddr,
}

#[derive(Debug, Default)]
struct PermitCounts {
    all: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

impl FairShareLimiter {
    /// Creates a limiter with `all` permits in total.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity, max_per_address: capacity, counts: Arc::default() }
    }

    /// Limits each address to at most `max` permits.
    #[must_use]
    pub fn with_max_per_address(self, max: usize) -> Self {
        Self { max_per_address: max, ..self }
    }

    /// Acquires a permit, or returns `None` if the address has reached its share.
    #[must_use]
    pub fn try_acquire(&self, address: IpAddr) -> Option<Permit> {
        let address = address.to_canonical();
        let mut taken = self.lock();
        let (own, free) = (taken.by_address.get(&address).copied().unwrap_or_default(), self.capacity - taken.all);
        if own >= self.max_per_address.min(free) {
            return None;
        }
        taken.all += 1;
        taken.by_address.insert(address, own + 1);
        Some(Permit { limiter: self.clone(), address })
    }

    /// Returns the number of permits in use.
    #[must_use]
    pub fn in_use(&self) -> usize {
        self.lock().all
    }

    fn lock(&self) -> MutexGuard<'_, PermitCounts> {
        // A panic cannot leave the counts partly updated.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.limiter.lock();
        let PermitCounts { all, by_address } = &mut *taken;
        *all -= 1;
        match by_address.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = by_address.remove(&self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn dropped_permit_is_released_and_address_forgotten() {
        let limiter = FairShareLimiter::new(2).with_max_per_address(1);
        let [one, other, third] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(address);
        let first = limiter.try_acquire(one);
        assert!(first.is_some() && limiter.try_acquire(one).is_none());
        let second = limiter.try_acquire(other);
        assert!(second.is_some() && limiter.try_acquire(third).is_none());
        drop((first, second));
        assert_eq!((limiter.in_use(), limiter.lock().by_address.len()), (0, 0));
        assert!(limiter.try_acquire(one).is_some());
    }

    #[test]
    fn one_address_takes_at_most_half_of_free_permits() {
        let limiter = FairShareLimiter::new(1024);
        let all_of = |last: u8| std::iter::from_fn(|| limiter.try_acquire([10, 0, 0, last].into())).collect::<Vec<_>>();
        assert_eq!([1, 2, 3].map(all_of).map(|held| held.len()), [512, 256, 128]);
    }

    #[test]
    fn ipv4_mapped_address_counts_as_ipv4() {
        let limiter = FairShareLimiter::new(2).with_max_per_address(1);
        let _held = limiter.try_acquire(address("10.0.0.1"));
        assert!(limiter.try_acquire(address("::ffff:10.0.0.1")).is_none());
    }
}
