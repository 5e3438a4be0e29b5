//! History check tests: nodes that boot older copies of their disks never mix two histories.

use std::{collections::BTreeMap, env, time::Duration};

use quorate_proto::{
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Txn},
    random::Random as _,
    testing::SeededRandom,
};
use tokio::time::{sleep, timeout};

use super::fixture::{Cluster, StorageKind, document, key, wait_until};
use crate::MemoryEngine;

const NODES: [u64; 3] = [1, 2, 3];

/// Longer than elections, and than a node waits for its peers at its start.
const SETTLE_TIME: Duration = Duration::from_secs(8);

async fn cluster() -> Cluster {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for node in NODES {
        cluster.store(node).enable_new_state();
    }
    let last = cluster.put(1, "shared").await;
    for node in NODES {
        cluster.wait_for_revision(node, last).await;
    }
    cluster
}

/// Starts a node with random numbers that no earlier start has had.
async fn start(cluster: &mut Cluster, node: u64) {
    cluster.seed += 10;
    cluster.start(node).await;
}

/// Stops all nodes, and returns copies of their disks.
async fn power_off(cluster: &mut Cluster) -> [MemoryEngine; 3] {
    for node in NODES {
        cluster.stop(node).await;
    }
    NODES.map(|node| cluster.disk(node).crash())
}

/// Returns a cluster whose nodes 1 and 2 have lost `before` writes, which node 3 has, and have taken `after` others.
async fn forked(before: usize, after: usize) -> Cluster {
    let mut cluster = cluster().await;
    let [first, second, _] = power_off(&mut cluster).await;
    for node in NODES {
        start(&mut cluster, node).await;
    }
    for number in 0..before {
        let last = cluster.put(cluster.leader().await, &format!("before-{number}")).await;
        cluster.wait_for_revision(3, last).await;
    }
    power_off(&mut cluster).await;
    for (node, copy) in [(1, first), (2, second)] {
        cluster.replace_disk(node, copy);
        start(&mut cluster, node).await;
    }
    for number in 0..after {
        cluster.put(cluster.leader().await, &format!("after-{number}")).await;
    }
    start(&mut cluster, 3).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn reverted_quorum_and_intact_node_keep_and_report_their_histories() {
    for (before, after) in [(20, 3), (3, 20), (5, 5)] {
        let cluster = forked(before, after).await;
        for node in NODES {
            wait_until("the fork is reported", || async { cluster.store(node).forks().pop() }).await;
        }
        // The reverted side goes on, for longer than the hash check takes.
        cluster.put(cluster.leader().await, "after-last").await;
        sleep(Duration::from_secs(30)).await;

        let count = |node, prefix| cluster.names(node).iter().filter(|name| name.starts_with(prefix)).count();
        let counts = NODES.map(|node| (count(node, "before"), count(node, "after")));
        assert_eq!(counts, [(0, after + 1), (0, after + 1), (before, 0)]);
        assert_eq!(NODES.map(|node| cluster.store(node).fault()), [None, None, None]);
        assert!(cluster.store(3).read(ReadConsistency::Linearizable).await.is_err());
        assert_eq!(cluster.store(3).forks().len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_serves_no_request_of_a_member_with_another_history() {
    use crate::transport::rpc::{self, RpcRejection, RpcRequest, RpcResponse};
    let cluster = forked(20, 3).await;
    sleep(SETTLE_TIME).await;
    let request = rpc::encode(&RpcRequest::ReadIndex).unwrap();
    let response = cluster.store(cluster.leader().await).handle_rpc(NodeId::from(3_u64), request).await;
    assert!(matches!(rpc::decode(&response), Ok(RpcResponse::Rejected(RpcRejection::Stopped))));
}

#[tokio::test(start_paused = true)]
async fn copies_that_took_no_write_catch_up_by_themselves() {
    let cluster = forked(5, 0).await;
    sleep(SETTLE_TIME).await;
    let last = cluster.put(cluster.leader().await, "later").await;
    for node in NODES {
        cluster.wait_for_revision(node, last).await;
        assert_eq!((cluster.names(node).len(), cluster.store(node).forks()), (7, Vec::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn store_writes_no_announcement_until_it_is_enabled() {
    let cluster = Cluster::single_node(StorageKind::Memory, crate::LogLimits::default()).await;
    let entries_of_put = async |name| {
        let before = cluster.store(1).last_durable_index();
        cluster.put(1, name).await;
        cluster.store(1).last_durable_index() - before
    };
    assert_eq!(entries_of_put("a").await, 1);
    cluster.store(1).enable_new_state();
    assert_eq!([entries_of_put("b").await, entries_of_put("c").await], [2, 1]);
}

/// Returns a node's keys in the order of their writes, unless it is fenced.
fn writes_of(cluster: &Cluster, node: u64) -> Option<Vec<String>> {
    let (_, mut rows) = cluster.store(node).rows("/").ok()?;
    rows.sort_by_key(|(_, row)| row.created);
    Some(rows.into_iter().map(|(key, _)| key.name().to_owned()).collect())
}

/// Reverts any set of nodes to any of their earlier disks, between writes, restarts and partitions.
async fn revert_at_random(seed: u64) {
    let random = SeededRandom::new(seed);
    let below = |limit: usize| usize::try_from(random.number() % limit as u64).unwrap();
    let mut cluster = cluster().await;
    cluster.seed = seed << 16;
    // Older history is not judged, so every copy must have the first announcement.
    sleep(SETTLE_TIME).await;
    let mut copies = NODES.map(|node| vec![cluster.disk(node).crash()]);
    // The history that each write ended when a node first had it, and what each node was last seen with.
    let mut real: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut seen: BTreeMap<u64, Vec<String>> = BTreeMap::new();

    for step in 0..14 {
        let chosen: Vec<u64> = NODES.into_iter().filter(|_| below(2) == 0).collect();
        match below(6) {
            0 => NODES.iter().zip(&mut copies).for_each(|(node, copies)| copies.push(cluster.disk(*node).crash())),
            1 | 2 => {
                let is_power_cut = below(2) == 0;
                let stopped: Vec<u64> =
                    NODES.into_iter().filter(|node| is_power_cut || chosen.contains(node)).collect();
                for node in &stopped {
                    cluster.stop(*node).await;
                }
                for (node, copies) in NODES.iter().zip(&copies).filter(|(node, _)| chosen.contains(node)) {
                    cluster.replace_disk(*node, copies[below(copies.len())].crash());
                    seen.remove(node);
                }
                if below(2) == 0 {
                    NODES.into_iter().filter(|node| !chosen.contains(node)).for_each(|node| cluster.isolate(node));
                }
                for node in stopped {
                    start(&mut cluster, node).await;
                }
                sleep(SETTLE_TIME).await;
            }
            3 => cluster.heal(),
            _ => {}
        }
        for number in 0..below(4) {
            let put = Txn::new().put(key(&format!("{step}-{number}")), document("x"));
            // A write may fail, or have an unknown outcome.
            drop(timeout(Duration::from_secs(1), cluster.propose(NODES[below(3)], put)).await);
        }
        for node in NODES {
            let Some(writes) = writes_of(&cluster, node) else { continue };
            let before = seen.insert(node, writes.clone()).unwrap_or_default();
            assert!(writes.starts_with(&before), "seed {seed}: node {node} gave up {before:?} for {writes:?}");
            for (position, name) in writes.iter().enumerate() {
                let history = real.entry(name.clone()).or_insert_with(|| writes[..position].to_vec());
                assert_eq!(*history, writes[..position], "seed {seed}: node {node} has {name} in another history");
            }
        }
    }

    cluster.heal();
    sleep(SETTLE_TIME * 2).await;
    let states: Vec<_> = NODES.into_iter().filter_map(|node| Some((node, writes_of(&cluster, node)?))).collect();
    let has_problem = states.len() < NODES.len() || NODES.iter().any(|node| !cluster.store(*node).forks().is_empty());
    let are_equal = states.iter().all(|(_, writes)| *writes == states[0].1);
    assert!(are_equal || has_problem, "seed {seed}: the nodes differ without a problem: {states:?}");
    for (node, _) in &states {
        for fork in cluster.store(*node).forks() {
            assert!([fork.reverted.node, fork.original.node].contains(&NodeId::from(*node)), "seed {seed}");
        }
    }
    for node in NODES {
        cluster.stop(node).await;
    }
}

/// `REVERT_SEEDS` sets the number of seeds, and `REVERT_FIRST_SEED` the first.
#[test]
fn every_state_is_a_prefix_of_one_real_history() {
    let seeds: u64 = env::var("REVERT_SEEDS").map_or(40, |count| count.parse().unwrap());
    let first: u64 = env::var("REVERT_FIRST_SEED").map_or(1, |seed| seed.parse().unwrap());
    for seed in first..first + seeds {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let run = async { timeout(Duration::from_hours(1), revert_at_random(seed)).await };
        assert!(runtime.block_on(run).is_ok(), "seed {seed} hangs");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_whose_directory_was_deleted_acknowledges_nothing() {
    let cluster = Cluster::single_node(StorageKind::Disk, crate::LogLimits::default()).await;
    cluster.put(1, "kept").await;
    std::fs::remove_dir_all(cluster.path(1)).unwrap();
    assert!(cluster.propose(1, Txn::new().put(key("lost"), document("x"))).await.is_err());
    assert!(cluster.store(1).fault().is_some_and(|fault| fault.is_data_loss()));
}
