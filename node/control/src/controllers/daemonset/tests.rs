//! DaemonSet controller tests.

mod surge_rollout;

use quorate_objects::kinds::{DAEMONSETS, NODES};
use std::time::Duration;

use proptest::prelude::*;
use quorate_objects::object::Object;
use quorate_proto::{clock::Timestamp, kv::key::Key};
use serde_json::{Value, json};

use super::*;
use crate::{
    object::edit::number,
    testing::{Cluster, daemonset, large_pod, node, pod},
};

fn status(cluster: &Cluster, key: &Key) -> Vec<i64> {
    ["desired", "current", "updated"]
        .map(|count| format!("{count}NumberScheduled"))
        .into_iter()
        .chain(["numberReady", "numberAvailable", "numberUnavailable", "numberMisscheduled"].map(str::to_owned))
        .map(|field| number(&cluster.get(key).object, &["status", &field]).unwrap())
        .collect()
}

fn node_key(name: &str) -> Key {
    NODES.key(None, name).unwrap()
}

fn update_image(cluster: &mut Cluster, key: &Key, image: &str) {
    cluster.patch(key, &json!({"spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}}}));
}

/// Returns one line per pod, sorted by node.
fn pod_lines(cluster: &Cluster) -> Vec<String> {
    let mut lines = cluster.show();
    lines.sort();
    lines
}

/// Returns the image on each node, sorted by node. Terminating pods are omitted.
fn images(cluster: &Cluster) -> Vec<String> {
    let mut pods: Vec<(&str, &str)> = cluster
        .active("web")
        .iter()
        .map(|pod| {
            let image = &pod.object.at(&["spec", "containers"]).unwrap()[0]["image"];
            (pod.object.as_pod().node_name().unwrap_or("-"), image.as_str().unwrap())
        })
        .collect();
    pods.sort_unstable();
    pods.into_iter().map(|(node, image)| format!("{node} {image}")).collect()
}

#[test]
fn runs_one_pod_per_node_as_nodes_join_and_leave() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready", "web n2 Ready"]);
    assert_eq!(status(&cluster, &key), [2, 2, 2, 2, 2, 0, 0]);
    assert_eq!(number(&cluster.get(&key).object, &["status", "observedGeneration"]), Some(1));
    let first = &cluster.active("web")[0].object;
    assert!(first.is_controlled_by(&cluster.get(&key).object) && first.label(REVISION).is_some());

    cluster.apply(node("n3"));
    cluster.advance(1);
    assert_eq!(pod_lines(&cluster), ["web n1 Ready", "web n2 Ready", "web n3 Ready"]);
    cluster.remove(&node_key("n1"));
    cluster.advance(1);
    assert_eq!(pod_lines(&cluster), ["web n2 Ready", "web n3 Ready"]);
    assert_eq!(status(&cluster, &key), [2, 2, 2, 2, 2, 0, 0]);
}

#[test]
fn runs_pods_only_on_selected_nodes() {
    let mut cluster = Cluster::with_nodes(3);
    let mut set = daemonset("web", "web:1");
    set["spec"]["template"]["spec"]["nodeSelector"] = json!({"disk": "fast"});
    let key = cluster.apply(set);
    cluster.run();
    assert_eq!(pod_lines(&cluster), [""; 0]);
    for name in ["n1", "n2"] {
        cluster.patch(&node_key(name), &json!({"metadata": {"labels": {"disk": "fast"}}}));
    }
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready", "web n2 Ready"]);
    let requirement = json!({"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["n2"]});
    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}}});
    cluster.patch(&key, &json!({"spec": {"template": {"spec": {"affinity": affinity}}}}));
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready"]);
    cluster.patch(&node_key("n1"), &json!({"metadata": {"labels": {"disk": "slow"}}}));
    cluster.settle();
    assert_eq!(status(&cluster, &key), [0, 0, 0, 0, 0, 0, 1]);
    cluster.run();
    assert_eq!((pod_lines(&cluster), status(&cluster, &key)), (vec![], vec![0; 7]));
}

#[test]
fn quota_rejection_does_not_block_deletions() {
    let mut cluster = Cluster::with_nodes(2);
    let hard = json!({"hard": {"pods": "1"}});
    cluster.apply(json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": hard}));
    let on = |node: &str| json!({ "kubernetes.io/hostname": node });
    let mut set = daemonset("web", "web:1");
    set["spec"]["template"]["spec"]["nodeSelector"] = on("n2");
    let key = cluster.apply(set);
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n2 Ready"]);
    cluster.patch(&key, &json!({"spec": {"template": {"spec": {"nodeSelector": on("n1")}}}}));
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready"], "deleting the old pod frees the quota");
}

#[test]
fn pod_on_full_node_stays_pending_with_reason() {
    let mut cluster = Cluster::with_nodes(2);
    let mut filler = large_pod("filler", 4);
    filler["spec"]["nodeName"] = "n1".into();
    let filler = cluster.apply(filler);
    let mut set = daemonset("web", "web:1");
    set["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "1Gi"}});
    let key = cluster.apply(set);
    let decision = cluster.run();
    assert_eq!(pod_lines(&cluster), ["filler n1 Ready", "web - Pending", "web n2 Ready"]);
    let waiting = cluster.active("web").into_iter().find(|pod| pod.object.as_pod().node_name().is_none()).unwrap();
    assert_eq!(
        decision.reasons[&waiting.key],
        "0/2 nodes are available: 1 node(s) didn't match Pod's node affinity, 1 Insufficient memory"
    );
    assert_eq!(decision.reasons[&key], "2 of 2 nodes have an updated pod, 1 have an available pod");
    cluster.remove(&filler);
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready", "web n2 Ready"]);
}

#[test]
fn ignores_cordon_but_respects_taints() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.patch(&node_key("n1"), &json!({"spec": {"unschedulable": true}}));
    let taint = |effect: &str| json!({"spec": {"taints": [{"key": "dedicated", "value": "db", "effect": effect}]}});
    cluster.patch(&node_key("n2"), &taint("NoSchedule"));
    let key = cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready", "web n3 Ready"]);

    cluster.patch(&node_key("n3"), &taint("NoSchedule"));
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready", "web n3 Ready"], "`NoSchedule` must not remove existing pods");
    assert_eq!(status(&cluster, &key), [1, 1, 1, 1, 1, 0, 1]);
    cluster.patch(&node_key("n3"), &taint("NoExecute"));
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready"]);

    let tolerations = json!([{"key": "dedicated", "operator": "Exists"}]);
    cluster.patch(&key, &json!({"spec": {"template": {"spec": {"tolerations": tolerations}}}}));
    cluster.run();
    assert_eq!(images(&cluster), ["n1 web:1", "n2 web:1", "n3 web:1"]);
}

#[test]
fn pod_on_unreachable_node_is_never_replaced() {
    let mut cluster = Cluster::with_nodes(4);
    let key = cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    cluster.partitioned = vec!["n4".into()];
    cluster.advance(8);
    let lost = ["web n1 Ready", "web n2 Ready", "web n3 Ready", "web n4 Running"];
    assert_eq!(pod_lines(&cluster), lost);
    assert_eq!(
        status(&cluster, &key),
        [3, 3, 3, 3, 3, 0, 1],
        "as in Kubernetes, an unreachable node is not counted as desired"
    );
    let revision = cluster.objects.revision();
    cluster.advance(600);
    assert_eq!((pod_lines(&cluster), cluster.objects.revision()), (lost.map(str::to_owned).to_vec(), revision));
    cluster.partitioned.clear();
    cluster.advance(1);
    assert_eq!(status(&cluster, &key), [4, 4, 4, 4, 4, 0, 0]);
}

#[test]
fn leaving_node_loses_its_pod() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    let leaving =
        json!({"spec": {"unschedulable": true, "taints": [{"key": "quorate.dev/leaving", "effect": "NoExecute"}]}});
    cluster.patch(&node_key("n2"), &leaving);
    cluster.advance(20);
    assert_eq!(pod_lines(&cluster), ["web n1 Ready"]);
}

#[test]
fn deleted_pod_is_replaced_after_termination() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    let pod = cluster.active("web")[0].key.clone();
    cluster.patch(&pod, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.settle();
    assert_eq!(pod_lines(&cluster), ["web n1 Terminating"], "a node must never have two pods");
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready"]);
}

/// Fails the pod and returns the number of seconds until it is replaced.
fn seconds_until_replaced(cluster: &mut Cluster) -> u64 {
    let ended = cluster.context().wall;
    seconds_until_replaced_if_ended(cluster, ended)
}

/// Like [`seconds_until_replaced`], with the finish time that the node reports.
fn seconds_until_replaced_if_ended(cluster: &mut Cluster, ended: Timestamp) -> u64 {
    let failing = cluster.active("web")[0].key.clone();
    let ended = ended.to_string();
    let terminated = json!([{"name": "web", "state": {"terminated": {"exitCode": 1, "finishedAt": ended}}}]);
    cluster.patch(&failing, &json!({"status": {"phase": "Failed", "containerStatuses": terminated}}));
    cluster.run();
    let mut seconds = 0;
    while cluster.active("web").is_empty() {
        cluster.advance(1);
        seconds += 1;
    }
    seconds
}

#[test]
fn failure_backoff_doubles_and_resets_on_new_template() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    let waits: Vec<_> = (0..12).map(|_| seconds_until_replaced(&mut cluster)).collect();
    assert_eq!(waits, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900]);
    cluster.advance(900);
    assert_eq!(seconds_until_replaced(&mut cluster), 1, "a long run resets the backoff");
    assert_eq!(seconds_until_replaced(&mut cluster), 2);
    let failing = cluster.active("web")[0].key.clone();
    cluster.patch(&failing, &json!({"status": {"phase": "Failed"}}));
    cluster.run();
    assert_eq!(images(&cluster), [""; 0]);
    update_image(&mut cluster, &key, "web:2");
    cluster.run();
    assert_eq!(images(&cluster), ["n1 web:2"]);
    assert_eq!(pod_lines(&cluster), ["web n1 Ready"], "the failed pod must be deleted");
}

#[test]
fn backoff_ignores_node_clock_ahead() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    let waits = [(); 4].map(|()| {
        let (pod, there) = (cluster.active("web")[0].key.clone(), cluster.context().wall + Duration::from_secs(3600));
        cluster.patch(&pod, &json!({"status": {"startTime": there.to_string()}}));
        seconds_until_replaced_if_ended(&mut cluster, there)
    });
    assert_eq!(waits, [1, 2, 4, 8]);
}

#[test]
fn backoff_survives_clock_moving_backwards() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    let (pod, then) = (cluster.active("web")[0].key.clone(), "2050-01-01T00:00:00Z");
    let ended = json!([{"type": "Ready", "status": "False", "lastTransitionTime": then}]);
    let status = json!({"phase": "Failed", "startTime": then, "conditions": ended});
    cluster.patch(&pod, &json!({"metadata": {"creationTimestamp": then}, "status": status}));
    cluster.advance(1);
    assert_eq!(images(&cluster), ["n1 web:1"]);
}

#[test]
fn rolling_update_replaces_one_node_at_a_time() {
    let mut cluster = Cluster::with_nodes(4);
    let key = cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    let mut steps = 0;
    loop {
        let decision = cluster.decide();
        cluster.execute(&decision);
        let ready = cluster.active("web").iter().filter(|pod| pod.object.as_pod().is_ready()).count();
        assert!(ready >= 3, "{:?}", pod_lines(&cluster));
        if !cluster.step_agents() && decision.operations.is_empty() {
            break;
        }
        steps += 1;
        assert!(steps < 100, "{:?}", pod_lines(&cluster));
    }
    assert_eq!(images(&cluster), ["n1 web:2", "n2 web:2", "n3 web:2", "n4 web:2"]);
    assert_eq!(status(&cluster, &key), [4, 4, 4, 4, 4, 0, 0]);
}

#[test]
fn broken_update_stops_at_max_unavailable() {
    let mut cluster = Cluster::with_nodes(4);
    let mut set = daemonset("web", "web:1");
    set["spec"]["updateStrategy"] = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "50%"}});
    let key = cluster.apply(set);
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"test/broken": "yes"}}}}}));
    let decision = cluster.run();
    assert_eq!(status(&cluster, &key), [4, 4, 2, 2, 2, 2, 0]);
    assert_eq!(decision.reasons[&key], "2 of 4 nodes have an updated pod, 2 have an available pod");
    cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": null}}}}));
    cluster.run();
    assert_eq!(status(&cluster, &key), [4, 4, 4, 4, 4, 0, 0]);
}

#[test]
fn update_waits_for_min_ready_seconds() {
    let mut cluster = Cluster::with_nodes(2);
    let mut set = daemonset("web", "web:1");
    set["spec"]["minReadySeconds"] = 10.into();
    let key = cluster.apply(set);
    cluster.run();
    assert_eq!(status(&cluster, &key), [2, 2, 2, 2, 0, 2, 0]);
    cluster.advance(10);
    assert_eq!(status(&cluster, &key), [2, 2, 2, 2, 2, 0, 0]);
    update_image(&mut cluster, &key, "web:2");
    let decision = cluster.run();
    assert_eq!(images(&cluster), ["n1 web:2", "n2 web:1"]);
    assert!(decision.wake_at.is_some_and(|wake| wake <= cluster.now + Duration::from_secs(10)));
    cluster.advance(9);
    assert_eq!(images(&cluster), ["n1 web:2", "n2 web:1"]);
    cluster.advance(1);
    assert_eq!(images(&cluster), ["n1 web:2", "n2 web:2"]);
}

#[test]
fn min_ready_seconds_ignores_node_clock_skew() {
    for ahead in [-3600, 3600] {
        let mut cluster = Cluster::with_nodes(2);
        cluster.node_clock_offset = ahead;
        let mut set = daemonset("web", "web:1");
        set["spec"]["minReadySeconds"] = 10.into();
        let key = cluster.apply(set);
        cluster.run();
        cluster.advance(10);
        update_image(&mut cluster, &key, "web:2");
        cluster.run();
        cluster.advance(9);
        assert_eq!(images(&cluster), ["n1 web:2", "n2 web:1"], "{ahead} seconds ahead");
        cluster.advance(1);
        assert_eq!(images(&cluster), ["n1 web:2", "n2 web:2"], "{ahead} seconds ahead");
    }
}

#[test]
fn on_delete_strategy_waits_for_manual_deletion() {
    let mut cluster = Cluster::with_nodes(2);
    let mut set = daemonset("web", "web:1");
    set["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    let key = cluster.apply(set);
    cluster.run();
    update_image(&mut cluster, &key, "web:2");
    cluster.advance(60);
    assert_eq!(images(&cluster), ["n1 web:1", "n2 web:1"]);
    assert_eq!(status(&cluster, &key), [2, 2, 0, 2, 2, 0, 0]);
    let pod = cluster.active("web")[1].key.clone();
    let on = cluster.get(&pod).object.as_pod().node_name().unwrap().to_owned();
    cluster.patch(&pod, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.run();
    assert!(images(&cluster).contains(&format!("{on} web:2")));
    assert_eq!(status(&cluster, &key)[2], 1);
}

#[test]
fn repeated_decision_creates_pods_once() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(daemonset("web", "web:1"));
    let [ours, theirs] = [(); 2].map(|()| cluster.decide());
    assert_eq!((cluster.execute(&ours), cluster.execute(&theirs)), (0, 1));
    assert_eq!(cluster.active("web").len(), 3);
}

#[test]
fn creates_pods_in_batches() {
    let mut cluster = Cluster::with_nodes(60);
    let key = cluster.apply(daemonset("web", "web:1"));
    let mut counts = Vec::new();
    while counts.last() != Some(&60) {
        let decision = cluster.decide_each(&DAEMONSETS, reconcile);
        cluster.execute(&decision);
        counts.push(cluster.active("web").len());
    }
    assert_eq!(counts, [25, 50, 60]);
    cluster.run();
    assert_eq!(status(&cluster, &key), [60, 60, 60, 60, 60, 0, 0]);
}

#[test]
fn mass_deletion_stays_within_transaction_limit() {
    let mut cluster = Cluster::with_nodes(60);
    let key = cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    for pod in cluster.active("web").iter().map(|pod| pod.key.clone()).collect::<Vec<_>>() {
        cluster.patch(&pod, &json!({"status": {"phase": "Failed"}}));
    }
    for number in 1..=60 {
        for name in [format!("stray-{number}"), format!("failed-{number}")] {
            let mut orphan = pod(&name);
            orphan["metadata"]["labels"] = json!({"app": "web"});
            orphan["spec"]["nodeName"] = format!("n{number}").into();
            cluster.apply(orphan);
        }
    }
    update_image(&mut cluster, &key, "web:2");
    cluster.settle();
    cluster.advance(3);
    assert_eq!(status(&cluster, &key), [60, 60, 60, 60, 60, 0, 0]);
    assert_eq!(cluster.show().len(), 60);
}

#[test]
fn orphan_is_adopted_and_replaced() {
    let mut cluster = Cluster::with_nodes(1);
    let mut orphan = pod("lonely");
    orphan["metadata"]["labels"] = json!({"app": "web"});
    cluster.apply(orphan);
    cluster.run();
    cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    assert_eq!(pod_lines(&cluster), ["web n1 Ready"]);
}

#[test]
fn invalid_template_is_reported() {
    let mut cluster = Cluster::with_nodes(1);
    let mut set = daemonset("web", "web:1");
    set["spec"]["template"]["spec"]["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        {"nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "Perhaps"}]}]}}});
    let key = cluster.apply(set);
    let why = "invalid node affinity: invalid operator `Perhaps`: use In, NotIn, Exists or DoesNotExist";
    assert_eq!(cluster.run().reasons[&key], why);
}

/// Returns the tolerations of a daemon pod whose template has the tolerations `own`.
fn tolerated(own: &Value, on_host: bool) -> Vec<String> {
    let mut pod = Object::from_value(pod("a")).unwrap();
    pod.set(&["spec", "tolerations"], own.clone());
    pod.set(&["spec", "hostNetwork"], on_host);
    new_pod::with_daemon_tolerations(&mut pod);
    pod.at(&["spec", "tolerations"]).unwrap().as_array().unwrap().iter().map(ToString::to_string).collect()
}

#[test]
fn default_tolerations_match_kubernetes() {
    let added = tolerated(&json!([]), false);
    assert_eq!(added.len(), 6);
    assert!(
        added.contains(&r#"{"effect":"NoExecute","key":"node.kubernetes.io/unreachable","operator":"Exists"}"#.into())
    );
    assert_eq!(tolerated(&json!([]), true).len(), 7);
    let limited = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5}]);
    assert_eq!(tolerated(&limited, false).len(), 6, "an unlimited toleration replaces the time-limited one");
}

#[derive(Debug, Clone)]
enum Action {
    Image(u8),
    Fail(usize),
    Delete(usize),
    Taint(usize, u8),
    Partition(usize),
    Heal,
    Join(usize),
    Remove(usize),
    Seconds(u64),
    Agents,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        (0..3_u8).prop_map(Action::Image),
        (0..5_usize).prop_map(Action::Fail),
        (0..5_usize).prop_map(Action::Delete),
        (1..5_usize, 0..3_u8).prop_map(|(node, taint)| Action::Taint(node, taint)),
        (1..5_usize).prop_map(Action::Partition),
        Just(Action::Heal),
        (1..6_usize).prop_map(Action::Join),
        (1..6_usize).prop_map(Action::Remove),
        (1..8_u64).prop_map(Action::Seconds),
        Just(Action::Agents),
    ]
}

fn perform(cluster: &mut Cluster, set: &Key, action: &Action) {
    let pod = |cluster: &Cluster, index: usize| cluster.active("web").get(index).map(|pod| pod.key.clone());
    match action {
        Action::Image(image) => update_image(cluster, set, &format!("web:{image}")),
        Action::Fail(index) => {
            if let Some(pod) = pod(cluster, *index) {
                cluster.patch(&pod, &json!({"status": {"phase": "Failed"}}));
            }
        }
        Action::Delete(index) => {
            if let Some(pod) = pod(cluster, *index).filter(|pod| cluster.get(pod).object.as_pod().node_name().is_some())
            {
                cluster.patch(&pod, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
            }
        }
        Action::Taint(node, effect) => {
            let key = node_key(&format!("n{node}"));
            if cluster.objects.get(&key).is_some() {
                let taints = match effect {
                    0 => json!(null),
                    1 => json!([{"key": "a", "effect": "NoSchedule"}]),
                    _ => json!([{"key": "a", "effect": "NoExecute"}]),
                };
                cluster.patch(&key, &json!({"spec": {"taints": taints}}));
            }
        }
        Action::Partition(node) => cluster.partitioned.push(format!("n{node}")),
        Action::Heal => cluster.partitioned.clear(),
        Action::Join(number) => {
            let name = format!("n{number}");
            if cluster.objects.get(&node_key(&name)).is_none() {
                cluster.apply(node(&name));
            }
        }
        Action::Remove(number) => cluster.remove(&node_key(&format!("n{number}"))),
        Action::Seconds(seconds) => cluster.now = cluster.now + Duration::from_secs(*seconds),
        Action::Agents => {
            cluster.step_agents();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn never_two_pods_per_node_and_converges(
        steps in prop::collection::vec((any_action(), any::<u16>(), any::<bool>()), 0..40),
    ) {
        let mut cluster = Cluster::with_nodes(4);
        let set = cluster.apply(daemonset("web", "web:0"));
        for (action, lost, twice) in steps {
            perform(&mut cluster, &set, &action);
            let mut decision = cluster.decide();
            let mut index = 0;
            decision.operations.retain(|_| { index += 1; index > 16 || lost & (1 << (index - 1)) == 0 });
            let theirs = twice.then(|| cluster.decide());
            cluster.execute(&decision);
            if let Some(theirs) = theirs {
                cluster.execute(&theirs);
            }
            let mut on: Vec<_> = cluster.active("web").iter().filter_map(|pod| {
                pod.object.as_pod().node_name().or_else(|| crate::object::node_affinity::pinned_to(&pod.object))
            }).collect();
            let all = on.len();
            on.sort_unstable();
            on.dedup();
            prop_assert_eq!(on.len(), all, "two pods on one node: {:?}", pod_lines(&cluster));
        }
        cluster.partitioned.clear();
        let nodes: Vec<_> = cluster.objects.list(&NODES).map(|node| node.key.clone()).collect();
        for node in &nodes {
            cluster.patch(node, &json!({"spec": {"taints": null}}));
        }
        cluster.now = cluster.now + Duration::from_secs(900);
        cluster.advance(3);
        prop_assert_eq!(cluster.active("web").len(), nodes.len());
        prop_assert_eq!(pod_lines(&cluster).len(), nodes.len(), "{:?}", pod_lines(&cluster));
        prop_assert_eq!(&status(&cluster, &set)[1..5], &[i64::try_from(nodes.len()).unwrap(); 4][..]);
        prop_assert_eq!(cluster.decide().operations, vec![], "a converged cluster writes nothing");
    }
}
