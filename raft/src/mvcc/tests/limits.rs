//! Tests of the limits on a command's work, response size and retained data.

use quorate_proto::kv::{
    conditional_txn::{
        Comparison, ConditionalTxn, ConditionalTxnResult, MAX_DELETED, Operation, OperationResult, Operator, Target,
    },
    lease::MAX_LEASE_KEYS,
    query::{MAX_PAGE_BYTES, Query, Select},
    range::KeyRange,
    txn::MAX_OPERATIONS,
};

use super::*;
use crate::{
    mvcc::read::PageBudget,
    storage::{Op, RowVisitor},
};

impl TestMachine {
    fn execute_conditional(&mut self, request: u128, branch: ConditionalTxn) -> CommandOutcome {
        assert_eq!(branch.check(), Ok(()));
        self.execute(&[Command::Conditional { request: RequestId(request), branch }]).remove(0)
    }

    fn page(&self, request: &Query) -> quorate_proto::kv::query::Page {
        with_view(&self.rows, |view| query(view, request)).unwrap().unwrap()
    }

    /// Writes `keys` keys, optionally attached to a lease, without checking the outcomes.
    fn fill(&mut self, keys: usize, lease: Option<LeaseId>) -> Vec<CommandOutcome> {
        let put = |number: usize| Operation::Put {
            key: pod(&format!("{number:06}")),
            document: text("{}"),
            lease,
            previous: false,
        };
        let numbers: Vec<usize> = (0..keys).collect();
        let commands = numbers.chunks(MAX_OPERATIONS).enumerate().map(|(position, numbers)| {
            let branch = ConditionalTxn { then: numbers.iter().copied().map(put).collect(), ..ConditionalTxn::new() };
            Command::Conditional { request: RequestId(1_000_000 + position as u128), branch }
        });
        let commands: Vec<_> = commands.collect();
        self.execute(&commands)
    }
}

/// A view that allows point lookups and panics on range scans.
struct PointLookupView<'a>(&'a dyn View);

impl View for PointLookupView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.get(column, key)
    }

    fn scan(&self, column: Column, _: &[u8], _: Option<&[u8]>, _: &mut RowVisitor<'_>) -> io::Result<()> {
        panic!("unexpected range scan of {column:?}")
    }

    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.version(key)
    }

    fn scan_verified(&self, column: Column, _: &mut RowVisitor<'_>) -> io::Result<()> {
        panic!("unexpected full scan of {column:?}")
    }
}

/// A view that panics on any read of key versions.
struct NoHistoryView<'a>(&'a dyn View);

impl View for NoHistoryView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        assert!(column != Column::History, "unexpected read of a version");
        self.0.get(column, key)
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut RowVisitor<'_>) -> io::Result<()> {
        assert!(column != Column::History, "unexpected scan of versions");
        self.0.scan(column, from, to, each)
    }

    fn version(&self, _: &[u8]) -> io::Result<Option<Bytes>> {
        panic!("unexpected key lookup")
    }

    fn scan_verified(&self, column: Column, _: &mut RowVisitor<'_>) -> io::Result<()> {
        panic!("unexpected full scan of {column:?}")
    }
}

fn lease() -> LeaseId {
    LeaseId::new(7).unwrap()
}

fn rejection_message(outcome: &CommandOutcome) -> String {
    match outcome {
        CommandOutcome::Rejected(error) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn pagination_respects_limit_and_resumes() {
    let mut machine = TestMachine::default();
    machine.fill(10, None);
    let (mut rest, mut names) = (Some(KeyRange::all()), Vec::new());
    while let Some(range) = rest {
        let page = machine.page(&Query::new(range.clone()).limit(4));
        assert!(page.rows.len() <= 4);
        names.extend(page.rows.iter().map(|row| row.key.name().to_owned()));
        rest = page.rows.last().filter(|_| page.more).and_then(|row| range.after(&row.key));
    }
    assert_eq!(names, (0..10).map(|number| format!("{number:06}")).collect::<Vec<_>>());
    let count = machine.page(&Query::new(KeyRange::all()).limit(4).select(Select::Count));
    assert_eq!((count.count, count.rows.len(), count.more), (10, 0, false));
}

#[test]
fn page_of_large_documents_fits_in_a_frame() {
    let mut machine = TestMachine::default();
    let large = Document(vec![b'x'; MAX_PAGE_BYTES / 3].into());
    for name in 0..5_u8 {
        machine.apply_one(u128::from(name), Txn::new().put(pod(&name.to_string()), large.clone()));
    }
    let page = machine.page(&Query::new(KeyRange::all()));
    assert_eq!((page.rows.len(), page.more), (2, true));
    machine.apply_one(99, Txn::new().put(pod("0"), Document(vec![b'x'; MAX_PAGE_BYTES + 1].into())));
    let page = machine.page(&Query::new(KeyRange::all()));
    assert_eq!((page.rows.len(), page.more), (1, true), "a single row always fits");
}

#[test]
fn range_read_is_correct_with_many_versions() {
    let mut machine = TestMachine::default();
    let names = ["a", "a\0", "b", "c"];
    let written = |revision: u64| names[(revision % 4) as usize];
    // Each key gets fifty versions, and every other write to one of them is a deletion.
    let is_deletion = |revision: u64| revision % 8 == 6;
    for revision in 1..=200 {
        let key = pod(written(revision));
        let txn = if is_deletion(revision) { Txn::new().delete(key) } else { Txn::new().put(key, text("1")) };
        assert_eq!(machine.apply_one(revision.into(), txn), Outcome::Applied(Revision(revision)));
    }
    let found = |request: &Query| machine.page(request).rows.iter().map(|row| row.modified.0).collect::<Vec<_>>();
    for at in 0..=200 {
        let newest = |name: &&str| (1..=at).rev().find(|revision| written(*revision) == *name);
        let expected: Vec<u64> = names.iter().filter_map(newest).filter(|revision| !is_deletion(*revision)).collect();
        assert_eq!(found(&Query::new(KeyRange::all()).at(Revision(at))), expected, "at {at}");
    }
    assert_eq!(found(&Query::new(KeyRange::all())), [200, 197, 199]);
}

#[test]
fn single_key_query_uses_a_point_lookup() {
    let mut machine = TestMachine::default();
    for request in 1..=2 {
        machine.apply_one(request, Txn::new().put(pod("a"), text("1")));
    }
    let page = with_view(&machine.rows, |view| {
        let view = PointLookupView(view);
        let state = ApplyBatch::new(&view, Meta::load(&view)?);
        state.page(None, &Query::new(KeyRange::key(&pod("a"))), &mut PageBudget::default())
    });
    assert_eq!(page.unwrap().rows[0].version, 2);
}

#[test]
fn large_value_is_read_only_when_requested() {
    let mut machine = TestMachine::default();
    let large = |letter: u8| Document(vec![letter; 5000].into());
    machine.apply_one(1, Txn::new().put(pod("a"), large(b'1')));
    let compared = |target| {
        let comparison = Comparison { range: KeyRange::key(&pod("a")), operator: Operator::Equal, target };
        ConditionalTxn { compares: vec![comparison], ..ConditionalTxn::new() }
    };
    let put = |previous| Operation::Put { key: pod("a"), document: large(b'2'), lease: None, previous };
    let commands = [
        Command::Apply { request: RequestId(2), txn: Txn::new().update(pod("a"), Revision(1), large(b'2')) },
        Command::Conditional { request: RequestId(2), branch: compared(Target::Version(1)).then(put(false)) },
        Command::Conditional {
            request: RequestId(2),
            branch: ConditionalTxn::new().then(Operation::delete(KeyRange::key(&pod("a")))),
        },
    ];
    for command in commands {
        let reported = |previous, closed| {
            with_view(&machine.rows, |view| {
                let (meta, hidden) = (Meta::load(view)?, NoHistoryView(view));
                let view: &dyn View = if closed { &hidden } else { view };
                let apply_batch =
                    ApplyBatch::new(view, meta).with_cache(machine.cache.as_ref().unwrap()).with_previous(previous);
                let (applied, _) = run(apply_batch, machine.index, std::slice::from_ref(&command), MAX_OUTCOMES)?;
                let before = applied.updates[0].events[0].before.clone();
                Ok((applied.previous_omitted_until, before.and_then(|row| row.document)))
            })
            .unwrap()
        };
        assert_eq!(reported(false, true), (Revision(2), None));
        assert_eq!(reported(true, false), (Revision(0), Some(large(b'1'))));
    }
    let outcome = machine.execute_conditional(3, compared(Target::Value(large(b'1'))).then(put(true)));
    let CommandOutcome::Conditional(ConditionalTxnResult { succeeded: true, results: Some(results), .. }) = outcome
    else {
        panic!("{outcome:?}")
    };
    assert!(matches!(&results[..], [OperationResult::Put(Some(row))] if row.document == Some(large(b'1'))));
}

#[test]
fn retry_of_large_result_returns_outcome_only() {
    let mut machine = TestMachine::default();
    let large = Document(vec![b'x'; 5000].into());
    machine.apply_one(1, Txn::new().put(pod("a"), large.clone()));
    let replace =
        ConditionalTxn::new().then(Operation::Put { key: pod("a"), document: large, lease: None, previous: true });
    let first = machine.execute_conditional(2, replace.clone());
    let CommandOutcome::Conditional(ConditionalTxnResult { revision, succeeded: true, results: Some(results) }) = first
    else {
        panic!("{first:?}")
    };
    assert!(matches!(&results[..], [OperationResult::Put(Some(row))] if row.modified == Revision(1)));
    let again = machine.execute_conditional(2, replace);
    assert_eq!(again, CommandOutcome::Conditional(ConditionalTxnResult { revision, succeeded: true, results: None }));
    assert_eq!(machine.meta().revision, Revision(2), "executed once");
}

#[test]
fn oversized_deletion_is_rejected_atomically() {
    let mut machine = TestMachine::default();
    machine.fill(MAX_DELETED + 1, None);
    let before = machine.meta();
    let all = || {
        ConditionalTxn::new()
            .then(Operation::put(pod("new"), text("{}")))
            .then(Operation::delete(KeyRange::prefix("/core/pods/default/0").unwrap()))
    };
    let outcome = machine.execute_conditional(1, all());
    assert_eq!(
        rejection_message(&outcome),
        "transaction deletes more than the limit of 10000 keys: delete smaller ranges"
    );
    let part = |digits: &str| Operation::delete(KeyRange::prefix(&format!("/core/pods/default/{digits}")).unwrap());
    let in_parts = machine.execute_conditional(4, ConditionalTxn::new().then(part("00")).then(part("01")));
    assert_eq!(in_parts, outcome, "all deletions of a transaction count together");
    assert_eq!((machine.meta().revision, machine.meta().hash), (before.revision, before.hash));
    machine.execute_conditional(2, ConditionalTxn::new().then(Operation::delete(KeyRange::key(&pod("000000")))));
    assert!(matches!(machine.execute_conditional(3, all()), CommandOutcome::Conditional(_)));
    assert_eq!(machine.page(&Query::new(KeyRange::all()).select(Select::Count)).count, 1);
}

#[test]
fn large_deletions_are_not_buffered_for_watches() {
    let mut machine = TestMachine::default();
    let names: Vec<String> = (0..16).map(|number| number.to_string()).collect();
    for (request, name) in (1..).zip(&names) {
        machine.apply_one(request, Txn::new().put(pod(name), Document(vec![b'x'; 1 << 20].into())));
    }
    let at_once = ConditionalTxn::new().then(Operation::delete(KeyRange::all()));
    let at_once = vec![Command::Conditional { request: RequestId(100), branch: at_once }];
    let singly = (100..)
        .zip(&names)
        .map(|(request, name)| Command::Apply { request: RequestId(request), txn: Txn::new().delete(pod(name)) });
    for commands in [at_once, singly.collect()] {
        let applied = with_view(&machine.rows, |view| {
            let meta = Meta::load(view)?;
            let cache = ApplyCache::load(view, &meta)?;
            run(ApplyBatch::new(view, meta).with_cache(&cache), machine.index, &commands, MAX_OUTCOMES)
                .map(|(applied, _)| applied)
        });
        let applied = applied.unwrap();
        let buffered: usize = applied.updates.iter().flat_map(|update| &update.events).map(Event::weight).sum();
        assert!(applied.overflowed && buffered <= MAX_RECENT_BYTES, "{buffered} bytes");
    }
}

#[test]
fn lease_key_limit_allows_atomic_revocation() {
    let mut machine = TestMachine::default();
    let limit = MAX_LEASE_KEYS as usize;
    machine.execute(&[Command::Grant { request: RequestId(1), lease: lease(), ttl_seconds: 60 }]);
    machine.fill(limit, Some(lease()));
    let put = |name: &str| {
        ConditionalTxn::new().then(Operation::Put {
            key: pod(name),
            document: text("1"),
            lease: Some(lease()),
            previous: false,
        })
    };
    assert_eq!(
        rejection_message(&machine.execute_conditional(2, put("one-more"))),
        format!("lease {} has reached the limit of {limit} keys", lease())
    );
    assert!(
        matches!(machine.execute_conditional(3, put("000000")), CommandOutcome::Conditional(_)),
        "the key is already attached"
    );
    let before = machine.meta().revision.0;
    let revoke = Command::Revoke { request: RequestId(4), lease: lease(), granted: None };
    assert_eq!(machine.execute(&[revoke]), [CommandOutcome::Revoked(Revision(before + 1))]);
    assert_eq!(machine.replayed(before, usize::MAX).len(), limit, "all in one revision");
    assert_eq!(machine.page(&Query::new(KeyRange::all())).rows, []);
}

#[test]
fn rewriting_an_attached_key_does_not_use_lease_quota() {
    let mut machine = TestMachine::default();
    machine.execute(&[Command::Grant { request: RequestId(1), lease: lease(), ttl_seconds: 60 }]);
    machine.fill(MAX_LEASE_KEYS as usize - 1, Some(lease()));
    let put =
        |name: &str| Operation::Put { key: pod(name), document: text("1"), lease: Some(lease()), previous: false };
    let last = machine.execute_conditional(2, ConditionalTxn::new().then(put("000000")).then(put("last")));
    assert!(matches!(last, CommandOutcome::Conditional(_)), "{last:?}");
    let more = machine.execute_conditional(3, ConditionalTxn::new().then(put("000000")).then(put("one-more")));
    assert_eq!(more, CommandOutcome::Rejected(CommandRejection::LeaseFull(lease())));
}

#[test]
fn stale_revocation_does_not_affect_a_new_grant() {
    let mut machine = TestMachine::default();
    let grant = |request| Command::Grant { request: RequestId(request), lease: lease(), ttl_seconds: 60 };
    let revoke = |request, granted| Command::Revoke { request: RequestId(request), lease: lease(), granted };
    let outcomes = machine.execute(&[grant(1), revoke(2, Some(0)), grant(3), revoke(4, Some(0)), revoke(5, Some(2))]);
    let not_found = CommandOutcome::Rejected(CommandRejection::NoSuchLease(lease()));
    let revoked = CommandOutcome::Revoked(Revision(0));
    assert_eq!(outcomes, [CommandOutcome::Granted, revoked.clone(), CommandOutcome::Granted, not_found, revoked]);
}

#[test]
fn compaction_at_newest_revision_keeps_store_valid() {
    let mut machine = TestMachine::default();
    for request in 1..=3 {
        machine.apply_one(request, Txn::new().put(pod("a"), text("1")));
    }
    machine.apply_one(4, Txn::new().delete(pod("a")));
    machine.execute(&[Command::Compact { request: RequestId(5), revision: Revision(4) }]);
    while let Some(step) = with_view(&machine.rows, |view| compaction_step(view, &[], 1)).unwrap() {
        machine.rows.apply(step.batch).unwrap();
        assert_eq!(machine.meta().compacted, Revision(4));
        assert_eq!(
            machine.page(&Query::new(KeyRange::all()).at(Revision(4))).rows,
            [],
            "the deleted key must not reappear"
        );
    }
    machine.apply_one(6, Txn::new().put(pod("a"), text("2")));
    assert_eq!(machine.names(), [("a".to_owned(), 5, 5)]);
}

#[test]
fn compaction_resumes_and_deletes_only_scanned_range() {
    let mut machine = TestMachine::default();
    for request in 1..=5 {
        machine.apply_one(request, Txn::new().put(pod("a"), text("1")));
    }
    machine.execute(&[Command::Compact { request: RequestId(6), revision: Revision(4) }]);
    let (mut from, mut removed) = (Vec::new(), Vec::new());
    while let Some(step) = with_view(&machine.rows, |view| compaction_step(view, &from, 2)).unwrap() {
        for op in &step.batch.ops {
            if let Op::DeleteRange(Column::Revisions, first, end) = op {
                removed.push((columns::parse_revision_key(first), end == &step.next));
            }
        }
        from = step.next;
        machine.rows.apply(step.batch).unwrap();
    }
    assert_eq!(removed, [1, 3].map(|first| (Some((Revision(first), 0)), true)));
    assert_eq!(machine.replayed(4, usize::MAX), [(5, "a".to_owned(), true)]);
}
