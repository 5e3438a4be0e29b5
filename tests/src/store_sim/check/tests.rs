//! Tests of the history checkers: valid histories, and each kind of violation.

use bytes::Bytes;
use quorate_proto::{
    ids::NodeId,
    kv::txn::{Compare, Versioned},
};

use super::*;
use crate::store_sim::{
    client::client_key,
    history::{Page, WatchHistory},
};

fn document(text: &str) -> Document {
    Document(Bytes::from(format!("\"{text}\"")))
}

fn versioned(text: &str, created: u64, modified: u64) -> Versioned {
    Versioned { document: document(text), created: Revision(created), modified: Revision(modified) }
}

/// Builds a revision that changes one key.
fn change(revision: u64, key: &str, now: Option<(&str, u64)>) -> (Revision, Arc<[Change]>) {
    let now = now.map(|(text, created)| versioned(text, created, revision));
    (Revision(revision), [Change { revision: Revision(revision), key: client_key(key), now }].into())
}

/// Writes `a`, `b` and `a` again, then deletes `b`.
fn ledger() -> Ledger {
    [
        change(1, "a", Some(("one", 1))),
        change(2, "b", Some(("two", 2))),
        change(3, "a", Some(("three", 1))),
        change(4, "b", None),
    ]
    .into()
}

fn operation(times: (u64, u64), action: ClientAction) -> Operation {
    Operation { client: 0, node: NodeId(1), incarnation: 1, called: times.0, returned: Some(times.1), action }
}

fn write(times: (u64, u64), request: u128, txn: Txn, response: WriteResult) -> Operation {
    operation(times, ClientAction::Write { request: RequestId(request), txn, response })
}

fn applied(revision: u64) -> WriteResult {
    WriteResult::Decided(Outcome::Applied(Revision(revision)))
}

fn put(key: &str, text: &str) -> Txn {
    Txn::new().put(client_key(key), document(text))
}

fn read(times: (u64, u64), freshness: Freshness, revision: u64, rows: &[(&str, Versioned)]) -> Operation {
    let rows = rows.iter().map(|(key, now)| (client_key(key), now.clone())).collect();
    let page = Some(Page { revision: Revision(revision), rows });
    operation(times, ClientAction::Read { freshness, prefix: "/".to_owned(), page })
}

/// The operations that produced the ledger.
fn history() -> Vec<Operation> {
    let update = Txn::new().update(client_key("a"), Revision(1), document("three"));
    vec![
        write((1, 3), 1, put("a", "one"), applied(1)),
        write((2, 5), 2, put("b", "two"), applied(2)),
        read((6, 7), Freshness::Linearizable, 2, &[("a", versioned("one", 1, 1)), ("b", versioned("two", 2, 2))]),
        write((8, 9), 3, update, applied(3)),
        write((10, 12), 4, Txn::new().delete(client_key("b")), applied(4)),
        write(
            (11, 14),
            5,
            Txn::new().remove(client_key("b"), Revision(2)),
            WriteResult::Decided(Outcome::Stale(client_key("b"))),
        ),
    ]
}

fn violations_after(change: impl FnOnce(&mut Vec<Operation>, &mut Ledger)) -> String {
    let (mut history, mut ledger) = (history(), ledger());
    change(&mut history, &mut ledger);
    check_revisions(&history, &ledger, &[]).join("\n")
}

#[test]
fn valid_history_passes() {
    assert_eq!(violations_after(|_, _| {}), "");
}

#[test]
fn missing_revision_is_detected_unless_ledger_is_partial() {
    let mut history = history();
    history.truncate(2);
    let ledger = [change(1, "a", Some(("one", 1))), change(3, "b", Some(("two", 3)))].into();
    history[1] = write((2, 5), 2, put("b", "two"), applied(3));
    assert_eq!(check_partial_ledger(&history, &ledger), Verdict::default());
    assert_eq!(check_revisions(&history, &ledger, &[]), ["revision 3 follows 1"]);
}

#[test]
fn lost_acknowledged_write_is_detected() {
    let violations = violations_after(|_, ledger| drop(ledger.remove(&Revision(4))));
    assert!(violations.contains("acknowledged at revision 4 but missing from the ledger"), "{violations}");
    let violations = violations_after(|history, _| history.push(write((15, 16), 9, put("c", "lost"), applied(4))));
    assert!(violations.contains("missing from the ledger"), "{violations}");
}

#[test]
fn write_applied_twice_is_detected() {
    let violations = violations_after(|_, ledger| ledger.extend([change(5, "a", Some(("three", 1)))]));
    assert!(violations.contains("was applied twice, at revisions 3 and 5"), "{violations}");
}

#[test]
fn rejected_but_committed_write_is_detected() {
    let violations =
        violations_after(|history, _| history[1] = write((2, 5), 2, put("b", "two"), WriteResult::NotApplied));
    assert!(violations.contains("reported as not applied but committed at revision 2"), "{violations}");
}

#[test]
fn write_with_unknown_outcome_may_or_may_not_apply() {
    let unknown = |text: &str, request| write((8, 9), request, put("c", text), WriteResult::Unknown);
    assert_eq!(violations_after(|history, _| history.push(unknown("never", 9))), "");
    let done = |history: &mut Vec<Operation>, ledger: &mut Ledger| {
        history.push(unknown("late", 9));
        ledger.extend([change(5, "c", Some(("late", 5)))]);
    };
    assert_eq!(violations_after(done), "");
}

#[test]
fn observed_delete_is_not_attributed_to_later_request() {
    let violations = violations_after(|history, _| {
        history[4] = write((10, 12), 4, Txn::new().delete(client_key("b")), WriteResult::Unknown);
        history[5] = read((13, 14), Freshness::Linearizable, 4, &[("a", versioned("three", 1, 3))]);
        history.push(write((20, 21), 9, Txn::new().remove(client_key("b"), Revision(2)), WriteResult::Unknown));
    });
    assert_eq!(violations, "");
}

#[test]
fn write_ordered_before_earlier_ack_is_detected() {
    let violations = violations_after(|history, _| history[0] = write((6, 7), 1, put("a", "one"), applied(1)));
    assert!(violations.contains("committed at revision 1, which must be after 2"), "{violations}");
}

#[test]
fn wrong_compare_result_is_detected() {
    let violations = violations_after(|history, _| {
        let ClientAction::Write { txn, .. } = &mut history[3].action else { return };
        txn.compares = vec![Compare { key: client_key("a"), seen: Some(Revision(2)) }];
    });
    assert!(violations.contains("the compare on /core/configmaps/default/a fails"), "{violations}");
    let violations = violations_after(|history, _| {
        let stale = WriteResult::Decided(Outcome::Stale(client_key("a")));
        history.push(write((15, 16), 9, Txn::new().update(client_key("a"), Revision(3), document("x")), stale));
    });
    assert!(violations.contains("a matched the compare from revision 4 to 4"), "{violations}");
}

#[test]
fn read_missing_acknowledged_write_is_detected() {
    let old = |freshness| read((15, 16), freshness, 2, &[("a", versioned("one", 1, 1)), ("b", versioned("two", 2, 2))]);
    let violations = violations_after(|history, _| history.push(old(Freshness::Linearizable)));
    assert!(violations.contains("returned revision 2, expected at least 4"), "{violations}");
    assert_eq!(violations_after(|history, _| history.push(old(Freshness::Stale))), "");
    let violations = violations_after(|history, _| history.push(old(Freshness::AtLeast(Revision(3)))));
    assert!(violations.contains("returned revision 2, expected at least 3"), "{violations}");
}

#[test]
fn read_missing_observed_revision_is_detected() {
    let violations = |shown: Option<Operation>, watched: &[(u64, Revision)]| {
        let mut history = vec![
            write((1, 3), 1, put("a", "one"), applied(1)),
            write((2, 5), 2, put("b", "two"), WriteResult::Unknown),
        ];
        history.extend(shown);
        let old = read((8, 9), Freshness::Linearizable, 1, &[("a", versioned("one", 1, 1))]);
        history.push(Operation { node: NodeId(2), ..old });
        let ledger = [change(1, "a", Some(("one", 1))), change(2, "b", Some(("two", 2)))].into();
        check_revisions(&history, &ledger, watched).join("\n")
    };
    assert_eq!(violations(None, &[]), "", "no client had observed revision 2");
    assert_eq!(violations(None, &[(8, Revision(2))]), "", "the watch observed it concurrently with the read");
    let shown = read((6, 7), Freshness::Stale, 2, &[("a", versioned("one", 1, 1)), ("b", versioned("two", 2, 2))]);
    for violations in [violations(Some(shown), &[]), violations(None, &[(7, Revision(2))])] {
        assert!(violations.contains("returned revision 1, expected at least 2"), "{violations}");
    }
}

#[test]
fn read_of_nonexistent_state_is_detected() {
    let violations = violations_after(|history, _| history.push(read((15, 16), Freshness::Linearizable, 4, &[])));
    assert!(violations.contains("the returned rows do not match revision 4"), "{violations}");
}

#[test]
fn non_monotonic_reads_on_one_node_are_detected() {
    let violations = violations_after(|history, _| {
        history.push(read((15, 16), Freshness::Stale, 4, &[("a", versioned("three", 1, 3))]));
        history.push(read((17, 18), Freshness::Stale, 1, &[("a", versioned("one", 1, 1))]));
    });
    assert!(violations.contains("revision 4, then 1 at tick 17"), "{violations}");
}

#[test]
fn complete_watch_passes() {
    let ledger = ledger();
    let delivered = ledger.range(Revision(2)..).map(|(_, changes)| Arc::clone(changes)).collect();
    assert_eq!(
        check_watches(
            &[WatchHistory { from: Revision(1), delivered, ..WatchHistory::default() }],
            &ledger,
            Revision(4)
        ),
        Vec::<String>::new()
    );
    let future = WatchHistory { from: Revision(9), ..WatchHistory::default() };
    assert_eq!(check_watches(&[future], &ledger, Revision(4)), Vec::<String>::new());
}

#[test]
fn repeated_skipped_reordered_or_spurious_events_are_detected() {
    let ledger = ledger();
    let violations = |order: &[u64]| {
        let delivered = order.iter().map(|revision| Arc::clone(&ledger[&Revision(*revision)])).collect();
        check_watches(&[WatchHistory { from: Revision(0), delivered, ..WatchHistory::default() }], &ledger, Revision(4))
            .join("\n")
    };
    assert_eq!(violations(&[1, 2, 3, 4]), "");
    assert!(violations(&[1, 2, 2, 3, 4]).contains("revision 2 arrived after 2"));
    assert!(violations(&[1, 3, 4]).contains("received revision 3, expected 2"));
    assert!(violations(&[1, 3, 2, 4]).contains("revision 2 arrived after 3"));
    assert!(violations(&[1, 2, 3]).contains("revision 4 was never delivered"));
    let (_, other) = change(1, "a", Some(("other", 1)));
    let spurious = WatchHistory { from: Revision(0), delivered: vec![other], ..WatchHistory::default() };
    assert!(check_watches(&[spurious], &ledger, Revision(1))[0].contains("differs from the committed changes"));
}

#[test]
fn non_linearizable_read_is_detected_without_ledger() {
    let check = |operation: Option<Operation>| {
        let mut history = history();
        history.extend(operation);
        check_linearizability(&history).join("\n")
    };
    assert_eq!(check(None), "");
    let rows = |a: &str| vec![("a", versioned(a, 1, 1))];
    let stale = read((15, 16), Freshness::Linearizable, 4, &rows("one"));
    assert_eq!(check(Some(stale)), "the history of /core/configmaps/default/a is not linearizable");
    let concurrent = read((8, 16), Freshness::Linearizable, 4, &rows("one"));
    assert_eq!(check(Some(concurrent)), "", "the read is concurrent with the write");
    let unknown = write((8, 9), 9, put("a", "late"), WriteResult::Unknown);
    assert_eq!(check(Some(unknown)), "");
}
