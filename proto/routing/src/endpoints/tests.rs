//! Tests of the derivation of endpoints.

use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use super::*;

fn put(snapshot: &mut Snapshot, value: &Value) {
    let object = Object::from_value(value.clone()).unwrap();
    let kind = quorate_objects::kinds::Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
    let key = kind.key(object.namespace(), object.name()).unwrap();
    snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
}

pub(super) fn snapshot(objects: &[Value]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    objects.iter().for_each(|value| put(&mut snapshot, value));
    snapshot
}

pub(super) fn pod(name: &str, ready: bool) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default", "labels": {"app": "web"}},
        "spec": {"nodeName": "n1", "containers": [{"name": "web", "ports": [{"name": "http", "containerPort": 8080}]}]},
        "status": {"phase": "Running", "podIP": "10.214.1.5", "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]}})
}

pub(super) fn service() -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
        "spec": {"clusterIP": "10.213.0.20", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http"}]}})
}

#[test]
fn named_target_port_resolves_per_pod() {
    let services = derive(&snapshot(&[service(), pod("a", true), pod("b", false)]));
    let [web] = &services[..] else { panic!("{services:?}") };
    assert_eq!(web.address, ServiceAddress::Cluster(Ipv4Addr::new(10, 213, 0, 20)));
    let seen: Vec<_> =
        web.ports[0].endpoints.iter().map(|end| (end.endpoint.pod.as_str(), end.port, end.endpoint.ready)).collect();
    assert_eq!(seen, [("a", 8080, true), ("b", 8080, false)]);
}

#[test]
fn compose_service_uses_unready_pods_only_while_none_is_ready() {
    let mut plain = service();
    plain["spec"]["publishNotReadyAddresses"] = json!(true);
    let mut compose = plain.clone();
    compose["metadata"]["labels"] = json!({SERVICE_LABEL: "web"});
    for (service, has_ready_pod, expected) in [(&compose, false, true), (&compose, true, false), (&plain, true, true)] {
        let services = derive(&snapshot(&[service.clone(), pod("a", false), pod("b", has_ready_pod)]));
        assert_eq!(services[0].publish_not_ready, expected, "{service} {has_ready_pod}");
    }
}

#[test]
fn annotations_add_names_and_ports() {
    let mut annotated = service();
    annotated["metadata"]["annotations"] = json!({ALL_PORTS: "true", quorate_objects::dns_names::DNS_NAMES: "My_Web"});
    let services = derive(&snapshot(&[annotated]));
    assert!(services[0].routing.all_ports);
    assert_eq!(services[0].dns_names.names, ["my_web"]);
    assert!(!derive(&snapshot(&[service()]))[0].routing.all_ports);
}

#[test]
fn named_port_resolves_in_sidecar_but_not_init_container() {
    let port_of = |init: Value| {
        let mut pod = pod("a", true);
        pod["spec"]["containers"] = json!([{"name": "web"}]);
        pod["spec"]["initContainers"] = json!([init]);
        derive(&snapshot(&[service(), pod]))[0].ports[0].endpoints.first().map(|end| end.port)
    };
    let ports = json!([{"name": "http", "containerPort": 8443}]);
    assert_eq!(port_of(json!({"name": "proxy", "restartPolicy": "Always", "ports": ports})), Some(8443));
    assert_eq!(port_of(json!({"name": "setup", "ports": ports})), None);
}

#[test]
fn oldest_load_balancer_wins_port_conflict() {
    let balanced = |name: &str| {
        let mut service = service();
        service["metadata"]["name"] = json!(name);
        service["spec"]["type"] = json!("LoadBalancer");
        service
    };
    let on_nodes = |objects: &[Value]| {
        let services = derive(&snapshot(objects)).into_iter();
        services.filter(|service| service.ports[0].on_nodes).map(|service| service.name).collect::<Vec<_>>()
    };
    assert_eq!(on_nodes(&[service(), balanced("made-first"), balanced("ahead-by-name")]), ["made-first"]);
    assert_eq!(on_nodes(&[service(), balanced("ahead-by-name")]), ["ahead-by-name"]);
}

#[test]
fn only_affected_services_are_recomputed() {
    let of_type = |kind: &str, name: &str, app: &str| {
        let mut service = service();
        service["metadata"]["name"] = json!(name);
        service["spec"]["type"] = json!(kind);
        service["spec"]["selector"] = json!({ "app": app });
        service
    };
    let service = |name: &str, app: &str| of_type("ClusterIP", name, app);
    let mut state = snapshot(&[service("db", "db"), service("web", "web"), pod("a", true)]);
    let mut endpoints = Endpoints::default();
    assert_eq!(endpoints.apply_changes(&state).len(), 2);
    let mut read_after = |change: Value| {
        let mut before = Endpoints::default();
        before.update(&state);
        put(&mut state, &change);
        let read: Vec<_> = before.advance(&state).iter().map(|key| key.name().to_owned()).collect();
        assert_eq!(
            endpoints.apply_changes(&state).iter().map(|service| ServiceEndpoints::clone(service)).collect::<Vec<_>>(),
            derive(&state),
            "must match a full recomputation: {change}"
        );
        read
    };
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "default"}});
    assert_eq!(read_after(event), [""; 0]);
    assert_eq!(read_after(pod("a", false)), ["web"]);
    let mut relabelled = pod("a", true);
    relabelled["metadata"]["labels"]["app"] = json!("db");
    assert_eq!(read_after(relabelled), ["db", "web"]);
    assert_eq!(read_after(service("web", "db")), ["web"]);

    assert_eq!(read_after(of_type("LoadBalancer", "second", "web")), ["second"]);
    assert_eq!(read_after(of_type("LoadBalancer", "first", "web")), ["first", "second"]);
    assert_eq!(read_after(service("second", "web")), ["first", "second"], "the port moves to the other service");
}

#[test]
fn host_ports_include_only_local_non_terminating_pods() {
    let with = |name: &str, change: Value| {
        let mut object = Object::from_value(pod(name, false)).unwrap();
        let ports = json!([{"containerPort": 53, "hostPort": 5353, "protocol": "UDP", "hostIP": "127.0.0.1"}, {"containerPort": 80}]);
        object.merge(&json!({"spec": {"containers": [{"name": "c", "ports": ports}]}}));
        object.merge(&change);
        object.into_value()
    };
    let pods = [
        with("here", json!({})),
        with("elsewhere", json!({"spec": {"nodeName": "n2"}})),
        with("leaves", json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}})),
        with("host", json!({"spec": {"hostNetwork": true}})),
    ];
    let ports = host_ports(&snapshot(&pods), "n1");
    let [port] = &ports[..] else { panic!("{ports:?}") };
    assert_eq!((port.protocol, port.address, port.port), (Protocol::Udp, Some(Ipv4Addr::LOCALHOST.into()), 5353));
    let endpoint = &port.endpoint;
    assert_eq!((endpoint.endpoint.pod.as_str(), endpoint.port, endpoint.endpoint.ready), ("here", 53, true));
}

#[test]
fn service_without_selector_uses_its_slices() {
    let mut database = service();
    database["spec"]["selector"] = Value::Null;
    let node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": {"podCIDR": "10.214.2.0/24"}});
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "any", "namespace": "default", "labels": {SERVICE_NAME: "web"}},
        "ports": [{"name": "other", "port": 1}, {"name": "", "port": 5432, "protocol": "TCP"}],
        "endpoints": [
            {"addresses": ["192.0.2.10"], "nodeName": "n2"},
            {"addresses": ["10.214.2.7"], "conditions": {"ready": false}},
        ],
    });
    let services = derive(&snapshot(&[database, node, slice, pod("a", true)]));
    let endpoints = services[0].ports[0].endpoints.iter();
    let seen: Vec<_> = endpoints.map(|end| (end.endpoint.node.as_str(), end.port, end.endpoint.ready)).collect();
    assert_eq!(seen, [("", 5432, true), ("n2", 5432, false)]);
}

#[test]
fn terminating_pod_is_not_ready() {
    let mut leaving = pod("a", true);
    leaving["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
    let services = derive(&snapshot(&[service(), leaving]));
    assert!(!services[0].pods[0].ready && services[0].pods[0].terminating);
}

#[test]
fn unselected_finished_and_ipless_pods_are_not_endpoints() {
    let mut other = pod("other", true);
    other["metadata"]["labels"]["app"] = json!("db");
    let mut ended = pod("ended", true);
    ended["status"]["phase"] = json!("Succeeded");
    let mut starting = pod("starting", true);
    starting["status"]["podIP"] = Value::Null;
    let services = derive(&snapshot(&[service(), other, ended, starting]));
    assert_eq!(services[0].pods, []);
}

#[test]
fn pod_of_a_silent_node_keeps_its_own_name_until_it_is_evicted() {
    let has_name = |pod: &Value| derive(&snapshot(&[service(), pod.clone()]))[0].pods[0].has_own_name();
    let mut pod = pod("a", false);
    assert!(!has_name(&pod));
    pod["status"]["reason"] = "NodeLost".into();
    assert!(has_name(&pod));
    pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    assert!(!has_name(&pod));
}
