//! In which order a store writes: what a crash may leave of it must be something it can start from.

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

use super::fixture::{CLUSTER, Cluster, Kind, document, key, open_with};
use crate::{
    Config, Memory, Storage, Timing, Trouble,
    consensus::{
        log_store::{Log, high_water_mark::Mark},
        state_machine::{State, progress},
        type_config,
    },
    integrity::fault::is_damage,
    mvcc::{self, Meta},
    record::{self, Body, Entry, LogId, Vote},
    snapshot::{
        Header, Vault, Writer,
        builder::{self, Image, Images, announce},
    },
    storage::{
        columns::{self, Column},
        look,
    },
    store::{Sweep, open},
    watch::Feed,
};

#[tokio::test(start_paused = true)]
async fn a_state_never_gets_ahead_of_its_log_where_a_crash_could_show_it() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let disk = cluster.disk(follower);
    disk.set_trouble(Trouble { delay: Duration::from_millis(300), ..Trouble::default() });
    let mut lagged = false;
    for number in 0..40 {
        cluster.put(leader, &format!("k{number}")).await;
        let (applied, last) = look(&disk.crash_keeping(0, usize::MAX), |view| {
            let mut last = 0;
            view.scan(Column::RaftLog, &[], None, &mut |key, _| {
                last = columns::log_index(key).unwrap();
                Ok(ControlFlow::Continue(()))
            })?;
            Ok((Meta::load(view)?.applied.unwrap().index, last))
        })
        .unwrap();
        assert!(applied <= last, "entry {applied} is applied, and the log ends at {last}");
        let revision = |node| cluster.store(node).inner.feed.progress().borrow().revision;
        lagged |= revision(follower) < revision(leader);
    }
    assert!(lagged, "the disk was not slow enough to prove anything");
}

fn id(term: u64, index: u64) -> LogId {
    LogId { term, node: NodeId(1), index }
}

fn blank(term: u64, index: u64) -> type_config::Entry {
    Entry { id: id(term, index), body: Body::Blank }.restore().unwrap()
}

/// Has a log take entries of a term, from one index on up to another, which is left out.
async fn append(log: &mut Log, term: u64, indexes: std::ops::Range<u64>) {
    let entries: Vec<_> = indexes.map(|index| blank(term, index)).collect();
    log.append(entries, IOFlushed::noop()).await.unwrap();
}

fn config() -> Config {
    Config::new(CLUSTER, NodeId(1), Timing::SIMULATED)
}

/// Log and state of a disk, without anybody who drives them.
fn parts(disk: &Memory) -> (Log, State) {
    let opened = open::open(&config(), Storage::Memory(disk.clone())).unwrap();
    let tasks = TaskTracker::new();
    tasks.spawn(opened.writer);
    let feed = Arc::new(Feed::new(progress(&opened.meta), [].into()));
    let images = Images::new(Arc::clone(&opened.engine), opened.vault, tasks, opened.log.purged(), &opened.meta);
    let state = State::new(opened.engine, images, feed, opened.log.synced(), opened.meta);
    (opened.log, state)
}

/// A snapshot of all that was agreed on in term 2: four entries.
async fn snapshot() -> type_config::Snapshot {
    let (mut log, mut state) = parts(&Memory::new());
    append(&mut log, 2, 0..4).await;
    state.apply(stream::iter((0..4).map(|index| Ok((blank(2, index), None))))).await.unwrap();
    state.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn no_crash_leaves_a_snapshot_beside_entries_that_were_cut_off_for_it() {
    let (snapshot, disk) = (snapshot().await, Memory::new());
    let (mut log, mut state) = parts(&disk);
    // Of an older term, and more of them: nobody agreed on these.
    append(&mut log, 1, 0..9).await;
    log.synced().wait(8).await.unwrap();
    log.truncate_after(None).await.unwrap();
    state.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    let (left, _) = Log::open(Arc::new(disk.crash()), None).unwrap();
    assert_eq!(left.found().last, None);
}

#[tokio::test(start_paused = true)]
async fn what_was_deleted_does_not_come_back_when_a_state_with_more_of_the_past_is_installed_during_a_sweep() {
    let disk = Memory::new();
    let (mut log, mut state) = parts(&disk);
    // More than two steps sweep.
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
            Entry { id: id(1, index), body }.restore().unwrap()
        })
        .collect();
    log.append(entries.clone(), IOFlushed::noop()).await.unwrap();
    state.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
    let mut images = state.get_snapshot_builder().await;
    let sent = images.build_snapshot().await.unwrap();
    let file = Image::Written(sent.snapshot.file().await.unwrap());

    let mut sweep = Sweep::default();
    for _ in 0..2 {
        assert!(sweep.step(&disk, &images).await.unwrap(), "it is over before the state comes");
    }
    state.install_snapshot(&sent.meta, file).await.unwrap();
    while sweep.step(&disk, &images).await.unwrap() {
        let past = Query::new(KeyRange::all()).at(last);
        assert_eq!(look(&disk, |view| mvcc::query(view, &past)).unwrap().unwrap().rows, []);
    }
    let left = look(&disk, |view| builder::size(view, &[Column::History, Column::Revisions], u64::MAX)).unwrap();
    assert_eq!(left, 0, "something of it stays");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_killed_right_after_it_was_sent_the_state_knows_how_many_keys_there_are() {
    let (mut log, mut state) = parts(&Memory::new());
    let entry = |index: u64| {
        let txn = Txn::new().put(key(&(index % 3).to_string()), document("a"));
        let command = record::encode(&Command::Apply { request: RequestId(index.into()), txn }).unwrap();
        Entry { id: id(1, index), body: Body::Command(command) }.restore().unwrap()
    };
    let entries: Vec<_> = (0..5).map(entry).collect();
    log.append(entries.clone(), IOFlushed::noop()).await.unwrap();
    state.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
    let sent = state.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let disk = Memory::new();
    let (_log, mut state) = parts(&disk);
    state.install_snapshot(&sent.meta, sent.snapshot).await.unwrap();
    let said = look(&disk, |view| Ok(Meta::load(view)?.keys)).unwrap();
    assert_eq!(said, None, "a Raft snapshot is as older versions write it and read it");
    let opened = open::open(&config(), Storage::Memory(disk.crash())).unwrap();
    assert_eq!(opened.meta.keys, Some(3));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_goes_bad_while_it_is_installed_is_no_damage_of_the_state_that_was_there() {
    let directory = tempfile::tempdir().unwrap();
    let vault = Vault::disk(directory.path().to_owned());
    let Meta { membership, .. } = Meta::default();
    let header = Header { last: Some(id(2, 3)), membership, meta: Meta::default().rows().unwrap() };
    let mut writer = Writer::new(vault.draft().unwrap(), &header).unwrap();
    for row in 0..9 {
        writer.row(Column::History, &[row], &[row; 100_000]).unwrap();
    }
    let kept = vault.keep(writer.finish().unwrap()).unwrap();
    let path = directory.path().join("current");
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    let (_log, mut state) = parts(&Memory::new());
    let error = state.install_snapshot(&announce(&header).unwrap(), Image::Written(kept)).await.unwrap_err();
    assert!(!is_damage(&error), "this node would give up its state: {error}");
}

#[tokio::test(start_paused = true)]
async fn a_store_starts_although_it_was_killed_between_receiving_a_snapshot_and_cutting_its_log() {
    let (snapshot, disk) = (snapshot().await, Memory::new());
    let (mut log, state) = parts(&disk);
    log.save_vote(&Vote { term: 1, node: NodeId(1), committed: false }.into()).await.unwrap();
    append(&mut log, 1, 0..9).await;
    log.synced().wait(8).await.unwrap();
    drop((log, state));
    disk.keep(Some(snapshot.snapshot.file().await.unwrap()));
    let store = open_with(config(), Storage::Memory(disk)).await.unwrap();
    store.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_entry_is_not_taken_for_written_because_a_newer_one_was_in_its_place() {
    let (mut log, writer) = Log::open(Arc::new(Memory::new()), None).unwrap();
    TaskTracker::new().spawn(writer);
    let mut written = log.synced();
    append(&mut log, 1, 0..5).await;
    append(&mut log, 2, 5..10).await;
    written.wait(9).await.unwrap();
    // Nobody agreed on those of term 2: another leader has longer had others there.
    log.truncate_after(Some(id(1, 4).into())).await.unwrap();
    append(&mut log, 1, 5..20).await;
    assert!(written.wait(7).now_or_never().is_none(), "the writer has not even heard of it");
    written.wait(7).await.unwrap();
    written.wait(19).await.unwrap();
    assert!(written.wait(20).now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_log_that_a_snapshot_took_the_place_of_has_not_lost_its_newer_entries() {
    let (directory, memory) = (tempfile::tempdir().unwrap(), Memory::new());
    let path = directory.path().join("mark");
    let mark = Mark::create(&path, CLUSTER, NodeId(1)).unwrap();
    let (mut log, writer) = Log::open(Arc::new(memory.clone()), Some(mark)).unwrap();
    TaskTracker::new().spawn(writer);
    append(&mut log, 4, 0..10).await;
    let vote = |term| type_config::Vote::from(Vote { term, node: NodeId(1), committed: false });
    log.save_vote(&vote(5)).await.unwrap();
    assert_eq!(Mark::open(&path).unwrap().level().last, Some(id(4, 9)));
    // What the others agreed on was written in an older term, and is more.
    log.purge(id(3, 100).into()).await.unwrap();
    log.save_vote(&vote(6)).await.unwrap();
    let mark = Mark::open(&path).unwrap();
    let (left, _) = Log::open(Arc::new(memory), None).unwrap();
    assert_eq!((mark.level().last, left.found().last), (Some(id(3, 100)), Some(id(3, 100))));
}
