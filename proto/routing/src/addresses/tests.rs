use quorate_objects::kinds::{CLUSTERS, CONFIGMAPS, Kind};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use super::*;

/// Merges `fields` into an object, which is created if it is missing. `name` may start with a namespace.
pub(crate) fn patch(snapshot: &mut Snapshot, kind: &Kind, name: &str, fields: &Value) -> Object {
    let (namespace, name) = name.split_once('/').map_or((None, name), |(namespace, name)| (Some(namespace), name));
    let key = kind.key(namespace, name).unwrap();
    let new = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name}});
    let mut object = snapshot.get(&key).map_or_else(|| Object::from_value(new).unwrap(), |old| old.object.clone());
    object.merge(&json!({"metadata": {"namespace": namespace}}));
    object.merge(fields);
    snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    object
}

pub(crate) fn annotated(key: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {key: value}}})
}

/// Returns a dual-stack cluster with one node. The namespaces `shop` and `lab` each have a pod and a
/// Service `web` with a floating address. Their addresses end in 2 and 3.
pub(crate) fn cluster() -> Snapshot {
    let mut snapshot = Snapshot::default();
    let ipv6 = json!({"services": "fd00:1::/112", "pods": "fd00:2::/112"});
    let ranges = json!({"spec": {"serviceRange": "10.213.0.0/16", "podRange": "10.214.0.0/16", "ipv6": ipv6}});
    patch(&mut snapshot, &CLUSTERS, "cluster", &ranges);
    let data = json!({"address-pool": "192.0.2.200-192.0.2.209", "cluster-address": "192.0.2.199"});
    patch(&mut snapshot, &CONFIGMAPS, "kube-system/quorate-network", &json!({"data": data}));
    let status = json!({
        "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 7443}},
    });
    patch(&mut snapshot, &NODES, "n1", &json!({"spec": {"podCIDR": "10.214.1.0/24"}, "status": status}));
    for (namespace, number) in [("shop", 2), ("lab", 3)] {
        let name = format!("{namespace}/web");
        patch(&mut snapshot, &NAMESPACES, namespace, &json!({}));
        let pod = json!({"spec": {"nodeName": "n1"}, "status": {"podIP": format!("10.214.1.{number}")}});
        patch(&mut snapshot, &PODS, &name, &pod);
        let spec = json!({
            "type": "LoadBalancer", "clusterIP": format!("10.213.0.{number}"),
            "selector": {"app": "web"}, "ports": [{"port": 80}],
        });
        let status = json!({"loadBalancer": {"ingress": [{"ip": format!("192.0.2.20{number}"), "ipMode": "VIP"}]}});
        patch(&mut snapshot, &SERVICES, &name, &json!({"spec": spec, "status": status}));
    }
    snapshot
}

/// Returns the outcome of a connection for the namespace `lab`.
fn outcome(snapshot: &Snapshot, target: &str) -> &'static str {
    match check_backend_address("lab", target.parse().unwrap(), false, snapshot) {
        Ok(()) => "allowed",
        Err(BackendAccessError::Local(_)) => "local",
        Err(BackendAccessError::Node(_)) => "node",
        Err(BackendAccessError::Pod { .. }) => "pod",
        Err(BackendAccessError::Service { .. }) => "service",
        Err(BackendAccessError::Unassigned(_)) => "unassigned",
    }
}

#[test]
fn backend_address_must_be_outside_the_cluster_or_in_the_same_namespace() {
    let mut snapshot = cluster();
    patch(&mut snapshot, &SERVICES, "shop/web", &json!({"spec": {"externalIPs": ["198.51.100.2"]}}));
    for (expected, targets) in [
        ("allowed", "10.214.1.3:80 [fd00:2::103]:80 10.213.0.3:80 [fd00:1::3]:80 192.0.2.203:80"),
        ("allowed", "192.0.2.50:80 [2001:db8::1]:80 198.51.100.2:81"),
        ("local", "127.0.0.1:80 0.0.0.0:80 169.254.0.1:80 [::1]:80 [fe80::1]:80 [::ffff:127.0.0.1]:80"),
        ("node", "192.0.2.1:30080 [::ffff:192.0.2.1]:80 192.0.2.199:80 10.214.1.1:80 [fd00:2::101]:80"),
        ("pod", "10.214.1.2:80 [::ffff:10.214.1.2]:80 [fd00:2::102]:80"),
        ("service", "10.213.0.2:80 [fd00:1::2]:80 [::ffff:10.213.0.2]:80 192.0.2.202:80 198.51.100.2:80"),
        ("unassigned", "10.213.0.10:53 192.0.2.209:80 192.0.2.203:30080"),
    ] {
        for target in targets.split(' ') {
            assert_eq!(outcome(&snapshot, target), expected, "{target}");
        }
    }
}

#[test]
fn unreported_address_of_the_machine_counts_as_a_node() {
    let check = |target: &str| check_backend_address("lab", target.parse().unwrap(), true, &cluster());
    assert_eq!(check("192.0.2.50:80"), Err(BackendAccessError::Node([192, 0, 2, 50].into())));
    assert_eq!(check("192.0.2.203:80"), Ok(()), "a floating address belongs to its Service on every node");
}

#[test]
fn each_annotation_opens_only_its_own_addresses() {
    let closed = ["service", "pod", "node"];
    for (kind, name, fields, expected) in [
        (&SERVICES, "shop/web", annotated(ALLOW_BACKENDS_FROM, "wiki, lab\r\n"), ["allowed", "pod", "node"]),
        (&NAMESPACES, "shop", annotated(ALLOW_BACKENDS_FROM, "*"), ["allowed", "allowed", "node"]),
        (&NAMESPACES, "lab", annotated(ALLOW_NODE_BACKENDS, "true"), ["service", "pod", "allowed"]),
        (&SERVICES, "shop/web", annotated(ALLOW_BACKENDS_FROM, "label"), closed),
        (&NAMESPACES, "lab", annotated(ALLOW_BACKENDS_FROM, "*"), closed),
        (&SERVICES, "lab/web", annotated(ALLOW_NODE_BACKENDS, "true"), closed),
    ] {
        let mut snapshot = cluster();
        patch(&mut snapshot, kind, name, &fields);
        let outcomes = ["10.213.0.2:80", "10.214.1.2:80", "192.0.2.1:80"].map(|target| outcome(&snapshot, target));
        assert_eq!(outcomes, expected, "{name}: {fields}");
    }
}

#[test]
fn address_without_a_pod_is_refused_once_any_pod_can_be_isolated() {
    let mut snapshot = cluster();
    patch(&mut snapshot, &PODS, "lab/web", &json!({"status": {"phase": "Succeeded"}}));
    assert_eq!(outcome(&snapshot, "10.214.1.3:80"), "allowed");
    patch(&mut snapshot, &NETWORKPOLICIES, "shop/deny", &json!({}));
    assert_eq!(outcome(&snapshot, "10.214.1.3:80"), "unassigned");
}
