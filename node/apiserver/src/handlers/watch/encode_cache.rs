//! Cache of recent object versions, so that each is decoded and encoded once for all watches on
//! this node.
//!
//! Invariant: a key has one version per revision, so entries never become stale. Eviction only
//! causes a repeated decode.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use quorate_objects::snapshot::{SnapshotError, Stored};
use quorate_proto::kv::{
    key::Key,
    txn::{Document, Revision, Versioned},
};

/// Capacity in bytes of documents, which also serves watches that lag slightly. The newest entry is
/// retained regardless of its size.
const CAPACITY: usize = 256 << 10;

/// The version cache. Clones share the entries.
#[derive(Clone, Default)]
pub(crate) struct VersionCache(Arc<Mutex<CacheEntries>>);

#[derive(Default)]
struct CacheEntries {
    /// Each version with the size of its document.
    versions: BTreeMap<VersionKey, (Arc<ObjectVersion>, usize)>,
    bytes: usize,
}

/// Cache key, ordered oldest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VersionKey {
    revision: Revision,
    key: Key,
    /// Whether this is the object's previous state, for watches that see a deletion at this
    /// revision.
    deleted: bool,
}

/// An object at one revision.
pub(super) struct ObjectVersion {
    pub(super) stored: Arc<Stored>,
    encoded: OnceLock<Document>,
}

impl VersionCache {
    /// Decodes a stored value, or returns the cached version.
    pub(super) fn read(&self, key: &Key, versioned: &Versioned) -> Result<Arc<ObjectVersion>, SnapshotError> {
        // Hold the lock while decoding, because other watches would only repeat the work.
        let mut entries = self.lock();
        let version_key = VersionKey { revision: versioned.modified, key: key.clone(), deleted: false };
        if let Some(version) = entries.find(&version_key) {
            return Ok(version);
        }
        let version = ObjectVersion::new(Arc::new(Stored::new(key.clone(), versioned)?));
        Ok(entries.insert(version_key, version, versioned.document.0.len()))
    }

    /// Returns an object's last state, with the revision that deleted it or removed it from a
    /// selection.
    pub(super) fn deleted(&self, last: &Stored, revision: Revision) -> Arc<ObjectVersion> {
        let mut entries = self.lock();
        let version_key = VersionKey { revision, key: last.key.clone(), deleted: true };
        entries.find(&version_key).unwrap_or_else(|| {
            let version = ObjectVersion::new(Arc::new(Stored { modified: revision, ..last.clone() }));
            let bytes = version.document().0.len();
            entries.insert(version_key, version, bytes)
        })
    }

    fn lock(&self) -> MutexGuard<'_, CacheEntries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CacheEntries {
    fn find(&self, version_key: &VersionKey) -> Option<Arc<ObjectVersion>> {
        self.versions.get(version_key).map(|(version, _)| Arc::clone(version))
    }

    fn insert(&mut self, version_key: VersionKey, version: ObjectVersion, bytes: usize) -> Arc<ObjectVersion> {
        let version = Arc::new(version);
        self.versions.insert(version_key, (Arc::clone(&version), bytes));
        self.bytes += bytes;
        while self.bytes > CAPACITY
            && self.versions.len() > 1
            && let Some((_, (_, bytes))) = self.versions.pop_first()
        {
            self.bytes -= bytes;
        }
        version
    }
}

impl ObjectVersion {
    /// Creates an uncached version for a single watch.
    pub(super) const fn new(stored: Arc<Stored>) -> Self {
        Self { stored, encoded: OnceLock::new() }
    }

    /// Returns the encoded document, including `resourceVersion`.
    pub(super) fn document(&self) -> Document {
        self.encoded.get_or_init(|| self.stored.to_served_object().to_document()).clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::CONFIGMAPS;
    use serde_json::json;

    use super::*;

    #[test]
    fn evicts_oldest_and_always_retains_newest() {
        let (versions, key) = (VersionCache::default(), CONFIGMAPS.key(None, "large").unwrap());
        let is_cached = |revision, bytes: usize| {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": {"x": "x".repeat(bytes)}});
            let document = Document(object.to_string().into());
            let versioned = Versioned { document, created: Revision(1), modified: Revision(revision) };
            let [first, again] = [(); 2].map(|()| versions.read(&key, &versioned).unwrap());
            Arc::ptr_eq(&first, &again)
        };
        assert!(is_cached(2, 10) && is_cached(1, 10));
        assert!(is_cached(3, 2 * CAPACITY) && !is_cached(2, 10));
        assert!(is_cached(4, 10) && is_cached(2, 10), "the large entry was evicted");
    }
}
