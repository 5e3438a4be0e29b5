//! A survivor of a quorum that is lost for good.

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        query::Read,
        txn::{Outcome, Revision, Txn},
    },
};

use super::fixture::{CLUSTER, Cluster, Kind, changes, copy_tree, counted, document, key, open_alone, until};
use crate::{
    ReadError, Store, WatchError,
    recovery::{
        force_new_cluster::leap_of,
        quorum_loss::{Cut, Position, Survivor, recover, survey},
    },
    storage::{columns::Column, look},
};

const WRITES: u64 = 10;

/// The revision that takes the place of this one where a node went on alone and others may have been lost.
fn later(node: u64, revision: u64) -> Revision {
    Revision(leap_of(NodeId::from(node)) + revision)
}

/// What is left of three when two are gone: the directory of a follower that had applied everything.
async fn survivor() -> (Cluster, u64, PathBuf) {
    let mut cluster = Cluster::of_three(Kind::Disk).await;
    let leader = cluster.leader().await;
    for number in 1..=WRITES {
        cluster.put(leader, &number.to_string()).await;
    }
    let survivor = cluster.follower().await;
    cluster.reaches(survivor, Revision(WRITES)).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let path = cluster.path(survivor);
    (cluster, survivor, path)
}

async fn leads(path: &Path, node: u64) -> Store {
    let store = open_alone(path, CLUSTER, node).await.unwrap();
    store.status().wait_for(|status| status.leading).await.unwrap();
    store.read(Read::Linearizable).await.unwrap();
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
async fn a_survivor_shows_what_it_has_and_is_not_changed_by_that() {
    let (_cluster, node, path) = survivor().await;
    let seen = survey(&path, CLUSTER, NodeId::from(node)).unwrap();
    let all = [1, 2, 3].map(NodeId::from).into();
    assert_eq!((seen.revision, &seen.voters, &seen.members), (Revision(WRITES), &all, &all));
    let last = seen.last.unwrap();
    assert!(seen.term >= last.term && seen.applied <= seen.last && seen.committed <= seen.last, "{seen:?}");
    assert_eq!(survey(&path, CLUSTER, NodeId::from(node)).unwrap(), seen);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_goes_on_alone_with_all_it_had_and_others_join_it_empty() {
    let (mut cluster, node, path) = survivor().await;
    let before = survey(&path, CLUSTER, NodeId::from(node)).unwrap();
    let after = recover(&path, CLUSTER, NodeId::from(node), Cut::Last).unwrap();
    let alone = [NodeId::from(node)].into();
    assert_eq!((after.revision, after.hash, &after.voters), (later(node, WRITES), before.hash, &alone));
    assert!(after.term > before.term, "its vote is newer than any it gave");
    assert_eq!(after.last, after.applied);

    cluster.start(node).await;
    let leader = cluster.leader().await;
    assert_eq!(leader, node);
    let revision = cluster.put(node, "after").await;
    assert_eq!(revision, later(node, WRITES + 1));
    // New nodes under ids that nobody had: all they get comes from the survivor, whose log begins in the middle.
    for newcomer in [11, 12] {
        cluster.start(newcomer).await;
    }
    cluster.settle(3).await;
    for newcomer in [11, 12] {
        cluster.reaches(newcomer, revision).await;
        assert_eq!(cluster.names(newcomer), cluster.names(node));
        assert_eq!(cluster.store(newcomer).status().borrow().hash, cluster.store(node).status().borrow().hash);
        assert!(matches!(cluster.store(newcomer).watch(before.revision), Err(WatchError::Compacted { .. })));
    }
    cluster.stop(node).await;
    let next = cluster.leader().await;
    cluster.put(next, "without the survivor").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovering_twice_does_no_harm() {
    let (_cluster, node, path) = survivor().await;
    let once = recover(&path, CLUSTER, NodeId::from(node), Cut::Last).unwrap();
    assert!(!path.join("running").exists(), "it passes for one that was killed, and is read whole");
    let twice = recover(&path, CLUSTER, NodeId::from(node), Cut::Last).unwrap();
    let comparable = |survivor: &Survivor| Survivor { term: 0, ..survivor.clone() };
    assert_eq!(comparable(&once), comparable(&twice));
    let store = leads(&path, node).await;
    assert_eq!(store.rows("/").unwrap().1.len() as u64, WRITES);
    store.shutdown().await;
}

/// How many rows a column has.
fn count(store: &Store, column: Column) -> usize {
    let mut count = 0;
    let counted = look(&*store.inner.engine, |view| {
        view.scan(column, &[], None, &mut |_, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })
    });
    counted.map(|()| count).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_saw_revisions_that_were_lost_is_told_so_and_never_takes_what_is_new_for_them() {
    let mut cluster = Cluster::of_three(Kind::Disk).await;
    let leader = cluster.leader().await;
    for name in ["kept", "gone", "kept"] {
        cluster.put(leader, name).await;
    }
    cluster.propose(leader, Txn::new().delete(key("gone"))).await.unwrap();
    let node = (1..=3).find(|node| *node != leader).unwrap();
    cluster.reaches(node, Revision(4)).await;
    let rows = cluster.store(node).rows("/").unwrap().1;
    cluster.cut(node);
    cluster.put(leader, "lost").await;
    let seen = cluster.put(leader, "kept").await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let path = cluster.path(node);
    let later = |revision| later(node, revision);
    assert_eq!(recover(&path, CLUSTER, NodeId::from(node), Cut::Last).unwrap().revision, later(4));

    let store = leads(&path, node).await;
    assert_eq!(store.rows("/").unwrap(), (later(4), rows.clone()), "all keys are as they were");
    assert_eq!(store.at(&key("kept"), later(4)).unwrap().as_ref(), Some(&rows[0].1));
    for old in [Revision(0), Revision(4), seen] {
        assert!(matches!(store.watch(old), Err(WatchError::Compacted { oldest }) if oldest == later(4)));
        assert!(matches!(store.at(&key("kept"), old), Err(ReadError::Compacted { oldest }) if oldest == later(4)));
    }
    let mut watch = store.watch(later(4)).unwrap();
    // As many writes as were lost, so that the last one would be of the revision that was seen.
    assert_eq!([write(&store, "other").await, write(&store, "kept").await], [later(5), later(6)]);
    let told = changes(&mut watch, later(6)).await;
    assert_eq!(told.iter().map(|change| change.key.name()).collect::<Vec<_>>(), ["other", "kept"]);
    let mine = Txn::new().update(key("kept"), seen, document("mine"));
    assert_eq!(store.propose(RequestId(6000), mine).await.unwrap(), Outcome::Stale(key("kept")));

    // What stays is the two new versions, and the one that was there before them.
    let left = || [Column::Revisions, Column::History].map(|column| count(&store, column));
    until("the past is swept away", || async { (left() == [2, 3]).then_some(()) }).await;
    assert_eq!(store.at(&key("kept"), later(5)).unwrap().as_ref(), Some(&rows[0].1));
    assert_eq!(counted(&store), Some(2));
    store.shutdown().await;
    leads(&path, node).await.shutdown().await;
}

/// A node that goes on alone, and what it writes to a key then.
async fn goes_on(cluster: &Cluster, node: u64) -> (Store, Revision) {
    let path = cluster.path(node);
    recover(&path, CLUSTER, NodeId::from(node), Cut::Last).unwrap();
    let store = leads(&path, node).await;
    let revision = write(&store, "mine").await;
    (store, revision)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_survivors_that_both_went_on_by_mistake_neither_has_revisions_that_the_other_has() {
    let (cluster, ..) = survivor().await;
    let (one, early) = goes_on(&cluster, 1).await;
    let (other, late) = goes_on(&cluster, 2).await;
    for (store, seen) in [(&one, late), (&other, early)] {
        let theirs = Txn::new().update(key("mine"), seen, document("theirs"));
        assert_eq!(store.propose(RequestId(6000), theirs).await.unwrap(), Outcome::Stale(key("mine")));
    }
    assert!(matches!(other.watch(early), Err(WatchError::Compacted { .. })), "it was never told what follows there");
    let refused = one.watch(late).err();
    assert!(
        matches!(refused, Some(WatchError::FutureRevision { asked, at }) if (asked, at) == (late, early)),
        "{refused:?}"
    );
    one.shutdown().await;
    other.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_was_alone_before_has_lost_nothing_and_its_watches_go_on() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let store = open_alone(path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    let revision = write(&store, "kept").await;
    store.shutdown().await;
    assert_eq!(recover(path, CLUSTER, NodeId(1), Cut::Last).unwrap().revision, revision);
    let store = leads(path, 1).await;
    assert_eq!(changes(&mut store.watch(Revision(0)).unwrap(), revision).await.len(), 1);
    store.shutdown().await;
}

/// A survivor with an entry in its log that no majority may have: the leader wrote it when the others were gone already.
async fn with_a_tail() -> (Cluster, u64, PathBuf) {
    let mut cluster = Cluster::of_three(Kind::Disk).await;
    let leader = cluster.leader().await;
    for number in 1..=WRITES {
        cluster.put(leader, &number.to_string()).await;
    }
    let log = |cluster: &Cluster| cluster.store(leader).inner.metrics.borrow_watched().last_log_index;
    let before = log(&cluster);
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.cut(node);
    }
    let txn = Txn::new().put(key("tail"), document("tail"));
    tokio::select! {
        outcome = cluster.store(leader).propose(RequestId(7000), txn) => panic!("nobody can have agreed: {outcome:?}"),
        () = until("the entry is in the log", || async { (log(&cluster) > before).then_some(()) }) => {}
    }
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let path = cluster.path(leader);
    (cluster, leader, path)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cut_decides_whether_what_nobody_acknowledged_is_done() {
    let (_cluster, node, path) = with_a_tail().await;
    let copy = path.with_extension("copy");
    copy_tree(&path, &copy);
    let seen = survey(&path, CLUSTER, NodeId::from(node)).unwrap();
    assert!(seen.last > seen.applied, "{seen:?}");

    let kept = recover(&path, CLUSTER, NodeId::from(node), Cut::Last).unwrap();
    assert_eq!((kept.last, kept.revision), (seen.last, later(node, WRITES + 1)));
    let store = leads(&path, node).await;
    assert_eq!(store.rows("/").unwrap().1.len() as u64, WRITES + 1);
    assert_eq!(write(&store, "next").await, later(node, WRITES + 2));
    store.shutdown().await;

    let cut = recover(&copy, CLUSTER, NodeId::from(node), Cut::Applied).unwrap();
    assert_eq!((cut.last, cut.revision), (seen.applied, later(node, WRITES)));
    let store = leads(&copy, node).await;
    assert_eq!(store.rows("/").unwrap().1.len() as u64, WRITES);
    assert_eq!(write(&store, "next").await, later(node, WRITES + 1));
    store.shutdown().await;
    // The mark was lowered with the log: the next start does not take the cut for a loss.
    let store = leads(&copy, node).await;
    assert_eq!(store.read(Read::Linearizable).await.unwrap(), later(node, WRITES + 1));
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_kill_leaves_at_any_step_opens_as_the_old_group_or_the_new_one() {
    let (_cluster, node, path) = with_a_tail().await;
    let id = NodeId::from(node);
    let old = survey(&path, CLUSTER, id).unwrap();
    let recovered = path.with_extension("recovered");
    copy_tree(&path, &recovered);
    let new = recover(&recovered, CLUSTER, id, Cut::Applied).unwrap();

    // Each part is replaced by one step: the mark is lowered, the snapshot removed, the database written, the snapshot made, the mark
    // raised. After any of them the directory is one of these mixtures.
    let lowered = path.with_extension("lowered");
    copy_tree(&path, &lowered);
    let mut mark = crate::consensus::log_store::high_water_mark::Mark::open(&lowered.join("mark")).unwrap();
    mark.set_last(mark.level().last.map(|last| crate::record::LogId { index: old.applied.unwrap().index, ..last }))
        .unwrap();
    mark.sync().unwrap();
    drop(mark);
    assert_eq!(survey(&lowered, CLUSTER, id).unwrap(), old, "a lower mark");
    fs::remove_dir_all(lowered.join("snapshots")).ok();
    assert_eq!(survey(&lowered, CLUSTER, id).unwrap(), old, "no snapshot");
    fs::remove_dir_all(lowered.join("db")).unwrap();
    copy_tree(&recovered.join("db"), &lowered.join("db"));
    assert_eq!(survey(&lowered, CLUSTER, id).unwrap(), new, "the new database under the lower mark");
    let store = leads(&lowered, node).await;
    assert_eq!(write(&store, "next").await, later(node, WRITES + 1));
    store.shutdown().await;
}

#[test]
fn of_two_survivors_the_one_with_the_newer_term_has_more_whatever_the_length_of_its_log() {
    let at = |term, index| Position { term, index };
    assert!(at(3, 10) > at(2, 90) && at(2, 91) > at(2, 90));
}

#[test]
fn where_there_is_no_store_nothing_is_made() {
    let directory = tempfile::tempdir().unwrap();
    assert!(survey(directory.path(), CLUSTER, NodeId(1)).is_err());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
