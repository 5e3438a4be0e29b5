//! Who is ready behind each service: derived from services and pods on every node, stored nowhere.
//!
//! Invariant: an endpoint is listed if its pod is selected by its service, bound to a node and has an address; whether it gets traffic
//! is `ready`. A pod that is being deleted is never ready.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use k8s_openapi::{
    api::core::v1::{Service, ServicePort},
    apimachinery::pkg::util::intstr::IntOrString,
};
use quorate_proto::kv::key::Key;
use serde_json::Value;

use crate::{
    kinds::{PODS, SERVICES},
    object::Object,
    pod::{address, is_finished, is_ready, node_name},
    snapshot::{Difference, Snapshot, Stored},
};

/// A service, and who stands behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEndpoints {
    /// The service's namespace.
    pub namespace: String,
    /// The service's name.
    pub name: String,
    /// How it is reached.
    pub address: ServiceAddress,
    /// Its ports, each with its endpoints.
    pub ports: Vec<PortEndpoints>,
    /// The pods behind the service, whatever its ports: what a headless service resolves to.
    pub pods: Vec<Endpoint>,
    /// Whether pods that are not ready are named too.
    pub publish_not_ready: bool,
    /// To which of its endpoints a connection may go.
    pub routing: Routing,
}

/// To which endpoints of a service a connection may go; without any of these, to all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Routing {
    /// Connections to its address stay on their node (`internalTrafficPolicy: Local`).
    pub inside_stays: bool,
    /// Connections to a node's own address stay on that node (`externalTrafficPolicy: Local`).
    pub outside_stays: bool,
    /// A client stays with its pod (`sessionAffinity: ClientIP`).
    pub client_stays: bool,
}

/// How a service is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceAddress {
    /// By an address of its own, local on every node.
    Cluster(Ipv4Addr),
    /// By its pods' addresses.
    Headless,
    /// It is another name (`ExternalName`).
    Name(String),
    /// Not given out yet.
    Pending,
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortEndpoints {
    /// The port's name, if it has one.
    pub name: Option<String>,
    /// `TCP` or `UDP`.
    pub protocol: Protocol,
    /// The service's port.
    pub port: u16,
    /// The same on every node's own address, for `NodePort` and `LoadBalancer` services.
    pub node_port: Option<u16>,
    /// Whether every node's own address has the port itself, too: for `LoadBalancer` services.
    pub on_nodes: bool,
    /// Where connections go.
    pub endpoints: Vec<PodPort>,
}

/// A transport protocol of a service port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// A pod's port behind a service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodPort {
    /// The pod.
    pub endpoint: Endpoint,
    /// The port the pod listens on.
    pub port: u16,
}

/// A pod behind a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The pod's name, in the service's namespace.
    pub pod: String,
    /// The pod's address.
    pub address: Ipv4Addr,
    /// The name of the node that runs it.
    pub node: String,
    /// Whether it gets new connections.
    pub ready: bool,
    /// Whether it is being deleted: it gets no new ones, and is given time for those that it has.
    pub leaving: bool,
    /// The pod's `spec.hostname`, if its `spec.subdomain` is this service.
    pub hostname: Option<String>,
}

/// A port of a node that leads to one of its pods: `hostPort`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// The pod's namespace.
    pub namespace: String,
    /// `TCP` or `UDP`.
    pub protocol: Protocol,
    /// Which of the node's addresses it is on; `None`: all.
    pub address: Option<Ipv4Addr>,
    /// The node's port.
    pub port: u16,
    /// Where connections go.
    pub endpoint: PodPort,
}

/// The ports of a node that lead to its pods, ready or not, until they are to be deleted. A pod in the node's own network needs none.
#[must_use]
pub fn host_ports(snapshot: &Snapshot, node: &str) -> Vec<HostPort> {
    let mut ports = Vec::new();
    for pod in snapshot.list(&PODS).map(|stored| &stored.object) {
        let in_its_network = || pod.at(&["spec", "hostNetwork"]) == Some(&Value::Bool(true));
        if node_name(pod) != Some(node) || pod.is_terminating() || in_its_network() {
            continue;
        }
        for port in ports_of_pod(pod) {
            let (Some(on_node), Some(own)) = (number(&port["hostPort"]), number(&port["containerPort"])) else {
                continue;
            };
            let (Some(namespace), Some(endpoint)) = (pod.namespace(), endpoint("", pod)) else { continue };
            let Some(protocol) = protocol(port["protocol"].as_str()) else { continue };
            let address = port["hostIP"].as_str().and_then(|text| text.parse().ok());
            ports.push(HostPort {
                namespace: namespace.to_owned(),
                protocol,
                address: address.filter(|address: &Ipv4Addr| !address.is_unspecified()),
                port: on_node,
                endpoint: PodPort { endpoint: Endpoint { ready: true, ..endpoint }, port: own },
            });
        }
    }
    ports
}

/// Whether a service has ports of its own on every node that are given out: node ports.
#[must_use]
pub fn has_node_ports(service: &Object) -> bool {
    match service.text(&["spec", "type"]) {
        Some("NodePort") => true,
        Some("LoadBalancer") => service.at(&["spec", "allocateLoadBalancerNodePorts"]) != Some(&Value::Bool(false)),
        _ => false,
    }
}

/// The ports that a service of type `LoadBalancer` asks for on every node: its own, as with k3s.
#[must_use]
pub fn asked_of_nodes(service: &Object) -> Vec<(Protocol, u16)> {
    let balanced = service.text(&["spec", "type"]) == Some("LoadBalancer");
    let ports = service.items(&["spec", "ports"]).iter().filter(|_| balanced);
    let numbered = ports.filter_map(|port| {
        let number = u16::try_from(port["port"].as_u64()?).ok()?;
        Some((protocol(port["protocol"].as_str())?, number))
    });
    numbered.collect()
}

/// Which service has each port that is asked for on every node: of several, the one that was there first.
#[must_use]
pub fn ports_of_nodes(snapshot: &Snapshot) -> BTreeMap<(Protocol, u16), &Stored> {
    let mut owners: BTreeMap<(Protocol, u16), &Stored> = BTreeMap::new();
    for service in snapshot.list(&SERVICES) {
        for port in asked_of_nodes(&service.object) {
            let owner = owners.entry(port).or_insert(service);
            if service.created < owner.created {
                *owner = service;
            }
        }
    }
    owners
}

/// A pod that may stand behind services.
struct Candidate<'a> {
    pod: &'a Object,
    labels: BTreeMap<&'a str, &'a str>,
}

/// The pods of a namespace.
fn candidates<'a>(snapshot: &'a Snapshot, namespace: &str) -> Vec<Candidate<'a>> {
    let pods = snapshot.list_in(&PODS, namespace).map(|stored| &stored.object);
    pods.map(|pod| Candidate { pod, labels: pod.labels() }).collect()
}

/// The endpoints of every service, kept up with one state after the other.
///
/// This is done on every node after every change anywhere: so only those services are read that have changed, or of which a pod has. Of pods
/// is read only what is needed, and no typed view is made of them. Services that cannot be read as what they claim to be are left out: the
/// API lets none in, so they come from a newer version.
#[derive(Debug, Default)]
pub struct Endpoints {
    seen: Snapshot,
    services: BTreeMap<Key, ServiceEndpoints>,
    all: Arc<[ServiceEndpoints]>,
}

/// The endpoints of every service in one state.
#[must_use]
pub fn derive(snapshot: &Snapshot) -> Vec<ServiceEndpoints> {
    let mut endpoints = Endpoints::default();
    endpoints.update(snapshot);
    endpoints.services.into_values().collect()
}

impl Endpoints {
    /// All of them in a newer state: the very same ones if none is another than before.
    pub fn follow(&mut self, snapshot: &Snapshot) -> Arc<[ServiceEndpoints]> {
        if self.update(snapshot) {
            self.all = self.services.values().cloned().collect();
        }
        Arc::clone(&self.all)
    }

    /// Reads what may be another than before; says whether anything is.
    fn update(&mut self, snapshot: &Snapshot) -> bool {
        let outdated = self.outdated(snapshot);
        self.seen = snapshot.clone();
        if outdated.is_empty() {
            return false;
        }
        let owners = ports_of_nodes(snapshot);
        let mut pods: BTreeMap<&str, Vec<Candidate<'_>>> = BTreeMap::new();
        let mut changed = false;
        for key in outdated {
            let next = snapshot.get(&key).and_then(|stored| {
                let service = stored.object.view::<Service>().ok()?;
                let namespace = stored.object.namespace()?;
                let pods = pods.entry(namespace).or_insert_with(|| candidates(snapshot, namespace));
                let mut found = of_service(namespace, &service, pods);
                for port in &mut found.ports {
                    port.on_nodes = owners.get(&(port.protocol, port.port)).is_some_and(|owner| owner.key == key);
                }
                Some(found)
            });
            changed |= self.services.get(&key) != next.as_ref();
            match next {
                Some(next) => self.services.insert(key, next),
                None => self.services.remove(&key),
            };
        }
        changed
    }

    /// The services that were written, made or removed since they were read last, and those of which a pod was.
    fn outdated(&self, snapshot: &Snapshot) -> BTreeSet<Key> {
        let (mut outdated, mut has_ports_of_nodes) = (BTreeSet::new(), false);
        // Pods of one template have the same labels.
        let mut pods: BTreeMap<&str, BTreeSet<BTreeMap<&str, &str>>> = BTreeMap::new();
        for Difference { before, after } in snapshot.changes_since(&self.seen) {
            for stored in before.into_iter().chain(after) {
                if SERVICES.is_at(&stored.key) {
                    outdated.insert(stored.key.clone());
                    has_ports_of_nodes |= !asked_of_nodes(&stored.object).is_empty();
                } else if PODS.is_at(&stored.key)
                    && let Some(namespace) = stored.object.namespace()
                {
                    pods.entry(namespace).or_default().insert(stored.object.labels());
                }
            }
        }
        for (namespace, pods) in &pods {
            let others = snapshot.list_in(&SERVICES, namespace).filter(|service| !outdated.contains(&service.key));
            let before_them = others.filter(|service| {
                let selector = service.object.strings(&["spec", "selector"]);
                pods.iter().any(|labels| selects(&selector, labels))
            });
            let before_them: Vec<Key> = before_them.map(|service| service.key.clone()).collect();
            outdated.extend(before_them);
        }
        if has_ports_of_nodes {
            // A port may have gone from one of them to another.
            let services = snapshot.list(&SERVICES).filter(|service| !asked_of_nodes(&service.object).is_empty());
            outdated.extend(services.map(|service| service.key.clone()));
        }
        outdated
    }
}

/// Whether pods with these labels stand behind a service with this selector. One without a selector leads nowhere.
fn selects(selector: &BTreeMap<&str, &str>, labels: &BTreeMap<&str, &str>) -> bool {
    !selector.is_empty() && selector.iter().all(|(label, value)| labels.get(label) == Some(value))
}

fn of_service(namespace: &str, service: &Service, pods: &[Candidate<'_>]) -> ServiceEndpoints {
    let name = service.metadata.name.clone().unwrap_or_default();
    let spec = service.spec.clone().unwrap_or_default();
    let address = match (spec.type_.as_deref(), spec.cluster_ip.as_deref()) {
        (Some("ExternalName"), _) => ServiceAddress::Name(spec.external_name.unwrap_or_default()),
        (_, Some("None")) => ServiceAddress::Headless,
        (_, Some(text)) => text.parse().map_or(ServiceAddress::Pending, ServiceAddress::Cluster),
        (_, None) => ServiceAddress::Pending,
    };
    let routing = Routing {
        inside_stays: spec.internal_traffic_policy.as_deref() == Some("Local"),
        outside_stays: spec.external_traffic_policy.as_deref() == Some("Local"),
        client_stays: spec.session_affinity.as_deref() == Some("ClientIP"),
    };
    let selector = spec.selector.unwrap_or_default();
    let selector: BTreeMap<&str, &str> =
        selector.iter().map(|(label, value)| (label.as_str(), value.as_str())).collect();
    let selected: Vec<(&Object, Endpoint)> = pods
        .iter()
        .filter(|Candidate { labels, .. }| selects(&selector, labels))
        .filter_map(|Candidate { pod, .. }| Some((*pod, endpoint(&name, pod)?)))
        .collect();
    let ports = spec.ports.unwrap_or_default().iter().filter_map(|port| of_port(port, &selected)).collect();
    ServiceEndpoints {
        namespace: namespace.to_owned(),
        name,
        address,
        ports,
        pods: selected.into_iter().map(|(_, endpoint)| endpoint).collect(),
        publish_not_ready: spec.publish_not_ready_addresses.unwrap_or_default(),
        routing,
    }
}

fn endpoint(service: &str, pod: &Object) -> Option<Endpoint> {
    if is_finished(pod) {
        return None;
    }
    let hostname = pod.text(&["spec", "hostname"]).filter(|_| pod.text(&["spec", "subdomain"]) == Some(service));
    let leaving = pod.is_terminating();
    Some(Endpoint {
        pod: pod.name().to_owned(),
        address: address(pod)?,
        node: node_name(pod)?.to_owned(),
        ready: is_ready(pod) && !leaving,
        leaving,
        hostname: hostname.map(str::to_owned),
    })
}

fn of_port(port: &ServicePort, selected: &[(&Object, Endpoint)]) -> Option<PortEndpoints> {
    let protocol = protocol(port.protocol.as_deref())?;
    let endpoints = selected
        .iter()
        .filter_map(|(pod, endpoint)| Some(PodPort { endpoint: endpoint.clone(), port: target(port, pod)? }))
        .collect();
    Some(PortEndpoints {
        name: port.name.clone(),
        protocol,
        port: u16::try_from(port.port).ok()?,
        node_port: port.node_port.and_then(|port| u16::try_from(port).ok()),
        on_nodes: false,
        endpoints,
    })
}

/// The protocol of a port by its name, which is TCP if it has none; `None` if it is carried nowhere.
#[must_use]
pub fn protocol(written: Option<&str>) -> Option<Protocol> {
    match written {
        None | Some("TCP") => Some(Protocol::Tcp),
        Some("UDP") => Some(Protocol::Udp),
        Some(_) => None,
    }
}

fn target(port: &ServicePort, pod: &Object) -> Option<u16> {
    match &port.target_port {
        None => u16::try_from(port.port).ok(),
        Some(IntOrString::Int(number)) => u16::try_from(*number).ok(),
        Some(IntOrString::String(name)) => named_port(pod, name),
    }
}

/// The port of a pod that has a name.
#[must_use]
pub fn named_port(pod: &Object, name: &str) -> Option<u16> {
    number(&ports_of_pod(pod).find(|port| port["name"] == name)?["containerPort"])
}

/// The ports that the containers of a pod name, and its sidecars: init containers that go on beside them.
fn ports_of_pod(pod: &Object) -> impl Iterator<Item = &Value> {
    let sidecars = pod.items(&["spec", "initContainers"]).iter().filter(|init| !init["restartPolicy"].is_null());
    pod.items(&["spec", "containers"]).iter().chain(sidecars).flat_map(ports_of)
}

/// The ports that a container of a pod names.
fn ports_of(container: &Value) -> &[Value] {
    container["ports"].as_array().map_or(&[], Vec::as_slice)
}

/// A port's number, if it is one.
fn number(port: &Value) -> Option<u16> {
    port.as_u64().and_then(|number| u16::try_from(number).ok()).filter(|number| *number > 0)
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    fn put(snapshot: &mut Snapshot, value: &Value) {
        let object = Object::from_value(value.clone()).unwrap();
        let kind = crate::kinds::Kind::of(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    fn snapshot(objects: &[Value]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        objects.iter().for_each(|value| put(&mut snapshot, value));
        snapshot
    }

    fn pod(name: &str, ready: bool) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default", "labels": {"app": "web"}},
            "spec": {"nodeName": "n1", "containers": [{"name": "web", "ports": [{"name": "http", "containerPort": 8080}]}]},
            "status": {"phase": "Running", "podIP": "10.214.1.5", "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]}})
    }

    fn service() -> Value {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
            "spec": {"clusterIP": "10.213.0.20", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http"}]}})
    }

    #[test]
    fn a_named_port_leads_to_the_port_of_each_selected_pod() {
        let services = derive(&snapshot(&[service(), pod("a", true), pod("b", false)]));
        let [web] = &services[..] else { panic!("{services:?}") };
        assert_eq!(web.address, ServiceAddress::Cluster(Ipv4Addr::new(10, 213, 0, 20)));
        let seen: Vec<_> = web.ports[0]
            .endpoints
            .iter()
            .map(|end| (end.endpoint.pod.as_str(), end.port, end.endpoint.ready))
            .collect();
        assert_eq!(seen, [("a", 8080, true), ("b", 8080, false)]);
    }

    #[test]
    fn a_named_port_may_be_one_of_a_sidecar_but_not_of_a_container_that_ends() {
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
    fn of_several_services_that_ask_for_a_port_of_all_nodes_the_first_has_it() {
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
    fn only_services_that_changed_or_whose_pods_did_are_read_again() {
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
        assert_eq!(endpoints.follow(&state).len(), 2);
        let mut read_after = |change: Value| {
            put(&mut state, &change);
            let read: Vec<_> = endpoints.outdated(&state).iter().map(|key| key.name().to_owned()).collect();
            assert_eq!(endpoints.follow(&state).to_vec(), derive(&state), "as if all were read: {change}");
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
        assert_eq!(read_after(service("second", "web")), ["first", "second"], "it leaves its port to the other");
    }

    #[test]
    fn a_port_of_a_node_leads_to_its_own_pods_until_they_go() {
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
        assert_eq!((port.protocol, port.address, port.port), (Protocol::Udp, Some(Ipv4Addr::LOCALHOST), 5353));
        let endpoint = &port.endpoint;
        assert_eq!((endpoint.endpoint.pod.as_str(), endpoint.port, endpoint.endpoint.ready), ("here", 53, true));
    }

    #[test]
    fn a_pod_that_is_being_deleted_gets_no_new_connections() {
        let mut leaving = pod("a", true);
        leaving["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
        let services = derive(&snapshot(&[service(), leaving]));
        assert!(!services[0].pods[0].ready && services[0].pods[0].leaving);
    }

    #[test]
    fn what_is_not_selected_or_has_ended_or_has_no_address_is_no_endpoint() {
        let mut other = pod("other", true);
        other["metadata"]["labels"]["app"] = json!("db");
        let mut ended = pod("ended", true);
        ended["status"]["phase"] = json!("Succeeded");
        let mut starting = pod("starting", true);
        starting["status"]["podIP"] = Value::Null;
        let services = derive(&snapshot(&[service(), other, ended, starting]));
        assert_eq!(services[0].pods, []);
    }
}
