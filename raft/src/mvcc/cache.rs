//! Cache of recently used keys. Most transactions and queries concern recently written keys, and
//! reading their rows from disk would dominate their cost. Large values are not cached, because few
//! would fit and writers do not need them.
//!
//! Invariant: the cache matches the state at its recorded revision, which is at least as new as any
//! revision reported as applied. A read result is inserted only if no write has happened since, and
//! the cache is cleared during a snapshot install.

use std::{fmt, io, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use quick_cache::{Weighter, unsync};
use quorate_proto::kv::{key::Key, txn::Revision};

use super::{ApplyResult, DedupIndex, KeyMeta, Meta};
use crate::storage::{Engine, View};

/// Cache capacity in bytes, excluding large values. It holds about 100,000 small rows.
const CAPACITY_BYTES: u64 = 48 << 20;

/// Approximate size of a row apart from its key and document, in bytes.
const ROW_OVERHEAD: u64 = 160;

/// In-memory state for applying entries.
#[derive(Debug)]
pub(crate) struct ApplyCache {
    /// Index of all retained request outcomes.
    pub(super) dedup: DedupIndex,
    rows: Arc<KeyCache>,
}

/// Cache of current key versions and of absent keys, shared by the apply path and readers.
pub(crate) struct KeyCache(Mutex<CachedRows>);

struct CachedRows {
    /// `None` while a snapshot is being installed.
    revision: Option<Revision>,
    rows: unsync::Cache<Key, Option<KeyMeta>, RowWeighter>,
}

/// Computes a row's weight in bytes.
#[derive(Debug, Clone, Copy)]
struct RowWeighter;

impl Weighter<Key, Option<KeyMeta>> for RowWeighter {
    fn weight(&self, key: &Key, row: &Option<KeyMeta>) -> u64 {
        ROW_OVERHEAD + key.as_str().len() as u64 + row.as_ref().map_or(0, |row| row.resident_bytes() as u64)
    }
}

fn empty_rows() -> unsync::Cache<Key, Option<KeyMeta>, RowWeighter> {
    unsync::Cache::with_weighter(CAPACITY_BYTES, RowWeighter)
}

impl ApplyCache {
    /// Loads the in-memory state that applying entries requires.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub(crate) fn load(view: &dyn View, meta: &Meta) -> io::Result<Self> {
        Ok(Self { dedup: DedupIndex::load(view, meta)?, rows: Arc::new(KeyCache::new(meta.revision)) })
    }

    /// Uses a key cache that is shared with readers.
    pub(crate) fn with_key_cache(self, rows: Arc<KeyCache>) -> Self {
        Self { rows, ..self }
    }

    /// Returns a key's cached state, or `None` on a cache miss.
    pub(super) fn row(&self, key: &Key) -> Option<Option<KeyMeta>> {
        self.rows.rows().rows.get(key).cloned()
    }

    /// Writes an apply result to the engine and updates the cache.
    ///
    /// # Errors
    /// Fails if the write fails.
    pub(crate) fn write(&mut self, engine: &dyn Engine, applied: &mut ApplyResult) -> io::Result<()> {
        // Hold the lock across both updates. Otherwise a reader could see the new state in the
        // engine and then the old one in the cache.
        let mut rows = self.rows.rows();
        engine.apply(std::mem::take(&mut applied.batch))?;
        for (key, row) in std::mem::take(&mut applied.rows) {
            rows.rows.insert(key, row.map(|row| KeyMeta::from(row).without_large_value()));
        }
        rows.revision = Some(applied.meta.revision);
        drop(rows);
        self.dedup.apply_update(std::mem::take(&mut applied.dedup_update));
        Ok(())
    }
}

impl KeyCache {
    /// Creates an empty cache for a state at `revision`.
    pub(crate) fn new(revision: Revision) -> Self {
        Self(Mutex::new(CachedRows { revision: Some(revision), rows: empty_rows() }))
    }

    /// Forgets all rows and frees their table, unless a write is in progress.
    pub(crate) fn release(&self) {
        let Some(mut rows) = self.try_rows() else { return };
        let forgotten = std::mem::replace(&mut rows.rows, empty_rows());
        // Freeing a full cache takes milliseconds, for which no write should wait.
        drop(rows);
        drop(forgotten);
    }

    /// Clears the cache for a snapshot install. Pass `None` when it starts, and the new revision
    /// when it completes.
    pub(crate) fn reset(&self, revision: Option<Revision>) {
        let mut rows = self.rows();
        rows.rows.clear();
        rows.revision = revision;
    }

    /// Returns a key's cached state and the revision at which it is valid.
    pub(crate) fn get(&self, key: &Key) -> Option<(Revision, Option<KeyMeta>)> {
        let rows = self.try_rows()?;
        Some((rows.revision?, rows.rows.get(key)?.clone()))
    }

    /// Caches the result of a read at a revision, unless a write has happened since.
    pub(crate) fn insert_read(&self, key: &Key, (revision, row): &(Revision, Option<KeyMeta>)) {
        if let Some(mut rows) = self.try_rows()
            && rows.revision == Some(*revision)
        {
            rows.rows.insert(key.clone(), row.clone().map(KeyMeta::without_large_value));
        }
    }

    /// Locks the cache if it is free. Readers must not wait for a writer's disk I/O.
    fn try_rows(&self) -> Option<MutexGuard<'_, CachedRows>> {
        self.0.try_lock()
    }

    fn rows(&self) -> MutexGuard<'_, CachedRows> {
        self.0.lock()
    }
}

impl fmt::Debug for KeyCache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.rows();
        formatter.debug_struct("KeyCache").field("rows", &rows.rows.len()).field("bytes", &rows.rows.weight()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::KeyVersion;

    #[test]
    fn stale_read_is_not_cached() {
        let key = Key::new("", "pods", Some("default"), "a").unwrap();
        let read_at = |revision| {
            let row =
                KeyVersion { created: Revision(1), modified: Revision(1), version: 1, lease: 0, value: "1".into() };
            (Revision(revision), Some(KeyMeta::from(row)))
        };
        let cache = KeyCache::new(Revision(2));
        assert_eq!(cache.get(&key), None);
        cache.insert_read(&key, &read_at(1));
        assert_eq!(cache.get(&key), None);
        cache.insert_read(&key, &read_at(2));
        assert_eq!(cache.get(&key), Some(read_at(2)));

        // Nothing is cached during a snapshot install.
        cache.reset(None);
        cache.insert_read(&key, &read_at(2));
        assert_eq!(cache.get(&key), None);
        cache.reset(Some(Revision(9)));
        assert_eq!(cache.get(&key), None);
    }
}
