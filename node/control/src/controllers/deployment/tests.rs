//! Deployment controller tests.

use std::time::Duration;

use quorate_policy::workload::rollout::ROLLOUT_OPTIONS;
use quorate_proto::kv::key::Key;
use serde_json::json;

use super::*;
use crate::{
    object::edit::number,
    testing::{Cluster, claim, deployment, pod_with_claim},
};

fn images(cluster: &Cluster) -> Vec<String> {
    let image =
        |pod: &&Stored| pod.object.at(&["spec", "containers"]).unwrap()[0]["image"].as_str().unwrap().to_owned();
    cluster.active("web").iter().map(image).collect()
}

fn status(cluster: &Cluster, field: &str) -> i64 {
    number(cluster.deployment("web"), &["status", field]).unwrap()
}

fn condition(cluster: &Cluster, kind: &str) -> (String, String) {
    let condition = cluster.deployment("web").condition(kind).unwrap();
    (condition["status"].as_str().unwrap().to_owned(), condition["reason"].as_str().unwrap().to_owned())
}

fn sets(cluster: &Cluster) -> Vec<(String, i64)> {
    let mut sets: Vec<_> = cluster.objects.list(&REPLICASETS).collect();
    sets.sort_by_key(|set| revision(&set.object));
    sets.iter().map(|set| (set.object.annotation(REVISION).unwrap().to_owned(), spec_replicas(&set.object))).collect()
}

fn update_image(cluster: &mut Cluster, key: &Key, image: &str) {
    cluster.patch(key, &json!({"spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}}}));
}

#[test]
fn runs_replicas_and_reports_status() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(deployment("web", 3, "web:1"));
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Ready"]);
    for field in ["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"] {
        assert_eq!(status(&cluster, field), 3, "{field}");
    }
    assert_eq!((status(&cluster, "unavailableReplicas"), status(&cluster, "observedGeneration")), (0, 1));
    assert_eq!(condition(&cluster, "Available"), ("True".into(), "MinimumReplicasAvailable".into()));
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
    assert_eq!(cluster.deployment("web").annotation(REVISION), Some("1"));
    let set = cluster.objects.list(&REPLICASETS).next().unwrap();
    let hash = set.object.label("pod-template-hash").unwrap();
    assert_eq!(set.object.name(), format!("web-{hash}"));
    let pod = &cluster.active("web")[0].object;
    assert_eq!(pod.label("pod-template-hash"), Some(hash));
    assert!(pod.name().starts_with(&format!("web-{hash}-")));
}

#[test]
fn new_revision_keeps_the_pin_of_a_digest_but_not_that_of_a_tag() {
    const PIN: &str = "images.quorate.dev/web";
    for (image, expected) in [("web:1@sha256:0a", 2), ("web:1", 1)] {
        let mut cluster = Cluster::with_nodes(1);
        let key = cluster.apply(deployment("web", 1, image));
        cluster.run();
        let first = cluster.objects.list(&REPLICASETS).next().unwrap().key.clone();
        cluster.patch(&first, &json!({"metadata": {"annotations": {PIN: format!("{image} sha256:1b")}}}));
        cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"changed": "true"}}}}}));
        cluster.run();
        let pinned = cluster.objects.list(&REPLICASETS).filter(|set| set.object.annotation(PIN).is_some());
        assert_eq!((sets(&cluster).len(), pinned.count()), (2, expected), "{image}");
    }
}

#[test]
fn pod_that_stays_completed_completes_the_rollout() {
    let mut cluster = Cluster::with_nodes(1);
    let mut setup = deployment("web", 1, "web:1");
    let options = r#"{"containers": {"web": {"staysCompleted": true}}}"#;
    setup["spec"]["template"]["metadata"]["annotations"] = json!({"quorate.dev/container-options": options});
    cluster.apply(setup);
    cluster.settle();
    let pod = cluster.active("web")[0].key.clone();
    let container = json!({"name": "web", "state": {"terminated": {"exitCode": 0}}});
    cluster.patch(&pod, &json!({"status": {"phase": "Running", "containerStatuses": [container]}}));
    cluster.settle();
    assert_eq!(cluster.active("web")[0].key, pod);
    assert_eq!(status(&cluster, "readyReplicas"), 0);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn rolling_update_respects_surge_and_availability() {
    let mut cluster = Cluster::with_nodes(3);
    let key = cluster.apply(deployment("web", 3, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    let mut steps = 0;
    loop {
        let decision = cluster.decide();
        let acted = cluster.step_agents();
        if decision.operations.is_empty() && !acted {
            break;
        }
        cluster.execute(&decision);
        let active = cluster.active("web");
        assert!(active.len() <= 4, "{:?}", cluster.show());
        assert!(active.iter().filter(|pod| pod.object.as_pod().is_ready()).count() >= 3, "{:?}", cluster.show());
        steps += 1;
        assert!(steps < 200, "{:?}", cluster.show());
    }
    assert_eq!(images(&cluster), ["web:2"; 3]);
    assert_eq!(sets(&cluster), [("1".to_owned(), 0), ("2".to_owned(), 3)]);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn old_pod_terminates_before_new_pod_uses_its_claim() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.apply(quorate_storage::persistent_volume::class());
    cluster.apply(claim("data"));
    let mut manifest = deployment("web", 1, "web:1");
    let spec = &mut manifest["spec"]["template"]["spec"];
    spec["volumes"] = pod_with_claim("web", "data")["spec"]["volumes"].clone();
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let key = cluster.apply(manifest);
    cluster.run();
    assert_eq!(condition(&cluster, "Available").0, "True");
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"version": "2"}}}}}));
    loop {
        let decision = cluster.decide();
        if decision.operations.is_empty() {
            break;
        }
        cluster.execute(&decision);
        assert!(cluster.active("web").len() < 2, "{:?}", cluster.show());
    }
    assert_eq!(cluster.show(), ["web n1 Terminating", "web n1 Pending"]);
    assert_eq!(condition(&cluster, "Available").0, "False", "unavailable until the new pod is ready");
    cluster.run();
    assert_eq!((cluster.show(), condition(&cluster, "Available").0), (vec!["web n1 Ready".to_owned()], "True".into()));
}

#[test]
fn rolls_out_sets_too_large_for_one_transaction() {
    let mut cluster = Cluster::with_nodes(2);
    let mut large = deployment("web", 4, "web:1"); // Scales one set up and the other down in the same step.
    large["spec"]["template"]["metadata"]["annotations"] = json!({"notes": "x".repeat(700_000)});
    let key = cluster.apply(large);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 4]);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn broken_rollout_stalls_and_exceeds_deadline() {
    let mut cluster = Cluster::with_nodes(3);
    let mut manifest = deployment("web", 3, "web:1");
    manifest["spec"]["progressDeadlineSeconds"] = 60.into();
    let key = cluster.apply(manifest);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "yes"}}}}}));
    let decision = cluster.run();
    assert_eq!(cluster.active("web").len(), 4);
    assert_eq!(status(&cluster, "availableReplicas"), 3, "the old pods keep running");
    assert_eq!(decision.reasons[&key], "1 of 3 replicas are updated, 3 available");
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "ReplicaSetUpdated".into()));
    cluster.advance(59);
    assert_eq!(condition(&cluster, "Progressing").0, "True");
    cluster.advance(2);
    assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));

    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": null}}}}));
    cluster.run();
    assert_eq!(sets(&cluster), [("2".to_owned(), 0), ("3".to_owned(), 3)], "the first set is reused as revision 3");
    assert_eq!(cluster.active("web").len(), 3);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn future_progress_time_does_not_suspend_the_deadline() {
    let (mut cluster, key) = failing_rollout(|_| {});
    let progressing = json!({"type": "Progressing", "status": "True", "reason": "ReplicaSetUpdated",
        "lastUpdateTime": "2037-01-15T08:20:00Z"});
    cluster.patch(&key, &json!({"status": {"conditions": [progressing]}}));
    cluster.advance(65);
    assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));
}

#[test]
fn undo_reuses_set_despite_empty_fields() {
    let mut cluster = Cluster::with_nodes(3);
    let mut web = deployment("web", 3, "web:1");
    web["spec"]["template"]["spec"]["containers"][0]["stdin"] = false.into();
    let key = cluster.apply(web);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    let undo = |resources: serde_json::Value| {
        let container = json!({"name": "web", "image": "web:1", "resources": resources});
        json!({"spec": {"template": {"spec": {"containers": [container]}}}})
    };
    cluster.patch(&key, &undo(json!({})));
    cluster.run();
    assert_eq!(sets(&cluster), [("2".to_owned(), 0), ("3".to_owned(), 3)], "the first set is reused as revision 3");
    cluster.patch(&key, &undo(json!({"limits": {"memory": "64Mi"}})));
    cluster.run();
    assert_eq!(sets(&cluster).len(), 3, "a memory limit makes it a different template");
}

#[test]
fn running_set_wins_among_equal_templates() {
    let mut cluster = Cluster::with_nodes(3);
    let key = cluster.apply(deployment("web", 3, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    // Simulate an earlier release, which treated these templates as different.
    let first = cluster.objects.list(&REPLICASETS).find(|set| revision(&set.object) == Some(1)).unwrap().key.clone();
    let container = json!({"name": "web", "image": "web:2", "resources": {}});
    cluster.patch(&first, &json!({"spec": {"template": {"spec": {"containers": [container]}}}}));
    cluster.run();
    assert_eq!(sets(&cluster), [("1".to_owned(), 0), ("2".to_owned(), 3)]);
}

/// Creates a Deployment with automatic rollback whose second revision is broken.
fn failing_rollout(manifest: impl FnOnce(&mut serde_json::Value)) -> (Cluster, Key) {
    let mut cluster = Cluster::with_nodes(3);
    let mut web = deployment("web", 3, "web:1");
    web["metadata"]["annotations"] = json!({"quorate.dev/auto-rollback": "true"});
    web["spec"]["progressDeadlineSeconds"] = 60.into();
    manifest(&mut web);
    let key = cluster.apply(web);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "yes"}}}}}));
    cluster.run();
    (cluster, key)
}

#[test]
fn auto_rollback_runs_last_good_revision_after_deadline() {
    let (mut cluster, key) = failing_rollout(|_| {});
    cluster.advance(59);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 1)]);
    let template = cluster.get(&key).object.at(&["spec"]).cloned();
    let decision = cluster.advance(2);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0)]);
    assert_eq!(cluster.active("web").len(), 3);
    assert_eq!((status(&cluster, "updatedReplicas"), status(&cluster, "availableReplicas")), (0, 3));
    assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));
    let why = "Revision 2 exceeded its progress deadline: rolled back to revision 1 until the pod template changes.";
    assert_eq!(cluster.deployment("web").condition("RolledBack").unwrap()["message"], why);
    assert_eq!(decision.reasons[&key], why);
    assert_eq!(cluster.get(&key).object.at(&["spec"]).cloned(), template, "the spec must not change");

    let before = cluster.get(&key).modified;
    cluster.advance(200);
    assert_eq!(cluster.get(&key).modified, before, "the failed revision must not be retried");
    cluster.patch(&key, &json!({"spec": {"replicas": 5}}));
    cluster.run();
    assert_eq!(sets(&cluster), [("1".to_owned(), 5), ("2".to_owned(), 0)], "the rolled back set can be scaled");

    update_image(&mut cluster, &key, "web:3");
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": null}}}}));
    cluster.run();
    assert_eq!(images(&cluster), ["web:3"; 5]);
    assert_eq!(cluster.deployment("web").condition("RolledBack"), None);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn cold_start_restarts_progress_deadline() {
    // Returns the size of the new set `seconds` after an hour without a leader, or with another
    // leader.
    let manifest = |led_before: Option<&str>, seconds: u64| {
        let (mut cluster, _) = failing_rollout(|_| {});
        cluster.now = cluster.now + Duration::from_secs(3600);
        cluster.change_leader();
        cluster.previous_leader = led_before.map(|leader| (leader.to_owned(), cluster.now));
        cluster.advance(seconds);
        sets(&cluster)[1].1
    };
    assert_eq!([1, 59, 62].map(|seconds| manifest(None, seconds)), [1, 1, 0]);
    assert_eq!(manifest(Some("n2"), 1), 0, "the hour under another leader counts towards the deadline");
}

#[test]
fn pause_does_not_retry_failed_template() {
    let (mut cluster, key) = failing_rollout(|_| {});
    cluster.advance(61);
    let failed = ("False".to_owned(), "ProgressDeadlineExceeded".to_owned());
    for (paused, progressing) in [(true, ("Unknown".to_owned(), "DeploymentPaused".to_owned())), (false, failed)] {
        cluster.patch(&key, &json!({"spec": {"paused": paused}}));
        cluster.advance(100);
        assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0)]);
        assert!(cluster.deployment("web").is_true("RolledBack"));
        assert_eq!(condition(&cluster, "Progressing"), progressing);
    }
}

#[test]
fn no_further_rollback_if_good_revision_fails() {
    let (mut cluster, _) = failing_rollout(|_| {});
    cluster.advance(61);
    let unready = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}, "metadata": {"annotations": {"test/broken": ""}}});
    for pod in cluster.active("web").into_iter().map(|pod| pod.key.clone()).collect::<Vec<_>>() {
        cluster.patch(&pod, &unready);
    }
    cluster.advance(200);
    assert_eq!(status(&cluster, "availableReplicas"), 0);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0)]);
}

#[test]
fn completed_revision_is_not_rolled_back_after_pause() {
    let mut cluster = Cluster::with_nodes(3);
    let mut web = deployment("web", 3, "web:1");
    web["metadata"]["annotations"] = json!({"quorate.dev/auto-rollback": "true"});
    web["spec"]["progressDeadlineSeconds"] = 60.into();
    let key = cluster.apply(web);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"paused": true}}));
    let unready = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}, "metadata": {"annotations": {"test/broken": ""}}});
    let pod = cluster.active("web")[0].key.clone();
    cluster.patch(&pod, &unready);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"paused": false}}));
    cluster.advance(100);
    assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));
    assert_eq!(images(&cluster), ["web:2"; 3]);
}

#[test]
fn rollback_skips_revisions_that_never_completed() {
    let (mut cluster, key) = failing_rollout(|_| {});
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "still"}}}}}));
    cluster.run();
    cluster.advance(61);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0), ("3".to_owned(), 0)]);
}

#[test]
fn no_rollback_without_opt_in() {
    let (mut cluster, _) = failing_rollout(|web| web["metadata"]["annotations"] = json!({}));
    cluster.advance(200);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 1)]);
    assert_eq!(cluster.deployment("web").condition("RolledBack"), None);
}

#[test]
fn config_change_replaces_pods() {
    let mut cluster = Cluster::with_nodes(2);
    let config = |mode: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"mode": mode}});
    let secret =
        |data: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "data": {"key": data}});
    let settings = cluster.apply(config("fast"));
    cluster.apply(secret("aHVudGVyMg=="));
    let mut web = deployment("web", 2, "web:1");
    web["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{"configMapRef": {"name": "settings"}}, {"configMapRef": {"name": "more", "optional": true}}]);
    web["spec"]["template"]["spec"]["volumes"] = json!([{"name": "key", "secret": {"secretName": "key"}}]);
    let key = cluster.apply(web);
    cluster.run();
    let pods = |cluster: &Cluster| -> Vec<String> {
        cluster.active("web").iter().map(|pod| pod.object.uid().to_owned()).collect()
    };
    let mut before = pods(&cluster);
    cluster.apply(config("slow"));
    cluster.run();
    assert_eq!(pods(&cluster), before, "no restart without the annotation");
    let watch = |on: Option<&str>| json!({"metadata": {"annotations": {"quorate.dev/restart-on-config-change": on}}});
    cluster.patch(&key, &watch(Some("true")));
    cluster.run();
    assert_eq!(pods(&cluster), before, "adding the annotation must not restart pods");

    for (change, restarts) in [
        (config("fast"), true),
        (secret("c2VjcmV0"), true),
        (json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "more"}, "data": {"a": "b"}}), true),
        (json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "other"}, "data": {"a": "b"}}), false),
    ] {
        let name = change["metadata"]["name"].to_string();
        cluster.apply(change);
        cluster.run();
        let now = pods(&cluster);
        assert_eq!((now.len(), now.iter().any(|pod| !before.contains(pod))), (2, restarts), "{name}");
        before = now;
    }
    assert_eq!(sets(&cluster).len(), 2, "an empty set with the same template is reused: {:?}", sets(&cluster));

    let revision = cluster.deployment("web").annotation(REVISION).map(str::to_owned);
    cluster.remove(&settings);
    cluster.run();
    cluster.patch(&key, &watch(None));
    cluster.run();
    assert_eq!((pods(&cluster), cluster.deployment("web").annotation(REVISION)), (before, revision.as_deref()));
    for set in cluster.objects.list(&REPLICASETS) {
        let text = set.object.to_string();
        assert!(["hunter2", "aHVudGVyMg", "c2VjcmV0"].iter().all(|secret| !text.contains(secret)), "{text}");
    }
}

#[test]
fn quota_blocking_new_set_keeps_old_set_running() {
    for strategy in ["RollingUpdate", "Recreate"] {
        let mut cluster = Cluster::with_nodes(2);
        let quota = |sets: &str| {
            let hard = json!({"count/replicasets.apps": sets});
            json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": {"hard": hard}})
        };
        let limits = cluster.apply(quota("1"));
        let mut manifest = deployment("web", 4, "web:1"); // With four replicas, one may be unavailable.
        manifest["spec"]["strategy"] = json!({"type": strategy});
        let key = cluster.apply(manifest);
        cluster.run();
        update_image(&mut cluster, &key, "web:2");
        let decision = cluster.run();
        assert_eq!((images(&cluster), sets(&cluster).len()), (vec!["web:1".to_owned(); 4], 1), "{strategy}");
        let why = "exceeded quota: shop, requested: count/replicasets.apps=1, used: count/replicasets.apps=1, limited: count/replicasets.apps=1";
        assert_eq!(decision.reasons[&key], why);
        assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ReplicaSetCreateError".into()));

        cluster.apply(quota("2"));
        cluster.run();
        assert_eq!(images(&cluster), ["web:2"; 4], "{strategy}");
        assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
        let used = cluster.get(&limits).object.at(&["status", "used", "count/replicasets.apps"]);
        assert_eq!(used, Some(&json!("2")));
    }
}

#[test]
fn copies_replica_failure_condition_from_set() {
    let mut cluster = Cluster::with_nodes(1);
    let quota = |pods: &str| json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": {"hard": {"pods": pods}}});
    cluster.apply(quota("1"));
    cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    assert_eq!(condition(&cluster, "ReplicaFailure"), ("True".into(), "FailedCreate".into()));
    let failure = cluster.deployment("web").condition("ReplicaFailure").unwrap();
    assert_eq!(failure["message"], "exceeded quota: shop, requested: pods=1, used: pods=1, limited: pods=1");

    cluster.apply(quota("2"));
    cluster.run();
    assert_eq!((cluster.active("web").len(), cluster.deployment("web").condition("ReplicaFailure")), (2, None));
}

#[test]
fn recreate_stops_old_pods_before_starting_new() {
    let mut cluster = Cluster::with_nodes(2);
    let mut manifest = deployment("web", 2, "web:1");
    manifest["spec"]["strategy"] = json!({"type": "Recreate"});
    let key = cluster.apply(manifest);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    let decision = cluster.settle();
    assert_eq!(cluster.show(), ["web n1 Terminating", "web n2 Terminating"]);
    assert_eq!(decision.reasons[&key], "waiting for 2 old pods to terminate before starting new ones");
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 2]);
}

#[test]
fn recreate_keeps_old_revision_while_node_is_unreachable() {
    for lost_before in [true, false] {
        let mut cluster = Cluster::with_nodes(3);
        let mut manifest = deployment("web", 2, "web:1");
        manifest["spec"]["strategy"] = json!({"type": "Recreate"});
        let key = cluster.apply(manifest);
        cluster.run();
        if lost_before {
            cluster.partitioned = vec!["n2".into()];
            cluster.advance(60);
            update_image(&mut cluster, &key, "web:2");
        } else {
            update_image(&mut cluster, &key, "web:2");
            cluster.settle();
            cluster.partitioned = vec!["n2".into()];
        }
        let decision = cluster.advance(60);
        // A pod that was lost before the update is displaced, and exists beside its replacement.
        assert_eq!(images(&cluster), vec!["web:1"; 2 + usize::from(lost_before)]);
        let why = "waiting for 1 old pods on unreachable nodes: the previous revision runs until the nodes return \
            or are deleted";
        assert_eq!(decision.reasons[&key], why);
        cluster.partitioned.clear();
        cluster.advance(2);
        assert_eq!(images(&cluster), ["web:2"; 2]);
    }
}

#[test]
fn stuck_rollout_scales_proportionally() {
    let mut cluster = Cluster::with_nodes(4);
    let key = cluster.apply(deployment("web", 10, "web:1"));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "yes"}}}}}));
    cluster.run();
    assert_eq!(sets(&cluster), [("1".to_owned(), 8), ("2".to_owned(), 5)]);
    cluster.patch(&key, &json!({"spec": {"replicas": 15}}));
    cluster.run();
    let [old, new] = [0, 1].map(|index| sets(&cluster)[index].1);
    assert_eq!(old + new, 15 + 4);
    assert!(old > new, "{old} old, {new} new");
    cluster.patch(&key, &json!({"spec": {"replicas": 0}}));
    cluster.run();
    assert_eq!(cluster.active("web").len(), 0);
}

#[test]
fn paused_deployment_scales_without_rolling_out() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"paused": true, "replicas": 3}}));
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:1"; 3]);
    assert_eq!(condition(&cluster, "Progressing"), ("Unknown".into(), "DeploymentPaused".into()));
    cluster.patch(&key, &json!({"spec": {"paused": false}}));
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 3]);
}

#[test]
fn paused_deployment_scales_last_revision_from_zero() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"paused": true, "replicas": 0}}));
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), [""; 0]);
    for replicas in [3, 4] {
        cluster.patch(&key, &json!({"spec": {"replicas": replicas}}));
        cluster.run();
        assert_eq!(images(&cluster), vec!["web:1"; replicas]);
    }
    cluster.patch(&key, &json!({"spec": {"paused": false}}));
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 4]);
}

#[test]
fn prunes_history_and_keeps_change_cause() {
    let mut cluster = Cluster::with_nodes(1);
    let mut manifest = deployment("web", 1, "web:1");
    manifest["spec"]["revisionHistoryLimit"] = 2.into();
    let key = cluster.apply(manifest);
    for version in 1..=5 {
        cluster.patch(
            &key,
            &json!({"metadata": {"annotations": {"kubernetes.io/change-cause": format!("version {version}")}}}),
        );
        update_image(&mut cluster, &key, &format!("web:{version}"));
        cluster.run();
    }
    let revisions: Vec<_> = sets(&cluster).into_iter().map(|(revision, _)| revision).collect();
    assert_eq!(revisions, ["3", "4", "5"]);
    let causes: Vec<_> = cluster
        .objects
        .list(&REPLICASETS)
        .filter_map(|set| set.object.annotation("kubernetes.io/change-cause"))
        .collect();
    assert_eq!(causes.len(), 3);
    assert!(causes.contains(&"version 3"), "{causes:?}");
}

#[test]
fn opt_in_annotations_are_copied_to_all_sets() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    for value in [Some("true"), Some("false"), None] {
        let annotations = json!({"quorate.dev/auto-rollback": value, "quorate.dev/restart-on-config-change": value});
        cluster.patch(&key, &json!({"metadata": {"annotations": annotations}}));
        cluster.run();
        for set in cluster.objects.list(&REPLICASETS) {
            assert_eq!(ROLLOUT_OPTIONS.map(|name| set.object.annotation(name)), [value; 2], "{}", set.object);
        }
        assert_eq!(sets(&cluster), [("1".to_owned(), 0), ("2".to_owned(), 2)]);
    }
}

#[test]
fn repeated_decision_takes_one_step() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    let [ours, theirs] = [(); 2].map(|()| cluster.decide());
    cluster.execute(&ours);
    assert_eq!(cluster.execute(&theirs), theirs.operations.len());
    cluster.run();
    assert_eq!((sets(&cluster).len(), images(&cluster)), (2, vec!["web:2".to_owned(); 2]));
}

#[test]
fn avoids_set_name_collision() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(deployment("web", 1, "web:1"));
    cluster.run();
    let first = cluster.objects.list(&REPLICASETS).next().unwrap().clone();
    cluster.remove(&key);
    cluster.settle();
    assert_eq!(cluster.objects.list(&REPLICASETS).count(), 0, "the set is garbage collected");
    let mut foreign = first.object.clone();
    foreign.set(&["metadata", "ownerReferences"], json!([]));
    foreign.set(&["metadata", "labels"], json!({"app": "other"}));
    foreign.set(&["spec", "replicas"], 0);
    cluster.commit(&Txn::new().put(first.key.clone(), foreign.to_document()));
    cluster.apply(deployment("web", 1, "web:1"));
    cluster.run();
    assert_eq!(images(&cluster), ["web:1"]);
    assert_eq!(cluster.objects.list(&REPLICASETS).count(), 2);
}

#[test]
fn recreated_deployment_adopts_orphaned_pods() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    let pods = |cluster: &Cluster| -> Vec<Key> { cluster.active("web").iter().map(|pod| pod.key.clone()).collect() };
    let before = pods(&cluster);
    let without_pods = json!({"deletionTimestamp": "2027-01-15T08:00:00Z", "finalizers": ["orphan"]});
    cluster.patch(&key, &json!({ "metadata": without_pods }));
    cluster.run();
    assert_eq!((cluster.objects.get(&key), pods(&cluster)), (None, before.clone()));

    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    assert_eq!((pods(&cluster), sets(&cluster)), (before, vec![("1".to_owned(), 2)]));
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 2], "no old revision is left running");
}
