//! Tests of owner references between namespaces, with a real daemon on loopback.

use quorate_tests::loopback::LoopbackCluster;
use serde_json::{Value, json};

fn pod_spec() -> Value {
    json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "web", "image": "web:1"}]})
}

/// Starts a node on which the ReplicaSet `shop/web` has one ready pod. Returns a reference to the set.
fn cluster_with_replica_set() -> (LoopbackCluster, Value) {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    for name in ["shop", "lab"] {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        cluster.apply("n1", name, &namespace.to_string());
    }
    let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": pod_spec()}}});
    cluster.apply("n1", "set", &set.to_string());
    cluster
        .wait_for_output("n1", "get rs web -n shop -o jsonpath={.status.readyReplicas}", |ready| ready.trim() == "1");
    let set: Value =
        serde_json::from_str(&cluster.run_on("n1", "get rs web -n shop -o json").expect_success()).unwrap();
    let reference = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": set["metadata"]["uid"],
        "controller": true, "blockOwnerDeletion": true});
    (cluster, reference)
}

/// Waits for the event about an invalid reference of the object `name`.
fn wait_for_event(cluster: &LoopbackCluster, namespace: &str, name: &str) {
    cluster.wait_for_output("n1", &format!("events -n {namespace}"), |events| {
        events.lines().any(|line| line.contains("OwnerRefInvalidNamespace") && line.contains(name))
    });
}

#[test]
fn pod_of_another_namespace_does_not_count_for_a_replica_set() {
    let (cluster, reference) = cluster_with_replica_set();
    let pods = |namespace: &str| cluster.run_on("n1", &format!("get pods -n {namespace} -o name")).expect_success();
    let replica = pods("shop");

    // The owner of an unknown kind keeps the pod from being collected, and the cost makes a
    // ReplicaSet prefer it to its own pods.
    let unknown = json!({"apiVersion": "example.com/v1", "kind": "Gadget", "name": "g", "uid": "g"});
    let foreign = json!({"apiVersion": "v1", "kind": "Pod", "spec": pod_spec(), "metadata": {
        "name": "foreign", "namespace": "lab", "labels": {"app": "web"}, "ownerReferences": [reference, unknown],
        "annotations": {"controller.kubernetes.io/pod-deletion-cost": "1000"}}});
    cluster.apply("n1", "foreign", &foreign.to_string());
    let _ = cluster.run_on("n1", "wait pod/foreign -n lab --for condition=Ready --timeout 60s").expect_success();
    wait_for_event(&cluster, "lab", "foreign");
    assert_eq!(pods("shop"), replica);

    let _ = cluster.run_on("n1", "scale rs/web -n shop --replicas 2").expect_success();
    cluster.wait_for_output("n1", "get pods -n shop -o name", |pods| pods.lines().count() == 2);

    let _ = cluster.run_on("n1", "delete rs web -n shop --cascade foreground").expect_success();
    cluster.wait_for_output("n1", "get rs -n shop -o name", |sets| sets.trim().is_empty());
    let foreign = cluster.run_on("n1", "get pod foreign -n lab -o json").expect_success();
    let foreign: Value = serde_json::from_str(&foreign).unwrap();
    assert_eq!(foreign["metadata"]["ownerReferences"].as_array().unwrap().len(), 2, "{foreign}");
    assert!(foreign["metadata"]["deletionTimestamp"].is_null(), "{foreign}");
}

#[test]
fn invalid_references_are_collected_and_reported_as_in_kubernetes() {
    let (cluster, reference) = cluster_with_replica_set();
    let namespaced = json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "stray", "namespace": "lab", "ownerReferences": [reference]}});
    cluster.apply("n1", "namespaced", &namespaced.to_string());
    wait_for_event(&cluster, "lab", "stray");
    cluster.wait_for_output("n1", "get configmaps -n lab -o name", |names| !names.contains("stray"));

    let cluster_scoped = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "kept", "ownerReferences": [reference]}});
    cluster.apply("n1", "cluster-scoped", &cluster_scoped.to_string());
    wait_for_event(&cluster, "default", "kept");
    let _ = cluster.run_on("n1", "get clusterrole kept").expect_success();
}
