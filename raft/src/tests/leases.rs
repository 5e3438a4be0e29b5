//! Lease tests: keep-alive, and expiry on time but never early.

use std::time::Duration;

use quorate_proto::{
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxn, Operation},
        lease::{LeaseCheckpoint, LeaseId},
        query::{Query, ReadConsistency, Select},
        range::KeyRange,
        txn::{Command, CommandRejection, Revision},
    },
};
use tokio::time::{Instant, sleep, timeout};

use super::fixture::{Cluster, StorageKind, changes, document, key, wait_until};
use crate::{CommandError, DiskFault, LogLimits, Timing};

const TTL: u64 = 20;

fn lease(number: u64) -> LeaseId {
    LeaseId::new(number).unwrap()
}

fn put_with_lease(name: &str, lease: LeaseId) -> ConditionalTxn {
    let put = Operation::Put { key: key(name), document: document(name), lease: Some(lease), previous: false };
    ConditionalTxn::new().then(put)
}

/// Starts three stores and grants a lease with two keys.
async fn cluster_with_lease() -> Cluster {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for node in 1..=3 {
        cluster.store(node).enable_new_state();
    }
    let store = cluster.store(1);
    store.grant(RequestId(900), lease(1), TTL).await.unwrap();
    store.branch(RequestId(901), put_with_lease("a", lease(1))).await.unwrap();
    store.branch(RequestId(902), put_with_lease("b", lease(1))).await.unwrap();
    cluster.put(1, "free").await;
    cluster
}

/// Waits until the lease's keys are deleted and returns the time.
async fn wait_for_expiry(cluster: &Cluster, node: u64) -> Instant {
    wait_until("the lease has expired", || async { (cluster.names(node) == ["free"]).then(Instant::now) }).await
}

#[tokio::test(start_paused = true)]
async fn expired_lease_deletes_its_keys_in_one_revision() {
    let cluster = cluster_with_lease().await;
    let granted = Instant::now();
    let mut watch = cluster.store(2).watch(Revision(3)).unwrap();
    let gone = changes(&mut watch, Revision(4)).await;
    let lived = granted.elapsed();
    assert!(lived >= Duration::from_secs(TTL - 1) && lived < Duration::from_secs(TTL + 2), "{lived:?}");
    let names: Vec<_> = gone.iter().map(|change| (change.key.name(), change.now.is_some())).collect();
    assert_eq!(names, [("a", false), ("b", false)]);
    for node in 1..=3 {
        cluster.wait_for_revision(node, Revision(4)).await;
        assert_eq!(cluster.store(node).leases(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn keep_alive_through_any_node_renews_without_writes() {
    let cluster = cluster_with_lease().await;
    let start = Instant::now();
    let index = || cluster.store(1).inner.feed.progress().borrow().applied;
    let before = index();
    for beat in 0..12 {
        sleep(Duration::from_secs(TTL / 2)).await;
        let ttl = cluster.store(beat % 3 + 1).keep_alive(lease(1)).await.unwrap();
        assert_eq!(ttl, Duration::from_secs(TTL));
    }
    assert_eq!(index(), before, "a keep-alive must not write a log entry");
    let shown = cluster.store(cluster.follower().await).lease(lease(1)).await.unwrap();
    assert_eq!((shown.ttl_seconds, shown.keys), (TTL, vec![key("a"), key("b")]));
    assert!(shown.remaining_millis > (TTL - 2) * 1000, "{}", shown.remaining_millis);
    wait_for_expiry(&cluster, 1).await;
    assert!(start.elapsed() >= Duration::from_secs(12 * TTL / 2 + TTL));
    let gone = cluster.store(2).keep_alive(lease(1)).await.unwrap_err();
    assert!(matches!(gone, CommandError::Rejected(CommandRejection::NoSuchLease(_))), "{gone}");
}

#[tokio::test(start_paused = true)]
async fn new_leader_resets_a_lease_that_is_not_overdue() {
    assert_full_ttl_after_election(&cluster_with_lease().await).await;
}

#[tokio::test(start_paused = true)]
async fn renewal_of_an_overdue_lease_survives_an_election() {
    let cluster = cluster_with_lease().await;
    sleep(Duration::from_secs(TTL - 3)).await;
    assert!(recorded_time(&cluster).is_some());
    cluster.store(cluster.follower().await).keep_alive(lease(1)).await.unwrap();
    assert_full_ttl_after_election(&cluster).await;
}

fn recorded_time(cluster: &Cluster) -> Option<Duration> {
    cluster.store(1).inner.feed.leases().borrow()[&lease(1)].recorded_time()
}

#[tokio::test(start_paused = true)]
async fn overdue_lease_keeps_its_remaining_time_across_a_restart() {
    let mut cluster = cluster_with_lease().await;
    sleep(Duration::from_secs(TTL - 5)).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let leader = cluster.leader().await;
    let leads = Instant::now();
    let lived = wait_for_expiry(&cluster, leader).await - leads;
    assert!(lived >= Duration::from_secs(3) && lived < Duration::from_secs(TTL / 2), "{lived:?}");
}

#[tokio::test(start_paused = true)]
async fn no_time_is_recorded_while_the_gate_is_closed() {
    let cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    let store = cluster.store(1);
    store.grant(RequestId(900), lease(1), TTL).await.unwrap();
    sleep(Duration::from_secs(TTL - 5)).await;
    assert_eq!(recorded_time(&cluster), None);
    store.enable_new_state();
    wait_until("the time is recorded", || async { recorded_time(&cluster) }).await;
}

#[tokio::test(start_paused = true)]
async fn checkpoint_is_ignored_after_a_renewal_or_in_another_term() {
    let cluster = cluster_with_lease().await;
    let store = cluster.store(1);
    let term = store.status().borrow().term;
    let seen = || store.inner.feed.leases().borrow()[&lease(1)].checkpoint_index();
    let record = async |request, term, seen, remaining_millis| {
        let leases = vec![LeaseCheckpoint { lease: lease(1), seen, remaining_millis }];
        store.execute(Command::Checkpoint { request: RequestId(request), term, leases }).await.unwrap();
        store.read(ReadConsistency::Linearizable).await.unwrap();
        recorded_time(&cluster)
    };
    let before_renewal = seen();
    assert_eq!(record(910, term, before_renewal, None).await, None);
    assert_eq!(record(911, term, before_renewal, Some(5000)).await, None);
    assert_eq!(record(912, term + 1, seen(), Some(5000)).await, None);
    assert_eq!(record(913, term, seen(), Some(5000)).await, Some(Duration::from_secs(5)));
}

/// Lets half of the TTL pass and replaces the leader.
async fn assert_full_ttl_after_election(cluster: &Cluster) {
    let first = cluster.leader().await;
    sleep(Duration::from_secs(TTL / 2)).await;
    cluster.isolate(first);
    let second = cluster.leader().await;
    let leads = Instant::now();
    let gone = wait_for_expiry(cluster, second).await;
    // The test learns of the election slightly after the leader does.
    let lived = gone - leads + Timing::CAREFUL.heartbeat;
    assert!(lived >= Duration::from_secs(TTL), "{lived:?}");
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_neither_expires_nor_renews_leases() {
    let cluster = cluster_with_lease().await;
    let first = cluster.leader().await;
    cluster.isolate(first);
    let refused = cluster.store(first).keep_alive(lease(1)).await.unwrap_err();
    assert!(matches!(refused, CommandError::Propose(_)), "{refused}");
    sleep(Duration::from_secs(3 * TTL)).await;
    assert_eq!(cluster.names(first), ["a", "b", "free"]);
    cluster.heal();
    wait_for_expiry(&cluster, first).await;
}

#[tokio::test(start_paused = true)]
async fn lease_is_reported_gone_only_after_keys_are_deleted() {
    let cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    let store = cluster.store(1);
    store.grant(RequestId(900), lease(1), TTL).await.unwrap();
    store.branch(RequestId(901), put_with_lease("a", lease(1))).await.unwrap();
    cluster.memory(1).set_fault(DiskFault { delay: Duration::from_secs(2), ..DiskFault::default() });
    sleep(Duration::from_secs(TTL) + Duration::from_secs(1)).await;
    assert_eq!(cluster.names(1), ["a"], "the lease has expired, but its revocation waits for the disk");
    let gone = CommandRejection::NoSuchLease(lease(1)).to_string();
    let shown = async { (store.lease(lease(1)).await.unwrap_err().to_string(), cluster.names(1)) };
    let renewed = async { (store.keep_alive(lease(1)).await.unwrap_err().to_string(), cluster.names(1)) };
    assert_eq!(tokio::join!(shown, renewed), ((gone.clone(), Vec::new()), (gone, Vec::new())));
}

#[tokio::test(start_paused = true)]
async fn key_rewritten_without_lease_outlives_it() {
    let cluster = cluster_with_lease().await;
    cluster.put(1, "a").await;
    cluster.store(2).revoke(RequestId(910), lease(1)).await.unwrap();
    assert_eq!(cluster.names(cluster.leader().await), ["a", "free"]);
    let count = Query::new(KeyRange::all()).select(Select::Count);
    assert_eq!(cluster.store(3).query(ReadConsistency::Linearizable, &count).await.unwrap().count, 2);
}

#[tokio::test(start_paused = true)]
async fn leases_survive_cluster_restart_with_full_ttl() {
    let mut cluster = cluster_with_lease().await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    sleep(Duration::from_secs(10 * TTL)).await;
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let leader = cluster.leader().await;
    let leads = Instant::now();
    assert_eq!(cluster.names(leader), ["a", "b", "free"]);
    let lived = wait_for_expiry(&cluster, leader).await - leads + Timing::CAREFUL.heartbeat;
    assert!(lived >= Duration::from_secs(TTL), "{lived:?}");
}

#[tokio::test(start_paused = true)]
async fn invalid_lease_requests_are_rejected() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for seconds in [0, 31_536_001] {
        let error = cluster.store(1).grant(RequestId(1), lease(1), seconds).await.unwrap_err();
        assert_eq!(error.to_string(), format!("lease TTL must be between 1 and 31536000 seconds, got {seconds}"));
    }
    let error = cluster.store(1).branch(RequestId(2), put_with_lease("a", lease(9))).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "lease 0000000000000009 not found: it was never granted, or has expired or been revoked"
    );
    cluster.store(1).grant(RequestId(3), lease(9), TTL).await.unwrap();
    cluster.store(2).grant(RequestId(3), lease(9), TTL).await.unwrap();
    let error = cluster.store(1).grant(RequestId(4), lease(9), TTL).await.unwrap_err();
    assert_eq!(error.to_string(), "lease 0000000000000009 already exists: choose another ID");
    let waited = timeout(Duration::from_secs(60), cluster.store(2).keep_alive(lease(5))).await.unwrap();
    assert!(matches!(waited, Err(CommandError::Rejected(CommandRejection::NoSuchLease(_)))));
}
