//! Scrub tests that delete or alter rows of an intact state.

use bytes::Bytes;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        key::Key,
        txn::{Command, Document, Txn},
    },
};
use quorate_task::Runner;
use tokio::time::Instant;

use super::*;
use crate::{
    fault::{Fault, Fence},
    mvcc::{ApplyBatch, ApplyCache},
    record::{Body, Entry, LogId},
    storage::{Batch, Engine, FencedEngine, MemoryEngine, with_view},
};

fn pod(name: &str) -> Key {
    Key::new("", "pods", Some("default"), name).unwrap()
}

fn text(text: &'static str) -> Document {
    Document(Bytes::from_static(text.as_bytes()))
}

/// Applies a command as the log entry at `index`.
fn apply(memory: &MemoryEngine, index: u64, command: &Command) {
    let command = record::encode(command).unwrap();
    let entry = Entry { id: LogId { term: 1, node: NodeId(1), index }, body: Body::Command(command) };
    let applied = with_view(memory, |view| {
        let meta = Meta::load(view)?;
        let cache = ApplyCache::load(view, &meta)?;
        let mut applying = ApplyBatch::new(view, meta).with_cache(&cache);
        applying.apply(&entry)?;
        applying.finish()
    });
    memory.apply(applied.unwrap().batch).unwrap();
}

/// Builds a state with two live keys, one of them updated, and one deleted key.
fn intact_state() -> MemoryEngine {
    let memory = MemoryEngine::new();
    let txns = [
        Txn::new().put(pod("a"), text("1")).put(pod("b"), text("1")),
        Txn::new().put(pod("a"), text("2")).put(pod("c"), text("1")),
        Txn::new().delete(pod("c")),
    ];
    for (index, txn) in (0_u64..).zip(txns) {
        apply(&memory, index, &Command::Apply { request: RequestId(index.into()), txn });
    }
    memory
}

fn scrub_result(memory: &MemoryEngine) -> Result<(), String> {
    with_view(memory, |view| verify_state(view, &mut |_| Ok(()))).map(drop).map_err(|error| error.to_string())
}

fn modified_state(change: impl FnOnce(&mut Batch)) -> MemoryEngine {
    let memory = intact_state();
    let mut batch = Batch::default();
    change(&mut batch);
    memory.apply(batch).unwrap();
    memory
}

#[test]
fn intact_state_passes() {
    assert_eq!(scrub_result(&MemoryEngine::new()), Ok(()));
    assert_eq!(scrub_result(&intact_state()), Ok(()));
}

#[test]
fn missing_row_is_detected_in_every_column() {
    let history = |name, revision| columns::history_key(pod(name).as_str(), Revision(revision));
    let holes = [
        (Column::History, history("b", 1)),
        (Column::History, history("a", 1)),
        (Column::History, history("a", 2)),
        (Column::History, history("c", 2)),
        (Column::History, history("c", 3)),
        (Column::Revisions, columns::revision_key(Revision(1), 1)),
        (Column::Revisions, columns::revision_key(Revision(3), 0)),
    ];
    for (column, key) in holes {
        let torn = modified_state(|batch| batch.delete(column, key.clone()));
        assert!(scrub_result(&torn).is_err(), "{column:?} {}", key.escape_ascii());
    }
}

#[test]
fn missing_version_is_detected_during_compaction() {
    let memory = intact_state();
    apply(&memory, 3, &Command::Compact { request: RequestId(3), revision: Revision(3) });
    let mut left = Vec::new();
    loop {
        assert_eq!(scrub_result(&memory), Ok(()));
        let mut versions = Vec::new();
        let read = with_view(&memory, |view| {
            view.scan_verified(Column::History, &mut |key, _| {
                versions.push(key.to_vec());
                Ok(ControlFlow::Continue(()))
            })
        });
        read.unwrap();
        left.push(versions.len());
        memory.persist_state().unwrap();
        for lost in versions {
            let (torn, mut hole) = (memory.crash(), Batch::default());
            hole.delete(Column::History, lost.clone());
            torn.apply(hole).unwrap();
            assert!(scrub_result(&torn).unwrap_err().contains(" versions, expected "), "{}", lost.escape_ascii());
        }
        let Some(step) = with_view(&memory, |view| mvcc::compaction_step(view, &[], 1)).unwrap() else { break };
        memory.apply(step.batch).unwrap();
    }
    assert_eq!(left, [5, 5, 5, 4, 4, 2]);
}

#[test]
fn altered_or_extra_row_is_detected() {
    let history = |name, revision| columns::history_key(pod(name).as_str(), Revision(revision));
    let row = with_view(&intact_state(), |view| view.get(Column::History, &history("b", 1))).unwrap().unwrap();
    for (name, revision) in [("b", 2), ("c", 3)] {
        let other = modified_state(|batch| batch.put(Column::History, history(name, revision), row.clone()));
        assert!(scrub_result(&other).unwrap_err().contains("does not match history"), "{name}");
    }
    let unreadable = modified_state(|batch| batch.put(Column::History, history("a", 2), Bytes::from_static(b"\x01")));
    assert!(scrub_result(&unreadable).is_err());
}

#[test]
fn size_warning_starts_at_half_the_snapshot_limit() {
    assert_eq!(size_warning(SIZE_WARNING_BYTES - 1), None);
    assert!(
        size_warning(SIZE_WARNING_BYTES)
            .unwrap()
            .starts_with("the store holds 8 GiB: at 16 GiB, new or long-absent nodes can no longer")
    );
}

#[test]
fn progress_is_reported_every_256_mib() {
    let mut reported = Vec::new();
    std::iter::repeat_n(1 << 20, 1_000).try_for_each(with_progress(|read| reported.push(read))).unwrap();
    assert_eq!(reported, [256 << 20, 512 << 20, 768 << 20]);
}

#[test]
fn throttle_error_aborts_scrub() {
    let ended = with_view(&intact_state(), |view| verify_state(view, &mut |_| Err(io::ErrorKind::Interrupted.into())));
    assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::Interrupted);
}

#[tokio::test(start_paused = true)]
async fn daily_scrub_fences_store_on_data_loss() {
    for killed in [false, true] {
        let torn =
            modified_state(|batch| batch.delete(Column::History, columns::history_key(pod("a").as_str(), Revision(2))));
        let fence = Fence::new();
        let engine = Arc::new(FencedEngine::new(Arc::new(torn), fence.clone()));
        let began = Instant::now();
        let (snapshots, runner) = (SnapshotStore::memory(MemoryEngine::new()), Runner::default());
        runner.spawn("scrub", Scrub { engine, snapshots, follows_unclean_shutdown: killed, runner: runner.clone() });
        let fault = fence.subscribe().wait_for(Option::is_some).await.unwrap().clone();
        assert!(fault.as_ref().is_some_and(Fault::is_data_loss), "{fault:?}");
        assert_eq!(began.elapsed().as_secs(), SCRUB_INTERVAL.as_secs(), "the state was just verified at startup");
    }
}
