//! Audit tests: a consistent history, and each kind of violation.

use bytes::Bytes;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Document, Outcome, Txn},
};

use super::*;
use crate::store_sim::history::{ClientAction, Freshness, Operation, Page, WatchHistory, WriteResult};

/// Writes to two keys. The gaps between the revisions stand for writes to other buckets.
const WRITTEN: [(&str, u64); 3] = [("a", 11), ("b", 14), ("a", 17)];

fn key(name: &str) -> Key {
    Key::parse(&format!("/kv/chaos-0/_/{name}")).unwrap()
}

fn document(revision: u64) -> Document {
    Document(Bytes::from(format!("\"{revision}\"")))
}

fn changes(name: &str, revision: u64) -> Arc<[Change]> {
    let created = WRITTEN.iter().find(|(written, _)| *written == name).map_or(revision, |(_, first)| *first);
    let now = Versioned { document: document(revision), created: Revision(created), modified: Revision(revision) };
    [Change { revision: Revision(revision), key: key(name), now: Some(now) }].into()
}

fn ledger() -> Ledger {
    WRITTEN.iter().map(|(name, revision)| (Revision(*revision), changes(name, *revision))).collect()
}

fn operation(called: u64, action: ClientAction) -> Operation {
    Operation { client: 0, node: NodeId(0), incarnation: 1, called, returned: Some(called + 1), action }
}

fn write(called: u64, name: &str, revision: u64, response: WriteResult) -> Operation {
    let txn = Txn::new().put(key(name), document(revision));
    operation(called, ClientAction::Write { request: RequestId(revision.into()), txn, response })
}

fn read(called: u64, name: &str, revision: u64, at: u64) -> Operation {
    let rows =
        changes(name, revision).iter().filter_map(|change| Some((change.key.clone(), change.now.clone()?))).collect();
    let page = Some(Page { revision: Revision(at), rows });
    operation(
        called,
        ClientAction::Read { freshness: Freshness::Linearizable, prefix: key(name).as_str().to_owned(), page },
    )
}

/// The history that produced the ledger, with one read and a watch of all changes.
fn history() -> History {
    let applied = |revision| WriteResult::Decided(Outcome::Applied(Revision(revision)));
    let mut operations: Vec<_> =
        WRITTEN.iter().map(|(name, revision)| write(revision * 10, name, *revision, applied(*revision))).collect();
    operations.push(read(150, "a", 11, 15));
    let delivered = ledger().into_values().collect();
    History {
        operations,
        watches: vec![WatchHistory { from: Revision(9), delivered, ..WatchHistory::default() }],
        ..History::default()
    }
}

/// Audits the consistent history and ledgers after applying `change` to them.
fn audit_with(change: impl FnOnce(&mut History, &mut [Ledger; 3])) -> AuditFindings {
    let (mut history, mut ledgers) = (history(), [ledger(), ledger(), ledger()]);
    change(&mut history, &mut ledgers);
    check_section(&history, &ledgers, Revision(17))
}

#[test]
fn consistent_history_has_no_violations() {
    assert_eq!(audit_with(|_, _| {}), AuditFindings::default());
    let unknown = |history: &mut History| history.operations.push(write(160, "c", 99, WriteResult::Unknown));
    assert_eq!(audit_with(|history, _| unknown(history)), AuditFindings::default());
}

#[test]
fn missing_acknowledged_write_is_reported_as_lost() {
    let findings = audit_with(|_, ledgers| ledgers.iter_mut().for_each(|ledger| drop(ledger.remove(&Revision(14)))));
    assert_eq!(findings.writes.len(), 1, "{findings:?}");
    assert!(findings.writes[0].contains("acknowledged at revision 14 but missing from the ledger"), "{findings:?}");
}

#[test]
fn read_that_misses_acknowledged_write_is_stale() {
    let findings = audit_with(|history, _| history.operations.push(read(180, "a", 11, 15)));
    assert_eq!(findings.reads.len(), 1, "{findings:?}");
    assert!(findings.reads[0].contains("at tick 180: returned revision 15, expected at least 17"), "{findings:?}");
    assert!(findings.writes.is_empty() && findings.watches.is_empty() && findings.nodes.is_empty(), "{findings:?}");
}

#[test]
fn watch_gap_or_duplicate_is_reported() {
    let gap = audit_with(|history, _| drop(history.watches[0].delivered.remove(1)));
    assert_eq!(gap.watches, ["watch 0: received revision 17, expected 14"]);
    let twice = audit_with(|history, _| {
        let again = Arc::clone(&history.watches[0].delivered[1]);
        history.watches[0].delivered.insert(1, again);
    });
    assert_eq!(twice.watches[0], "watch 0: revision 14 arrived after 14");
}

#[test]
fn diverging_ledgers_are_reported() {
    let findings = audit_with(|_, ledgers| drop(ledgers[2].remove(&Revision(14))));
    assert_eq!(findings.nodes.len(), 1);
    assert!(
        findings.nodes[0].starts_with("revision 14 is Some(") && findings.nodes[0].ends_with("None on n2"),
        "{findings:?}"
    );
}

#[test]
fn final_rows_are_compared_with_the_ledger() {
    let rows = final_rows(&ledger());
    assert_eq!(rows.len(), 2);
    assert_eq!(describe_mismatch(1, "/kv/chaos-0/", &rows, &rows), None);
    let message = describe_mismatch(1, "/kv/chaos-0/", &rows[1..].to_vec(), &rows).unwrap();
    assert!(message.starts_with("n1 has unexpected rows under /kv/chaos-0/: 1 of 2 rows are missing"), "{message}");
}
