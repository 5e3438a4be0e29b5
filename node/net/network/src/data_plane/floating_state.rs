//! Derives the floating addresses, and this node's ability to serve each, from the cluster's state (pure).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use quorate_proto::ids::NodeId;
use quorate_routing::endpoints::ServiceEndpoints;

use super::Desired;
use crate::{
    floating::{Assignment, Fitness, FloatingState},
    service_table::ListenAddr,
    topology::{Mode, NodeInfo},
};

/// Returns the state for the node `own`. `relayed` has the ports that are left to the proxy.
pub(super) fn derive(desired: &Desired, own: NodeId, relayed: &BTreeSet<ListenAddr>) -> FloatingState {
    let with_tunnel = || desired.nodes.iter().filter(|node| node.mode != Mode::Relay);
    let own = with_tunnel().find(|node| node.id == own && node.announces);

    let mut addresses = BTreeMap::new();
    for (address, services) in services_by_address(desired) {
        let of_services: Vec<_> = services.iter().map(|service| fitness(service, own?)).collect();
        let serves_any = of_services.iter().any(Option::is_some);
        let worst = of_services.into_iter().map(|fitness| fitness.unwrap_or(Fitness::Partial)).min();
        let assignment = Assignment {
            fitness: worst.filter(|_| serves_any),
            is_forwarded: relayed.iter().all(|listen| listen.address.ip() != address),
            is_served_by_ingress: false,
        };
        addresses.insert(address, assignment);
    }
    if let Some(address) = desired.cluster_address {
        // Any node passes API clients through, which is enough while there is no Ingress.
        let api_only = desired.ingress_ports.is_empty().then_some(Fitness::Partial);
        // A node that lacks a port stays a candidate, because all nodes may lack it.
        let with_controller = if desired.blocked_ingress_ports.is_empty() { Fitness::Ready } else { Fitness::Partial };
        let assignment = Assignment {
            fitness: own.and_then(|node| if node.serves_ingress { Some(with_controller) } else { api_only }),
            is_forwarded: false,
            is_served_by_ingress: own.is_some_and(|node| node.serves_ingress)
                && desired.ingress_ports.iter().any(|port| !desired.blocked_ingress_ports.contains(port)),
        };
        addresses.insert(address, assignment);
    }
    let nodes = if addresses.is_empty() { Vec::new() } else { with_tunnel().cloned().collect() };
    FloatingState { addresses, ranges: desired.floating_ranges.clone(), nodes }
}

fn services_by_address(desired: &Desired) -> BTreeMap<IpAddr, Vec<&ServiceEndpoints>> {
    let mut by_address: BTreeMap<IpAddr, Vec<&ServiceEndpoints>> = BTreeMap::new();
    for service in desired.services.iter() {
        for address in &service.load_balancer.floating_addresses {
            by_address.entry(*address).or_default().push(service);
        }
    }
    by_address
}

fn fitness(service: &ServiceEndpoints, node: &NodeInfo) -> Option<Fitness> {
    if !node.mode.is_external_local(service.routing) {
        return Some(Fitness::Ready);
    }
    let local = service.pods.iter().filter(|pod| pod.node == node.name);
    let of_pods = local.filter_map(|pod| match pod.ready {
        true => Some(Fitness::Ready),
        false => (pod.terminating || service.publish_not_ready).then_some(Fitness::Draining),
    });
    of_pods.max()
}
