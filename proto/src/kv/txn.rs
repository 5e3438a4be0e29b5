//! Store commands and transactions: the only ways to change the store.
//!
//! They are stored in the Raft log and sent between nodes in a versioned envelope
//! ([`crate::codec`]), so new variants must be appended.
//!
//! Invariant: applying a command is deterministic. It reads no clock, uses no randomness and does
//! not depend on object kinds.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxn, ConditionalTxnResult, MAX_DELETED, op_limit},
        key::Key,
        lease::{LeaseCheckpoint, LeaseId, MAX_LEASE_KEYS},
    },
};

/// Maximum number of compares, and of operations in each branch, of one transaction. As in etcd, the longest section of
/// a nested transaction is subtracted from this number.
/// Manual: limits/kv
pub const MAX_OPERATIONS: usize = 128;

/// Maximum size of the keys and values of one transaction, as in etcd.
/// Manual: limits/kv; unit: bytes
pub const MAX_TXN: usize = 3 << 19;

/// The store's counter. Every transaction that writes takes one; the first is 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Revision(pub u64);

impl std::fmt::Display for Revision {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A stored document: canonical JSON, opaque to the store. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document(pub Bytes);

/// A command for the Raft state machine. New variants must be appended, and positions are never
/// reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Applies a transaction idempotently. A retry with the same `request` gets the original
    /// outcome.
    Apply {
        /// The idempotency key, chosen by the client.
        request: RequestId,
        /// The transaction.
        txn: Txn,
    },
    /// Applies a conditional transaction idempotently.
    Conditional {
        /// The idempotency key, chosen by the client.
        request: RequestId,
        /// The transaction.
        branch: ConditionalTxn,
    },
    /// Compacts the MVCC history before `revision`. Reads and watches of older revisions fail
    /// afterwards.
    Compact {
        /// The idempotency key, chosen by the client.
        request: RequestId,
        /// The oldest revision that can still be read.
        revision: Revision,
    },
    /// Grants a lease.
    Grant {
        /// The idempotency key, chosen by the client.
        request: RequestId,
        /// The lease ID, chosen by the client.
        lease: LeaseId,
        /// The TTL, from [`crate::lease::MIN_TTL`] to [`crate::lease::MAX_TTL`] seconds.
        ttl_seconds: u64,
    },
    /// Revokes a lease and deletes its attached keys in one revision.
    Revoke {
        /// The idempotency key, chosen by the client.
        request: RequestId,
        /// The lease to revoke.
        lease: LeaseId,
        /// If set, revokes only the lease granted at this log index, because the ID may have been
        /// reused since.
        granted: Option<u64>,
    },
    /// Records the remaining time of leases, from which the next leader continues. Only the leader
    /// proposes it.
    Checkpoint {
        /// The idempotency key.
        request: RequestId,
        /// The term in which the times were measured. They are ignored in an entry of another term.
        term: u64,
        /// The changes.
        #[serde(deserialize_with = "op_limit::list")]
        leases: Vec<LeaseCheckpoint>,
    },
}

impl Command {
    /// Returns the command's idempotency key.
    #[must_use]
    pub const fn request(&self) -> RequestId {
        match self {
            Self::Apply { request, .. }
            | Self::Conditional { request, .. }
            | Self::Compact { request, .. }
            | Self::Grant { request, .. }
            | Self::Revoke { request, .. }
            | Self::Checkpoint { request, .. } => *request,
        }
    }
}

/// An atomic set of writes with preconditions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Txn {
    /// All must hold, or nothing is written.
    #[serde(deserialize_with = "op_limit::list")]
    pub compares: Vec<Compare>,
    /// Written in order, under one revision.
    #[serde(deserialize_with = "op_limit::list")]
    pub writes: Vec<Write>,
}

/// Holds if the key was last written at `seen`; with `None`, if it does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The key that was read.
    pub key: Key,
    /// The revision at which it was last written, as it was read.
    pub seen: Option<Revision>,
}

/// One change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Creates or replaces.
    Put(Key, Document),
    /// Deletes; nothing happens if the key does not exist.
    Delete(Key),
}

/// The outcome of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The transaction was applied at this revision. A transaction that changes nothing returns the
    /// current revision.
    Applied(Revision),
    /// The compare on this key failed and nothing was written. The caller should re-read and retry.
    Stale(Key),
}

/// The outcome of a command. New variants must be appended, and positions are never reused. The
/// first two match [`Outcome`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The transaction was applied at this revision. A transaction that changes nothing returns the
    /// current revision.
    Applied(Revision),
    /// The compare on this key failed and nothing was written.
    Stale(Key),
    /// The result of a conditional transaction.
    Conditional(ConditionalTxnResult),
    /// The oldest revision that can be read from now on.
    Compacted(Revision),
    /// The lease is granted.
    Granted,
    /// The lease was revoked at this revision, or the current revision if it had no keys.
    Revoked(Revision),
    /// The command was rejected and had no effect.
    Rejected(CommandRejection),
}

/// The reason the state machine rejected a command. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum CommandRejection {
    /// The requested revision has been compacted.
    #[error("revisions before {oldest} are compacted")]
    Compacted {
        /// The oldest revision that can be read.
        oldest: Revision,
    },
    /// The requested revision does not exist yet.
    #[error("revision {requested} is a future revision: the store is at {current}")]
    FutureRevision {
        /// The requested revision.
        requested: Revision,
        /// The current revision.
        current: Revision,
    },
    /// The lease was never granted, or has expired or been revoked.
    #[error("lease {0} not found: it was never granted, or has expired or been revoked")]
    NoSuchLease(LeaseId),
    /// A lease with this ID already exists.
    #[error("lease {0} already exists: choose another ID")]
    LeaseExists(LeaseId),
    /// The lease has reached its key limit.
    #[error("lease {0} has reached the limit of {MAX_LEASE_KEYS} keys")]
    LeaseFull(LeaseId),
    /// The transaction deletes too many keys.
    #[error("transaction deletes more than the limit of {MAX_DELETED} keys: delete smaller ranges")]
    TooManyDeleted,
}

impl From<Outcome> for CommandOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Applied(revision) => Self::Applied(revision),
            Outcome::Stale(key) => Self::Stale(key),
        }
    }
}

impl Txn {
    /// Creates an empty transaction.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a compare.
    #[must_use]
    pub fn expect(mut self, key: Key, seen: Option<Revision>) -> Self {
        self.compares.push(Compare { key, seen });
        self
    }

    /// Creates an object. The transaction is stale if the key exists.
    #[must_use]
    pub fn create(self, key: Key, document: Document) -> Self {
        self.expect(key.clone(), None).put(key, document)
    }

    /// Replaces an object. The transaction is stale unless the object was last modified at `seen`.
    #[must_use]
    pub fn update(self, key: Key, seen: Revision, document: Document) -> Self {
        self.expect(key.clone(), Some(seen)).put(key, document)
    }

    /// Deletes an object. The transaction is stale unless the object was last modified at `seen`.
    #[must_use]
    pub fn remove(self, key: Key, seen: Revision) -> Self {
        self.expect(key.clone(), Some(seen)).delete(key)
    }

    /// Adds a write without a compare.
    #[must_use]
    pub fn put(mut self, key: Key, document: Document) -> Self {
        self.writes.push(Write::Put(key, document));
        self
    }

    /// Adds a deletion without a compare.
    #[must_use]
    pub fn delete(mut self, key: Key) -> Self {
        self.writes.push(Write::Delete(key));
        self
    }

    /// Returns the larger of the compare and write counts, which must not exceed
    /// [`MAX_OPERATIONS`].
    #[must_use]
    pub fn max_list_len(&self) -> usize {
        self.compares.len().max(self.writes.len())
    }

    /// Returns the sum of compares and writes. Callers that batch steps keep it within
    /// [`MAX_OPERATIONS`], which is always accepted.
    #[must_use]
    pub fn operations(&self) -> usize {
        self.compares.len() + self.writes.len()
    }

    /// Bytes of all keys and documents; at most [`MAX_TXN`] are accepted.
    #[must_use]
    pub fn size(&self) -> usize {
        let compares: usize = self.compares.iter().map(|compare| compare.key.as_str().len() + 9).sum();
        let writes: usize = self
            .writes
            .iter()
            .map(|write| match write {
                Write::Put(key, document) => key.as_str().len() + document.0.len(),
                Write::Delete(key) => key.as_str().len(),
            })
            .sum();
        compares + writes
    }
}

impl Write {
    /// The key that is written.
    #[must_use]
    pub const fn key(&self) -> &Key {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }
}

/// One applied change, as a watch delivers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The revision that wrote it; all changes of one transaction share it.
    pub revision: Revision,
    /// The key.
    pub key: Key,
    /// The new document and the revision that created the key; `None` if it was deleted.
    pub now: Option<Versioned>,
}

/// A document with its create and modify revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The document.
    pub document: Document,
    /// The revision that created the key.
    pub created: Revision,
    /// The revision that last wrote it.
    pub modified: Revision,
}
