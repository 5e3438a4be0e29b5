//! ReplicaSet controller tests.

use std::time::Duration;

use quorate_objects::kinds::REPLICASETS;

use super::*;
use crate::testing::{Cluster, pod, replicaset};

#[test]
fn creates_desired_number_of_pods() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(replicaset("web", 3));
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n1 Ready"]);
    let pod = &cluster.active("web")[0].object;
    let set = cluster.get(&key);
    assert!(
        pod.is_controlled_by(&set.object) && pod.label("app") == Some("web") && pod.name().len() == "web-12345".len()
    );
    let status = set.object.at(&["status"]).unwrap();
    assert_eq!(
        *status,
        json!({"replicas": 3, "fullyLabeledReplicas": 3, "readyReplicas": 3, "availableReplicas": 3, "observedGeneration": 1})
    );
}

#[test]
fn repeated_decision_creates_pods_once() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(replicaset("web", 3));
    let [ours, theirs] = [(); 2].map(|()| cluster.decide());
    assert_eq!((cluster.execute(&ours), cluster.execute(&theirs)), (0, 1));
    assert_eq!(cluster.active("web").len(), 3);
}

#[test]
fn replacement_is_created_once_if_status_is_unchanged() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(replicaset("web", 3));
    cluster.settle(); // No pod is ready, so the status counts do not change.
    let first = cluster.active("web")[0].key.clone();
    cluster.patch(&first, &json!({"status": {"phase": "Failed"}}));
    let before = cluster.get(&key).object.clone();
    let [ours, theirs] = [(); 2].map(|()| cluster.decide_each(&REPLICASETS, reconcile));
    assert_eq!((cluster.execute(&ours), cluster.execute(&theirs)), (0, 1));
    assert_eq!((cluster.active("web").len(), &cluster.get(&key).object), (3, &before));
}

#[test]
fn creates_pods_in_batches() {
    let mut cluster = Cluster::with_nodes(0);
    cluster.apply(replicaset("web", 60));
    let mut counts = Vec::new();
    while counts.last() != Some(&60) {
        let decision = cluster.decide_each(&REPLICASETS, reconcile);
        cluster.execute(&decision);
        counts.push(cluster.active("web").len());
    }
    assert_eq!(counts, [25, 50, 60]);
}

#[test]
fn pod_security_violation_sets_replica_failure() {
    let mut cluster = Cluster::with_nodes(1);
    let namespace = |level: &str| {
        let labels = json!({"pod-security.kubernetes.io/enforce": level});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "labels": labels}})
    };
    cluster.apply(namespace("baseline"));
    let mut set = replicaset("web", 2);
    set["spec"]["template"]["spec"]["hostNetwork"] = json!(true);
    let key = cluster.apply(set);
    let because = "violates PodSecurity \"baseline:latest\": host namespaces (hostNetwork=true)";
    assert_eq!((cluster.run().reasons[&key].as_str(), cluster.active("web").len()), (because, 0));
    let failure = cluster.get(&key).object.condition("ReplicaFailure").cloned().unwrap();
    assert_eq!((failure["reason"].as_str(), failure["message"].as_str()), (Some("FailedCreate"), Some(because)));

    cluster.apply(namespace("privileged"));
    cluster.run();
    assert_eq!((cluster.active("web").len(), cluster.get(&key).object.condition("ReplicaFailure")), (2, None));
}

#[test]
fn replaces_failed_succeeded_and_terminating_pods() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(replicaset("web", 3));
    cluster.run();
    let keys: Vec<_> = cluster.active("web").iter().map(|pod| pod.key.clone()).collect();
    cluster.patch(&keys[0], &json!({"status": {"phase": "Failed"}}));
    cluster.patch(&keys[1], &json!({"status": {"phase": "Succeeded"}}));
    cluster.patch(&keys[2], &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.settle();
    assert_eq!(cluster.active("web").len(), 3);
    cluster.run();
    assert_eq!(cluster.show().len(), 5, "finished pods are retained for inspection");
}

#[test]
fn scale_down_deletes_least_valuable_pods_first() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(replicaset("web", 4));
    cluster.run();
    let pods: Vec<_> = cluster.active("web").iter().map(|pod| pod.key.clone()).collect();
    cluster.patch(&pods[1], &json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}, "metadata": {"annotations": {"test/broken": ""}}}));
    cluster
        .patch(&pods[3], &json!({"metadata": {"annotations": {"controller.kubernetes.io/pod-deletion-cost": "-1"}}}));
    cluster.patch(&key, &json!({"spec": {"replicas": 3}}));
    cluster.run();
    assert!(cluster.objects.get(&pods[1]).is_none(), "the unready pod is deleted first");
    cluster.patch(&key, &json!({"spec": {"replicas": 2}}));
    cluster.run();
    assert!(cluster.objects.get(&pods[3]).is_none(), "the pod with the lowest deletion cost is next");
    cluster.patch(&key, &json!({"spec": {"replicas": 0}}));
    cluster.settle();
    let leaving = cluster.get(&pods[0]).object.at(&["metadata"]).unwrap().clone();
    assert_eq!(
        (leaving["deletionGracePeriodSeconds"].as_i64(), leaving["deletionTimestamp"].as_str()),
        (Some(30), Some("2027-01-15T08:17:10Z"))
    );
}

#[test]
fn unbound_pod_is_deleted_immediately() {
    let mut cluster = Cluster::with_nodes(0);
    let key = cluster.apply(replicaset("web", 2));
    cluster.settle();
    cluster.patch(&key, &json!({"spec": {"replicas": 0}}));
    cluster.settle();
    assert_eq!(cluster.show(), [""; 0]);
}

#[test]
fn adopts_orphan_and_releases_mismatched_pod() {
    let mut cluster = Cluster::with_nodes(1);
    let mut orphan = pod("lonely");
    orphan["metadata"]["labels"] = json!({"app": "web"});
    let orphan = cluster.apply(orphan);
    let set = cluster.apply(replicaset("web", 1));
    cluster.run();
    assert!(cluster.get(&orphan).object.is_controlled_by(&cluster.get(&set).object));
    assert_eq!(cluster.show(), ["lonely n1 Ready"]);
    cluster.patch(&orphan, &json!({"metadata": {"labels": {"app": "debug"}}}));
    cluster.run();
    assert_eq!(cluster.get(&orphan).object.controller(), None);
    assert_eq!(cluster.show(), ["lonely n1 Ready", "web n1 Ready"]);
}

#[test]
fn pod_is_available_after_min_ready_seconds() {
    let mut cluster = Cluster::with_nodes(1);
    let mut set = replicaset("web", 1);
    set["spec"]["minReadySeconds"] = 10.into();
    let key = cluster.apply(set);
    let available = |cluster: &Cluster| cluster.get(&key).object.at(&["status", "availableReplicas"]).cloned();
    cluster.run();
    let decision = cluster.decide_each(&REPLICASETS, reconcile);
    assert_eq!((available(&cluster), decision.wake_at), (Some(0.into()), Some(cluster.now + Duration::from_secs(10))));
    cluster.advance(9);
    assert_eq!(available(&cluster), Some(0.into()));
    cluster.advance(1);
    assert_eq!(available(&cluster), Some(1.into()));
}

#[test]
fn creates_no_pods_in_terminating_namespace() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.apply(replicaset("web", 1));
    let decision = cluster.decide_each(&REPLICASETS, reconcile);
    assert!(decision.operations.iter().flat_map(|txn| &txn.writes).all(|write| !PODS.matches_key(write.key())));
}

#[test]
fn empty_selector_is_rejected() {
    let mut cluster = Cluster::with_nodes(1);
    let mut set = replicaset("web", 1);
    set["spec"]["selector"] = json!({});
    let key = cluster.apply(set);
    assert_eq!(cluster.settle().reasons[&key], "selector is empty and would match every pod");
}

#[test]
fn replication_controller_scales_and_emits_events() {
    let mut cluster = Cluster::with_nodes(1);
    let mut controller = replicaset("web", 2);
    (controller["apiVersion"], controller["kind"]) = ("v1".into(), "ReplicationController".into());
    controller["spec"]["selector"] = controller["spec"]["selector"]["matchLabels"].clone();
    let key = cluster.apply(controller);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"replicas": 1}}));
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready"]);
    let events = cluster.objects.list(&quorate_objects::kinds::EVENTS);
    let mut reasons: Vec<_> = events.filter_map(|event| event.object.text(&["reason"])).collect();
    reasons.sort_unstable();
    assert_eq!(reasons, ["Scheduled", "Scheduled", "SuccessfulCreate", "SuccessfulDelete"]);
}

#[test]
fn pods_of_another_scheduler_wait_with_a_reason() {
    let mut cluster = Cluster::with_nodes(1);
    let mut set = replicaset("web", 1);
    set["spec"]["template"]["spec"]["schedulerName"] = "volcano".into();
    cluster.apply(set);
    let reasons = cluster.run().reasons;
    assert_eq!(cluster.show(), ["web - Pending"]);
    assert_eq!(reasons[&cluster.active("web")[0].key], "waiting for the scheduler `volcano`");
}

/// Returns a set of two tasks, of which one has ended with `exit`, and the key of that one's pod.
fn tasks_with(exit: &serde_json::Value) -> (Cluster, quorate_proto::kv::key::Key) {
    let mut cluster = Cluster::with_nodes(1);
    let mut set = replicaset("web", 2);
    let options = r#"{"containers": {"web": {"staysCompleted": true}}}"#;
    set["spec"]["template"]["metadata"]["annotations"] =
        json!({"quorate.dev/container-options": options, "quorate.dev/max-restarts": "0"});
    cluster.apply(set);
    cluster.settle();
    let pod = cluster.active("web")[0].key.clone();
    let container = json!({"name": "web", "containerID": "docker://1f", "state": {"terminated": exit}});
    cluster.patch(&pod, &json!({"status": {"phase": "Running", "containerStatuses": [container]}}));
    cluster.settle();
    (cluster, pod)
}

fn finished_pods(cluster: &Cluster) -> usize {
    cluster.active("web").iter().filter(|pod| quorate_objects::pod::task::has_finished(&pod.object)).count()
}

#[test]
fn replacements_of_a_finished_task_stay_finished() {
    for (code, reason, expected) in [(0, "Completed", 1), (1, "Error", 1), (143, "Interrupted", 0)] {
        let (mut cluster, _) = tasks_with(&json!({"exitCode": code, "reason": reason}));
        for _ in 0..2 {
            let pods: Vec<_> = cluster.active("web").iter().map(|pod| pod.key.clone()).collect();
            pods.iter().for_each(|pod| cluster.remove(pod));
            cluster.settle();
            assert_eq!((cluster.active("web").len(), finished_pods(&cluster)), (2, expected), "{reason}");
        }
    }
}

#[test]
fn task_that_was_stopped_for_another_run_is_replaced_by_one_that_runs() {
    let (mut cluster, pod) = tasks_with(&json!({"exitCode": 0}));
    cluster.patch(&pod, &json!({"metadata": {"annotations": {"quorate.dev/stopped": "0"}}}));
    cluster.settle();
    cluster.remove(&pod);
    cluster.settle();
    assert_eq!((cluster.active("web").len(), finished_pods(&cluster)), (2, 0));
}

#[test]
fn one_pod_of_a_task_remains_after_an_outage_and_it_is_the_finished_one() {
    let exit = json!({"name": "web", "state": {"terminated": {"exitCode": 0}}});
    let unready = json!({"type": "Ready", "status": "False"});
    let finished = json!({"status": {"phase": "Running", "containerStatuses": [exit], "conditions": [unready]}});
    let displaced = |is_lost: bool| {
        let annotations = json!({"quorate.dev/displaced-until": "2100-01-01T00:00:00Z"});
        json!({"metadata": {"annotations": annotations}, "status": {"reason": is_lost.then_some("NodeLost")}})
    };
    let (mut cluster, original) = tasks_with(&json!({"exitCode": 0}));
    cluster.patch(&original, &displaced(true));
    cluster.settle();
    assert_eq!((cluster.active("web").len(), finished_pods(&cluster)), (2, 1), "finished before the outage");

    let (mut cluster, original) = tasks_with(&json!({"exitCode": 143, "reason": "Interrupted"}));
    cluster.patch(&original, &displaced(true));
    cluster.settle();
    let others: Vec<_> =
        cluster.active("web").iter().map(|pod| pod.key.clone()).filter(|key| *key != original).collect();
    others.iter().for_each(|pod| cluster.patch(pod, &finished));
    cluster.patch(&original, &displaced(false));
    cluster.settle();
    assert_eq!((cluster.active("web").len(), finished_pods(&cluster)), (2, 2), "finished by its replacement");
}
