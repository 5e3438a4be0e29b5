//! Whatever is beyond a limit, or cannot be, is refused with an error of its own, before anything is done or made room for.

use std::{collections::BTreeSet, fs};

use bytes::Bytes;
use quorate_proto::{
    codec::{self, cap},
    ids::{NodeId, RequestId},
    kv::{
        conditional_txn::{Branch, MAX_LOOKED_AT, Operation, Operator, Target},
        lease::{LeaseId, MAX_TTL},
        query::{Query, Select},
        range::KeyRange,
        txn::{Command, MAX_OPERATIONS, MAX_TXN, Txn},
    },
};

use super::fixture::{Cluster, Kind, document, key};
use crate::{
    record,
    recovery::backup::Backup,
    snapshot::{MAX_BLOCKS, Vault},
    store::LEASES,
    testing::fuzz::files::snapshot_file,
    transport::rpc::{self, Answer, Refused, Request, SnapshotId},
};

/// What a node answers to another one's request that it does not do.
async fn refused(cluster: &Cluster, request: &Request) -> String {
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let answer = cluster.store(leader).answer(NodeId::from(follower), rpc::encode(request).unwrap()).await;
    match rpc::decode(&answer).unwrap() {
        Answer::Refused(Refused::Malformed(because)) => because,
        other => panic!("{other:?}"),
    }
}

/// What is said of a snapshot's file.
fn read(file: &[u8]) -> String {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("current"), file).unwrap();
    let vault = Vault::disk(directory.path().to_owned());
    vault.current().unwrap().unwrap().verify().unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
async fn whatever_is_beyond_a_limit_is_refused_with_an_error_of_its_own() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let store = cluster.store(1);
    let lease = LeaseId::new(1).unwrap();
    let large = Txn::new().put(key("a"), document(&"x".repeat(MAX_TXN)));
    let many = (0..=MAX_OPERATIONS).fold(Branch::new(), |branch, _| branch.then(Operation::delete(KeyRange::all())));
    let command = Command::Apply { request: RequestId(1), txn: Txn::new().put(key("a"), document("a")) };
    let unknown = [&[9][..], &record::encode(&command).unwrap()[1..]].concat();
    let snapshot = SnapshotId { last: None, digest: 0, blocks: MAX_BLOCKS + 1 };
    let (whole, backup) = (snapshot_file(), fs::read("../tests/golden/0.1/backup").unwrap());
    let (mut changed, mut another) = (whole.clone(), backup);
    changed[500] ^= 1;
    another[15] = 2;
    let said = [
        store.propose(RequestId(1), large).await.unwrap_err().to_string(),
        store.branch(RequestId(2), many).await.unwrap_err().to_string(),
        codec::length((cap::APPEND as u32 + 1).to_be_bytes(), cap::APPEND).unwrap_err().to_string(),
        refused(&cluster, &Request::Propose(Bytes::from(unknown))).await,
        store.grant(RequestId(3), lease, 0).await.unwrap_err().to_string(),
        store.grant(RequestId(3), lease, MAX_TTL + 1).await.unwrap_err().to_string(),
        KeyRange::between("/b", "/a").unwrap_err().to_string(),
        refused(&cluster, &Request::Snapshot(snapshot)).await,
        read(&whole[..whole.len() - 1]),
        read(&changed),
        Backup::open(another.as_slice()).map(drop).unwrap_err().to_string(),
    ];
    let expected = [
        "a transaction of 1572892 bytes is beyond the limit of 1572864",
        "a transaction of 129 operations is beyond the limit of 128",
        "a frame of 4194305 bytes is beyond the limit of 4194304",
        "version 9 is not known here (this node knows 1): one of the two needs an upgrade",
        "a lease lives for 1 to 31536000 seconds, not for 0",
        "a lease lives for 1 to 31536000 seconds, not for 31536001",
        "a range ends behind its beginning, not at `/a` when it begins at `/b`",
        "a snapshot of 65537 blocks is beyond the limit of 65536",
        "block 0 of a snapshot is cut short",
        "block 0 of a snapshot is damaged",
        "it has format version 2, and this binary reads version 1",
    ];
    assert_eq!(said, expected);
    assert_eq!(BTreeSet::from(expected).len(), expected.len());
    assert_eq!(cluster.names(1), <[String; 0]>::default(), "nothing of it was done");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_would_keep_all_nodes_busy_is_refused_unless_it_was_done_before() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let looks = (0..MAX_OPERATIONS).fold(Branch::new(), |branch, _| {
        let count = Operation::Query(Query::new(KeyRange::all()).select(Select::Count));
        branch.when_all(KeyRange::all(), Operator::Greater, Target::Version(0)).then(count)
    });
    for number in 0..MAX_LOOKED_AT / (2 * MAX_OPERATIONS) {
        cluster.put(leader, &number.to_string()).await;
    }
    // A key that was written twice is still one key.
    cluster.put(leader, "0").await;
    let looked =
        async |node: u64, request: u128| cluster.store(node).branch(RequestId(request << 64), looks.clone()).await;
    let done = looked(follower, 1).await.unwrap();
    cluster.put(leader, "one-more").await;
    assert_eq!(looked(follower, 1).await.unwrap(), done);
    let said = "a transaction may look at 100000 keys, and this one looks at more: compare and count smaller ranges";
    assert_eq!(looked(leader, 2).await.unwrap_err().to_string(), said);
    let leads = format!("node {}, which leads, refuses it", NodeId::from(leader));
    assert_eq!(looked(follower, 3).await.unwrap_err().to_string(), format!("{leads}: {said}"));
}

#[tokio::test(start_paused = true)]
async fn there_are_no_more_leases_than_every_node_has_memory_for() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let lease = |number: usize| LeaseId::new(number as u64 + 1).unwrap();
    let grant = async |node: u64, number: usize| {
        cluster.store(node).grant(RequestId(1 << 64 | number as u128), lease(number), MAX_TTL).await
    };
    for number in 0..LEASES {
        grant(leader, number).await.unwrap();
    }
    let said = "there are 100 leases, which is the limit: end one, or attach more keys to one";
    assert_eq!(grant(leader, LEASES).await.unwrap_err().to_string(), said);
    assert!(grant(follower, LEASES).await.unwrap_err().to_string().ends_with(said));
    grant(follower, LEASES - 1).await.unwrap();
    cluster.store(leader).revoke(RequestId(2 << 64), lease(0)).await.unwrap();
    grant(follower, LEASES).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_an_older_leader_cannot_read_is_refused_with_its_version() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let command = Command::Apply { request: RequestId(1), txn: Txn::new().put(key("a"), document("a")) };
    let newer = [&[9][..], &record::encode(&command).unwrap()[1..]].concat();
    let refused = cluster.store(follower).submitted(newer.into(), false).await.unwrap_err();
    let why = "version 9 is not known here (this node knows 1): one of the two needs an upgrade";
    assert_eq!(refused.to_string(), format!("node {}, which leads, refuses it: {why}", NodeId::from(leader)));
}
