//! What a transaction comes to, before it takes its revision.
//!
//! Invariant: a key that is written twice is one change: the last write, at the place of the first. Of what was there before, no more is in
//! memory than [`RECENT`] bytes, however much a transaction deletes or replaces: every node would fall over it, and again when it starts.

use std::{collections::BTreeMap, io};

use quorate_proto::kv::{
    key::Key,
    lease::LeaseId,
    txn::{Document, Revision},
};

use super::{Applying, Current, Outline, RECENT};
use crate::testing::mutants::{self, Mutant};

/// The writes of one transaction.
pub(super) struct Draft {
    revision: Revision,
    /// What is written, and what was there before the transaction.
    order: Vec<(Key, Before)>,
    /// Bytes of the documents in `order`.
    held: usize,
    pub(super) after: BTreeMap<Key, Option<Current>>,
}

/// What was there before a transaction.
pub(super) enum Before {
    Known(Option<Outline>),
    /// It is read again when its turn comes.
    Unread,
}

/// What a transaction makes of a key.
pub(super) struct Change {
    pub(super) key: Key,
    pub(super) before: Before,
    pub(super) next: Option<Current>,
}

impl Current {
    /// What a key is once a revision has written a document to it.
    pub(super) fn written(
        before: Option<&Outline>,
        revision: Revision,
        document: &Document,
        lease: Option<LeaseId>,
    ) -> Self {
        Self {
            created: before.map_or(revision, |row| row.created),
            modified: revision,
            version: before.map_or(1, |row| row.version + u64::from(!mutants::is(Mutant::WriteUncounted))),
            lease: lease.map_or(0, |lease| lease.0.get()),
            value: document.0.clone(),
        }
    }
}

impl Draft {
    pub(super) const fn new(revision: Revision) -> Self {
        Self { revision, order: Vec::new(), held: 0, after: BTreeMap::new() }
    }

    /// Creates or replaces a key.
    pub(super) fn put(
        &mut self,
        state: &Applying<'_>,
        key: &Key,
        document: &Document,
        lease: Option<LeaseId>,
    ) -> io::Result<()> {
        let before = self.outline(state, key)?;
        let next = Current::written(before.as_ref(), self.revision, document, lease);
        self.set(key, before, Some(next));
        Ok(())
    }

    /// Deletes a key.
    pub(super) fn delete(&mut self, state: &Applying<'_>, key: &Key) -> io::Result<()> {
        let before = self.outline(state, key)?;
        self.set(key, before, None);
        Ok(())
    }

    /// The revision, and what becomes of each key, in the order of the transaction.
    pub(super) fn changed(mut self) -> (Revision, Vec<Change>) {
        let change = |(key, before): (Key, Before)| {
            let next = self.after.remove(&key).flatten();
            Change { key, before, next }
        };
        (self.revision, self.order.into_iter().map(change).collect())
    }

    /// What a key is after the writes so far.
    pub(super) fn current(&self, state: &Applying<'_>, key: &Key) -> io::Result<Option<Current>> {
        match self.after.get(key) {
            Some(row) => Ok(row.clone()),
            None => state.current(key),
        }
    }

    /// The same, without its value if that is not in memory.
    pub(super) fn outline(&self, state: &Applying<'_>, key: &Key) -> io::Result<Option<Outline>> {
        match self.after.get(key) {
            Some(row) => Ok(row.clone().map(Outline::from)),
            None => state.outline(key),
        }
    }

    fn set(&mut self, key: &Key, before: Option<Outline>, next: Option<Current>) {
        if self.after.insert(key.clone(), next).is_some() {
            return;
        }
        let held = self.held + before.as_ref().map_or(0, Outline::held);
        let before = if held <= RECENT {
            self.held = held;
            Before::Known(before)
        } else {
            Before::Unread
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
            Batch, Engine as _, Memory,
            columns::{self, Column},
            look,
        },
    };

    #[test]
    fn what_a_transaction_deletes_is_not_in_memory_all_at_once() {
        let (memory, mut rows) = (Memory::new(), Batch::default());
        let key = |number: usize| Key::new("", "pods", Some("default"), &number.to_string()).unwrap();
        let sizes = [RECENT / 2, RECENT / 2, RECENT / 2, 1, 0];
        for (number, size) in sizes.into_iter().enumerate() {
            let value = vec![b'x'; size].into();
            let row = Current { created: Revision(1), modified: Revision(1), version: 1, lease: 0, value };
            let version = columns::history_key(key(number).as_str(), row.modified);
            rows.put(Column::History, version, record::encode(&Some(row)).unwrap());
        }
        memory.apply(rows).unwrap();
        let held = look(&memory, |view| {
            let (state, mut draft) = (Applying::new(view, Meta::default()), Draft::new(Revision(2)));
            for number in 0..sizes.len() {
                assert!(state.outline(&key(number))?.is_some());
                draft.delete(&state, &key(number))?;
            }
            let size = |change: Change| match change.before {
                Before::Known(before) => before.map(|row| row.size),
                Before::Unread => None,
            };
            Ok(draft.changed().1.into_iter().map(size).collect::<Vec<_>>())
        });
        assert_eq!(held.unwrap(), [Some(RECENT / 2), Some(RECENT / 2), None, None, Some(0)]);
    }
}
