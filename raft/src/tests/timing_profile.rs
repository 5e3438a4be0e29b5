//! Adaptive timing tests: elections adjust to slow links and disks without a restart.

use std::time::Duration;

use quorate_proto::kv::{query::ReadConsistency, txn::Txn};
use tokio::time::{Instant, sleep};

use super::fixture::{Cluster, StorageKind, document, key, wait_until};
use crate::{DiskFault, Timing};

/// Starts three stores with the daemon's timing and bootstraps the cluster on the first.
async fn bootstrapped() -> Cluster {
    let mut cluster = Cluster::empty(StorageKind::Memory);
    cluster.timing = Timing::QUICK;
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.store(1).initialize().await.unwrap();
    cluster
}

/// Starts three voters without network latency.
async fn low_latency_cluster() -> Cluster {
    let cluster = bootstrapped().await;
    cluster.converge_voters(3).await;
    cluster
}

fn set_latency(cluster: &Cluster, round_trip_millis: u64) {
    (1..=3).for_each(|node| cluster.set_round_trip(node, Duration::from_millis(round_trip_millis)));
}

fn set_sync_delay(cluster: &Cluster, node: u64, sync_millis: u64) {
    cluster.memory(node).set_fault(DiskFault { delay: Duration::from_millis(sync_millis), ..DiskFault::default() });
}

fn timings(cluster: &Cluster) -> [Timing; 3] {
    [1, 2, 3].map(|node| cluster.store(node).timing())
}

fn terms(cluster: &Cluster) -> [u64; 3] {
    [1, 2, 3].map(|node| cluster.store(node).status().borrow().term)
}

/// Waits until a node serves a write and a linearizable read.
async fn wait_until_serving(cluster: &Cluster, node: u64) {
    wait_until("the node serves writes and reads", || async {
        cluster.propose(node, Txn::new().put(key("web"), document("web"))).await.ok()?;
        cluster.store(node).read(ReadConsistency::Linearizable).await.ok()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn high_latency_nodes_become_voters() {
    for round_trip_millis in [100, 250, 700] {
        let cluster = bootstrapped().await;
        set_latency(&cluster, round_trip_millis);
        cluster.converge_voters(3).await;
        wait_until_serving(&cluster, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_adapts_to_slow_links_and_speeds_up_again() {
    let cluster = low_latency_cluster().await;
    assert_eq!(timings(&cluster), [Timing::QUICK; 3]);
    set_latency(&cluster, 300);
    wait_until_serving(&cluster, 2).await;
    wait_until("all nodes use the slowest profile", || async {
        (timings(&cluster) == [Timing::EDGE; 3]).then_some(())
    })
    .await;

    let lost = cluster.leader().await;
    cluster.isolate(lost);
    wait_until_serving(&cluster, lost % 3 + 1).await;
    cluster.heal();
    wait_until_serving(&cluster, lost).await;

    let before = terms(&cluster);
    set_latency(&cluster, 2);
    sleep(Duration::from_secs(6 * 60)).await;
    assert_eq!(timings(&cluster), [Timing::QUICK; 3]);
    assert_eq!(terms(&cluster), before, "speeding up triggered an election");
    let (lost, began) = (cluster.leader().await, Instant::now());
    cluster.isolate(lost);
    wait_until_serving(&cluster, lost % 3 + 1).await;
    assert!(began.elapsed() < Timing::CAREFUL.election_max, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn slow_disks_elect_leader_after_cluster_restart() {
    let mut cluster = low_latency_cluster().await;
    for node in 1..=3 {
        cluster.stop(node).await;
        set_sync_delay(&cluster, node, 600);
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    wait_until_serving(&cluster, 1).await;
    assert_eq!(cluster.store(cluster.leader().await).timing(), Timing::EDGE);

    sleep(Duration::from_secs(600)).await;
    let before = terms(&cluster);
    cluster.put(1, "after a quiet while").await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(terms(&cluster), before, "the disk latency was forgotten while idle");
}

#[tokio::test(start_paused = true)]
async fn slow_disk_slows_timing_only_when_needed_for_quorum() {
    let cluster = low_latency_cluster().await;
    let leader = cluster.leader().await;
    let (slow, quick) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    set_sync_delay(&cluster, slow, 400);
    for _ in 0..30 {
        cluster.put(leader, "web").await;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(timings(&cluster), [Timing::QUICK; 3]);

    let before = terms(&cluster);
    cluster.isolate(quick);
    wait_until("both nodes use the slowest profile", || async {
        [leader, slow].iter().all(|node| cluster.store(*node).timing() == Timing::EDGE).then_some(())
    })
    .await;
    for _ in 0..30 {
        cluster.put(leader, "web").await;
        assert!(cluster.store(leader).status().borrow().leading);
    }
    assert_eq!(terms(&cluster), before);
}
