//! Answers to questions about ranges, word for word: which rows there are, as much of them as was asked for, how many, and whether there are more.
//! And whether what was said to be compacted was let go of.
//!
//! Invariant: pure; a page is held against the revision that it is of, whenever it was asked for and of whom.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::kv::{
    key::Key,
    query::{Page, Query, Row, Select},
    txn::Revision,
};

use super::{Updates, within};
use crate::store_sim::history::{History, Queried, Told};

/// What is wrong with what was answered; all updates are there, from the first on.
#[must_use]
pub fn pages(queried: &[Queried], updates: &Updates) -> Vec<String> {
    let mut past = BTreeMap::<&Key, Vec<(Revision, Option<&Row>)>>::new();
    for (revision, (_, update)) in updates {
        for event in &update.events {
            past.entry(&event.key).or_default().push((*revision, event.now.as_ref()));
        }
    }
    let mut wrong = Vec::new();
    for Queried { query, answer } in queried {
        match answer {
            Ok(page) => {
                let at = query.at.unwrap_or(page.revision);
                let held = past.values().filter_map(|versions| {
                    let upto = versions.partition_point(|(from, _)| *from <= at);
                    versions[..upto].last()?.1
                });
                let rows = held.filter(|row| within(&query.range, &row.key)).cloned().collect();
                let due = due(query, page.revision.max(at), rows);
                if *page != due {
                    wrong.push(format!("{query:?} was answered with {page:?}, and this was due: {due:?}"));
                }
            }
            Err(oldest) if query.at.is_none_or(|at| at >= *oldest) => {
                wrong.push(format!("{query:?} was refused, although all from revision {oldest} on can be read"));
            }
            Err(_) => {}
        }
    }
    wrong
}

/// The page that a question about these rows is to be answered with.
fn due(query: &Query, revision: Revision, mut rows: Vec<Row>) -> Page {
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

/// What readers and watches were told to be compacted, and nobody had asked to let go of; up to `itself`, the store may have done so by itself.
#[must_use]
pub fn compacted(history: &History, itself: Revision) -> Vec<String> {
    let reads = history.queried.iter().filter_map(|queried| queried.answer.as_ref().err());
    let watches = history.watches.iter().flat_map(|watched| &watched.missed).map(|(_, oldest)| oldest);
    let told = history.followed.iter().flat_map(|followed| &followed.told);
    let followed = told.filter_map(|told| if let Told::Compacted(oldest) = told { Some(oldest) } else { None });
    let said: BTreeSet<&Revision> = reads.chain(watches).chain(followed).collect();
    let kept = said.into_iter().filter(|oldest| **oldest > itself && !history.let_go.contains(*oldest));
    kept.map(|oldest| format!("all before revision {oldest} was said to be compacted, which nobody had asked for"))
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
    use crate::store_sim::{client::named, history::Watched};

    fn row(name: &str, created: u64, modified: u64, version: u64) -> Row {
        let [created, modified] = [created, modified].map(Revision);
        let document = Some(Document(Bytes::from_static(b"\"\"")));
        Row { key: named(name), created, modified, version, lease: None, document }
    }

    /// `a` is written, then `b`, then `a` again; `b` is deleted.
    fn updates() -> Updates {
        let events = [
            ("a", Some(row("a", 1, 1, 1))),
            ("b", Some(row("b", 2, 2, 1))),
            ("a", Some(row("a", 1, 3, 2))),
            ("b", None),
        ];
        let update = |(revision, (name, now)): (u64, (&str, Option<Row>))| {
            let (revision, events) = (Revision(revision), vec![Event { key: named(name), now, before: None }]);
            (revision, (0, Update { revision, events }))
        };
        (1..).zip(events).map(update).collect()
    }

    /// The rows as of revision 3.
    fn rows() -> Vec<Row> {
        vec![row("a", 1, 3, 2), row("b", 2, 2, 1)]
    }

    fn all() -> Query {
        Query::new(KeyRange::all())
    }

    fn page(revision: u64, rows: Vec<Row>, more: bool) -> Page {
        Page { revision: Revision(revision), count: rows.len() as u64, rows, more }
    }

    fn said(query: Query, answer: Result<Page, Revision>) -> String {
        pages(&[Queried { query, answer }], &updates()).join("\n")
    }

    #[test]
    fn a_page_that_has_what_was_asked_for_is_not_accused() {
        let keys = rows().into_iter().map(|row| Row { document: None, ..row }).collect();
        let right = [
            (all(), page(3, rows(), false)),
            (all().select(Select::Keys), page(3, keys, false)),
            (all().select(Select::Count), Page { count: 2, ..page(3, Vec::new(), false) }),
            (all().limit(1), page(3, vec![row("a", 1, 3, 2)], true)),
            (all().limit(2), page(3, rows(), false)),
            (all().at(Revision(2)), page(4, vec![row("a", 1, 1, 1), row("b", 2, 2, 1)], false)),
            (Query::new(KeyRange::key(&named("b"))), page(3, vec![row("b", 2, 2, 1)], false)),
        ];
        for (query, page) in right {
            assert_eq!(said(query, Ok(page)), "");
        }
    }

    #[test]
    fn a_page_that_has_something_else_is_noticed() {
        let leased = Row { lease: LeaseId::new(7), ..row("b", 2, 2, 1) };
        let wrong = [
            ("b is there, too", all(), page(3, vec![row("a", 1, 3, 2)], false)),
            ("a was written twice", all(), page(3, vec![row("a", 1, 3, 1), row("b", 2, 2, 1)], false)),
            ("b has no lease", all(), page(3, vec![row("a", 1, 3, 2), leased], false)),
            ("nothing follows", all(), page(3, rows(), true)),
            ("b follows", all().limit(1), page(3, vec![row("a", 1, 3, 2)], false)),
            ("one was wanted", all().limit(1), page(3, rows(), false)),
            ("documents were not", all().select(Select::Keys), page(3, rows(), false)),
            ("there are two", all().select(Select::Count), Page { count: 1, ..page(3, Vec::new(), false) }),
            ("a was that only later", all().at(Revision(2)), page(3, rows(), false)),
            ("the store had not come so far", all().at(Revision(3)), page(2, rows(), false)),
        ];
        for (what, query, page) in wrong {
            assert!(said(query, Ok(page)).contains("and this was due"), "{what}");
        }
    }

    #[test]
    fn a_past_that_is_there_and_said_to_be_compacted_is_noticed() {
        assert_eq!(said(all().at(Revision(2)), Err(Revision(3))), "");
        assert!(said(all().at(Revision(3)), Err(Revision(3))).contains("can be read"), "it is the oldest that is kept");
        let told = |let_go: &[u64], itself| {
            let watched = Watched { missed: vec![(Revision(1), Revision(3))], ..Watched::default() };
            let let_go = let_go.iter().copied().map(Revision).collect();
            compacted(&History { watches: vec![watched], let_go, ..History::default() }, Revision(itself)).len()
        };
        assert_eq!([told(&[1, 3], 0), told(&[], 3), told(&[], 2), told(&[2, 4], 0)], [0, 0, 1, 1]);
    }
}
