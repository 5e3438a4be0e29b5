//! How many watches a client may have at a time: one with a watch on each of its streams could ask for nothing more, and would wait without
//! knowing why. A client is a connection to the port; over HTTPS, where each watch takes a connection, an address.
//!
//! Invariant: a client is forgotten with its last watch.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};

use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{Request, kv::StoreRequest},
};

/// The most watches of a client. It has 256 streams, or connections over HTTPS: some are left to ask with.
pub(crate) const MAX_WATCHES: usize = 200;

/// Counts the watches of clients, by where they come from. Clones count together.
#[derive(Debug, Clone, Default)]
pub(crate) struct Watching(Arc<Mutex<BTreeMap<SocketAddr, usize>>>);

/// A watch that is counted until this is dropped.
#[derive(Debug)]
pub(crate) struct Counted {
    all: Watching,
    client: SocketAddr,
}

impl Watching {
    /// Counts a request if it watches, and is a client's.
    ///
    /// # Errors
    /// If the client has as many watches as it may have.
    pub(crate) fn begin(&self, client: Option<SocketAddr>, request: &Request) -> Result<Option<Counted>, Refusal> {
        let watches =
            matches!(request, Request::Watch(_) | Request::WatchFrom { .. } | Request::Store(StoreRequest::Watch(_)));
        let Some(client) = client.filter(|_| watches) else { return Ok(None) };
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(client).or_default();
        if *count == MAX_WATCHES {
            let because = format!("this client has {MAX_WATCHES} watches, which is the limit");
            let refusal = Refusal::new(Reason::TooManyRequests, "the watch did not begin", because);
            return Err(refusal.hint("end one of them"));
        }
        *count += 1;
        Ok(Some(Counted { all: self.clone(), client }))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counts = self.all.0.lock().unwrap_or_else(PoisonError::into_inner);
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
    fn a_client_has_so_many_watches_and_others_are_not_held_up() {
        let all = Watching::default();
        let [one, other] = [1, 2].map(|port| Some(SocketAddr::from(([10, 0, 0, 1], port))));
        let mut begun: Vec<_> = (0..MAX_WATCHES).map(|_| all.begin(one, &watch()).unwrap()).collect();
        let refusal = all.begin(one, &watch()).unwrap_err();
        assert_eq!(refusal.because, "this client has 200 watches, which is the limit");
        assert!(all.begin(one, &Request::Status).unwrap().is_none(), "it may ask for other things");
        assert!(all.begin(other, &watch()).unwrap().is_some() && all.begin(None, &watch()).unwrap().is_none());
        begun.pop();
        begun.push(all.begin(one, &watch()).unwrap());
        drop(begun);
        assert_eq!(*all.0.lock().unwrap(), BTreeMap::new());
    }
}
