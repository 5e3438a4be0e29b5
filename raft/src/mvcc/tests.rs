//! Tests of the state machine on in-memory storage.

#![allow(
    clippy::unwrap_used,
    reason = "panicking fails the test, and clippy does not recognise all of this module as test code"
)]
#![cfg_attr(not(test), allow(dead_code, unused_imports, reason = "`make fuzz` uses part of this module"))]

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Document, Outcome, Versioned},
};

use super::*;
use crate::{
    record::{Entry, LogId},
    storage::{Engine, MemoryEngine, with_view},
};

pub(crate) mod differential;
mod limits;
mod reference;

/// A state machine on in-memory storage.
#[derive(Default)]
struct TestMachine {
    rows: MemoryEngine,
    index: u64,
    limit: Option<u64>,
    cache: Option<ApplyCache>,
}

impl TestMachine {
    /// Applies transactions as one batch.
    fn apply(&mut self, txns: &[(u128, Txn)]) -> Vec<Outcome> {
        let command = |(request, txn): &(u128, Txn)| Command::Apply { request: RequestId(*request), txn: txn.clone() };
        let commands: Vec<_> = txns.iter().map(command).collect();
        let outcome = |outcome| match outcome {
            CommandOutcome::Applied(revision) => Outcome::Applied(revision),
            CommandOutcome::Stale(key) => Outcome::Stale(key),
            other => panic!("{other:?}"),
        };
        self.execute(&commands).into_iter().map(outcome).collect()
    }

    /// Applies commands as one batch.
    fn execute(&mut self, commands: &[Command]) -> Vec<CommandOutcome> {
        let limit = self.limit.unwrap_or(MAX_OUTCOMES);
        let outcomes = apply(&self.rows, &mut self.cache, self.index, commands, limit);
        self.index += commands.len() as u64;
        outcomes
    }

    fn apply_one(&mut self, request: u128, txn: Txn) -> Outcome {
        self.apply(&[(request, txn)]).remove(0)
    }

    fn meta(&self) -> Meta {
        with_view(&self.rows, |view| check(view)).unwrap()
    }

    fn names(&self) -> Vec<(String, u64, u64)> {
        let (_, rows) = with_view(&self.rows, |view| rows(view, "/core/pods/")).unwrap();
        let row = |(key, row): (Key, Versioned)| (key.name().to_owned(), row.created.0, row.modified.0);
        rows.into_iter().map(row).collect()
    }

    fn replayed(&self, after: u64, limit: usize) -> Vec<(u64, String, bool)> {
        match with_view(&self.rows, |view| replay(view, Revision(after), limit, None)).unwrap() {
            Replay::Updates(revisions) => revisions
                .iter()
                .flat_map(|update| update.changes())
                .map(|change| (change.revision.0, change.key.name().to_owned(), change.now.is_some()))
                .collect(),
            Replay::Compacted(oldest) => panic!("compacted up to {oldest}"),
        }
    }
}

/// Applies commands as one batch starting at log index `index`, and asserts that a warm and a cold
/// cache produce the same batch.
fn apply(
    rows: &dyn Engine,
    cache: &mut Option<ApplyCache>,
    index: u64,
    commands: &[Command],
    limit: u64,
) -> Vec<CommandOutcome> {
    let (mut retained, (mut applied, outcomes)) = with_view(rows, |view| {
        let meta = Meta::load(view)?;
        let fresh = ApplyCache::load(view, &meta)?;
        let retained = cache.take().map_or_else(|| ApplyCache::load(view, &meta), Ok)?;
        let read = run(ApplyBatch::new(view, meta.clone()).with_cache(&fresh), index, commands, limit)?;
        let done = run(ApplyBatch::new(view, meta).with_cache(&retained), index, commands, limit)?;
        assert_eq!((&done.0.batch.ops, &done.1), (&read.0.batch.ops, &read.1));
        Ok((retained, done))
    })
    .unwrap();
    retained.write(rows, &mut applied).unwrap();
    *cache = Some(retained);
    outcomes
}

fn run(
    mut apply_batch: ApplyBatch<'_>,
    index: u64,
    commands: &[Command],
    limit: u64,
) -> std::io::Result<(ApplyResult, Vec<CommandOutcome>)> {
    apply_batch.limit = limit;
    let mut outcomes = Vec::new();
    for (offset, command) in commands.iter().enumerate() {
        let id = LogId { term: 1, node: NodeId(1), index: index + offset as u64 };
        let entry = Entry { id, body: Body::Command(record::encode(command)?) };
        outcomes.extend(apply_batch.apply(&entry)?);
    }
    Ok((apply_batch.finish()?, outcomes))
}

fn pod(name: &str) -> Key {
    Key::new("", "pods", Some("default"), name).unwrap()
}

fn text(text: &'static str) -> Document {
    Document(Bytes::from_static(text.as_bytes()))
}

#[test]
fn transaction_is_atomic_and_takes_one_revision() {
    let mut machine = TestMachine::default();
    let both = Txn::new().put(pod("a"), text("1")).put(pod("b"), text("1"));
    assert_eq!(machine.apply_one(1, both), Outcome::Applied(Revision(1)));
    let change = Txn::new().put(pod("a"), text("2")).delete(pod("b")).put(pod("c"), text("2"));
    assert_eq!(machine.apply_one(2, change), Outcome::Applied(Revision(2)));
    assert_eq!(machine.names(), [("a".to_owned(), 1, 2), ("c".to_owned(), 2, 2)]);
    let seen = [(1, "a", true), (1, "b", true), (2, "a", true), (2, "b", false), (2, "c", true)];
    assert_eq!(machine.replayed(0, usize::MAX), seen.map(|(revision, name, put)| (revision, name.to_owned(), put)));
}

#[test]
fn key_is_readable_at_earlier_revisions() {
    let mut machine = TestMachine::default();
    machine.apply_one(1, Txn::new().put(pod("a"), text("1")).put(pod("ab"), text("other")));
    machine.apply_one(2, Txn::new().put(pod("b"), text("2")));
    machine.apply_one(3, Txn::new().put(pod("a"), text("3")));
    machine.apply_one(4, Txn::new().delete(pod("a")));
    let at = |name: &str, revision| match with_view(&machine.rows, |view| read_at(view, &pod(name), Revision(revision)))
        .unwrap()
    {
        HistoricalRead::Value(value) => value.map(|value| (value.document, value.created.0, value.modified.0)),
        HistoricalRead::Compacted(oldest) => panic!("compacted up to {oldest}"),
    };
    let seen = [0, 1, 2, 3, 4].map(|revision| at("a", revision));
    assert_eq!(seen, [None, Some((text("1"), 1, 1)), Some((text("1"), 1, 1)), Some((text("3"), 1, 3)), None]);
    assert_eq!((at("b", 1), at("b", 2), at("c", 4)), (None, Some((text("2"), 2, 2)), None));
}

#[test]
fn entries_of_one_batch_see_each_other() {
    let mut machine = TestMachine::default();
    let create = Txn::new().create(pod("a"), text("1"));
    let update = Txn::new().update(pod("a"), Revision(1), text("2"));
    let outcomes = machine.apply(&[(1, create.clone()), (2, create.clone()), (3, update), (1, create)]);
    let stale = Outcome::Stale(pod("a"));
    assert_eq!(
        outcomes,
        [Outcome::Applied(Revision(1)), stale, Outcome::Applied(Revision(2)), Outcome::Applied(Revision(1))]
    );
    assert_eq!(machine.names(), [("a".to_owned(), 1, 2)]);
}

#[test]
fn no_op_transaction_takes_no_revision() {
    let mut machine = TestMachine::default();
    machine.apply_one(1, Txn::new().put(pod("a"), text("1")));
    assert_eq!(machine.apply_one(2, Txn::new().delete(pod("b"))), Outcome::Applied(Revision(1)));
    assert_eq!(
        machine.apply_one(3, Txn::new().put(pod("b"), text("1")).delete(pod("b"))),
        Outcome::Applied(Revision(1))
    );
    assert_eq!(machine.meta().revision, Revision(1));
}

#[test]
fn two_writes_to_a_key_form_one_change() {
    let mut machine = TestMachine::default();
    machine.apply_one(1, Txn::new().put(pod("a"), text("1")).put(pod("b"), text("1")).put(pod("a"), text("2")));
    let seen = [(1, "a", true), (1, "b", true)];
    assert_eq!(machine.replayed(0, usize::MAX), seen.map(|(revision, name, put)| (revision, name.to_owned(), put)));
}

#[test]
fn retry_returns_first_outcome_until_evicted() {
    let mut machine = TestMachine { limit: Some(3), ..TestMachine::default() };
    let first = machine.apply_one(1, Txn::new().put(pod("a"), text("1")));
    for request in 2..=3 {
        machine.apply_one(request, Txn::new().put(pod("b"), text("1")));
    }
    assert_eq!(machine.apply_one(1, Txn::new().put(pod("a"), text("2"))), first);
    machine.apply_one(4, Txn::new().put(pod("b"), text("1")));
    assert_eq!(machine.apply_one(1, Txn::new().put(pod("a"), text("2"))), Outcome::Applied(Revision(5)));
    let retained = with_view(&machine.rows, |view| {
        let mut count = 0;
        view.scan(Column::Dedup, &[], None, &mut |_, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    });
    assert_eq!(retained.unwrap(), 3, "one row per request that was applied in its own batch");
}

#[test]
fn eviction_does_not_depend_on_batching() {
    let put = |request: u128| Command::Apply { request: RequestId(request), txn: Txn::new().put(pod("a"), text("1")) };
    let revisions = |batches: &[&[u128]]| {
        let mut machine = TestMachine { limit: Some(2), ..TestMachine::default() };
        let outcomes =
            batches.iter().flat_map(|batch| machine.execute(&batch.iter().copied().map(put).collect::<Vec<_>>()));
        (outcomes.collect::<Vec<_>>(), machine.meta().hash)
    };
    // The third request evicts the first, which is then retried.
    let apart = revisions(&[&[1, 2], &[3], &[1]]);
    for batches in [&[&[1, 2][..], &[3, 1]][..], &[&[1, 2, 3], &[1]], &[&[1, 2, 3, 1]], &[&[1], &[2, 3, 1]]] {
        assert_eq!(revisions(batches), apart, "{batches:?}");
    }
}

#[test]
fn possibly_evicted_request_is_never_executed() {
    // Each request with the number that had completed at its first attempt. Two outcomes are
    // retained.
    let tried: [(u128, u64); 6] = [(1, 0), (2, 0), (3, 2), (1, 0), (4, 1), (5, 0)];
    let entry = |(index, (request, completed))| {
        let command = Command::Apply { request: RequestId(request), txn: Txn::new().put(pod("a"), text("1")) };
        let command = record::with_dedup_position(completed, &record::encode(&command).unwrap());
        Entry { id: LogId { term: 1, node: NodeId(1), index }, body: Body::Command(command) }
    };
    for sizes in [&[6][..], &[1; 6], &[3, 3], &[2, 4], &[4, 2]] {
        let (rows, mut entries, mut done) = (MemoryEngine::new(), (0..).zip(tried).map(entry), Vec::new());
        for size in sizes {
            let entries: Vec<_> = entries.by_ref().take(*size).collect();
            let batch = with_view(&rows, |view| {
                let meta = Meta::load(view)?;
                let cache = ApplyCache::load(view, &meta)?;
                let mut apply_batch = ApplyBatch::new(view, meta).with_cache(&cache);
                apply_batch.limit = 2;
                for entry in &entries {
                    done.push(apply_batch.apply(entry)?.is_some());
                }
                Ok(apply_batch.finish()?.batch)
            });
            rows.apply(batch.unwrap()).unwrap();
        }
        // The last request never ran, but that cannot be proven. The outcome of the one before it
        // would still be retained.
        assert_eq!(done, [true, true, true, false, true, false], "{sizes:?}");
    }
}

#[test]
fn chunked_replay_never_splits_a_revision() {
    let mut machine = TestMachine::default();
    for request in 1..=5 {
        machine.apply_one(request, Txn::new().put(pod("a"), text("1")).put(pod("b"), text("1")));
    }
    let chunk = machine.replayed(1, 1);
    assert_eq!(chunk.iter().map(|(revision, ..)| *revision).collect::<Vec<_>>(), [2, 2]);
    assert!(machine.replayed(5, 1).is_empty());
}

#[test]
fn hashes_match_only_for_equal_histories() {
    let history = |last: &'static str| {
        let mut machine = TestMachine::default();
        machine.apply_one(1, Txn::new().put(pod("a"), text("1")));
        machine.apply_one(2, Txn::new().put(pod("a"), text(last)));
        machine.meta().hash
    };
    assert_eq!(history("2"), history("2"));
    assert_ne!(history("2"), history("3"));
}

#[test]
fn missing_revision_is_detected() {
    for (from, to) in [(2, 3), (1, 2), (3, 4)] {
        let mut machine = TestMachine::default();
        for request in 1..=3 {
            machine.apply_one(request, Txn::new().put(pod("a"), text("1")));
        }
        let mut hole = Batch::default();
        let key = |revision| columns::revision_key(Revision(revision), 0);
        hole.delete_range(Column::Revisions, key(from), key(to));
        machine.rows.apply(hole).unwrap();
        assert!(with_view(&machine.rows, |view| check(view)).is_err(), "revision {from}");
    }
}

#[test]
fn power_loss_drops_only_unpersisted_changes() {
    let mut machine = TestMachine::default();
    machine.apply_one(1, Txn::new().put(pod("a"), text("1")));
    machine.rows.persist_state().unwrap();
    machine.apply_one(2, Txn::new().put(pod("b"), text("1")));
    let machine = TestMachine { rows: machine.rows.crash(), ..TestMachine::default() };
    assert_eq!(machine.names(), [("a".to_owned(), 1, 1)]);
    assert_eq!(machine.meta().revision, Revision(1));
}
