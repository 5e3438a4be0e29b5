//! A bounded set of connections that makes room by eviction.
//!
//! It is for connections whose user is not known. One user can have many addresses, and many users
//! can share one, so no share per address keeps room for everybody. A full pool therefore admits
//! the new connection, and evicts the oldest one of the client that has the most (longest queue
//! drop). Idle connections then lock nobody out, whatever their number.
//!
//! Invariant: the pool never exceeds its capacity, and a client without connections has no entry.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// Closes a connection.
type Close = Box<dyn FnOnce() + Send>;

/// A set of connections, grouped by client. Clones share the set.
#[derive(Clone)]
pub struct ConnectionPool<Client: Ord + Clone> {
    capacity: usize,
    connections: Arc<Mutex<Connections<Client>>>,
}

/// A connection's place in a pool. Dropping it frees the place without closing the connection.
pub struct Slot<Client: Ord + Clone> {
    pool: ConnectionPool<Client>,
    client: Client,
    id: u64,
}

struct Connections<Client> {
    count: usize,
    /// IDs increase, so the smallest one is the oldest connection.
    next_id: u64,
    by_client: BTreeMap<Client, BTreeMap<u64, Close>>,
}

impl<Client: Ord + Clone> ConnectionPool<Client> {
    /// Creates a pool for `capacity` connections.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let connections = Connections { count: 0, next_id: 0, by_client: BTreeMap::new() };
        Self { capacity, connections: Arc::new(Mutex::new(connections)) }
    }

    /// Admits a connection, and evicts another one if the pool is full. `close` is called if this
    /// connection is evicted later.
    #[must_use]
    pub fn admit(&self, client: Client, close: impl FnOnce() + Send + 'static) -> Slot<Client> {
        let mut connections = self.connections.lock();
        let evicted = if connections.count >= self.capacity { connections.evict() } else { None };
        let id = connections.next_id;
        connections.next_id += 1;
        connections.count += 1;
        connections.by_client.entry(client.clone()).or_default().insert(id, Box::new(close));
        drop(connections);
        if let Some(close_evicted) = evicted {
            close_evicted();
        }
        Slot { pool: self.clone(), client, id }
    }

    /// Returns the number of connections in the pool.
    #[must_use]
    pub fn in_use(&self) -> usize {
        self.connections.lock().count
    }
}

impl<Client: Ord + Clone> Connections<Client> {
    /// Removes the oldest connection of the clients that have the most.
    fn evict(&mut self) -> Option<Close> {
        let clients = self.by_client.iter();
        let (client, own) = clients.max_by_key(|(_, own)| (own.len(), Reverse(own.keys().next().copied())))?;
        let oldest = *own.keys().next()?;
        let client = client.clone();
        self.remove(&client, oldest)
    }

    fn remove(&mut self, client: &Client, id: u64) -> Option<Close> {
        let own = self.by_client.get_mut(client)?;
        let close = own.remove(&id)?;
        if own.is_empty() {
            self.by_client.remove(client);
        }
        self.count -= 1;
        Some(close)
    }
}

impl<Client: Ord + Clone> Drop for Slot<Client> {
    fn drop(&mut self) {
        // An evicted connection has already been removed.
        drop(self.pool.connections.lock().remove(&self.client, self.id));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Admits one connection for each of `clients` to a pool of four. Returns the positions of the
    /// evicted ones.
    fn evictions(clients: &str) -> Vec<usize> {
        let pool = ConnectionPool::new(4);
        let (sender, closed) = mpsc::channel();
        let mut slots = Vec::new();
        for (position, client) in clients.chars().enumerate() {
            let sender = sender.clone();
            slots.push(pool.admit(client, move || sender.send(position).unwrap()));
            assert!(pool.in_use() <= 4);
        }
        drop(slots);
        assert_eq!(pool.in_use(), 0);
        assert!(pool.connections.lock().by_client.is_empty());
        closed.try_iter().collect()
    }

    #[test]
    fn nothing_is_evicted_while_there_is_room() {
        assert!(evictions("aaaa").is_empty());
    }

    #[test]
    fn client_with_the_most_connections_loses_its_oldest() {
        assert_eq!(evictions("abbbbbc"), [1, 2, 3]);
    }

    #[test]
    fn oldest_connection_is_evicted_if_every_client_has_one() {
        assert_eq!(evictions("dcbaef"), [0, 1]);
    }
}
