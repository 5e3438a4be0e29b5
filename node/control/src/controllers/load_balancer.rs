//! Says in the status of services of type `LoadBalancer` where they are reached from outside: on their own ports of every node that is
//! ready, as with k3s. The nodes open these by themselves; here it is only told.
//!
//! A port belongs to who had it first: pods that want one that a service has are not bound, and a pod that has it keeps it on its node.
//!
//! Invariant: addresses are told only while the service has all of its ports there.

use std::collections::BTreeSet;

use quorate_objects::{
    endpoints::{Protocol, asked_of_nodes, ports_of_nodes},
    kinds::{NODES, PODS, SERVICES},
    object::Object,
    snapshot,
};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::update,
        pod::{is_active, is_ready, node_name},
    },
    scheduler::{HostPort, host_ports},
};

/// The label of nodes, whatever its value, that are not for connections from outside.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Keeps the status of all services.
pub(crate) fn tell_addresses(snapshot: &Snapshot<'_>, _: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let owners = ports_of_nodes(snapshot.objects);
    let held = if owners.is_empty() { Vec::new() } else { held_by_pods(snapshot.objects) };
    for service in snapshot.objects.list(&SERVICES) {
        let asked = asked_of_nodes(&service.object);
        let mut had = asked.iter().filter_map(|port| Some((port.1, owners.get(port)?)));
        let taken = had.find(|(_, owner)| owner.key != service.key);
        let mut reached = Vec::new();
        if let Some((port, owner)) = taken {
            decision.explain(&service.key, of_service(port, &owner.object));
        } else if !asked.is_empty() {
            let in_the_way = |pod: &Object| !selects(&service.object, pod);
            let held: Vec<_> = held.iter().filter(|(port, pod)| asked.contains(port) && in_the_way(pod)).collect();
            if let Some(((_, port), pod)) = held.first() {
                let node = node_name(pod).unwrap_or_default();
                decision.explain(&service.key, format!("port {port} of node {node} is pod {}'s", place(pod)));
            }
            let is_free = |node: &Object| held.iter().all(|(_, pod)| node_name(pod) != Some(node.name()));
            reached = addresses(snapshot.objects, &service.object, is_free);
        }
        let told = service.object.items(&["status", "loadBalancer", "ingress"]);
        if told == reached {
            continue;
        }
        let mut changed = service.object.clone();
        if reached.is_empty() {
            changed.unset(&["status", "loadBalancer"]);
        } else {
            changed.set(&["status", "loadBalancer", "ingress"], reached);
        }
        decision.propose(update(Txn::new(), service, &changed));
    }
    decision
}

/// Why no node has a port that a pod wants: a service has it on all of them. One that leads to the pod is not in its way, unless the pod
/// would listen there itself.
pub(crate) fn hindrance(pod: &Object, wanted: &BTreeSet<HostPort>, objects: &snapshot::Snapshot) -> Option<String> {
    let owners = ports_of_nodes(objects);
    let listens = pod.at(&["spec", "hostNetwork"]) == Some(&Value::Bool(true));
    wanted.iter().filter_map(HostPort::outside).find_map(|port| {
        let owner = &owners.get(&port)?.object;
        (listens || !selects(owner, pod)).then(|| of_service(port.1, owner))
    })
}

fn of_service(port: u16, owner: &Object) -> String {
    format!("port {port} of the nodes is service {}'s", place(owner))
}

fn place(object: &Object) -> String {
    format!("{}/{}", object.namespace().unwrap_or_default(), object.name())
}

/// Whether a service leads to a pod.
fn selects(service: &Object, pod: &Object) -> bool {
    let selector = service.strings(&["spec", "selector"]);
    let labelled = selector.iter().all(|(label, value)| pod.label(label) == Some(value));
    labelled && !selector.is_empty() && pod.namespace() == service.namespace()
}

/// The ports of nodes that pods have.
fn held_by_pods(objects: &snapshot::Snapshot) -> Vec<((Protocol, u16), &Object)> {
    let pods = objects.list(&PODS).map(|pod| &pod.object);
    let bound = pods.filter(|pod| is_active(pod) && node_name(pod).is_some());
    let ports = bound.flat_map(|pod| host_ports(pod).into_iter().filter_map(move |port| Some((port.outside()?, pod))));
    ports.collect()
}

/// An address of every node that takes connections for a service, of those on which its ports are free.
fn addresses(objects: &snapshot::Snapshot, service: &Object, is_free: impl Fn(&Object) -> bool) -> Vec<Value> {
    let stays = service.text(&["spec", "externalTrafficPolicy"]) == Some("Local");
    let behind: Option<BTreeSet<&str>> = stays.then(|| {
        let pods = objects.list_in(&PODS, service.namespace().unwrap_or_default()).map(|pod| &pod.object);
        pods.filter(|pod| is_active(pod) && is_ready(pod) && selects(service, pod)).filter_map(node_name).collect()
    });
    let has_pod = |node: &Object| behind.as_ref().is_none_or(|nodes| nodes.contains(node.name()));
    let nodes = objects.list(&NODES).map(|node| &node.object).filter(|node| node.label(EXCLUDED).is_none());
    let open = nodes.filter(|node| node.is_true("Ready") && is_free(node) && has_pod(node));
    let first = |node: &Object| {
        let mut internal = node.items(&["status", "addresses"]).iter().filter(|entry| entry["type"] == "InternalIP");
        internal.find_map(|entry| entry["address"].as_str().filter(|address| !address.contains(':')).map(str::to_owned))
    };
    open.filter_map(|node| Some(json!({"ip": first(node)?}))).collect()
}

#[cfg(test)]
mod tests;
