//! Writes that are planned one on top of the other, and proposed in one transaction (pure).

use quorate_objects::snapshot::{Snapshot, SnapshotError};
use quorate_proto::kv::txn::{Change, Txn, Versioned, Write};

/// The writes so far.
pub(super) struct Batch {
    /// The state on which to plan the next write. It keeps its revision, because shared caches go by that.
    pub snapshot: Snapshot,
    pub txn: Txn,
}

impl Batch {
    pub(super) fn new(snapshot: &Snapshot) -> Self {
        Self { snapshot: snapshot.clone(), txn: Txn::new() }
    }

    /// Appends a transaction that was planned on [`Self::snapshot`].
    pub(super) fn push(&mut self, next: Txn) -> Result<(), SnapshotError> {
        for compare in next.compares {
            // A compare of a key that the batch writes names a revision that the key does not have in the store.
            let is_covered = self.txn.compares.iter().any(|earlier| earlier.key == compare.key)
                || self.txn.writes.iter().any(|earlier| *earlier.key() == compare.key);
            if !is_covered {
                self.txn.compares.push(compare);
            }
        }
        let revision = self.snapshot.revision();
        for write in next.writes {
            let now = match &write {
                Write::Put(_, document) => {
                    Some(Versioned { document: document.clone(), created: revision, modified: revision })
                }
                Write::Delete(_) => None,
            };
            self.snapshot.apply(&Change { revision, key: write.key().clone(), now })?;
            self.txn.writes.retain(|earlier| earlier.key() != write.key());
            self.txn.writes.push(write);
        }
        Ok(())
    }
}
