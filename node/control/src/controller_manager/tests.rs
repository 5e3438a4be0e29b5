//! Tests of the work that a change causes. Every controller test also checks for missed updates.

use serde_json::json;

use super::*;
use crate::testing::{Cluster, deployment};

/// Returns a cluster with converged Deployments `d0`, `d1`, …, and a manager that has seen it.
fn converged(deployments: usize) -> (Cluster, ControllerManager) {
    let mut cluster = Cluster::with_nodes(3);
    for number in 0..deployments {
        cluster.apply(deployment(&format!("d{number}"), 2, &format!("web:{number}")));
    }
    cluster.run();
    let mut manager = ControllerManager::default();
    assert!(manager.enqueue(&cluster.state(), &cluster.context()));
    assert_eq!(manager.reconcile(&cluster.state(), &cluster.context()).operations, vec![]);
    (cluster, manager)
}

/// Returns the resources of the objects whose tasks are queued.
fn queued(cluster: &Cluster, manager: &mut ControllerManager, context: &ReconcileContext<'_>) -> Vec<String> {
    manager.enqueue(&cluster.state(), context);
    let objects = std::iter::from_fn(|| manager.queue.pop()).filter_map(|task| task.object);
    let mut resources: Vec<String> = objects.map(|key| key.resource().to_owned()).collect();
    resources.sort();
    resources
}

#[test]
fn unrelated_write_queues_nothing() {
    let (mut cluster, mut manager) = converged(10);
    cluster.apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}}));
    assert!(!manager.enqueue(&cluster.state(), &cluster.context()));
}

#[test]
fn pod_update_queues_only_the_pod_and_its_owners() {
    let (mut cluster, mut manager) = converged(10);
    let pod = cluster.active("d7")[0].key.clone();
    cluster.patch(&pod, &json!({"status": {"message": "changed"}}));
    assert_eq!(queued(&cluster, &mut manager, &cluster.context()), ["deployments", "pods", "replicasets"]);
}

#[test]
fn wall_clock_step_queues_everything() {
    let (cluster, mut manager) = converged(2);
    let stepped = ReconcileContext { wall: cluster.context().wall + Duration::from_secs(3600), ..cluster.context() };
    let queued = queued(&cluster, &mut manager, &stepped);
    assert_eq!(queued.iter().filter(|resource| *resource == "deployments").count(), 2);
}

#[test]
fn failing_proposals_do_not_starve_later_tasks() {
    let (mut cluster, mut manager) = converged(0);
    for number in 0..MAX_WRITES {
        cluster.apply(deployment(&format!("d{number}"), 1, "web:1"));
    }
    let mut locked = BTreeSet::new();
    for _ in 0..3 {
        manager.enqueue(&cluster.state(), &cluster.context());
        let operations = manager.reconcile(&cluster.state(), &cluster.context()).operations;
        assert_eq!(operations.len(), MAX_WRITES.div_ceil(3), "each writes a Deployment, its set and an event");
        locked.extend(operations.iter().map(|txn| txn.compares[0].key.clone()));
    }
    assert_eq!(locked.len(), MAX_WRITES);
}

#[test]
fn full_pass_detects_a_dropped_task() {
    let (mut cluster, mut manager) = converged(1);
    let pod = cluster.active("d0")[0].key.clone();
    cluster.remove(&pod);
    queued(&cluster, &mut manager, &cluster.context());
    assert_ne!(manager.missed_updates(&cluster.state(), &cluster.context()), [""; 0]);
}
