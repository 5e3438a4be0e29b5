//! The newest versions of objects that watches have met: each is read once, and written as it is shown once, for all who watch on this node.
//!
//! Invariant: a key has one version in a revision, so what is remembered is never out of date, and whatever is forgotten is only read again.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use quorate_objects::snapshot::{SnapshotError, Stored};
use quorate_proto::kv::{
    key::Key,
    txn::{Document, Revision, Versioned},
};

/// So many bytes of documents are remembered, and the newest in any case: whoever is a little behind the others still finds them.
const WEIGHT: usize = 256 << 10;

/// See the module. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Versions(Arc<Mutex<Newest>>);

#[derive(Default)]
struct Newest {
    /// Each with the bytes of its document.
    versions: BTreeMap<Place, (Arc<Version>, usize)>,
    bytes: usize,
}

/// Which version it is; the oldest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    revision: Revision,
    key: Key,
    /// Whether it is how the object was before, for those to whom it is gone with this revision.
    gone: bool,
}

/// An object as a revision has left it.
pub(super) struct Version {
    pub(super) stored: Arc<Stored>,
    shown: OnceLock<Document>,
}

impl Versions {
    /// What the store holds under a key, as an object.
    pub(super) fn read(&self, key: &Key, versioned: &Versioned) -> Result<Arc<Version>, SnapshotError> {
        // Held while the first one reads it: the others would only do the same.
        let mut newest = self.newest();
        let place = Place { revision: versioned.modified, key: key.clone(), gone: false };
        if let Some(version) = newest.find(&place) {
            return Ok(version);
        }
        let version = Version::of(Arc::new(Stored::new(key.clone(), versioned)?));
        Ok(newest.keep(place, version, versioned.document.0.len()))
    }

    /// An object as it was last, with the revision that has deleted it or taken it out of a selection.
    pub(super) fn gone(&self, last: &Stored, revision: Revision) -> Arc<Version> {
        let mut newest = self.newest();
        let place = Place { revision, key: last.key.clone(), gone: true };
        newest.find(&place).unwrap_or_else(|| {
            let version = Version::of(Arc::new(Stored { modified: revision, ..last.clone() }));
            let bytes = version.shown().0.len();
            newest.keep(place, version, bytes)
        })
    }

    fn newest(&self) -> MutexGuard<'_, Newest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Newest {
    fn find(&self, place: &Place) -> Option<Arc<Version>> {
        self.versions.get(place).map(|(version, _)| Arc::clone(version))
    }

    fn keep(&mut self, place: Place, version: Version, bytes: usize) -> Arc<Version> {
        let version = Arc::new(version);
        self.versions.insert(place, (Arc::clone(&version), bytes));
        self.bytes += bytes;
        while self.bytes > WEIGHT
            && self.versions.len() > 1
            && let Some((_, (_, bytes))) = self.versions.pop_first()
        {
            self.bytes -= bytes;
        }
        version
    }
}

impl Version {
    /// For one watch alone.
    pub(super) const fn of(stored: Arc<Stored>) -> Self {
        Self { stored, shown: OnceLock::new() }
    }

    /// Its document, with `resourceVersion`.
    pub(super) fn shown(&self) -> Document {
        self.shown.get_or_init(|| self.stored.shown().to_document()).clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::CONFIGMAPS;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_newest_are_remembered_and_the_very_newest_however_large_it_is() {
        let (versions, key) = (Versions::default(), CONFIGMAPS.key(None, "large").unwrap());
        let is_remembered = |revision, bytes: usize| {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": {"x": "x".repeat(bytes)}});
            let document = Document(object.to_string().into());
            let versioned = Versioned { document, created: Revision(1), modified: Revision(revision) };
            let [first, again] = [(); 2].map(|()| versions.read(&key, &versioned).unwrap());
            Arc::ptr_eq(&first, &again)
        };
        assert!(is_remembered(2, 10) && is_remembered(1, 10));
        assert!(is_remembered(3, 2 * WEIGHT) && !is_remembered(2, 10));
        assert!(is_remembered(4, 10) && is_remembered(2, 10), "the large one has gone");
    }
}
