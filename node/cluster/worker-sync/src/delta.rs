//! The update that takes a worker from what it has to its current view (pure).

use std::{collections::BTreeSet, sync::Arc};

use imbl::ordmap::DiffItem;
use quorate_objects::kinds::PODS;
use quorate_proto::kv::key::Key;

use super::{
    protocol::{Digest, Entry, Update},
    view::Entries,
};

/// A whole view. A private entry hides the shared entry of the same object.
#[derive(Default)]
pub(super) struct View {
    pub shared: Entries,
    pub private: Entries,
}

impl View {
    /// Returns the first update of a subscription, for a worker that has the entries `known`.
    pub(super) fn update_from_digests(&self, known: Vec<Digest>) -> Update {
        let mut update = Update::default();
        let mut unmatched = BTreeSet::from_iter(known);
        let visible_shared = self.shared.values().filter(|entry| !self.private.contains_key(&entry.key));
        for entry in visible_shared.chain(self.private.values()) {
            let is_known = unmatched.remove(&entry.digest);
            if !is_known {
                update.entries.push(Entry::clone(entry));
            }
        }
        update.outdated = unmatched.into_iter().collect();

        let sends_pod = update.entries.iter().any(|entry| PODS.matches_key(&entry.key));
        // A digest does not reveal its key, so any outdated entry may be a pod that has been removed.
        update.moves_endpoints = sends_pod || !update.outdated.is_empty();
        update
    }

    /// Returns the update for a worker that has the view `sent`.
    pub(super) fn update_from(&self, sent: &Self) -> Update {
        let mut update = Update::default();
        let mut has_shared_pod_changed = false;
        for key in changed_keys(&sent.shared, &self.shared) {
            has_shared_pod_changed |= PODS.matches_key(key);
            // If the private entry has appeared or disappeared, the next loop covers the object.
            let is_hidden = self.private.contains_key(key) || sent.private.contains_key(key);
            if !is_hidden {
                self.add_to_update(key, &mut update);
            }
        }
        for key in changed_keys(&sent.private, &self.private) {
            self.add_to_update(key, &mut update);
        }
        // An empty update is not sent, so the worker could never confirm it.
        update.moves_endpoints = has_shared_pod_changed && !update.is_empty();
        update
    }

    /// Returns the entry that the worker sees for an object.
    fn visible(&self, key: &Key) -> Option<&Arc<Entry>> {
        self.private.get(key).or_else(|| self.shared.get(key))
    }

    fn add_to_update(&self, key: &Key, update: &mut Update) {
        match self.visible(key) {
            Some(entry) => update.entries.push(Entry::clone(entry)),
            None => update.removed.push(key.clone()),
        }
    }
}

/// Iterates over the keys whose entries differ.
pub(super) fn changed_keys<'a>(older: &'a Entries, newer: &'a Entries) -> impl Iterator<Item = &'a Key> {
    older.diff(newer).map(|item| match item {
        DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } | DiffItem::Remove(key, _) => key,
    })
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{Kind, SERVICES};
    use quorate_proto::kv::txn::{Document, Revision, Versioned};

    use super::*;

    /// Returns a part of a view with one object, or with none for version 0.
    fn part(kind: &Kind, version: u64, is_private: bool) -> Entries {
        let mut entries = Entries::new();
        if version > 0 {
            let key = kind.key(Some("default"), "web").unwrap();
            let document = Document(version.to_string().into());
            let value = Versioned { document, created: Revision(1), modified: Revision(version) };
            entries.insert(key.clone(), Arc::new(Entry::new(key, value, is_private)));
        }
        entries
    }

    fn view(kind: &Kind, shared: u64, private: u64) -> View {
        View { shared: part(kind, shared, false), private: part(kind, private, true) }
    }

    /// Returns each combination of an absent, old and new entry in the two parts.
    fn all_views() -> Vec<View> {
        (0..9).map(|case| view(&PODS, case / 3, case % 3)).collect()
    }

    fn only_entry(view: &View) -> Option<Entry> {
        view.private.values().chain(view.shared.values()).next().map(|entry| Entry::clone(entry))
    }

    fn digests(view: &View) -> Vec<Digest> {
        only_entry(view).iter().map(|entry| entry.digest).collect()
    }

    #[test]
    fn update_carries_exactly_the_change_of_the_visible_entry() {
        for sent in all_views() {
            for next in all_views() {
                let update = next.update_from(&sent);
                let has_changed = only_entry(&sent) != only_entry(&next);
                assert_eq!(update.entries, Vec::from_iter(only_entry(&next).filter(|_| has_changed)));
                assert_eq!(update.removed.len(), usize::from(has_changed && only_entry(&next).is_none()));
            }
        }
    }

    #[test]
    fn first_update_replaces_exactly_the_outdated_entry() {
        for known in all_views() {
            for next in all_views() {
                let update = next.update_from_digests(digests(&known));
                if only_entry(&known) == only_entry(&next) {
                    assert_eq!(update, Update::default());
                } else {
                    assert_eq!(update.entries, Vec::from_iter(only_entry(&next)));
                    assert_eq!(update.outdated, digests(&known));
                }
            }
        }
    }

    #[test]
    fn update_needs_confirmation_if_a_shared_pod_changes() {
        let cases = [
            ("pod added", view(&PODS, 0, 0), view(&PODS, 1, 0), true),
            ("pod changed", view(&PODS, 1, 0), view(&PODS, 2, 0), true),
            ("pod removed", view(&PODS, 1, 0), view(&PODS, 0, 0), true),
            ("own endpoint changed", view(&PODS, 1, 1), view(&PODS, 2, 2), true),
            ("own pod changed, but not as an endpoint", view(&PODS, 1, 1), view(&PODS, 1, 2), false),
            ("hidden change, so nothing is sent", view(&PODS, 1, 1), view(&PODS, 0, 1), false),
            ("Service changed", view(&SERVICES, 1, 0), view(&SERVICES, 2, 0), false),
        ];
        for (case, sent, next, expected) in cases {
            assert_eq!(next.update_from(&sent).moves_endpoints, expected, "{case}");
        }
    }

    #[test]
    fn first_update_needs_confirmation_if_a_pod_may_have_changed() {
        let cases = [
            ("up to date", view(&PODS, 1, 0), view(&PODS, 1, 0), false),
            ("pod added", view(&PODS, 0, 0), view(&PODS, 1, 0), true),
            ("pod changed", view(&PODS, 1, 0), view(&PODS, 2, 0), true),
            ("pod removed", view(&PODS, 1, 0), view(&PODS, 0, 0), true),
            ("Service added", view(&SERVICES, 0, 0), view(&SERVICES, 1, 0), false),
        ];
        for (case, known, next, expected) in cases {
            assert_eq!(next.update_from_digests(digests(&known)).moves_endpoints, expected, "{case}");
        }
    }
}
