//! Nodes compare what they have: one that most others contradict takes no part any more, and neither votes nor answers.

use std::time::Duration;

use quorate_proto::{
    ids::NodeId,
    kv::{query::Read, txn::Revision},
};
use tokio::time::{sleep, timeout};

use super::fixture::{Cluster, Kind};
use crate::{
    Fault, ReadError,
    record::{self, LogId, Vote},
    storage::{Batch, columns::Column},
    transport::rpc::{self, Answer, Ballot, Refused, Request},
};

/// Has a node apply the next changes to another state than the others have.
async fn lead_astray(cluster: &mut Cluster, node: u64) {
    let hash = cluster.store(node).status().borrow().hash;
    let mut batch = Batch::default();
    batch.put(Column::StateMeta, b"hash".to_vec(), record::encode(&(hash ^ 1)).unwrap());
    cluster.store(node).inner.engine.apply(batch).unwrap();
    cluster.stop(node).await;
    cluster.start(node).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_state_most_others_contradict_is_fenced_and_the_others_go_on() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    let last = cluster.put(1, "a").await;
    cluster.reaches(3, last).await;
    sleep(Duration::from_secs(60)).await;
    for node in 1..=3 {
        assert_eq!(cluster.store(node).fault(), None, "all is well");
    }
    lead_astray(&mut cluster, 3).await;
    let revision = cluster.put(1, "b").await;
    let mut status = cluster.store(3).status();
    let fenced = status.wait_for(|status| status.fault.is_some());
    let fault = timeout(Duration::from_secs(120), fenced).await.unwrap().unwrap().fault.clone();
    let Some(Fault::Diverged { revision: at, own, agreed }) = fault else { panic!("{fault:?}") };
    assert!(at >= revision && own != agreed);
    assert_eq!([1, 2].map(|node| cluster.store(node).fault()), [None, None]);
    cluster.put(2, "c").await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_fenced_neither_votes_nor_answers_from_that_moment_on() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let last = cluster.put(leader, "a").await;
    cluster.reaches(follower, last).await;
    let (store, asks) = (cluster.store(follower), NodeId::from(leader));
    store.fence(Fault::Damaged("a bit has flipped".to_owned()));
    let vote = Vote { term: 1000, node: asks, committed: false };
    let ballot = Ballot { vote, last: Some(LogId { term: 1000, node: asks, index: 1000 }), transfer: true };
    for request in [Request::PreVote(ballot.clone()), Request::Vote(ballot), Request::Hash(last)] {
        let answer = store.answer(asks, rpc::encode(&request).unwrap()).await;
        let answer: Answer = rpc::decode(&answer).unwrap();
        assert_eq!(answer, Answer::Refused(Refused::Stopped), "{request:?}");
    }
    for read in [Read::Stale, Read::Linearizable, Read::AtLeast(last)] {
        let refused = store.read(read).await;
        assert!(matches!(refused, Err(ReadError::Storage(_))), "{read:?}: {refused:?}");
    }
    assert!(store.rows("/").is_err() && store.watch(Revision(0)).is_err());
}
