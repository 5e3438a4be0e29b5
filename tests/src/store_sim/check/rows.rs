//! What the store says of a key beside its document, held against what it had said before: what was there, since when, and how often it was
//! written. Nodes may agree on that and be wrong together.
//!
//! Invariant: pure; each revision is held against those before it alone.

use std::collections::BTreeMap;

use quorate_proto::kv::{key::Key, query::Row, watch::Event};

use super::Updates;
use crate::store_sim::history::Replaced;

/// What is wrong with what was told of keys; all updates are there, from the first on.
#[must_use]
pub fn rows(updates: &Updates) -> Vec<String> {
    let (mut present, mut wrong) = (BTreeMap::<&Key, &Row>::new(), Vec::new());
    for (revision, (_, update)) in updates {
        for Event { key, now, before } in &update.events {
            let held = present.remove(key);
            if before.as_ref() != held {
                wrong.push(format!("revision {revision} says that {key} was {before:?} before, and it was {held:?}"));
            }
            let Some(now) = now else { continue };
            let due = held.map_or((*revision, 1), |held| (held.created, held.version + 1));
            if (now.created, now.version) != due || now.modified != *revision {
                wrong.push(format!("revision {revision} says that {key} is {now:?}, and it was {held:?}"));
            }
            present.insert(key, now);
        }
    }
    wrong
}

/// What is wrong with what transactions said that their keys were before them.
#[must_use]
pub fn replaced(replaced: &[Replaced], updates: &Updates) -> Vec<String> {
    let mut wrong = Vec::new();
    for Replaced { revision, before } in replaced {
        // One that is not there at all is noticed as a write that was lost.
        let Some((_, update)) = updates.get(revision) else { continue };
        for (key, told) in before {
            let event = update.events.iter().find(|event| event.key == *key);
            let held = event.and_then(|event| event.before.as_ref());
            if told.as_ref() != held {
                wrong.push(format!("revision {revision} said that {key} was {told:?} before, and it was {held:?}"));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::{txn::Revision, watch::Update};

    use super::*;
    use crate::store_sim::client::named;

    /// A key as it is written by one revision, and by whichever had created it.
    fn row(created: u64, modified: u64, version: u64) -> Option<Row> {
        let [created, modified] = [created, modified].map(Revision);
        Some(Row { key: named("a"), created, modified, version, lease: None, document: None })
    }

    /// What is said of a key that was this before each revision, and then that.
    fn said(told: &[(Option<Row>, Option<Row>)]) -> String {
        let update = |(revision, (before, now)): (u64, &(Option<Row>, Option<Row>))| {
            let events = vec![Event { key: named("a"), now: now.clone(), before: before.clone() }];
            (Revision(revision), (0, Update { revision: Revision(revision), events }))
        };
        rows(&(1..).zip(told).map(update).collect()).join("\n")
    }

    #[test]
    fn a_transaction_that_says_something_else_of_what_it_replaced_is_noticed() {
        let event = Event { key: named("a"), now: row(1, 2, 2), before: row(1, 1, 1) };
        let updates = [(Revision(2), (0, Update { revision: Revision(2), events: vec![event] }))].into();
        let said = |name: &str, before| {
            let told = Replaced { revision: Revision(2), before: vec![(named(name), before)] };
            replaced(&[told], &updates).join("\n")
        };
        assert_eq!(said("a", row(1, 1, 1)) + &said("b", None), "");
        for wrong in [said("a", None), said("a", row(1, 2, 2)), said("b", row(1, 1, 1))] {
            assert!(wrong.contains("revision 2 said that "), "{wrong}");
        }
    }

    #[test]
    fn what_was_there_before_and_how_often_it_was_written_must_be_as_it_was_told() {
        let [first, second, again] = [row(1, 1, 1), row(1, 2, 2), row(4, 4, 1)];
        let right = [(None, first.clone()), (first.clone(), second.clone()), (second.clone(), None), (None, again)];
        assert_eq!(said(&right), "");
        let wrong = [
            ("it was there", vec![right[0].clone(), (None, second)]),
            ("it was an older one", vec![right[0].clone(), right[1].clone(), (first.clone(), None)]),
            ("it was written before", vec![right[0].clone(), (first.clone(), row(1, 2, 1))]),
            ("it was not created again", vec![right[0].clone(), (first, row(2, 2, 1))]),
        ];
        for (what, told) in wrong {
            assert!(said(&told).contains(" says that "), "{what}");
        }
    }
}
