//! What a user of autoscalers notices. Pods request half a core and should use half of that; all that is to be done is spread over them.

use std::time::Duration;

use quorate_objects::kinds::{DEPLOYMENTS, EVENTS, PODS};
use quorate_proto::{kv::key::Key, rpc::metrics::Used};
use serde_json::{Value, json};

use super::*;
use crate::{
    object::{
        edit::of_condition,
        pod::{is_active, is_ready},
    },
    testing::{Cluster, deployment},
};

const WEB: &str = "web";

fn autoscaler(spec: &Value) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": 50});
    let mut autoscaler = json!({
        "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": WEB},
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": WEB},
            "minReplicas": 1, "maxReplicas": 10,
            "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
        },
    });
    if let (Value::Object(autoscaler), Value::Object(spec)) = (&mut autoscaler["spec"], spec.clone()) {
        autoscaler.extend(spec);
    }
    autoscaler
}

/// A deployment that runs, and an autoscaler for it.
fn shop(replicas: u64, spec: &Value) -> (Cluster, Key) {
    let mut cluster = Cluster::of_nodes(3);
    let mut web = deployment(WEB, replicas, "web:1");
    web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "500m"}});
    cluster.apply(web);
    let key = cluster.apply(autoscaler(spec));
    cluster.run();
    (cluster, key)
}

/// What the ready pods use if they share `load` thousandths of a core.
fn shared(cluster: &Cluster, load: i64) -> Vec<Used> {
    let pods: Vec<_> =
        cluster.objects.list(&PODS).filter(|pod| is_active(&pod.object) && is_ready(&pod.object)).collect();
    let share = load / i64::try_from(pods.len().max(1)).unwrap();
    let used = |pod: &Stored| Used {
        node: "n1".into(),
        pod: pod.object.uid().into(),
        container: WEB.into(),
        cpu: share,
        memory: 64 << 20,
        over: Duration::from_secs(15),
    };
    pods.into_iter().map(|pod| used(pod)).collect()
}

/// Measures so often, every 15 seconds, while there is so much to do. How many replicas there are to be after each time.
fn work(cluster: &mut Cluster, load: i64, times: usize) -> Vec<i64> {
    let measure = |_| {
        cluster.pass(15);
        let used = shared(cluster, load);
        let (now, wall) = (cluster.now, cluster.moment().wall);
        cluster.recommended.take(&cluster.objects, &used, now, wall);
        cluster.run();
        wanted(cluster)
    };
    (0..times).map(measure).collect()
}

fn wanted(cluster: &Cluster) -> i64 {
    number(cluster.deployment(WEB), &["spec", "replicas"]).unwrap()
}

/// The reasons of the conditions `AbleToScale`, `ScalingActive` and `ScalingLimited`.
fn conditions(cluster: &Cluster, key: &Key) -> String {
    let object = &cluster.get(key).object;
    let reason = |condition: &&str| of_condition(object, condition, "reason").unwrap_or("-").to_owned();
    ["AbleToScale", "ScalingActive", "ScalingLimited"].iter().map(reason).collect::<Vec<_>>().join(" ")
}

#[test]
fn there_are_as_many_pods_as_the_load_needs_and_none_is_taken_away_for_five_minutes() {
    let (mut cluster, key) = shop(2, &json!({}));
    assert_eq!(work(&mut cluster, 540, 2), [2, 2], "a tenth more than wanted changes nothing");
    assert_eq!(conditions(&cluster, &key), "ReadyForNewScale ValidMetricFound DesiredWithinRange");
    assert_eq!(work(&mut cluster, 1400, 3), [6, 6, 6], "1400 of 250 each");
    let told = cluster.objects.list(&EVENTS).map(|event| event.object.text(&["message"]).unwrap().to_owned());
    let why = "New size: 6; reason: cpu resource utilization (percentage of request) above target";
    assert_eq!(told.collect::<Vec<_>>(), [why]);

    let shrinking = work(&mut cluster, 100, 21);
    assert_eq!(shrinking[..19], [6; 19]);
    assert_eq!(shrinking[20], 1, "{shrinking:?}");
    let status = cluster.get(&key).object.at(&["status"]).unwrap().clone();
    assert_eq!((&status["currentReplicas"], &status["desiredReplicas"]), (&json!(1), &json!(1)));
    assert!(status["lastScaleTime"].is_string(), "{status}");
}

#[test]
fn a_new_leader_takes_no_pod_away_before_it_has_looked_on_for_as_long() {
    let (mut cluster, key) = shop(6, &json!({}));
    assert_eq!(work(&mut cluster, 100, 15), [6; 15]);
    assert_eq!(conditions(&cluster, &key), "ScaleDownStabilized ValidMetricFound DesiredWithinRange");
    cluster.recommended = Recommendations::default();
    assert_eq!(work(&mut cluster, 100, 19), [6; 19]);
    assert_eq!(work(&mut cluster, 2000, 1), [8], "more are made at once");
}

#[test]
fn what_an_autoscaler_allows_within_a_time_and_in_all_is_not_exceeded() {
    let policy = |kind: &str, value: i64| json!([{"type": kind, "value": value, "periodSeconds": 60}]);
    let (mut cluster, key) = shop(
        2,
        &json!({"maxReplicas": 9, "minReplicas": 3, "behavior": {
            "scaleUp": {"policies": policy("Pods", 3)},
            "scaleDown": {"policies": policy("Percent", 50), "stabilizationWindowSeconds": 0},
        }}),
    );
    assert_eq!(wanted(&cluster), 3, "the bounds hold before anything is measured");
    assert_eq!(work(&mut cluster, 5000, 1), [6]);
    assert_eq!(conditions(&cluster, &key), "SucceededRescale ValidMetricFound ScaleUpLimit");
    assert_eq!(work(&mut cluster, 5000, 5), [6, 6, 6, 9, 9], "three more a minute");
    assert_eq!(conditions(&cluster, &key), "ReadyForNewScale ValidMetricFound TooManyReplicas");
    cluster.pass(60);
    assert_eq!(work(&mut cluster, 10, 1), [4]);
    assert_eq!(conditions(&cluster, &key), "SucceededRescale ValidMetricFound ScaleDownLimit");
    assert_eq!(work(&mut cluster, 10, 5).last(), Some(&3));
    assert_eq!(conditions(&cluster, &key), "ReadyForNewScale ValidMetricFound TooFewReplicas");
}

#[test]
fn what_a_user_sets_by_hand_is_changed_no_faster_than_allowed() {
    let policies =
        json!({"policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}], "stabilizationWindowSeconds": 0});
    for (by_hand, then) in [(8, [7, 7, 7, 7, 6]), (1, [2, 2, 2, 2, 3])] {
        let (mut cluster, _) = shop(3, &json!({"behavior": {"scaleUp": policies, "scaleDown": policies}}));
        assert_eq!(work(&mut cluster, 750, 5), [3; 5]);
        cluster.patch(&DEPLOYMENTS.key(None, WEB).unwrap(), &json!({"spec": {"replicas": by_hand}}));
        assert_eq!(work(&mut cluster, 750, 5), then, "one a minute");
    }
}

#[test]
fn an_autoscaler_may_be_told_never_to_take_pods_away() {
    let spec = json!({"behavior": {"scaleDown": {"selectPolicy": "Disabled", "stabilizationWindowSeconds": 0}}});
    let (mut cluster, _) = shop(4, &spec);
    assert_eq!(work(&mut cluster, 10, 4), [4; 4]);
}

#[test]
fn what_changes_nothing_is_not_written() {
    let (mut cluster, _) = shop(1, &json!({}));
    work(&mut cluster, 10, 25);
    let before = cluster.objects.revision();
    for load in [12, 8, 20, 9] {
        work(&mut cluster, load, 1);
    }
    assert_eq!(cluster.objects.revision(), before);
    work(&mut cluster, 200, 1);
    assert!(cluster.objects.revision() > before, "40 % instead of 2 is told");
}

#[test]
fn whatever_keeps_an_autoscaler_from_deciding_is_said() {
    let (mut cluster, key) = shop(2, &json!({}));
    let reason = |cluster: &Cluster, key: &Key| cluster.decide().reasons.get(key).cloned().unwrap_or_default();
    let (now, wall) = (cluster.now, cluster.moment().wall);
    cluster.recommended.take(&cluster.objects, &[], now, wall);
    cluster.run();
    assert_eq!(conditions(&cluster, &key), "SucceededGetScale FailedGetResourceMetric -");
    let unready = "failed to get cpu utilization: did not receive metrics for targeted pods (pods might be unready)";
    assert_eq!(reason(&cluster, &key), unready);

    let web = DEPLOYMENTS.key(None, WEB).unwrap();
    cluster.patch(&web, &json!({"spec": {"replicas": 0}}));
    cluster.run();
    assert_eq!(conditions(&cluster, &key), "SucceededGetScale ScalingDisabled -");
    assert_eq!(work(&mut cluster, 0, 2), [0, 0], "what was scaled to nothing stays so");

    cluster.remove(&web);
    cluster.run();
    assert_eq!(conditions(&cluster, &key), "FailedGetScale ScalingDisabled -");
    assert_eq!(reason(&cluster, &key), "there is no deployment `web` to scale");
}

#[test]
fn pods_that_are_not_known_count_as_idle_before_more_are_made_and_as_busy_before_some_go() {
    let (mut cluster, key) = shop(4, &json!({}));
    let mut measure = |known: usize, each: i64| {
        cluster.pass(15);
        let mut used = shared(&cluster, 0);
        used.truncate(known);
        used.iter_mut().for_each(|used| used.cpu = each);
        let mut recommended = Recommendations::default();
        recommended.take(&cluster.objects, &used, cluster.now, cluster.moment().wall);
        recommended.of(&key)[0].outcome.as_ref().unwrap().replicas
    };
    assert_eq!([measure(4, 500), measure(2, 500)], [8, 4], "two at work and two idle are as many as wanted");
    assert_eq!([measure(4, 50), measure(2, 50)], [1, 4], "two idle and two busy are, too");
    assert_eq!(measure(3, 500), 6);
}

#[test]
fn of_several_metrics_the_one_that_needs_most_counts_and_containers_may_be_measured_alone() {
    let value =
        |name: &str, value: &str| json!({"name": name, "target": {"type": "AverageValue", "averageValue": value}});
    let mut one = value("cpu", "100m");
    one["container"] = WEB.into();
    let metrics = json!([
        {"type": "Resource", "resource": value("memory", "32Mi")},
        {"type": "ContainerResource", "containerResource": one},
    ]);
    let (mut cluster, key) = shop(2, &json!({ "metrics": metrics }));
    assert_eq!(work(&mut cluster, 300, 1), [4], "64 MiB instead of 32");
    let told = cluster.get(&key).object.items(&["status", "currentMetrics"]).to_vec();
    assert_eq!(
        told,
        [
            json!({"type": "Resource", "resource": {"name": "memory", "current": {"averageValue": "64Mi"}}}),
            json!({"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "web", "current": {"averageValue": "150m"}}}),
        ]
    );
}
