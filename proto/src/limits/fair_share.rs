//! Fair-share concurrency limiter for connections, requests, bytes and forwarded DNS queries. Its
//! clients are IP addresses by default.
//!
//! Unlike a rate limit, it bounds the permits held at one time. A client gets a permit only while
//! more permits are free than it already holds. One client can therefore take about half, and
//! exhausting the limiter takes many clients. See Choudhury and Hahne, "Dynamic Queue Length
//! Thresholds for Shared-Memory Packet Switches" (1998).
//!
//! Invariant: neither the total nor the per-client limit is exceeded, and dropping a permit
//! releases it. A client without permits has no entry, so memory use is bounded.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

/// A pool of permits with per-client accounting. Clones share the pool.
#[derive(Debug, Clone)]
pub struct FairShareLimiter<Client: Ord + Clone = IpAddr> {
    capacity: usize,
    max_per_client: usize,
    counts: Arc<Mutex<PermitCounts<Client>>>,
}

/// One or more permits, released on drop.
#[derive(Debug)]
pub struct Permit<Client: Ord + Clone = IpAddr> {
    limiter: FairShareLimiter<Client>,
    client: Client,
    amount: usize,
}

/// One client's use of a limiter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of permits that the client holds.
    pub held: usize,
    /// The largest number that it could acquire at once.
    pub available: usize,
}

#[derive(Debug)]
struct PermitCounts<Client> {
    all: usize,
    by_client: BTreeMap<Client, usize>,
}

impl<Client: Ord + Clone> FairShareLimiter<Client> {
    /// Creates a limiter with `capacity` permits in total.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let counts = PermitCounts { all: 0, by_client: BTreeMap::new() };
        Self { capacity, max_per_client: capacity, counts: Arc::new(Mutex::new(counts)) }
    }

    /// Creates a limiter that gives each client `max` permits, and has no total.
    #[must_use]
    pub fn per_client(max: usize) -> Self {
        Self::new(usize::MAX).with_max_per_client(max)
    }

    /// Limits each client to at most `max` permits.
    #[must_use]
    pub fn with_max_per_client(self, max: usize) -> Self {
        Self { max_per_client: max, ..self }
    }

    /// Acquires `amount` permits, or returns `None` if they exceed the client's share.
    #[must_use]
    pub fn try_acquire_many(&self, client: &Client, amount: usize) -> Option<Permit<Client>> {
        let mut counts = self.counts.lock();
        let Usage { held, available } = self.usage_in(&counts, client);
        if amount > available {
            return None;
        }
        counts.all += amount;
        counts.by_client.insert(client.clone(), held + amount);
        Some(Permit { limiter: self.clone(), client: client.clone(), amount })
    }

    /// Returns what a client holds, and what it could still acquire.
    #[must_use]
    pub fn usage(&self, client: &Client) -> Usage {
        self.usage_in(&self.counts.lock(), client)
    }

    /// Returns the number of permits in use.
    #[must_use]
    pub fn in_use(&self) -> usize {
        self.counts.lock().all
    }

    fn usage_in(&self, counts: &PermitCounts<Client>, client: &Client) -> Usage {
        let held = counts.by_client.get(client).copied().unwrap_or_default();
        let free = self.capacity - counts.all;
        Usage { held, available: self.max_per_client.min(free).saturating_sub(held) }
    }
}

impl FairShareLimiter<IpAddr> {
    /// Limits each address to at most `max` permits.
    #[must_use]
    pub fn with_max_per_address(self, max: usize) -> Self {
        self.with_max_per_client(max)
    }

    /// Acquires a permit, or returns `None` if the address has reached its share.
    #[must_use]
    pub fn try_acquire(&self, address: IpAddr) -> Option<Permit> {
        self.try_acquire_many(&address.to_canonical(), 1)
    }
}

impl<Client: Ord + Clone> Drop for Permit<Client> {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock();
        let PermitCounts { all, by_client } = &mut *counts;
        *all -= self.amount;
        match by_client.get_mut(&self.client) {
            Some(held) if *held > self.amount => *held -= self.amount,
            _ => _ = by_client.remove(&self.client),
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
        assert_eq!((limiter.in_use(), limiter.counts.lock().by_client.len()), (0, 0));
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

    #[test]
    fn amount_is_granted_only_if_it_fits_in_the_share() {
        let limiter = FairShareLimiter::new(100);
        let _first = limiter.try_acquire_many(&"ada", 30).unwrap();
        assert_eq!(limiter.usage(&"ada"), Usage { held: 30, available: 40 });
        assert!(limiter.try_acquire_many(&"ada", 41).is_none());
        assert_eq!(limiter.usage(&"bob"), Usage { held: 0, available: 70 });
        drop(limiter.try_acquire_many(&"ada", 40).unwrap());
        assert_eq!(limiter.in_use(), 30);
    }
}
