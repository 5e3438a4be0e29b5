//! Per-client watch limit.
//!
//! A client with a watch on every one of its streams could not send another request and would hang
//! without an error. A client is one QUIC connection. Over HTTPS, a client is one address.
//!
//! Invariant: a client's entry is removed when its last watch ends.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};

use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Request, kv::KvRequest},
};

/// Maximum number of watches per QUIC client. A client has 256 streams, so some remain for other
/// requests.
pub(crate) const MAX_WATCHES: usize = 200;

/// Maximum number of watches per HTTPS client.
pub(crate) const MAX_HTTPS_WATCHES: usize = 10_000;

/// Maximum number of watches of all clients of one limiter.
const MAX_TOTAL_WATCHES: usize = 2 * MAX_HTTPS_WATCHES;

/// Counts watches per client address. Clones share the counts.
#[derive(Debug, Clone)]
pub(crate) struct WatchLimiter {
    counts: Arc<Mutex<BTreeMap<SocketAddr, usize>>>,
    per_client: usize,
}

/// A slot for one watch, released on drop.
#[derive(Debug)]
pub(crate) struct WatchPermit {
    limiter: WatchLimiter,
    client: SocketAddr,
}

impl WatchLimiter {
    /// Creates a limiter that allows each client `per_client` watches.
    pub(crate) fn new(per_client: usize) -> Self {
        Self { counts: Arc::default(), per_client }
    }

    /// Acquires a permit if `request` is a watch from a client. Returns `None` otherwise.
    ///
    /// # Errors
    /// Fails if the client or the node has reached its limit.
    pub(crate) fn acquire(
        &self,
        client: Option<SocketAddr>,
        request: &Request,
    ) -> Result<Option<WatchPermit>, ApiError> {
        let watches =
            matches!(request, Request::Watch(_) | Request::WatchFrom { .. } | Request::Store(KvRequest::Watch(_)));
        let Some(client) = client.filter(|_| watches) else { return Ok(None) };
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let limits = [
            ("client", counts.get(&client).copied().unwrap_or_default(), self.per_client),
            ("node", counts.values().sum(), MAX_TOTAL_WATCHES),
        ];
        if let Some((holder, _, limit)) = limits.into_iter().find(|(_, count, limit)| count >= limit) {
            let because = format!("this {holder} has reached the limit of {limit} watches");
            let error = ApiError::new(Reason::TooManyRequests, "failed to start the watch", because);
            return Err(error.hint("close one of the other watches"));
        }
        *counts.entry(client).or_default() += 1;
        Ok(Some(WatchPermit { limiter: self.clone(), client }))
    }
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let left = counts.get(&self.client).map_or(0, |count| count - 1);
        match left {
            0 => drop(counts.remove(&self.client)),
            left => drop(counts.insert(self.client, left)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::watch;

    #[test]
    fn watch_limit_applies_per_client() {
        let all = WatchLimiter::new(MAX_WATCHES);
        let [one, other] = [1, 2].map(|port| Some(SocketAddr::from(([10, 0, 0, 1], port))));
        let mut permits: Vec<_> = (0..MAX_WATCHES).map(|_| all.acquire(one, &watch()).unwrap()).collect();
        let error = all.acquire(one, &watch()).unwrap_err();
        assert_eq!(error.because, "this client has reached the limit of 200 watches");
        assert!(all.acquire(one, &Request::Status).unwrap().is_none(), "other requests are still allowed");
        assert!(all.acquire(other, &watch()).unwrap().is_some() && all.acquire(None, &watch()).unwrap().is_none());
        permits.pop();
        permits.push(all.acquire(one, &watch()).unwrap());
        drop(permits);
        assert_eq!(*all.counts.lock().unwrap(), BTreeMap::new());
    }
}
