//! Compaction: sweeping away what nobody may read any more.
//!
//! Every node sweeps for itself, in small steps, whenever `compacted_rev` is ahead of what `kv_rev` still holds: so it goes on after a
//! restart, or after a Raft snapshot was installed, without remembering anything.
//!
//! Invariant: operations are swept in their order. Once one is, its key has no older version, and none at all if it was a deletion: what
//! is newer hides what was removed, whether or not later steps are ever taken. A step done twice does no more than done once.

use std::{io, ops::ControlFlow};

use quorate_proto::kv::txn::Revision;

use super::{Meta, Operation};
use crate::{
    record,
    storage::{
        Batch, View,
        columns::{self, Column},
    },
};

/// A step of a sweep.
pub(crate) struct Step {
    /// What it removes.
    pub(crate) batch: Batch,
    /// Where the next one begins.
    pub(crate) next: Vec<u8>,
}

/// The next step of a sweep, of at most so many operations, which begins where the last one says; `None` if nothing is left from there on.
///
/// The first one begins at an empty key, as any may: but whoever begins there passes over all that was removed lately.
pub(crate) fn sweep(view: &dyn View, from: &[u8], operations: usize) -> io::Result<Option<Step>> {
    let compacted = Meta::load(view)?.compacted;
    let end = columns::revision_key(Revision(compacted.0 + 1), 0);
    let mut batch = Batch::default();
    let mut range: Option<(Vec<u8>, Vec<u8>)> = None;
    let mut swept = 0;
    view.scan(Column::Revisions, from, Some(&end), &mut |key, row| {
        let (revision, _) = columns::revision_of(key).ok_or_else(|| record::damaged("a key of kv_rev".to_owned()))?;
        let (operation, before) = Operation::read(row)?;
        let name = operation.key.as_str();
        let older = match before {
            Some(Revision(0)) => None,
            Some(before) => Some(columns::history_key(name, before)),
            None => version_before(view, name, revision)?,
        };
        if let Some(older) = older {
            batch.delete(Column::History, older);
        }
        if operation.deleted {
            batch.delete(Column::History, columns::history_key(name, revision));
        }
        let mut next = key.to_vec();
        next.push(0);
        range.get_or_insert_with(|| (key.to_vec(), Vec::new())).1 = next;
        swept += 1;
        Ok(if swept < operations { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(range.map(|(first, next)| {
        // Not from the beginning: ranges that overlap cost RocksDB the square of how many there are, whenever it reads the column.
        batch.delete_range(Column::Revisions, first, next.clone());
        Step { batch, next }
    }))
}

/// Where the newest version of a key before a revision is kept: to look for it takes ten times as long as all else.
fn version_before(view: &dyn View, key: &str, revision: Revision) -> io::Result<Option<Vec<u8>>> {
    let Some(before) = revision.0.checked_sub(1) else { return Ok(None) };
    let from = columns::history_key(key, Revision(before));
    let mut to = columns::history_key(key, Revision(0));
    to.push(0);
    let mut found = None;
    view.scan(Column::History, &from, Some(&to), &mut |key, _| {
        found = Some(key.to_vec());
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}
