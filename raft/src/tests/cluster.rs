//! Consensus tests with a three-node cluster.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        lease::LeaseId,
        query::ReadConsistency,
        txn::{Command, CommandOutcome, MAX_OPERATIONS, MAX_TXN, Outcome, Revision, Txn},
    },
};
use tokio::time::{Instant, timeout};

use super::fixture::{Cluster, StorageKind, changes, document, key, verified_key_count, wait_until};
use crate::{
    CommandError, DiskFault, LogLimits, ProposeError, ReadError,
    record::encode,
    transport::rpc::{self, RpcRejection, RpcRequest, RpcResponse},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_through_follower_is_visible_on_every_node() {
    let cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let follower = cluster.follower().await;
    let revision = cluster.put(follower, "web").await;
    for node in 1..=3 {
        assert!(cluster.store(node).read(ReadConsistency::Linearizable).await.unwrap() >= revision);
        assert_eq!(cluster.names(node), ["web"]);
    }
}

#[tokio::test]
async fn follower_batches_forwarded_writes() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let follower = cluster.follower().await;
    let before = cluster.switch.forwarded_calls.load(Ordering::Relaxed);
    let names: Vec<String> = (0..200).map(|number| format!("web-{number}")).collect();
    let mut revisions = join_all(names.iter().map(|name| cluster.put(follower, name))).await;
    revisions.sort_unstable();
    assert_eq!(revisions, (1..=200).map(Revision).collect::<Vec<_>>());
    let messages = cluster.switch.forwarded_calls.load(Ordering::Relaxed) - before;
    assert!((1..=10).contains(&messages), "{messages} messages");
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_sent_with_next_entries() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "web").await;
    let before = cluster.switch.frames.load(Ordering::Relaxed);
    for _ in 0..50 {
        cluster.put(leader, "web").await;
    }
    let frames = cluster.switch.frames.load(Ordering::Relaxed) - before;
    // Each write needs a request and a response for each of two followers.
    assert!((150..=220).contains(&frames), "{frames} frames for 50 writes");
}

#[tokio::test]
async fn rejected_command_does_not_fail_its_batch() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let follower = cluster.follower().await;
    let leader = cluster.store(cluster.leader().await);
    let valid =
        |number| Command::Apply { request: RequestId(number), txn: Txn::new().put(key("web"), document("web")) };
    let commands = vec![encode(&valid(900)).unwrap(), Bytes::from_static(b"no command"), encode(&valid(901)).unwrap()];
    let response =
        leader.handle_rpc(NodeId::from(follower), rpc::encode(&RpcRequest::ProposeBatch(commands)).unwrap()).await;
    let Ok(RpcResponse::Outcomes(responses)) = rpc::decode::<RpcResponse>(&response) else { panic!("{response:?}") };
    assert!(
        matches!(
            responses.as_slice(),
            [Ok(CommandOutcome::Applied(_)), Err(RpcRejection::Malformed(_)), Ok(CommandOutcome::Applied(_))]
        ),
        "{responses:?}"
    );
}

#[tokio::test]
async fn follower_batches_read_index_requests() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let revision = cluster.put(cluster.leader().await, "web").await;
    let follower = cluster.store(cluster.follower().await);
    let before = cluster.switch.forwarded_calls.load(Ordering::Relaxed);
    let reads = join_all((0..200).map(|_| follower.read(ReadConsistency::Linearizable))).await;
    assert!(reads.iter().all(|read| read.as_ref().is_ok_and(|read| *read == revision)), "{reads:?}");
    let requests = cluster.switch.forwarded_calls.load(Ordering::Relaxed) - before;
    assert!((1..=10).contains(&requests), "{requests} requests");
}

#[tokio::test(start_paused = true)]
async fn lagging_node_serves_read_after_catching_up() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.memory(follower).set_fault(DiskFault { delay: Duration::from_millis(500), ..DiskFault::default() });
    cluster.put(leader, "a").await;
    let wanted = cluster.put(leader, "b").await;
    let store = cluster.store(follower);
    assert!(store.read(ReadConsistency::Stale).await.unwrap() < wanted, "the follower must be lagging");
    assert_eq!(store.read(ReadConsistency::AtLeast(wanted)).await.unwrap(), wanted);
    assert_eq!(cluster.names(follower), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn lagging_node_reports_behind_instead_of_no_quorum() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.memory(follower).set_fault(DiskFault { delay: Duration::from_secs(60), ..DiskFault::default() });
    let lease = LeaseId::new(1).unwrap();
    cluster.store(leader).grant(RequestId(900), lease, 60).await.unwrap();
    cluster.put(leader, "web").await;
    let store = cluster.store(follower);
    let (read, shown) = tokio::join!(store.read(ReadConsistency::Linearizable), store.lease(lease));
    assert!(matches!(read, Err(ReadError::Behind { at: Revision(0), wanted: None })), "{read:?}");
    assert!(matches!(shown, Err(CommandError::Read(ReadError::Behind { .. }))), "{shown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_survive_leader_loss() {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let first = cluster.leader().await;
    cluster.put(first, "before").await;
    cluster.isolate(first);
    let second = cluster.leader().await;
    assert_ne!(first, second);
    let after = cluster.put(second, "after").await;
    cluster.heal();
    cluster.wait_for_revision(first, after).await;
    assert_eq!(cluster.names(first), ["after", "before"]);
    let hash = |node| cluster.store(node).status().borrow().hash;
    assert_eq!(hash(first), hash(second));
    for node in 1..=3 {
        cluster.stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_rejects_writes_and_fresh_reads() {
    let cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "web").await;
    cluster.isolate(leader);
    let store = cluster.store(leader);
    let mut status = store.status();
    timeout(Duration::from_secs(30), status.wait_for(|status| !status.leading)).await.unwrap().unwrap();
    let refused = store.propose(RequestId(99), Txn::new().put(key("db"), document("db"))).await;
    assert!(matches!(refused, Err(ProposeError::NoQuorum | ProposeError::NoLeader)), "{refused:?}");
    assert!(matches!(store.read(ReadConsistency::Linearizable).await, Err(ReadError::NoQuorum)));
    assert_eq!(store.read(ReadConsistency::Stale).await.unwrap(), Revision(1));
    assert_eq!(cluster.names(leader), ["web"]);
}

#[tokio::test(start_paused = true)]
async fn leader_waiting_for_quorum_can_shut_down() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    cluster.isolate(leader);
    let store = cluster.store(leader).clone();
    let writing = async move { store.propose(RequestId(99), Txn::new().put(key("web"), document("web"))).await };
    let (refused, stopped) = tokio::join!(timeout(Duration::from_secs(60), writing), async {
        wait_until("the write is in the log", || async {
            let metrics = cluster.store(leader).inner.metrics.borrow_watched().clone();
            (metrics.last_log_index > metrics.last_applied.map(|id| id.index)).then_some(())
        })
        .await;
        timeout(Duration::from_secs(60), cluster.stop(leader)).await
    });
    assert!(matches!(refused, Ok(Err(ProposeError::Unknown))), "{refused:?}");
    stopped.expect("shutdown timed out");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_resumes_on_another_node_without_gap() {
    let cluster = Cluster::three_nodes(StorageKind::Disk).await;
    for name in ["a", "b", "c"] {
        cluster.put(1, name).await;
    }
    let mut here = cluster.store(1).watch(Revision(0)).unwrap();
    let seen = changes(&mut here, Revision(2)).await;
    let mut there = cluster.store(2).watch(here.delivered()).unwrap();
    drop(here);
    let last = cluster.put(3, "d").await;
    let rest = changes(&mut there, last).await;
    let names: Vec<_> = seen.iter().chain(&rest).map(|change| (change.revision.0, change.key.name())).collect();
    assert_eq!(names, [(1, "a"), (2, "b"), (3, "c"), (4, "d")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_from_future_revision_gets_no_earlier_events() {
    let cluster = Cluster::three_nodes(StorageKind::Disk).await;
    cluster.put(1, "a").await;
    let mut watch = cluster.store(1).watch(Revision(2)).unwrap();
    assert!(timeout(Duration::from_millis(50), watch.next()).await.is_err());
    cluster.put(1, "b").await;
    let last = cluster.put(1, "c").await;
    let seen = changes(&mut watch, last).await;
    assert_eq!(seen.iter().map(|change| change.key.name()).collect::<Vec<_>>(), ["c"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_on_new_leader_returns_original_outcome() {
    let cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let leader = cluster.leader().await;
    let txn = Txn::new().create(key("web"), document("web"));
    let first = cluster.store(leader).propose(RequestId(5), txn.clone()).await.unwrap();
    cluster.isolate(leader);
    let other = cluster.leader().await;
    assert_eq!(cluster.store(other).propose(RequestId(5), txn.clone()).await.unwrap(), first);
    let stale = cluster.store(other).propose(RequestId(6), txn).await.unwrap();
    assert_eq!(stale, Outcome::Stale(key("web")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_transaction_is_rejected_before_proposal() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let large = Txn::new().put(key("a"), document(&"x".repeat(MAX_TXN)));
    let many = (0..=MAX_OPERATIONS).fold(Txn::new(), |txn, _| txn.delete(key("a")));
    for (txn, expected) in [(large, "bytes"), (many, "129 operations, exceeding the limit of 128")] {
        let error = cluster.store(1).propose(RequestId(1), txn).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(cluster.store(1).read(ReadConsistency::Linearizable).await.unwrap(), Revision(0));
    // The limit applies to compares and writes separately, as in etcd.
    let most = (0..MAX_OPERATIONS).fold(Txn::new(), |txn, number| txn.create(key(&number.to_string()), document("a")));
    assert_eq!(cluster.store(1).propose(RequestId(2), most).await.unwrap(), Outcome::Applied(Revision(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_full_cluster_restart() {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let mut last = Revision(0);
    for name in ["a", "b", "c"] {
        last = cluster.put(2, name).await;
    }
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let leader = cluster.leader().await;
    assert_eq!(cluster.store(leader).read(ReadConsistency::Linearizable).await.unwrap(), last);
    assert_eq!(cluster.names(leader), ["a", "b", "c"]);
    let mut watch = cluster.store(leader).watch(Revision(0)).unwrap();
    assert_eq!(changes(&mut watch, last).await.len(), 3);
    assert_eq!(cluster.put(leader, "d").await, Revision(last.0 + 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graceful_shutdown_transfers_leadership() {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let leader = cluster.leader().await;
    wait_until("the leader knows its peers are healthy", || async {
        let view = cluster.store(leader).view([].into(), crate::membership::Policy::default())?;
        view.health.values().all(|health| health.healthy_for.is_some()).then_some(())
    })
    .await;
    let term = cluster.store(leader).status().borrow().term;
    cluster.stop(leader).await;
    let next = cluster.leader().await;
    assert_eq!(cluster.store(next).status().borrow().term, term + 1, "exactly one election must take place");
    cluster.put(next, "web").await;
}

#[tokio::test(start_paused = true)]
async fn write_succeeds_soon_with_one_node_down_and_one_restarted() {
    for (gone, restarted) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
        cluster.put(1, "before").await;
        cluster.stop(gone).await;
        cluster.stop(restarted).await;
        cluster.start(restarted).await;
        for node in (1..=3).filter(|node| *node != gone) {
            let began = Instant::now();
            cluster.put(node, "after").await;
            let took = began.elapsed();
            assert!(took <= Duration::from_secs(5), "on {node}, with {gone} down and {restarted} restarted: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unreachable_leader_is_forgotten_until_contact_resumes() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for node in 1..=3 {
        cluster.isolate(node);
    }
    let known = |cluster: &Cluster, node| cluster.store(node).status().borrow().leader;
    wait_until("no node knows a leader", || async {
        (1..=3).all(|node| known(&cluster, node).is_none()).then_some(())
    })
    .await;
    cluster.heal();
    wait_until("all nodes know the same leader", || async {
        let leaders: Vec<_> = (1..=3).map(|node| known(&cluster, node)).collect();
        (leaders[0].is_some() && leaders.windows(2).all(|pair| pair[0] == pair[1])).then_some(())
    })
    .await;

    // A node that starts alone remembers its last leader, but must not assume that it is alive.
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    cluster.start(others[0]).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(known(&cluster, others[0]), None);
}

#[tokio::test(start_paused = true)]
async fn node_is_partitioned_after_an_election_without_leader() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let cut_off = |node| timeout(Duration::from_secs(60), cluster.store(node).wait_until_partitioned());
    let (lost, left) = (cut_off(leader), cut_off(follower));
    cluster.isolate(leader);
    let (lost, left) = tokio::join!(lost, left);
    assert!(lost.is_ok(), "the isolated node must detect the partition");
    assert!(left.is_err(), "the majority elects a new leader");
}

async fn assert_catch_up_by_snapshot(kind: StorageKind) {
    let mut cluster = Cluster::single_node(kind, LogLimits { bytes: u64::MAX, entries: 20, retained_entries: 2 }).await;
    let text = "x".repeat(100_000);
    let mut last = Revision(0);
    for number in 0..60_u128 {
        let txn = Txn::new().put(key(&format!("k{}", number % 7)), document(&text));
        let outcome = cluster.store(1).propose(RequestId(1000 + number), txn).await.unwrap();
        last = Revision(last.0 + 1);
        assert_eq!(outcome, Outcome::Applied(last));
    }
    wait_until("most of the log is purged", || async {
        let purged = cluster.store(1).inner.metrics.borrow_watched().purged?;
        (purged.index > 30).then_some(())
    })
    .await;
    cluster.start(2).await;
    cluster.converge_voters(1).await;
    cluster.wait_for_revision(2, last).await;
    assert!(
        cluster.switch.snapshot_blocks.load(Ordering::Relaxed) > 5,
        "the node must catch up by snapshot, not from the log"
    );
    assert_eq!(cluster.store(1).rows("/").unwrap(), cluster.store(2).rows("/").unwrap());
    let mut watch = cluster.store(2).watch(Revision(0)).unwrap();
    assert_eq!(changes(&mut watch, last).await.len(), 60);
    let retried = Txn::new().put(key("k0"), document("other"));
    assert_eq!(cluster.store(2).propose(RequestId(1000), retried).await.unwrap(), Outcome::Applied(Revision(1)));
    let next = cluster.put(1, "next").await;
    cluster.wait_for_revision(2, next).await;
    assert_eq!([1, 2].map(|node| verified_key_count(cluster.store(node))), [Some(8); 2]);
    cluster.stop(2).await;
    cluster.start(2).await;
    let after = cluster.put(1, "after").await;
    cluster.wait_for_revision(2, after).await;
    assert_eq!((cluster.names(2).len(), verified_key_count(cluster.store(2))), (9, Some(9)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_catches_up_by_snapshot_on_disk() {
    assert_catch_up_by_snapshot(StorageKind::Disk).await;
}

#[tokio::test(start_paused = true)]
async fn new_node_catches_up_by_snapshot_in_memory() {
    assert_catch_up_by_snapshot(StorageKind::Memory).await;
}

#[tokio::test(start_paused = true)]
async fn failover_completes_under_simulated_time() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let first = cluster.leader().await;
    cluster.isolate(first);
    let second = cluster.leader().await;
    let revision = cluster.put(second, "web").await;
    cluster.heal();
    cluster.wait_for_revision(first, revision).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_from_non_member_are_rejected() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    let request = crate::transport::rpc::encode(&crate::transport::rpc::RpcRequest::ReadIndex).unwrap();
    let response = cluster.store(leader).handle_rpc(NodeId(66), request).await;
    let response: crate::transport::rpc::RpcResponse = crate::transport::rpc::decode(&response).unwrap();
    assert_eq!(response, crate::transport::rpc::RpcResponse::Rejected(crate::transport::rpc::RpcRejection::NotMember));
    let response = cluster.store(leader).handle_rpc(NodeId(66), bytes::Bytes::from_static(b"nonsense")).await;
    assert!(matches!(
        crate::transport::rpc::decode(&response).unwrap(),
        crate::transport::rpc::RpcResponse::Rejected(crate::transport::rpc::RpcRejection::Malformed(_))
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_cluster_writes_nothing() {
    let cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let last = cluster.put(1, "web").await;
    for node in 1..=3 {
        cluster.wait_for_revision(node, last).await;
    }
    // Wait for heartbeats to carry the last commit to the followers, and for the high-water marks
    // to sync a second after the last write.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    let before: Vec<_> = (1..=3).map(|node| files(&cluster.path(node))).collect();
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let after: Vec<_> = (1..=3).map(|node| files(&cluster.path(node))).collect();
    assert_eq!(before, after);
}

/// Lists all files except RocksDB's info log, which gets its last lines up to ten seconds after the
/// database opens.
fn files(path: &std::path::Path) -> Vec<(std::path::PathBuf, u64, std::time::SystemTime)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name() == "LOG" {
            continue;
        }
        let meta = entry.metadata().unwrap();
        if meta.is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push((entry.path(), meta.len(), meta.modified().unwrap()));
        }
    }
    found.sort();
    found
}
