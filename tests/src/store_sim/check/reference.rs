//! Reference model of the store: the MVCC history of every key, built by replaying the ledger.
//!
//! Invariant: a later revision never changes a key's state at an earlier one.

use std::collections::BTreeMap;

use quorate_proto::kv::{
    key::Key,
    txn::{Document, Revision, Txn, Versioned, Write},
};

use super::{Ledger, keys};

/// The state of the store at every revision.
pub(super) struct ReferenceModel {
    /// The versions of each key, with the revision at which each begins.
    versions: BTreeMap<Key, Vec<(Revision, Option<Versioned>)>>,
    written: BTreeMap<Revision, Vec<(Key, Option<Document>)>>,
    last: Revision,
}

impl ReferenceModel {
    /// Replays a ledger and adds impossible changes to `violations`.
    pub(super) fn replay(ledger: &Ledger, violations: &mut Vec<String>) -> Self {
        let mut model = Self { versions: BTreeMap::new(), written: BTreeMap::new(), last: Revision(0) };
        for (revision, changes) in ledger {
            for change in changes.iter() {
                let before = model.at(&change.key, model.last).map(|versioned| versioned.created);
                let fits = match &change.now {
                    Some(now) => now.modified == *revision && now.created == before.unwrap_or(*revision),
                    None => before.is_some(),
                };
                if !fits || change.revision != *revision {
                    violations.push(format!(
                        "revision {revision} makes an impossible change to {}: {:?}",
                        change.key, change.now
                    ));
                }
            }
            model.written.insert(*revision, keys(changes));
            for change in changes.iter() {
                model.versions.entry(change.key.clone()).or_default().push((*revision, change.now.clone()));
            }
            model.last = *revision;
        }
        model
    }

    /// Returns the latest revision.
    pub(super) const fn last(&self) -> Revision {
        self.last
    }

    /// Returns a key's value at a revision.
    fn at(&self, key: &Key, revision: Revision) -> Option<&Versioned> {
        let versions = self.versions.get(key)?;
        let upto = versions.partition_point(|(from, _)| *from <= revision);
        versions[..upto].last()?.1.as_ref()
    }

    /// Returns the writes of a revision.
    pub(super) fn written(&self, revision: Revision) -> Vec<(Key, Option<Document>)> {
        self.written.get(&revision).cloned().unwrap_or_default()
    }

    /// Returns all keys with a prefix at a revision.
    pub(super) fn page(&self, prefix: &str, revision: Revision) -> Vec<(Key, Versioned)> {
        let within = self.versions.keys().filter(|key| key.as_str().starts_with(prefix));
        within.filter_map(|key| Some((key.clone(), self.at(key, revision)?.clone()))).collect()
    }

    /// Returns the first key whose compare fails at a revision.
    pub(super) fn stale<'a>(&self, txn: &'a Txn, revision: Revision) -> Option<&'a Key> {
        let holds = |key: &Key, seen: Option<Revision>| self.at(key, revision).map(|now| now.modified) == seen;
        txn.compares.iter().find(|compare| !holds(&compare.key, compare.seen)).map(|compare| &compare.key)
    }

    /// Returns the writes that a transaction makes on top of a revision, or `None` if the revision
    /// does not exist.
    pub(super) fn effect(&self, txn: &Txn, revision: Revision) -> Option<Vec<(Key, Option<Document>)>> {
        let write = |write: &Write| match write {
            Write::Put(key, document) => Some((key.clone(), Some(document.clone()))),
            Write::Delete(key) => self.at(key, revision).map(|_| (key.clone(), None)),
        };
        (revision <= self.last).then(|| txn.writes.iter().filter_map(write).collect())
    }
}
