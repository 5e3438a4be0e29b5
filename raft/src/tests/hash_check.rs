//! Hash check tests: a node that diverges from the majority is fenced, and then neither votes nor
//! responds.

use std::time::Duration;

use quorate_proto::{
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Revision},
};
use tokio::time::{sleep, timeout};

use super::fixture::{Cluster, StorageKind};
use crate::{
    Fault, ReadError,
    record::{self, LogId, Vote},
    storage::{Batch, columns::Column},
    transport::rpc::{self, Ballot, RpcRejection, RpcRequest, RpcResponse},
};

/// Corrupts a node's running hash, so that its next changes diverge from those of the other nodes.
async fn diverge(cluster: &mut Cluster, node: u64) {
    let hash = cluster.store(node).status().borrow().hash;
    let mut batch = Batch::default();
    batch.put(Column::StateMeta, b"hash".to_vec(), record::encode(&(hash ^ 1)).unwrap());
    cluster.store(node).inner.engine.apply(batch).unwrap();
    cluster.stop(node).await;
    cluster.start(node).await;
}

#[tokio::test(start_paused = true)]
async fn diverged_node_is_fenced_and_majority_continues() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let last = cluster.put(1, "a").await;
    cluster.wait_for_revision(3, last).await;
    sleep(Duration::from_secs(60)).await;
    for node in 1..=3 {
        assert_eq!(cluster.store(node).fault(), None, "no node has diverged yet");
    }
    diverge(&mut cluster, 3).await;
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
async fn fenced_store_rejects_votes_and_reads() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let last = cluster.put(leader, "a").await;
    cluster.wait_for_revision(follower, last).await;
    let (store, caller) = (cluster.store(follower), NodeId::from(leader));
    store.fence(Fault::Corrupt("a bit has flipped".to_owned()));
    let vote = Vote { term: 1000, node: caller, committed: false };
    let ballot = Ballot { vote, last: Some(LogId { term: 1000, node: caller, index: 1000 }), transfer: true };
    for request in [RpcRequest::PreVote(ballot.clone()), RpcRequest::Vote(ballot), RpcRequest::Hash(last)] {
        let response = store.handle_rpc(caller, rpc::encode(&request).unwrap()).await;
        let response: RpcResponse = rpc::decode(&response).unwrap();
        assert_eq!(response, RpcResponse::Rejected(RpcRejection::Stopped), "{request:?}");
    }
    for read in [ReadConsistency::Stale, ReadConsistency::Linearizable, ReadConsistency::AtLeast(last)] {
        let refused = store.read(read).await;
        assert!(matches!(refused, Err(ReadError::Storage(_))), "{read:?}: {refused:?}");
    }
    assert!(store.rows("/").is_err() && store.watch(Revision(0)).is_err());
}
