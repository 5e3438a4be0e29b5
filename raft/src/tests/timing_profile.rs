//! Links and disks that are slow, or become so: elections follow, and nobody starts anything anew.

use std::time::Duration;

use quorate_proto::kv::{query::Read, txn::Txn};
use tokio::time::{Instant, sleep};

use super::fixture::{Cluster, Kind, document, key, until};
use crate::{Timing, Trouble};

/// Three stores as daemons open them, of which the first has founded the cluster.
async fn founded() -> Cluster {
    let mut cluster = Cluster::empty(Kind::Memory);
    cluster.timing = Timing::QUICK;
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.store(1).initialize().await.unwrap();
    cluster
}

/// Three voters beside each other.
async fn near() -> Cluster {
    let cluster = founded().await;
    cluster.settle(3).await;
    cluster
}

fn move_apart(cluster: &Cluster, round_trip_millis: u64) {
    (1..=3).for_each(|node| cluster.move_away(node, Duration::from_millis(round_trip_millis)));
}

fn slow_down(cluster: &Cluster, node: u64, sync_millis: u64) {
    cluster.memory(node).set_trouble(Trouble { delay: Duration::from_millis(sync_millis), ..Trouble::default() });
}

fn timings(cluster: &Cluster) -> [Timing; 3] {
    [1, 2, 3].map(|node| cluster.store(node).timing())
}

fn terms(cluster: &Cluster) -> [u64; 3] {
    [1, 2, 3].map(|node| cluster.store(node).status().borrow().term)
}

/// Waits until a node takes a write and answers a read.
async fn serves(cluster: &Cluster, node: u64) {
    until("it writes and reads", || async {
        cluster.propose(node, Txn::new().put(key("web"), document("web"))).await.ok()?;
        cluster.store(node).read(Read::Linearizable).await.ok()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_join_from_farther_away_than_a_heartbeat_reaches_come_to_vote() {
    for round_trip_millis in [100, 250, 700] {
        let cluster = founded().await;
        move_apart(&cluster, round_trip_millis);
        cluster.settle(3).await;
        serves(&cluster, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_whose_links_become_slow_goes_on_and_is_quick_again_when_they_are() {
    let cluster = near().await;
    assert_eq!(timings(&cluster), [Timing::QUICK; 3]);
    move_apart(&cluster, 300);
    serves(&cluster, 2).await;
    until("all are slow", || async { (timings(&cluster) == [Timing::EDGE; 3]).then_some(()) }).await;

    let lost = cluster.leader().await;
    cluster.cut(lost);
    serves(&cluster, lost % 3 + 1).await;
    cluster.heal();
    serves(&cluster, lost).await;

    let before = terms(&cluster);
    move_apart(&cluster, 2);
    sleep(Duration::from_secs(6 * 60)).await;
    assert_eq!(timings(&cluster), [Timing::QUICK; 3]);
    assert_eq!(terms(&cluster), before, "somebody stood for election on the way");
    let (lost, began) = (cluster.leader().await, Instant::now());
    cluster.cut(lost);
    serves(&cluster, lost % 3 + 1).await;
    assert!(began.elapsed() < Timing::CAREFUL.election_max, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn nodes_whose_disks_take_longer_than_a_quick_election_elect_a_leader_after_all_were_off() {
    let mut cluster = near().await;
    for node in 1..=3 {
        cluster.stop(node).await;
        slow_down(&cluster, node, 600);
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    serves(&cluster, 1).await;
    assert_eq!(cluster.store(cluster.leader().await).timing(), Timing::EDGE);

    sleep(Duration::from_secs(600)).await;
    let before = terms(&cluster);
    cluster.put(1, "after a quiet while").await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(terms(&cluster), before, "what the disks take was forgotten");
}

#[tokio::test(start_paused = true)]
async fn one_slow_disk_slows_nobody_down_until_it_is_needed_and_then_the_leader_stays() {
    let cluster = near().await;
    let leader = cluster.leader().await;
    let (slow, quick) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    slow_down(&cluster, slow, 400);
    for _ in 0..30 {
        cluster.put(leader, "web").await;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(timings(&cluster), [Timing::QUICK; 3]);

    let before = terms(&cluster);
    cluster.cut(quick);
    until("both are slow", || async {
        [leader, slow].iter().all(|node| cluster.store(*node).timing() == Timing::EDGE).then_some(())
    })
    .await;
    for _ in 0..30 {
        cluster.put(leader, "web").await;
        assert!(cluster.store(leader).status().borrow().leading);
    }
    assert_eq!(terms(&cluster), before);
}
