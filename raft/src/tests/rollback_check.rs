//! Older copies of a store that are put back: whoever runs on one is told so by the others, before it promises anything again.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::fixture::{Cluster, Kind};
use crate::{Fault, Timing};

/// Longer than it takes the leader to tell the others what it has.
const TOLD: Duration = Duration::from_secs(1);

/// Writes something, and then ends a node and starts it again on what its disk had before.
async fn put_back(cluster: &mut Cluster, node: u64, meanwhile: &[u64]) {
    let copy = cluster.disk(node).crash();
    let last = cluster.put(node, "forgotten").await;
    cluster.reaches(node, last).await;
    sleep(TOLD).await;
    cluster.stop(node).await;
    for other in meanwhile {
        cluster.stop(*other).await;
        cluster.start(*other).await;
        // By then it has asked whoever is there.
        cluster.leader().await;
    }
    cluster.put_back(node, copy);
    cluster.start(node).await;
}

/// Waits until a node takes no part any more, and checks that it says why.
async fn is_told(cluster: &Cluster, node: u64) {
    let mut status = cluster.store(node).status();
    let fenced = timeout(Duration::from_secs(5), status.wait_for(|status| status.fault.is_some())).await;
    let fault = fenced.expect("it takes part").unwrap().fault.clone();
    assert!(matches!(fault, Some(Fault::Outdated { .. })), "{fault:?}");
}

#[tokio::test(start_paused = true)]
async fn a_follower_on_an_older_copy_takes_no_part_and_the_others_go_on() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, node) = (cluster.leader().await, cluster.follower().await);
    put_back(&mut cluster, node, &[]).await;
    is_told(&cluster, node).await;
    cluster.put(leader, "after").await;
    assert_eq!(cluster.store(leader).fault(), None);
}

#[tokio::test(start_paused = true)]
async fn one_that_is_far_away_learns_it_before_it_has_measured_how_far() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    cluster.timing = Timing::QUICK;
    let node = cluster.follower().await;
    put_back(&mut cluster, node, &[]).await;
    cluster.move_away(node, Duration::from_millis(300));
    sleep(TOLD).await;
    assert!(matches!(cluster.store(node).fault(), Some(Fault::Outdated { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_leader_on_an_older_copy_takes_no_part() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    let node = cluster.leader().await;
    put_back(&mut cluster, node, &[]).await;
    is_told(&cluster, node).await;
    cluster.put(node % 3 + 1, "after").await;
}

#[tokio::test(start_paused = true)]
async fn what_a_node_promised_is_remembered_though_every_other_was_started_anew_one_after_the_other() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    let node = cluster.follower().await;
    let others: Vec<u64> = (1..=3).filter(|other| *other != node).collect();
    put_back(&mut cluster, node, &others).await;
    is_told(&cluster, node).await;
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_is_told_by_those_who_learn_from_it() {
    let mut cluster = Cluster::empty(Kind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    cluster.start(2).await;
    cluster.settle(1).await;
    put_back(&mut cluster, 1, &[]).await;
    is_told(&cluster, 1).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_all_they_promised_take_part_again_in_whatever_order_they_come() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    for round in 0..6 {
        let (first, second) = (round % 3 + 1, (round + 1 + round / 3) % 3 + 1);
        cluster.put(first, "a").await;
        cluster.stop(first).await;
        cluster.stop(second).await;
        cluster.start(first).await;
        cluster.leader().await;
        let last = cluster.put(first, "b").await;
        cluster.start(second).await;
        cluster.reaches(second, last).await;
    }
    assert_eq!([1, 2, 3].map(|node| cluster.store(node).fault()), [None, None, None]);
}
