//! The changes of user keys at the compacted revision, so that a watch can start there, as in etcd.
//!
//! Physical compaction removes that revision's operations, and keeps the values that they wrote. So a compaction first
//! copies the operations to one row. The row is in the `lease` column under the unused ID 0, where snapshots include it
//! and the previous version of Quorate ignores it.
//!
//! Invariant: the row is used only while it names the compacted revision.

use std::{io, ops::ControlFlow};

use quorate_proto::{
    kv::{txn::Revision, watch::Update},
    rpc::kv::is_user_key,
};

use super::{ApplyBatch, Meta, RevisionOp, read::build_update};
use crate::{
    record,
    storage::{
        View,
        columns::{self, Column},
    },
};

const ROW: [u8; 16] = [0; 16];

impl ApplyBatch<'_> {
    /// Copies the operations of a revision that is about to become the compacted one.
    pub(super) fn keep_operations(&mut self, revision: Revision) -> io::Result<()> {
        // The revision is either in this batch or in the view.
        let pending =
            self.updates.iter().filter(|update| update.revision == revision).flat_map(|update| &update.events);
        let mut operations: Vec<_> =
            pending.map(|event| RevisionOp { key: event.key.clone(), deleted: event.now.is_none() }).collect();
        let (from, to) = (columns::revision_key(revision, 0), columns::revision_key(Revision(revision.0 + 1), 0));
        self.view.scan(Column::Revisions, &from, Some(&to), &mut |_, row| {
            operations.push(RevisionOp::read(row)?.0);
            Ok(ControlFlow::Continue(()))
        })?;
        operations.retain(|operation| is_user_key(&operation.key));
        match record::encode(&(revision, operations)) {
            Ok(row) => self.batch.put(Column::Lease, ROW.to_vec(), row),
            // The keys exceed the size of a row, and so that of a watch's delivery.
            Err(_) => self.batch.delete(Column::Lease, ROW.to_vec()),
        }
        Ok(())
    }
}

/// Returns the changes of user keys that follow `after`, if they are those of the compacted revision
/// and were kept. They have no previous values.
pub(crate) fn oldest_update(view: &dyn View, after: Revision) -> io::Result<Option<Update>> {
    let compacted = Meta::load(view)?.compacted;
    if after.0.checked_add(1) != Some(compacted.0) {
        return Ok(None);
    }
    let Some(row) = view.get(Column::Lease, &ROW)? else { return Ok(None) };
    let (revision, operations): (Revision, Vec<RevisionOp>) = record::decode(&row)?;
    if revision != compacted {
        return Ok(None);
    }
    let operations = operations.into_iter().map(|operation| (revision, operation, Revision(0))).collect();
    build_update(view, revision, operations, None).map(Some)
}
