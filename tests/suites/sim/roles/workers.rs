//! Workers: their pods, their filtered view, failover between members, and the local copy.

use std::{collections::BTreeSet, time::Duration};

use quorate_objects::{
    kinds::{NODES, PODS},
    node_role::NodeRole,
};
use quorate_routing::endpoints;
use quorate_tests::sim::Sim;
use rand::{RngExt as _, rngs::StdRng};
use serde_json::{Value, json};

use super::{
    TIMEOUT, for_each_seed, join_workers, names_with_role, read_secret, ready_pods, secret, secret_consumer,
    secret_value, wait_until_replaced, worker_deployment,
};

const REPLICAS: usize = 6;

/// Time for which a failover is observed: three times the grace period of a worker.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(120);

/// Starts three members and three workers, and runs `web` on the workers.
async fn start_web(sim: &mut Sim) {
    sim.bootstrap(3).await;
    join_workers(sim, 3).await;
    sim.apply(worker_deployment("web", REPLICAS)).await.unwrap();
    sim.converge(TIMEOUT).await;
}

#[test]
fn pods_run_on_workers_outside_the_raft_group() {
    for_each_seed(async |sim, _| {
        start_web(sim).await;
        let nodes: BTreeSet<_> = ready_pods(sim, "web").into_values().collect();
        assert_eq!(Vec::from_iter(nodes), ["w1", "w2", "w3"]);
        assert_eq!(sim.host(&sim.leader().unwrap()).store().status().borrow().members.len(), 3);
    });
}

#[test]
fn worker_never_holds_the_secret_of_another_node() {
    for_each_seed(async |sim, _| {
        sim.bootstrap_with_keys(3).await;
        join_workers(sim, 2).await;
        let nodes = ["w1", "w2", "n1"];
        for (number, node) in nodes.into_iter().enumerate() {
            let name = format!("of-{node}");
            sim.apply(secret(&name, &secret_value(number))).await.unwrap();
            sim.apply(secret_consumer(node, &name)).await.unwrap();
        }
        // A Service puts the pod into the view of every worker.
        sim.apply(service("on-w1")).await.unwrap();
        sim.converge(TIMEOUT).await;
        // After a restart, a worker subscribes with the digests of its local copy.
        sim.restart("w2").await;
        sim.converge(TIMEOUT).await;
        for worker in ["w1", "w2"] {
            for (number, node) in nodes.into_iter().enumerate() {
                let (host, value) = (sim.host(worker), secret_value(number));
                assert_eq!(host.has_ever_stored(&value), node == worker, "{worker} and the Secret of {node}");
                assert_eq!(read_secret(&host.snapshot(), &format!("of-{node}")), (node == worker).then_some(value));
            }
        }
        sim.apply(secret("of-w1", &secret_value(9))).await.unwrap();
        sim.wait_until("w1 has stored the new value", |sim| sim.host("w1").has_ever_stored(&secret_value(9))).await;
        sim.settle().await;
        assert!(!sim.host("w2").has_ever_stored(&secret_value(9)));
    });
}

fn service(app: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": app, "namespace": "default"},
        "spec": {"selector": {"app": app}, "ports": [{"port": 80}]},
    })
}

/// Returns the `Ready` condition of each worker. Its transition time reveals even a brief change.
fn ready_conditions(sim: &Sim) -> Vec<[Value; 2]> {
    let snapshot = sim.snapshot();
    let condition = |name: &String| {
        let ready = snapshot.find(&NODES, None, name).unwrap().object.condition("Ready").unwrap();
        ["status", "lastTransitionTime"].map(|field| ready[field].clone())
    };
    names_with_role(sim, NodeRole::Worker).iter().map(condition).collect()
}

/// Kills a member at a random point of the heartbeat interval, and checks that no worker is affected.
async fn check_member_loss(sim: &mut Sim, random: &mut StdRng, select: fn(&Sim) -> Option<String>) {
    start_web(sim).await;
    sim.advance(Duration::from_millis(random.random_range(0..10_000))).await;
    let (conditions, pods, member) = (ready_conditions(sim), ready_pods(sim, "web"), select(sim).unwrap());
    sim.kill(&member).await;
    for _ in 0..OBSERVATION_PERIOD.as_secs() {
        sim.advance(Duration::from_secs(1)).await;
        assert_eq!(ready_conditions(sim), conditions, "a worker's readiness changed after {member} was killed");
        assert_eq!(ready_pods(sim, "web"), pods, "the pods changed after {member} was killed");
    }
    for worker in names_with_role(sim, NodeRole::Worker) {
        assert!(sim.upstream(&worker).is_some_and(|upstream| upstream != member), "{worker} has no member");
    }
    sim.apply(worker_deployment("late", 3)).await.unwrap();
    sim.converge(TIMEOUT).await;
}

#[test]
fn leader_loss_affects_no_worker_or_pod() {
    for_each_seed(async |sim, random| check_member_loss(sim, random, Sim::leader).await);
}

#[test]
fn loss_of_a_workers_member_affects_no_worker_or_pod() {
    for_each_seed(async |sim, random| check_member_loss(sim, random, |sim| sim.upstream("w1")).await);
}

#[test]
fn pods_of_a_dead_worker_are_replaced() {
    for_each_seed(async |sim, _| {
        start_web(sim).await;
        let lost = sim.host("w1").running_pods();
        assert!(!lost.is_empty());
        sim.kill("w1").await;
        wait_until_replaced(sim, "web", REPLICAS, "w1").await;
        // A node that returns within five minutes keeps its pods.
        sim.advance(Duration::from_secs(360)).await;
        sim.start("w1").await;
        sim.converge(TIMEOUT).await;
        assert!(sim.host("w1").running_pods().is_disjoint(&lost), "w1 still runs pods from its local copy");
    });
}

#[test]
fn worker_boots_alone_with_secret_and_token_volumes() {
    for_each_seed(async |sim, _| {
        sim.bootstrap_with_keys(3).await;
        join_workers(sim, 1).await;
        sim.apply(secret("password", &secret_value(0))).await.unwrap();
        sim.apply(secret_consumer("w1", "password")).await.unwrap();
        sim.converge(TIMEOUT).await;
        let pods = sim.host("w1").running_pods();
        assert_eq!(pods.len(), 1);
        for name in sim.host_names() {
            sim.kill(&name).await;
        }
        assert!(sim.host("w1").running_pods().is_empty());
        sim.start("w1").await;
        sim.wait_until("the worker runs its pod without a member", |sim| sim.host("w1").running_pods() == pods).await;
        for name in names_with_role(sim, NodeRole::Member) {
            sim.start(&name).await;
        }
        sim.converge(TIMEOUT).await;
        assert_eq!(sim.host("w1").running_pods(), pods, "the pod must survive the return of the members");
    });
}

#[test]
fn rolling_update_across_workers_keeps_pods_ready() {
    for_each_seed(async |sim, _| {
        start_web(sim).await;
        sim.apply(service("web")).await.unwrap();
        sim.settle().await;
        // `maxUnavailable` is 25%, rounded down.
        sim.require_min_ready("web", REPLICAS - REPLICAS / 4);
        let mut update = worker_deployment("web", REPLICAS);
        update["spec"]["template"]["spec"]["containers"][0]["image"] = "app:2".into();
        sim.apply(update).await.unwrap();
        sim.converge(TIMEOUT).await;
        for pod in sim.snapshot().list(&PODS) {
            assert_eq!(pod.object.items(&["spec", "containers"])[0]["image"], "app:2");
        }
        let ready_endpoints = |node: &str| {
            let mut addresses = BTreeSet::new();
            for service in endpoints::derive(&sim.host(node).overlay_snapshot()) {
                addresses.extend(service.pods.iter().filter(|pod| pod.ready).map(|pod| pod.address));
            }
            addresses
        };
        assert_eq!(ready_endpoints("n1").len(), REPLICAS);
        for worker in names_with_role(sim, NodeRole::Worker) {
            assert_eq!(ready_endpoints(&worker), ready_endpoints("n1"), "the endpoints on {worker}");
        }
    });
}
