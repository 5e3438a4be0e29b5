//! Scheduler tests.

use quorate_objects::kinds::NODES;
use quorate_proto::kv::{key::Key, txn::Txn};
use serde_json::{Value, json};

use crate::testing::{Cluster, daemonset, deployment, large_pod, node, pod, replicaset};

mod devices;
mod features;
mod image_locality;
mod image_placement;
mod pod_affinity;
mod preemption;
mod properties;
mod volumes;

fn unschedulable_message(cluster: &Cluster, pod: &Key) -> String {
    let object = &cluster.get(pod).object;
    let condition = object.condition("PodScheduled").unwrap();
    assert_eq!((condition["status"].as_str(), condition["reason"].as_str()), (Some("False"), Some("Unschedulable")));
    condition["message"].as_str().unwrap().to_owned()
}

#[test]
fn spreads_replicas_across_nodes() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(replicaset("web", 6));
    cluster.run();
    for name in ["n1", "n2", "n3"] {
        assert_eq!(cluster.show().iter().filter(|line| line.contains(name)).count(), 2, "{name}");
    }
    let pod = &cluster.active("web")[0].object;
    assert!(pod.is_true("PodScheduled"));
}

#[test]
fn unschedulable_pod_is_bound_when_capacity_appears() {
    let mut cluster = Cluster::with_nodes(3);
    let cordoned = NODES.key(None, "n1").unwrap();
    cluster.patch(&cordoned, &json!({"spec": {"unschedulable": true}}));
    for filler in ["a", "b"] {
        cluster.apply(large_pod(filler, 3));
    }
    cluster.run();
    let waiting = cluster.apply(large_pod("waiting", 2));
    let decision = cluster.settle();
    assert_eq!(
        unschedulable_message(&cluster, &waiting),
        "0/3 nodes are available: 1 node(s) were unschedulable, 2 Insufficient memory"
    );
    assert_eq!(decision.reasons[&waiting], unschedulable_message(&cluster, &waiting));
    cluster.patch(&cordoned, &json!({"spec": {"unschedulable": null}}));
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready", "b n3 Ready", "waiting n1 Ready"]);
}

#[test]
fn pods_in_one_pass_do_not_share_capacity() {
    let mut cluster = Cluster::with_nodes(1);
    for name in ["a", "b"] {
        cluster.apply(large_pod(name, 3));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b - Pending"]);
}

#[test]
fn binding_is_stale_after_concurrent_resize() {
    let mut cluster = Cluster::with_nodes(1);
    let runs = cluster.apply(large_pod("a", 1));
    cluster.run();
    cluster.apply(large_pod("b", 3));
    let decision = cluster.decide();
    // Like the API server, write the Node together with the resized pod.
    let mut grown = cluster.get(&runs).object.clone();
    grown.set(&["spec", "containers"], large_pod("a", 2)["spec"]["containers"].clone());
    let node = cluster.get(&NODES.key(None, "n1").unwrap());
    let txn = Txn::new().update(node.key.clone(), node.modified, node.object.to_document());
    cluster.commit(&txn.put(runs, grown.to_document())).unwrap();
    assert_eq!(cluster.execute(&decision), 1, "the binding must be stale");
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b - Pending"]);
}

#[test]
fn terminating_pod_keeps_its_capacity() {
    let mut cluster = Cluster::with_nodes(1);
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
fn stopped_pod_with_finalizers_frees_its_capacity() {
    let mut cluster = Cluster::with_nodes(1);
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
fn each_filter_reports_its_reason() {
    let mut cluster = Cluster::with_nodes(0);
    let waiting = cluster.apply(pod("a"));
    cluster.settle();
    assert_eq!(unschedulable_message(&cluster, &waiting), "no nodes available to schedule pods");

    let mut tainted = node("n1");
    tainted["spec"] = json!({"taints": [{"key": "dedicated", "value": "db", "effect": "NoSchedule"}]});
    cluster.apply(tainted);
    let mut down = node("n2");
    down["status"]["conditions"][0]["status"] = "Unknown".into();
    cluster.apply(down);
    for name in ["n1", "n2"] {
        cluster.last_heartbeat.insert(name.into(), cluster.now);
    }
    cluster.settle();
    assert_eq!(
        unschedulable_message(&cluster, &waiting),
        "0/2 nodes are available: 1 node(s) were not ready, 1 node(s) had untolerated taint dedicated=db"
    );

    let mut cluster = Cluster::with_nodes(1);
    let mut manifest = pod("selector");
    manifest["spec"]["nodeSelector"] = json!({"disk": "fast"});
    let selector = cluster.apply(manifest);
    let mut manifest = pod("affinity");
    let terms =
        json!([{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["n1"]}]}]);
    manifest["spec"]["affinity"] =
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}});
    let affinity = cluster.apply(manifest);
    let mut manifest = pod("gpu");
    manifest["spec"]["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": 1}});
    let gpu = cluster.apply(manifest);
    let mut manifest = pod("port1");
    manifest["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8080}]);
    cluster.apply(manifest.clone());
    manifest["metadata"]["name"] = "port2".into();
    let port = cluster.apply(manifest);
    cluster.settle();
    for (key, reason) in [
        (selector, "node(s) didn't match Pod's node selector"),
        (affinity, "node(s) didn't match Pod's node affinity"),
        (gpu, "Insufficient nvidia.com/gpu"),
        (port, "node(s) didn't have host port 8080 free"),
    ] {
        assert_eq!(unschedulable_message(&cluster, &key), format!("0/1 nodes are available: 1 {reason}"));
    }
}

#[test]
fn deadlocked_rollout_gets_a_hint() {
    let keep_apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "web"}}}]}});
    for (ports, affinity, fit_error) in [
        (json!([{"containerPort": 80, "hostPort": 80}]), json!({}), "node(s) didn't have host port 80 free"),
        (json!([]), keep_apart, "node(s) didn't match pod anti-affinity rules"),
    ] {
        let mut cluster = Cluster::with_nodes(3);
        let mut web = deployment("web", 3, "web:1");
        web["spec"]["template"]["spec"]["affinity"] = affinity;
        web["spec"]["template"]["spec"]["containers"][0]["ports"] = ports;
        let key = cluster.apply(web);
        cluster.run();
        let waiting = |cluster: &Cluster| {
            let active = cluster.active("web");
            active.iter().find(|pod| pod.object.as_pod().node_name().is_none()).map(|pod| pod.key.clone())
        };
        let pending_message = |cluster: &Cluster| unschedulable_message(cluster, &waiting(cluster).unwrap());
        cluster.patch(&key, &json!({"spec": {"replicas": 4}}));
        cluster.run();
        let taken = format!("0/3 nodes are available: 3 {fit_error}");
        assert_eq!(pending_message(&cluster), taken, "a scale-up without a rollout gets no hint");

        cluster.patch(&key, &json!({"spec": {"replicas": 3}}));
        cluster.run();
        cluster.patch(&key, &json!({"spec": {"template": {"metadata": {"annotations": {"version": "2"}}}}}));
        cluster.run();
        let advice = "the rollout is deadlocked because this pod does not fit until an old pod is deleted: set \
            `maxSurge: 0, maxUnavailable: 1` in the deployment's strategy";
        assert_eq!(pending_message(&cluster), format!("{taken}; {advice}"));
        cluster.patch(&key, &json!({"spec": {"strategy": {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}}}));
        cluster.run();
        let mut shown = cluster.show();
        shown.sort();
        assert_eq!(shown, ["web n1 Ready", "web n2 Ready", "web n3 Ready"]);
    }
}

#[test]
fn host_ports_conflict_per_address_and_for_sidecars() {
    let mut cluster = Cluster::with_nodes(1);
    for (name, address) in [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.1"), ("d", "0.0.0.0"), ("e", "")] {
        let mut manifest = pod(name);
        manifest["spec"]["containers"][0]["ports"] =
            json!([{"containerPort": 80, "hostPort": 8080, "hostIP": address}]);
        cluster.apply(manifest);
    }
    for name in ["f", "g"] {
        let mut manifest = pod(name);
        let ports = json!([{"containerPort": 80, "hostPort": 8081}]);
        manifest["spec"]["initContainers"] =
            json!([{"name": "proxy", "image": "proxy:1", "restartPolicy": "Always", "ports": ports}]);
        cluster.apply(manifest);
    }
    cluster.run();
    let bound: Vec<String> = cluster.show().into_iter().filter(|line| line.contains("n1")).collect();
    assert_eq!(bound, ["a n1 Ready", "b n1 Ready", "f n1 Ready"]);
}

#[test]
fn load_balancer_port_blocks_unrelated_host_port() {
    let mut cluster = Cluster::with_nodes(4);
    let service = cluster.apply(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}]}}));
    let with = |name: &str, port: Value, app: &str, on_host: bool| {
        let mut manifest = pod(name);
        manifest["metadata"]["labels"] = json!({"app": app});
        manifest["spec"]["hostNetwork"] = json!(on_host);
        manifest["spec"]["containers"][0]["ports"] = json!([port]);
        manifest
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
    assert_eq!(unschedulable_message(&cluster, &waits), "port 80 is used on all nodes by service default/web");
    cluster.remove(&service);
    cluster.run();
    assert_eq!(waiting(&cluster), [""; 0]);
}

#[test]
fn respects_taints_and_tolerations() {
    let mut cluster = Cluster::with_nodes(2);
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
    assert_eq!(cluster.show(), ["a n2 Ready", "b n1 Ready"], "n1 has the lower utilisation");
}

#[test]
fn pressure_taints_admit_daemons_and_burstable_pods() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"spec": {"unschedulable": true}}));
    cluster.set_node_condition("n2", "DiskPressure", "True");
    cluster.set_node_condition("n3", "MemoryPressure", "True");
    cluster.settle();
    let vague = cluster.apply(pod("vague"));
    cluster.apply(large_pod("exact", 1));
    cluster.run();
    assert_eq!(cluster.show(), ["vague - Pending", "exact n3 Ready"]);
    assert_eq!(
        unschedulable_message(&cluster, &vague),
        "0/3 nodes are available: 1 node(s) were unschedulable, 1 node(s) had disk pressure, 1 node(s) had memory \
         pressure"
    );
    cluster.apply(daemonset("web", "web:1"));
    cluster.run();
    assert_eq!(cluster.active("web").iter().filter(|pod| pod.object.is_true("Ready")).count(), 3);
    cluster.set_node_condition("n2", "DiskPressure", "False");
    cluster.run();
    assert!(cluster.show().contains(&"vague n2 Ready".to_owned()), "{:?}", cluster.show());
}

#[test]
fn invalid_request_keeps_pod_pending() {
    let mut cluster = Cluster::with_nodes(1);
    let mut odd = pod("odd");
    odd["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "64MB"}});
    let key = cluster.apply(odd);
    cluster.settle();
    assert!(
        unschedulable_message(&cluster, &key)
            .starts_with("failed to parse memory request: invalid suffix `MB` in quantity `64MB`")
    );
}

#[test]
fn accounts_for_extended_resources() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.patch(&NODES.key(None, "n2").unwrap(), &json!({"status": {"allocatable": {"nvidia.com/gpu": "3"}}}));
    for name in ["a", "b", "c"] {
        let mut greedy = pod(name);
        greedy["spec"]["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": "2"}});
        cluster.apply(greedy);
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n2 Ready", "b - Pending", "c - Pending"]);
    let waiting = cluster.active("b")[0].key.clone();
    assert_eq!(unschedulable_message(&cluster, &waiting), "0/2 nodes are available: 2 Insufficient nvidia.com/gpu");
}

#[test]
fn pod_waits_for_and_inherits_priority_class() {
    let mut cluster = Cluster::with_nodes(1);
    let mut golden = pod("a");
    golden["spec"]["priorityClassName"] = "gold".into();
    let key = cluster.apply(golden);
    cluster.settle();
    assert_eq!(unschedulable_message(&cluster, &key), "no PriorityClass with name gold was found");
    cluster.apply(json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "gold"}, "value": 1000}));
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready"]);
    assert_eq!(cluster.get(&key).object.at(&["spec", "priority"]), Some(&1000.into()));
}
