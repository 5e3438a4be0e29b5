//! StatefulSet controller tests.

use quorate_objects::kinds::STATEFULSETS;
use quorate_objects::kinds::{NODES, PERSISTENTVOLUMECLAIMS};
use quorate_proto::{clock::rfc3339, kv::key::Key};
use quorate_storage::persistent_volume;
use serde_json::{Value, json};

use super::*;
use crate::{
    object::edit::number,
    testing::{Cluster, pod, statefulset},
};

/// Creates a cluster with three nodes and the default storage class.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(persistent_volume::class());
    cluster
}

/// Returns a StatefulSet with additional spec fields.
fn set(replicas: u64, spec: &Value) -> Value {
    let mut set = statefulset("web", replicas, "web:1");
    if let (Value::Object(set), Value::Object(spec)) = (&mut set["spec"], spec.clone()) {
        set.extend(spec);
    }
    set
}

/// Returns one line per pod, such as `web-0 n1 web:1`, with a suffix if it is unready or
/// terminating.
fn pod_lines(cluster: &Cluster) -> Vec<String> {
    let pods = cluster.objects.list(&PODS).map(|pod| &pod.object);
    let line = |pod: &quorate_objects::object::Object| {
        let image = pod.at(&["spec", "containers"]).unwrap()[0]["image"].as_str().unwrap_or("-").to_owned();
        let mark = match (pod.is_terminating(), pod.as_pod().is_ready()) {
            (true, _) => " ends",
            (false, true) => "",
            (false, false) => " not ready",
        };
        format!("{} {} {image}{mark}", pod.name(), pod.as_pod().node_name().unwrap_or("-"))
    };
    pods.map(line).collect()
}

fn images(cluster: &Cluster) -> Vec<String> {
    pod_lines(cluster).iter().map(|line| line.split(' ').nth(2).unwrap().to_owned()).collect()
}

fn status(cluster: &Cluster, key: &Key) -> Vec<i64> {
    ["replicas", "readyReplicas", "availableReplicas", "updatedReplicas", "currentReplicas"]
        .map(|field| number(&cluster.get(key).object, &["status", field]).unwrap())
        .to_vec()
}

fn update_image(cluster: &mut Cluster, key: &Key, image: &str) {
    cluster.patch(key, &json!({"spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}}}));
}

fn pod_key(name: &str) -> Key {
    PODS.key(Some("default"), name).unwrap()
}

fn claims(cluster: &Cluster) -> Vec<&str> {
    cluster.objects.list(&PERSISTENTVOLUMECLAIMS).map(|claim| claim.object.name()).collect()
}

/// Prevents a pod from becoming ready.
fn break_pod(cluster: &mut Cluster, name: &str) {
    cluster.patch(&pod_key(name), &json!({"metadata": {"annotations": {"test/broken": "yes"}}}));
}

#[test]
fn creates_pods_in_order_with_names_and_claims() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({})));
    let decision = cluster.settle();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1 not ready"]);
    assert_eq!(decision.reasons[&key], "waiting for pod web-0 to become available");
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1"]);
    assert_eq!(claims(&cluster), ["data-web-0", "data-web-1", "data-web-2"]);
    assert_eq!(status(&cluster, &key), [3, 3, 3, 3, 3]);

    let pod = &cluster.get(&pod_key("web-1")).object;
    assert_eq!((pod.text(&["spec", "hostname"]), pod.text(&["spec", "subdomain"])), (Some("web-1"), Some("web")));
    assert_eq!(pod.label("apps.kubernetes.io/pod-index"), Some("1"));
    assert_eq!(pod.label("statefulset.kubernetes.io/pod-name"), Some("web-1"));
    let revision = cluster.objects.list(&CONTROLLERREVISIONS).next().unwrap();
    assert_eq!(pod.label(REVISION), Some(revision.object.name()));
}

#[test]
fn ordered_scale_down_waits_for_lower_unready_pods() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({})));
    cluster.run();
    for name in ["web-0", "web-1", "web-2"] {
        break_pod(&mut cluster, name);
        cluster.patch(&pod_key(name), &json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}));
    }
    cluster.patch(&key, &json!({"spec": {"replicas": 0}}));
    let decision = cluster.advance(120);
    assert_eq!(cluster.active("web").len(), 3);
    assert_eq!(decision.reasons[&key], "waiting for pod web-0 to become available before deleting pod web-2");

    for name in ["web-0", "web-1"] {
        cluster.patch(&pod_key(name), &json!({"metadata": {"annotations": {"test/broken": null}}}));
    }
    cluster.run();
    assert_eq!(pod_lines(&cluster), [""; 0], "the lowest unavailable pod can be deleted");
}

#[test]
fn deferred_first_pod_is_not_reported_as_failure() {
    let mut cluster = cluster();
    let mut large = set(1, &json!({}));
    large["spec"]["template"]["metadata"]["annotations"] = json!({"notes": "x".repeat(700_000)});
    cluster.apply(large);
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1"]);
    assert_eq!(cluster.events("FailedCreate").len(), 0);
}

#[test]
fn parallel_policy_does_not_wait_and_honours_start() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({"podManagementPolicy": "Parallel", "ordinals": {"start": 5}})));
    cluster.settle();
    assert_eq!(pod_lines(&cluster).len(), 3);
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web-5 n1 web:1", "web-6 n2 web:1", "web-7 n3 web:1"]);
    cluster.patch(&key, &json!({"spec": {"replicas": 1}}));
    cluster.settle();
    assert_eq!(pod_lines(&cluster), ["web-5 n1 web:1", "web-6 n2 web:1 ends", "web-7 n3 web:1 ends"]);
}

#[test]
fn scales_down_highest_first_and_reuses_claims() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({})));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"replicas": 1}}));
    cluster.settle();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1 ends"]);
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1"]);
    assert_eq!(claims(&cluster).len(), 3, "claims are retained by default");
    for name in ["a", "b"] {
        cluster.apply(pod(name));
    }
    cluster.patch(&key, &json!({"spec": {"replicas": 3}}));
    cluster.run();
    assert_eq!(pod_lines(&cluster)[2..], ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1"]);
}

#[test]
fn rollout_starts_at_highest_and_stops_at_unready_pod() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({})));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.settle();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1 ends"]);
    cluster.step_agents();
    cluster.settle();
    break_pod(&mut cluster, "web-2");
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:2 not ready"]);
    assert_eq!(status(&cluster, &key), [3, 2, 2, 1, 2]);

    // A pod that is deleted meanwhile is recreated with its old revision.
    cluster.remove(&pod_key("web-0"));
    cluster.run();
    assert_eq!(images(&cluster), ["web:1", "web:1", "web:2"]);

    // A corrected template replaces the broken pod.
    update_image(&mut cluster, &key, "web:3");
    cluster.run();
    assert_eq!(images(&cluster), ["web:3"; 3]);
    assert_eq!(status(&cluster, &key), [3, 3, 3, 3, 3]);
}

#[test]
fn pods_below_partition_keep_their_revision() {
    let mut cluster = cluster();
    let partition = |partition: u64| json!({"updateStrategy": {"rollingUpdate": {"partition": partition}}});
    let key = cluster.apply(set(3, &partition(2)));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:1", "web:1", "web:2"]);
    cluster.remove(&pod_key("web-1"));
    cluster.run();
    assert_eq!(images(&cluster), ["web:1", "web:1", "web:2"]);
    cluster.patch(&key, &json!({ "spec": partition(0) }));
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 3]);
}

#[test]
fn on_delete_strategy_waits_for_manual_deletion() {
    let mut cluster = cluster();
    let key = cluster.apply(set(2, &json!({"updateStrategy": {"type": "OnDelete"}})));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:1", "web:1"]);
    cluster.remove(&pod_key("web-0"));
    cluster.run();
    assert_eq!(images(&cluster), ["web:2", "web:1"]);
}

#[test]
fn max_unavailable_allows_parallel_replacement() {
    let mut cluster = cluster();
    let spec = json!({"updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}}, "podManagementPolicy": "Parallel"});
    let key = cluster.apply(set(5, &spec));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.settle();
    let ending = pod_lines(&cluster).iter().filter(|line| line.ends_with("ends")).count();
    assert_eq!(ending, 2);
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 5]);
}

#[test]
fn broken_first_template_is_fixed_by_update() {
    let mut cluster = cluster();
    let key = cluster.apply(set(2, &json!({})));
    cluster.settle();
    break_pod(&mut cluster, "web-0");
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1 not ready"]);
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:2", "web:2"]);
}

#[test]
fn unready_pod_is_replaced_out_of_turn() {
    for (policy, replicas) in [("OrderedReady", 3), ("Parallel", 3), ("OrderedReady", 2)] {
        let mut cluster = cluster();
        let key = cluster.apply(set(3, &json!({"podManagementPolicy": policy})));
        cluster.run();
        let unready =
            json!([{"type": "Ready", "status": "False", "lastTransitionTime": rfc3339(cluster.context().wall)}]);
        cluster.patch(&pod_key("web-0"), &json!({"status": {"conditions": unready}}));
        break_pod(&mut cluster, "web-0");
        cluster.patch(&key, &json!({"spec": {"replicas": replicas}}));
        update_image(&mut cluster, &key, "web:2");
        cluster.advance(59);
        assert!(pod_lines(&cluster).contains(&"web-0 n1 web:1 not ready".to_owned()), "the pod gets time to recover");
        cluster.advance(1);
        assert_eq!(images(&cluster), vec!["web:2"; replicas], "{policy}");
    }
}

#[test]
fn pod_on_lost_node_is_not_duplicated() {
    let mut cluster = cluster();
    cluster.apply(set(2, &json!({"volumeClaimTemplates": null})));
    cluster.run();
    let uid = cluster.get(&pod_key("web-0")).object.uid().to_owned();
    cluster.partitioned = vec!["n1".into()];
    let decision = cluster.advance(60);
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1 not ready", "web-1 n2 web:1"]);
    assert_eq!(
        decision.reasons[&pod_key("web-0")],
        "no heartbeat from n1 for over 6s: a stateful set pod must be unique, so it is not replaced until n1 is deleted, \
         and continues if n1 returns"
    );
    cluster.partitioned.clear();
    cluster.advance(2);
    assert_eq!(pod_lines(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1"]);
    assert_eq!(cluster.get(&pod_key("web-0")).object.uid(), uid);

    cluster.partitioned = vec!["n1".into()];
    cluster.advance(10);
    cluster.remove(&NODES.key(None, "n1").unwrap());
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web-0 n3 web:1", "web-1 n2 web:1"]);
}

#[test]
fn retention_policy_deletes_claims() {
    let mut cluster = cluster();
    let policy = json!({"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"}});
    let key = cluster.apply(set(3, &policy));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"replicas": 2}}));
    cluster.run();
    assert_eq!(claims(&cluster), ["data-web-0", "data-web-1"]);

    // A pod that is scaled up again before it terminates keeps its claim.
    cluster.patch(&key, &json!({"spec": {"replicas": 1}}));
    cluster.settle();
    let before =
        cluster.objects.find(&PERSISTENTVOLUMECLAIMS, Some("default"), "data-web-1").unwrap().object.uid().to_owned();
    cluster.patch(&key, &json!({"spec": {"replicas": 2}}));
    cluster.run();
    let after =
        cluster.objects.find(&PERSISTENTVOLUMECLAIMS, Some("default"), "data-web-1").unwrap().object.uid().to_owned();
    assert_eq!(before, after);

    cluster.remove(&key);
    cluster.run();
    assert_eq!((pod_lines(&cluster), claims(&cluster)), (vec![], vec![]));
}

#[test]
fn foreign_pod_with_same_name_is_left_alone() {
    let mut cluster = cluster();
    cluster.apply(pod("web-0"));
    let key = cluster.apply(set(1, &json!({})));
    let decision = cluster.run();
    assert_eq!(pod_lines(&cluster).len(), 1);
    assert_eq!(decision.reasons[&key], "pod web-0 already exists and is not owned by this stateful set");
}

#[test]
fn prunes_revisions_to_history_limit() {
    let mut cluster = cluster();
    let key = cluster.apply(set(1, &json!({"revisionHistoryLimit": 2})));
    cluster.run();
    for version in 2..8 {
        update_image(&mut cluster, &key, &format!("web:{version}"));
        cluster.run();
    }
    assert_eq!(cluster.objects.list(&CONTROLLERREVISIONS).count(), 3);
    update_image(&mut cluster, &key, "web:6");
    cluster.run();
    assert_eq!(cluster.objects.list(&CONTROLLERREVISIONS).count(), 3, "an earlier revision is reused");
}

#[test]
fn repeated_decision_creates_pods_once() {
    let mut cluster = cluster();
    cluster.apply(set(3, &json!({"podManagementPolicy": "Parallel"})));
    let [ours, theirs] = [(); 2].map(|()| cluster.decide_each(&STATEFULSETS, reconcile));
    assert_eq!((cluster.execute(&ours), cluster.execute(&theirs)), (0, theirs.operations.len()));
    assert_eq!(pod_lines(&cluster).len(), 3);
}

#[test]
fn pod_rejected_for_its_host_port_is_recreated_after_a_backoff() {
    let (mut cluster, ports) = (cluster(), json!([{"containerPort": 80, "hostPort": 80}]));
    let (mut holder, mut web) = (pod("holder"), set(1, &json!({"volumeClaimTemplates": []})));
    for spec in [&mut holder["spec"], &mut web["spec"]["template"]["spec"]] {
        (spec["nodeName"], spec["containers"][0]["ports"]) = ("n1".into(), ports.clone());
    }
    cluster.apply(holder);
    cluster.apply(web);
    cluster.settle();
    let key = PODS.key(Some("default"), "web-0").unwrap();
    let first = cluster.get(&key).object.clone();
    assert_eq!(first.as_pod().node_name(), Some("n1"));
    cluster.patch(&key, &json!({"status": {"phase": "Failed", "reason": HOST_PORT_CONFLICT}}));
    cluster.settle();
    assert!(!cluster.get(&key).object.is_terminating());
    cluster.advance(REJECTION_BACKOFF.as_secs());
    cluster.run();
    assert_ne!(cluster.get(&key).object.uid(), first.uid());
}
