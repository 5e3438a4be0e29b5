//! What simulated disks have of agreement: whether a majority keeps what any node has applied, whatever becomes of the power, and whether
//! Raft's [`Invariants`] hold.
//!
//! Invariant: nothing here is known from what nodes say; it is read from where they would find it after a power cut.

use std::io;

use quorate_proto::ids::NodeId;

use crate::{
    consensus::log_store::purged,
    mvcc::Meta,
    record::{self, Entry, LogId},
    storage::{
        Memory, View,
        columns::{self, Column},
        look,
    },
};

mod invariants;

pub use invariants::Invariants;

/// The last entry that a node has applied: it must be committed, and so be on the disks of a majority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    id: LogId,
    /// Who votes, as of that entry.
    pub voters: Vec<NodeId>,
}

impl Applied {
    /// What the node of a disk has applied; `None` if it cannot be told who has to agree, because the voters are being changed.
    #[must_use]
    pub fn of(disk: &Memory) -> Option<Self> {
        let meta = look(disk, |view| Meta::load(view)).ok()?;
        let (id, membership) = (meta.applied?, meta.membership);
        match membership.membership.voters.as_slice() {
            [voters] if membership.log < Some(id) => Some(Self { id, voters: voters.iter().copied().collect() }),
            _ => None,
        }
    }

    /// Its number in the log.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.id.index
    }

    /// Whether a disk would have the entry after a power cut: in its log, or in its state.
    #[must_use]
    pub fn is_on(&self, disk: &Memory) -> bool {
        look(&disk.crash(), |view| has(view, self.id)).unwrap_or(false)
    }
}

/// Whether an entry that is committed is there: in the log, or in the state.
fn has(view: &dyn View, id: LogId) -> io::Result<bool> {
    let whole = purged(view)?.max(Meta::load(view)?.applied);
    Ok(whole.is_some_and(|upto| upto.index >= id.index) || entry(view, id.index)?.is_some_and(|entry| entry.id == id))
}

/// An entry of the log.
fn entry(view: &dyn View, index: u64) -> io::Result<Option<Entry>> {
    view.get(Column::RaftLog, &columns::log_key(index))?.map(|row| record::unseal(&row)).transpose()
}
