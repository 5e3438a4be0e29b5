//! Limit tests: oversized or invalid input is rejected with a specific error, before any effect or
//! allocation.

use std::{collections::BTreeSet, fs};

use bytes::Bytes;
use quorate_proto::{
    codec::{self, cap},
    ids::{NodeId, RequestId},
    kv::{
        conditional_txn::{ConditionalTxn, MAX_SCANNED_KEYS, Operation, Operator, Target},
        lease::{LeaseId, MAX_TTL},
        query::{Query, Select},
        range::KeyRange,
        txn::{Command, MAX_OPERATIONS, MAX_TXN, Txn},
    },
};

use super::fixture::{Cluster, StorageKind, document, key};
use crate::{
    record,
    recovery::backup::Backup,
    snapshot::{MAX_BLOCKS, SnapshotStore},
    store::MAX_LEASES,
    testing::fuzz::files::snapshot_file,
    transport::rpc::{self, RpcRejection, RpcRequest, RpcResponse, SnapshotId},
};

/// Sends a request to the leader and returns the reason for its rejection.
async fn rejection_reason(cluster: &Cluster, request: &RpcRequest) -> String {
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let response = cluster.store(leader).handle_rpc(NodeId::from(follower), rpc::encode(request).unwrap()).await;
    match rpc::decode(&response).unwrap() {
        RpcResponse::Rejected(RpcRejection::Malformed(because)) => because,
        other => panic!("{other:?}"),
    }
}

/// Returns the error from verifying a snapshot file.
fn snapshot_error(file: &[u8]) -> String {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("current"), file).unwrap();
    let snapshots = SnapshotStore::disk(directory.path().to_owned());
    snapshots.current().unwrap().unwrap().verify().unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
async fn each_limit_has_a_distinct_error() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let store = cluster.store(1);
    let lease = LeaseId::new(1).unwrap();
    let large = Txn::new().put(key("a"), document(&"x".repeat(MAX_TXN)));
    let many =
        (0..=MAX_OPERATIONS).fold(ConditionalTxn::new(), |branch, _| branch.then(Operation::delete(KeyRange::all())));
    let command = Command::Apply { request: RequestId(1), txn: Txn::new().put(key("a"), document("a")) };
    let unknown = [&[9][..], &record::encode(&command).unwrap()[1..]].concat();
    let snapshot = SnapshotId { last: None, digest: 0, blocks: MAX_BLOCKS + 1 };
    let (intact, backup) = (snapshot_file(), fs::read("../tests/golden/0.1/backup").unwrap());
    let (mut changed, mut another) = (intact.clone(), backup);
    changed[500] ^= 1;
    another[15] = 2;
    let message = [
        store.propose(RequestId(1), large).await.unwrap_err().to_string(),
        store.branch(RequestId(2), many).await.unwrap_err().to_string(),
        codec::length((cap::APPEND as u32 + 1).to_be_bytes(), cap::APPEND).unwrap_err().to_string(),
        rejection_reason(&cluster, &RpcRequest::Propose(Bytes::from(unknown))).await,
        store.grant(RequestId(3), lease, 0).await.unwrap_err().to_string(),
        store.grant(RequestId(3), lease, MAX_TTL + 1).await.unwrap_err().to_string(),
        KeyRange::between("/b", "/a").unwrap_err().to_string(),
        rejection_reason(&cluster, &RpcRequest::Snapshot(snapshot)).await,
        snapshot_error(&intact[..intact.len() - 1]),
        snapshot_error(&changed),
        Backup::open(another.as_slice()).map(drop).unwrap_err().to_string(),
    ];
    let expected = [
        "transaction has 1572892 bytes, exceeding the limit of 1572864",
        "transaction has 129 operations, exceeding the limit of 128",
        "frame is 4194305 bytes, exceeding the limit of 4194304",
        "unsupported wire version 9 (this node supports 1): upgrade the older side",
        "lease TTL must be between 1 and 31536000 seconds, got 0",
        "lease TTL must be between 1 and 31536000 seconds, got 31536001",
        "invalid key range: end `/a` must be greater than start `/b`",
        "snapshot of 65537 blocks exceeds the limit of 65536",
        "snapshot block 0 is truncated",
        "snapshot block 0 is corrupt",
        "the file has format version 2, but this binary reads only version 1",
    ];
    assert_eq!(message, expected);
    assert_eq!(BTreeSet::from(expected).len(), expected.len());
    assert_eq!(cluster.names(1), <[String; 0]>::default(), "rejected requests must have no effect");
}

#[tokio::test(start_paused = true)]
async fn expensive_transaction_is_rejected_unless_it_is_a_retry() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let scans = (0..MAX_OPERATIONS).fold(ConditionalTxn::new(), |branch, _| {
        let count = Operation::Query(Query::new(KeyRange::all()).select(Select::Count));
        branch.when_all(KeyRange::all(), Operator::Greater, Target::Version(0)).then(count)
    });
    for number in 0..MAX_SCANNED_KEYS / (2 * MAX_OPERATIONS) {
        cluster.put(leader, &number.to_string()).await;
    }
    // A key with two versions counts once.
    cluster.put(leader, "0").await;
    let execute =
        async |node: u64, request: u128| cluster.store(node).branch(RequestId(request << 64), scans.clone()).await;
    let done = execute(follower, 1).await.unwrap();
    cluster.put(leader, "one-more").await;
    assert_eq!(execute(follower, 1).await.unwrap(), done);
    let message = "transaction scans more than the limit of 100000 keys: compare and count smaller ranges";
    assert_eq!(execute(leader, 2).await.unwrap_err().to_string(), message);
    let leads = format!("the leader, node {}, rejected the request", NodeId::from(leader));
    assert_eq!(execute(follower, 3).await.unwrap_err().to_string(), format!("{leads}: {message}"));
}

#[tokio::test(start_paused = true)]
async fn lease_count_is_limited() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let lease = |number: usize| LeaseId::new(number as u64 + 1).unwrap();
    let grant = async |node: u64, number: usize| {
        cluster.store(node).grant(RequestId(1 << 64 | number as u128), lease(number), MAX_TTL).await
    };
    for number in 0..MAX_LEASES {
        grant(leader, number).await.unwrap();
    }
    let message = "the limit of 100 leases has been reached: revoke a lease, or attach more keys to an existing one";
    assert_eq!(grant(leader, MAX_LEASES).await.unwrap_err().to_string(), message);
    assert!(grant(follower, MAX_LEASES).await.unwrap_err().to_string().ends_with(message));
    grant(follower, MAX_LEASES - 1).await.unwrap();
    cluster.store(leader).revoke(RequestId(2 << 64), lease(0)).await.unwrap();
    grant(follower, MAX_LEASES).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn undecodable_command_is_rejected_with_leader_version() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let command = Command::Apply { request: RequestId(1), txn: Txn::new().put(key("a"), document("a")) };
    let newer = [&[9][..], &record::encode(&command).unwrap()[1..]].concat();
    let refused = cluster.store(follower).submit_with_retries(newer.into(), false).await.unwrap_err();
    let why = "unsupported wire version 9 (this node supports 1): upgrade the older side";
    assert_eq!(refused.to_string(), format!("the leader, node {}, rejected the request: {why}", NodeId::from(leader)));
}
