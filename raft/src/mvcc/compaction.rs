//! Physical compaction: garbage collection of MVCC versions below the compacted revision.
//!
//! Each node compacts independently, in small steps, whenever `compacted_rev` is ahead of the
//! oldest row in `kv_rev`. It needs no saved progress to resume after a restart or a snapshot
//! install.
//!
//! Invariant: operations are compacted in order. After an operation is compacted, its key has no
//! older version, and no version at all if it was a deletion. Newer versions hide the removed ones
//! whether or not later steps run. Each step is idempotent.

use std::{io, ops::ControlFlow};

use quorate_proto::kv::txn::Revision;

use super::{Meta, RevisionOp};
use crate::{
    record,
    storage::{
        Batch, View,
        columns::{self, Column},
    },
};

/// One step of physical compaction.
pub(crate) struct CompactionStep {
    /// The deletions of this step.
    pub(crate) batch: Batch,
    /// The key at which the next step starts.
    pub(crate) next: Vec<u8>,
}

/// Computes the next step, covering at most `operations` operations from `from`. Returns `None` if
/// nothing is left.
///
/// The first step starts at the empty key. Any step may do so, but it then has to skip the
/// tombstones of earlier steps.
pub(crate) fn compaction_step(view: &dyn View, from: &[u8], operations: usize) -> io::Result<Option<CompactionStep>> {
    let compacted = Meta::load(view)?.compacted;
    let end = columns::revision_key(Revision(compacted.0 + 1), 0);
    let mut batch = Batch::default();
    let mut range: Option<(Vec<u8>, Vec<u8>)> = None;
    let mut count = 0;
    view.scan(Column::Revisions, from, Some(&end), &mut |key, row| {
        let (revision, _) = columns::parse_revision_key(key)
            .ok_or_else(|| record::corruption_error("invalid kv_rev key".to_owned()))?;
        let (operation, before) = RevisionOp::read(row)?;
        let name = operation.key.as_str();
        if before != Revision(0) {
            batch.delete(Column::History, columns::history_key(name, before));
        }
        if operation.deleted {
            batch.delete(Column::History, columns::history_key(name, revision));
        }
        let mut next = key.to_vec();
        next.push(0);
        range.get_or_insert_with(|| (key.to_vec(), Vec::new())).1 = next;
        count += 1;
        Ok(if count < operations { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(range.map(|(first, next)| {
        // Delete only this step's range. Overlapping range tombstones make every RocksDB read of
        // the column quadratic in their number.
        batch.delete_range(Column::Revisions, first, next.clone());
        CompactionStep { batch, next }
    }))
}
