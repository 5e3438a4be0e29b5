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

use std::collections::BTreeSet;

use quorate_objects::{
    dual_stack::Family,
    endpoints::{
        Protocol, floating_addresses, is_builtin_load_balancer, is_excluded_from_load_balancers,
        load_balancer_port_owners, load_balancer_ports,
    },
    kinds::{NODES, PODS},
    meta::selector::Selector,
    object::Object,
    snapshot::{Flag, Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::update,
        host_port::{HostPort, host_ports},
    },
    state::ClusterState,
};

/// Reconciles `status.loadBalancer` of a Service.
pub(crate) fn reconcile(state: &ClusterState<'_>, _: &ReconcileContext<'_>, service: &Stored, decision: &mut Decision) {
    // The controller of another `loadBalancerClass` owns the status of its Services.
    if is_builtin_load_balancer(&service.object) || service.object.text(&["spec", "type"]) != Some("LoadBalancer") {
        let addresses = ingress(state.objects, service, decision);
        publish(service, addresses, decision);
    }
}

/// Proposes `status.loadBalancer.ingress` of a Service or an Ingress, if it differs.
pub(super) fn publish(stored: &Stored, addresses: Vec<Value>, decision: &mut Decision) {
    if stored.object.items(&["status", "loadBalancer", "ingress"]) == addresses {
        return;
    }
    let mut changed = stored.object.clone();
    if addresses.is_empty() {
        changed.unset(&["status", "loadBalancer"]);
    } else {
        changed.set(&["status", "loadBalancer", "ingress"], addresses);
    }
    decision.propose(update(Txn::new(), stored, &changed));
}

/// Returns the addresses to publish for a Service, and explains any conflict over its ports.
fn ingress(objects: &Snapshot, service: &Stored, decision: &mut Decision) -> Vec<Value> {
    let requested = load_balancer_ports(&service.object);
    if requested.is_empty() {
        return Vec::new();
    }
    match floating_addresses(objects).get(&service.key) {
        Some(Ok(addresses)) => {
            return addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"})).collect();
        }
        Some(Err(error)) => {
            decision.explain(&service.key, error.to_string());
            return Vec::new();
        }
        None => {}
    }
    let owners = load_balancer_port_owners(objects);
    let mut owned = requested.iter().filter_map(|port| Some((port.1, owners.get(port)?)));
    if let Some((port, owner)) = owned.find(|(_, owner)| owner.key != service.key) {
        decision.explain(&service.key, conflict_message(port, &owner.object));
        return Vec::new();
    }
    let mut conflicts = pod_host_ports(objects);
    conflicts.retain(|(port, pod)| requested.contains(port) && !selects(&service.object, pod));
    if let Some(((_, port), pod)) = conflicts.first() {
        let node = pod.as_pod().node_name().unwrap_or_default();
        decision.explain(&service.key, format!("port {port} on node {node} is used by pod {}", namespaced_name(pod)));
    }
    let is_free = |node: &Object| conflicts.iter().all(|(_, pod)| pod.as_pod().node_name() != Some(node.name()));
    addresses(objects, &service.object, is_free)
}

/// Returns a message if a Service uses one of a pod's host ports on all nodes. A Service that
/// selects the pod is no conflict, unless the pod uses `hostNetwork` and would listen on the port
/// itself.
pub(crate) fn host_port_conflict(
    pod: &Object,
    requested_ports: &BTreeSet<HostPort>,
    objects: &Snapshot,
) -> Option<String> {
    let owners = load_balancer_port_owners(objects);
    let listens = pod.as_pod().spec().host_network();
    requested_ports.iter().filter_map(HostPort::external_port).find_map(|port| {
        let owner = &owners.get(&port)?.object;
        (listens || !selects(owner, pod)).then(|| conflict_message(port.1, owner))
    })
}

pub(super) fn conflict_message(port: u16, owner: &Object) -> String {
    format!("port {port} is used on all nodes by service {}", namespaced_name(owner))
}

fn namespaced_name(object: &Object) -> String {
    format!("{}/{}", object.namespace().unwrap_or_default(), object.name())
}

/// Returns whether a Service selects a pod.
fn selects(service: &Object, pod: &Object) -> bool {
    let selector = service.strings(&["spec", "selector"]);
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
    let is_local = service.text(&["spec", "externalTrafficPolicy"]) == Some("Local");
    let endpoint_nodes: Option<BTreeSet<&str>> = is_local.then(|| {
        let selector = Selector::from_labels(service.strings(&["spec", "selector"]));
        let pods = objects
            .select(&PODS, service.namespace().unwrap_or_default(), &selector)
            .into_iter()
            .map(|pod| &pod.object);
        pods.filter(|pod| pod.as_pod().is_active() && pod.as_pod().is_ready() && selects(service, pod))
            .filter_map(|pod| pod.as_pod().node_name())
            .collect()
    });
    let has_pod = |node: &Object| endpoint_nodes.as_ref().is_none_or(|nodes| nodes.contains(node.name()));
    node_addresses(objects, &Family::of_service(service), |node| is_free(node) && has_pod(node))
}

/// Returns the addresses of the ready nodes that accept external traffic and pass a filter: one for
/// each of `families`. A node that has none of those contributes its IPv6 address.
pub(super) fn node_addresses(objects: &Snapshot, families: &[Family], filter: impl Fn(&Object) -> bool) -> Vec<Value> {
    let nodes = objects.list(&NODES).map(|node| &node.object).filter(|node| !is_excluded_from_load_balancers(node));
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
