//! Active connection counts per endpoint.
//!
//! Invariant: dropping a [`ConnectionGuard`] decrements the count, however the connection ended.

use std::{collections::BTreeMap, net::SocketAddrV4, sync::Arc};

use parking_lot::Mutex;

/// Connection counts by endpoint. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub(crate) struct ActiveConnections(Arc<Mutex<BTreeMap<SocketAddrV4, usize>>>);

/// Counts as one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    endpoint: SocketAddrV4,
    counts: ActiveConnections,
}

impl ActiveConnections {
    /// Returns the number of active connections to an endpoint.
    pub(crate) fn count(&self, endpoint: SocketAddrV4) -> usize {
        self.0.lock().get(&endpoint).copied().unwrap_or_default()
    }

    /// Counts a new connection until the returned guard is dropped.
    pub(crate) fn add(&self, endpoint: SocketAddrV4) -> ConnectionGuard {
        *self.0.lock().entry(endpoint).or_default() += 1;
        ConnectionGuard { endpoint, counts: self.clone() }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let mut counts = self.counts.0.lock();
        if let Some(count) = counts.get_mut(&self.endpoint) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.endpoint);
            }
        }
    }
}
