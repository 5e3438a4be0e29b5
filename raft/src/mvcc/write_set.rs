//! A transaction's write set, before it is committed as a revision.
//!
//! Invariant: two writes to a key form one change, with the value of the last and the position of
//! the first. At most [`MAX_RECENT_BYTES`] bytes of previous values are held in memory, however
//! much a transaction deletes or replaces. Otherwise every node could run out of memory, and again
//! on each restart.

use std::{collections::BTreeMap, io};

use quorate_proto::kv::{
    key::Key,
    lease::LeaseId,
    txn::{Document, Revision},
};

use super::{ApplyBatch, KeyMeta, KeyVersion, MAX_RECENT_BYTES};
use crate::testing::mutants::{self, Mutant};

/// The writes of one transaction.
pub(super) struct WriteSet {
    revision: Revision,
    /// The written keys in order, with their state before the transaction.
    order: Vec<(Key, PreviousState)>,
    /// Total size of the documents in `order`, in bytes.
    held_bytes: usize,
    pub(super) after: BTreeMap<Key, Option<KeyVersion>>,
}

/// A key's state before the transaction.
pub(super) enum PreviousState {
    Known(Option<KeyMeta>),
    /// Not held in memory, and read again at commit.
    Unread,
}

/// A transaction's change to one key.
pub(super) struct KeyChange {
    pub(super) key: Key,
    pub(super) before: PreviousState,
    pub(super) next: Option<KeyVersion>,
}

/// Returns the version that results from writing `document` at `revision`.
pub(super) fn version_after_put(
    before: Option<&KeyMeta>,
    revision: Revision,
    document: &Document,
    lease: Option<LeaseId>,
) -> KeyVersion {
    KeyVersion {
        created: before.map_or(revision, |row| row.created),
        modified: revision,
        version: before.map_or(1, |row| row.version + u64::from(!mutants::is(Mutant::WriteUncounted))),
        lease: lease.map_or(0, |lease| lease.0.get()),
        value: document.0.clone(),
    }
}

impl WriteSet {
    pub(super) const fn new(revision: Revision) -> Self {
        Self { revision, order: Vec::new(), held_bytes: 0, after: BTreeMap::new() }
    }

    /// Creates or replaces a key.
    pub(super) fn put(
        &mut self,
        state: &ApplyBatch<'_>,
        key: &Key,
        document: &Document,
        lease: Option<LeaseId>,
    ) -> io::Result<()> {
        let before = self.key_meta(state, key)?;
        let next = version_after_put(before.as_ref(), self.revision, document, lease);
        self.set(key, before, Some(next));
        Ok(())
    }

    /// Deletes a key.
    pub(super) fn delete(&mut self, state: &ApplyBatch<'_>, key: &Key) -> io::Result<()> {
        let before = self.key_meta(state, key)?;
        self.set(key, before, None);
        Ok(())
    }

    /// Returns the revision and the changes, in transaction order.
    pub(super) fn into_changes(mut self) -> (Revision, Vec<KeyChange>) {
        let change = |(key, before): (Key, PreviousState)| {
            let next = self.after.remove(&key).flatten();
            KeyChange { key, before, next }
        };
        (self.revision, self.order.into_iter().map(change).collect())
    }

    /// Returns a key's version after the writes so far.
    pub(super) fn current(&self, state: &ApplyBatch<'_>, key: &Key) -> io::Result<Option<KeyVersion>> {
        match self.after.get(key) {
            Some(row) => Ok(row.clone()),
            None => state.current(key),
        }
    }

    /// Like [`Self::current`], but with the value only if it is in memory.
    pub(super) fn key_meta(&self, state: &ApplyBatch<'_>, key: &Key) -> io::Result<Option<KeyMeta>> {
        match self.after.get(key) {
            Some(row) => Ok(row.clone().map(KeyMeta::from)),
            None => state.key_meta(key),
        }
    }

    fn set(&mut self, key: &Key, before: Option<KeyMeta>, next: Option<KeyVersion>) {
        if self.after.insert(key.clone(), next).is_some() {
            return;
        }
        let held = self.held_bytes + before.as_ref().map_or(0, KeyMeta::resident_bytes);
        let before = if held <= MAX_RECENT_BYTES {
            self.held_bytes = held;
            PreviousState::Known(before)
        } else {
            PreviousState::Unread
        };
        self.order.push((key.clone(), before));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        mvcc::Meta,
        record,
        storage::{
            Batch, Engine as _, MemoryEngine,
            columns::{self, Column},
            with_view,
        },
    };

    #[test]
    fn previous_values_in_memory_are_bounded() {
        let (memory, mut rows) = (MemoryEngine::new(), Batch::default());
        let key = |number: usize| Key::new("", "pods", Some("default"), &number.to_string()).unwrap();
        let sizes = [MAX_RECENT_BYTES / 2, MAX_RECENT_BYTES / 2, MAX_RECENT_BYTES / 2, 1, 0];
        for (number, size) in sizes.into_iter().enumerate() {
            let value = vec![b'x'; size].into();
            let row = KeyVersion { created: Revision(1), modified: Revision(1), version: 1, lease: 0, value };
            let version = columns::history_key(key(number).as_str(), row.modified);
            rows.put(Column::History, version, record::encode(&Some(row)).unwrap());
        }
        memory.apply(rows).unwrap();
        let held = with_view(&memory, |view| {
            let (state, mut write_set) = (ApplyBatch::new(view, Meta::default()), WriteSet::new(Revision(2)));
            for number in 0..sizes.len() {
                assert!(state.key_meta(&key(number))?.is_some());
                write_set.delete(&state, &key(number))?;
            }
            let size = |change: KeyChange| match change.before {
                PreviousState::Known(before) => before.map(|row| row.size),
                PreviousState::Unread => None,
            };
            Ok(write_set.into_changes().1.into_iter().map(size).collect::<Vec<_>>())
        });
        assert_eq!(held.unwrap(), [Some(MAX_RECENT_BYTES / 2), Some(MAX_RECENT_BYTES / 2), None, None, Some(0)]);
    }
}
