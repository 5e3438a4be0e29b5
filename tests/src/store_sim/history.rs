//! What clients did and saw, as it happened.
//!
//! Times are ticks of the world: whatever happens within one tick counts as at the same time.
//!
//! Invariant: only what a client could know is here; an operation without an end may have been done, or may yet be.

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

/// An operation of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Who asked.
    pub client: usize,
    /// Whom.
    pub node: NodeId,
    /// Counts that node's starts: what it has shown, it has shown in one life.
    pub incarnation: u64,
    /// When it was asked for.
    pub called: u64,
    /// When it was answered, if it was.
    pub returned: Option<u64>,
    /// What was asked and answered.
    pub what: What,
}

/// What is asked, and the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum What {
    /// A transaction.
    Write {
        /// Retries carry the same.
        request: RequestId,
        /// What was asked for.
        txn: Txn,
        /// The answer.
        answer: Written,
    },
    /// The keys that begin with a text.
    Read {
        /// How fresh it was asked to be.
        freshness: Freshness,
        /// The text.
        prefix: String,
        /// The answer; `None` if it was refused.
        page: Option<Page>,
    },
}

/// What a client was told of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Written {
    /// It was decided on.
    Decided(Outcome),
    /// It was not done, and will not be.
    NotDone,
    /// Nobody knows.
    Unknown,
}

/// How fresh a read is to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// It sees all that was acknowledged before it was asked for.
    Linearizable,
    /// At least this revision.
    AtLeast(Revision),
    /// Whatever the node has.
    Stale,
    /// The state as it was at this revision.
    At(Revision),
}

/// A state, as far as it was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// Of which revision.
    pub revision: Revision,
    /// The keys, in order.
    pub rows: Vec<(Key, Versioned)>,
}

/// A question about a range, and what was answered, word for word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Queried {
    /// The question.
    pub query: Query,
    /// The answer; or the oldest revision that can be read, if it was said that this one cannot.
    pub answer: Result<query::Page, Revision>,
}

/// What a transaction says that the keys it wrote were before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replaced {
    /// The revision that it became.
    pub revision: Revision,
    /// Each key, and what it was, if it was there.
    pub before: Vec<(Key, Option<Row>)>,
}

/// What a watch delivered.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Watched {
    /// After which revision it was to begin.
    pub from: Revision,
    /// What came, by revision, from whichever nodes it was taken up on.
    pub delivered: Vec<Arc<[Change]>>,
    /// What was compacted before it came: all after the first revision, up to the second.
    pub missed: Vec<(Revision, Revision)>,
}

impl Watched {
    /// Up to which revision it has come.
    #[must_use]
    pub fn upto(&self) -> Revision {
        let last = self.delivered.last().and_then(|changes| changes.first()).map(|change| change.revision);
        let missed = self.missed.last().map(|(_, upto)| *upto);
        last.max(missed).unwrap_or(self.from)
    }
}

/// What a watch of a range was told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Followed {
    /// What it had asked for. One from now on is one after a revision as soon as a node has said after which.
    pub spec: WatchSpec,
    /// What came, from whichever nodes it was taken up on.
    pub told: Vec<Told>,
}

/// One thing that a watch of a range was told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Told {
    /// What one revision did within its range and filters.
    Update(Update),
    /// That it was told everything up to this revision.
    Progress(Revision),
    /// That what follows is compacted up to this revision, after which it went on.
    Compacted(Revision),
}

impl Followed {
    /// After which revision it was to begin.
    #[must_use]
    pub const fn from(&self) -> Revision {
        match self.spec.from {
            WatchFrom::After(revision) => revision,
            WatchFrom::Now => Revision(0),
        }
    }

    /// Up to which revision it has come.
    #[must_use]
    pub fn upto(&self) -> Revision {
        self.told.last().map_or(self.from(), |told| match told {
            Told::Update(update) => update.revision,
            Told::Progress(revision) | Told::Compacted(revision) => *revision,
        })
    }
}

/// A lease, as whoever held it knows of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// Which.
    pub lease: LeaseId,
    /// For how long it lives unless it is kept alive.
    pub ttl_seconds: u64,
    /// What was done with it, one after the other.
    pub deeds: Vec<Deed>,
}

/// Something that is done with a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deed {
    /// When it was asked for.
    pub called: u64,
    /// When it was answered, if it was.
    pub returned: Option<u64>,
    /// What.
    pub what: Act,
    /// What was said of the lease; `None` if nobody knows.
    pub alive: Option<bool>,
}

/// What is done with leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// It is granted.
    Grant,
    /// A key of this number is attached to it.
    Attach(u64),
    /// It is kept alive.
    KeepAlive,
    /// It is ended.
    Revoke,
}

/// All that was recorded.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// By the order in which they were begun.
    pub operations: Vec<Operation>,
    /// By the order in which it was told.
    pub queried: Vec<Queried>,
    /// By the order in which it was told.
    pub replaced: Vec<Replaced>,
    /// By watcher.
    pub watches: Vec<Watched>,
    /// By watcher of a range.
    pub followed: Vec<Followed>,
    /// By the order in which they were asked for.
    pub leases: Vec<Held>,
    /// Before which revisions somebody asked to let go of the past.
    pub let_go: BTreeSet<Revision>,
}
