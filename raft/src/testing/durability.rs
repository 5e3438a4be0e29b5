//! Durability checks on simulated disks: whether a majority would retain every applied entry after
//! a power loss, and whether Raft's [`Invariants`] hold.
//!
//! The checks never rely on what nodes report. They read the data that a node would find on its
//! disk after a power loss.

use std::io;

use quorate_proto::ids::NodeId;

use crate::{
    consensus::log_store::purged,
    mvcc::Meta,
    record::{self, Entry, LogId},
    storage::{
        MemoryEngine, View,
        columns::{self, Column},
        with_view,
    },
};

mod invariants;

pub use invariants::Invariants;

/// The last entry that a node has applied. It must be committed, and therefore durable on a
/// majority of the voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry {
    id: LogId,
    /// The voters as of that entry.
    pub voters: Vec<NodeId>,
}

impl AppliedEntry {
    /// Reads the last applied entry from a node's disk. Returns `None` during a membership change,
    /// when the quorum is ambiguous.
    #[must_use]
    pub fn from_disk(disk: &MemoryEngine) -> Option<Self> {
        let meta = with_view(disk, |view| Meta::load(view)).ok()?;
        let (id, membership) = (meta.applied?, meta.membership);
        match membership.membership.voters.as_slice() {
            [voters] if membership.log < Some(id) => Some(Self { id, voters: voters.iter().copied().collect() }),
            _ => None,
        }
    }

    /// Returns the entry's log index.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.id.index
    }

    /// Returns `true` if `disk` would still have the entry after a power loss, in its log or its
    /// state.
    #[must_use]
    pub fn is_durable_on(&self, disk: &MemoryEngine) -> bool {
        with_view(&disk.crash(), |view| contains_entry(view, self.id)).unwrap_or(false)
    }
}

/// Returns `true` if a committed entry is present in the log or applied to the state.
fn contains_entry(view: &dyn View, id: LogId) -> io::Result<bool> {
    let covered = purged(view)?.max(Meta::load(view)?.applied);
    Ok(covered.is_some_and(|upto| upto.index >= id.index) || entry(view, id.index)?.is_some_and(|entry| entry.id == id))
}

/// Reads a log entry.
fn entry(view: &dyn View, index: u64) -> io::Result<Option<Entry>> {
    view.get(Column::RaftLog, &columns::log_key(index))?.map(|row| record::decode_checksummed(&row)).transpose()
}
