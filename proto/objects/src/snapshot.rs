//! Immutable in-memory snapshot of all objects at one store revision.
//!
//! Each node maintains the latest snapshot from its own watch, like an informer cache. Controllers,
//! the agent, DNS, routing and the API server read it. Cloning is cheap, and later changes do not
//! affect a clone. Secondary indexes answer common queries without a scan, and a
//! [`DependencyTracker`] finds the computations that a change affects.
//!
//! Invariant: a snapshot equals the store's contents at `revision`. Changes are applied in store
//! order.

use std::{ops::Bound, sync::Arc};

use imbl::{OrdMap, ordmap::DiffItem};
use quorate_proto::kv::{
    key::Key,
    txn::{Change, Document, Revision, Versioned},
};
use thiserror::Error;

pub use self::{
    claimable::{Claimable, covering_wildcard},
    dependencies::DependencyTracker,
    index::Flag,
};
use self::{dependencies::ReadLog, index::Index, term::Term};
use crate::{
    kinds::{CLUSTERS, CUSTOMRESOURCEDEFINITIONS, Definition, Kind, NODES, PERSISTENTVOLUMES, Registry},
    meta::ZONE_LABEL,
    object::{Object, ObjectError},
};

mod claimable;
mod dependencies;
mod index;
mod owners;
mod term;

/// Number of changed objects that an incremental consumer handles in about a millisecond.
const FEW_CHANGES: usize = 64;

/// A stored object with its key and revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The object's key.
    pub key: Key,
    /// The object, without `resourceVersion`. The schemas of a CustomResourceDefinition are packed
    /// into strings; see [`Object::with_unpacked_schemas`].
    pub object: Object,
    /// The revision that created it.
    pub created: Revision,
    /// The revision that last wrote it: its `resourceVersion`.
    pub modified: Revision,
    /// The object's index terms, which could otherwise be found only by parsing it.
    terms: Box<[Term]>,
}

/// An object that differs between two snapshots. At least one side is present.
#[derive(Debug, Clone, Copy)]
pub struct Difference<'a> {
    /// The object's key.
    pub key: &'a Key,
    /// The object in the older snapshot, or `None` if it was created.
    pub before: Option<&'a Arc<Stored>>,
    /// The object in the newer snapshot, or `None` if it was deleted.
    pub after: Option<&'a Arc<Stored>>,
}

/// The objects of one revision.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    revision: Revision,
    objects: OrdMap<Key, Arc<Stored>>,
    index: Index,
    /// Replaced whenever a CustomResourceDefinition changes.
    kinds: Arc<Registry>,
    /// Set in the snapshots that a [`DependencyTracker`] passes to its tasks.
    log: Option<ReadLog>,
}

/// A stored document is not a valid object.
#[derive(Debug, Error)]
#[error("failed to parse the stored object at {key}")]
pub struct SnapshotError {
    /// The document's key.
    pub key: Key,
    /// The parse error.
    #[source]
    pub source: ObjectError,
}

impl Stored {
    /// Parses a stored value.
    ///
    /// # Errors
    /// Fails if the document is not a valid object.
    pub fn new(key: Key, versioned: &Versioned) -> Result<Self, SnapshotError> {
        let Versioned { document, created, modified } = versioned;
        let object = Object::summary_of(document).map_err(|source| SnapshotError { key: key.clone(), source })?;
        let parsed = Self::from_object(key, object, *created, *modified);
        debug_assert!(
            Object::from_document(document)
                .ok()
                .is_none_or(|whole| whole.cached() == parsed.object.cached()
                    && index::terms(&parsed.key, &whole) == *parsed.terms),
            "the summary of {} lacks a field",
            parsed.key
        );
        Ok(Self { object: parsed.object.into_encoded(document), ..parsed })
    }

    /// Pairs an object with a key and revisions.
    #[must_use]
    pub fn from_object(key: Key, object: Object, created: Revision, modified: Revision) -> Self {
        Self { terms: index::terms(&key, &object).into(), key, object, created, modified }
    }

    /// Returns a copy with another form of the object, such as another API version.
    #[must_use]
    pub fn with_object(&self, object: Object) -> Self {
        Self::from_object(self.key.clone(), object, self.created, self.modified)
    }

    /// Returns a copy with the [unparsed](Object::unparsed) object, for holders that outlive a snapshot.
    #[must_use]
    pub fn unparsed(&self) -> Self {
        Self { object: self.object.unparsed(), ..self.clone() }
    }

    /// Returns the bytes that are served, with `resourceVersion` set.
    #[must_use]
    pub fn to_served_document(&self) -> Document {
        self.object.to_versioned_document(self.modified)
    }

    /// Returns the object as it is served, with `resourceVersion` set.
    #[must_use]
    pub fn to_served_object(&self) -> Object {
        self.object.clone().with_unpacked_schemas().with_resource_version(self.modified)
    }
}

impl Snapshot {
    /// Returns the snapshot's revision.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the built-in kinds and those of the established CustomResourceDefinitions. Snapshots
    /// share the allocation until a definition changes.
    #[must_use]
    pub fn kinds(&self) -> &Arc<Registry> {
        self.record(|| Term::prefix(&CUSTOMRESOURCEDEFINITIONS.prefix(None)));
        &self.kinds
    }

    /// The object under a key.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Arc<Stored>> {
        self.record(|| Term::key(key));
        self.objects.get(key)
    }

    /// The UID of the object under a key. Unlike with [`Self::get`], an update of the object does
    /// not outdate a tracked task.
    #[must_use]
    pub fn uid(&self, key: &Key) -> Option<&str> {
        self.record(|| Term::identity(key));
        self.objects.get(key).map(|stored| stored.object.uid())
    }

    /// Returns a node's zone. No other change of the Node outdates a tracked task.
    #[must_use]
    pub fn node_zone(&self, name: &str) -> Option<&str> {
        let key = NODES.key(None, name).ok()?;
        self.record(|| Term::zone(&key));
        self.objects.get(&key)?.object.label(ZONE_LABEL)
    }

    /// The object of a kind by namespace and name.
    #[must_use]
    pub fn find(&self, kind: &Kind, namespace: Option<&str>, name: &str) -> Option<&Arc<Stored>> {
        self.get(&kind.key(namespace, name).ok()?)
    }

    /// Returns the `Cluster` object, which exists once the cluster is bootstrapped.
    #[must_use]
    pub fn cluster(&self) -> Option<&Stored> {
        self.find(&CLUSTERS, None, "cluster").map(AsRef::as_ref)
    }

    /// Returns the Node with a name, unless its machine no longer belongs to the cluster.
    #[must_use]
    pub fn existing_node(&self, name: &str) -> Option<&Object> {
        let node = &self.find(&NODES, None, name)?.object;
        (!node.as_node().is_retired()).then_some(node)
    }

    /// Iterates over the Nodes by name, without the placeholders, which have no machine.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.list(&NODES).filter(|node| !crate::node_role::is_placeholder(&node.object))
    }

    /// Returns the PersistentVolume that a claim names. The volume need not name the claim in return.
    #[must_use]
    pub fn named_volume(&self, claim: &Object) -> Option<&Arc<Stored>> {
        self.find(&PERSISTENTVOLUMES, None, claim.as_claim().volume_name()?)
    }

    /// All objects of a kind, by namespace and name.
    pub fn list<'a>(&'a self, kind: &Kind) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a> {
        self.range(kind.prefix(None))
    }

    /// The objects of a kind in one namespace, by name.
    pub fn list_in<'a>(&'a self, kind: &Kind, namespace: &str) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a> {
        self.range(kind.prefix(Some(namespace)))
    }

    /// The objects whose keys start with `prefix` and follow `after`, by key.
    pub fn list_after<'a>(&'a self, prefix: String, after: &Key) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a> {
        self.record(|| Term::prefix(&prefix));
        let later = self.objects.range((Bound::Excluded(after.clone()), Bound::Unbounded));
        later.take_while(move |(key, _)| key.as_str().starts_with(&prefix)).map(|(_, stored)| stored)
    }

    /// All objects, by key.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.record(|| Term::prefix("/"));
        self.objects.values()
    }

    /// Iterates over the differences from an older snapshot in key order. The cost is proportional
    /// to the number of changes.
    pub fn changes_since<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = Difference<'a>> {
        older.objects.diff(&self.objects).map(|difference| match difference {
            DiffItem::Add(key, after) => Difference { key, before: None, after: Some(after) },
            DiffItem::Update { old: (key, before), new: (_, after) } => {
                Difference { key, before: Some(before), after: Some(after) }
            }
            DiffItem::Remove(key, before) => Difference { key, before: Some(before), after: None },
        })
    }

    /// Returns whether so many objects differ from an older snapshot that handling them takes long.
    #[must_use]
    pub fn differs_widely_from(&self, older: &Self) -> bool {
        self.changes_since(older).nth(FEW_CHANGES).is_some()
    }

    fn record(&self, read: impl FnOnce() -> Term) {
        if let Some(log) = &self.log {
            log.terms().push(read());
        }
    }

    fn range(&self, prefix: String) -> impl Iterator<Item = &Arc<Stored>> + use<'_> {
        self.record(|| Term::prefix(&prefix));
        // A prefix is not a valid key, so start from the shortest key that has it.
        let start = Key::parse(&format!("{prefix}!")).or_else(|_| Key::parse(&format!("{prefix}!/!"))).ok();
        start.into_iter().flat_map(move |start| {
            let prefix = prefix.clone();
            self.objects
                .range(start..)
                .take_while(move |(key, _)| key.as_str().starts_with(&prefix))
                .map(|(_, stored)| stored)
        })
    }

    /// Builds a snapshot from the store's rows at `revision`.
    ///
    /// # Errors
    /// Fails if a document is not a valid object.
    pub fn load(revision: Revision, rows: impl IntoIterator<Item = (Key, Versioned)>) -> Result<Self, SnapshotError> {
        let mut snapshot = Self { revision, ..Self::default() };
        for (key, versioned) in rows {
            snapshot.set(&key, Some(&versioned))?;
        }
        Ok(snapshot)
    }

    /// Applies one change. The caller must pass every change, in store order.
    ///
    /// # Errors
    /// Fails and leaves the snapshot unchanged if the document is not a valid object.
    pub fn apply(&mut self, change: &Change) -> Result<(), SnapshotError> {
        self.set(&change.key, change.now.as_ref())?;
        self.revision = change.revision;
        Ok(())
    }

    fn set(&mut self, key: &Key, value: Option<&Versioned>) -> Result<(), SnapshotError> {
        self.replace(key, value.map(|versioned| Stored::new(key.clone(), versioned)).transpose()?);
        Ok(())
    }

    /// Replaces or removes the object under a key without advancing the revision. The API server
    /// uses it on private copies, to present objects in another API version.
    pub fn replace(&mut self, key: &Key, after: Option<Stored>) {
        let after = after.map(Arc::new);
        let before = match &after {
            Some(stored) => self.objects.insert(key.clone(), Arc::clone(stored)),
            None => self.objects.remove(key),
        };
        self.index.update(key, before.as_deref(), after.as_deref());
        if CUSTOMRESOURCEDEFINITIONS.matches_key(key) {
            let definition = after.and_then(|crd| Definition::established(crd.object.unparsed().as_map()));
            let mut kinds = Registry::clone(&self.kinds);
            kinds.set(key.name(), definition);
            self.kinds = Arc::new(kinds);
        }
    }

    /// Releases the parsed form of up to `limit` objects whose keys follow `after`. No object changes.
    /// Returns the key of the last one, or `None` if there was nothing to release.
    pub fn release_parsed(&mut self, after: Option<&Key>, limit: usize) -> Option<Key> {
        let later = self.objects.range::<_, Key>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let parsed = later.filter(|(_, stored)| stored.object.has_redundant_fields());
        let released: Vec<_> =
            parsed.take(limit).map(|(key, stored)| (key.clone(), Arc::new(stored.unparsed()))).collect();
        let last = released.last().map(|(key, _)| key.clone());
        self.objects.extend(released);
        last
    }

    /// Advances to `revision` without changing any object. An older revision is ignored.
    pub fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// Applies a transaction as the store would, for pure tests and dry runs.
    ///
    /// # Errors
    /// Returns the key of the first failed compare or invalid document.
    pub fn commit(&mut self, txn: &quorate_proto::kv::txn::Txn) -> Result<Revision, Key> {
        for compare in &txn.compares {
            if self.get(&compare.key).map(|stored| stored.modified) != compare.seen {
                return Err(compare.key.clone());
            }
        }
        if txn.writes.is_empty() {
            return Ok(self.revision);
        }
        let revision = Revision(self.revision.0 + 1);
        let mut next = self.clone();
        for write in &txn.writes {
            let now = match write {
                quorate_proto::kv::txn::Write::Put(key, document) => Some(Versioned {
                    document: document.clone(),
                    created: next.get(key).map_or(revision, |stored| stored.created),
                    modified: revision,
                }),
                quorate_proto::kv::txn::Write::Delete(_) => None,
            };
            next.apply(&Change { revision, key: write.key().clone(), now }).map_err(|error| error.key)?;
        }
        next.revision = revision;
        *self = next;
        Ok(revision)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;
    use crate::kinds::{NODES, PODS};

    fn pod(namespace: &str, name: &str) -> (Key, Object) {
        let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": namespace}});
        (PODS.key(Some(namespace), name).unwrap(), Object::from_value(object).unwrap())
    }

    #[test]
    fn list_is_limited_to_kind_and_namespace() {
        let mut snapshot = Snapshot::default();
        for (namespace, name) in [("a", "1"), ("b", "2"), ("a", "3"), ("ab", "4")] {
            let (key, object) = pod(namespace, name);
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        }
        let names = |list: Vec<&Arc<Stored>>| {
            list.into_iter().map(|stored| stored.object.name().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(names(snapshot.list(&PODS).collect()), ["1", "3", "4", "2"]);
        assert_eq!(names(snapshot.list_in(&PODS, "a").collect()), ["1", "3"]);
        assert_eq!(snapshot.list(&NODES).count(), 0);
    }

    #[test]
    fn diff_reports_creates_updates_and_deletes() {
        let mut snapshot = Snapshot::default();
        for name in ["gone", "same", "written"] {
            let (key, object) = pod("a", name);
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        }
        let older = snapshot.clone();
        let [gone, made, written] = ["gone", "made", "written"].map(|name| pod("a", name));
        snapshot.commit(&Txn::new().delete(gone.0)).unwrap();
        snapshot.commit(&Txn::new().create(made.0, made.1.to_document())).unwrap();
        snapshot.commit(&Txn::new().put(written.0, written.1.to_document())).unwrap();
        let changes: Vec<_> = snapshot
            .changes_since(&older)
            .map(|Difference { before, after, .. }| {
                let modified = |stored: Option<&Arc<Stored>>| stored.map(|stored| stored.modified.0);
                (before.or(after).unwrap().object.name(), modified(before), modified(after))
            })
            .collect();
        assert_eq!(changes, [("gone", Some(1), None), ("made", None, Some(5)), ("written", Some(3), Some(6))]);
        assert_eq!(snapshot.changes_since(&snapshot.clone()).count(), 0);
    }

    #[test]
    fn stale_transaction_writes_nothing() {
        let mut snapshot = Snapshot::default();
        let (key, object) = pod("a", "1");
        let first = snapshot.commit(&Txn::new().create(key.clone(), object.to_document())).unwrap();
        assert_eq!(snapshot.commit(&Txn::new().create(key.clone(), object.to_document())), Err(key.clone()));
        let second = snapshot.commit(&Txn::new().update(key.clone(), first, object.to_document())).unwrap();
        assert_eq!(snapshot.commit(&Txn::new().remove(key.clone(), first)), Err(key.clone()));
        let stored = snapshot.get(&key).unwrap();
        assert_eq!((stored.created, stored.modified, snapshot.revision()), (first, second, second));
    }

    #[test]
    fn releasing_parsed_objects_changes_nothing() {
        let mut snapshot = Snapshot::default();
        for name in ["1", "2", "3"] {
            let (key, object) = pod("a", name);
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        }
        assert_eq!(snapshot.release_parsed(None, 9), None, "a new object is not parsed");
        assert!(snapshot.all().all(|stored| stored.object.at(&["spec"]).is_none()));
        let older = snapshot.clone();
        let last = snapshot.release_parsed(None, 2).unwrap();
        assert_eq!(last.name(), "2");
        assert_eq!(snapshot.release_parsed(Some(&last), 2).unwrap().name(), "3");
        assert_eq!(snapshot.changes_since(&older).count(), 0);
        assert!(snapshot.all().all(|stored| !stored.object.has_redundant_fields()));
    }
}
