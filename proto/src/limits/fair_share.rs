//! Who holds how much of what there is only so much of: connections, handshakes, questions that wait for others.
//!
//! An address gets another place only while more are free than it has, as queues share the memory of a switch (Choudhury and Hahne: Dynamic Queue
//! Length Thresholds for Shared-Memory Packet Switches, 1998). One that is alone may have half of them, and it takes many to leave nothing for others.
//!
//! Invariant: no more places are taken than there are, in all and by one address; each is given back when it is dropped. An address that holds none
//! is forgotten, so that counting itself cannot fill the memory.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Places, and how many of them each address has taken. Clones share them.
#[derive(Debug, Clone)]
pub struct Places {
    all: usize,
    each: usize,
    taken: Arc<Mutex<Taken>>,
}

/// One that is taken, until this is dropped.
#[derive(Debug)]
pub struct Place {
    places: Places,
    address: IpAddr,
}

#[derive(Debug, Default)]
struct Taken {
    all: usize,
    by: BTreeMap<IpAddr, usize>,
}

impl Places {
    /// So many in all.
    #[must_use]
    pub fn new(all: usize) -> Self {
        Self { all, each: all, taken: Arc::default() }
    }

    /// Of these, so many at most for each address.
    #[must_use]
    pub fn each(self, most: usize) -> Self {
        Self { each: most, ..self }
    }

    /// Takes a place, if there is one for this address.
    #[must_use]
    pub fn take(&self, address: IpAddr) -> Option<Place> {
        let address = address.to_canonical();
        let mut taken = self.lock();
        let (own, free) = (taken.by.get(&address).copied().unwrap_or_default(), self.all - taken.all);
        if own >= self.each.min(free) {
            return None;
        }
        taken.all += 1;
        taken.by.insert(address, own + 1);
        Some(Place { places: self.clone(), address })
    }

    /// How many are taken.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.lock().all
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        // No count is left half changed by a panic.
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.lock();
        let Taken { all, by } = &mut *taken;
        *all -= 1;
        match by.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = by.remove(&self.address),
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
    fn what_was_taken_is_given_back_and_nobody_is_remembered_for_it() {
        let places = Places::new(2).each(1);
        let [one, other, third] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(address);
        let first = places.take(one);
        assert!(first.is_some() && places.take(one).is_none());
        let second = places.take(other);
        assert!(second.is_some() && places.take(third).is_none());
        drop((first, second));
        assert_eq!((places.taken(), places.lock().by.len()), (0, 0));
        assert!(places.take(one).is_some());
    }

    #[test]
    fn whoever_takes_all_that_it_gets_leaves_as_many_for_others() {
        let places = Places::new(1024);
        let all_of = |last: u8| std::iter::from_fn(|| places.take([10, 0, 0, last].into())).collect::<Vec<_>>();
        assert_eq!([1, 2, 3].map(all_of).map(|held| held.len()), [512, 256, 128]);
    }

    #[test]
    fn an_ipv4_address_seen_through_an_ipv6_socket_is_the_same_address() {
        let places = Places::new(2).each(1);
        let _held = places.take(address("10.0.0.1"));
        assert!(places.take(address("::ffff:10.0.0.1")).is_none());
    }
}
