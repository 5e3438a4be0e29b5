//! The Services that publish cluster DNS (pure).
//!
//! Cluster DNS is not a pod, but a Service selects it as it selects CoreDNS: by the label
//! `k8s-app: kube-dns` in the namespace `kube-system`. Every node is then its own only endpoint.
//!
//! Invariant: a Service that selects a real pod keeps its endpoints.

use std::{net::SocketAddrV4, sync::Arc};

use quorate_objects::{kinds::SERVICES, object::Object, ports::Protocol, snapshot::Snapshot};
use serde_json::Value;

use crate::endpoints::{Endpoint, PodPort, ServiceEndpoints};

/// The namespace in which cluster DNS counts as a pod.
pub const DNS_NAMESPACE: &str = "kube-system";

/// Returns whether a Service leads to cluster DNS while it selects no pod.
#[must_use]
pub fn selects_cluster_dns(object: &Object) -> bool {
    if object.namespace() != Some(DNS_NAMESPACE) {
        return false;
    }
    let service = object.as_service();
    let has_selector = service.selector().into_iter().eq([("k8s-app", "kube-dns")]);
    let has_cluster_ip = !service.is_headless() && !service.is_external_name();
    has_selector && has_cluster_ip && service.ports().iter().any(targets_dns)
}

/// Returns whether a Service's port leads to a port of CoreDNS, by its number or its name.
fn targets_dns(port: &Value) -> bool {
    let target = port.get("targetPort").unwrap_or(&port["port"]);
    target == 53 || target == "dns" || target == "dns-tcp"
}

/// Returns the Services, with `listener` on `node` as the endpoint of those that select cluster DNS.
/// The others stay the same objects.
#[must_use]
pub fn with_cluster_dns(
    mut services: Arc<[Arc<ServiceEndpoints>]>,
    snapshot: &Snapshot,
    node: &str,
    listener: SocketAddrV4,
) -> Arc<[Arc<ServiceEndpoints>]> {
    let objects = snapshot.list_in(&SERVICES, DNS_NAMESPACE).map(|stored| &stored.object);
    for object in objects.filter(|object| selects_cluster_dns(object)) {
        let is_same = |service: &ServiceEndpoints| service.namespace == DNS_NAMESPACE && service.name == object.name();
        if let Some(index) = services.iter().position(|service| is_same(service) && service.pods.is_empty()) {
            add_endpoint(Arc::make_mut(&mut Arc::make_mut(&mut services)[index]), object, node, listener);
        }
    }
    services
}

fn add_endpoint(service: &mut ServiceEndpoints, object: &Object, node: &str, listener: SocketAddrV4) {
    let endpoint = Endpoint {
        pod: String::new(),
        address: *listener.ip(),
        ipv6: None,
        node: node.to_owned(),
        ready: true,
        terminating: false,
        serving: true,
        hostname: None,
    };
    for declared in object.as_service().ports().iter().filter(|port| targets_dns(port)) {
        // Only the single port of a Service may lack a name.
        let port = service.ports.iter_mut().find(|port| port.name.as_deref() == declared["name"].as_str());
        if let Some(port) = port.filter(|port| port.protocol != Protocol::Sctp) {
            port.endpoints.push(PodPort { endpoint: endpoint.clone(), port: listener.port() });
        }
    }
    service.pods.push(endpoint);
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::Kind;
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;
    use crate::endpoints::Endpoints;

    const LISTENER: &str = "10.213.0.10:40054";

    /// Returns the targets of each port of a Service, after `change` to one that publishes cluster DNS.
    fn targets(change: &Value, others: &[Value]) -> Vec<String> {
        let mut service = Object::from_value(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "lan-dns", "namespace": "kube-system"},
            "spec": {"clusterIP": "10.213.0.20", "selector": {"k8s-app": "kube-dns"}, "ports": [
                {"name": "udp", "protocol": "UDP", "port": 53},
                {"name": "tcp", "protocol": "TCP", "port": 5353, "targetPort": "dns-tcp"},
                {"name": "metrics", "protocol": "TCP", "port": 53, "targetPort": 9153},
            ]},
        }))
        .unwrap();
        service.merge(change);
        let mut snapshot = Snapshot::default();
        for object in others.iter().map(|value| Object::from_value(value.clone()).unwrap()).chain([service]) {
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        let services = Endpoints::default().apply_changes(&snapshot);
        let services = with_cluster_dns(services, &snapshot, "n1", LISTENER.parse().unwrap());
        let show = |end: &PodPort| format!("{}:{}", end.endpoint.address, end.port);
        services[0].ports.iter().map(|port| port.endpoints.iter().map(show).collect()).collect()
    }

    #[test]
    fn dns_ports_lead_to_the_nodes_own_listener() {
        assert_eq!(targets(&json!({}), &[]), [LISTENER, LISTENER, ""]);
    }

    #[test]
    fn other_services_do_not_publish_cluster_dns() {
        for change in [
            json!({"metadata": {"namespace": "shop"}}),
            json!({"spec": {"selector": {"tier": "edge"}}}),
            json!({"spec": {"clusterIP": "None"}}),
        ] {
            assert_eq!(targets(&change, &[]), ["", "", ""], "{change}");
        }
    }

    #[test]
    fn real_pod_with_the_label_keeps_the_service() {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "coredns", "namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}},
            "spec": {"nodeName": "n2"}, "status": {"phase": "Running", "podIP": "10.214.2.5"},
        });
        assert_eq!(targets(&json!({}), &[pod]), ["10.214.2.5:53", "", "10.214.2.5:9153"]);
    }
}
