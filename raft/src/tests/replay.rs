//! Replay and snapshot tests: the log restores state lost in a crash, and a snapshot replaces
//! purged entries.

use std::{sync::atomic::Ordering, time::Duration};

use futures_util::FutureExt as _;
use openraft::{RaftSnapshotBuilder as _, async_runtime::watch::WatchReceiver as _};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, Outcome, Revision, Txn},
};
use tokio::time::sleep;

use super::fixture::{CLUSTER, Cluster, StorageKind, copy_tree, document, key, open_with, wait_until};
use crate::{
    Config, LogLimits, MemoryEngine, OpenError, RESERVE, Storage, Timing, open,
    record::{self, Body, Entry, LogId},
    recovery::quorum_loss::inspect_store,
    storage::{
        Batch, Engine as _,
        columns::{self, Column},
        disk_space::FOLLOWER_LIMIT,
    },
    transport::rpc::{self, RpcRejection, RpcRequest, RpcResponse, SnapshotId},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_node_replays_committed_entries_without_peers() {
    let cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let mut last = Revision(0);
    for number in 0..20 {
        last = cluster.put(cluster.leader().await, &number.to_string()).await;
    }
    for node in 1..=3 {
        cluster.wait_for_revision(node, last).await;
        let copy = cluster.path(node).with_extension("killed");
        wait_until("the node's own disk has all committed entries", || async {
            copy_tree(&cluster.path(node), &copy);
            let left = inspect_store(&copy, CLUSTER, NodeId::from(node)).unwrap();
            std::fs::remove_dir_all(&copy).unwrap();
            (left.revision == last).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_file_is_written_only_when_a_peer_needs_it() {
    let mut cluster =
        Cluster::single_node(StorageKind::Disk, LogLimits { entries: 20, retained_entries: 5, ..LogLimits::default() })
            .await;
    let file = cluster.path(1).join("snapshots/current");
    let mut number = 0;
    while cluster.store(1).inner.metrics.borrow_watched().purged.is_none_or(|purged| purged.index < 50) {
        number += 1;
        cluster.put(1, &number.to_string()).await;
    }
    assert!(!file.exists(), "no peer has needed a snapshot yet");

    cluster.start(2).await;
    let last = cluster.put(1, "last").await;
    cluster.converge_voters(1).await;
    cluster.wait_for_revision(2, last).await;
    assert_eq!(cluster.names(2), cluster.names(1));
    assert!(file.exists(), "the new node needed purged entries");
}

/// Adds a second node and starts a slow snapshot transfer to it.
async fn slow_snapshot_transfer() -> Cluster {
    let mut cluster =
        Cluster::single_node(StorageKind::Memory, LogLimits { bytes: u64::MAX, entries: 20, retained_entries: 2 })
            .await;
    cluster.write_until_purged().await;
    cluster.switch.block_delay_millis.store(500, Ordering::Relaxed);
    cluster.start(2).await;
    cluster.converge_voters(1).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn log_retention_is_bounded_by_bytes_and_disk_space() {
    let cluster = Cluster::single_node(StorageKind::Memory, LogLimits { bytes: 250_000, ..LogLimits::default() }).await;
    let text = "x".repeat(100_000);
    for _ in 0..60 {
        cluster.propose(1, Txn::new().put(key("large"), document(&text))).await.unwrap();
    }
    let retained = || {
        let metrics = cluster.store(1).inner.metrics.borrow_watched();
        metrics.last_log_index.unwrap() - metrics.purged.map_or(0, |purged| purged.index)
    };
    // 2 MB, plus the entries that are below the purge threshold.
    wait_until("the log is within its byte limit", || async { (retained() <= 22).then_some(()) }).await;
    assert!(retained() >= 15, "only {} entries are retained for briefly absent followers", retained());
    cluster.memory(1).set_free(RESERVE - 1);
    wait_until("almost the entire log is purged", || async { (retained() <= 5).then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn slow_snapshot_receiver_catches_up_under_writes() {
    let cluster = slow_snapshot_transfer().await;

    let revision = |node| cluster.store(node).status().borrow().revision.0;
    let mut number = 0;
    wait_until("the follower has nearly caught up", || {
        number += 1;
        let name = number.to_string();
        let cluster = &cluster;
        async move {
            // Write enough during the transfer to exceed the log limit several times.
            sleep(Duration::from_millis(100)).await;
            cluster.put(1, &name).await;
            (revision(2) + 10 > revision(1)).then_some(())
        }
    })
    .await;
    assert!(cluster.switch.snapshot_blocks.load(Ordering::Relaxed) > 10, "no snapshot was sent");
}

#[tokio::test(start_paused = true)]
async fn interrupted_snapshot_transfer_resumes_under_writes() {
    let cluster = slow_snapshot_transfer().await;
    let sent = || cluster.switch.snapshot_blocks.load(Ordering::Relaxed);
    wait_until("part of the snapshot has arrived", || async { (sent() > 10).then_some(()) }).await;
    let total = cluster.memory(1).stored_snapshot().unwrap().len() as u64;
    assert!(total > 15, "the snapshot is too small to be interrupted");

    cluster.isolate(2);
    // Write enough to exceed the log limit.
    for number in 0..40 {
        cluster.put(1, &number.to_string()).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.heal();
    let last = cluster.put(1, "last").await;
    cluster.wait_for_revision(2, last).await;
    assert!(sent() < total + 10, "{} blocks were sent for a snapshot of {total}", sent());
}

#[tokio::test(start_paused = true)]
async fn slow_snapshot_install_is_not_retransmitted() {
    let mut cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    cluster.put(1, "web").await;
    cluster.start(2).await;
    let leader = &cluster.store(1).inner;
    let file = leader.snapshot_builder.clone().build_snapshot().await.unwrap().snapshot.file().await.unwrap();
    let snapshot =
        SnapshotId { last: file.read().unwrap().0.last, digest: file.digest().unwrap(), blocks: file.blocks() };
    let install = |vote| RpcRequest::Install { snapshot: snapshot.clone(), vote };
    let vote = record::Vote::from(leader.metrics.borrow_watched().vote);
    let call = async |request: RpcRequest| {
        let response = cluster.store(2).handle_rpc(NodeId(1), rpc::encode(&request).unwrap()).await;
        rpc::decode::<RpcResponse>(&response).unwrap()
    };
    let announce = || RpcRequest::Snapshot(snapshot.clone());

    assert_eq!(call(announce()).await, RpcResponse::BlocksReceived(0));
    assert!(
        matches!(call(install(vote)).await, RpcResponse::Rejected(RpcRejection::Malformed(_))),
        "no blocks have arrived yet"
    );
    for index in 0..file.blocks() {
        let bytes = file.block(index).unwrap();
        let block = RpcRequest::Block { snapshot: snapshot.clone(), index, crc: crc32fast::hash(&bytes), bytes };
        assert_eq!(call(block).await, RpcResponse::BlocksReceived(index + 1));
    }
    assert_eq!(call(install(vote)).now_or_never(), None, "the installation must still be pending");
    assert_eq!(call(announce()).await, RpcResponse::BlocksReceived(file.blocks()), "the blocks must not be sent again");
    let next = record::Vote { term: vote.term + 1, ..vote };
    assert_eq!(
        call(install(next)).await,
        RpcResponse::Rejected(RpcRejection::Unknown),
        "another leader started the installation"
    );
    assert!(matches!(call(announce()).await, RpcResponse::Installed(_)), "the state covers the snapshot");
    assert_eq!(cluster.names(2), cluster.names(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_snapshot_file_is_rebuilt_without_fencing() {
    let mut cluster =
        Cluster::single_node(StorageKind::Disk, LogLimits { bytes: u64::MAX, entries: 20, retained_entries: 2 }).await;
    cluster.write_until_purged().await;
    // From now on the log continues from the snapshot file, and no newer snapshot replaces it.
    cluster.stop(1).await;
    cluster.limits = LogLimits::default();
    cluster.start(1).await;
    cluster.leader().await;
    cluster.store(1).inner.snapshot_builder.current().unwrap().unwrap().snapshot.file().await.unwrap();
    let path = cluster.path(1).join("snapshots/current");
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, &bytes).unwrap();

    cluster.start(2).await;
    cluster.converge_voters(1).await;
    let last = cluster.put(1, "last").await;
    cluster.wait_for_revision(2, last).await;
    assert_eq!(cluster.names(2), ["large", "last"]);
    assert_eq!([1, 2].map(|node| cluster.store(node).fault()), [None, None]);
    assert_ne!(std::fs::read(&path).unwrap(), bytes, "the corrupt snapshot was never requested");
}

#[tokio::test(start_paused = true)]
async fn snapshot_file_is_removed_on_both_nodes_after_the_transfer() {
    let cluster = slow_snapshot_transfer().await;
    let has_file = |node| cluster.memory(node).stored_snapshot().is_some();
    let sent = || cluster.switch.snapshot_blocks.load(Ordering::Relaxed);
    wait_until("part of the snapshot has arrived", || async { (sent() > 10).then_some(()) }).await;
    cluster.isolate(2);
    sleep(Duration::from_secs(100)).await;
    assert!(has_file(1), "the transfer must be able to resume");
    cluster.heal();
    wait_until("the snapshot has arrived", || async { has_file(2).then_some(()) }).await;
    sleep(Duration::from_secs(35)).await;
    assert_eq!([1, 2].map(has_file), [false, false]);
    assert_eq!(cluster.names(2), cluster.names(1));
}

#[tokio::test(start_paused = true)]
async fn snapshot_file_is_not_kept_for_a_dead_member() {
    let mut cluster = slow_snapshot_transfer().await;
    let sent = || cluster.switch.snapshot_blocks.load(Ordering::Relaxed);
    wait_until("part of the snapshot has arrived", || async { (sent() > 10).then_some(()) }).await;
    cluster.stop(2).await;
    sleep(Duration::from_mins(62)).await;
    assert!(cluster.memory(1).stored_snapshot().is_none());
}

#[tokio::test(start_paused = true)]
async fn no_snapshot_is_written_for_unreachable_node() {
    let mut cluster =
        Cluster::single_node(StorageKind::Memory, LogLimits { bytes: u64::MAX, entries: 20, retained_entries: 2 })
            .await;
    cluster.start(2).await;
    cluster.converge_voters(1).await;
    let first = cluster.put(1, "first").await;
    cluster.wait_for_revision(2, first).await;
    cluster.stop(2).await;
    cluster.write_until_purged().await;
    sleep(Duration::from_secs(30)).await;
    assert!(cluster.memory(1).stored_snapshot().is_none(), "no peer could receive a snapshot");
    cluster.start(2).await;
    let last = cluster.put(1, "last").await;
    cluster.wait_for_revision(2, last).await;
    assert!(cluster.memory(1).stored_snapshot().is_some(), "the follower needed purged entries");
}

#[tokio::test(start_paused = true)]
async fn no_snapshot_is_written_for_node_with_full_disk() {
    let mut cluster =
        Cluster::single_node(StorageKind::Memory, LogLimits { bytes: u64::MAX, entries: 20, retained_entries: 2 })
            .await;
    cluster.start(2).await;
    cluster.converge_voters(1).await;
    cluster.memory(2).set_free(FOLLOWER_LIMIT - 1);
    // Wait until the follower has reported its full disk.
    sleep(Duration::from_secs(5)).await;
    cluster.write_until_purged().await;
    sleep(Duration::from_secs(30)).await;
    assert!(
        cluster.memory(1).stored_snapshot().is_none(),
        "the follower would reject the snapshot, and each log purge would write another"
    );
    cluster.memory(2).set_free(u64::MAX);
    let last = cluster.put(1, "last").await;
    cluster.wait_for_revision(2, last).await;
    assert!(cluster.memory(1).stored_snapshot().is_some(), "the follower needed purged entries");
}

#[tokio::test(start_paused = true)]
async fn replayed_request_is_still_deduplicated() {
    let mut cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    let put = |text| Txn::new().put(key("a"), document(text));
    let first = cluster.store(1).propose(RequestId(900), put("1")).await.unwrap();
    let left = cluster.disk(1).crash();
    cluster.stop(1).await;
    cluster.replace_disk(1, left);
    cluster.start(1).await;
    cluster.leader().await;
    assert_eq!(cluster.store(1).propose(RequestId(900), put("2")).await.unwrap(), first);
    assert_eq!(first, Outcome::Applied(Revision(1)));
}

/// Builds a disk whose log has three entries that each write a key. `add_metadata` can modify the
/// batch.
fn disk(add_metadata: impl FnOnce(&mut Batch)) -> MemoryEngine {
    let memory = MemoryEngine::new();
    drop(open::open(&config(), Storage::Memory(memory.clone())).unwrap());
    let mut batch = Batch::default();
    for index in 0..3 {
        let txn = Txn::new().put(key(&index.to_string()), document("x"));
        let command = record::encode(&Command::Apply { request: RequestId(u128::from(index)), txn }).unwrap();
        let row = record::encode_checksummed(&Entry { id: id(1, index), body: Body::Command(command) }).unwrap();
        batch.put(Column::RaftLog, columns::log_key(index), row);
    }
    add_metadata(&mut batch);
    memory.write(batch).unwrap();
    memory
}

fn config() -> Config {
    Config::new(CLUSTER, NodeId(1), Timing::SIMULATED)
}

fn id(term: u64, index: u64) -> LogId {
    LogId { term, node: NodeId(1), index }
}

#[test]
fn only_committed_entries_are_replayed() {
    let revision = |committed: Option<LogId>| {
        let disk = disk(|batch| {
            if let Some(committed) = committed {
                batch.put(Column::LogMeta, b"committed".to_vec(), record::encode(&committed).unwrap());
            }
        });
        open::open(&config(), Storage::Memory(disk)).unwrap().meta.revision
    };
    assert_eq!(revision(None), Revision(0));
    assert_eq!(revision(Some(id(1, 1))), Revision(2));
    assert_eq!(revision(Some(id(1, 2))), Revision(3));
    // The commit index was recorded before the entry was durable, so a crash may have left a
    // different entry or none.
    assert_eq!([id(2, 1), id(1, 3)].map(|committed| revision(Some(committed))), [Revision(0); 2]);
}

#[tokio::test]
async fn gap_between_state_and_log_is_corruption() {
    let disk = disk(|batch| {
        batch.put(Column::LogMeta, b"purged".to_vec(), record::encode(&id(1, 0)).unwrap());
        batch.delete(Column::RaftLog, columns::log_key(0));
    });
    let error = open_with(config(), Storage::Memory(disk)).await.err().unwrap();
    assert!(matches!(error, OpenError::Corrupt { .. }), "{error:?}");
}
