//! What a user of deployments notices.

use std::time::Duration;

use quorate_objects::workload::rollout::WISHES;
use quorate_proto::kv::key::Key;
use serde_json::json;

use super::*;
use crate::{
    object::pod::is_ready,
    testing::{Cluster, claim, deployment, pod_with},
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
    sets.iter().map(|set| (set.object.annotation(REVISION).unwrap().to_owned(), asked(&set.object))).collect()
}

fn update_image(cluster: &mut Cluster, key: &Key, image: &str) {
    cluster.patch(key, &json!({"spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}}}));
}

#[test]
fn a_deployment_runs_its_replicas_and_says_so() {
    let mut cluster = Cluster::of_nodes(3);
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
fn a_rolling_update_never_has_fewer_available_nor_more_in_all_than_allowed() {
    let mut cluster = Cluster::of_nodes(3);
    let key = cluster.apply(deployment("web", 3, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    let mut steps = 0;
    loop {
        let decision = cluster.decide();
        let acted = cluster.agents_act();
        if decision.operations.is_empty() && !acted {
            break;
        }
        cluster.carry_out(&decision);
        let active = cluster.active("web");
        assert!(active.len() <= 4, "{:?}", cluster.show());
        assert!(active.iter().filter(|pod| is_ready(&pod.object)).count() >= 3, "{:?}", cluster.show());
        steps += 1;
        assert!(steps < 200, "{:?}", cluster.show());
    }
    assert_eq!(images(&cluster), ["web:2"; 3]);
    assert_eq!(sets(&cluster), [("1".to_owned(), 0), ("2".to_owned(), 3)]);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn an_old_database_is_asked_to_end_before_there_is_a_new_one_on_its_data() {
    let mut cluster = Cluster::of_nodes(2);
    cluster.apply(quorate_objects::persistent_volume::class());
    cluster.apply(claim("data"));
    let mut wanted = deployment("web", 1, "web:1");
    let spec = &mut wanted["spec"]["template"]["spec"];
    spec["volumes"] = pod_with("web", "data")["spec"]["volumes"].clone();
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let key = cluster.apply(wanted);
    cluster.run();
    assert_eq!(condition(&cluster, "Available").0, "True");
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"version": "2"}}}}}));
    loop {
        let decision = cluster.decide();
        if decision.operations.is_empty() {
            break;
        }
        cluster.carry_out(&decision);
        assert!(cluster.active("web").len() < 2, "{:?}", cluster.show());
    }
    assert_eq!(cluster.show(), ["web n1 Terminating", "web n1 Pending"]);
    assert_eq!(condition(&cluster, "Available").0, "False", "it is away until the new one is ready");
    cluster.run();
    assert_eq!((cluster.show(), condition(&cluster, "Available").0), (vec!["web n1 Ready".to_owned()], "True".into()));
}

#[test]
fn a_template_rolls_out_also_if_its_sets_are_too_large_to_be_written_together() {
    let mut cluster = Cluster::of_nodes(2);
    let mut large = deployment("web", 4, "web:1"); // one more and one less at once
    large["spec"]["template"]["metadata"]["annotations"] = json!({"notes": "x".repeat(700_000)});
    let key = cluster.apply(large);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 4]);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn a_broken_image_stops_the_rollout_and_is_said_to_have_failed_after_its_deadline() {
    let mut cluster = Cluster::of_nodes(3);
    let mut wanted = deployment("web", 3, "web:1");
    wanted["spec"]["progressDeadlineSeconds"] = 60.into();
    let key = cluster.apply(wanted);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "yes"}}}}}));
    let decision = cluster.run();
    assert_eq!(cluster.active("web").len(), 4);
    assert_eq!(status(&cluster, "availableReplicas"), 3, "what ran runs on");
    assert_eq!(decision.reasons[&key], "1 of 3 replicas are updated, 3 available");
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "ReplicaSetUpdated".into()));
    cluster.pass(59);
    assert_eq!(condition(&cluster, "Progressing").0, "True");
    cluster.pass(2);
    assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));

    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": null}}}}));
    cluster.run();
    assert_eq!(sets(&cluster), [("2".to_owned(), 0), ("3".to_owned(), 3)], "the first set is back, as revision 3");
    assert_eq!(cluster.active("web").len(), 3);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn a_template_that_kubectl_gives_back_gets_its_set_back_whatever_empty_fields_came_with_it() {
    let mut cluster = Cluster::of_nodes(3);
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
    assert_eq!(sets(&cluster), [("2".to_owned(), 0), ("3".to_owned(), 3)], "the first set is back, as revision 3");
    cluster.patch(&key, &undo(json!({"limits": {"memory": "64Mi"}})));
    cluster.run();
    assert_eq!(sets(&cluster).len(), 3, "that is another template");
}

#[test]
fn of_two_sets_whose_templates_say_the_same_the_one_that_runs_goes_on() {
    let mut cluster = Cluster::of_nodes(3);
    let key = cluster.apply(deployment("web", 3, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    // As an earlier version left it, to which these templates were not the same.
    let first = cluster.objects.list(&REPLICASETS).find(|set| revision(&set.object) == Some(1)).unwrap().key.clone();
    let container = json!({"name": "web", "image": "web:2", "resources": {}});
    cluster.patch(&first, &json!({"spec": {"template": {"spec": {"containers": [container]}}}}));
    cluster.run();
    assert_eq!(sets(&cluster), [("1".to_owned(), 0), ("2".to_owned(), 3)]);
}

/// A deployment that wants its last good version back when a new one fails, and whose new version fails.
fn fails(wanted: impl FnOnce(&mut serde_json::Value)) -> (Cluster, Key) {
    let mut cluster = Cluster::of_nodes(3);
    let mut web = deployment("web", 3, "web:1");
    web["metadata"]["annotations"] = json!({"quorate.dev/auto-rollback": "true"});
    web["spec"]["progressDeadlineSeconds"] = 60.into();
    wanted(&mut web);
    let key = cluster.apply(web);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "yes"}}}}}));
    cluster.run();
    (cluster, key)
}

#[test]
fn the_last_good_revision_runs_again_after_the_deadline_and_the_reason_stays() {
    let (mut cluster, key) = fails(|_| {});
    cluster.pass(59);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 1)]);
    let template = cluster.get(&key).object.at(&["spec"]).cloned();
    let decision = cluster.pass(2);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0)]);
    assert_eq!(cluster.active("web").len(), 3);
    assert_eq!((status(&cluster, "updatedReplicas"), status(&cluster, "availableReplicas")), (0, 3));
    assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));
    let why = "Revision 2 made no progress before its deadline: revision 1 runs again until the pod template changes.";
    assert_eq!(cluster.deployment("web").condition("RolledBack").unwrap()["message"], why);
    assert_eq!(decision.reasons[&key], why);
    assert_eq!(cluster.get(&key).object.at(&["spec"]).cloned(), template, "what the user wrote stays");

    let before = cluster.get(&key).modified;
    cluster.pass(200);
    assert_eq!(cluster.get(&key).modified, before, "it is not tried again");
    cluster.patch(&key, &json!({"spec": {"replicas": 5}}));
    cluster.run();
    assert_eq!(sets(&cluster), [("1".to_owned(), 5), ("2".to_owned(), 0)], "what runs can be scaled");

    update_image(&mut cluster, &key, "web:3");
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": null}}}}));
    cluster.run();
    assert_eq!(images(&cluster), ["web:3"; 5]);
    assert_eq!(cluster.deployment("web").condition("RolledBack"), None);
    assert_eq!(condition(&cluster, "Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
}

#[test]
fn a_rollout_has_not_failed_because_all_machines_were_without_power_for_longer_than_its_deadline() {
    // How many pods of the new version are wanted so many seconds after an hour in which nobody led, or another node did.
    let wanted = |led_before: Option<&str>, seconds: u64| {
        let (mut cluster, _) = fails(|_| {});
        cluster.now = cluster.now + Duration::from_secs(3600);
        cluster.change_leader();
        cluster.led_before = led_before.map(|leader| (leader.to_owned(), cluster.now));
        cluster.pass(seconds);
        sets(&cluster)[1].1
    };
    assert_eq!([1, 59, 62].map(|seconds| wanted(None, seconds)), [1, 1, 0]);
    assert_eq!(wanted(Some("n2"), 1), 0, "it had that hour");
}

#[test]
fn a_template_that_failed_is_not_tried_again_because_of_a_pause() {
    let (mut cluster, key) = fails(|_| {});
    cluster.pass(61);
    let failed = ("False".to_owned(), "ProgressDeadlineExceeded".to_owned());
    for (paused, progressing) in [(true, ("Unknown".to_owned(), "DeploymentPaused".to_owned())), (false, failed)] {
        cluster.patch(&key, &json!({"spec": {"paused": paused}}));
        cluster.pass(100);
        assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0)]);
        assert!(cluster.deployment("web").is_true("RolledBack"));
        assert_eq!(condition(&cluster, "Progressing"), progressing);
    }
}

#[test]
fn a_good_revision_that_fails_too_is_the_end_of_it() {
    let (mut cluster, _) = fails(|_| {});
    cluster.pass(61);
    let unwell = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}, "metadata": {"annotations": {"test/broken": ""}}});
    for pod in cluster.active("web").into_iter().map(|pod| pod.key.clone()).collect::<Vec<_>>() {
        cluster.patch(&pod, &unwell);
    }
    cluster.pass(200);
    assert_eq!(status(&cluster, "availableReplicas"), 0);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0)]);
}

#[test]
fn a_version_that_was_rolled_out_stays_also_if_it_lacks_a_pod_after_a_pause() {
    let mut cluster = Cluster::of_nodes(3);
    let mut web = deployment("web", 3, "web:1");
    web["metadata"]["annotations"] = json!({"quorate.dev/auto-rollback": "true"});
    web["spec"]["progressDeadlineSeconds"] = 60.into();
    let key = cluster.apply(web);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"paused": true}}));
    let unwell = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}, "metadata": {"annotations": {"test/broken": ""}}});
    let pod = cluster.active("web")[0].key.clone();
    cluster.patch(&pod, &unwell);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"paused": false}}));
    cluster.pass(100);
    assert_eq!(condition(&cluster, "Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));
    assert_eq!(images(&cluster), ["web:2"; 3]);
}

#[test]
fn a_version_that_was_never_good_is_not_gone_back_to() {
    let (mut cluster, key) = fails(|_| {});
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "still"}}}}}));
    cluster.run();
    cluster.pass(61);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 0), ("3".to_owned(), 0)]);
}

#[test]
fn without_being_asked_for_nothing_goes_back() {
    let (mut cluster, _) = fails(|web| web["metadata"]["annotations"] = json!({}));
    cluster.pass(200);
    assert_eq!(sets(&cluster), [("1".to_owned(), 3), ("2".to_owned(), 1)]);
    assert_eq!(cluster.deployment("web").condition("RolledBack"), None);
}

#[test]
fn pods_are_replaced_when_what_configures_them_changes() {
    let mut cluster = Cluster::of_nodes(2);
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
    assert_eq!(pods(&cluster), before, "nobody asked for it");
    let watch = |on: Option<&str>| json!({"metadata": {"annotations": {"quorate.dev/restart-on-config-change": on}}});
    cluster.patch(&key, &watch(Some("true")));
    cluster.run();
    assert_eq!(pods(&cluster), before, "asking for it changes nothing yet");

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
    assert_eq!(sets(&cluster).len(), 2, "an empty set of the same template is used again: {:?}", sets(&cluster));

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
fn while_a_quota_lets_no_new_set_in_the_old_one_runs_on_and_the_deployment_says_why() {
    for strategy in ["RollingUpdate", "Recreate"] {
        let mut cluster = Cluster::of_nodes(2);
        let quota = |sets: &str| {
            let hard = json!({"count/replicasets.apps": sets});
            json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": {"hard": hard}})
        };
        let limits = cluster.apply(quota("1"));
        let mut wanted = deployment("web", 4, "web:1"); // one may be unavailable meanwhile
        wanted["spec"]["strategy"] = json!({"type": strategy});
        let key = cluster.apply(wanted);
        cluster.run();
        update_image(&mut cluster, &key, "web:2");
        let decision = cluster.run();
        assert_eq!((images(&cluster), sets(&cluster).len()), (vec!["web:1".to_owned(); 4], 1), "{strategy}");
        let why = "quota shop is exceeded: 1 more of count/replicasets.apps, 1 of 1 are used";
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
fn a_deployment_whose_set_cannot_make_its_pods_says_so_until_it_can() {
    let mut cluster = Cluster::of_nodes(1);
    let quota = |pods: &str| json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": {"hard": {"pods": pods}}});
    cluster.apply(quota("1"));
    cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    assert_eq!(condition(&cluster, "ReplicaFailure"), ("True".into(), "FailedCreate".into()));
    let failure = cluster.deployment("web").condition("ReplicaFailure").unwrap();
    assert_eq!(failure["message"], "quota shop is exceeded: 1 more of pods, 1 of 1 are used");

    cluster.apply(quota("2"));
    cluster.run();
    assert_eq!((cluster.active("web").len(), cluster.deployment("web").condition("ReplicaFailure")), (2, None));
}

#[test]
fn recreate_ends_all_old_pods_before_it_starts_new_ones() {
    let mut cluster = Cluster::of_nodes(2);
    let mut wanted = deployment("web", 2, "web:1");
    wanted["spec"]["strategy"] = json!({"type": "Recreate"});
    let key = cluster.apply(wanted);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    let decision = cluster.settle();
    assert_eq!(cluster.show(), ["web n1 Terminating", "web n2 Terminating"]);
    assert_eq!(decision.reasons[&key], "waits for 2 old pods to end before it starts new ones");
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 2]);
}

#[test]
fn recreate_keeps_the_last_version_running_while_nobody_knows_whether_an_old_pod_has_ended() {
    for lost_before in [true, false] {
        let mut cluster = Cluster::of_nodes(3);
        let mut wanted = deployment("web", 2, "web:1");
        wanted["spec"]["strategy"] = json!({"type": "Recreate"});
        let key = cluster.apply(wanted);
        cluster.run();
        if lost_before {
            cluster.cut = vec!["n2".into()];
            cluster.pass(60);
            update_image(&mut cluster, &key, "web:2");
        } else {
            update_image(&mut cluster, &key, "web:2");
            cluster.settle();
            cluster.cut = vec!["n2".into()];
        }
        let decision = cluster.pass(60);
        assert_eq!(images(&cluster), ["web:1"; 2]);
        let why =
            "waits for 1 old pods on nodes that are not heard: the last version runs until these return or are deleted";
        assert_eq!(decision.reasons[&key], why);
        cluster.cut.clear();
        cluster.pass(2);
        assert_eq!(images(&cluster), ["web:2"; 2]);
    }
}

#[test]
fn scaling_follows_also_while_a_rollout_is_stuck_and_keeps_the_shares() {
    let mut cluster = Cluster::of_nodes(4);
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
fn a_paused_deployment_scales_but_does_not_roll_out() {
    let mut cluster = Cluster::of_nodes(2);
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
fn a_paused_deployment_that_has_no_pods_gets_those_of_its_last_version() {
    let mut cluster = Cluster::of_nodes(2);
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
fn only_so_many_old_sets_are_kept_and_the_cause_of_a_change_stays_with_its_set() {
    let mut cluster = Cluster::of_nodes(1);
    let mut wanted = deployment("web", 1, "web:1");
    wanted["spec"]["revisionHistoryLimit"] = 2.into();
    let key = cluster.apply(wanted);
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
fn all_sets_say_what_is_asked_of_their_deployment_so_that_an_undo_by_kubectl_leaves_it() {
    let mut cluster = Cluster::of_nodes(2);
    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    for asked in [Some("true"), Some("false"), None] {
        let wishes = json!({"quorate.dev/auto-rollback": asked, "quorate.dev/restart-on-config-change": asked});
        cluster.patch(&key, &json!({"metadata": {"annotations": wishes}}));
        cluster.run();
        for set in cluster.objects.list(&REPLICASETS) {
            assert_eq!(WISHES.map(|wish| set.object.annotation(wish)), [asked; 2], "{}", set.object);
        }
        assert_eq!(sets(&cluster), [("1".to_owned(), 0), ("2".to_owned(), 2)]);
    }
}

#[test]
fn two_leaders_on_one_snapshot_take_one_step() {
    let mut cluster = Cluster::of_nodes(1);
    let key = cluster.apply(deployment("web", 2, "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    let [ours, theirs] = [(); 2].map(|()| cluster.decide());
    cluster.carry_out(&ours);
    assert_eq!(cluster.carry_out(&theirs), theirs.operations.len());
    cluster.run();
    assert_eq!((sets(&cluster).len(), images(&cluster)), (2, vec!["web:2".to_owned(); 2]));
}

#[test]
fn a_name_that_is_taken_is_avoided() {
    let mut cluster = Cluster::of_nodes(1);
    let key = cluster.apply(deployment("web", 1, "web:1"));
    cluster.run();
    let first = cluster.objects.list(&REPLICASETS).next().unwrap().clone();
    cluster.remove(&key);
    cluster.settle();
    assert_eq!(cluster.objects.list(&REPLICASETS).count(), 0, "its set went with it");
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
fn a_deployment_that_is_made_again_takes_over_the_pods_that_were_to_stay() {
    let mut cluster = Cluster::of_nodes(2);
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
    assert_eq!(images(&cluster), ["web:2"; 2], "no other version runs beside it");
}
