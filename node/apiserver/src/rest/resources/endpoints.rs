//! `Endpoints` and `EndpointSlice` resources, as shown by `kubectl describe service`.
//!
//! They are not stored, but derived from services and pods. A watch on them watches those sources.
//!
//! Invariant: they are read-only, and match the endpoints that DNS and the proxy use.

mod watch;

use std::borrow::Cow;

use std::collections::BTreeMap;

use quorate_objects::{
    endpoints::{Endpoint, Protocol, ServiceEndpoints},
    kinds::{Access, Kind, SERVICES},
    object::Object,
    snapshot::Snapshot,
};
use serde_json::{Value, json};

pub(crate) use self::watch::LastEndpointsList;

/// The `Endpoints` kind.
pub(crate) const ENDPOINTS: Kind = Kind {
    kind: Cow::Borrowed("Endpoints"),
    group: Cow::Borrowed(""),
    version: Cow::Borrowed("v1"),
    plural: Cow::Borrowed("endpoints"),
    singular: Cow::Borrowed("endpoints"),
    short: Cow::Borrowed(&[Cow::Borrowed("ep")]),
    namespaced: true,
    access: Access::ReadOnly,
};

/// The `EndpointSlice` kind.
pub(crate) const ENDPOINTSLICES: Kind = Kind {
    kind: Cow::Borrowed("EndpointSlice"),
    group: Cow::Borrowed("discovery.k8s.io"),
    version: Cow::Borrowed("v1"),
    plural: Cow::Borrowed("endpointslices"),
    singular: Cow::Borrowed("endpointslice"),
    short: Cow::Borrowed(&[]),
    namespaced: true,
    access: Access::ReadOnly,
};

/// Label that links an endpoint slice to its service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// An endpoints object and its ready addresses.
struct EndpointsItem {
    object: Object,
    ready_addresses: Vec<String>,
}

impl EndpointsItem {
    /// Creates an item of `kind`. Returns `None` if the object has no name.
    fn new(kind: &Kind, mut object: Value, ready_addresses: Vec<String>) -> Option<Self> {
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.kind.clone().into();
        Some(Self { object: Object::from_value(object).ok()?, ready_addresses })
    }
}

/// A service's endpoints that share a port. `port` is `None` if the service has no ports.
struct PortGroup<'a> {
    port: Option<(&'a str, Protocol, u16)>,
    endpoints: Vec<&'a Endpoint>,
}

/// Builds the objects for all services with a selector. Other services have no endpoints.
fn items(kind: &Kind, services: &[ServiceEndpoints], state: &Snapshot) -> Vec<EndpointsItem> {
    let mut items = Vec::new();
    for service in services {
        let Some(stored) = state.find(&SERVICES, Some(&service.namespace), &service.name) else { continue };
        if stored.object.strings(&["spec", "selector"]).is_empty() {
            continue;
        }
        let mut labels = stored.object.labels();
        let groups = groups(service);
        let mut add = |name: &str, labels: &BTreeMap<&str, &str>, mut object: Value, ready_addresses: Vec<String>| {
            object["metadata"] = json!({
                "name": name, "namespace": service.namespace, "labels": labels,
                "creationTimestamp": stored.object.creation_timestamp(),
            });
            items.extend(EndpointsItem::new(kind, object, ready_addresses));
        };
        if kind == &ENDPOINTS {
            let subsets: Value = groups.iter().map(|group| subset(service, group)).collect();
            let ready_addresses = groups.iter().flat_map(|group| format_ready_addresses(service, group)).collect();
            add(&service.name, &labels, json!({"subsets": subsets}), ready_addresses);
            continue;
        }
        labels.insert(SERVICE_NAME, &service.name);
        for (index, group) in groups.iter().enumerate() {
            let endpoints: Value = group.endpoints.iter().map(|endpoint| slice_endpoint(service, endpoint)).collect();
            let slice = json!({"addressType": "IPv4", "ports": ports(group), "endpoints": endpoints});
            add(&format!("{}-{index}", service.name), &labels, slice, format_ready_addresses(service, group));
        }
    }
    items
}

fn groups(service: &ServiceEndpoints) -> Vec<PortGroup<'_>> {
    if service.ports.is_empty() {
        return vec![PortGroup { port: None, endpoints: service.pods.iter().collect() }];
    }
    let mut groups = Vec::new();
    for port in &service.ports {
        // A named port may have a different number in each pod.
        let mut numbers = BTreeMap::<u16, Vec<&Endpoint>>::new();
        for pod in &port.endpoints {
            numbers.entry(pod.port).or_default().push(&pod.endpoint);
        }
        let name = port.name.as_deref().unwrap_or_default();
        for (number, endpoints) in numbers {
            groups.push(PortGroup { port: Some((name, port.protocol, number)), endpoints });
        }
    }
    groups
}

const fn is_ready(service: &ServiceEndpoints, endpoint: &Endpoint) -> bool {
    endpoint.ready || service.publish_not_ready
}

fn ports(group: &PortGroup<'_>) -> Value {
    let port = group.port.iter().map(|(name, protocol, number)| {
        let protocol = if *protocol == Protocol::Udp { "UDP" } else { "TCP" };
        json!({"name": name, "protocol": protocol, "port": number})
    });
    port.collect()
}

fn pod(service: &ServiceEndpoints, endpoint: &Endpoint) -> Value {
    json!({"kind": "Pod", "namespace": service.namespace, "name": endpoint.pod})
}

fn subset(service: &ServiceEndpoints, group: &PortGroup<'_>) -> Value {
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

fn slice_endpoint(service: &ServiceEndpoints, endpoint: &Endpoint) -> Value {
    let conditions = json!({
        "ready": is_ready(service, endpoint), "serving": endpoint.ready, "terminating": endpoint.terminating,
    });
    json!({
        "addresses": [endpoint.address.to_string()], "conditions": conditions, "nodeName": endpoint.node,
        "targetRef": pod(service, endpoint),
    })
}

fn format_ready_addresses(service: &ServiceEndpoints, group: &PortGroup<'_>) -> Vec<String> {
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
            let key =
                Kind::from_type_meta("v1", object.kind()).unwrap().key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        snapshot
    }

    fn only(kind: &Kind) -> EndpointsItem {
        let state = snapshot();
        let mut items = items(kind, &derive(&state), &state);
        assert_eq!(items.len(), 1, "a service without a selector has no endpoints");
        items.remove(0)
    }

    #[test]
    fn endpoints_and_slices_distinguish_ready_pods() {
        let EndpointsItem { object, ready_addresses } = only(&ENDPOINTSLICES);
        assert_eq!(ready_addresses, ["10.214.1.5:8080"]);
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
