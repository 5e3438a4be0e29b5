//! Who is behind each service, as `Endpoints` and as endpoint slices: `kubectl describe service` shows that.
//!
//! They are kept nowhere, but worked out of services and pods; whoever watches them has these followed.
//!
//! Invariant: these are the endpoints that names and connections follow, and nobody can write them.

mod watch;

use std::collections::BTreeMap;

use quorate_objects::{
    endpoints::{Endpoint, Protocol, ServiceEndpoints},
    kinds::{Access, Kind, SERVICES},
    object::Object,
    snapshot::Snapshot,
};
use serde_json::{Value, json};

pub(crate) use self::watch::Listed;

/// The endpoints of services.
pub(crate) const ENDPOINTS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "Endpoints",
    plural: "endpoints",
    singular: "endpoints",
    short: &["ep"],
    namespaced: true,
    access: Access::Observed,
    columns: &[],
};

/// The same, in slices.
pub(crate) const ENDPOINTSLICES: Kind = Kind {
    group: "discovery.k8s.io",
    kind: "EndpointSlice",
    plural: "endpointslices",
    singular: "endpointslice",
    short: &[],
    ..ENDPOINTS
};

/// By which label endpoint slices are found.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// An object, and the addresses in it that get connections.
struct Item {
    object: Object,
    reached: Vec<String>,
}

impl Item {
    /// An object of a kind; `None` if it has no name.
    fn new(kind: &Kind, mut object: Value, reached: Vec<String>) -> Option<Self> {
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.kind.into();
        Some(Self { object: Object::from_value(object).ok()?, reached })
    }
}

/// Endpoints of a service with the same port, which is missing if the service has none.
struct Group<'a> {
    port: Option<(&'a str, Protocol, u16)>,
    endpoints: Vec<&'a Endpoint>,
}

/// The endpoints of all services with a selector: others have none.
fn items(kind: &Kind, services: &[ServiceEndpoints], state: &Snapshot) -> Vec<Item> {
    let mut items = Vec::new();
    for service in services {
        let Some(stored) = state.find(&SERVICES, Some(&service.namespace), &service.name) else { continue };
        if stored.object.strings(&["spec", "selector"]).is_empty() {
            continue;
        }
        let mut labels = stored.object.labels();
        let groups = groups(service);
        let mut add = |name: &str, labels: &BTreeMap<&str, &str>, mut object: Value, reached: Vec<String>| {
            object["metadata"] = json!({
                "name": name, "namespace": service.namespace, "labels": labels,
                "creationTimestamp": stored.object.creation_timestamp(),
            });
            items.extend(Item::new(kind, object, reached));
        };
        if kind == &ENDPOINTS {
            let subsets: Value = groups.iter().map(|group| subset(service, group)).collect();
            let reached = groups.iter().flat_map(|group| reached(service, group)).collect();
            add(&service.name, &labels, json!({"subsets": subsets}), reached);
            continue;
        }
        labels.insert(SERVICE_NAME, &service.name);
        for (index, group) in groups.iter().enumerate() {
            let endpoints: Value = group.endpoints.iter().map(|endpoint| in_slice(service, endpoint)).collect();
            let slice = json!({"addressType": "IPv4", "ports": ports(group), "endpoints": endpoints});
            add(&format!("{}-{index}", service.name), &labels, slice, reached(service, group));
        }
    }
    items
}

fn groups(service: &ServiceEndpoints) -> Vec<Group<'_>> {
    if service.ports.is_empty() {
        return vec![Group { port: None, endpoints: service.pods.iter().collect() }];
    }
    let mut groups = Vec::new();
    for port in &service.ports {
        // A named port may be another one in each pod.
        let mut numbers = BTreeMap::<u16, Vec<&Endpoint>>::new();
        for pod in &port.endpoints {
            numbers.entry(pod.port).or_default().push(&pod.endpoint);
        }
        let name = port.name.as_deref().unwrap_or_default();
        for (number, endpoints) in numbers {
            groups.push(Group { port: Some((name, port.protocol, number)), endpoints });
        }
    }
    groups
}

const fn is_ready(service: &ServiceEndpoints, endpoint: &Endpoint) -> bool {
    endpoint.ready || service.publish_not_ready
}

fn ports(group: &Group<'_>) -> Value {
    let port = group.port.iter().map(|(name, protocol, number)| {
        let protocol = if *protocol == Protocol::Udp { "UDP" } else { "TCP" };
        json!({"name": name, "protocol": protocol, "port": number})
    });
    port.collect()
}

fn pod(service: &ServiceEndpoints, endpoint: &Endpoint) -> Value {
    json!({"kind": "Pod", "namespace": service.namespace, "name": endpoint.pod})
}

fn subset(service: &ServiceEndpoints, group: &Group<'_>) -> Value {
    let addresses = |ready: bool| -> Value {
        let endpoints = group.endpoints.iter().filter(|endpoint| is_ready(service, endpoint) == ready);
        let address = endpoints.map(|endpoint| {
            let address = endpoint.address.to_string();
            json!({"ip": address, "nodeName": endpoint.node, "targetRef": pod(service, endpoint)})
        });
        address.collect()
    };
    json!({"addresses": addresses(true), "notReadyAddresses": addresses(false), "ports": ports(group)})
}

fn in_slice(service: &ServiceEndpoints, endpoint: &Endpoint) -> Value {
    let conditions = json!({
        "ready": is_ready(service, endpoint), "serving": endpoint.ready, "terminating": endpoint.leaving,
    });
    json!({
        "addresses": [endpoint.address.to_string()], "conditions": conditions, "nodeName": endpoint.node,
        "targetRef": pod(service, endpoint),
    })
}

fn reached(service: &ServiceEndpoints, group: &Group<'_>) -> Vec<String> {
    let ready = group.endpoints.iter().filter(|endpoint| is_ready(service, endpoint));
    let text = ready.map(|endpoint| match group.port {
        Some((_, _, number)) => format!("{}:{number}", endpoint.address),
        None => endpoint.address.to_string(),
    });
    text.collect()
}

#[cfg(test)]
mod tests {
    use quorate_objects::endpoints::derive;
    use quorate_proto::kv::txn::Txn;

    use super::*;

    fn snapshot() -> Snapshot {
        let pod = |name: &str, last: u8, ready: &str| {
            json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": name, "namespace": "shop", "labels": {"app": "web"}},
                "spec": {"nodeName": "n1", "containers": [{"name": "web"}]},
                "status": {"phase": "Running", "podIP": format!("10.214.1.{last}"), "conditions": [{"type": "Ready", "status": ready}]}})
        };
        let service = |name: &str, spec: Value| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "shop"}, "spec": spec});
        let ports = json!([{"port": 80, "targetPort": 8080}]);
        let web = service("web", json!({"clusterIP": "10.213.0.20", "selector": {"app": "web"}, "ports": ports}));
        let alone = service("alone", json!({"clusterIP": "10.213.0.21", "ports": ports}));
        let mut snapshot = Snapshot::default();
        for value in [web, alone, pod("a", 5, "True"), pod("b", 6, "False")] {
            let object = Object::from_value(value).unwrap();
            let key = Kind::of("v1", object.kind()).unwrap().key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        snapshot
    }

    fn only(kind: &Kind) -> Item {
        let state = snapshot();
        let mut items = items(kind, &derive(&state), &state);
        assert_eq!(items.len(), 1, "a service without a selector has none");
        items.remove(0)
    }

    #[test]
    fn kubectl_describe_service_finds_the_ready_pods_in_slices_and_older_ones_in_endpoints() {
        let Item { object, reached } = only(&ENDPOINTSLICES);
        assert_eq!(reached, ["10.214.1.5:8080"]);
        let slice = object.into_value();
        assert_eq!(slice["apiVersion"], "discovery.k8s.io/v1");
        assert_eq!(slice["metadata"]["labels"][SERVICE_NAME], "web");
        assert_eq!(slice["ports"], json!([{"name": "", "protocol": "TCP", "port": 8080}]));
        let ready: Vec<_> =
            slice["endpoints"].as_array().unwrap().iter().map(|end| &end["conditions"]["ready"]).collect();
        assert_eq!(ready, [true, false]);

        let endpoints = only(&ENDPOINTS).object.into_value();
        let subset = &endpoints["subsets"][0];
        assert_eq!(
            (&endpoints["metadata"]["name"], &subset["addresses"][0]["ip"]),
            (&json!("web"), &json!("10.214.1.5"))
        );
        assert_eq!(subset["notReadyAddresses"][0]["targetRef"]["name"], "b");
    }
}
