//! Write ordering tests: a store must be able to start from any state that a crash can leave.

use std::{fs, ops::ControlFlow, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, stream};
use openraft::{
    RaftSnapshotBuilder as _,
    storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _},
};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        query::Query,
        range::KeyRange,
        txn::{Command, Revision, Txn},
    },
};
use tokio_util::task::TaskTracker;

use super::fixture::{CLUSTER, Cluster, StorageKind, document, key, open_with};
use crate::{
    Config, DiskFault, MemoryEngine, Storage, Timing,
    consensus::{
        log_store::{LogStore, high_water_mark::HighWaterMark},
        snapshot_builder::{self, LazySnapshot, SnapshotBuilder, snapshot_meta},
        state_machine::{StateMachine, progress},
        type_config,
    },
    fault::is_corruption,
    mvcc::{self, Meta},
    open,
    record::{self, Body, Entry, LogId, Vote},
    snapshot::{Header, SnapshotStore, SnapshotWriter},
    storage::{
        columns::{self, Column},
        with_view,
    },
    store::CompactionCursor,
    watch::Feed,
};

#[tokio::test(start_paused = true)]
async fn durable_state_is_never_ahead_of_log() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let disk = cluster.disk(follower);
    disk.set_fault(DiskFault { delay: Duration::from_millis(300), ..DiskFault::default() });
    let mut lagged = false;
    for number in 0..40 {
        cluster.put(leader, &format!("k{number}")).await;
        let (applied, last) = with_view(&disk.crash_keeping(0, usize::MAX), |view| {
            let mut last = 0;
            view.scan(Column::RaftLog, &[], None, &mut |key, _| {
                last = columns::log_index(key).unwrap();
                Ok(ControlFlow::Continue(()))
            })?;
            Ok((Meta::load(view)?.applied.unwrap().index, last))
        })
        .unwrap();
        assert!(applied <= last, "entry {applied} is applied, but the log ends at {last}");
        let revision = |node| cluster.store(node).inner.feed.progress().borrow().revision;
        lagged |= revision(follower) < revision(leader);
    }
    assert!(lagged, "the disk was not slow enough to make the follower lag");
}

fn id(term: u64, index: u64) -> LogId {
    LogId { term, node: NodeId(1), index }
}

fn blank(term: u64, index: u64) -> type_config::Entry {
    Entry { id: id(term, index), body: Body::Blank }.into_openraft().unwrap()
}

/// Appends blank entries of one term at the given indexes.
async fn append(log: &mut LogStore, term: u64, indexes: std::ops::Range<u64>) {
    let entries: Vec<_> = indexes.map(|index| blank(term, index)).collect();
    log.append(entries, IOFlushed::noop()).await.unwrap();
}

fn config() -> Config {
    Config::new(CLUSTER, NodeId(1), Timing::SIMULATED)
}

/// Opens the log and the state machine of a disk without starting Raft.
fn parts(disk: &MemoryEngine) -> (LogStore, StateMachine) {
    let opened = open::open(&config(), Storage::Memory(disk.clone())).unwrap();
    let tasks = TaskTracker::new();
    tasks.spawn(opened.writer);
    let feed = Arc::new(Feed::new(progress(&opened.meta), [].into()));
    let snapshot_builder =
        SnapshotBuilder::new(Arc::clone(&opened.engine), opened.snapshots, tasks, opened.log.purged(), &opened.meta);
    let state = StateMachine::new(opened.engine, snapshot_builder, feed, opened.log.sync_waiter(), opened.meta);
    (opened.log, state)
}

/// Builds a snapshot of four entries committed in term 2.
async fn snapshot() -> type_config::Snapshot {
    let (mut log, mut state) = parts(&MemoryEngine::new());
    append(&mut log, 2, 0..4).await;
    state.apply(stream::iter((0..4).map(|index| Ok((blank(2, index), None))))).await.unwrap();
    state.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn crash_never_leaves_snapshot_with_truncated_entries() {
    let (snapshot, disk) = (snapshot().await, MemoryEngine::new());
    let (mut log, mut state) = parts(&disk);
    // A longer, uncommitted log from an older term.
    append(&mut log, 1, 0..9).await;
    log.sync_waiter().wait(8).await.unwrap();
    log.truncate_after(None).await.unwrap();
    state.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    let (left, _) = LogStore::open(Arc::new(disk.crash()), None).unwrap();
    assert_eq!(left.loaded_state().last, None);
}

#[tokio::test(start_paused = true)]
async fn snapshot_during_compaction_does_not_revive_deleted_keys() {
    let disk = MemoryEngine::new();
    let (mut log, mut state) = parts(&disk);
    // Write more than two steps of physical compaction can remove.
    let written = (0..600)
        .map(|request| Command::Apply { request: RequestId(request), txn: Txn::new().put(key("a"), document("a")) });
    let last = Revision(601);
    let commands = written.chain([
        Command::Apply { request: RequestId(600), txn: Txn::new().delete(key("a")) },
        Command::Compact { request: RequestId(601), revision: last },
    ]);
    let entries: Vec<_> = (0..)
        .zip(commands)
        .map(|(index, command)| {
            let body = Body::Command(record::encode(&command).unwrap());
            Entry { id: id(1, index), body }.into_openraft().unwrap()
        })
        .collect();
    log.append(entries.clone(), IOFlushed::noop()).await.unwrap();
    state.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
    let mut snapshot_builder = state.get_snapshot_builder().await;
    let sent = snapshot_builder.build_snapshot().await.unwrap();
    let file = LazySnapshot::Written(sent.snapshot.file().await.unwrap());

    let mut cursor = CompactionCursor::default();
    for _ in 0..2 {
        assert!(
            cursor.step(&disk, &snapshot_builder).await.unwrap(),
            "compaction finished before the snapshot was installed"
        );
    }
    state.install_snapshot(&sent.meta, file).await.unwrap();
    while cursor.step(&disk, &snapshot_builder).await.unwrap() {
        let past = Query::new(KeyRange::all()).at(last);
        assert_eq!(with_view(&disk, |view| mvcc::query(view, &past)).unwrap().unwrap().rows, []);
    }
    let left =
        with_view(&disk, |view| snapshot_builder::estimate_size(view, &[Column::History, Column::Revisions], u64::MAX))
            .unwrap();
    assert_eq!(left, 0, "compacted rows remain");
}

#[tokio::test(start_paused = true)]
async fn key_count_is_restored_after_crash_following_snapshot() {
    let (mut log, mut state) = parts(&MemoryEngine::new());
    let entry = |index: u64| {
        let txn = Txn::new().put(key(&(index % 3).to_string()), document("a"));
        let command = record::encode(&Command::Apply { request: RequestId(index.into()), txn }).unwrap();
        Entry { id: id(1, index), body: Body::Command(command) }.into_openraft().unwrap()
    };
    let entries: Vec<_> = (0..5).map(entry).collect();
    log.append(entries.clone(), IOFlushed::noop()).await.unwrap();
    state.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
    let sent = state.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let disk = MemoryEngine::new();
    let (_log, mut state) = parts(&disk);
    state.install_snapshot(&sent.meta, sent.snapshot).await.unwrap();
    let stored_count = with_view(&disk, |view| Ok(Meta::load(view)?.keys)).unwrap();
    assert_eq!(stored_count, None, "snapshots omit the key count");
    let opened = open::open(&config(), Storage::Memory(disk.crash())).unwrap();
    assert_eq!(opened.meta.keys, Some(3));
}

#[tokio::test(start_paused = true)]
async fn corrupt_incoming_snapshot_is_not_store_corruption() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SnapshotStore::disk(directory.path().to_owned());
    let Meta { membership, .. } = Meta::default();
    let header = Header { last: Some(id(2, 3)), membership, meta: Meta::default().rows().unwrap() };
    let mut writer = SnapshotWriter::new(snapshots.begin().unwrap(), &header).unwrap();
    for row in 0..9 {
        writer.write_row(Column::History, &[row], &[row; 100_000]).unwrap();
    }
    let file = snapshots.save(writer.finish().unwrap()).unwrap();
    let path = directory.path().join("current");
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    let (_log, mut state) = parts(&MemoryEngine::new());
    let error =
        state.install_snapshot(&snapshot_meta(&header).unwrap(), LazySnapshot::Written(file)).await.unwrap_err();
    assert!(!is_corruption(&error), "this node would discard its intact state: {error}");
}

#[tokio::test(start_paused = true)]
async fn store_starts_after_crash_between_snapshot_and_truncation() {
    let (snapshot, disk) = (snapshot().await, MemoryEngine::new());
    let (mut log, state) = parts(&disk);
    log.save_vote(&Vote { term: 1, node: NodeId(1), committed: false }.into()).await.unwrap();
    append(&mut log, 1, 0..9).await;
    log.sync_waiter().wait(8).await.unwrap();
    drop((log, state));
    let file = snapshot.snapshot.file().await.unwrap();
    disk.set_snapshot(Some(Arc::new((0..file.blocks()).map(|index| file.block(index).unwrap()).collect())));
    let store = open_with(config(), Storage::Memory(disk)).await.unwrap();
    store.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn replaced_entry_is_not_considered_synced() {
    let (mut log, writer) = LogStore::open(Arc::new(MemoryEngine::new()), None).unwrap();
    TaskTracker::new().spawn(writer);
    let mut written = log.sync_waiter();
    append(&mut log, 1, 0..5).await;
    append(&mut log, 2, 5..10).await;
    written.wait(9).await.unwrap();
    // The entries of term 2 were never committed. Another leader has a longer log with different
    // entries there.
    log.truncate_after(Some(id(1, 4).into())).await.unwrap();
    append(&mut log, 1, 5..20).await;
    assert!(written.wait(7).now_or_never().is_none(), "the writer has not received the entry yet");
    written.wait(7).await.unwrap();
    written.wait(19).await.unwrap();
    assert!(written.wait(20).now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn purge_by_older_term_snapshot_is_not_data_loss() {
    let (directory, memory) = (tempfile::tempdir().unwrap(), MemoryEngine::new());
    let path = directory.path().join("mark");
    let mark = HighWaterMark::create(&path, CLUSTER, NodeId(1)).unwrap();
    let (mut log, writer) = LogStore::open(Arc::new(memory.clone()), Some(mark)).unwrap();
    TaskTracker::new().spawn(writer);
    append(&mut log, 4, 0..10).await;
    let vote = |term| type_config::Vote::from(Vote { term, node: NodeId(1), committed: false });
    log.save_vote(&vote(5)).await.unwrap();
    assert_eq!(HighWaterMark::open(&path).unwrap().contents().last, Some(id(4, 9)));
    // The committed log is longer but ends in an older term.
    log.purge(id(3, 100).into()).await.unwrap();
    log.save_vote(&vote(6)).await.unwrap();
    let mark = HighWaterMark::open(&path).unwrap();
    let (left, _) = LogStore::open(Arc::new(memory), None).unwrap();
    assert_eq!((mark.contents().last, left.loaded_state().last), (Some(id(3, 100)), Some(id(3, 100))));
}
