//! Tests of the rebalancing plan and controller.

use proptest::prelude::*;
use quorate_objects::kinds::{NODES, PODS};
use quorate_storage::persistent_volume;
use serde_json::{Value, json};

use super::*;
use crate::testing::{Cluster, claim, deployment, job, node, pod, replicaset};

/// Returns a ReplicaSet whose pods have the label `app=NAME`.
fn set(name: &str, replicas: u64) -> Value {
    let mut set = replicaset(name, replicas);
    set["spec"]["selector"]["matchLabels"]["app"] = name.into();
    set["spec"]["template"]["metadata"]["labels"]["app"] = name.into();
    set
}

/// Runs `objects` on `nodes` nodes, then adds an empty node.
fn with_new_node(nodes: usize, objects: impl IntoIterator<Item = Value>) -> Cluster {
    let mut cluster = Cluster::with_nodes(nodes);
    for object in objects {
        cluster.apply(object);
    }
    cluster.run();
    cluster.apply(node(&format!("n{}", nodes + 1)));
    cluster
}

fn enable(cluster: &mut Cluster) {
    let metadata = json!({"name": SETTING_NAMESPACE, "annotations": {AUTO_REBALANCE: "true"}});
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
}

/// Advances the clock and the heartbeats without running the steps in between.
fn skip(cluster: &mut Cluster, time: Duration) {
    cluster.now = cluster.now + time;
    cluster.last_heartbeat.clear();
    cluster.advance(1);
}

/// Runs the controller until it evicts nothing, and returns the number of evictions.
fn rebalance(cluster: &mut Cluster) -> usize {
    enable(cluster);
    let mut evictions = 0;
    loop {
        skip(cluster, MIN_POD_AGE);
        let decision = reconcile(&cluster.objects, &cluster.context());
        if decision.operations.is_empty() {
            return evictions;
        }
        evictions += decision.operations.len() - cluster.execute(&decision);
        assert!(evictions < 200, "rebalancing must converge: {:?}", cluster.show());
        cluster.run();
    }
}

fn pods_per_node(cluster: &Cluster, prefix: &str) -> Vec<usize> {
    let pods = cluster.active(prefix);
    let count = |node: &str| pods.iter().filter(|pod| pod.object.as_pod().node_name() == Some(node)).count();
    cluster.objects.list(&NODES).map(|node| count(node.object.name())).collect()
}

fn full_plan(cluster: &Cluster) -> Plan {
    Plan::new(&cluster.objects, usize::MAX, |_| true)
}

fn batch_sizes(cluster: &Cluster) -> Vec<usize> {
    full_plan(cluster).batches.iter().map(Vec::len).collect()
}

#[test]
fn replicas_are_spread_one_at_a_time() {
    let mut cluster = with_new_node(2, [deployment("web", 6, "web:1")]);
    assert_eq!(batch_sizes(&cluster), [1, 1]);
    assert_eq!(rebalance(&mut cluster), 2);
    assert_eq!(pods_per_node(&cluster, "web"), [2, 2, 2]);
}

#[test]
fn single_replicas_move_to_a_node_without_their_image() {
    let mut cluster = with_new_node(2, (0..9).map(|number| set(&format!("app{number}"), 1)));
    for name in ["n1", "n2"] {
        let images = json!([{"names": ["docker.io/library/web:1"], "sizeBytes": 900 << 20}]);
        cluster.patch(&NODES.key(None, name).unwrap(), &json!({"status": {"images": images}}));
    }
    assert_eq!(rebalance(&mut cluster), 3);
    assert_eq!(pods_per_node(&cluster, "app"), [3, 3, 3]);
}

#[test]
fn only_stateless_replicas_are_moved() {
    let moves = |template: Value| {
        let mut web = Object::from_value(set("web", 2)).unwrap();
        web.merge(&json!({"spec": {"template": template}}));
        batch_sizes(&with_new_node(1, [persistent_volume::class(), claim("data"), web.into_value()])).len()
    };
    let safe = |value: &str| json!({"annotations": {"cluster-autoscaler.kubernetes.io/safe-to-evict": value}});
    let volume = |source: &str, value: Value| json!({"volumes": [{"name": "data", source: value}]});
    assert_eq!(moves(json!({})), 1);
    assert_eq!(moves(json!({"metadata": safe("true"), "spec": volume("emptyDir", json!({}))})), 1);
    for pinned in [
        json!({"metadata": safe("false")}),
        json!({"spec": volume("emptyDir", json!({}))}),
        json!({"spec": volume("hostPath", json!({"path": "/srv"}))}),
        json!({"metadata": safe("true"), "spec": volume("persistentVolumeClaim", json!({"claimName": "data"}))}),
        json!({"spec": {"nodeSelector": {"kubernetes.io/hostname": "n1"}}}),
        json!({"spec": {"schedulerName": "bin-packing-scheduler"}}),
    ] {
        assert_eq!(moves(pinned.clone()), 0, "{pinned}");
    }
    let others = with_new_node(1, [pod("a"), pod("b"), job("work", &json!({"parallelism": 4, "completions": 4}))]);
    assert!(batch_sizes(&others).is_empty());
}

#[test]
fn cordoned_nodes_neither_lose_nor_gain_pods() {
    for name in ["n1", "n2"] {
        let mut cluster = with_new_node(1, [set("web", 4)]);
        cluster.patch(&NODES.key(None, name).unwrap(), &json!({"spec": {"unschedulable": true}}));
        assert!(batch_sizes(&cluster).is_empty(), "{name}");
    }
}

#[test]
fn disruption_budget_limits_each_batch() {
    let with_budget = |max_unavailable: u32| {
        let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "all"},
            "spec": {"maxUnavailable": max_unavailable, "selector": {}}});
        with_new_node(1, [budget, set("a", 2), set("b", 2)])
    };
    assert_eq!([2, 1].map(|allowed| batch_sizes(&with_budget(allowed))), [vec![2], vec![1, 1]]);
    let mut cluster = with_budget(0);
    assert_eq!((full_plan(&cluster).blocked.len(), rebalance(&mut cluster)), (2, 0));
}

#[test]
fn set_with_unready_pod_is_skipped() {
    let mut cluster = with_new_node(1, [set("web", 4)]);
    let unready = cluster.objects.list(&PODS).next().unwrap().key.clone();
    cluster.patch(&unready, &json!({"status": {"conditions": []}}));
    let plan = full_plan(&cluster);
    assert_eq!((plan.batches.len(), plan.unstable.len()), (0, 1));
}

#[test]
fn controller_needs_the_setting_old_pods_and_settled_nodes() {
    let evictions = |cluster: &Cluster| reconcile(&cluster.objects, &cluster.context()).operations.len();
    let mut cluster = with_new_node(1, [set("web", 2)]);
    skip(&mut cluster, MIN_POD_AGE);
    assert_eq!(evictions(&cluster), 0, "rebalancing is off by default");

    let mut cluster = with_new_node(1, [set("web", 2)]);
    enable(&mut cluster);
    assert_eq!(evictions(&cluster), 0, "the pods are too young");
    skip(&mut cluster, MIN_POD_AGE);
    assert_eq!(evictions(&cluster), 1);
    cluster.set_node_ready("n2", "False");
    cluster.set_node_ready("n2", "True");
    assert_eq!(evictions(&cluster), 0, "a node has just become ready");
    skip(&mut cluster, NODE_SETTLE_PERIOD);
    assert_eq!(evictions(&cluster), 1);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn rebalancing_converges_to_an_even_spread(nodes in 1..4_usize, sizes in prop::collection::vec(1..5_u64, 1..6)) {
        let sets = sizes.iter().enumerate().map(|(number, replicas)| set(&format!("app{number}"), *replicas));
        let mut cluster = with_new_node(nodes, sets);
        rebalance(&mut cluster);
        let skew = |prefix: &str| {
            let counts = pods_per_node(&cluster, prefix);
            counts.iter().max().unwrap() - counts.iter().min().unwrap()
        };
        prop_assert!((0..sizes.len()).all(|number| skew(&format!("app{number}")) <= 1), "{:?}", cluster.show());
        prop_assert!(skew("app") <= 1, "{:?}", cluster.show());
    }
}
