//! Exactly once, also for what is tried again after more others than are remembered.

use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, CommandOutcome, Revision, Txn},
};

use super::fixture::{Cluster, Kind, document, key};
use crate::{
    Room,
    mvcc::ANSWERS,
    record,
    storage::disk_space::FULL,
    transport::rpc::{self, Answer, Refused, Request},
};

/// Writes a key so often that what was answered before is forgotten; the newest revision then.
async fn forget(cluster: &Cluster, leader: u64) -> Revision {
    let mut last = Revision(0);
    for _ in 0..=ANSWERS {
        last = cluster.put(leader, "a").await;
    }
    last
}

#[tokio::test(start_paused = true)]
async fn a_write_that_comes_again_when_nobody_remembers_it_does_not_undo_a_newer_one() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let old = Command::Apply { request: RequestId(1 << 64), txn: Txn::new().put(key("a"), document("old")) };
    let answered = cluster.store(follower).inner.feed.progress().borrow().answered;
    let old = record::since(answered, &record::encode(&old).unwrap());
    let tried = async || {
        let request = rpc::encode(&Request::Propose(old.clone())).unwrap();
        let answer = cluster.store(leader).answer(NodeId::from(follower), request).await;
        rpc::decode::<Answer>(&answer).unwrap()
    };
    let first = tried().await;
    assert!(matches!(first, Answer::Outcome(CommandOutcome::Applied(_))), "{first:?}");
    assert_eq!(tried().await, first, "it is remembered");
    let last = forget(&cluster, leader).await;
    let again = tried().await;
    assert!(matches!(again, Answer::Refused(Refused::Forgotten(_))), "{again:?}");
    let (revision, rows) = cluster.store(leader).rows("/").unwrap();
    assert_eq!((revision, &rows[0].1.document), (last, &document("a")));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_behind_by_more_than_is_remembered_still_writes() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.memory(follower).set_free(FULL - 1);
    let mut status = cluster.store(follower).status();
    status.wait_for(|status| matches!(status.room, Room::None { .. })).await.unwrap();
    let last = forget(&cluster, leader).await;
    assert!(status.borrow().revision < last, "it is not behind");
    assert_eq!(cluster.put(follower, "b").await, Revision(last.0 + 1));
}
