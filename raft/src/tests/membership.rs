//! Membership tests: deleted and leaving nodes, leadership transfer and stalled pipes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{FutureExt as _, future::select_all};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::Txn,
};
use tokio::time::{Instant, sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::fixture::{Cluster, StorageKind, document, key, wait_until};
use crate::{
    DiskFault, ProposeError, Store,
    membership::{self, Policy, RegisteredNode, Step},
};

/// Executes the planner's steps until none remains. Returns the voters and the members.
async fn run_planner(cluster: &Cluster, nodes: &[(u64, bool)]) -> (Vec<u64>, Vec<u64>) {
    let node = |(node, may_vote): &(u64, bool)| {
        (NodeId::from(*node), RegisteredNode { may_vote: *may_vote, may_lead: true, zone: String::new() })
    };
    let registered: BTreeMap<_, _> = nodes.iter().map(node).collect();
    let policy = Policy { promote_after: Duration::ZERO, ..Policy::default() };
    wait_until("the planner has no more steps", || async {
        let store = cluster.store(cluster.leader().await);
        let view = store.view(registered.clone(), policy)?;
        // A new leader has no health data yet.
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
async fn deleted_dead_voter_is_removed_without_replacement() {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    cluster.leader().await;
    cluster.isolate(3);
    assert_eq!(run_planner(&cluster, &[(1, true), (2, true)]).await.1, [1, 2]);
    let leader = cluster.leader().await;
    let follower = 3 - leader;
    cluster.stop(follower).await;
    cluster.put(leader, "web").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_leader_hands_over_without_failed_writes() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (tasks, end) = (TaskTracker::new(), CancellationToken::new());
    let writing = tasks.spawn(writer(cluster.store(follower).clone(), 1_000_000, end.clone()));
    let nodes: Vec<_> = (1..=3).map(|node| (node, node != leader)).collect();
    let (voters, members) = run_planner(&cluster, &nodes).await;
    assert_eq!((voters.len(), members), (1, vec![1, 2, 3]));
    assert_ne!(voters, [leader]);
    let stay: Vec<_> = nodes.into_iter().filter(|(node, _)| *node != leader).collect();
    assert_eq!(run_planner(&cluster, &stay).await.1.len(), 2);
    cluster.put(voters[0], "web").await;
    end.cancel();
    writing.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn new_leader_completes_interrupted_voter_change() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    let view = |cluster: &Cluster| cluster.store(leader).view([].into(), Policy::default()).unwrap();
    for node in [4, 5] {
        cluster.start(node).await;
        let step = Step::AddLearner(NodeId::from(node));
        cluster.store(leader).step(&view(&cluster), step).await.unwrap();
    }
    let begun = view(&cluster);
    // The change cannot complete while the leader is isolated.
    cluster.isolate(leader);
    let mut status = cluster.store(leader).status();
    tokio::select! {
        ended = cluster.store(leader).step(&begun, Step::SetVoters((1..=5_u64).map(NodeId::from).collect())) => {
            panic!("{ended:?}");
        }
        changing = status.wait_for(|status| status.changing) => drop(changing.unwrap()),
    }
    cluster.heal();
    wait_until("all nodes have the joint configuration", || async {
        (1..=5).all(|node| cluster.store(node).status().borrow().changing).then_some(())
    })
    .await;
    cluster.isolate(leader);
    cluster.stop(leader).await;
    cluster.converge_voters(3).await;
    cluster.put(4, "web").await;
}

#[tokio::test(start_paused = true)]
async fn stopping_leader_completes_its_voter_change() {
    let mut cluster = Cluster::single_node(StorageKind::Memory, crate::LogLimits::default()).await;
    cluster.leader().await;
    let view = |cluster: &Cluster| cluster.store(1).view([].into(), Policy::default()).unwrap();
    for node in [2, 3] {
        cluster.start(node).await;
        cluster.store(1).step(&view(&cluster), Step::AddLearner(NodeId::from(node))).await.unwrap();
    }
    // Dropping the step abandons the change in the joint configuration, which needs node 1.
    let (begun, voters) = (view(&cluster), (1..=3_u64).map(NodeId::from).collect());
    assert!(cluster.store(1).step(&begun, Step::SetVoters(voters)).now_or_never().is_none());
    cluster.store(1).status().wait_for(|status| status.changing).await.unwrap();

    cluster.stop(1).await;

    cluster.leader().await;
    cluster.put(2, "web").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_sole_voter_promotes_the_other_node() {
    let mut cluster = Cluster::empty(StorageKind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    cluster.start(2).await;
    assert_eq!(run_planner(&cluster, &[(1, true), (2, true)]).await, (vec![1], vec![1, 2]));
    assert_eq!(run_planner(&cluster, &[(1, false), (2, true)]).await, (vec![2], vec![1, 2]));
    assert_eq!(run_planner(&cluster, &[(2, true)]).await, (vec![2], vec![2]));
    cluster.stop(1).await;
    cluster.put(2, "web").await;
}

#[tokio::test(start_paused = true)]
async fn stalled_pipe_is_reopened() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "before").await;
    cluster.switch.kill_pipes();
    // With one follower stopped, the other is needed for quorum.
    let other = (1..=3).find(|node| *node != leader).unwrap();
    cluster.stop(other).await;
    let revision = cluster.put(leader, "after").await;
    for node in (1..=3).filter(|node| *node != other) {
        cluster.wait_for_revision(node, revision).await;
    }
}

/// Writes keys in a loop until `stop` is cancelled or the store stops. Returns the longest write
/// latency.
async fn writer(store: Store, first: u128, stop: CancellationToken) -> Duration {
    let mut longest = Duration::ZERO;
    for number in first.. {
        if stop.is_cancelled() {
            break;
        }
        let began = Instant::now();
        let txn = Txn::new().put(key(&format!("w{}", number % 10)), document("x"));
        match store.propose(RequestId(number), txn).await {
            // A stopped store rejects new writes immediately. It has completed all earlier ones.
            Err(ProposeError::Stopped) if began.elapsed().is_zero() => break,
            written => written.unwrap(),
        };
        longest = longest.max(began.elapsed());
        sleep(Duration::from_millis(3)).await;
    }
    longest
}

/// Starts three voters whose syncs take a millisecond.
async fn three_nodes_with_sync_delay() -> Cluster {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for node in 1..=3 {
        cluster.memory(node).set_fault(DiskFault { delay: Duration::from_millis(1), ..DiskFault::default() });
    }
    cluster
}

/// Waits until the leader considers all peers healthy, and returns it. Until then it has no
/// transfer target.
async fn leader_with_healthy_peers(cluster: &Cluster) -> u64 {
    wait_until("the leader knows its peers are healthy", || async {
        let leader = cluster.leader().await;
        let view = cluster.store(leader).view([].into(), Policy::default())?;
        view.health.values().all(|health| health.healthy_for.is_some()).then_some(leader)
    })
    .await
}

/// Maximum write latency during a graceful leader shutdown: about six syncs of a millisecond, each
/// of which may wait for the previous one.
const MAX_HANDOVER_DELAY: Duration = Duration::from_millis(20);

#[tokio::test(start_paused = true)]
async fn graceful_leader_stop_delays_writes_only_by_sync_time() {
    let mut cluster = three_nodes_with_sync_delay().await;
    for round in 0..10_u128 {
        let leader = leader_with_healthy_peers(&cluster).await;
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
            assert!(longest <= MAX_HANDOVER_DELAY, "round {round}, node {node}: a write took {longest:?}");
        }
        cluster.start(leader).await;
    }
}

/// Stops the leader of a cluster of `nodes` nodes gracefully. Returns the time until another node
/// reports that it leads.
async fn handover_time(cluster: &mut Cluster, leader: u64, nodes: u64) -> Duration {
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
async fn transfer_target_leads_once_quorum_confirms() {
    let mut cluster = three_nodes_with_sync_delay().await;
    let leader = leader_with_healthy_peers(&cluster).await;
    let took = handover_time(&mut cluster, leader, 3).await;
    assert!(took <= MAX_HANDOVER_DELAY, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn stopping_leader_transfers_to_reachable_voter() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for node in [4, 5] {
        cluster.start(node).await;
    }
    cluster.converge_voters(5).await;
    let leader = leader_with_healthy_peers(&cluster).await;
    let view = cluster.store(leader).view([].into(), Policy::default()).unwrap();
    cluster.isolate(u64::try_from(membership::best_successor(&view).unwrap().0).unwrap());
    let took = handover_time(&mut cluster, leader, 5).await;
    assert!(took <= MAX_HANDOVER_DELAY, "{took:?}");
}
