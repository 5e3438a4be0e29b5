//! Row metadata checks: previous value, creation revision and version.
//!
//! Each event is compared with the earlier events of its key. Comparing nodes is not enough,
//! because they could all be wrong in the same way.
//!
//! Invariant: the check is pure, and each revision is compared only with earlier ones.

use std::collections::BTreeMap;

use quorate_proto::kv::{key::Key, query::Row, watch::Event};

use super::Updates;
use crate::store_sim::history::PreviousRows;

/// Checks the metadata of all events. `updates` must be complete from the first revision.
#[must_use]
pub fn check_rows(updates: &Updates) -> Vec<String> {
    let (mut present, mut violations) = (BTreeMap::<&Key, &Row>::new(), Vec::new());
    for (revision, (_, update)) in updates {
        for Event { key, now, before } in &update.events {
            let previous = present.remove(key);
            if before.as_ref() != previous {
                violations.push(format!(
                    "revision {revision} reports the previous row of {key} as {before:?}, but it was {previous:?}"
                ));
            }
            let Some(now) = now else { continue };
            let expected = previous.map_or((*revision, 1), |previous| (previous.created, previous.version + 1));
            if (now.created, now.version) != expected || now.modified != *revision {
                violations.push(format!(
                    "revision {revision} reports the row of {key} as {now:?}, which cannot follow {previous:?}"
                ));
            }
            present.insert(key, now);
        }
    }
    violations
}

/// Checks the previous rows that transactions returned.
#[must_use]
pub fn check_previous_rows(replaced: &[PreviousRows], updates: &Updates) -> Vec<String> {
    let mut violations = Vec::new();
    for PreviousRows { revision, before } in replaced {
        // A missing revision is reported elsewhere as a lost write.
        let Some((_, update)) = updates.get(revision) else { continue };
        for (key, reported) in before {
            let event = update.events.iter().find(|event| event.key == *key);
            let previous = event.and_then(|event| event.before.as_ref());
            if reported.as_ref() != previous {
                violations.push(format!(
                    "revision {revision} returned {reported:?} as the previous row of {key}, but it was \
                     {previous:?}"
                ));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::{txn::Revision, watch::Update};

    use super::*;
    use crate::store_sim::client::client_key;

    /// Builds a row of the key `a`.
    fn row(created: u64, modified: u64, version: u64) -> Option<Row> {
        let [created, modified] = [created, modified].map(Revision);
        Some(Row { key: client_key("a"), created, modified, version, lease: None, document: None })
    }

    /// Checks one `(before, now)` event per revision and returns the violations.
    fn violations_for(reported: &[(Option<Row>, Option<Row>)]) -> String {
        let update = |(revision, (before, now)): (u64, &(Option<Row>, Option<Row>))| {
            let events = vec![Event { key: client_key("a"), now: now.clone(), before: before.clone() }];
            (Revision(revision), (0, Update { revision: Revision(revision), events }))
        };
        check_rows(&(1..).zip(reported).map(update).collect()).join("\n")
    }

    #[test]
    fn wrong_previous_row_in_txn_response_is_detected() {
        let event = Event { key: client_key("a"), now: row(1, 2, 2), before: row(1, 1, 1) };
        let updates = [(Revision(2), (0, Update { revision: Revision(2), events: vec![event] }))].into();
        let check = |name: &str, before| {
            let reported = PreviousRows { revision: Revision(2), before: vec![(client_key(name), before)] };
            check_previous_rows(&[reported], &updates).join("\n")
        };
        assert_eq!(check("a", row(1, 1, 1)) + &check("b", None), "");
        for violations in [check("a", None), check("a", row(1, 2, 2)), check("b", row(1, 1, 1))] {
            assert!(violations.contains("revision 2 returned "), "{violations}");
        }
    }

    #[test]
    fn wrong_previous_row_or_version_is_detected() {
        let [first, second, again] = [row(1, 1, 1), row(1, 2, 2), row(4, 4, 1)];
        let right = [(None, first.clone()), (first.clone(), second.clone()), (second.clone(), None), (None, again)];
        assert_eq!(violations_for(&right), "");
        let violations = [
            ("previous row is missing", vec![right[0].clone(), (None, second)]),
            ("previous row is outdated", vec![right[0].clone(), right[1].clone(), (first.clone(), None)]),
            ("version was not incremented", vec![right[0].clone(), (first.clone(), row(1, 2, 1))]),
            ("creation revision changed", vec![right[0].clone(), (first, row(2, 2, 1))]),
        ];
        for (case, reported) in violations {
            assert!(violations_for(&reported).contains(" reports the "), "{case}");
        }
    }
}
