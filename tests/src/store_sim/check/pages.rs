//! Range query and compaction checks.
//!
//! Verifies each page exactly: its rows, the selected fields, the count and the `more` flag. Also
//! verifies that a revision reported as compacted was in fact compacted.
//!
//! Invariant: the check is pure. A page is compared with the state at its own revision, regardless
//! of when and where it was requested.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::kv::{
    key::Key,
    query::{Page, Query, Row, Select},
    txn::Revision,
};

use super::{Updates, within};
use crate::store_sim::history::{History, QueryRecord, WatchMessage};

/// Checks range query responses. `updates` must be complete from the first revision.
#[must_use]
pub fn check_pages(queried: &[QueryRecord], updates: &Updates) -> Vec<String> {
    let mut history = BTreeMap::<&Key, Vec<(Revision, Option<&Row>)>>::new();
    for (revision, (_, update)) in updates {
        for event in &update.events {
            history.entry(&event.key).or_default().push((*revision, event.now.as_ref()));
        }
    }
    let mut violations = Vec::new();
    for QueryRecord { query, response } in queried {
        match response {
            Ok(page) => {
                let at = query.at.unwrap_or(page.revision);
                let current = history.values().filter_map(|versions| {
                    let upto = versions.partition_point(|(from, _)| *from <= at);
                    versions[..upto].last()?.1
                });
                let rows = current.filter(|row| within(&query.range, &row.key)).cloned().collect();
                let expected = expected_page(query, page.revision.max(at), rows);
                if *page != expected {
                    violations.push(format!("{query:?} returned {page:?}, expected {expected:?}"));
                }
            }
            Err(oldest) if query.at.is_none_or(|at| at >= *oldest) => {
                violations.push(format!("{query:?} was rejected although revisions from {oldest} on are readable"));
            }
            Err(_) => {}
        }
    }
    violations
}

/// Returns the expected response to a query that matches `rows`.
fn expected_page(query: &Query, revision: Revision, mut rows: Vec<Row>) -> Page {
    if query.select == Select::Count {
        return Page { revision, count: rows.len() as u64, ..Page::default() };
    }
    let more = query.limit > 0 && rows.len() > query.limit as usize;
    if more {
        rows.truncate(query.limit as usize);
    }
    if query.select == Select::Keys {
        rows.iter_mut().for_each(|row| row.document = None);
    }
    Page { revision, count: rows.len() as u64, rows, more }
}

/// Reports compaction errors that no compaction request explains. The store may compact
/// automatically up to `auto_compacted`.
#[must_use]
pub fn check_compactions(history: &History, auto_compacted: Revision) -> Vec<String> {
    let reads = history.queries.iter().filter_map(|queried| queried.response.as_ref().err());
    let watches = history.watches.iter().flat_map(|watched| &watched.missed).map(|(_, oldest)| oldest);
    let received = history.range_watches.iter().flat_map(|followed| &followed.messages);
    let followed = received
        .filter_map(|received| if let WatchMessage::Compacted(oldest) = received { Some(oldest) } else { None });
    let reported: BTreeSet<&Revision> = reads.chain(watches).chain(followed).collect();
    let unexplained =
        reported.into_iter().filter(|oldest| **oldest > auto_compacted && !history.compactions.contains(*oldest));
    unexplained
        .map(|oldest| format!("revisions before {oldest} were reported as compacted, but no client requested that"))
        .collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_proto::kv::{
        lease::LeaseId,
        range::KeyRange,
        txn::Document,
        watch::{Event, Update},
    };

    use super::*;
    use crate::store_sim::{client::client_key, history::WatchHistory};

    fn row(name: &str, created: u64, modified: u64, version: u64) -> Row {
        let [created, modified] = [created, modified].map(Revision);
        let document = Some(Document(Bytes::from_static(b"\"\"")));
        Row { key: client_key(name), created, modified, version, lease: None, document }
    }

    /// Writes `a`, `b` and `a` again, then deletes `b`.
    fn updates() -> Updates {
        let events = [
            ("a", Some(row("a", 1, 1, 1))),
            ("b", Some(row("b", 2, 2, 1))),
            ("a", Some(row("a", 1, 3, 2))),
            ("b", None),
        ];
        let update = |(revision, (name, now)): (u64, (&str, Option<Row>))| {
            let (revision, events) = (Revision(revision), vec![Event { key: client_key(name), now, before: None }]);
            (revision, (0, Update { revision, events }))
        };
        (1..).zip(events).map(update).collect()
    }

    /// The rows at revision 3.
    fn rows() -> Vec<Row> {
        vec![row("a", 1, 3, 2), row("b", 2, 2, 1)]
    }

    fn all() -> Query {
        Query::new(KeyRange::all())
    }

    fn page(revision: u64, rows: Vec<Row>, more: bool) -> Page {
        Page { revision: Revision(revision), count: rows.len() as u64, rows, more }
    }

    fn violations_for(query: Query, response: Result<Page, Revision>) -> String {
        check_pages(&[QueryRecord { query, response }], &updates()).join("\n")
    }

    #[test]
    fn correct_pages_pass() {
        let keys = rows().into_iter().map(|row| Row { document: None, ..row }).collect();
        let right = [
            (all(), page(3, rows(), false)),
            (all().select(Select::Keys), page(3, keys, false)),
            (all().select(Select::Count), Page { count: 2, ..page(3, Vec::new(), false) }),
            (all().limit(1), page(3, vec![row("a", 1, 3, 2)], true)),
            (all().limit(2), page(3, rows(), false)),
            (all().at(Revision(2)), page(4, vec![row("a", 1, 1, 1), row("b", 2, 2, 1)], false)),
            (Query::new(KeyRange::key(&client_key("b"))), page(3, vec![row("b", 2, 2, 1)], false)),
        ];
        for (query, page) in right {
            assert_eq!(violations_for(query, Ok(page)), "");
        }
    }

    #[test]
    fn incorrect_pages_are_detected() {
        let leased = Row { lease: LeaseId::new(7), ..row("b", 2, 2, 1) };
        let violations = [
            ("b is missing", all(), page(3, vec![row("a", 1, 3, 2)], false)),
            ("wrong version of a", all(), page(3, vec![row("a", 1, 3, 1), row("b", 2, 2, 1)], false)),
            ("b has a spurious lease", all(), page(3, vec![row("a", 1, 3, 2), leased], false)),
            ("spurious `more` flag", all(), page(3, rows(), true)),
            ("missing `more` flag", all().limit(1), page(3, vec![row("a", 1, 3, 2)], false)),
            ("limit exceeded", all().limit(1), page(3, rows(), false)),
            ("documents returned for a keys-only query", all().select(Select::Keys), page(3, rows(), false)),
            ("wrong count", all().select(Select::Count), Page { count: 1, ..page(3, Vec::new(), false) }),
            ("a is from a later revision", all().at(Revision(2)), page(3, rows(), false)),
            ("page revision is below the requested one", all().at(Revision(3)), page(2, rows(), false)),
        ];
        for (case, query, page) in violations {
            assert!(violations_for(query, Ok(page)).contains(", expected "), "{case}");
        }
    }

    #[test]
    fn spurious_compaction_error_is_detected() {
        assert_eq!(violations_for(all().at(Revision(2)), Err(Revision(3))), "");
        assert!(
            violations_for(all().at(Revision(3)), Err(Revision(3))).contains("are readable"),
            "the oldest retained revision must be readable"
        );
        let received = |compactions: &[u64], auto_compacted| {
            let watched = WatchHistory { missed: vec![(Revision(1), Revision(3))], ..WatchHistory::default() };
            let compactions = compactions.iter().copied().map(Revision).collect();
            check_compactions(
                &History { watches: vec![watched], compactions, ..History::default() },
                Revision(auto_compacted),
            )
            .len()
        };
        assert_eq!([received(&[1, 3], 0), received(&[], 3), received(&[], 2), received(&[2, 4], 0)], [0, 0, 1, 1]);
    }
}
