//! Who has to go for whom.

use quorate_objects::kinds::{EVENTS, NODES, PODS};
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::why;
use crate::testing::{Cluster, large_pod, replicaset};

/// A pod of so many GiB and this priority.
fn pod(name: &str, gib: u64, priority: i32) -> Value {
    let mut pod = large_pod(name, gib);
    pod["spec"]["priority"] = priority.into();
    pod
}

fn terminating(cluster: &Cluster) -> Vec<String> {
    let pods = cluster.show().into_iter();
    pods.filter_map(|line| line.strip_suffix(" Terminating").map(str::to_owned)).collect()
}

/// Applies a pod and decides; agents do nothing yet.
fn arrive(cluster: &mut Cluster, pod: Value) -> Key {
    let key = cluster.apply(pod);
    cluster.settle();
    key
}

#[test]
fn a_more_important_pod_takes_the_place_of_the_least_that_make_room() {
    let mut cluster = Cluster::of_nodes(2);
    for (name, gib, priority) in [("a", 2, 5), ("b", 4, 9), ("c", 1, 5), ("d", 1, 7)] {
        cluster.apply(pod(name, gib, priority));
    }
    cluster.run();
    let urgent = arrive(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["c n2"], "{:?}", cluster.show());
    assert_eq!(
        why(&cluster, &urgent),
        "0 of 2 nodes fit: 2 short of memory; on n2 room is being made by ending pods of lower priority"
    );
    assert_eq!(cluster.get(&urgent).object.text(&["status", "nominatedNodeName"]), Some("n2"));

    let victim = &cluster.objects.find(&PODS, Some("default"), "c").unwrap().object;
    let message = "preempted by pod default/urgent, whose priority is 10";
    assert_eq!(victim.condition("DisruptionTarget").unwrap()["message"], message);
    let event = cluster.objects.list(&EVENTS).next().unwrap();
    assert_eq!(event.object.text(&["involvedObject", "name"]), Some("c"));
    assert_eq!(event.object.text(&["message"]), Some(message));

    cluster.run();
    assert!(cluster.show().contains(&"urgent n2 Ready".to_owned()), "{:?}", cluster.show());
    assert_eq!(cluster.get(&urgent).object.text(&["status", "nominatedNodeName"]), None);
}

#[test]
fn nobody_is_preempted_by_its_equals_or_by_who_only_waits() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.apply(pod("a", 4, 5));
    cluster.run();
    let mut patient = pod("patient", 1, 9);
    patient["spec"]["preemptionPolicy"] = "Never".into();
    for waiting in [pod("equal", 1, 5), patient] {
        let key = arrive(&mut cluster, waiting);
        assert_eq!(why(&cluster, &key), "0 of 1 nodes fit: 1 short of memory");
    }
    assert_eq!(terminating(&cluster), [""; 0]);
}

#[test]
fn nobody_is_preempted_in_vain() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.apply(pod("a", 1, 5));
    cluster.apply(pod("b", 1, 20));
    cluster.run();
    arrive(&mut cluster, pod("large", 4, 10));
    assert_eq!(terminating(&cluster), [""; 0], "b stays, so there is no room for it without a either");
}

#[test]
fn however_many_and_large_those_are_who_have_to_go_all_of_them_go() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": {"allocatable": {"pods": "40"}}}));
    for number in 0..30 {
        let mut large = pod(&format!("p{number}"), 0, 0);
        large["metadata"]["annotations"] = json!({"notes": "x".repeat(65_000)});
        large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "125m"}});
        cluster.apply(large);
    }
    cluster.run();
    let mut urgent = pod("urgent", 0, 10);
    urgent["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "4"}});
    arrive(&mut cluster, urgent);
    assert_eq!(terminating(&cluster).len(), 30);
    cluster.run();
    assert_eq!(cluster.show(), ["urgent n1 Ready"]);
}

#[test]
fn more_pods_go_than_one_transaction_can_end_and_nobody_else_gets_their_room_meanwhile() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": {"allocatable": {"pods": "50"}}}));
    let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
    let mut web = replicaset("web", 39);
    web["spec"]["template"]["spec"]["containers"][0]["resources"] = cpu("100m");
    let [mut dear, mut urgent] = [pod("dear", 0, 5), pod("urgent", 0, 10)];
    dear["spec"]["containers"][0]["resources"] = cpu("100m");
    urgent["spec"]["containers"][0]["resources"] = cpu("4");
    cluster.apply(dear);
    cluster.apply(web);
    cluster.run();

    cluster.apply(urgent);
    let first = cluster.decide();
    assert_eq!(cluster.carry_out(&first), 0);
    let asked = terminating(&cluster);
    assert!(!asked.is_empty() && asked.iter().all(|pod| pod == "web n1"), "the least important first: {asked:?}");
    // They are gone, and their set has made others, before the rest is asked.
    cluster.agents_act();
    cluster.run();
    let shown = cluster.show();
    assert_eq!((shown.len(), shown[0].as_str()), (40, "urgent n1 Ready"));
    assert!(shown[1..].iter().all(|pod| pod == "web - Pending"), "{shown:?}");
    assert_eq!(cluster.objects.list(&EVENTS).count(), 40, "none of the others was bound, and had to go too");
}

#[test]
fn while_enough_pods_end_anyway_nobody_is_preempted() {
    let mut cluster = Cluster::of_nodes(2);
    for name in ["a", "b"] {
        cluster.apply(pod(name, 3, 0));
    }
    cluster.run();
    arrive(&mut cluster, pod("first", 3, 10));
    assert_eq!(terminating(&cluster), ["a n1"]);
    cluster.settle();
    assert_eq!(terminating(&cluster), ["a n1"], "the next decision asks for no more");
    arrive(&mut cluster, pod("second", 3, 10));
    assert_eq!(terminating(&cluster), ["a n1", "b n2"], "what is promised to one is not promised to another");
}

#[test]
fn room_that_is_made_for_a_pod_is_not_given_to_a_lesser_one() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.apply(pod("a", 3, 0));
    cluster.run();
    arrive(&mut cluster, pod("urgent", 4, 10));
    arrive(&mut cluster, pod("small", 1, 5));
    assert_eq!(cluster.show(), ["a n1 Terminating", "urgent - Pending", "small - Pending"]);
    cluster.run();
    assert_eq!(cluster.show(), ["urgent n1 Ready", "small - Pending"]);
}

/// A pod that counts for the disruption budget of an app.
fn guarded(name: &str, gib: u64, priority: i32, app: &str) -> Value {
    let mut pod = pod(name, gib, priority);
    pod["metadata"]["labels"] = json!({ "app": app });
    pod
}

/// So many pods of an app must stay.
fn budget(app: &str, least: u32) -> Value {
    json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": app},
        "spec": {"minAvailable": least, "selector": {"matchLabels": {"app": app}}}})
}

#[test]
fn who_goes_against_no_disruption_budget_goes_first_though_it_is_more_important() {
    let mut cluster = Cluster::of_nodes(2);
    cluster.apply(budget("db", 2));
    for pod in [guarded("a", 4, 1, "db"), guarded("b", 2, 1, "db"), pod("c", 2, 5)] {
        cluster.apply(pod);
    }
    cluster.run();
    arrive(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["c n1"], "neither the node of a, nor b beside it: {:?}", cluster.show());
}

#[test]
fn a_disruption_budget_is_violated_where_nothing_else_makes_room() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.apply(budget("db", 2));
    for name in ["a", "b"] {
        cluster.apply(guarded(name, 2, 1, "db"));
    }
    cluster.run();
    arrive(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["b n1"], "and no more than has to be");
}

#[test]
fn what_a_disruption_budget_allows_is_given_to_one_pod_only() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(budget("web", 1));
    for pod in [guarded("a", 4, 1, "web"), guarded("b", 4, 1, "web"), pod("c", 4, 5)] {
        cluster.apply(pod);
    }
    cluster.run();
    for name in ["first", "second"] {
        cluster.apply(pod(name, 4, 10));
    }
    cluster.settle();
    assert_eq!(terminating(&cluster), ["a n2", "c n1"]);
}

#[test]
fn what_a_disruption_budget_allows_makes_no_more_important_pod_go() {
    let mut cluster = Cluster::of_nodes(1);
    cluster.apply(budget("web", 1));
    for pod in [guarded("a", 2, 5, "web"), guarded("b", 2, 1, "web")] {
        cluster.apply(pod);
    }
    cluster.run();
    arrive(&mut cluster, pod("urgent", 2, 10));
    assert_eq!(terminating(&cluster), ["b n1"]);
}

#[test]
fn who_keeps_a_pod_away_by_affinity_goes_too() {
    let mut cluster = Cluster::of_nodes(1);
    let mut hermit = pod("hermit", 1, 0);
    hermit["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        [{"topologyKey": "kubernetes.io/hostname", "labelSelector": {}}]}});
    cluster.apply(hermit);
    cluster.run();
    arrive(&mut cluster, pod("urgent", 1, 10));
    assert_eq!(terminating(&cluster), ["hermit n1"]);
}
