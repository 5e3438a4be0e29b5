//! Status controller for Services of type `LoadBalancer`.
//!
//! A Service has a floating address if the cluster has a pool. Otherwise it is exposed on its own
//! ports on every ready node, as in k3s. The nodes open the ports themselves, and this controller
//! only publishes the addresses.
//!
//! A port belongs to its first user. A pod that requests a Service's port is not scheduled, and a
//! pod that already has the port keeps it on its node.
//!
//! Invariant: a node's address is published only while the Service has all its ports on that node.

use std::{collections::BTreeSet, net::IpAddr};

use quorate_objects::{
    dual_stack::Family,
    kinds::PODS,
    meta::selector::Selector,
    object::Object,
    ports::Protocol,
    snapshot::{Flag, Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use quorate_routing::{
    address_conflict::{AddressConflict, ConflictCheck, reported_by},
    cluster_dns::selects_cluster_dns,
    endpoints::{
        PortHolder, floating_addresses, is_builtin_load_balancer, is_excluded_from_load_balancers,
        keeps_client_address, load_balancer_ports, pending_on_metallb, requested_api_port, service_port_conflict,
        shared_cluster_address,
    },
};
use serde_json::{Value, json};

use super::claims::Conflict;
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::update,
        host_port::{HostPort, host_ports},
    },
    state::ClusterState,
};

/// Reconciles `status.loadBalancer` of a Service.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    service: &Stored,
    decision: &mut Decision,
) {
    // MetalLB, or the controller of another `loadBalancerClass`, owns the status of its Services.
    if is_builtin_load_balancer(&service.object, state.objects) || !service.object.as_service().is_load_balancer() {
        let Exposure { addresses, conflict } = exposure(state.objects, service);
        publish(service, addresses, decision);
        if let Some(conflict) = conflict {
            conflict.report(state, context, service, decision);
        }
    } else if let Some(reason) = pending_on_metallb(&service.object, state.objects) {
        decision.explain(&service.key, reason);
    }
}

/// Proposes `status.loadBalancer.ingress` of a Service or an Ingress, if it differs.
pub(super) fn publish(stored: &Stored, addresses: Vec<Value>, decision: &mut Decision) {
    if stored.object.as_service().load_balancer_ingress() == addresses {
        return;
    }
    let mut changed = stored.object.clone();
    if addresses.is_empty() {
        changed.unset(&["status", "loadBalancer"]);
    } else {
        changed.set_load_balancer_ingress(addresses);
    }
    decision.propose(update(Txn::new(), stored, &changed));
}

/// Where a Service is reachable.
#[derive(Default)]
struct Exposure {
    /// The addresses to publish.
    addresses: Vec<Value>,
    /// The reason why some or all addresses are missing.
    conflict: Option<Conflict>,
}

fn exposure(objects: &Snapshot, service: &Stored) -> Exposure {
    let requested = load_balancer_ports(&service.object);
    if requested.is_empty() {
        return Exposure::default();
    }
    match floating_addresses(objects).get(&service.key) {
        Some(Ok(addresses)) => {
            let conflict = abandoned_address(objects, &service.object).or_else(|| unannounced(objects, addresses));
            let addresses = addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"})).collect();
            return Exposure { addresses, conflict: conflict.map(Conflict::address) };
        }
        Some(Err(error)) => return Exposure { addresses: Vec::new(), conflict: Some(Conflict::address(error)) },
        None => {}
    }
    if let Some(conflict) = service_port_conflict(objects, &service.object) {
        return Exposure { addresses: Vec::new(), conflict: Some(Conflict::port(conflict)) };
    }
    let mut pods = pod_host_ports(objects);
    pods.retain(|(port, pod)| requested.contains(port) && !selects(&service.object, pod));
    let pod_conflict = pods.first().map(|((_, port), pod)| {
        let node = pod.as_pod().node_name().unwrap_or_default();
        format!("port {port} on node {node} is used by pod {}", pod.namespaced_name())
    });
    let api_conflict = objects.nodes().find_map(|node| {
        let port = requested_api_port(&node.object, &requested)?;
        Some(format!("port {port} is the API port of node {}", node.key.name()))
    });
    let is_free = |node: &Object| {
        let has_pod = pods.iter().any(|(_, pod)| pod.as_pod().node_name() == Some(node.name()));
        !has_pod && requested_api_port(node, &requested).is_none()
    };
    let floating = shared_cluster_address(&service.object, objects).map(|address| json!({"ip": address}));
    Exposure {
        addresses: floating.into_iter().chain(addresses(objects, &service.object, is_free)).collect(),
        conflict: api_conflict.or(pod_conflict).map(Conflict::port),
    }
}

/// Returns the reason why a Service loses a floating address that it has published.
fn abandoned_address(objects: &Snapshot, service: &Object) -> Option<String> {
    let check = ConflictCheck::read(objects);
    let published = service.as_service().load_balancer_ingress().iter();
    let mut floating = published.filter(|entry| entry["ipMode"] == "VIP");
    let conflict = floating.find_map(|entry| check.conflict(entry["ip"].as_str()?.parse().ok()?))?;
    Some(format!("{conflict}, so the Service gives it up"))
}

/// Returns the reason why the nodes may not announce a Service's floating addresses.
fn unannounced(objects: &Snapshot, addresses: &[IpAddr]) -> Option<String> {
    let mut has_candidate = false;
    for node in objects.nodes().map(|node| &node.object) {
        if is_excluded_from_load_balancers(node) || node.is_true("PodNetworkRelayed") {
            continue;
        }
        has_candidate = true;
        // The Service keeps an address that only workers have found in use.
        if let Some((address, found)) = reported_by(node).into_iter().find(|(address, _)| addresses.contains(address)) {
            let conflict = AddressConflict::Reported { address, node: node.name().to_owned(), found };
            return Some(format!("{conflict}, and does not announce it"));
        }
    }
    let reason = "no node announces the floating address: all nodes relay or are excluded from load balancers";
    (!has_candidate).then(|| reason.to_owned())
}

/// Returns a message if a Service uses one of a pod's host ports on all nodes. A Service that
/// selects the pod is no conflict, unless the pod uses `hostNetwork` and would listen on the port
/// itself.
pub(crate) fn host_port_conflict(
    pod: &Object,
    requested_ports: &BTreeSet<HostPort>,
    objects: &Snapshot,
) -> Option<String> {
    let listens = pod.as_pod().spec().host_network();
    requested_ports.iter().filter_map(HostPort::external_port).find_map(|(protocol, port)| {
        let holder = PortHolder::of(objects, protocol, port)?;
        let service = holder.service()?;
        (listens || !selects(&service.object, pod)).then(|| holder.conflict(port).to_string())
    })
}

/// Returns whether a Service selects a pod.
fn selects(service: &Object, pod: &Object) -> bool {
    let selector = service.as_service().selector();
    let labelled = selector.iter().all(|(label, value)| pod.label(label) == Some(value));
    labelled && !selector.is_empty() && pod.namespace() == service.namespace()
}

/// Returns the host ports of all active, bound pods.
fn pod_host_ports(objects: &Snapshot) -> Vec<((Protocol, u16), &Object)> {
    let pods = objects.flagged(Flag::HostPortPod).map(|pod| &pod.object);
    let bound = pods.filter(|pod| pod.as_pod().is_active() && pod.as_pod().node_name().is_some());
    let ports =
        bound.flat_map(|pod| host_ports(pod).into_iter().filter_map(move |port| Some((port.external_port()?, pod))));
    ports.collect()
}

/// Returns the addresses of the nodes that accept traffic for a Service and have its ports free.
fn addresses(objects: &Snapshot, service: &Object, is_free: impl Fn(&Object) -> bool) -> Vec<Value> {
    let is_local = service.as_service().external_traffic_policy() == Some("Local");
    let endpoint_nodes: Option<BTreeSet<&str>> = (is_local || keeps_client_address(service)).then(|| {
        let selector = Selector::from_labels(service.as_service().selector());
        let pods = objects
            .select(&PODS, service.namespace().unwrap_or_default(), &selector)
            .into_iter()
            .map(|pod| &pod.object);
        pods.filter(|pod| pod.as_pod().is_active() && pod.as_pod().is_ready() && selects(service, pod))
            .filter_map(|pod| pod.as_pod().node_name())
            .collect()
    });
    // Every node is an endpoint of cluster DNS.
    let endpoint_nodes = endpoint_nodes.filter(|nodes| !nodes.is_empty() || !selects_cluster_dns(service));
    let has_pod = |node: &Object| endpoint_nodes.as_ref().is_none_or(|nodes| nodes.contains(node.name()));
    let accepts = |node: &Object| has_pod(node) || (!is_local && !bypasses_tunnel(node));
    node_addresses(objects, &Family::of_service(service), |node| is_free(node) && accepts(node))
}

/// Returns whether a node is in direct or relay mode, in which it cannot pass on a client's address.
fn bypasses_tunnel(node: &Object) -> bool {
    node.condition("PodNetworkRelayed").is_some_and(|condition| condition["reason"] != "Tunnel")
}

/// Returns the addresses of the ready nodes that accept external traffic and pass a filter: one for
/// each of `families`. A node that has none of those contributes its IPv6 address.
pub(super) fn node_addresses(objects: &Snapshot, families: &[Family], filter: impl Fn(&Object) -> bool) -> Vec<Value> {
    let nodes = objects.nodes().map(|node| &node.object).filter(|node| !is_excluded_from_load_balancers(node));
    let open = nodes.filter(|node| node.as_node().is_ready() && filter(node));
    let mut addresses = Vec::new();
    for node in open {
        let first = |family: &Family| {
            let mut own = node.as_node().status().internal_ips().filter_map(|text| text.parse().ok());
            own.find(|address| Family::of(*address) == *family)
        };
        let own: Vec<_> = families.iter().filter_map(first).collect();
        let fallback = first(&Family::Ipv6).filter(|_| own.is_empty());
        addresses.extend(own.into_iter().chain(fallback).map(|address| json!({"ip": address})));
    }
    addresses
}

#[cfg(test)]
mod tests;
