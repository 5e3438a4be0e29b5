//! Taint eviction tests.

use quorate_objects::kinds::{NODES, PODS};
use quorate_proto::version::Version;
use quorate_proto::{
    clock::rfc3339,
    ids::{ClusterId, NodeId},
    kv::key::Key,
};
use serde_json::json;

use super::*;
use crate::{
    object::edit::condition_field,
    testing::{Cluster, deployment, pod, replicaset, statefulset},
};

/// Returns a cluster with one replica on each of three nodes, after `n3` has timed out.
fn with_displaced_pod() -> (Cluster, Key) {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(replicaset("web", 3));
    cluster.run();
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(6);
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Running", "web n1 Ready"]);
    let displaced = cluster.objects.list(&PODS).find(|pod| pod.object.as_pod().is_displaced()).unwrap().key.clone();
    (cluster, displaced)
}

#[test]
fn original_stays_if_node_returns_within_five_minutes() {
    let (mut cluster, original) = with_displaced_pod();
    let deadline = rfc3339(cluster.context().wall + RECOVERY_PERIOD);
    let revision = store_revision(&cluster);
    let decision = cluster.advance(298);
    assert_eq!(store_revision(&cluster), revision, "the pod must be written once");
    let why = "no heartbeat from n3 for over 6s: the pod may be replaced on another node in the meantime, and is kept if n3 \
        returns before";
    assert_eq!(decision.reasons[&original], format!("{why} {deadline}"));
    cluster.partitioned.clear();
    cluster.advance(1);
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Ready"]);
    assert!(!cluster.get(&original).object.as_pod().is_displaced());
}

#[test]
fn replacement_stays_after_five_minutes() {
    let (mut cluster, original) = with_displaced_pod();
    let decision = cluster.advance(300);
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Terminating", "web n1 Ready"]);
    let why = "no heartbeat from n3 for over 6s: the pod is replaced on another node if still needed, and terminates \
        when n3 returns or is deleted";
    assert_eq!(decision.reasons[&original], why);
    cluster.partitioned.clear();
    cluster.advance(1);
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n1 Ready"]);
}

#[test]
fn replacement_is_retired_only_for_a_ready_original() {
    for (recovers, last) in [(true, "web n3 Ready"), (false, "web n1 Ready")] {
        let (mut cluster, original) = with_displaced_pod();
        let unready = json!({"metadata": {"annotations": {"test/broken": "yes"}}, "status": {"reason": null}});
        cluster.partitioned.clear();
        cluster.last_heartbeat.insert("n3".into(), cluster.now);
        cluster.patch(&original, &unready);
        cluster.advance(60);
        assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Running", "web n1 Ready"]);
        if recovers {
            cluster.patch(&original, &json!({"metadata": {"annotations": {"test/broken": null}}}));
        }
        cluster.advance(240);
        assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", last]);
    }
}

#[test]
fn originals_stay_if_replacements_fit_only_on_their_node() {
    let mut cluster = Cluster::with_nodes(3);
    let mut web = deployment("web", 2, "web:1");
    web["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "n3"});
    cluster.apply(web);
    cluster.run();
    let keys = |cluster: &Cluster| cluster.objects.list(&PODS).map(|pod| pod.key.clone()).collect::<Vec<_>>();
    let originals = keys(&cluster);
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(10);
    assert_eq!(cluster.show(), ["web n3 Running", "web n3 Running"]);
    cluster.partitioned.clear();
    cluster.advance(1);
    assert_eq!(keys(&cluster), originals);
}

#[test]
fn pod_that_fits_no_other_node_waits_until_that_is_declared_off() {
    let mut cluster = Cluster::with_nodes(3);
    let mut db = statefulset("db", 1, "db:1");
    db["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "n3"});
    db["spec"]["volumeClaimTemplates"] = json!([]);
    cluster.apply(db);
    cluster.run();
    let is_evicted = |cluster: &Cluster| {
        cluster.objects.list(&PODS).all(|pod| pod.object.is_terminating() || pod.object.as_pod().node_name().is_none())
    };
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(10);
    cluster.advance(3600);
    assert!(!is_evicted(&cluster), "{:?}", cluster.show());

    let taint = json!({"key": OUT_OF_SERVICE, "effect": NO_EXECUTE});
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"taints": [taint]}}));
    cluster.advance(10);
    assert!(is_evicted(&cluster), "{:?}", cluster.show());
}

#[test]
fn displaced_pod_blocks_neither_quota_nor_rollout() {
    let mut cluster = Cluster::with_nodes(3);
    let quota = cluster.apply(
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "pods"}, "spec": {"hard": {"pods": "3"}}}),
    );
    cluster.apply(deployment("web", 3, "web:1"));
    cluster.run();
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(6);
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Running", "web n1 Ready"]);
    cluster.remove(&quota);
    cluster.apply(deployment("web", 3, "web:2"));
    cluster.advance(1);
    assert_eq!(cluster.show()[0], "web n3 Terminating", "the old revision must not return");
    assert_eq!(cluster.deployment("web").at(&["status", "updatedReplicas"]), Some(&3.into()));
}

/// Returns a cluster whose only pod runs on `n1` and mounts a host path.
fn with_host_path(path: &str, is_read_only: bool) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    let mut web = replicaset("web", 1);
    let spec = &mut web["spec"]["template"]["spec"];
    spec["volumes"] = json!([{"name": "data", "hostPath": {"path": path}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data", "readOnly": is_read_only}]);
    cluster.apply(web);
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready"]);
    cluster
}

#[test]
fn writer_of_a_host_path_keeps_its_place_for_five_minutes() {
    for (path, is_read_only, pods) in [("/srv/uploads", false, 1), ("/srv/uploads", true, 2), ("/run/app", false, 2)] {
        let mut cluster = with_host_path(path, is_read_only);
        cluster.partitioned = vec!["n1".into()];
        cluster.advance(300);
        assert_eq!(cluster.show().len(), pods, "{path}, read-only: {is_read_only}");
        cluster.advance(10);
        assert_eq!(cluster.show(), ["web n1 Terminating", "web n2 Ready"]);
    }
}

#[test]
fn writer_of_a_host_path_waits_for_a_reboot_or_an_engine() {
    for reason in [NODE_SHUTDOWN, CONTAINERS_ENDED] {
        let mut cluster = with_host_path("/srv/uploads", false);
        let ready = json!({"type": "Ready", "status": "False", "reason": reason});
        cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": {"conditions": [ready]}}));
        let has_moved = |cluster: &Cluster| cluster.show().iter().any(|line| !line.contains("n1"));
        cluster.advance(290);
        assert!(!has_moved(&cluster), "{reason}");
        cluster.advance(30);
        assert!(has_moved(&cluster), "{reason}");
    }
}

#[test]
fn bare_pod_is_evicted_after_five_minutes() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(pod("a"));
    cluster.run();
    cluster.partitioned = vec!["n1".into()];
    cluster.advance(305);
    assert_eq!(cluster.show(), ["a n1 Running"]);
    cluster.advance(1);
    assert_eq!(cluster.show(), ["a n1 Terminating"]);
    cluster.remove(&NODES.key(None, "n1").unwrap());
    cluster.run();
    assert_eq!(cluster.show(), [""; 0]);
}

#[test]
fn force_deleted_pod_is_removed_once_node_is_lost() {
    let mut cluster = Cluster::with_nodes(3);
    let keys = ["forced", "deleted"].map(|name| {
        let mut bound = pod(name);
        bound["spec"]["nodeName"] = "n1".into();
        cluster.apply(bound)
    });
    cluster.run();
    cluster.partitioned = vec!["n1".into()];
    let deletion = |annotations: serde_json::Value| json!({"metadata": {"annotations": annotations, "deletionTimestamp": "2027-01-15T08:00:01Z", "deletionGracePeriodSeconds": 1}});
    cluster.patch(&keys[0], &deletion(json!({FORCED: "true"})));
    cluster.patch(&keys[1], &deletion(json!({})));
    cluster.advance(3);
    assert_eq!(cluster.show().len(), 2, "the node may still confirm termination");
    cluster.advance(7);
    assert_eq!(cluster.show(), ["deleted n1 Terminating"]);
}

#[test]
fn explicit_toleration_seconds_are_honoured() {
    let mut cluster = Cluster::with_nodes(3);
    for (name, seconds) in [("short", json!(5)), ("long", json!(300)), ("ever", json!(null))] {
        let mut tolerant = pod(name);
        tolerant["spec"]["nodeName"] = "n3".into();
        tolerant["spec"]["tolerations"] =
            json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": seconds}]);
        cluster.apply(tolerant);
    }
    cluster.run();
    cluster.partitioned = vec!["n3".into()];
    let ready = |cluster: &Cluster| cluster.show().iter().filter(|line| line.ends_with("Ready")).count();
    cluster.advance(5);
    assert_eq!(ready(&cluster), 3);
    let decision = cluster.advance(2);
    assert_eq!(ready(&cluster), 0, "pods on an unreachable node must not be ready");
    assert!(decision.wake_at.is_some_and(|wake| wake <= cluster.now + Duration::from_secs(5)));
    let ending = |cluster: &Cluster| {
        cluster
            .show()
            .iter()
            .filter(|line| line.ends_with("Terminating"))
            .map(|line| line[..4].trim().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(ending(&cluster), [""; 0]);
    cluster.advance(5);
    assert_eq!(ending(&cluster), ["shor"]);
    cluster.advance(294);
    assert_eq!(ending(&cluster), ["shor", "long"]);
    cluster.advance(1000);
    assert_eq!(ending(&cluster).len(), 2, "a toleration without a limit never expires");
    cluster.partitioned.clear();
    cluster.advance(1);
    assert_eq!(cluster.show(), ["ever n3 Ready"]);
}

#[test]
fn pods_get_five_minutes_while_runtime_is_down() {
    let ends_after = |reason: &str, tolerations: &serde_json::Value| {
        let mut cluster = Cluster::with_nodes(3);
        let mut job = pod("job");
        job["spec"]["nodeName"] = "n3".into();
        job["spec"]["tolerations"] = tolerations.clone();
        cluster.apply(job);
        cluster.run();
        let ready = json!({"type": "Ready", "status": "False", "reason": reason});
        cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"status": {"conditions": [ready]}}));
        (1..400).find(|_| {
            cluster.advance(1);
            cluster.show().is_empty()
        })
    };
    let tolerant = json!([{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30}]);
    for (reason, tolerations, expected) in [
        ("RuntimeNotReady", json!([]), 300..310),
        ("ContainersEnded", json!([]), 1..10),
        ("NodeShutdown", json!([]), 1..10),
        ("RuntimeNotReady", tolerant.clone(), 30..40),
        ("ContainersEnded", tolerant, 30..40),
    ] {
        let after = ends_after(reason, &tolerations);
        assert!(after.is_some_and(|seconds| expected.contains(&seconds)), "{reason} {tolerations}: {after:?}");
    }
}

#[test]
fn ready_pod_stays_on_a_node_that_only_cannot_start_containers() {
    let mut cluster = Cluster::with_nodes(3);
    let five_minutes = json!([{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]);
    for name in ["running", "broken"] {
        let mut pod = pod(name);
        pod["spec"]["nodeName"] = "n3".into();
        pod["spec"]["tolerations"] = five_minutes.clone();
        cluster.apply(pod);
    }
    cluster.run();
    let mut unready = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    unready["metadata"] = json!({"annotations": {"test/broken": "true"}});
    cluster.patch(&PODS.key(Some("default"), "broken").unwrap(), &unready);
    let failing = json!({"type": "ContainersFailing", "status": "True"});
    let ready = json!({"type": "Ready", "status": "False", "reason": "RuntimeNotReady"});
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"status": {"conditions": [failing, ready]}}));
    for _ in 0..40 {
        cluster.advance(10);
    }
    let shown = cluster.show().join("\n");
    assert!(shown.contains("running") && !shown.contains("Terminating") && !shown.contains("broken"), "{shown}");
}

#[test]
fn new_leader_restarts_runtime_down_toleration_once() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(replicaset("web", 6));
    cluster.run();
    let ready = json!({"type": "Ready", "status": "False", "reason": "RuntimeNotReady"});
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"status": {"conditions": [ready]}}));
    let there = |cluster: &Cluster| cluster.show().iter().filter(|line| line.contains("n3")).count();
    cluster.advance(100);
    cluster.change_leader();
    // `advance` asserts that no transaction is stale.
    cluster.advance(290);
    assert_eq!(there(&cluster), 2);
    cluster.advance(20);
    assert_eq!((there(&cluster), cluster.show().len()), (0, 6));
}

#[test]
fn slow_node_gets_three_minutes_after_cold_start() {
    let ends_after = |led_before: Option<&str>| {
        let mut cluster = Cluster::with_nodes(3);
        cluster.apply(replicaset("web", 3));
        cluster.run();
        cluster.last_heartbeat.clear();
        cluster.change_leader();
        cluster.previous_leader = led_before.map(|leader| (leader.to_owned(), cluster.now));
        cluster.partitioned = vec!["n3".into()];
        (1..400).find(|_| {
            cluster.advance(1);
            cluster.show().len() == 4
        })
    };
    assert_eq!([Some("n1"), None].map(ends_after), [Some(6), Some(186)]);
}

#[test]
fn node_gets_a_minute_in_its_turn_of_an_upgrade() {
    let displaced_after = |active: NodeId| {
        let (mut cluster, id) = (Cluster::with_nodes(3), ClusterId(7));
        cluster.apply(replicaset("web", 3));
        cluster.run();
        let identity = json!({"spec": {"providerID": format!("quorate://{id}/{}", NodeId(3))}});
        cluster.patch(&NODES.key(None, "n3").unwrap(), &identity);
        cluster.apply(json!({
            "apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
            "spec": {"clusterId": id},
        }));
        let upgrade = Upgrade { active: vec![active], ..Upgrade::new("a".to_owned(), id, Version::new(0, 3, 0)) };
        let txn = upgrade.write(&cluster.objects).unwrap();
        cluster.commit(&txn).unwrap();
        cluster.partitioned = vec!["n3".into()];
        (1..400).find(|_| {
            cluster.advance(1);
            cluster.show().len() == 4
        })
    };
    assert_eq!([NodeId(2), NodeId(3)].map(displaced_after), [Some(6), Some(66)]);
}

#[test]
fn user_taint_evicts_intolerant_pods() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.apply(replicaset("web", 2));
    cluster.run();
    let taint = json!({"spec": {"taints": [{"key": "maintenance", "effect": "NoExecute"}]}});
    cluster.patch(&NODES.key(None, "n1").unwrap(), &taint);
    cluster.run();
    assert_eq!(cluster.show(), ["web n2 Ready", "web n2 Ready"]);
}

#[test]
fn out_of_service_taint_frees_pod_names() {
    for effect in ["NoExecute", "NoSchedule"] {
        let mut cluster = Cluster::with_nodes(3);
        let mut db = statefulset("db", 3, "db:1");
        db["spec"]["volumeClaimTemplates"] = json!([]);
        cluster.apply(db);
        cluster.run();
        cluster.partitioned = vec!["n3".into()];
        cluster.advance(60);
        assert_eq!(cluster.show(), ["db n1 Ready", "db n2 Ready", "db n3 Running"]);
        let taint = json!({"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": effect});
        cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"taints": [taint]}}));
        cluster.advance(1);
        assert_eq!(cluster.show(), ["db n1 Ready", "db n2 Ready", "db n1 Ready"], "{effect}");
    }
}

#[test]
fn out_of_service_taint_applies_during_a_mass_outage() {
    let mut cluster = Cluster::with_nodes(5);
    cluster.apply(deployment("web", 5, "web:1"));
    cluster.run();
    cluster.partitioned = ["n3", "n4", "n5"].map(str::to_owned).into();
    cluster.advance(10);
    let taint = json!({"key": OUT_OF_SERVICE, "effect": "NoExecute"});
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"taints": [taint]}}));
    cluster.advance(1);
    assert_eq!(["n3", "n4", "n5"].map(|node| cluster.objects.pods_on_node(node).count()), [0, 1, 1]);
}

#[test]
fn mass_outage_suspends_eviction_and_binding() {
    let mut cluster = Cluster::with_nodes(5);
    cluster.apply(deployment("web", 5, "web:1"));
    cluster.run();
    let before = cluster.show();
    cluster.partitioned = ["n3", "n4", "n5"].map(str::to_owned).into();
    cluster.advance(60);
    assert_eq!(cluster.show(), before);
    for name in ["a", "b", "c"] {
        cluster.apply(pod(name));
    }
    cluster.advance(1);
    assert!(
        cluster.show()[5..].iter().all(|line| line.contains(" n1 ") || line.contains(" n2 ")),
        "{:?}",
        cluster.show()
    );
}

/// Returns the reason, message and `Ready` condition of each pod on a node.
fn pod_statuses(cluster: &Cluster, node: &str) -> Vec<String> {
    let pods = cluster.objects.list(&PODS).filter(|pod| pod.object.as_pod().node_name() == Some(node));
    let statuses = pods.map(|pod| {
        let text = |path: &[&str]| pod.object.text(path).unwrap_or("-").to_owned();
        let ready = |field| condition_field(&pod.object, "Ready", field).unwrap_or("-").to_owned();
        let (status, message) = (text(&["status", "reason"]), text(&["status", "message"]));
        format!("{status} {message} | {} {}", ready("status"), ready("reason"))
    });
    statuses.collect()
}

/// Returns the store's revision, which increases with every write.
fn store_revision(cluster: &Cluster) -> quorate_proto::kv::txn::Revision {
    cluster.objects.revision()
}

#[test]
fn node_lost_status_is_written_once_and_cleared() {
    let mut cluster = Cluster::with_nodes(3);
    let mut alone = pod("alone");
    alone["spec"]["nodeName"] = "n3".into();
    alone["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": 0}]);
    cluster.apply(alone);
    let mut tolerant = pod("patient");
    tolerant["spec"]["nodeName"] = "n3".into();
    tolerant["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": 300}]);
    cluster.apply(tolerant);
    cluster.run();
    let healthy = pod_statuses(&cluster, "n3");
    assert_eq!(healthy, ["- - | True -", "- - | True -"]);

    cluster.partitioned = vec!["n3".into()];
    cluster.advance(6);
    let lost = pod_statuses(&cluster, "n3");
    assert_eq!(
        lost[0],
        "NodeLost no heartbeat from n3 for over 6s: the pod terminates when n3 returns or is deleted | False NodeNotReady"
    );
    let evicted_at = rfc3339(cluster.context().wall + Duration::from_secs(300));
    assert_eq!(
        lost[1],
        format!(
            "NodeLost no heartbeat from n3 for over 6s: the pod will be evicted at {evicted_at} unless n3 returns | \
             False NodeNotReady"
        )
    );

    let revision = store_revision(&cluster);
    cluster.advance(120);
    assert_eq!(
        (pod_statuses(&cluster, "n3"), store_revision(&cluster)),
        (lost, revision),
        "the status must be written once"
    );

    cluster.partitioned.clear();
    cluster.advance(1);
    assert_eq!(pod_statuses(&cluster, "n3"), ["- - | True -"], "one pod has terminated and the other has recovered");
}

/// Creates a pod with a 300 s toleration on a node that has just been tainted by a clock that is
/// `seconds` ahead.
fn tainted_with_clock_offset(seconds: i64) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    let mut tolerant = pod("patient");
    tolerant["spec"]["nodeName"] = "n3".into();
    tolerant["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": 300}]);
    cluster.apply(tolerant);
    cluster.run();
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(6);
    let added = rfc3339(Timestamp::from_second(cluster.context().wall.as_second() + seconds).unwrap());
    let taints = ["NoSchedule", "NoExecute"]
        .map(|effect| json!({"key": "node.kubernetes.io/unreachable", "effect": effect, "timeAdded": added}));
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"taints": taints}}));
    cluster
}

#[test]
fn future_taint_time_does_not_extend_toleration() {
    let mut cluster = tainted_with_clock_offset(3600);
    cluster.advance(1);
    let revision = store_revision(&cluster);
    cluster.advance(299);
    assert_eq!(
        (cluster.show(), store_revision(&cluster)),
        (vec!["patient n3 Running".to_owned()], revision),
        "the status must be written once"
    );
    cluster.advance(1);
    assert_eq!(cluster.show(), ["patient n3 Terminating"]);
}

#[test]
fn past_taint_time_does_not_shorten_toleration() {
    let mut cluster = tainted_with_clock_offset(-3600);
    cluster.leading_since = cluster.now;
    cluster.advance(6);
    let revision = store_revision(&cluster);
    cluster.advance(293);
    assert_eq!(
        (cluster.show(), store_revision(&cluster)),
        (vec!["patient n3 Running".to_owned()], revision),
        "the status must be written once"
    );
    cluster.advance(1);
    assert_eq!(cluster.show(), ["patient n3 Terminating"]);
}

#[test]
fn pod_bound_to_lost_node_reports_node_lost() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(6);
    let mut late = pod("late");
    late["spec"]["nodeName"] = "n3".into();
    late["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
    cluster.apply(late);
    cluster.advance(1);
    assert_eq!(
        pod_statuses(&cluster, "n3"),
        ["NodeLost no heartbeat from n3 for over 6s: the pod stays bound to n3, because it can run nowhere else or \
             tolerates this | False NodeNotReady"]
    );
}

#[test]
fn pods_stay_ready_and_report_mass_outage() {
    let mut cluster = Cluster::with_nodes(5);
    cluster.apply(replicaset("web", 5));
    cluster.run();
    cluster.partitioned = ["n3", "n4", "n5"].map(str::to_owned).into();
    cluster.advance(7);
    let why = "NodeLost no heartbeat from n4 for over 6s; 3 of 5 nodes became unreachable or not ready at once: eviction \
        is suspended because the leader may be partitioned | True -";
    assert_eq!(pod_statuses(&cluster, "n4"), [why]);
    assert_eq!(pod_statuses(&cluster, "n1"), ["- - | True -"]);
    let revision = store_revision(&cluster);
    cluster.advance(600);
    assert_eq!(
        (pod_statuses(&cluster, "n4"), store_revision(&cluster)),
        (vec![why.to_owned()], revision),
        "the status must be written once"
    );

    // Only one node returns. Two of five is not a majority, so eviction resumes.
    cluster.partitioned.remove(0);
    cluster.advance(8);
    assert_eq!(pod_statuses(&cluster, "n3"), ["- - | True -"]);
    assert!(
        pod_statuses(&cluster, "n4")[0]
            .starts_with("NodeLost no heartbeat from n4 for over 6s: the pod may be replaced on another node")
    );
    assert_eq!(cluster.show().iter().filter(|line| line.ends_with("Ready")).count(), 5, "{:?}", cluster.show());
}

#[test]
fn eviction_is_stale_if_node_reports_meanwhile() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(replicaset("web", 3));
    cluster.run();
    cluster.partitioned = vec!["n3".into()];
    cluster.now = cluster.now + Duration::from_secs(7);
    for node in ["n1", "n2"] {
        cluster.last_heartbeat.insert(node.into(), cluster.now);
    }
    let marked = cluster.decide_with(crate::controllers::node_lifecycle::reconcile);
    cluster.execute(&marked);
    let late = cluster.decide_with(reconcile);
    assert!(!late.operations.is_empty());
    cluster.set_node_ready("n3", "True");
    assert_eq!(cluster.execute(&late), late.operations.len(), "every transaction must be stale");
    assert_eq!(pod_statuses(&cluster, "n3"), ["- - | True -"]);
}

#[test]
fn mass_outage_also_suspends_earlier_evictions() {
    let mut cluster = Cluster::with_nodes(6);
    let mut tolerant = pod("patient");
    tolerant["spec"]["nodeName"] = "n6".into();
    tolerant["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": 60}]);
    cluster.apply(tolerant);
    cluster.run();
    cluster.partitioned = vec!["n6".into()];
    cluster.advance(7);
    cluster.partitioned.extend(["n3", "n4", "n5"].map(str::to_owned));
    cluster.advance(100);
    let suspended = "NodeLost no heartbeat from n6 for over 6s; 3 of 5 nodes became unreachable or not ready at once: \
        eviction is suspended because the leader may be partitioned | False NodeNotReady";
    assert_eq!(
        (pod_statuses(&cluster, "n6"), cluster.show()),
        (vec![suspended.to_owned()], vec!["patient n6 Running".to_owned()])
    );
}

#[test]
fn leaving_node_respects_disruption_budget() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.apply(deployment("web", 4, "web:1"));
    cluster.apply(json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
        "spec": {"minAvailable": 3, "selector": {"matchLabels": {"app": "web"}}}}));
    cluster.run();
    let leaving =
        json!({"spec": {"unschedulable": true, "taints": [{"key": "quorate.dev/leaving", "effect": "NoExecute"}]}});
    cluster.patch(&NODES.key(None, "n2").unwrap(), &leaving);
    loop {
        let decision = cluster.settle();
        let ready = cluster.active("web").iter().filter(|pod| pod.object.as_pod().is_ready()).count();
        assert!(ready >= 3, "{:?}", cluster.show());
        if !cluster.step_agents() {
            break;
        }
        let waits = "the disruption budget `web` needs 3 healthy pods and has 3 currently";
        assert!(
            cluster.show().iter().all(|pod| !pod.contains("n2")) || decision.reasons.values().any(|why| why == waits)
        );
    }
    assert_eq!(cluster.show(), ["web n1 Ready"; 4]);
}
