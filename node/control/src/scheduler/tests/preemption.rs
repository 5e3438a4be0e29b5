//! Preemption tests.

use quorate_objects::kinds::{NODES, PODS};
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::unschedulable_message;
use crate::testing::{Cluster, large_pod, replicaset};

/// Returns a pod that requests `gib` GiB and has the given priority.
fn pod(name: &str, gib: u64, priority: i32) -> Value {
    let mut pod = large_pod(name, gib);
    pod["spec"]["priority"] = priority.into();
    pod
}

fn terminating(cluster: &Cluster) -> Vec<String> {
    let pods = cluster.show().into_iter();
    pods.filter_map(|line| line.strip_suffix(" Terminating").map(str::to_owned)).collect()
}

/// Applies a pod and runs the controllers, but not the agents.
fn submit(cluster: &mut Cluster, pod: Value) -> Key {
    let key = cluster.apply(pod);
    cluster.settle();
    key
}

#[test]
fn preempts_cheapest_sufficient_victims() {
    let mut cluster = Cluster::with_nodes(2);
    for (name, gib, priority) in [("a", 2, 5), ("b", 4, 9), ("c", 1, 5), ("d", 1, 7)] {
        cluster.apply(pod(name, gib, priority));
    }
    cluster.run();
    let urgent = submit(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["c n2"], "{:?}", cluster.show());
    assert_eq!(
        unschedulable_message(&cluster, &urgent),
        "0/2 nodes are available: 2 Insufficient memory; preempting lower-priority pods on n2"
    );
    assert_eq!(cluster.get(&urgent).object.text(&["status", "nominatedNodeName"]), Some("n2"));

    let victim = &cluster.objects.find(&PODS, Some("default"), "c").unwrap().object;
    let message = "preempted by pod default/urgent with priority 10";
    assert_eq!(victim.condition("DisruptionTarget").unwrap()["message"], message);
    let event = cluster.events("Preempted")[0];
    assert_eq!(event.text(&["involvedObject", "name"]), Some("c"));
    assert_eq!(event.text(&["message"]), Some(message));

    cluster.run();
    assert!(cluster.show().contains(&"urgent n2 Ready".to_owned()), "{:?}", cluster.show());
    assert_eq!(cluster.get(&urgent).object.text(&["status", "nominatedNodeName"]), None);
}

#[test]
fn equal_priority_and_never_policy_do_not_preempt() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(pod("a", 4, 5));
    cluster.run();
    let mut patient = pod("patient", 1, 9);
    patient["spec"]["preemptionPolicy"] = "Never".into();
    for waiting in [pod("equal", 1, 5), patient] {
        let key = submit(&mut cluster, waiting);
        assert_eq!(unschedulable_message(&cluster, &key), "0/1 nodes are available: 1 Insufficient memory");
    }
    assert_eq!(terminating(&cluster), [""; 0]);
}

#[test]
fn no_preemption_if_pod_still_would_not_fit() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(pod("a", 1, 5));
    cluster.apply(pod("b", 1, 20));
    cluster.run();
    submit(&mut cluster, pod("large", 4, 10));
    assert_eq!(terminating(&cluster), [""; 0], "b has a higher priority, so evicting a would not be enough");
}

#[test]
fn preempts_many_large_victims() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": {"allocatable": {"pods": "40"}}}));
    for number in 0..30 {
        let mut large = pod(&format!("p{number}"), 0, 0);
        large["metadata"]["annotations"] = json!({"notes": "x".repeat(65_000)});
        large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "125m"}});
        cluster.apply(large);
    }
    cluster.run();
    let mut urgent = pod("urgent", 0, 10);
    urgent["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "4"}});
    submit(&mut cluster, urgent);
    assert_eq!(terminating(&cluster).len(), 30);
    cluster.run();
    assert_eq!(cluster.show(), ["urgent n1 Ready"]);
}

#[test]
fn preemption_spans_transactions_and_holds_capacity() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": {"allocatable": {"pods": "50"}}}));
    let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
    let mut web = replicaset("web", 39);
    web["spec"]["template"]["spec"]["containers"][0]["resources"] = cpu("100m");
    let [mut dear, mut urgent] = [pod("dear", 0, 5), pod("urgent", 0, 10)];
    dear["spec"]["containers"][0]["resources"] = cpu("100m");
    urgent["spec"]["containers"][0]["resources"] = cpu("4");
    cluster.apply(dear);
    cluster.apply(web);
    cluster.run();

    cluster.apply(urgent);
    let first = cluster.decide();
    assert_eq!(cluster.execute(&first), 0);
    let victims = terminating(&cluster);
    assert!(
        !victims.is_empty() && victims.iter().all(|pod| pod == "web n1"),
        "the lowest priority is preempted first: {victims:?}"
    );
    // The first victims terminate and are replaced by their set before the rest are preempted.
    cluster.step_agents();
    cluster.run();
    let shown = cluster.show();
    assert_eq!((shown.len(), shown[0].as_str()), (40, "urgent n1 Ready"));
    assert!(shown[1..].iter().all(|pod| pod == "web - Pending"), "{shown:?}");
    assert_eq!(cluster.events("Preempted").len(), 40, "no replacement pod may be bound and then preempted");
}

#[test]
fn no_preemption_while_enough_pods_terminate() {
    let mut cluster = Cluster::with_nodes(2);
    for name in ["a", "b"] {
        cluster.apply(pod(name, 3, 0));
    }
    cluster.run();
    submit(&mut cluster, pod("first", 3, 10));
    assert_eq!(terminating(&cluster), ["a n1"]);
    cluster.settle();
    assert_eq!(terminating(&cluster), ["a n1"], "the next decision preempts no further pod");
    submit(&mut cluster, pod("second", 3, 10));
    assert_eq!(terminating(&cluster), ["a n1", "b n2"], "freed capacity must not be counted twice");
}

#[test]
fn freed_capacity_is_reserved_for_preemptor() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(pod("a", 3, 0));
    cluster.run();
    submit(&mut cluster, pod("urgent", 4, 10));
    submit(&mut cluster, pod("small", 1, 5));
    assert_eq!(cluster.show(), ["a n1 Terminating", "urgent - Pending", "small - Pending"]);
    cluster.run();
    assert_eq!(cluster.show(), ["urgent n1 Ready", "small - Pending"]);
}

/// Returns a pod that the disruption budget of `app` covers.
fn guarded(name: &str, gib: u64, priority: i32, app: &str) -> Value {
    let mut pod = pod(name, gib, priority);
    pod["metadata"]["labels"] = json!({ "app": app });
    pod
}

/// Returns a disruption budget with `minAvailable` for `app`.
fn budget(app: &str, least: u32) -> Value {
    json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": app},
        "spec": {"minAvailable": least, "selector": {"matchLabels": {"app": app}}}})
}

#[test]
fn avoiding_budget_violation_outranks_priority() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.apply(budget("db", 2));
    for pod in [guarded("a", 4, 1, "db"), guarded("b", 2, 1, "db"), pod("c", 2, 5)] {
        cluster.apply(pod);
    }
    cluster.run();
    submit(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["c n1"], "a and b are protected by the budget: {:?}", cluster.show());
}

#[test]
fn violates_budget_as_last_resort() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(budget("db", 2));
    for name in ["a", "b"] {
        cluster.apply(guarded(name, 2, 1, "db"));
    }
    cluster.run();
    submit(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["b n1"], "only one pod must be preempted");
}

#[test]
fn budget_allowance_is_used_once() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(budget("web", 1));
    for pod in [guarded("a", 4, 1, "web"), guarded("b", 4, 1, "web"), pod("c", 4, 5)] {
        cluster.apply(pod);
    }
    cluster.run();
    for name in ["first", "second"] {
        cluster.apply(pod(name, 4, 10));
    }
    cluster.settle();
    assert_eq!(terminating(&cluster), ["a n2", "c n1"]);
}

#[test]
fn budget_allowance_goes_to_lowest_priority() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(budget("web", 1));
    for pod in [guarded("a", 2, 5, "web"), guarded("b", 2, 1, "web")] {
        cluster.apply(pod);
    }
    cluster.run();
    submit(&mut cluster, pod("urgent", 2, 10));
    assert_eq!(terminating(&cluster), ["b n1"]);
}

#[test]
fn preempts_pod_whose_anti_affinity_blocks() {
    let mut cluster = Cluster::with_nodes(1);
    let mut hermit = pod("hermit", 1, 0);
    hermit["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        [{"topologyKey": "kubernetes.io/hostname", "labelSelector": {}}]}});
    cluster.apply(hermit);
    cluster.run();
    submit(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["hermit n1"]);
}
