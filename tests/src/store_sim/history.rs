//! History of client operations and watch events.
//!
//! Times are simulator ticks, and events in the same tick are concurrent.
//!
//! Invariant: the history contains only what a client can observe. An operation without a response
//! may have been applied, or may still be.

use std::{collections::BTreeSet, sync::Arc};

use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        key::Key,
        lease::LeaseId,
        query::{self, Query, Row},
        txn::{Change, Outcome, Revision, Txn, Versioned},
        watch::{Update, WatchFrom, WatchSpec},
    },
};

/// One client operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Index of the client.
    pub client: usize,
    /// The node that received the request.
    pub node: NodeId,
    /// Number of times that the node has started. Reads must be monotonic within one incarnation.
    pub incarnation: u64,
    /// Time of the call.
    pub called: u64,
    /// Time of the response, if there was one.
    pub returned: Option<u64>,
    /// The request and its response.
    pub action: ClientAction,
}

/// A request and its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientAction {
    /// A transaction.
    Write {
        /// The request ID, which retries reuse.
        request: RequestId,
        /// The requested transaction.
        txn: Txn,
        /// The response.
        response: WriteResult,
    },
    /// A read of all keys with a prefix.
    Read {
        /// The requested consistency.
        freshness: Freshness,
        /// The key prefix.
        prefix: String,
        /// The response, or `None` if the read failed.
        page: Option<Page>,
    },
}

/// The response to a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteResult {
    /// The write has a definite outcome.
    Decided(Outcome),
    /// The write was not applied and never will be.
    NotApplied,
    /// The outcome is unknown.
    Unknown,
}

/// Consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Includes every write that was acknowledged before the call.
    Linearizable,
    /// At this revision or a later one.
    AtLeast(Revision),
    /// The node's local state.
    Stale,
    /// At exactly this revision.
    At(Revision),
}

/// The rows that a read returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The revision of the rows.
    pub revision: Revision,
    /// The rows, in key order.
    pub rows: Vec<(Key, Versioned)>,
}

/// A range query and its exact response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryRecord {
    /// The query.
    pub query: Query,
    /// The page, or the oldest readable revision if the requested one was reported as compacted.
    pub response: Result<query::Page, Revision>,
}

/// The previous rows that a transaction returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousRows {
    /// The revision at which the transaction committed.
    pub revision: Revision,
    /// Each written key and its previous row, if it existed.
    pub before: Vec<(Key, Option<Row>)>,
}

/// The events that a watch delivered.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchHistory {
    /// The revision after which the watch starts.
    pub from: Revision,
    /// The delivered changes, grouped by revision, from all nodes that the watch was resumed on.
    pub delivered: Vec<Arc<[Change]>>,
    /// Revision ranges missed because of compaction, each excluding its start and including its
    /// end.
    pub missed: Vec<(Revision, Revision)>,
}

impl WatchHistory {
    /// Returns the revision that the watch has reached.
    #[must_use]
    pub fn upto(&self) -> Revision {
        let last = self.delivered.last().and_then(|changes| changes.first()).map(|change| change.revision);
        let missed = self.missed.last().map(|(_, upto)| *upto);
        last.max(missed).unwrap_or(self.from)
    }
}

/// The messages that a range watch received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeWatchHistory {
    /// The watch request. `WatchFrom::Now` is replaced by `WatchFrom::After` once a node reports
    /// the start revision.
    pub spec: WatchSpec,
    /// The received messages, from all nodes that the watch was resumed on.
    pub messages: Vec<WatchMessage>,
}

/// One message of a range watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchMessage {
    /// The events of one revision that match the range and the filters.
    Update(Update),
    /// All events up to this revision have been delivered.
    Progress(Revision),
    /// The history up to this revision is compacted, and the watch resumed after it.
    Compacted(Revision),
}

impl RangeWatchHistory {
    /// Returns the revision after which the watch starts.
    #[must_use]
    pub const fn start_revision(&self) -> Revision {
        match self.spec.from {
            WatchFrom::After(revision) => revision,
            WatchFrom::Now => Revision(0),
        }
    }

    /// Returns the revision that the watch has reached.
    #[must_use]
    pub fn upto(&self) -> Revision {
        self.messages.last().map_or(self.start_revision(), |message| match message {
            WatchMessage::Update(update) => update.revision,
            WatchMessage::Progress(revision) | WatchMessage::Compacted(revision) => *revision,
        })
    }
}

/// The history of a lease, as its holder observed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseHistory {
    /// The lease ID.
    pub lease: LeaseId,
    /// The lease's TTL.
    pub ttl_seconds: u64,
    /// The operations on the lease, in order.
    pub operations: Vec<LeaseOperation>,
}

/// One operation on a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseOperation {
    /// Time of the call.
    pub called: u64,
    /// Time of the response, if there was one.
    pub returned: Option<u64>,
    /// The requested action.
    pub action: LeaseAction,
    /// Whether the response reported the lease as alive, or `None` if the outcome is unknown.
    pub alive: Option<bool>,
}

/// An action on a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseAction {
    /// Grants the lease.
    Grant,
    /// Attaches the key with this number.
    Attach(u64),
    /// Renews the lease.
    KeepAlive,
    /// Revokes the lease.
    Revoke,
}

/// Everything that the clients of a run observed.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Reads and writes, in call order.
    pub operations: Vec<Operation>,
    /// Range queries, in response order.
    pub queries: Vec<QueryRecord>,
    /// Previous rows that transactions returned, in response order.
    pub previous_rows: Vec<PreviousRows>,
    /// One entry per watcher.
    pub watches: Vec<WatchHistory>,
    /// One entry per range watcher.
    pub range_watches: Vec<RangeWatchHistory>,
    /// Leases, in the order in which they were requested.
    pub leases: Vec<LeaseHistory>,
    /// The revisions for which a compaction was requested.
    pub compactions: BTreeSet<Revision>,
}
