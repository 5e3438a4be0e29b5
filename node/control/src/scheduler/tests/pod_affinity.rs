//! Pod affinity, anti-affinity and topology spread tests.

use quorate_objects::kinds::NODES;
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::unschedulable_message;
use crate::testing::{Cluster, pod, replicaset};

const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Creates nodes `n1`, `n2`, … in the given zones. `-` means no zone label.
fn zones(zones: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_nodes(zones.len());
    for (index, zone) in zones.iter().enumerate().filter(|(_, zone)| **zone != "-") {
        let node = NODES.key(None, &format!("n{}", index + 1)).unwrap();
        cluster.patch(&node, &json!({"metadata": {"labels": {ZONE: zone}}}));
    }
    cluster
}

/// Returns a pod with an `app` label and the given spec fields.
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

fn anti_affinity(label: &str, app: &str) -> Value {
    json!({"affinity": {"podAntiAffinity": {REQUIRED: [term(label, app)]}}})
}

fn affinity_to(label: &str, app: &str) -> Value {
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

/// Applies pods one at a time, running the cluster after each.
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
fn anti_affinity_keeps_pods_on_separate_nodes() {
    let mut cluster = zones(&["a", "a"]);
    let pods = one_by_one(&mut cluster, 3, |name| app(name, "web", anti_affinity(HOST, "web")));
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n2 Ready", "web3 - Pending"]);
    assert_eq!(
        unschedulable_message(&cluster, &pods[2]),
        "0/2 nodes are available: 2 node(s) didn't match pod anti-affinity rules"
    );
}

#[test]
fn anti_affinity_of_existing_pods_applies() {
    let mut cluster = zones(&["a", "a", "b"]);
    cluster.apply(app("alone", "db", anti_affinity(ZONE, "web")));
    cluster.run();
    one_by_one(&mut cluster, 2, |name| app(name, "web", json!({})));
    assert_eq!(cluster.show(), ["alone n1 Ready", "web1 n3 Ready", "web2 n3 Ready"]);
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"unschedulable": true}}));
    let late = cluster.apply(app("late", "web", json!({})));
    cluster.run();
    assert_eq!(
        unschedulable_message(&cluster, &late),
        "0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) didn't satisfy existing pods \
         anti-affinity rules"
    );
}

#[test]
fn required_affinity_waits_for_matching_pod() {
    let mut cluster = zones(&["a", "b", "b", "-"]);
    let lonely = cluster.apply(app("web", "web", affinity_to(ZONE, "cache")));
    cluster.run();
    assert_eq!(
        unschedulable_message(&cluster, &lonely),
        "0/4 nodes are available: 4 node(s) didn't match pod affinity rules"
    );
    cluster.apply(app("cache", "cache", json!({"nodeSelector": {HOST: "n3"}})));
    cluster.run();
    assert_eq!(cluster.show(), ["web n2 Ready", "cache n3 Ready"], "same zone, on the node with the lower utilisation");
}

#[test]
fn first_self_affine_pod_is_schedulable() {
    let mut cluster = zones(&["a", "b", "a"]);
    for name in ["web1", "web2", "web3"] {
        cluster.apply(app(name, "web", affinity_to(ZONE, "web")));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n3 Ready", "web3 n1 Ready"]);
}

#[test]
fn affinity_term_selects_namespaces() {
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
    let affinity = |more: Value| {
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
        let key = cluster.apply(app(name, "web", affinity(more)));
        cluster.run();
        let node = cluster.get(&key).object.text(&["spec", "nodeName"]);
        assert_eq!(node, found.then_some("n2"), "{name}");
    }
}

#[test]
fn zone_skew_never_exceeds_max_skew() {
    let mut cluster = zones(&["a", "a", "b"]);
    let pods = one_by_one(&mut cluster, 4, |name| app(name, "web", spread(ZONE, "DoNotSchedule", &json!({}))));
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n3 Ready", "web3 n2 Ready", "web4 n3 Ready"]);
    cluster.patch(&NODES.key(None, "n3").unwrap(), &json!({"spec": {"unschedulable": true}}));
    let more = one_by_one(&mut cluster, 6, |name| {
        app(&name.replace("web", "more"), "web", spread(ZONE, "DoNotSchedule", &json!({})))
    });
    assert_eq!(cluster.get(&more[0]).object.text(&["spec", "nodeName"]), Some("n1"), "one more is allowed");
    assert_eq!(
        unschedulable_message(&cluster, &more[1]),
        format!("0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) would exceed maxSkew for {ZONE}")
    );
    cluster.remove(&pods[0]);
    cluster.run();
    assert_eq!(cluster.get(&more[1]).object.text(&["spec", "nodeName"]), Some("n1"), "deleting a pod reduces the skew");
}

#[test]
fn inclusion_policies_select_counted_nodes() {
    let in_a = json!({ZONE: "a"});
    for (more, selector, placed) in [
        (json!({}), json!({}), 1),
        (json!({"nodeTaintsPolicy": "Honor"}), json!({}), 3),
        (json!({"nodeTaintsPolicy": "Honor", "minDomains": 2}), json!({}), 1),
        (json!({}), in_a.clone(), 3),
        (json!({"nodeAffinityPolicy": "Ignore"}), in_a, 1),
    ] {
        // No pod can run in zone b. If that zone is counted, a second pod in zone a exceeds
        // `maxSkew`.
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
fn cordoned_node_is_ignored_when_honouring_taints() {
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
fn node_without_topology_label_is_infeasible() {
    let mut cluster = zones(&["-"]);
    let pods = one_by_one(&mut cluster, 1, |name| app(name, "web", spread(ZONE, "DoNotSchedule", &json!({}))));
    assert_eq!(
        unschedulable_message(&cluster, &pods[0]),
        format!("0/1 nodes are available: 1 node(s) didn't have the topology spread label {ZONE}")
    );
}

#[test]
fn match_label_keys_ignores_other_revisions() {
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
fn preferred_affinity_is_followed_when_feasible() {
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
    assert_eq!(cluster.show()[3], "db2 n3 Ready", "the preferences of existing pods apply");
}

#[test]
fn spreads_over_zones_first_unless_bin_packing() {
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
fn schedule_anyway_spreads_when_possible() {
    let mut cluster = zones(&["a", "b", "b"]);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": {"allocatable": {"pods": "1"}}}));
    one_by_one(&mut cluster, 3, |name| app(name, "web", spread(ZONE, "ScheduleAnyway", &json!({}))));
    assert_eq!(cluster.show(), ["web1 n1 Ready", "web2 n2 Ready", "web3 n3 Ready"]);
}
