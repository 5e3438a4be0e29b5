//! Common client interface to Quorate and etcd, with the operations that are benchmarked or
//! checked.
//!
//! Both stores get the same load: the same keys and values, one operation per request, and one
//! request in flight per client.

use std::{fmt, sync::Arc};

use quorate_proto::{
    ids::RequestId,
    kv::{
        key::Key,
        txn::{Change, Outcome, Revision, Txn, Versioned},
    },
};

use super::{grpc, quic};
use crate::error::BoxError;

/// A connection to one node.
#[derive(Debug, Clone)]
pub enum Session {
    /// To an etcd member.
    Etcd(grpc::Connection),
    /// To a Quorate node.
    Quorate(Arc<quic::Connection>),
}

/// A watch on either store.
#[derive(Debug)]
pub enum WatchStream {
    /// On an etcd member.
    Etcd(grpc::Watch),
    /// On a Quorate node.
    Quorate(quic::Watch),
}

/// The result of a range read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows {
    /// The store's revision at the time of the response.
    pub revision: Revision,
    /// The rows, in key order.
    pub rows: Vec<(Key, Versioned)>,
}

/// Error for a watch whose start revision is compacted. The watch can resume after the contained
/// revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compacted(pub Revision);

impl fmt::Display for Compacted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the history up to revision {} is compacted", self.0)
    }
}

impl std::error::Error for Compacted {}

/// Formats the key with the given number in a bucket.
#[must_use]
pub fn key(bucket: &str, number: u64) -> String {
    format!("/kv/{bucket}/_/{number:08}")
}

impl Session {
    /// Puts a value and waits for the acknowledgement.
    ///
    /// # Errors
    /// If the write is not acknowledged.
    pub async fn put(&self, key: &str, value: &[u8]) -> Result<(), BoxError> {
        match self {
            Self::Etcd(connection) => connection.put(key, value).await,
            Self::Quorate(connection) => connection.put(key, value).await,
        }
    }

    /// Executes a transaction. etcd ignores the request ID, and its driver supports at most one
    /// compare.
    ///
    /// # Errors
    /// The API error, or the transport error if there is no response.
    pub async fn transact(&self, request: RequestId, txn: Txn) -> Result<Outcome, BoxError> {
        match self {
            Self::Etcd(connection) => connection.transact(&txn).await,
            Self::Quorate(connection) => connection.transact(request, txn).await,
        }
    }

    /// Reads all keys with a prefix: linearizably, from the node's local state if `stale` is set,
    /// or at revision `at`.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn rows(&self, prefix: &str, stale: bool, at: Option<Revision>) -> Result<Rows, BoxError> {
        match self {
            Self::Etcd(connection) => connection.rows(prefix, stale, at).await,
            Self::Quorate(connection) => connection.rows(prefix, stale, at).await,
        }
    }

    /// Reads the value of a key.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn get(&self, key: &str, stale: bool) -> Result<Option<Vec<u8>>, BoxError> {
        match self {
            Self::Etcd(connection) => connection.get(key, stale).await,
            Self::Quorate(connection) => connection.get(key, stale).await,
        }
    }

    /// Compacts the history before `revision`.
    ///
    /// # Errors
    /// If the compaction is not acknowledged, or the revision is already compacted.
    pub async fn compact(&self, revision: Revision) -> Result<(), BoxError> {
        match self {
            Self::Etcd(connection) => connection.compact(revision).await,
            Self::Quorate(connection) => connection.compact(revision).await,
        }
    }

    /// Watches all keys with a prefix, starting after a revision.
    ///
    /// # Errors
    /// If the watch cannot be created. The error is [`Compacted`] if its start revision is
    /// compacted.
    pub async fn watch_prefix(&self, prefix: &str, after: Revision) -> Result<WatchStream, BoxError> {
        Ok(match self {
            Self::Etcd(connection) => WatchStream::Etcd(connection.watch_prefix(prefix, after).await?),
            Self::Quorate(connection) => WatchStream::Quorate(connection.watch_prefix(prefix, after).await?),
        })
    }

    /// Watches a key. Returns once the watch is established.
    ///
    /// # Errors
    /// If the watch cannot be created.
    pub async fn watch(&self, key: &str) -> Result<WatchStream, BoxError> {
        Ok(match self {
            Self::Etcd(connection) => WatchStream::Etcd(connection.watch(key).await?),
            Self::Quorate(connection) => WatchStream::Quorate(connection.watch(key).await?),
        })
    }

    /// Returns whether the connected node is the leader.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn is_leader(&self) -> Result<bool, BoxError> {
        match self {
            Self::Etcd(connection) => connection.leader_term().await.map(|term| term.is_some()),
            Self::Quorate(connection) => connection.is_leader().await,
        }
    }

    /// Returns the current term if the connected node is the leader.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn leader_term(&self) -> Result<Option<u64>, BoxError> {
        match self {
            Self::Etcd(connection) => connection.leader_term().await,
            Self::Quorate(connection) => connection.leader_term().await,
        }
    }
}

impl WatchStream {
    /// Waits for the changes of the next revision.
    ///
    /// # Errors
    /// If the watch ends. The error is [`Compacted`] if it has fallen behind a compaction.
    pub async fn changes(&mut self) -> Result<Arc<[Change]>, BoxError> {
        match self {
            Self::Etcd(watch) => watch.changes().await,
            Self::Quorate(watch) => watch.changes().await,
        }
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// If the watch ends.
    pub async fn next(&mut self) -> Result<(), BoxError> {
        match self {
            Self::Etcd(watch) => watch.next().await,
            Self::Quorate(watch) => watch.next().await,
        }
    }
}
