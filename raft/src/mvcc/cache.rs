//! What of the state is in memory: most transactions and most questions are about keys that were written lately, and to find their rows by
//! reading costs more than all else a node does for them. Large values are not here: few would fit, and whoever writes does not ask for them.
//!
//! Invariant: what is here is what the state has as of the revision that stands beside it, and that is no older than what anybody was told to be
//! applied. What somebody has read is taken in only if nothing was written since, and all of it goes while another state is installed.

use std::{
    fmt, io,
    sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError},
};

use quick_cache::{Weighter, unsync};
use quorate_proto::kv::{key::Key, txn::Revision};

use super::{Applied, Known, Meta, Outline};
use crate::storage::{Engine, View};

/// Rows are kept, without large values, until they weigh so much together, in bytes: 100,000 small ones do.
const WEIGHT: u64 = 48 << 20;

/// What a row weighs beside its key and its document, in bytes, about.
const ROW: u64 = 160;

/// The guess of how many rows there will be, which decides on nothing but what is remembered of those that were let go of.
const ROWS: usize = 4096;

/// What of the state is in memory for whoever applies entries.
#[derive(Debug)]
pub(crate) struct Cache {
    /// Whose answers are kept: of all of them.
    pub(super) answers: Known,
    rows: Arc<Present>,
}

/// What keys hold, or that they are not there: for whoever applies entries, and for whoever reads.
pub(crate) struct Present(Mutex<Rows>);

struct Rows {
    /// None while another state is installed.
    revision: Option<Revision>,
    rows: unsync::Cache<Key, Option<Outline>, Bytes>,
}

/// Weighs a row.
#[derive(Debug, Clone, Copy)]
struct Bytes;

impl Weighter<Key, Option<Outline>> for Bytes {
    fn weight(&self, key: &Key, row: &Option<Outline>) -> u64 {
        ROW + key.as_str().len() as u64 + row.as_ref().map_or(0, |row| row.held() as u64)
    }
}

impl Cache {
    /// Reads what has to be known of a state before entries are applied to it.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) fn load(view: &dyn View, meta: &Meta) -> io::Result<Self> {
        Ok(Self { answers: Known::load(view, meta)?, rows: Arc::new(Present::new(meta.revision)) })
    }

    /// The same, with what keys hold in one place for it and for whoever reads.
    pub(crate) fn sharing(self, rows: Arc<Present>) -> Self {
        Self { rows, ..self }
    }

    /// What is known of a key's present.
    pub(super) fn row(&self, key: &Key) -> Option<Option<Outline>> {
        self.rows.rows().rows.get(key).cloned()
    }

    /// Writes what applying entries came to, and takes it in.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn write(&mut self, engine: &dyn Engine, applied: &mut Applied) -> io::Result<()> {
        // Nobody is answered from here until both are done: who has seen the one would else be told what was before the other.
        let mut rows = self.rows.rows();
        engine.apply(std::mem::take(&mut applied.batch))?;
        for (key, row) in std::mem::take(&mut applied.rows) {
            rows.rows.insert(key, row.map(|row| Outline::from(row).kept()));
        }
        rows.revision = Some(applied.meta.revision);
        drop(rows);
        self.answers.note(std::mem::take(&mut applied.answered));
        Ok(())
    }
}

impl Present {
    /// Of a state at a revision; nothing is known of it yet.
    pub(crate) fn new(revision: Revision) -> Self {
        let rows = unsync::Cache::with_weighter(ROWS, WEIGHT, Bytes);
        Self(Mutex::new(Rows { revision: Some(revision), rows }))
    }

    /// Forgets everything: another state takes the place of this one. Once it has, its revision is told.
    pub(crate) fn replaced(&self, revision: Option<Revision>) {
        let mut rows = self.rows();
        rows.rows.clear();
        rows.revision = revision;
    }

    /// What a key holds, and at which revision that is so, if it is known.
    pub(crate) fn held(&self, key: &Key) -> Option<(Revision, Option<Outline>)> {
        let rows = self.unless_written()?;
        Some((rows.revision?, rows.rows.get(key)?.clone()))
    }

    /// Takes in what a key was found to hold at a revision, unless something was written since.
    pub(crate) fn found(&self, key: &Key, (revision, row): &(Revision, Option<Outline>)) {
        if let Some(mut rows) = self.unless_written()
            && rows.revision == Some(*revision)
        {
            rows.rows.insert(key.clone(), row.clone().map(Outline::kept));
        }
    }

    /// What is here, unless somebody is busy with it: whoever reads does not wait for a disk.
    fn unless_written(&self) -> Option<MutexGuard<'_, Rows>> {
        match self.0.try_lock() {
            Ok(rows) => Some(rows),
            Err(TryLockError::Poisoned(rows)) => Some(rows.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Present {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.rows();
        formatter.debug_struct("Present").field("rows", &rows.rows.len()).field("bytes", &rows.rows.weight()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Current;

    #[test]
    fn what_was_read_before_something_was_written_is_not_taken_for_the_present() {
        let key = Key::new("", "pods", Some("default"), "a").unwrap();
        let held = |revision| {
            let row = Current { created: Revision(1), modified: Revision(1), version: 1, lease: 0, value: "1".into() };
            (Revision(revision), Some(Outline::from(row)))
        };
        let present = Present::new(Revision(2));
        assert_eq!(present.held(&key), None);
        present.found(&key, &held(1));
        assert_eq!(present.held(&key), None);
        present.found(&key, &held(2));
        assert_eq!(present.held(&key), Some(held(2)));

        // While another state is installed, nobody knows.
        present.replaced(None);
        present.found(&key, &held(2));
        assert_eq!(present.held(&key), None);
        present.replaced(Some(Revision(9)));
        assert_eq!(present.held(&key), None);
    }
}
