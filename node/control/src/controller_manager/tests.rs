//! Tests of the work that a change causes. Every controller test also checks for missed updates.

use quorate_objects::{
    kinds::{EVENTS, PODS},
    object::Object,
};
use quorate_proto::kv::txn::{MAX_OPERATIONS, MAX_TXN};
use serde_json::json;

use super::*;
use crate::{
    state::Settings,
    testing::{Cluster, deployment},
};

/// Returns a cluster with converged Deployments `d0`, `d1`, …, and a manager that has seen it.
fn converged(deployments: usize) -> (Cluster, ControllerManager) {
    let mut cluster = Cluster::with_nodes(3);
    for number in 0..deployments {
        cluster.apply(deployment(&format!("d{number}"), 2, &format!("web:{number}")));
    }
    cluster.run();
    let mut manager = ControllerManager::default();
    assert!(manager.enqueue(&cluster.state(), &cluster.context()));
    assert_eq!(manager.reconcile(&cluster.state(), &cluster.context(), |_| false).0.operations, vec![]);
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
fn new_heartbeat_timeout_runs_only_the_observers() {
    let (cluster, mut manager) = converged(2);
    let settings = Settings { unknown_after: Duration::from_secs(60), ..*cluster.state().settings };
    assert!(manager.enqueue(&ClusterState { settings: &settings, ..cluster.state() }, &cluster.context()));
    assert!(manager.queue.is_empty());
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
        let operations = manager.reconcile(&cluster.state(), &cluster.context(), |_| false).0.operations;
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

/// Runs passes until nothing is proposed, holding every proposal that creates a pod.
fn hold_pods(cluster: &mut Cluster, manager: &mut ControllerManager) -> (Reasons, Vec<HeldProposal>) {
    let creates_pod = |txn: &Txn| txn.compares.iter().any(|read| PODS.matches_key(&read.key) && read.seen.is_none());
    let mut all_held = Vec::new();
    loop {
        manager.enqueue(&cluster.state(), &cluster.context());
        assert_eq!(manager.missed_updates(&cluster.state(), &cluster.context()), [""; 0]);
        let (decision, held) = manager.reconcile(&cluster.state(), &cluster.context(), creates_pod);
        all_held.extend(held);
        if decision.operations.is_empty() {
            return (decision.reasons, all_held);
        }
        decision.operations.iter().for_each(|txn| _ = cluster.objects.commit(txn).unwrap());
    }
}

#[test]
fn held_proposal_is_not_repeated_and_a_denial_backs_off() {
    let (mut cluster, mut manager) = converged(0);
    cluster.apply(deployment("web", 2, "web:1"));
    let (reasons, mut held) = hold_pods(&mut cluster, &mut manager);
    assert!(reasons.values().any(|reason| reason.starts_with("waiting for admission")), "{reasons:?}");
    for backoff in [1, 2, 4] {
        assert_eq!(held.len(), 1);
        assert!(hold_pods(&mut cluster, &mut manager).1.is_empty(), "the proposal is under review");
        manager.release(held.remove(0).ticket, Err("denied by test".to_owned()), cluster.context().now);
        cluster.now = cluster.now + (Duration::from_secs(backoff) - Duration::from_millis(1));
        let (reasons, early) = hold_pods(&mut cluster, &mut manager);
        assert!(early.is_empty() && reasons.values().any(|reason| reason == "denied by test"), "{reasons:?}");
        cluster.now = cluster.now + Duration::from_millis(1);
        held = hold_pods(&mut cluster, &mut manager).1;
    }
    assert!(cluster.objects.list(&EVENTS).any(|event| event.object.text(&["reason"]) == Some("FailedCreate")));
}

#[test]
fn backlog_of_one_namespace_does_not_delay_another() {
    let (mut cluster, mut manager) = converged(0);
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "zoo"}}));
    for number in 0..200 {
        cluster.apply(deployment(&format!("d{number}"), 1, "web:1"));
    }
    let mut other = deployment("web", 1, "web:1");
    other["metadata"]["namespace"] = json!("zoo");
    cluster.apply(other);
    manager.enqueue(&cluster.state(), &cluster.context());
    let (decision, _) = manager.reconcile(&cluster.state(), &cluster.context(), |_| false);
    let mut written = decision.operations.iter().flat_map(|txn| &txn.writes).map(|write| write.key());
    assert!(written.any(|key| key.namespace() == Some("zoo") && key.resource() == "replicasets"));
}

#[test]
fn oversized_change_is_dropped_and_names_the_limit_that_it_exceeds() {
    let (cluster, _) = converged(1);
    let pod = cluster.active("d0")[0];
    let put = |txn: Txn, document| txn.put(pod.key.clone(), document);
    let small = put(Txn::new(), pod.object.to_document());
    let many = std::iter::repeat_n(pod.object.to_document(), MAX_OPERATIONS + 1).fold(Txn::new(), put);
    let text = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "text": "a".repeat(MAX_TXN)});
    let large = put(Txn::new(), Object::from_value(text).unwrap().to_document());
    for (txn, unit) in [(many, "operations"), (large, "bytes")] {
        let mut decision = Decision { operations: vec![txn, small.clone()], ..Decision::default() };
        reject_oversized(&mut decision, None);
        assert_eq!(decision.operations, std::slice::from_ref(&small));
        assert!(decision.reasons[&pod.key].contains(&format!("{unit} exceeds the limit")), "{:?}", decision.reasons);
    }
}
