//! Per-client watch limit.
//!
//! A client with a watch on every one of its streams could not send another request and would hang
//! without an error. A client is one QUIC connection. Over HTTPS, where each watch uses its own
//! connection, a client is one address.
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

/// Maximum number of watches per client. A client has 256 streams or HTTPS connections, so some
/// remain for other requests.
pub(crate) const MAX_WATCHES: usize = 200;

/// Counts watches per client address. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchLimiter(Arc<Mutex<BTreeMap<SocketAddr, usize>>>);

/// A slot for one watch, released on drop.
#[derive(Debug)]
pub(crate) struct WatchPermit {
    limiter: WatchLimiter,
    client: SocketAddr,
}

impl WatchLimiter {
    /// Acquires a permit if `request` is a watch from a client. Returns `None` otherwise.
    ///
    /// # Errors
    /// Fails if the client has reached the limit.
    pub(crate) fn acquire(
        &self,
        client: Option<SocketAddr>,
        request: &Request,
    ) -> Result<Option<WatchPermit>, ApiError> {
        let watches =
            matches!(request, Request::Watch(_) | Request::WatchFrom { .. } | Request::Store(KvRequest::Watch(_)));
        let Some(client) = client.filter(|_| watches) else { return Ok(None) };
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(client).or_default();
        if *count == MAX_WATCHES {
            let because = format!("this client has reached the limit of {MAX_WATCHES} watches");
            let error = ApiError::new(Reason::TooManyRequests, "failed to start the watch", because);
            return Err(error.hint("close one of the other watches"));
        }
        *count += 1;
        Ok(Some(WatchPermit { limiter: self.clone(), client }))
    }
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        let all = WatchLimiter::default();
        let [one, other] = [1, 2].map(|port| Some(SocketAddr::from(([10, 0, 0, 1], port))));
        let mut permits: Vec<_> = (0..MAX_WATCHES).map(|_| all.acquire(one, &watch()).unwrap()).collect();
        let error = all.acquire(one, &watch()).unwrap_err();
        assert_eq!(error.because, "this client has reached the limit of 200 watches");
        assert!(all.acquire(one, &Request::Status).unwrap().is_none(), "other requests are still allowed");
        assert!(all.acquire(other, &watch()).unwrap().is_some() && all.acquire(None, &watch()).unwrap().is_none());
        permits.pop();
        permits.push(all.acquire(one, &watch()).unwrap());
        drop(permits);
        assert_eq!(*all.0.lock().unwrap(), BTreeMap::new());
    }
}
