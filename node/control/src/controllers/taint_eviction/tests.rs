//! What becomes of pods on nodes that fail.

use quorate_proto::clock::rfc3339;
use serde_json::json;

use super::*;
use crate::testing::{Cluster, deployment, pod, replicaset, statefulset};

#[test]
fn a_silent_node_loses_its_pods_to_the_others_and_nothing_moves_back() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(replicaset("web", 3));
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Ready"]);
    cluster.cut = vec!["n3".into()];
    let decision = cluster.pass(7);
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Terminating", "web n1 Ready"]);
    let ending = decision.reasons.iter().find(|(key, _)| PODS.is_at(key)).map(|(_, reason)| reason.as_str());
    let why = "n3 not heard for 6s: if it is still wanted the pod is replaced elsewhere; this one ends when n3 returns or is deleted";
    assert_eq!(ending, Some(why));
    cluster.cut.clear();
    cluster.pass(1);
    assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n1 Ready"]);
}

#[test]
fn a_pod_without_a_controller_ends_and_is_gone_with_its_node_object() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(pod("a"));
    cluster.run();
    cluster.cut = vec!["n1".into()];
    cluster.pass(10);
    assert_eq!(cluster.show(), ["a n1 Terminating"]);
    cluster.remove(&NODES.key(None, "n1").unwrap());
    cluster.run();
    assert_eq!(cluster.show(), [""; 0]);
}

#[test]
fn a_pod_that_was_deleted_by_force_is_waited_for_until_it_is_known_that_its_node_is_lost() {
    let mut cluster = Cluster::of_nodes(3);
    let keys = ["forced", "deleted"].map(|name| {
        let mut bound = pod(name);
        bound["spec"]["nodeName"] = "n1".into();
        cluster.apply(bound)
    });
    cluster.run();
    cluster.cut = vec!["n1".into()];
    let deletion = |annotations: serde_json::Value| json!({"metadata": {"annotations": annotations, "deletionTimestamp": "2027-01-15T08:00:01Z", "deletionGracePeriodSeconds": 1}});
    cluster.patch(&keys[0], &deletion(json!({FORCED: "true"})));
    cluster.patch(&keys[1], &deletion(json!({})));
    cluster.pass(3);
    assert_eq!(cluster.show().len(), 2, "its node may yet say that it has stopped");
    cluster.pass(7);
    assert_eq!(cluster.show(), ["deleted n1 Terminating"]);
}

#[test]
fn tolerations_given_explicitly_are_honoured_as_written() {
    let mut cluster = Cluster::of_nodes(3);
    for (name, seconds) in [("short", json!(5)), ("long", json!(300)), ("ever", json!(null))] {
        let mut tolerant = pod(name);
        tolerant["spec"]["nodeName"] = "n3".into();
        tolerant["spec"]["tolerations"] =
            json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": seconds}]);
        cluster.apply(tolerant);
    }
    cluster.run();
    cluster.cut = vec!["n3".into()];
    let ready = |cluster: &Cluster| cluster.show().iter().filter(|line| line.ends_with("Ready")).count();
    cluster.pass(5);
    assert_eq!(ready(&cluster), 3);
    let decision = cluster.pass(2);
    assert_eq!(ready(&cluster), 0, "who is not heard gets no connections");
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
    cluster.pass(5);
    assert_eq!(ending(&cluster), ["shor"]);
    cluster.pass(294);
    assert_eq!(ending(&cluster), ["shor", "long"]);
    cluster.pass(1000);
    assert_eq!(ending(&cluster).len(), 2, "for ever is for ever");
    cluster.cut.clear();
    cluster.pass(1);
    assert_eq!(cluster.show(), ["ever n3 Ready"]);
}

/// What every node says that also says whether its containers have ended.
fn memory() -> serde_json::Value {
    json!({"type": "MemoryPressure", "status": "False"})
}

#[test]
fn a_job_that_runs_on_while_the_engine_of_its_node_is_away_has_five_minutes() {
    let ends_after = |reason: &str, tolerations: &serde_json::Value, others: &[serde_json::Value]| {
        let mut cluster = Cluster::of_nodes(3);
        let mut job = pod("job");
        job["spec"]["nodeName"] = "n3".into();
        job["spec"]["tolerations"] = tolerations.clone();
        cluster.apply(job);
        cluster.run();
        let ready = json!({"type": "Ready", "status": "False", "reason": reason});
        let conditions = [others, &[ready]].concat();
        cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"status": {"conditions": conditions}}));
        (1..400).find(|_| {
            cluster.pass(1);
            cluster.show().is_empty()
        })
    };
    let patient = json!([{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30}]);
    for (reason, tolerations, expected) in [
        ("RuntimeNotReady", json!([]), 300..310),
        ("ContainersEnded", json!([]), 1..10),
        ("RuntimeNotReady", patient.clone(), 30..40),
        ("ContainersEnded", patient, 30..40),
    ] {
        let after = ends_after(reason, &tolerations, &[memory()]);
        assert!(after.is_some_and(|seconds| expected.contains(&seconds)), "{reason} {tolerations}: {after:?}");
    }
    let after = ends_after("RuntimeNotReady", &json!([]), &[]);
    assert!(
        after.is_some_and(|seconds| seconds < 10),
        "an older node cannot say that its containers have ended: {after:?}"
    );
}

#[test]
fn a_new_leader_gives_the_pods_of_a_node_whose_engine_is_away_five_minutes_and_writes_that_once() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(replicaset("web", 6));
    cluster.run();
    let ready = json!({"type": "Ready", "status": "False", "reason": "RuntimeNotReady"});
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"status": {"conditions": [memory(), ready]}}));
    let there = |cluster: &Cluster| cluster.show().iter().filter(|line| line.contains("n3")).count();
    cluster.pass(100);
    cluster.change_leader();
    // None of its writes makes another one stale.
    cluster.pass(290);
    assert_eq!(there(&cluster), 2);
    cluster.pass(20);
    assert_eq!((there(&cluster), cluster.show().len()), (0, 6));
}

#[test]
fn a_machine_that_starts_more_slowly_than_the_others_after_a_power_cut_has_three_minutes() {
    let ends_after = |led_before: Option<&str>| {
        let mut cluster = Cluster::of_nodes(3);
        let mut slow = pod("slow");
        slow["spec"]["nodeName"] = "n3".into();
        cluster.apply(slow);
        cluster.run();
        cluster.heard.clear();
        cluster.change_leader();
        cluster.led_before = led_before.map(|leader| (leader.to_owned(), cluster.now));
        cluster.cut = vec!["n3".into()];
        (1..400).find(|_| {
            cluster.pass(1);
            cluster.show() == ["slow n3 Terminating"]
        })
    };
    assert_eq!([Some("n1"), None].map(ends_after), [Some(6), Some(186)]);
}

#[test]
fn a_taint_of_the_users_ends_pods_that_do_not_tolerate_it() {
    let mut cluster = Cluster::of_nodes(2);
    cluster.apply(replicaset("web", 2));
    cluster.run();
    let taint = json!({"spec": {"taints": [{"key": "maintenance", "effect": "NoExecute"}]}});
    cluster.patch(&NODES.key(None, "n1").unwrap(), &taint);
    cluster.run();
    assert_eq!(cluster.show(), ["web n2 Ready", "web n2 Ready"]);
}

#[test]
fn the_names_of_pods_are_free_once_their_lost_node_is_said_to_be_out_of_service() {
    for effect in ["NoExecute", "NoSchedule"] {
        let mut cluster = Cluster::of_nodes(3);
        let mut db = statefulset("db", 3, "db:1");
        db["spec"]["volumeClaimTemplates"] = json!([]);
        cluster.apply(db);
        cluster.run();
        cluster.cut = vec!["n3".into()];
        cluster.pass(60);
        assert_eq!(cluster.show(), ["db n1 Ready", "db n2 Ready", "db n3 Running"]);
        let taint = json!({"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": effect});
        cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"taints": [taint]}}));
        cluster.pass(1);
        assert_eq!(cluster.show(), ["db n1 Ready", "db n2 Ready", "db n1 Ready"], "{effect}");
    }
}

#[test]
fn when_most_nodes_vanish_at_once_nothing_is_evicted_and_nothing_new_is_bound_there() {
    let mut cluster = Cluster::of_nodes(5);
    cluster.apply(deployment("web", 5, "web:1"));
    cluster.run();
    let before = cluster.show();
    cluster.cut = ["n3", "n4", "n5"].map(str::to_owned).into();
    cluster.pass(60);
    assert_eq!(cluster.show(), before);
    for name in ["a", "b", "c"] {
        cluster.apply(pod(name));
    }
    cluster.pass(1);
    assert!(
        cluster.show()[5..].iter().all(|line| line.contains(" n1 ") || line.contains(" n2 ")),
        "{:?}",
        cluster.show()
    );
}

/// What `describe` says of the pods on a node: their reason, their message, and whether they are ready.
fn told(cluster: &Cluster, node: &str) -> Vec<String> {
    let pods = cluster.objects.list(&PODS).filter(|pod| node_name(&pod.object) == Some(node));
    let told = pods.map(|pod| {
        let text = |path: &[&str]| pod.object.text(path).unwrap_or("-").to_owned();
        let ready = |field| of_condition(&pod.object, "Ready", field).unwrap_or("-").to_owned();
        let (status, message) = (text(&["status", "reason"]), text(&["status", "message"]));
        format!("{status} {message} | {} {}", ready("status"), ready("reason"))
    });
    told.collect()
}

/// The newest revision: whatever is written raises it.
fn written(cluster: &Cluster) -> quorate_proto::kv::txn::Revision {
    cluster.objects.revision()
}

#[test]
fn a_pod_on_a_lost_node_says_so_once_and_until_its_node_is_heard() {
    let mut cluster = Cluster::of_nodes(3);
    let mut alone = pod("alone");
    alone["spec"]["nodeName"] = "n3".into();
    cluster.apply(alone);
    let mut patient = pod("patient");
    patient["spec"]["nodeName"] = "n3".into();
    patient["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": 300}]);
    cluster.apply(patient);
    cluster.run();
    let well = told(&cluster, "n3");
    assert_eq!(well, ["- - | True -", "- - | True -"]);

    cluster.cut = vec!["n3".into()];
    cluster.pass(6);
    let lost = told(&cluster, "n3");
    assert_eq!(
        lost[0],
        "NodeLost n3 not heard for 6s: the pod ends when n3 returns or is deleted | False NodeNotReady"
    );
    let evicted_at = rfc3339(cluster.moment().wall + Duration::from_secs(300));
    assert_eq!(
        lost[1],
        format!(
            "NodeLost n3 not heard for 6s: the pod is evicted at {evicted_at} unless n3 returns | False NodeNotReady"
        )
    );

    let revision = written(&cluster);
    cluster.pass(120);
    assert_eq!((told(&cluster, "n3"), written(&cluster)), (lost, revision), "said once");

    cluster.cut.clear();
    cluster.pass(1);
    assert_eq!(told(&cluster, "n3"), ["- - | True -"], "one has ended, the other is as it was");
}

/// A pod that may stay for 300 s on a node that was lost just now, by a clock that is so many seconds ahead.
fn patient_by_a_clock_ahead(seconds: i64) -> Cluster {
    let mut cluster = Cluster::of_nodes(3);
    let mut patient = pod("patient");
    patient["spec"]["nodeName"] = "n3".into();
    patient["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": 300}]);
    cluster.apply(patient);
    cluster.run();
    cluster.cut = vec!["n3".into()];
    cluster.pass(6);
    let added = rfc3339(Timestamp::from_second(cluster.moment().wall.as_second() + seconds).unwrap());
    let taints = ["NoSchedule", "NoExecute"]
        .map(|effect| json!({"key": "node.kubernetes.io/unreachable", "effect": effect, "timeAdded": added}));
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"taints": taints}}));
    cluster
}

#[test]
fn a_pod_stays_no_longer_because_the_clock_of_the_last_leader_was_ahead() {
    let mut cluster = patient_by_a_clock_ahead(3600);
    cluster.pass(1);
    let revision = written(&cluster);
    cluster.pass(299);
    assert_eq!((cluster.show(), written(&cluster)), (vec!["patient n3 Running".to_owned()], revision), "said once");
    cluster.pass(1);
    assert_eq!(cluster.show(), ["patient n3 Terminating"]);
}

#[test]
fn a_pod_stays_as_long_as_it_may_although_the_clock_of_the_last_leader_was_behind() {
    let mut cluster = patient_by_a_clock_ahead(-3600);
    cluster.leading_since = cluster.now;
    cluster.pass(6);
    let revision = written(&cluster);
    cluster.pass(293);
    assert_eq!((cluster.show(), written(&cluster)), (vec!["patient n3 Running".to_owned()], revision), "said once");
    cluster.pass(1);
    assert_eq!(cluster.show(), ["patient n3 Terminating"]);
}

#[test]
fn a_pod_that_was_bound_to_a_node_after_it_was_lost_says_why_it_does_not_start() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.cut = vec!["n3".into()];
    cluster.pass(6);
    let mut late = pod("late");
    late["spec"]["nodeName"] = "n3".into();
    late["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
    cluster.apply(late);
    cluster.pass(1);
    assert_eq!(
        told(&cluster, "n3"),
        ["NodeLost n3 not heard for 6s: the pod tolerates that and stays bound to n3 | False NodeNotReady"]
    );
}

#[test]
fn when_most_nodes_vanish_at_once_their_pods_say_that_nothing_is_evicted_and_stay_ready() {
    let mut cluster = Cluster::of_nodes(5);
    cluster.apply(replicaset("web", 5));
    cluster.run();
    cluster.cut = ["n3", "n4", "n5"].map(str::to_owned).into();
    cluster.pass(7);
    let why = "NodeLost n4 not heard for 6s; 3 of 5 nodes fell silent or failed at once: \
               the leader may be the one cut off, so nothing is evicted | True -";
    assert_eq!(told(&cluster, "n4"), [why]);
    assert_eq!(told(&cluster, "n1"), ["- - | True -"]);
    let revision = written(&cluster);
    cluster.pass(600);
    assert_eq!((told(&cluster, "n4"), written(&cluster)), (vec![why.to_owned()], revision), "said once");

    // One is back, and no other follows it: two of five are not most, and what was held is done.
    cluster.cut.remove(0);
    cluster.pass(8);
    assert_eq!(told(&cluster, "n3"), ["- - | True -"]);
    assert!(told(&cluster, "n4")[0].starts_with("NodeLost n4 not heard for 6s: if it is still wanted"));
    assert_eq!(cluster.show().iter().filter(|line| line.ends_with("Ready")).count(), 5, "{:?}", cluster.show());
}

#[test]
fn a_node_that_was_heard_meanwhile_has_no_pod_written_by_an_older_decision() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(replicaset("web", 3));
    cluster.run();
    cluster.cut = vec!["n3".into()];
    cluster.now = cluster.now + Duration::from_secs(7);
    for node in ["n1", "n2"] {
        cluster.heard.insert(node.into(), cluster.now);
    }
    let marked = cluster.decide_by(crate::controllers::node_lifecycle::watch_nodes);
    cluster.carry_out(&marked);
    let late = cluster.decide_by(evict);
    assert!(!late.operations.is_empty());
    cluster.say_ready("n3", "True");
    assert_eq!(cluster.carry_out(&late), late.operations.len(), "all of it is stale");
    assert_eq!(told(&cluster, "n3"), ["- - | True -"]);
}

#[test]
fn a_pod_that_may_stay_a_while_on_a_node_lost_before_is_held_too_when_most_others_vanish() {
    let mut cluster = Cluster::of_nodes(6);
    let mut patient = pod("patient");
    patient["spec"]["nodeName"] = "n6".into();
    patient["spec"]["tolerations"] =
        json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": 60}]);
    cluster.apply(patient);
    cluster.run();
    cluster.cut = vec!["n6".into()];
    cluster.pass(7);
    cluster.cut.extend(["n3", "n4", "n5"].map(str::to_owned));
    cluster.pass(100);
    let held = "NodeLost n6 not heard for 6s; 3 of 5 nodes fell silent or failed at once: \
                the leader may be the one cut off, so nothing is evicted | False NodeNotReady";
    assert_eq!((told(&cluster, "n6"), cluster.show()), (vec![held.to_owned()], vec!["patient n6 Running".to_owned()]));
}

#[test]
fn a_node_that_leaves_gives_its_pods_away_as_their_budget_allows() {
    let mut cluster = Cluster::of_nodes(2);
    cluster.apply(deployment("web", 4, "web:1"));
    cluster.apply(json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
        "spec": {"minAvailable": 3, "selector": {"matchLabels": {"app": "web"}}}}));
    cluster.run();
    let leaving =
        json!({"spec": {"unschedulable": true, "taints": [{"key": "quorate.dev/leaving", "effect": "NoExecute"}]}});
    cluster.patch(&NODES.key(None, "n2").unwrap(), &leaving);
    loop {
        let decision = cluster.settle();
        let ready = cluster.active("web").iter().filter(|pod| crate::object::pod::is_ready(&pod.object)).count();
        assert!(ready >= 3, "{:?}", cluster.show());
        if !cluster.agents_act() {
            break;
        }
        let waits = "the disruption budget `web` needs 3 healthy pods and has 3 currently";
        assert!(
            cluster.show().iter().all(|pod| !pod.contains("n2")) || decision.reasons.values().any(|why| why == waits)
        );
    }
    assert_eq!(cluster.show(), ["web n1 Ready"; 4]);
}
