//! Rollback check tests: a node that restarts on an older copy of its disk is fenced before it
//! acknowledges anything.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::fixture::{Cluster, StorageKind};
use crate::{Fault, Timing};

/// Longer than the leader needs to broadcast its acknowledgement history.
const BROADCAST_DELAY: Duration = Duration::from_secs(1);

/// Writes a key, then restarts a node on a copy of its disk from before the write. The `meanwhile`
/// nodes are restarted in between.
async fn roll_back_disk(cluster: &mut Cluster, node: u64, meanwhile: &[u64]) {
    let copy = cluster.disk(node).crash();
    let last = cluster.put(node, "forgotten").await;
    cluster.wait_for_revision(node, last).await;
    sleep(BROADCAST_DELAY).await;
    cluster.stop(node).await;
    for other in meanwhile {
        cluster.stop(*other).await;
        cluster.start(*other).await;
        // By then the restarted node has queried the running members.
        cluster.leader().await;
    }
    cluster.replace_disk(node, copy);
    cluster.start(node).await;
}

/// Waits until a node is fenced, and asserts that the cause is a rollback.
async fn assert_rollback_detected(cluster: &Cluster, node: u64) {
    let mut status = cluster.store(node).status();
    let fenced = timeout(Duration::from_secs(5), status.wait_for(|status| status.fault.is_some())).await;
    let fault = fenced.expect("the node was not fenced").unwrap().fault.clone();
    assert!(matches!(fault, Some(Fault::Outdated { .. })), "{fault:?}");
}

#[tokio::test(start_paused = true)]
async fn rolled_back_follower_is_fenced_and_cluster_continues() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, node) = (cluster.leader().await, cluster.follower().await);
    roll_back_disk(&mut cluster, node, &[]).await;
    assert_rollback_detected(&cluster, node).await;
    cluster.put(leader, "after").await;
    assert_eq!(cluster.store(leader).fault(), None);
}

#[tokio::test(start_paused = true)]
async fn distant_node_detects_rollback_before_measuring_latency() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    cluster.timing = Timing::QUICK;
    let node = cluster.follower().await;
    roll_back_disk(&mut cluster, node, &[]).await;
    cluster.set_round_trip(node, Duration::from_millis(300));
    sleep(BROADCAST_DELAY).await;
    assert!(matches!(cluster.store(node).fault(), Some(Fault::Outdated { .. })));
}

#[tokio::test(start_paused = true)]
async fn rolled_back_leader_is_fenced() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let node = cluster.leader().await;
    roll_back_disk(&mut cluster, node, &[]).await;
    assert_rollback_detected(&cluster, node).await;
    cluster.put(node % 3 + 1, "after").await;
}

#[tokio::test(start_paused = true)]
async fn ack_history_survives_rolling_restart_of_peers() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let node = cluster.follower().await;
    let others: Vec<u64> = (1..=3).filter(|other| *other != node).collect();
    roll_back_disk(&mut cluster, node, &others).await;
    assert_rollback_detected(&cluster, node).await;
}

#[tokio::test(start_paused = true)]
async fn learners_detect_rollback_of_sole_voter() {
    let mut cluster = Cluster::empty(StorageKind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    cluster.start(2).await;
    cluster.converge_voters(1).await;
    roll_back_disk(&mut cluster, 1, &[]).await;
    assert_rollback_detected(&cluster, 1).await;
}

#[tokio::test(start_paused = true)]
async fn intact_nodes_rejoin_in_any_order() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for round in 0..6 {
        let (first, second) = (round % 3 + 1, (round + 1 + round / 3) % 3 + 1);
        cluster.put(first, "a").await;
        cluster.stop(first).await;
        cluster.stop(second).await;
        cluster.start(first).await;
        cluster.leader().await;
        let last = cluster.put(first, "b").await;
        cluster.start(second).await;
        cluster.wait_for_revision(second, last).await;
    }
    assert_eq!([1, 2, 3].map(|node| cluster.store(node).fault()), [None, None, None]);
}
