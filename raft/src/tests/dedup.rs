//! Exactly-once tests, including retries that outlive the deduplication window.

use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, CommandOutcome, Revision, Txn},
};

use super::fixture::{Cluster, StorageKind, document, key};
use crate::{
    DiskSpace,
    mvcc::MAX_OUTCOMES,
    record,
    storage::disk_space::FOLLOWER_LIMIT,
    transport::rpc::{self, RpcRejection, RpcRequest, RpcResponse},
};

/// Writes a key until all earlier requests have left the deduplication window. Returns the latest
/// revision.
async fn overflow_dedup_window(cluster: &Cluster, leader: u64) -> Revision {
    let mut last = Revision(0);
    for _ in 0..=MAX_OUTCOMES {
        last = cluster.put(leader, "a").await;
    }
    last
}

#[tokio::test(start_paused = true)]
async fn expired_retry_does_not_overwrite_newer_write() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let old = Command::Apply { request: RequestId(1 << 64), txn: Txn::new().put(key("a"), document("old")) };
    let completed = cluster.store(follower).inner.feed.progress().borrow().completed_requests;
    let old = record::with_dedup_position(completed, &record::encode(&old).unwrap());
    let propose = async || {
        let request = rpc::encode(&RpcRequest::Propose(old.clone())).unwrap();
        let response = cluster.store(leader).handle_rpc(NodeId::from(follower), request).await;
        rpc::decode::<RpcResponse>(&response).unwrap()
    };
    let first = propose().await;
    assert!(matches!(first, RpcResponse::Outcome(CommandOutcome::Applied(_))), "{first:?}");
    assert_eq!(propose().await, first, "the retry must be deduplicated");
    let last = overflow_dedup_window(&cluster, leader).await;
    let again = propose().await;
    assert!(matches!(again, RpcResponse::Rejected(RpcRejection::DedupExpired(_))), "{again:?}");
    let (revision, rows) = cluster.store(leader).rows("/").unwrap();
    assert_eq!((revision, &rows[0].1.document), (last, &document("a")));
}

#[tokio::test(start_paused = true)]
async fn node_lagging_beyond_dedup_window_can_still_write() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.memory(follower).set_free(FOLLOWER_LIMIT - 1);
    let mut status = cluster.store(follower).status();
    status.wait_for(|status| matches!(status.disk_space, DiskSpace::None { .. })).await.unwrap();
    let last = overflow_dedup_window(&cluster, leader).await;
    assert!(status.borrow().revision < last, "the follower must be lagging");
    assert_eq!(cluster.put(follower, "b").await, Revision(last.0 + 1));
}
