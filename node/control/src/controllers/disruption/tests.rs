//! PodDisruptionBudget controller tests.

use quorate_proto::kv::key::Key;
use serde_json::json;

use crate::testing::{Cluster, daemonset, deployment};

fn allowed(cluster: &Cluster, budget: &Key) -> (i64, String) {
    let budget = &cluster.get(budget).object;
    let condition = budget.condition("DisruptionAllowed").unwrap()["reason"].as_str().unwrap().to_owned();
    (budget.at(&["status", "disruptionsAllowed"]).unwrap().as_i64().unwrap(), condition)
}

#[test]
fn reports_allowed_disruptions() {
    let mut cluster = Cluster::with_nodes(3);
    let budget = cluster
        .apply(json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
        "spec": {"maxUnavailable": "50%", "selector": {"matchLabels": {"app": "web"}}}}));
    cluster.settle();
    assert_eq!(allowed(&cluster, &budget), (0, "InsufficientPods".into()), "no pod exists yet");
    let key = cluster.apply(deployment("web", 3, "web:1"));
    cluster.run();
    assert_eq!(allowed(&cluster, &budget), (2, "SufficientPods".into()));
    cluster.partitioned = vec!["n3".into()];
    cluster.now = cluster.now + std::time::Duration::from_secs(1);
    let ready = cluster.active("web")[0].key.clone();
    cluster.patch(&ready, &json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}, "metadata": {"annotations": {"test/broken": ""}}}));
    cluster.settle();
    assert_eq!(allowed(&cluster, &budget).0, 1);
    cluster.patch(&key, &json!({"spec": {"replicas": 6}}));
    cluster.settle();
    assert_eq!(allowed(&cluster, &budget).0, 0, "fewer than half of the six replicas are ready");
}

#[test]
fn budget_covers_daemonset_pods() {
    let mut cluster = Cluster::with_nodes(4);
    cluster.apply(daemonset("web", "web:1"));
    let budget = cluster
        .apply(json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
        "spec": {"minAvailable": "75%", "selector": {}}}));
    cluster.run();
    assert_eq!(allowed(&cluster, &budget).0, 1);
}
