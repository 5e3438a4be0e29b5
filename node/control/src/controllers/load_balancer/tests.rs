//! What a user of load balanced services notices.

use quorate_objects::kinds::NODES;
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use crate::testing::{Cluster, pod};

fn service(name: &str, kind: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": kind, "selector": {"app": "web"}, "ports": [{"port": 80}]}})
}

/// Ready nodes `n1` … at 10.99.0.1 …
fn nodes(count: u8) -> Cluster {
    let mut cluster = Cluster::of_nodes(count.into());
    for number in 1..=count {
        let addresses = [("Hostname", "x".to_owned()), ("InternalIP", format!("10.99.0.{number}"))];
        let addresses = addresses.map(|(kind, address)| json!({"type": kind, "address": address}));
        let node = NODES.key(None, &format!("n{number}")).unwrap();
        cluster.patch(&node, &json!({"status": {"addresses": addresses}}));
    }
    cluster
}

/// Where a service says that it is reached.
fn told(cluster: &Cluster, key: &Key) -> Vec<String> {
    let ingress = cluster.get(key).object.items(&["status", "loadBalancer", "ingress"]);
    ingress.iter().map(|entry| entry["ip"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_load_balanced_service_is_reached_on_every_node_that_is_ready() {
    let mut cluster = nodes(2);
    let key = cluster.apply(service("web", "LoadBalancer"));
    cluster.run();
    assert_eq!(told(&cluster, &key), ["10.99.0.1", "10.99.0.2"]);
    cluster.cut.push("n1".to_owned());
    cluster.say_ready("n1", "Unknown");
    cluster.settle();
    assert_eq!(told(&cluster, &key), ["10.99.0.2"]);
    cluster.apply(service("web", "ClusterIP"));
    cluster.settle();
    assert_eq!(told(&cluster, &key), [""; 0]);
}

#[test]
fn a_node_that_is_not_for_connections_from_outside_is_not_told_of() {
    let mut cluster = nodes(2);
    let key = cluster.apply(service("web", "LoadBalancer"));
    let node = NODES.key(None, "n1").unwrap();
    let labels = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    cluster.patch(&node, &json!({"metadata": {"labels": labels}}));
    cluster.run();
    assert_eq!(told(&cluster, &key), ["10.99.0.2"]);
}

#[test]
fn one_that_keeps_connections_on_their_node_is_reached_where_its_pods_are() {
    let mut cluster = nodes(3);
    let mut local = service("web", "LoadBalancer");
    local["spec"]["externalTrafficPolicy"] = json!("Local");
    let key = cluster.apply(local);
    let mut web = pod("web");
    web["metadata"]["labels"] = json!({"app": "web"});
    web["spec"]["nodeName"] = json!("n2");
    cluster.apply(web);
    cluster.run();
    assert_eq!(told(&cluster, &key), ["10.99.0.2"]);
}

#[test]
fn a_pod_that_has_the_port_keeps_it_on_its_node_and_one_behind_the_service_is_not_in_its_way() {
    let mut cluster = nodes(2);
    let mut proxy = pod("proxy");
    proxy["spec"]["nodeName"] = json!("n1");
    proxy["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080, "hostPort": 80}]);
    let proxy = cluster.apply(proxy);
    let key = cluster.apply(service("web", "LoadBalancer"));
    let decision = cluster.run();
    assert_eq!(told(&cluster, &key), ["10.99.0.2"]);
    assert_eq!(decision.reasons[&key], "port 80 of node n1 is pod default/proxy's");
    cluster.patch(&proxy, &json!({"metadata": {"labels": {"app": "web"}}}));
    cluster.run();
    assert_eq!(told(&cluster, &key), ["10.99.0.1", "10.99.0.2"]);
}

#[test]
fn a_port_belongs_to_who_asked_first_until_that_one_is_gone() {
    let mut cluster = nodes(1);
    let first = cluster.apply(service("web", "LoadBalancer"));
    let second = cluster.apply(service("other", "LoadBalancer"));
    let decision = cluster.run();
    assert_eq!((told(&cluster, &first).len(), told(&cluster, &second).len()), (1, 0));
    assert_eq!(decision.reasons[&second], "port 80 of the nodes is service default/web's");
    cluster.remove(&first);
    cluster.run();
    assert_eq!(told(&cluster, &second), ["10.99.0.1"]);
}
