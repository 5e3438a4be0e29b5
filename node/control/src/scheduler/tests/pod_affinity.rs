//! Who may be beside whom, and how evenly pods are spread.

use quorate_objects::kinds::NODES;
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::why;
use crate::testing::{Cluster, pod, replicaset};

const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Nodes `n1`, `n2` … in these zones; `-` is none.
fn zones(zones: &[&str]) -> Cluster {
    let mut cluster = Cluster::of_nodes(zones.len());
    for (index, zone) in zones.iter().enumerate().filter(|(_, zone)| **zone != "-") {
        let node = NODES.key(None, &format!("n{}", index + 1)).unwrap();
        cluster.patch(&node, &json!({"metadata": {"labels": {ZONE: zone}}}));
    }
    cluster
}

/// A pod with a label `app`, and these fields of its spec.
fn app(name: &str, app: &str, spec: Value) -> Value {
    let mut pod = pod(name);
    pod["metadata"]["labels"] = json!({ "app": app });
    if let (Value::Object(pod), Value::Object(spec)) = (&mut pod["spec"], spec) {
        pod.extend(spec);
    }
    pod
}

fn term(label: &str, app: &str) -> Value {
    json!({"topologyKey": label, "labelSelector": {"matchLabels": {"app": app}}})
}

fn apart(label: &str, app: &str) -> Value {
    json!({"affinity": {"podAntiAffinity": {REQUIRED: [term(label, app)]}}})
}

fn near(label: &str, app: &str) -> Value {
    json!({"affinity": {"podAffinity": {REQUIRED: [term(label, app)]}}})
}

fn spread(label: &str, when: &str, more: &Value) -> Value {
    let mut constraint = term(label, "web");
    constraint["maxSkew"] = 1.into();
    constraint["whenUnsatisfiable"] = when.into();
    for (field, value) in more.as_object().unwrap() {
        constraint[field] = value.clone();
    }
    json!({ "topologySpreadConstraints": [constraint] })
}

/// Applies pods one after the other, each once the ones before have their nodes.
fn one_by_one(cluster: &mut Cluster, count: usize, pod: impl Fn(&str) -> Value) -> Vec<Key> {
    let names = (1..=count).map(|number| format!("web{number}"));
    names
        .map(|name| {
            let key = cluster.apply(pod(&name));
            cluster.run();
            key
        })
        .collect()
}

#[test]
fn pods_that_keep_apart_never_share_a_node() {
    let mut cluster = zones(&["a", "a"]);
    let pods = one_by_one(&mut cluster, 3, |name| app(name, "web", apart(HOST, "web")));
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n2 Ready", "web3 - Pending"]);
    assert_eq!(why(&cluster, &pods[2]), "0 of 2 nodes fit: 2 near pods its anti-affinity excludes");
}

#[test]
fn nobody_comes_near_a_pod_that_excludes_it() {
    let mut cluster = zones(&["a", "a", "b"]);
    cluster.apply(app("alone", "db", apart(ZONE, "web")));
    cluster.run();
    one_by_one(&mut cluster, 2, |name| app(name, "web", json!({})));
    assert_eq!(cluster.show(), ["alone n1 Ready", "web1 n3 Ready", "web2 n3 Ready"]);
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"unschedulable": true}}));
    let late = cluster.apply(app("late", "web", json!({})));
    cluster.run();
    assert_eq!(why(&cluster, &late), "0 of 3 nodes fit: 1 cordoned, 2 near pods whose anti-affinity excludes it");
}

#[test]
fn pods_go_where_those_are_that_they_need() {
    let mut cluster = zones(&["a", "b", "b", "-"]);
    let lonely = cluster.apply(app("web", "web", near(ZONE, "cache")));
    cluster.run();
    assert_eq!(why(&cluster, &lonely), "0 of 4 nodes fit: 4 not near the pods its affinity requires");
    cluster.apply(app("cache", "cache", json!({"nodeSelector": {HOST: "n3"}})));
    cluster.run();
    assert_eq!(cluster.show(), ["web n2 Ready", "cache n3 Ready"], "the same zone, and the emptier node");
}

#[test]
fn the_first_of_those_that_stay_together_may_go_anywhere() {
    let mut cluster = zones(&["a", "b", "a"]);
    for name in ["web1", "web2", "web3"] {
        cluster.apply(app(name, "web", near(ZONE, "web")));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n3 Ready", "web3 n1 Ready"]);
}

#[test]
fn affinity_means_pods_of_the_namespaces_it_says() {
    let mut cluster = zones(&["a", "b"]);
    for (name, team) in [("default", "shop"), ("other", "lab")] {
        cluster.apply(
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"team": team}}}),
        );
    }
    let mut cache = app("cache", "cache", json!({"nodeSelector": {HOST: "n2"}}));
    cache["metadata"]["namespace"] = "other".into();
    cluster.apply(cache);
    cluster.run();
    let wish = |more: Value| {
        let mut term = term(ZONE, "cache");
        term.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!({"affinity": {"podAffinity": {REQUIRED: [term]}}})
    };
    for (name, more, found) in [
        ("own", json!({}), false),
        ("named", json!({"namespaces": ["other"]}), true),
        ("labelled", json!({"namespaceSelector": {"matchLabels": {"team": "lab"}}}), true),
        ("elsewhere", json!({"namespaceSelector": {"matchLabels": {"team": "shop"}}}), false),
        ("all", json!({"namespaceSelector": {}}), true),
    ] {
        let key = cluster.apply(app(name, "web", wish(more)));
        cluster.run();
        let node = cluster.get(&key).object.text(&["spec", "nodeName"]);
        assert_eq!(node, found.then_some("n2"), "{name}");
    }
}

#[test]
fn a_skew_over_zones_is_never_more_than_allowed() {
    let mut cluster = zones(&["a", "a", "b"]);
    let pods = one_by_one(&mut cluster, 4, |name| app(name, "web", spread(ZONE, "DoNotSchedule", &json!({}))));
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n3 Ready", "web3 n2 Ready", "web4 n3 Ready"]);
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"unschedulable": true}}));
    let more = one_by_one(&mut cluster, 6, |name| {
        app(&name.replace("web", "more"), "web", spread(ZONE, "DoNotSchedule", &json!({})))
    });
    assert_eq!(cluster.get(&more[0]).object.text(&["spec", "nodeName"]), Some("n1"), "one more is allowed");
    assert_eq!(why(&cluster, &more[1]), format!("0 of 3 nodes fit: 1 cordoned, 2 beyond maxSkew over {ZONE}"));
    cluster.remove(&pods[0]);
    cluster.run();
    assert_eq!(cluster.get(&more[1]).object.text(&["spec", "nodeName"]), Some("n1"), "its place is free again");
}

#[test]
fn which_nodes_count_for_a_skew_is_said_by_the_constraint() {
    let in_a = json!({ZONE: "a"});
    for (more, selector, placed) in [
        (json!({}), json!({}), 1),
        (json!({"nodeTaintsPolicy": "Honor"}), json!({}), 3),
        (json!({"nodeTaintsPolicy": "Honor", "minDomains": 2}), json!({}), 1),
        (json!({}), in_a.clone(), 3),
        (json!({"nodeAffinityPolicy": "Ignore"}), in_a, 1),
    ] {
        // Nobody can go to zone b, so that every pod in zone a beyond the first is one too many, if zone b counts.
        let mut cluster = zones(&["a", "b"]);
        let taint = json!({"spec": {"taints": [{"key": "dedicated", "effect": "NoSchedule"}]}});
        cluster.patch(&NODES.key(None, "n2").unwrap(), &taint);
        one_by_one(&mut cluster, 3, |name| {
            let mut pod = app(name, "web", spread(ZONE, "DoNotSchedule", &more));
            pod["spec"]["nodeSelector"] = selector.clone();
            pod
        });
        let ready = cluster.show().iter().filter(|line| line.ends_with("Ready")).count();
        assert_eq!(ready, placed, "{more} {selector}: {:?}", cluster.show());
    }
}

#[test]
fn a_node_that_is_drained_holds_up_no_pod_that_honours_taints() {
    for (policy, placed) in [("Ignore", 2), ("Honor", 3)] {
        let mut cluster = zones(&["-", "-", "-"]);
        cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"unschedulable": true}}));
        let policy = json!({ "nodeTaintsPolicy": policy });
        one_by_one(&mut cluster, 3, |name| app(name, "web", spread(HOST, "DoNotSchedule", &policy)));
        let ready = cluster.show().iter().filter(|line| line.ends_with("Ready")).count();
        assert_eq!(ready, placed, "{policy}: {:?}", cluster.show());
    }
}

#[test]
fn a_node_without_the_label_is_no_place_to_spread_over() {
    let mut cluster = zones(&["-"]);
    let pods = one_by_one(&mut cluster, 1, |name| app(name, "web", spread(ZONE, "DoNotSchedule", &json!({}))));
    assert_eq!(why(&cluster, &pods[0]), format!("0 of 1 nodes fit: 1 without the label {ZONE} to spread over"));
}

#[test]
fn pods_of_another_revision_are_not_counted_where_the_constraint_says_so() {
    let mut cluster = zones(&["a", "b"]);
    let keys = json!({"matchLabelKeys": ["revision"]});
    let revision = |name: &str, revision: &str, node: Value| {
        let mut pod = app(name, "web", spread(HOST, "DoNotSchedule", &keys));
        pod["metadata"]["labels"]["revision"] = revision.into();
        pod["spec"]["nodeSelector"] = node;
        pod
    };
    cluster.apply(revision("old", "1", json!({HOST: "n1"})));
    cluster.run();
    let new = cluster.apply(revision("new", "2", json!({HOST: "n1"})));
    cluster.run();
    assert_eq!(cluster.get(&new).object.text(&["spec", "nodeName"]), Some("n1"));
}

#[test]
fn what_is_preferred_is_taken_while_it_fits() {
    let mut cluster = zones(&["a", "a", "b"]);
    let weighted = |weight: u8, what: &str, term: Value| json!([{"weight": weight, what: term}]);
    let in_b = json!({"matchExpressions": [{"key": ZONE, "operator": "In", "values": ["b"]}]});
    let affinity = json!({"nodeAffinity": {PREFERRED: weighted(1, "preference", in_b)}});
    cluster.apply(app("db1", "db", json!({ "affinity": affinity })));
    let affinity = json!({"podAffinity": {PREFERRED: weighted(1, "podAffinityTerm", term(ZONE, "db"))}});
    cluster.run();
    cluster.apply(app("near", "web", json!({ "affinity": affinity })));
    let affinity = json!({"podAntiAffinity": {PREFERRED: weighted(1, "podAffinityTerm", term(ZONE, "db"))}});
    cluster.run();
    cluster.apply(app("far", "web", json!({ "affinity": affinity })));
    cluster.run();
    assert_eq!(cluster.show(), ["db1 n3 Ready", "near n3 Ready", "far n1 Ready"]);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"spec": {"unschedulable": true}}));
    cluster.apply(app("db2", "db", json!({})));
    cluster.run();
    assert_eq!(cluster.show()[3], "db2 n3 Ready", "as those would have it who are there already");
}

#[test]
fn pods_spread_over_zones_before_nodes_unless_they_are_packed() {
    let mut cluster = zones(&["a", "a", "b"]);
    cluster.apply(replicaset("web", 4));
    cluster.run();
    let on = |cluster: &Cluster, node: &str| cluster.show().iter().filter(|line| line.contains(node)).count();
    assert_eq!(["n1", "n2", "n3"].map(|node| on(&cluster, node)), [1, 1, 2]);

    let mut cluster = zones(&["a", "a", "b"]);
    let mut packed = replicaset("web", 4);
    packed["spec"]["template"]["spec"]["schedulerName"] = "bin-packing-scheduler".into();
    cluster.apply(packed);
    cluster.run();
    assert_eq!(["n1", "n2", "n3"].map(|node| on(&cluster, node)), [4, 0, 0]);
}

#[test]
fn constraints_that_may_be_broken_are_kept_while_that_is_possible() {
    let mut cluster = zones(&["a", "b", "b"]);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": {"allocatable": {"pods": "1"}}}));
    one_by_one(&mut cluster, 3, |name| app(name, "web", spread(ZONE, "ScheduleAnyway", &json!({}))));
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n2 Ready", "web3 n3 Ready"]);
}
