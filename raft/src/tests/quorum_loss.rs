//! Tests for recovery from permanent quorum loss.

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Revision, Txn},
    },
};

use super::fixture::{
    CLUSTER, Cluster, StorageKind, changes, copy_tree, document, key, open_alone, verified_key_count, wait_until,
};
use crate::{
    ReadError, Store, WatchError,
    recovery::{
        force_new_cluster::revision_bump,
        quorum_loss::{Position, RecoveryPoint, SurvivorState, inspect_store, recover},
    },
    storage::{columns::Column, with_view},
};

const WRITES: u64 = 10;

/// Returns the revision that replaces `revision` after `node` has recovered alone and revisions may
/// have been lost.
fn after_leap(node: u64, revision: u64) -> Revision {
    Revision(revision_bump(NodeId::from(node)) + revision)
}

/// Stops a three-node cluster and returns a follower that had applied everything, with its
/// directory.
async fn stopped_survivor() -> (Cluster, u64, PathBuf) {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let leader = cluster.leader().await;
    for number in 1..=WRITES {
        cluster.put(leader, &number.to_string()).await;
    }
    let survivor = cluster.follower().await;
    cluster.wait_for_revision(survivor, Revision(WRITES)).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let path = cluster.path(survivor);
    (cluster, survivor, path)
}

async fn open_as_leader(path: &Path, node: u64) -> Store {
    let store = open_alone(path, CLUSTER, node).await.unwrap();
    store.status().wait_for(|status| status.leading).await.unwrap();
    store.read(ReadConsistency::Linearizable).await.unwrap();
    store
}

async fn write(store: &Store, name: &str) -> Revision {
    let request = RequestId(u128::from(name.len() as u64) + 5000);
    match store.propose(request, Txn::new().put(key(name), document(name))).await.unwrap() {
        Outcome::Applied(revision) => revision,
        stale => panic!("{stale:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspecting_a_survivor_does_not_modify_it() {
    let (_cluster, node, path) = stopped_survivor().await;
    let seen = inspect_store(&path, CLUSTER, NodeId::from(node)).unwrap();
    let all = [1, 2, 3].map(NodeId::from).into();
    assert_eq!((seen.revision, &seen.voters, &seen.members), (Revision(WRITES), &all, &all));
    let last = seen.last.unwrap();
    assert!(seen.term >= last.term && seen.applied <= seen.last && seen.committed <= seen.last, "{seen:?}");
    assert_eq!(inspect_store(&path, CLUSTER, NodeId::from(node)).unwrap(), seen);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_survivor_keeps_data_and_accepts_new_nodes() {
    let (mut cluster, node, path) = stopped_survivor().await;
    let before = inspect_store(&path, CLUSTER, NodeId::from(node)).unwrap();
    let after = recover(&path, CLUSTER, NodeId::from(node), RecoveryPoint::Last).unwrap();
    let alone = [NodeId::from(node)].into();
    assert_eq!((after.revision, after.hash, &after.voters), (after_leap(node, WRITES), before.hash, &alone));
    assert!(after.term > before.term, "the new term must exceed every earlier vote");
    assert_eq!(after.last, after.applied);

    cluster.start(node).await;
    let leader = cluster.leader().await;
    assert_eq!(leader, node);
    let revision = cluster.put(node, "after").await;
    assert_eq!(revision, after_leap(node, WRITES + 1));
    // Add nodes with new IDs. They get all data from the survivor, whose log does not start at the
    // beginning.
    for newcomer in [11, 12] {
        cluster.start(newcomer).await;
    }
    cluster.converge_voters(3).await;
    for newcomer in [11, 12] {
        cluster.wait_for_revision(newcomer, revision).await;
        assert_eq!(cluster.names(newcomer), cluster.names(node));
        assert_eq!(cluster.store(newcomer).status().borrow().hash, cluster.store(node).status().borrow().hash);
        assert!(matches!(cluster.store(newcomer).watch(before.revision), Err(WatchError::Compacted { .. })));
    }
    cluster.stop(node).await;
    let next = cluster.leader().await;
    cluster.put(next, "without the survivor").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_is_idempotent() {
    let (_cluster, node, path) = stopped_survivor().await;
    let once = recover(&path, CLUSTER, NodeId::from(node), RecoveryPoint::Last).unwrap();
    assert!(!path.join("running").exists(), "a leftover marker would cause a full scan at the next start");
    let twice = recover(&path, CLUSTER, NodeId::from(node), RecoveryPoint::Last).unwrap();
    let comparable = |survivor: &SurvivorState| SurvivorState { term: 0, ..survivor.clone() };
    assert_eq!(comparable(&once), comparable(&twice));
    let store = open_as_leader(&path, node).await;
    assert_eq!(store.rows("/").unwrap().1.len() as u64, WRITES);
    store.shutdown().await;
}

/// Counts the rows of a column family.
fn count(store: &Store, column: Column) -> usize {
    let mut count = 0;
    let counted = with_view(&*store.inner.engine, |view| {
        view.scan(column, &[], None, &mut |_, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })
    });
    counted.map(|()| count).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_revisions_are_compacted_and_never_reused() {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let leader = cluster.leader().await;
    for name in ["kept", "gone", "kept"] {
        cluster.put(leader, name).await;
    }
    cluster.propose(leader, Txn::new().delete(key("gone"))).await.unwrap();
    let node = (1..=3).find(|node| *node != leader).unwrap();
    cluster.wait_for_revision(node, Revision(4)).await;
    let rows = cluster.store(node).rows("/").unwrap().1;
    cluster.isolate(node);
    cluster.put(leader, "lost").await;
    let seen = cluster.put(leader, "kept").await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let path = cluster.path(node);
    let later = |revision| after_leap(node, revision);
    assert_eq!(recover(&path, CLUSTER, NodeId::from(node), RecoveryPoint::Last).unwrap().revision, later(4));

    let store = open_as_leader(&path, node).await;
    assert_eq!(store.rows("/").unwrap(), (later(4), rows.clone()), "all keys must be unchanged");
    assert_eq!(store.get_at(&key("kept"), later(4)).unwrap().as_ref(), Some(&rows[0].1));
    for old in [Revision(0), Revision(4), seen] {
        assert!(matches!(store.watch(old), Err(WatchError::Compacted { oldest }) if oldest == later(4)));
        assert!(matches!(store.get_at(&key("kept"), old), Err(ReadError::Compacted { oldest }) if oldest == later(4)));
    }
    let mut watch = store.watch(later(4)).unwrap();
    // Write as many keys as were lost. Without the leap, the last write would reuse the revision
    // that the client saw.
    assert_eq!([write(&store, "other").await, write(&store, "kept").await], [later(5), later(6)]);
    let events = changes(&mut watch, later(6)).await;
    assert_eq!(events.iter().map(|change| change.key.name()).collect::<Vec<_>>(), ["other", "kept"]);
    let mine = Txn::new().update(key("kept"), seen, document("mine"));
    assert_eq!(store.propose(RequestId(6000), mine).await.unwrap(), Outcome::Stale(key("kept")));

    // The two new versions remain, and the one that preceded them.
    let left = || [Column::Revisions, Column::History].map(|column| count(&store, column));
    wait_until("the history is physically compacted", || async { (left() == [2, 3]).then_some(()) }).await;
    assert_eq!(store.get_at(&key("kept"), later(5)).unwrap().as_ref(), Some(&rows[0].1));
    assert_eq!(verified_key_count(&store), Some(2));
    store.shutdown().await;
    open_as_leader(&path, node).await.shutdown().await;
}

/// Recovers a node alone and writes a key. Returns the store and the revision of the write.
async fn recover_and_write(cluster: &Cluster, node: u64) -> (Store, Revision) {
    let path = cluster.path(node);
    recover(&path, CLUSTER, NodeId::from(node), RecoveryPoint::Last).unwrap();
    let store = open_as_leader(&path, node).await;
    let revision = write(&store, "mine").await;
    (store, revision)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_recovered_survivors_share_no_revisions() {
    let (cluster, ..) = stopped_survivor().await;
    let (one, early) = recover_and_write(&cluster, 1).await;
    let (other, late) = recover_and_write(&cluster, 2).await;
    for (store, seen) in [(&one, late), (&other, early)] {
        let theirs = Txn::new().update(key("mine"), seen, document("theirs"));
        assert_eq!(store.propose(RequestId(6000), theirs).await.unwrap(), Outcome::Stale(key("mine")));
    }
    assert!(
        matches!(other.watch(early), Err(WatchError::Compacted { .. })),
        "a revision of the other survivor must count as compacted"
    );
    let refused = one.watch(late).err();
    assert!(
        matches!(refused, Some(WatchError::FutureRevision { asked, at }) if (asked, at) == (late, early)),
        "{refused:?}"
    );
    one.shutdown().await;
    other.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovering_a_single_node_store_keeps_its_revisions() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let store = open_alone(path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    let revision = write(&store, "kept").await;
    store.shutdown().await;
    assert_eq!(recover(path, CLUSTER, NodeId(1), RecoveryPoint::Last).unwrap().revision, revision);
    let store = open_as_leader(path, 1).await;
    assert_eq!(changes(&mut store.watch(Revision(0)).unwrap(), revision).await.len(), 1);
    store.shutdown().await;
}

/// Returns a survivor with an uncommitted log entry, which it wrote as leader after the other nodes
/// were gone.
async fn survivor_with_uncommitted_entry() -> (Cluster, u64, PathBuf) {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let leader = cluster.leader().await;
    for number in 1..=WRITES {
        cluster.put(leader, &number.to_string()).await;
    }
    let log = |cluster: &Cluster| cluster.store(leader).inner.metrics.borrow_watched().last_log_index;
    let before = log(&cluster);
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.isolate(node);
    }
    let txn = Txn::new().put(key("tail"), document("tail"));
    tokio::select! {
        outcome = cluster.store(leader).propose(RequestId(7000), txn) => panic!("the entry cannot have been committed: {outcome:?}"),
        () = wait_until("the entry is in the log", || async { (log(&cluster) > before).then_some(()) }) => {}
    }
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let path = cluster.path(leader);
    (cluster, leader, path)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_point_decides_fate_of_unacknowledged_entries() {
    let (_cluster, node, path) = survivor_with_uncommitted_entry().await;
    let copy = path.with_extension("copy");
    copy_tree(&path, &copy);
    let seen = inspect_store(&path, CLUSTER, NodeId::from(node)).unwrap();
    assert!(seen.last > seen.applied, "{seen:?}");

    let kept = recover(&path, CLUSTER, NodeId::from(node), RecoveryPoint::Last).unwrap();
    assert_eq!((kept.last, kept.revision), (seen.last, after_leap(node, WRITES + 1)));
    let store = open_as_leader(&path, node).await;
    assert_eq!(store.rows("/").unwrap().1.len() as u64, WRITES + 1);
    assert_eq!(write(&store, "next").await, after_leap(node, WRITES + 2));
    store.shutdown().await;

    let cut = recover(&copy, CLUSTER, NodeId::from(node), RecoveryPoint::Applied).unwrap();
    assert_eq!((cut.last, cut.revision), (seen.applied, after_leap(node, WRITES)));
    let store = open_as_leader(&copy, node).await;
    assert_eq!(store.rows("/").unwrap().1.len() as u64, WRITES);
    assert_eq!(write(&store, "next").await, after_leap(node, WRITES + 1));
    store.shutdown().await;
    // The high-water mark was lowered with the log, so the next start does not mistake the
    // truncation for data loss.
    let store = open_as_leader(&copy, node).await;
    assert_eq!(store.read(ReadConsistency::Linearizable).await.unwrap(), after_leap(node, WRITES + 1));
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_during_recovery_leaves_old_or_new_group() {
    let (_cluster, node, path) = survivor_with_uncommitted_entry().await;
    let id = NodeId::from(node);
    let old = inspect_store(&path, CLUSTER, id).unwrap();
    let recovered = path.with_extension("recovered");
    copy_tree(&path, &recovered);
    let new = recover(&recovered, CLUSTER, id, RecoveryPoint::Applied).unwrap();

    // Recovery replaces each part in one step: lower the mark, remove the snapshot, write the
    // database, create the snapshot, raise the mark. A crash after any step leaves one of the
    // following combinations.
    let lowered = path.with_extension("lowered");
    copy_tree(&path, &lowered);
    let mut mark = crate::consensus::log_store::high_water_mark::HighWaterMark::open(&lowered.join("mark")).unwrap();
    mark.set_last(mark.contents().last.map(|last| crate::record::LogId { index: old.applied.unwrap().index, ..last }))
        .unwrap();
    mark.sync().unwrap();
    drop(mark);
    assert_eq!(inspect_store(&lowered, CLUSTER, id).unwrap(), old, "a lower mark");
    fs::remove_dir_all(lowered.join("snapshots")).ok();
    assert_eq!(inspect_store(&lowered, CLUSTER, id).unwrap(), old, "no snapshot");
    fs::remove_dir_all(lowered.join("db")).unwrap();
    copy_tree(&recovered.join("db"), &lowered.join("db"));
    assert_eq!(inspect_store(&lowered, CLUSTER, id).unwrap(), new, "the new database under the lower mark");
    let store = open_as_leader(&lowered, node).await;
    assert_eq!(write(&store, "next").await, after_leap(node, WRITES + 1));
    store.shutdown().await;
}

#[test]
fn positions_order_by_term_before_index() {
    let at = |term, index| Position { term, index };
    assert!(at(3, 10) > at(2, 90) && at(2, 91) > at(2, 90));
}

#[test]
fn inspecting_an_empty_directory_creates_nothing() {
    let directory = tempfile::tempdir().unwrap();
    assert!(inspect_store(directory.path(), CLUSTER, NodeId(1)).is_err());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
