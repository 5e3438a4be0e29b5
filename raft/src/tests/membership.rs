//! Who belongs to the group: nodes that are deleted, that leave, and pipes that go dead.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::select_all;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::Txn,
};
use tokio::time::{Instant, sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::fixture::{Cluster, Kind, document, key, until};
use crate::{
    ProposeError, Store, Trouble,
    membership::{self, Policy, Registered, Step},
};

/// Takes the planner's steps until it has none; who then votes, and who is a member.
async fn planned(cluster: &Cluster, nodes: &[(u64, bool)]) -> (Vec<u64>, Vec<u64>) {
    let node =
        |(node, may_vote): &(u64, bool)| (NodeId::from(*node), Registered { may_vote: *may_vote, zone: String::new() });
    let registered: BTreeMap<_, _> = nodes.iter().map(node).collect();
    let policy = Policy { stable: Duration::ZERO, ..Policy::default() };
    until("nothing is left to plan", || async {
        let store = cluster.store(cluster.leader().await);
        let view = store.view(registered.clone(), policy)?;
        // A new leader has not heard anybody yet.
        let members: BTreeSet<_> = view.voters.iter().flatten().chain(&view.learners).collect();
        if members.iter().any(|node| {
            registered.contains_key(node) && **node != view.leader && view.health[node].healthy_for.is_none()
        }) {
            return None;
        }
        if let Some((step, _)) = membership::plan(&view).step {
            drop(store.step(&view, step).await);
            return None;
        }
        let number = |node: &NodeId| u64::try_from(node.0).unwrap();
        let voters = view.voters.iter().flatten().map(number).collect();
        Some((voters, members.into_iter().map(number).collect()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_voter_that_was_deleted_leaves_the_group_though_there_is_nobody_to_take_its_place() {
    let mut cluster = Cluster::of_three(Kind::Disk).await;
    cluster.leader().await;
    cluster.cut(3);
    assert_eq!(planned(&cluster, &[(1, true), (2, true)]).await.1, [1, 2]);
    let leader = cluster.leader().await;
    let follower = 3 - leader;
    cluster.stop(follower).await;
    cluster.put(leader, "web").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_leaves_hands_over_and_is_gone_without_a_write_being_refused() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (tasks, end) = (TaskTracker::new(), CancellationToken::new());
    let writing = tasks.spawn(writer(cluster.store(follower).clone(), 1_000_000, end.clone()));
    let nodes: Vec<_> = (1..=3).map(|node| (node, node != leader)).collect();
    let (voters, members) = planned(&cluster, &nodes).await;
    assert_eq!((voters.len(), members), (1, vec![1, 2, 3]));
    assert_ne!(voters, [leader]);
    let stay: Vec<_> = nodes.into_iter().filter(|(node, _)| *node != leader).collect();
    assert_eq!(planned(&cluster, &stay).await.1.len(), 2);
    cluster.put(voters[0], "web").await;
    end.cancel();
    writing.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_voters_that_broke_off_with_its_leader_is_ended_by_the_next_one() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    let leader = cluster.leader().await;
    let view = |cluster: &Cluster| cluster.store(leader).view([].into(), Policy::default()).unwrap();
    for node in [4, 5] {
        cluster.start(node).await;
        let step = Step::AddLearner(NodeId::from(node));
        cluster.store(leader).step(&view(&cluster), step).await.unwrap();
    }
    let begun = view(&cluster);
    // While nobody else hears of it, it cannot come to its end.
    cluster.cut(leader);
    let mut status = cluster.store(leader).status();
    tokio::select! {
        ended = cluster.store(leader).step(&begun, Step::SetVoters((1..=5_u64).map(NodeId::from).collect())) => {
            panic!("{ended:?}");
        }
        changing = status.wait_for(|status| status.changing) => drop(changing.unwrap()),
    }
    cluster.heal();
    until("all have heard that it was begun", || async {
        (1..=5).all(|node| cluster.store(node).status().borrow().changing).then_some(())
    })
    .await;
    cluster.stop(leader).await;
    cluster.settle(3).await;
    cluster.put(4, "web").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_voter_that_leaves_makes_the_other_node_the_voter() {
    let mut cluster = Cluster::empty(Kind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    cluster.start(2).await;
    assert_eq!(planned(&cluster, &[(1, true), (2, true)]).await, (vec![1], vec![1, 2]));
    assert_eq!(planned(&cluster, &[(1, false), (2, true)]).await, (vec![2], vec![1, 2]));
    assert_eq!(planned(&cluster, &[(2, true)]).await, (vec![2], vec![2]));
    cluster.stop(1).await;
    cluster.put(2, "web").await;
}

#[tokio::test(start_paused = true)]
async fn a_pipe_that_takes_everything_and_acknowledges_nothing_is_opened_anew() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "before").await;
    cluster.switch.kill_pipes();
    // Both followers are needed then.
    let other = (1..=3).find(|node| *node != leader).unwrap();
    cluster.stop(other).await;
    let revision = cluster.put(leader, "after").await;
    for node in (1..=3).filter(|node| *node != other) {
        cluster.reaches(node, revision).await;
    }
}

/// Writes one key after another through a store until it is told to stop, or the store has; the longest that a write took.
async fn writer(store: Store, first: u128, stop: CancellationToken) -> Duration {
    let mut longest = Duration::ZERO;
    for number in first.. {
        if stop.is_cancelled() {
            break;
        }
        let began = Instant::now();
        let txn = Txn::new().put(key(&format!("w{}", number % 10)), document("x"));
        match store.propose(RequestId(number), txn).await {
            // It is asked no more; whatever it was asked before, it answered.
            Err(ProposeError::Stopped) if began.elapsed().is_zero() => break,
            written => written.unwrap(),
        };
        longest = longest.max(began.elapsed());
        sleep(Duration::from_millis(3)).await;
    }
    longest
}

/// Three voters on disks on which a sync takes a millisecond.
async fn of_three_on_disks() -> Cluster {
    let cluster = Cluster::of_three(Kind::Memory).await;
    for node in 1..=3 {
        cluster.memory(node).set_trouble(Trouble { delay: Duration::from_millis(1), ..Trouble::default() });
    }
    cluster
}

/// The leader, once it has heard all others: before, it has nobody to hand over to.
async fn able_to_hand_over(cluster: &Cluster) -> u64 {
    until("the leader knows its peers are healthy", || async {
        let leader = cluster.leader().await;
        let view = cluster.store(leader).view([].into(), Policy::default())?;
        view.health.values().all(|health| health.healthy_for.is_some()).then_some(leader)
    })
    .await
}

/// Some six syncs of a millisecond, each of which may have to wait for the one before; nobody waits for longer when the leader is stopped.
const SOON: Duration = Duration::from_millis(20);

#[tokio::test(start_paused = true)]
async fn a_planned_stop_of_the_leader_holds_up_no_write_for_longer_than_disks_take() {
    let mut cluster = of_three_on_disks().await;
    for round in 0..10_u128 {
        let leader = able_to_hand_over(&cluster).await;
        let (tasks, end) = (TaskTracker::new(), CancellationToken::new());
        let write = |node: u64| {
            let first = 1_000_000 * (4 * round + u128::from(node));
            (node, tasks.spawn(writer(cluster.store(node).clone(), first, end.clone())))
        };
        let writing = [1, 2, 3].map(write);
        sleep(Duration::from_millis(50)).await;
        cluster.stop(leader).await;
        sleep(Duration::from_millis(500)).await;
        end.cancel();
        for (node, writing) in writing {
            let longest = writing.await.unwrap();
            assert!(longest <= SOON, "round {round}, node {node}: a write took {longest:?}");
        }
        cluster.start(leader).await;
    }
}

/// Stops the leader of so many nodes in order; after how long another one says that it leads.
async fn succeeded_after(cluster: &mut Cluster, leader: u64, nodes: u64) -> Duration {
    let others = (1..=nodes).filter(|node| *node != leader).map(|node| {
        let mut status = cluster.store(node).status();
        Box::pin(async move { drop(status.wait_for(|status| status.leading).await.unwrap()) })
    });
    let (next, began) = (select_all(others), Instant::now());
    let ((), took) = tokio::join!(cluster.stop(leader), async {
        next.await;
        began.elapsed()
    });
    took
}

#[tokio::test(start_paused = true)]
async fn who_takes_over_leads_as_soon_as_a_majority_has_confirmed_it() {
    let mut cluster = of_three_on_disks().await;
    let leader = able_to_hand_over(&cluster).await;
    let took = succeeded_after(&mut cluster, leader, 3).await;
    assert!(took <= SOON, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_stops_hands_over_to_a_voter_that_is_still_there() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    for node in [4, 5] {
        cluster.start(node).await;
    }
    cluster.settle(5).await;
    let leader = able_to_hand_over(&cluster).await;
    let view = cluster.store(leader).view([].into(), Policy::default()).unwrap();
    cluster.cut(u64::try_from(membership::heir(&view).unwrap().0).unwrap());
    let took = succeeded_after(&mut cluster, leader, 5).await;
    assert!(took <= SOON, "{took:?}");
}
