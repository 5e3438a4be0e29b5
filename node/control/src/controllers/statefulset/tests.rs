//! What a user of stateful sets notices.

use quorate_objects::{
    kinds::{EVENTS, NODES, PERSISTENTVOLUMECLAIMS},
    persistent_volume,
};
use quorate_proto::{clock::rfc3339, kv::key::Key};
use serde_json::{Value, json};

use super::*;
use crate::{
    object::{
        edit::number,
        pod::{is_ready, node_name},
    },
    testing::{Cluster, pod, statefulset},
};

/// Three nodes, and the class that every cluster begins with.
fn cluster() -> Cluster {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(persistent_volume::class());
    cluster
}

/// A set with more in its spec.
fn set(replicas: u64, spec: &Value) -> Value {
    let mut set = statefulset("web", replicas, "web:1");
    if let (Value::Object(set), Value::Object(spec)) = (&mut set["spec"], spec.clone()) {
        set.extend(spec);
    }
    set
}

/// The pods by name: `web-0 n1 web:1`, with a mark for what is not ready or ends.
fn shown(cluster: &Cluster) -> Vec<String> {
    let pods = cluster.objects.list(&PODS).map(|pod| &pod.object);
    let line = |pod: &quorate_objects::object::Object| {
        let image = pod.at(&["spec", "containers"]).unwrap()[0]["image"].as_str().unwrap_or("-").to_owned();
        let mark = match (is_terminating(pod), is_ready(pod)) {
            (true, _) => " ends",
            (false, true) => "",
            (false, false) => " not ready",
        };
        format!("{} {} {image}{mark}", pod.name(), node_name(pod).unwrap_or("-"))
    };
    pods.map(line).collect()
}

fn images(cluster: &Cluster) -> Vec<String> {
    shown(cluster).iter().map(|line| line.split(' ').nth(2).unwrap().to_owned()).collect()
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

/// Pods that never become ready.
fn broken(cluster: &mut Cluster, name: &str) {
    cluster.patch(&pod_key(name), &json!({"metadata": {"annotations": {"test/broken": "yes"}}}));
}

#[test]
fn pods_are_made_one_after_the_other_each_with_its_name_and_its_claim() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({})));
    let decision = cluster.settle();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1 not ready"]);
    assert_eq!(decision.reasons[&key], "the next pod waits for web-0 to be available");
    cluster.run();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1"]);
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
fn a_large_template_that_leaves_its_first_pod_to_the_next_decision_is_no_failure() {
    let mut cluster = cluster();
    let mut large = set(1, &json!({}));
    large["spec"]["template"]["metadata"]["annotations"] = json!({"notes": "x".repeat(700_000)});
    cluster.apply(large);
    cluster.run();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1"]);
    assert_eq!(cluster.objects.list(&EVENTS).count(), 0);
}

#[test]
fn a_parallel_set_waits_for_nobody_and_begins_with_the_number_it_is_given() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({"podManagementPolicy": "Parallel", "ordinals": {"start": 5}})));
    cluster.settle();
    assert_eq!(shown(&cluster).len(), 3);
    cluster.run();
    assert_eq!(shown(&cluster), ["web-5 n1 web:1", "web-6 n2 web:1", "web-7 n3 web:1"]);
    cluster.patch(&key, &json!({"spec": {"replicas": 1}}));
    cluster.settle();
    assert_eq!(shown(&cluster), ["web-5 n1 web:1", "web-6 n2 web:1 ends", "web-7 n3 web:1 ends"]);
}

#[test]
fn the_highest_ends_first_and_its_successor_finds_its_data() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({})));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"replicas": 1}}));
    cluster.settle();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1 ends"]);
    cluster.run();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1"]);
    assert_eq!(claims(&cluster).len(), 3, "data is kept unless the set says otherwise");
    for name in ["a", "b"] {
        cluster.apply(pod(name));
    }
    cluster.patch(&key, &json!({"spec": {"replicas": 3}}));
    cluster.run();
    assert_eq!(shown(&cluster)[2..], ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1"]);
}

#[test]
fn a_rollout_begins_with_the_last_and_stops_where_a_pod_does_not_become_ready() {
    let mut cluster = cluster();
    let key = cluster.apply(set(3, &json!({})));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.settle();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:1 ends"]);
    cluster.agents_act();
    cluster.settle();
    broken(&mut cluster, "web-2");
    cluster.run();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1", "web-2 n3 web:2 not ready"]);
    assert_eq!(status(&cluster, &key), [3, 2, 2, 1, 2]);

    // A pod that goes meanwhile comes back as it was.
    cluster.remove(&pod_key("web-0"));
    cluster.run();
    assert_eq!(images(&cluster), ["web:1", "web:1", "web:2"]);

    // A better template replaces what does not work.
    update_image(&mut cluster, &key, "web:3");
    cluster.run();
    assert_eq!(images(&cluster), ["web:3"; 3]);
    assert_eq!(status(&cluster, &key), [3, 3, 3, 3, 3]);
}

#[test]
fn pods_before_the_partition_keep_their_template_also_when_they_are_replaced() {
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
fn with_on_delete_old_pods_wait_until_a_user_deletes_them() {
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
fn several_may_be_replaced_at_once_if_the_set_allows_it() {
    let mut cluster = cluster();
    let spec = json!({"updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}}, "podManagementPolicy": "Parallel"});
    let key = cluster.apply(set(5, &spec));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.settle();
    let ending = shown(&cluster).iter().filter(|line| line.ends_with("ends")).count();
    assert_eq!(ending, 2);
    cluster.run();
    assert_eq!(images(&cluster), ["web:2"; 5]);
}

#[test]
fn a_set_whose_first_template_never_worked_is_mended_by_the_next() {
    let mut cluster = cluster();
    let key = cluster.apply(set(2, &json!({})));
    cluster.settle();
    broken(&mut cluster, "web-0");
    cluster.run();
    assert_eq!(shown(&cluster), ["web-0 n1 web:1 not ready"]);
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["web:2", "web:2"]);
}

#[test]
fn a_better_template_mends_a_pod_that_fails_although_those_after_it_are_well() {
    for (policy, replicas) in [("OrderedReady", 3), ("Parallel", 3), ("OrderedReady", 2)] {
        let mut cluster = cluster();
        let key = cluster.apply(set(3, &json!({"podManagementPolicy": policy})));
        cluster.run();
        let unready =
            json!([{"type": "Ready", "status": "False", "lastTransitionTime": rfc3339(cluster.moment().wall)}]);
        cluster.patch(&pod_key("web-0"), &json!({"status": {"conditions": unready}}));
        broken(&mut cluster, "web-0");
        cluster.patch(&key, &json!({"spec": {"replicas": replicas}}));
        update_image(&mut cluster, &key, "web:2");
        cluster.pass(59);
        assert!(shown(&cluster).contains(&"web-0 n1 web:1 not ready".to_owned()), "it may get well by itself");
        cluster.pass(1);
        assert_eq!(images(&cluster), vec!["web:2"; replicas], "{policy}");
    }
}

#[test]
fn a_pod_on_a_lost_node_is_never_doubled_and_goes_on_when_its_node_returns() {
    let mut cluster = cluster();
    cluster.apply(set(2, &json!({"volumeClaimTemplates": null})));
    cluster.run();
    let uid = cluster.get(&pod_key("web-0")).object.uid().to_owned();
    cluster.cut = vec!["n1".into()];
    let decision = cluster.pass(60);
    assert_eq!(shown(&cluster), ["web-0 n1 web:1 not ready", "web-1 n2 web:1"]);
    assert_eq!(
        decision.reasons[&pod_key("web-0")],
        "n1 not heard for 6s: there are never two pods of its name, so it is not replaced until n1 is deleted, and goes on if n1 returns"
    );
    cluster.cut.clear();
    cluster.pass(2);
    assert_eq!(shown(&cluster), ["web-0 n1 web:1", "web-1 n2 web:1"]);
    assert_eq!(cluster.get(&pod_key("web-0")).object.uid(), uid);

    cluster.cut = vec!["n1".into()];
    cluster.pass(10);
    cluster.remove(&NODES.key(None, "n1").unwrap());
    cluster.run();
    assert_eq!(shown(&cluster), ["web-0 n3 web:1", "web-1 n2 web:1"]);
}

#[test]
fn claims_go_with_the_set_or_with_pods_that_are_scaled_away_if_it_says_so() {
    let mut cluster = cluster();
    let policy = json!({"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"}});
    let key = cluster.apply(set(3, &policy));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"replicas": 2}}));
    cluster.run();
    assert_eq!(claims(&cluster), ["data-web-0", "data-web-1"]);

    // Wanted again before it has gone, a pod keeps its data.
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
    assert_eq!((shown(&cluster), claims(&cluster)), (vec![], vec![]));
}

#[test]
fn a_pod_of_the_name_that_is_not_its_own_is_left_alone() {
    let mut cluster = cluster();
    cluster.apply(pod("web-0"));
    let key = cluster.apply(set(1, &json!({})));
    let decision = cluster.run();
    assert_eq!(shown(&cluster).len(), 1);
    assert_eq!(decision.reasons[&key], "pod web-0 is there, and is none of its own");
}

#[test]
fn old_revisions_are_kept_up_to_the_limit() {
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
    assert_eq!(cluster.objects.list(&CONTROLLERREVISIONS).count(), 3, "an earlier template is found again");
}

#[test]
fn a_decision_made_twice_makes_its_pod_once() {
    let mut cluster = cluster();
    cluster.apply(set(3, &json!({"podManagementPolicy": "Parallel"})));
    let [ours, theirs] = [(); 2].map(|()| cluster.decide_by(keep_stateful));
    assert_eq!((cluster.carry_out(&ours), cluster.carry_out(&theirs)), (0, theirs.operations.len()));
    assert_eq!(shown(&cluster).len(), 3);
}
