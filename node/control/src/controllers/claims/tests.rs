//! Tests of the claim controllers.

use quorate_objects::{
    kinds::{CLAIMRECORDS, Kind},
    object::Object,
};
use quorate_proto::kv::key::Key;
use quorate_routing::ingress::{builtin_class, hosts::Ownership};
use serde_json::{Value, json};

use super::*;
use crate::testing::Cluster;

fn with_class() -> Cluster {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(builtin_class());
    cluster
}

/// Writes an object with its claims, as the API server does. [`Cluster::apply`] records none.
fn write(cluster: &mut Cluster, manifest: Value) -> Key {
    let object = Object::from_value(manifest).unwrap();
    let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
    let key = kind.key(object.namespace(), object.name()).unwrap();
    let txn = record_claims(Txn::new().put(key.clone(), object.to_document()), &cluster.objects, &key, &object);
    cluster.commit(&txn.unwrap()).unwrap();
    key
}

fn ingress(namespace: &str, host: &str, class: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": "web", "uid": namespace},
        "spec": {"ingressClassName": class, "rules": [{"host": host}]},
    })
}

fn balancer(port: u16) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "default", "name": "edge", "uid": "edge"},
        "spec": {"type": "LoadBalancer", "ports": [{"port": port}]},
    })
}

#[test]
fn service_waits_for_the_ports_of_legacy_ingresses_until_the_last_is_deleted() {
    let mut cluster = with_class();
    let site = cluster.apply(ingress("shop", "shop.test", "quorate"));
    cluster.run();
    let service = write(&mut cluster, balancer(80));
    let decision = cluster.run();
    assert!(decision.reasons[&service].starts_with("port 80 is used on all nodes by the built-in Ingress controller"));
    assert_eq!(cluster.events("PortConflict").len(), 1);

    cluster.remove(&site);
    assert_eq!(cluster.run().reasons.get(&service), None);
    cluster.remove(&service);
    cluster.run();
    assert_eq!(cluster.objects.list(&CLAIMRECORDS).count(), 0);
}

#[test]
fn ingress_reports_the_service_that_had_its_port_first() {
    let mut cluster = with_class();
    write(&mut cluster, balancer(443));
    let site = write(&mut cluster, ingress("shop", "shop.test", "quorate"));
    assert_eq!(cluster.run().reasons[&site], "port 443 is used on all nodes by service default/edge");
    assert_eq!(cluster.events("PortConflict")[0].text(&["involvedObject", "kind"]), Some("Ingress"));
}

#[test]
fn update_without_a_record_is_dated_when_the_leader_sees_it() {
    let mut cluster = with_class();
    let older = write(&mut cluster, ingress("lab", "blog.test", "quorate"));
    write(&mut cluster, ingress("shop", "shop.test", "quorate"));
    cluster.apply(ingress("lab", "shop.test", "quorate"));
    let expected = "host shop.test belongs to ingress shop/web, which does not share it with namespace lab";
    assert_eq!(cluster.run().reasons[&older], expected);
    assert_eq!(cluster.events("HostConflict").len(), 1);
    assert!(!is_due_for_recording(&cluster.objects, cluster.get(&older)));
}

#[test]
fn class_that_becomes_built_in_claims_after_all_others_and_oldest_first() {
    let mut cluster = with_class();
    write(&mut cluster, ingress("dormant", "shop.test", "nginx"));
    write(&mut cluster, ingress("z-older", "blog.test", "nginx"));
    write(&mut cluster, ingress("a-newer", "blog.test", "nginx"));
    write(&mut cluster, ingress("shop", "shop.test", "quorate"));
    let mut class = builtin_class();
    class["metadata"] = json!({"name": "nginx"});
    cluster.apply(class);
    cluster.run();
    let owner = |host: &str| Ownership::of(&cluster.objects, host).unwrap().namespace().to_owned();
    assert_eq!([owner("shop.test"), owner("blog.test")], ["shop", "z-older"]);
}

#[test]
fn node_keeps_its_api_port() {
    let mut cluster = with_class();
    let address = json!({"type": "InternalIP", "address": "10.99.0.1"});
    let status = json!({"addresses": [address], "daemonEndpoints": {"kubeletEndpoint": {"Port": 7443}}});
    cluster.patch(&quorate_objects::kinds::NODES.key(None, "n1").unwrap(), &json!({"status": status}));
    let service = write(&mut cluster, balancer(7443));
    assert_eq!(cluster.run().reasons[&service], "port 7443 is the API port of node n1");
    assert!(cluster.get(&service).object.items(&["status", "loadBalancer", "ingress"]).is_empty());
}
