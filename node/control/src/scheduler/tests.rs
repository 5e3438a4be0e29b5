//! What a user of the scheduler notices.

use quorate_objects::kinds::NODES;
use quorate_proto::kv::{key::Key, txn::Txn};
use serde_json::{Value, json};

use crate::{
    object::pod::node_name,
    testing::{Cluster, daemonset, deployment, large_pod, node, pod, replicaset},
};

mod image_locality;
mod pod_affinity;
mod preemption;
mod properties;

fn why(cluster: &Cluster, pod: &Key) -> String {
    let object = &cluster.get(pod).object;
    let condition = object.condition("PodScheduled").unwrap();
    assert_eq!((condition["status"].as_str(), condition["reason"].as_str()), (Some("False"), Some("Unschedulable")));
    condition["message"].as_str().unwrap().to_owned()
}

#[test]
fn pods_of_one_set_are_spread_over_the_nodes_and_bound_once() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(replicaset("web", 6));
    cluster.run();
    for name in ["n1", "n2", "n3"] {
        assert_eq!(cluster.show().iter().filter(|line| line.contains(name)).count(), 2, "{name}");
    }
    let pod = &cluster.active("web")[0].object;
    assert!(pod.is_true("PodScheduled"));
}

#[test]
fn a_pod_that_fits_nowhere_says_why_and_is_bound_when_there_is_room() {
    let mut cluster = Cluster::of_nodes(3);
    let cordoned = NODES.key(None, "n1").unwrap();
    cluster.patch(&cordoned, &json!({"spec": {"unschedulable": true}}));
    for filler in ["a", "b"] {
        cluster.apply(large_pod(filler, 3));
    }
    cluster.run();
    let waiting = cluster.apply(large_pod("waiting", 2));
    let decision = cluster.settle();
    assert_eq!(why(&cluster, &waiting), "0 of 3 nodes fit: 1 cordoned, 2 short of memory");
    assert_eq!(decision.reasons[&waiting], why(&cluster, &waiting));
    cluster.patch(&cordoned, &json!({"spec": {"unschedulable": null}}));
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready", "b n3 Ready", "waiting n1 Ready"]);
}

#[test]
fn two_pods_decided_together_never_count_on_the_same_room() {
    let mut cluster = Cluster::of_nodes(1);
    for name in ["a", "b"] {
        cluster.apply(large_pod(name, 3));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b - Pending"]);
}

#[test]
fn a_pod_is_not_bound_to_room_that_another_one_was_given_meanwhile() {
    let mut cluster = Cluster::of_nodes(1);
    let runs = cluster.apply(large_pod("a", 1));
    cluster.run();
    cluster.apply(large_pod("b", 3));
    let decision = cluster.decide();
    // As the API does it: the node is written together with the pod that gets more of it.
    let mut grown = cluster.get(&runs).object.clone();
    grown.set(&["spec", "containers"], large_pod("a", 2)["spec"]["containers"].clone());
    let node = cluster.get(&NODES.key(None, "n1").unwrap());
    let txn = Txn::new().update(node.key.clone(), node.modified, node.object.to_document());
    cluster.commit(&txn.put(runs, grown.to_document())).unwrap();
    assert_eq!(cluster.carry_out(&decision), 1, "it is stale");
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b - Pending"]);
}

#[test]
fn a_pod_that_is_ending_keeps_its_room_until_it_is_gone() {
    let mut cluster = Cluster::of_nodes(1);
    let first = cluster.apply(large_pod("a", 3));
    cluster.run();
    cluster.patch(&first, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.apply(large_pod("b", 3));
    cluster.settle();
    assert_eq!(cluster.show(), ["a n1 Terminating", "b - Pending"]);
    cluster.run();
    assert_eq!(cluster.show(), ["b n1 Ready"]);
}

#[test]
fn a_pod_that_has_ended_and_only_waits_for_its_finalizers_takes_no_room() {
    let mut cluster = Cluster::of_nodes(1);
    let first = cluster.apply(large_pod("a", 3));
    cluster.run();
    let ends = json!({"deletionTimestamp": "2027-01-15T08:00:00Z", "finalizers": ["example.com/cleanup"]});
    cluster.patch(&first, &json!({ "metadata": ends }));
    cluster.apply(large_pod("b", 3));
    cluster.settle();
    assert_eq!(cluster.show(), ["a n1 Terminating", "b - Pending"]);
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Terminating", "b n1 Ready"]);
}

#[test]
fn every_filter_has_its_reason() {
    let mut cluster = Cluster::of_nodes(0);
    let waiting = cluster.apply(pod("a"));
    cluster.settle();
    assert_eq!(why(&cluster, &waiting), "there are no nodes");

    let mut tainted = node("n1");
    tainted["spec"] = json!({"taints": [{"key": "dedicated", "value": "db", "effect": "NoSchedule"}]});
    cluster.apply(tainted);
    let mut down = node("n2");
    down["status"]["conditions"][0]["status"] = "Unknown".into();
    cluster.apply(down);
    for name in ["n1", "n2"] {
        cluster.heard.insert(name.into(), cluster.now);
    }
    cluster.settle();
    assert_eq!(why(&cluster, &waiting), "0 of 2 nodes fit: 1 not ready, 1 tainted dedicated=db");

    let mut cluster = Cluster::of_nodes(1);
    let mut wishes = pod("selector");
    wishes["spec"]["nodeSelector"] = json!({"disk": "fast"});
    let selector = cluster.apply(wishes);
    let mut wishes = pod("affinity");
    let terms =
        json!([{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["n1"]}]}]);
    wishes["spec"]["affinity"] =
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}});
    let affinity = cluster.apply(wishes);
    let mut wishes = pod("gpu");
    wishes["spec"]["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": 1}});
    let gpu = cluster.apply(wishes);
    let mut wishes = pod("port1");
    wishes["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8080}]);
    cluster.apply(wishes.clone());
    wishes["metadata"]["name"] = "port2".into();
    let port = cluster.apply(wishes);
    cluster.settle();
    for (key, reason) in [
        (selector, "not matching nodeSelector"),
        (affinity, "not matching node affinity"),
        (gpu, "short of nvidia.com/gpu"),
        (port, "with host port 8080 taken"),
    ] {
        assert_eq!(why(&cluster, &key), format!("0 of 1 nodes fit: 1 {reason}"));
    }
}

#[test]
fn an_update_whose_pods_need_what_the_old_ones_have_says_what_lets_it_proceed() {
    let keep_apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "web"}}}]}});
    for (ports, affinity, misfit) in [
        (json!([{"containerPort": 80, "hostPort": 80}]), json!({}), "with host port 80 taken"),
        (json!([]), keep_apart, "near pods its anti-affinity excludes"),
    ] {
        let mut cluster = Cluster::of_nodes(3);
        let mut wanted = deployment("web", 3, "web:1");
        wanted["spec"]["template"]["spec"]["affinity"] = affinity;
        wanted["spec"]["template"]["spec"]["containers"][0]["ports"] = ports;
        let key = cluster.apply(wanted);
        cluster.run();
        let waiting = |cluster: &Cluster| {
            let active = cluster.active("web");
            active.iter().find(|pod| node_name(&pod.object).is_none()).map(|pod| pod.key.clone())
        };
        let why_it_waits = |cluster: &Cluster| why(cluster, &waiting(cluster).unwrap());
        cluster.patch(&key, &json!({"spec": {"replicas": 4}}));
        cluster.run();
        let taken = format!("0 of 3 nodes fit: 3 {misfit}");
        assert_eq!(why_it_waits(&cluster), taken, "there is one too many, and no update");

        cluster.patch(&key, &json!({"spec": {"replicas": 3}}));
        cluster.run();
        cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"version": "2"}}}}}));
        cluster.run();
        let advice = "the pods that it replaces are in the way, and wait for it: set `maxSurge: 0, maxUnavailable: 1` in the strategy of its deployment";
        assert_eq!(why_it_waits(&cluster), format!("{taken}; {advice}"));
        cluster.patch(&key, &json!({"spec": {"strategy": {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}}}));
        cluster.run();
        let mut shown = cluster.show();
        shown.sort();
        assert_eq!(shown, ["web n1 Ready", "web n2 Ready", "web n3 Ready"]);
    }
}

#[test]
fn a_port_of_a_node_is_taken_once_on_each_of_its_addresses_also_by_a_sidecar() {
    let mut cluster = Cluster::of_nodes(1);
    for (name, address) in [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.1"), ("d", "0.0.0.0"), ("e", "")] {
        let mut wishes = pod(name);
        wishes["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8080, "hostIP": address}]);
        cluster.apply(wishes);
    }
    for name in ["f", "g"] {
        let mut wishes = pod(name);
        let ports = json!([{"containerPort": 80, "hostPort": 8081}]);
        wishes["spec"]["initContainers"] =
            json!([{"name": "proxy", "image": "proxy:1", "restartPolicy": "Always", "ports": ports}]);
        cluster.apply(wishes);
    }
    cluster.run();
    let bound: Vec<String> = cluster.show().into_iter().filter(|line| line.contains("n1")).collect();
    assert_eq!(bound, ["a n1 Ready", "b n1 Ready", "f n1 Ready"]);
}

#[test]
fn a_port_that_a_service_has_on_all_nodes_is_no_pods_unless_it_leads_there_anyway() {
    let mut cluster = Cluster::of_nodes(4);
    let service = cluster.apply(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}]}}));
    let with = |name: &str, port: Value, app: &str, on_host: bool| {
        let mut wishes = pod(name);
        wishes["metadata"]["labels"] = json!({"app": app});
        wishes["spec"]["hostNetwork"] = json!(on_host);
        wishes["spec"]["containers"][0]["ports"] = json!([port]);
        wishes
    };
    let waits = cluster.apply(with("a", json!({"containerPort": 8080, "hostPort": 80}), "other", false));
    for (name, port, app, on_host) in [
        ("b", json!({"containerPort": 8080, "hostPort": 80}), "web", false),
        ("c", json!({"containerPort": 8080, "hostPort": 80, "hostIP": "127.0.0.1"}), "other", false),
        ("d", json!({"containerPort": 53, "hostPort": 80, "protocol": "UDP"}), "other", false),
        ("e", json!({"containerPort": 80}), "web", true),
    ] {
        cluster.apply(with(name, port, app, on_host));
    }
    let waiting = |cluster: &Cluster| -> Vec<String> {
        cluster.show().into_iter().filter(|line| line.ends_with("Pending")).collect()
    };
    cluster.run();
    assert_eq!(waiting(&cluster), ["a - Pending", "e - Pending"]);
    assert_eq!(why(&cluster, &waits), "port 80 of the nodes is service default/web's");
    cluster.remove(&service);
    cluster.run();
    assert_eq!(waiting(&cluster), [""; 0]);
}

#[test]
fn tolerations_open_tainted_nodes_and_others_are_preferred() {
    let mut cluster = Cluster::of_nodes(2);
    let taint = |effect: &str| json!({"spec": {"taints": [{"key": "slow", "effect": effect}]}});
    cluster.patch(&NODES.key(None, "n1").unwrap(), &taint("PreferNoSchedule"));
    cluster.apply(pod("a"));
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready"]);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &taint("NoSchedule"));
    let mut tolerant = pod("b");
    tolerant["spec"]["tolerations"] = json!([{"key": "slow", "operator": "Exists"}]);
    cluster.apply(tolerant);
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready", "b n1 Ready"], "n1 is the emptier one");
}

#[test]
fn nodes_under_pressure_get_daemons_and_where_memory_is_short_those_who_say_what_they_need() {
    let mut cluster = Cluster::of_nodes(3);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"spec": {"unschedulable": true}}));
    cluster.say("n2", "DiskPressure", "True");
    cluster.say("n3", "MemoryPressure", "True");
    cluster.settle();
    let vague = cluster.apply(pod("vague"));
    cluster.apply(large_pod("exact", 1));
    cluster.run();
    assert_eq!(cluster.show(), ["vague - Pending", "exact n3 Ready"]);
    assert_eq!(why(&cluster, &vague), "0 of 3 nodes fit: 1 cordoned, 1 under disk pressure, 1 under memory pressure");
    cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    assert_eq!(cluster.active("web").iter().filter(|pod| pod.object.is_true("Ready")).count(), 3);
    cluster.say("n2", "DiskPressure", "False");
    cluster.run();
    assert!(cluster.show().contains(&"vague n2 Ready".to_owned()), "{:?}", cluster.show());
}

#[test]
fn what_cannot_be_read_waits_with_a_reason() {
    let mut cluster = Cluster::of_nodes(1);
    let mut odd = pod("odd");
    odd["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "64MB"}});
    let key = cluster.apply(odd);
    cluster.settle();
    assert!(why(&cluster, &key).starts_with("its request for memory cannot be read: `MB` in `64MB` is no suffix"));
}

#[test]
fn what_nodes_report_is_counted_one_by_one() {
    let mut cluster = Cluster::of_nodes(2);
    cluster.patch(&NODES.key(None, "n2").unwrap(), &json!({"status": {"allocatable": {"nvidia.com/gpu": "3"}}}));
    for name in ["a", "b", "c"] {
        let mut greedy = pod(name);
        greedy["spec"]["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": "2"}});
        cluster.apply(greedy);
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready", "b - Pending", "c - Pending"]);
    let waiting = cluster.active("b")[0].key.clone();
    assert_eq!(why(&cluster, &waiting), "0 of 2 nodes fit: 2 short of nvidia.com/gpu");
}

#[test]
fn a_pod_without_a_priority_gets_that_of_its_class_or_waits_for_the_class() {
    let mut cluster = Cluster::of_nodes(1);
    let mut golden = pod("a");
    golden["spec"]["priorityClassName"] = "gold".into();
    let key = cluster.apply(golden);
    cluster.settle();
    assert_eq!(why(&cluster, &key), "there is no PriorityClass `gold`");
    cluster.apply(json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "gold"}, "value": 1000}));
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready"]);
    assert_eq!(cluster.get(&key).object.at(&["spec", "priority"]), Some(&1000.into()));
}
