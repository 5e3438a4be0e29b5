//! How many connections each endpoint has open: counted while they last.
//!
//! Invariant: a count falls when its [`Load`] is dropped, whatever ended the connection.

use std::{
    collections::BTreeMap,
    net::SocketAddrV4,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Counts by endpoint. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Loads(Arc<Mutex<BTreeMap<SocketAddrV4, usize>>>);

/// One connection, counted until it is dropped.
#[derive(Debug)]
pub(crate) struct Load {
    endpoint: SocketAddrV4,
    loads: Loads,
}

impl Loads {
    /// How many an endpoint has.
    pub(crate) fn of(&self, endpoint: SocketAddrV4) -> usize {
        self.lock().get(&endpoint).copied().unwrap_or_default()
    }

    /// Counts one more.
    pub(crate) fn add(&self, endpoint: SocketAddrV4) -> Load {
        *self.lock().entry(endpoint).or_default() += 1;
        Load { endpoint, loads: self.clone() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddrV4, usize>> {
        // A count stays usable whoever panicked beside it.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let mut counts = self.loads.lock();
        if let Some(count) = counts.get_mut(&self.endpoint) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.endpoint);
            }
        }
    }
}
