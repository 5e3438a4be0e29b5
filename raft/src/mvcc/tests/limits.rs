//! The limits of what one command may do, ask for and leave behind.

use quorate_proto::kv::{
    conditional_txn::{Branch, Branched, Comparison, MAX_DELETED, Operation as Do, OperationResult, Operator, Target},
    lease::MAX_LEASE_KEYS,
    query::{MAX_PAGE_BYTES, Query, Select},
    range::KeyRange,
    txn::MAX_OPERATIONS,
    watch::{WatchFrom, WatchSpec},
};

use super::*;
use crate::{
    mvcc::read::Budget,
    storage::{Each, Op},
};

impl Machine {
    fn branched(&mut self, request: u128, branch: Branch) -> CommandOutcome {
        assert_eq!(branch.check(), Ok(()));
        self.execute(&[Command::Branch { request: RequestId(request), branch }]).remove(0)
    }

    fn page(&self, asked: &Query) -> quorate_proto::kv::query::Page {
        look(&self.rows, |view| query(view, asked)).unwrap().unwrap()
    }

    /// Writes so many keys, under a lease if there is one, without looking at what comes of it.
    fn fill(&mut self, keys: usize, lease: Option<LeaseId>) -> Vec<CommandOutcome> {
        let put =
            |number: usize| Do::Put { key: pod(&format!("{number:06}")), document: text("{}"), lease, previous: false };
        let numbers: Vec<usize> = (0..keys).collect();
        let commands = numbers.chunks(MAX_OPERATIONS).enumerate().map(|(place, numbers)| {
            let branch = Branch { then: numbers.iter().copied().map(put).collect(), ..Branch::new() };
            Command::Branch { request: RequestId(1_000_000 + place as u128), branch }
        });
        let commands: Vec<_> = commands.collect();
        self.execute(&commands)
    }
}

/// A view that shows single keys, and no range.
struct Singly<'a>(&'a dyn View);

impl View for Singly<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.get(column, key)
    }

    fn scan(&self, column: Column, _: &[u8], _: Option<&[u8]>, _: &mut Each<'_>) -> io::Result<()> {
        panic!("a range of {column:?} is read")
    }

    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.version(key)
    }

    fn sweep(&self, column: Column, _: &mut Each<'_>) -> io::Result<()> {
        panic!("all of {column:?} is read")
    }
}

/// A view that shows nothing of what keys hold.
struct Closed<'a>(&'a dyn View);

impl View for Closed<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        assert!(column != Column::History, "a version is read");
        self.0.get(column, key)
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut Each<'_>) -> io::Result<()> {
        assert!(column != Column::History, "versions are read");
        self.0.scan(column, from, to, each)
    }

    fn version(&self, _: &[u8]) -> io::Result<Option<Bytes>> {
        panic!("a key is read")
    }

    fn sweep(&self, column: Column, _: &mut Each<'_>) -> io::Result<()> {
        panic!("all of {column:?} is read")
    }
}

fn lease() -> LeaseId {
    LeaseId::new(7).unwrap()
}

fn refused(outcome: &CommandOutcome) -> String {
    match outcome {
        CommandOutcome::Refused(refusal) => refusal.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_page_holds_no_more_than_its_limit_and_the_next_one_goes_on() {
    let mut machine = Machine::default();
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
fn a_page_of_large_documents_ends_before_it_is_too_large_for_a_frame() {
    let mut machine = Machine::default();
    let large = Document(vec![b'x'; MAX_PAGE_BYTES / 3].into());
    for name in 0..5_u8 {
        machine.one(u128::from(name), Txn::new().put(pod(&name.to_string()), large.clone()));
    }
    let page = machine.page(&Query::new(KeyRange::all()));
    assert_eq!((page.rows.len(), page.more), (2, true));
    machine.one(99, Txn::new().put(pod("0"), Document(vec![b'x'; MAX_PAGE_BYTES + 1].into())));
    let page = machine.page(&Query::new(KeyRange::all()));
    assert_eq!((page.rows.len(), page.more), (1, true), "a single row always fits");
}

#[test]
fn a_range_is_read_right_however_many_versions_its_keys_have() {
    let mut machine = Machine::default();
    let names = ["a", "a\0", "b", "c"];
    let written = |revision: u64| names[(revision % 4) as usize];
    // Each gets fifty, and one is deleted every other time.
    let is_deletion = |revision: u64| revision % 8 == 6;
    for revision in 1..=200 {
        let key = pod(written(revision));
        let txn = if is_deletion(revision) { Txn::new().delete(key) } else { Txn::new().put(key, text("1")) };
        assert_eq!(machine.one(revision.into(), txn), Outcome::Applied(Revision(revision)));
    }
    let found = |asked: &Query| machine.page(asked).rows.iter().map(|row| row.modified.0).collect::<Vec<_>>();
    for at in 0..=200 {
        let newest = |name: &&str| (1..=at).rev().find(|revision| written(*revision) == *name);
        let expected: Vec<u64> = names.iter().filter_map(newest).filter(|revision| !is_deletion(*revision)).collect();
        assert_eq!(found(&Query::new(KeyRange::all()).at(Revision(at))), expected, "at {at}");
    }
    assert_eq!(found(&Query::new(KeyRange::all())), [200, 197, 199]);
}

#[test]
fn a_transaction_reads_a_single_key_without_passing_over_its_older_versions() {
    let mut machine = Machine::default();
    for request in 1..=2 {
        machine.one(request, Txn::new().put(pod("a"), text("1")));
    }
    let page = look(&machine.rows, |view| {
        let view = Singly(view);
        let state = Applying::new(&view, Meta::load(&view)?);
        state.page(None, &Query::new(KeyRange::key(&pod("a"))), &mut Budget::default())
    });
    assert_eq!(page.unwrap().rows[0].version, 2);
}

#[test]
fn a_large_value_is_read_only_by_who_wants_it() {
    let mut machine = Machine::default();
    let large = |letter: u8| Document(vec![letter; 5000].into());
    machine.one(1, Txn::new().put(pod("a"), large(b'1')));
    let compared = |target| {
        let comparison = Comparison { range: KeyRange::key(&pod("a")), operator: Operator::Equal, target };
        Branch { compares: vec![comparison], ..Branch::new() }
    };
    let put = |previous| Do::Put { key: pod("a"), document: large(b'2'), lease: None, previous };
    let commands = [
        Command::Apply { request: RequestId(2), txn: Txn::new().update(pod("a"), Revision(1), large(b'2')) },
        Command::Branch { request: RequestId(2), branch: compared(Target::Version(1)).then(put(false)) },
        Command::Branch { request: RequestId(2), branch: Branch::new().then(Do::delete(KeyRange::key(&pod("a")))) },
    ];
    for command in commands {
        let told = |previous, closed| {
            look(&machine.rows, |view| {
                let (meta, hidden) = (Meta::load(view)?, Closed(view));
                let view: &dyn View = if closed { &hidden } else { view };
                let applying = Applying::new(view, meta).with(machine.cache.as_ref().unwrap()).with_previous(previous);
                let (applied, _) = run(applying, machine.index, std::slice::from_ref(&command), ANSWERS)?;
                let before = applied.updates[0].events[0].before.clone();
                Ok((applied.untold, before.and_then(|row| row.document)))
            })
            .unwrap()
        };
        assert_eq!(told(false, true), (Revision(2), None));
        assert_eq!(told(true, false), (Revision(0), Some(large(b'1'))));
    }
    let outcome = machine.branched(3, compared(Target::Value(large(b'1'))).then(put(true)));
    let CommandOutcome::Branched(Branched { succeeded: true, results: Some(results), .. }) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(matches!(&results[..], [OperationResult::Put(Some(row))] if row.document == Some(large(b'1'))));
}

#[test]
fn a_retry_of_what_found_much_is_told_that_it_was_done() {
    let mut machine = Machine::default();
    let large = Document(vec![b'x'; 5000].into());
    machine.one(1, Txn::new().put(pod("a"), large.clone()));
    let replace = Branch::new().then(Do::Put { key: pod("a"), document: large, lease: None, previous: true });
    let first = machine.branched(2, replace.clone());
    let CommandOutcome::Branched(Branched { revision, succeeded: true, results: Some(results) }) = first else {
        panic!("{first:?}")
    };
    assert!(matches!(&results[..], [OperationResult::Put(Some(row))] if row.modified == Revision(1)));
    let again = machine.branched(2, replace);
    assert_eq!(again, CommandOutcome::Branched(Branched { revision, succeeded: true, results: None }));
    assert_eq!(machine.meta().revision, Revision(2), "done once");
}

#[test]
fn a_deletion_of_too_many_keys_is_refused_and_deletes_none() {
    let mut machine = Machine::default();
    machine.fill(MAX_DELETED + 1, None);
    let before = machine.meta();
    let all = || {
        Branch::new()
            .then(Do::put(pod("new"), text("{}")))
            .then(Do::delete(KeyRange::prefix("/core/pods/default/0").unwrap()))
    };
    let outcome = machine.branched(1, all());
    assert_eq!(
        refused(&outcome),
        "a deletion of more than 10000 keys is beyond the limit of 10000: delete smaller ranges"
    );
    let part = |digits: &str| Do::delete(KeyRange::prefix(&format!("/core/pods/default/{digits}")).unwrap());
    let in_parts = machine.branched(4, Branch::new().then(part("00")).then(part("01")));
    assert_eq!(in_parts, outcome, "all deletions of a transaction count together");
    assert_eq!((machine.meta().revision, machine.meta().hash), (before.revision, before.hash));
    machine.branched(2, Branch::new().then(Do::delete(KeyRange::key(&pod("000000")))));
    assert!(matches!(machine.branched(3, all()), CommandOutcome::Branched(_)));
    assert_eq!(machine.page(&Query::new(KeyRange::all()).select(Select::Count)).count, 1);
}

#[test]
fn what_is_deleted_is_not_kept_in_memory_if_it_is_much() {
    let mut machine = Machine::default();
    let names: Vec<String> = (0..16).map(|number| number.to_string()).collect();
    for (request, name) in (1..).zip(&names) {
        machine.one(request, Txn::new().put(pod(name), Document(vec![b'x'; 1 << 20].into())));
    }
    let at_once = Branch::new().then(Do::delete(KeyRange::all()));
    let at_once = vec![Command::Branch { request: RequestId(100), branch: at_once }];
    let singly = (100..)
        .zip(&names)
        .map(|(request, name)| Command::Apply { request: RequestId(request), txn: Txn::new().delete(pod(name)) });
    for commands in [at_once, singly.collect()] {
        let applied = look(&machine.rows, |view| {
            let meta = Meta::load(view)?;
            let cache = Cache::load(view, &meta)?;
            run(Applying::new(view, meta).with(&cache), machine.index, &commands, ANSWERS).map(|(applied, _)| applied)
        });
        let applied = applied.unwrap();
        let kept: usize = applied.updates.iter().flat_map(|update| &update.events).map(Event::weight).sum();
        assert!(applied.left_out && kept <= RECENT, "{kept} bytes");
    }
}

#[test]
fn a_lease_has_no_more_keys_than_can_be_deleted_with_it() {
    let mut machine = Machine::default();
    let limit = MAX_LEASE_KEYS as usize;
    machine.execute(&[Command::Grant { request: RequestId(1), lease: lease(), ttl_seconds: 60 }]);
    machine.fill(limit, Some(lease()));
    let put = |name: &str| {
        Branch::new().then(Do::Put { key: pod(name), document: text("1"), lease: Some(lease()), previous: false })
    };
    assert_eq!(
        refused(&machine.branched(2, put("one-more"))),
        format!("lease {} has {limit} keys, which is the limit", lease())
    );
    assert!(matches!(machine.branched(3, put("000000")), CommandOutcome::Branched(_)), "it is attached already");
    let before = machine.meta().revision.0;
    let revoke = Command::Revoke { request: RequestId(4), lease: lease(), granted: None };
    assert_eq!(machine.execute(&[revoke]), [CommandOutcome::Revoked(Revision(before + 1))]);
    assert_eq!(machine.replayed(before, usize::MAX).len(), limit, "all in one revision");
    assert_eq!(machine.page(&Query::new(KeyRange::all())).rows, []);
}

#[test]
fn a_key_that_is_written_again_takes_no_room_of_its_lease_from_another() {
    let mut machine = Machine::default();
    machine.execute(&[Command::Grant { request: RequestId(1), lease: lease(), ttl_seconds: 60 }]);
    machine.fill(MAX_LEASE_KEYS as usize - 1, Some(lease()));
    let put = |name: &str| Do::Put { key: pod(name), document: text("1"), lease: Some(lease()), previous: false };
    let last = machine.branched(2, Branch::new().then(put("000000")).then(put("last")));
    assert!(matches!(last, CommandOutcome::Branched(_)), "{last:?}");
    let more = machine.branched(3, Branch::new().then(put("000000")).then(put("one-more")));
    assert_eq!(more, CommandOutcome::Refused(CommandRefusal::LeaseFull(lease())));
}

#[test]
fn a_revocation_of_an_older_grant_does_not_end_the_present_one() {
    let mut machine = Machine::default();
    let grant = |request| Command::Grant { request: RequestId(request), lease: lease(), ttl_seconds: 60 };
    let revoke = |request, granted| Command::Revoke { request: RequestId(request), lease: lease(), granted };
    let outcomes = machine.execute(&[grant(1), revoke(2, Some(0)), grant(3), revoke(4, Some(0)), revoke(5, Some(2))]);
    let gone = CommandOutcome::Refused(CommandRefusal::NoSuchLease(lease()));
    let ended = CommandOutcome::Revoked(Revision(0));
    assert_eq!(outcomes, [CommandOutcome::Granted, ended.clone(), CommandOutcome::Granted, gone, ended]);
}

#[test]
fn a_store_that_was_compacted_at_its_newest_revision_is_whole() {
    let mut machine = Machine::default();
    for request in 1..=3 {
        machine.one(request, Txn::new().put(pod("a"), text("1")));
    }
    machine.one(4, Txn::new().delete(pod("a")));
    machine.execute(&[Command::Compact { request: RequestId(5), revision: Revision(4) }]);
    while let Some(step) = look(&machine.rows, |view| sweep(view, &[], 1)).unwrap() {
        machine.rows.apply(step.batch).unwrap();
        assert_eq!(machine.meta().compacted, Revision(4));
        assert_eq!(machine.page(&Query::new(KeyRange::all()).at(Revision(4))).rows, [], "it does not come back");
    }
    machine.one(6, Txn::new().put(pod("a"), text("2")));
    assert_eq!(machine.names(), [("a".to_owned(), 5, 5)]);
}

#[test]
fn a_sweep_goes_on_where_its_last_step_ended_and_removes_no_more_than_it_has_seen() {
    let mut machine = Machine::default();
    for request in 1..=5 {
        machine.one(request, Txn::new().put(pod("a"), text("1")));
    }
    machine.execute(&[Command::Compact { request: RequestId(6), revision: Revision(4) }]);
    let (mut from, mut removed) = (Vec::new(), Vec::new());
    while let Some(step) = look(&machine.rows, |view| sweep(view, &from, 2)).unwrap() {
        for op in &step.batch.ops {
            if let Op::DeleteRange(Column::Revisions, first, end) = op {
                removed.push((columns::revision_of(first), end == &step.next));
            }
        }
        from = step.next;
        machine.rows.apply(step.batch).unwrap();
    }
    assert_eq!(removed, [1, 3].map(|first| (Some((Revision(first), 0)), true)));
    assert_eq!(machine.replayed(4, usize::MAX), [(5, "a".to_owned(), true)]);
}

#[test]
fn what_the_first_formats_say_less_of_is_told_and_swept_away_all_the_same() {
    let rows = |machine: &Machine, column| {
        let mut rows = Vec::new();
        let read = look(&machine.rows, |view| {
            view.scan(column, &[], None, &mut |key, row| {
                rows.push((key.to_vec(), Bytes::copy_from_slice(record::number(row).1)));
                Ok(ControlFlow::Continue(()))
            })
        });
        read.map(|()| rows).unwrap()
    };
    let left = |older: bool| {
        let mut machine = Machine::default();
        for (request, name) in (1..).zip(["a", "b", "a", "a"]) {
            machine.one(request, Txn::new().put(pod(name), text("1")));
        }
        machine.one(5, Txn::new().delete(pod("a")).put(pod("b"), text("2")));
        machine.one(6, Txn::new().put(pod("a"), text("2")));
        machine.one(7, Txn::new().put(pod("a"), text("3")));
        if older {
            let mut batch = Batch::default();
            rows(&machine, Column::Revisions).into_iter().for_each(|(key, row)| batch.put(Column::Revisions, key, row));
            machine.rows.apply(batch).unwrap();
        }
        let all = WatchSpec::new(KeyRange::all(), WatchFrom::Now);
        let told = look(&machine.rows, |view| replay(view, Revision(0), usize::MAX, Some(&all))).unwrap();
        let Replay::Updates(told) = told else { panic!("nothing is compacted yet") };
        machine.execute(&[Command::Compact { request: RequestId(8), revision: Revision(6) }]);
        while let Some(step) = look(&machine.rows, |view| sweep(view, &[], 2)).unwrap() {
            machine.rows.apply(step.batch).unwrap();
        }
        (told, [Column::History, Column::Revisions].map(|column| rows(&machine, column)))
    };
    let (told, [history, revisions]) = left(false);
    assert_eq!((told.len(), history.len(), revisions.len()), (7, 3, 1));
    assert_eq!(left(true), (told, [history, revisions]));
}
