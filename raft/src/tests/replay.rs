//! What a crash takes from the state comes back from the log, and what is gone from the log comes with the state.

use std::{sync::atomic::Ordering, time::Duration};

use futures_util::FutureExt as _;
use openraft::{RaftSnapshotBuilder as _, async_runtime::watch::WatchReceiver as _};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, Outcome, Revision, Txn},
};
use tokio::time::sleep;

use super::fixture::{CLUSTER, Cluster, Kind, copy_tree, document, key, open_with, until};
use crate::{
    Config, LogLimits, Memory, OpenError, RESERVE, Storage, Timing,
    record::{self, Body, Entry, LogId},
    recovery::quorum_loss::survey,
    storage::{
        Batch, Engine as _,
        columns::{self, Column},
        disk_space::FULL,
    },
    store::open,
    transport::rpc::{self, Answer, Refused, Request, SnapshotId},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_killed_has_all_that_was_agreed_on_though_nobody_can_be_asked() {
    let cluster = Cluster::of_three(Kind::Disk).await;
    let mut last = Revision(0);
    for number in 0..20 {
        last = cluster.put(cluster.leader().await, &number.to_string()).await;
    }
    for node in 1..=3 {
        cluster.reaches(node, last).await;
        let copy = cluster.path(node).with_extension("killed");
        until("its disk alone tells what was agreed on", || async {
            copy_tree(&cluster.path(node), &copy);
            let left = survey(&copy, CLUSTER, NodeId::from(node)).unwrap();
            std::fs::remove_dir_all(&copy).unwrap();
            (left.revision == last).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_cut_and_the_state_is_written_into_a_file_only_for_who_needs_it() {
    let mut cluster = Cluster::of_one(Kind::Disk, LogLimits { entries: 20, keep: 5, ..LogLimits::default() }).await;
    let file = cluster.path(1).join("snapshots/current");
    let mut number = 0;
    while cluster.store(1).inner.metrics.borrow_watched().purged.is_none_or(|purged| purged.index < 50) {
        number += 1;
        cluster.put(1, &number.to_string()).await;
    }
    assert!(!file.exists(), "nobody has asked for it");

    cluster.start(2).await;
    let last = cluster.put(1, "last").await;
    cluster.settle(1).await;
    cluster.reaches(2, last).await;
    assert_eq!(cluster.names(2), cluster.names(1));
    assert!(file.exists(), "the newcomer lacked what was cut off");
}

/// A node that has just come, and is sent the state of the first one slowly.
async fn sent_slowly() -> Cluster {
    let mut cluster = Cluster::of_one(Kind::Memory, LogLimits { bytes: u64::MAX, entries: 20, keep: 2 }).await;
    cluster.cut_the_log().await;
    cluster.switch.block_takes.store(500, Ordering::Relaxed);
    cluster.start(2).await;
    cluster.settle(1).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn of_large_values_fewer_stay_in_the_log_and_hardly_any_on_a_disk_that_is_short_of_room() {
    let cluster = Cluster::of_one(Kind::Memory, LogLimits { bytes: 250_000, ..LogLimits::default() }).await;
    let text = "x".repeat(100_000);
    for _ in 0..60 {
        cluster.propose(1, Txn::new().put(key("large"), document(&text))).await.unwrap();
    }
    let stay = || {
        let metrics = cluster.store(1).inner.metrics.borrow_watched();
        metrics.last_log_index.unwrap() - metrics.purged.map_or(0, |purged| purged.index)
    };
    // Two megabytes, and what is not worth a cut yet.
    until("there are no more than may be", || async { (stay() <= 22).then_some(()) }).await;
    assert!(stay() >= 15, "{}: a node that was away for a moment needs them", stay());
    cluster.memory(1).set_free(RESERVE - 1);
    until("there are hardly any", || async { (stay() <= 5).then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_sent_the_state_slowly_catches_up_although_others_write() {
    let cluster = sent_slowly().await;

    let revision = |node| cluster.store(node).status().borrow().revision.0;
    let mut number = 0;
    until("it has nearly all there is", || {
        number += 1;
        let name = number.to_string();
        let cluster = &cluster;
        async move {
            // Meanwhile as much is written as makes the log long several times.
            sleep(Duration::from_millis(100)).await;
            cluster.put(1, &name).await;
            (revision(2) + 10 > revision(1)).then_some(())
        }
    })
    .await;
    assert!(cluster.switch.snapshot_blocks.load(Ordering::Relaxed) > 10, "it was not sent the state");
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_sending_broke_off_goes_on_where_it_was_although_others_wrote_meanwhile() {
    let cluster = sent_slowly().await;
    let sent = || cluster.switch.snapshot_blocks.load(Ordering::Relaxed);
    until("a good part of it has arrived", || async { (sent() > 10).then_some(()) }).await;
    let whole = cluster.memory(1).kept().unwrap().blocks();
    assert!(whole > 15, "there is nothing left to send");

    cluster.cut(2);
    // As much as makes the log long.
    for number in 0..40 {
        cluster.put(1, &number.to_string()).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.heal();
    let last = cluster.put(1, "last").await;
    cluster.reaches(2, last).await;
    assert!(sent() < whole + 10, "{} blocks were sent of {whole}", sent());
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_installation_takes_longer_than_the_leader_waits_is_not_sent_again() {
    let mut cluster = Cluster::of_one(Kind::Memory, LogLimits::default()).await;
    cluster.put(1, "web").await;
    cluster.start(2).await;
    let leader = &cluster.store(1).inner;
    let file = leader.images.clone().build_snapshot().await.unwrap().snapshot.file().await.unwrap();
    let snapshot =
        SnapshotId { last: file.read().unwrap().0.last, digest: file.digest().unwrap(), blocks: file.blocks() };
    let install = |vote| Request::Install { snapshot: snapshot.clone(), vote };
    let vote = record::Vote::from(leader.metrics.borrow_watched().vote);
    let ask = async |request: Request| {
        let answer = cluster.store(2).answer(NodeId(1), rpc::encode(&request).unwrap()).await;
        rpc::decode::<Answer>(&answer).unwrap()
    };
    let announce = || Request::Snapshot(snapshot.clone());

    assert_eq!(ask(announce()).await, Answer::Have(0));
    assert!(matches!(ask(install(vote)).await, Answer::Refused(Refused::Malformed(_))), "there is nothing to install");
    for index in 0..file.blocks() {
        let bytes = file.block(index).unwrap();
        let block = Request::Block { snapshot: snapshot.clone(), index, crc: crc32fast::hash(&bytes), bytes };
        assert_eq!(ask(block).await, Answer::Have(index + 1));
    }
    assert_eq!(ask(install(vote)).now_or_never(), None, "it takes no time at all");
    assert_eq!(ask(announce()).await, Answer::Have(file.blocks()), "it would be sent once more");
    let next = record::Vote { term: vote.term + 1, ..vote };
    assert_eq!(ask(install(next)).await, Answer::Refused(Refused::Unknown), "that was another leader's");
    assert!(matches!(ask(announce()).await, Answer::Installed(_)), "the state has it");
    assert_eq!(cluster.names(2), cluster.names(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_for_others_that_is_damaged_is_written_anew_and_costs_its_node_nothing() {
    let mut cluster = Cluster::of_one(Kind::Disk, LogLimits { bytes: u64::MAX, entries: 20, keep: 2 }).await;
    cluster.cut_the_log().await;
    // From now on the log goes on from the file, and nothing takes its place.
    cluster.stop(1).await;
    cluster.limits = LogLimits::default();
    cluster.start(1).await;
    cluster.leader().await;
    cluster.store(1).inner.images.current().unwrap().unwrap().snapshot.file().await.unwrap();
    let path = cluster.path(1).join("snapshots/current");
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, &bytes).unwrap();

    cluster.start(2).await;
    cluster.settle(1).await;
    let last = cluster.put(1, "last").await;
    cluster.reaches(2, last).await;
    assert_eq!(cluster.names(2), ["large", "last"]);
    assert_eq!([1, 2].map(|node| cluster.store(node).fault()), [None, None]);
    assert_ne!(std::fs::read(&path).unwrap(), bytes, "it was not asked for");
}

#[tokio::test(start_paused = true)]
async fn no_file_is_written_for_a_node_that_is_not_there() {
    let mut cluster = Cluster::of_one(Kind::Memory, LogLimits { bytes: u64::MAX, entries: 20, keep: 2 }).await;
    cluster.start(2).await;
    cluster.settle(1).await;
    let first = cluster.put(1, "first").await;
    cluster.reaches(2, first).await;
    cluster.stop(2).await;
    cluster.cut_the_log().await;
    sleep(Duration::from_secs(30)).await;
    assert!(cluster.memory(1).kept().is_none(), "nobody could take it");
    cluster.start(2).await;
    let last = cluster.put(1, "last").await;
    cluster.reaches(2, last).await;
    assert!(cluster.memory(1).kept().is_some(), "it lacked what was cut off");
}

#[tokio::test(start_paused = true)]
async fn no_file_is_written_for_a_node_whose_disk_is_full() {
    let mut cluster = Cluster::of_one(Kind::Memory, LogLimits { bytes: u64::MAX, entries: 20, keep: 2 }).await;
    cluster.start(2).await;
    cluster.settle(1).await;
    cluster.memory(2).set_free(FULL - 1);
    // By then it has said so.
    sleep(Duration::from_secs(5)).await;
    cluster.cut_the_log().await;
    sleep(Duration::from_secs(30)).await;
    assert!(
        cluster.memory(1).kept().is_none(),
        "it would not take it, and there would be another one each time the log is cut"
    );
    cluster.memory(2).set_free(u64::MAX);
    let last = cluster.put(1, "last").await;
    cluster.reaches(2, last).await;
    assert!(cluster.memory(1).kept().is_some(), "it lacked what was cut off");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_a_crash_took_from_the_state_is_not_done_twice() {
    let mut cluster = Cluster::of_one(Kind::Memory, LogLimits::default()).await;
    let put = |text| Txn::new().put(key("a"), document(text));
    let first = cluster.store(1).propose(RequestId(900), put("1")).await.unwrap();
    let left = cluster.disk(1).crash();
    cluster.stop(1).await;
    cluster.put_back(1, left);
    cluster.start(1).await;
    cluster.leader().await;
    assert_eq!(cluster.store(1).propose(RequestId(900), put("2")).await.unwrap(), first);
    assert_eq!(first, Outcome::Applied(Revision(1)));
}

/// The disk of a node with a log of three entries, each of which writes a key, and with what it says of itself.
fn disk(says: impl FnOnce(&mut Batch)) -> Memory {
    let memory = Memory::new();
    drop(open::open(&config(), Storage::Memory(memory.clone())).unwrap());
    let mut batch = Batch::default();
    for index in 0..3 {
        let txn = Txn::new().put(key(&index.to_string()), document("x"));
        let command = record::encode(&Command::Apply { request: RequestId(u128::from(index)), txn }).unwrap();
        let row = record::seal(&Entry { id: id(1, index), body: Body::Command(command) }).unwrap();
        batch.put(Column::RaftLog, columns::log_key(index), row);
    }
    says(&mut batch);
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
fn only_entries_that_are_known_to_be_agreed_on_are_applied_again() {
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
    // Noted before the entry was on the disk: what a crash left there may be another one, or nothing.
    assert_eq!([id(2, 1), id(1, 3)].map(|committed| revision(Some(committed))), [Revision(0); 2]);
}

#[tokio::test]
async fn a_state_that_lacks_what_is_gone_from_the_log_is_not_opened() {
    let disk = disk(|batch| {
        batch.put(Column::LogMeta, b"purged".to_vec(), record::encode(&id(1, 0)).unwrap());
        batch.delete(Column::RaftLog, columns::log_key(0));
    });
    let error = open_with(config(), Storage::Memory(disk)).await.err().unwrap();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error:?}");
}
