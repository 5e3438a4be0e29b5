//! The checks of the routes to pods and Services, and of other routes into their ranges (pure).

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::IpNet;
use quorate_objects::dual_stack::Family;

use super::{Check, Repair, Requirement, Violation};
use crate::{
    kernel::netlink::{LOCAL_TABLE, Link, MAIN_TABLE, NextHop, Route},
    pod_network::PodNetwork,
    topology::{LOOPBACK, Mode, TUN_DEVICE, gateway},
};

/// The next hop of a range that is local.
const LOCAL: NextHop = NextHop { interface: LOOPBACK, gateway: None };

/// Returns the pod and service ranges in each family.
pub(in crate::host) fn cluster_ranges(network: &PodNetwork) -> Vec<IpNet> {
    let services = Family::ALL.map(|family| network.in_family(family, network.services));
    network.pod_ranges().chain(services.into_iter().flatten()).collect()
}

/// Returns the address of a local pod and one from the end of the pod range. The kernel's routes for them
/// reveal a policy rule that takes precedence over the table `main`.
pub(in crate::host) fn sample_addresses(network: &PodNetwork) -> [IpAddr; 2] {
    [network.node_range, network.range].map(|range| Ipv4Addr::from_bits(range.broadcast().to_bits() - 1).into())
}

/// Returns an address whose lookup tells whether a route within the cluster's ranges takes effect. `None` if the
/// route needs no lookup: a narrower one in the tables `main` and `local` always shows a network that is in use.
pub(in crate::host) fn contested_address(route: &Route, network: &PodNetwork) -> Option<IpAddr> {
    if route.is_marked || route.table == LOCAL_TABLE || route.network.prefix_len() == 0 {
        return None;
    }
    let can_be_overruled = route.table != MAIN_TABLE || cluster_ranges(network).contains(&route.network);
    route.network.hosts().next_back().filter(|_| can_be_overruled)
}

pub(super) fn check(host: &Check<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    let services = IpNet::V4(host.config.network.services.trunc());
    if !has_route(host, LOCAL_TABLE, services, LOCAL) {
        let message = format!("the local route for {services} is missing");
        found.push(Violation::with_repair(Requirement::ServiceRoute, message, Repair::AddServiceRoute));
    }
    let wanted = wanted_routes(host);
    // Only the daemon knows which of the routes to other nodes are obsolete.
    for route in host.state.routes.iter().filter(|route| route.is_marked && host.topology.is_some()) {
        if wanted.get(&route.network).copied() != route.hop {
            let repair = Repair::RemoveRoute { network: route.network, hop: route.hop };
            let message = format!("the route to {} is obsolete", route.network);
            found.push(Violation::with_repair(Requirement::PodRoutes, message, repair));
        }
    }
    for (network, hop) in wanted {
        if !has_route(host, MAIN_TABLE, network, hop) {
            let requirement = if hop.gateway.is_some() {
                Requirement::DirectRoutes
            } else if network.addr().is_ipv6() {
                Requirement::Ipv6Forwarding
            } else {
                Requirement::PodRoutes
            };
            let message = format!("the route to {network} is missing");
            found.push(Violation::with_repair(requirement, message, Repair::AddRoute { network, hop }));
        }
    }
    found.extend(check_exclusive(host));
    found.extend(check_egress(host));
    found
}

/// Finds a machine whose only way to the outside is one that its pods cannot use.
fn check_egress(host: &Check<'_>) -> Option<Violation> {
    let has_default_route = |family| {
        let mut defaults = host.state.routes.iter().filter(|route| route.network.prefix_len() == 0);
        defaults.any(|route| Family::of(route.network.addr()) == family && route.hop.is_some())
    };
    let is_ipv6_only = host.config.address?.is_ipv6() && !has_default_route(Family::Ipv4);
    if !is_ipv6_only || !has_default_route(Family::Ipv6) || host.config.network.dual_stack.is_enabled() {
        return None;
    }
    let message = "the machine has only IPv6 and its pods have only IPv4, so they cannot reach the outside";
    Some(Violation::without_repair(Requirement::Egress, message.to_owned()))
}

fn has_route(host: &Check<'_>, table: u32, network: IpNet, hop: NextHop) -> bool {
    host.state.routes.iter().any(|route| route.table == table && route.network == network && route.hop == Some(hop))
}

/// Returns the routes of the table `main` that the links can have in their current state.
fn wanted_routes(host: &Check<'_>) -> BTreeMap<IpNet, NextHop> {
    let network = &host.config.network;
    let tunnel = host.state.link_named(TUN_DEVICE).filter(|_| !host.is_relaying());
    let mut wanted = BTreeMap::new();
    for family in Family::ALL {
        let source = network.dual_stack.in_family(family, gateway(network.node_range));
        let Some(source) = source.filter(|source| host.can_use(*source)) else { continue };
        let through = |link: Option<&Link>| {
            let link = link.filter(|link| link.is_up && link.has_address(source))?;
            Some(NextHop { interface: link.index, gateway: None })
        };
        wanted.extend(network.in_family(family, network.range).zip(through(tunnel)));
        wanted.extend(network.in_family(family, network.node_range).zip(through(host.bridge_link())));
        if family == Family::Ipv6 {
            wanted.extend(network.in_family(family, network.services).zip(Some(LOCAL)));
        }
    }
    wanted.extend(direct_routes(host));
    wanted
}

/// Returns the routes to the pods of `direct` nodes in a subnet of this machine.
pub(super) fn direct_routes(host: &Check<'_>) -> BTreeMap<IpNet, NextHop> {
    let mut routes = BTreeMap::new();
    let Some(topology) = host.topology.filter(|_| !host.is_relaying()) else { return routes };
    let direct = || topology.nodes.iter().filter(|node| node.mode == Mode::Direct);
    let Some(own) = direct().find(|node| node.id == topology.node) else { return routes };
    let reaches = |link: &Link, address: &IpAddr| link.is_up && link.addresses.iter().any(|lan| lan.contains(address));
    // A peer routes back directly only in a family in which this node has an address too.
    for family in own.addresses.iter().filter(|address| host.can_use(**address)).map(|address| Family::of(*address)) {
        for peer in direct().filter(|node| node.id != topology.node) {
            if let Some(address) = peer.addresses.iter().find(|address| Family::of(**address) == family)
                && let Some(lan) = host.state.links.iter().find(|link| link.index != LOOPBACK && reaches(link, address))
                && let Some(range) = host.config.network.in_family(family, peer.pod_range)
            {
                routes.insert(range, NextHop { interface: lan.index, gateway: Some(*address) });
            }
        }
    }
    routes
}

/// Finds other programs' routes that take addresses of the cluster. A broader route in the table `main`,
/// such as a VPN's, takes none.
fn check_exclusive(host: &Check<'_>) -> Vec<Violation> {
    let network = &host.config.network;
    let ranges = cluster_ranges(network);
    let is_own = |route: &Route| {
        let Some(hop) = route.hop else { return false };
        let name = host.state.link_name(hop.interface);
        // The service range and a relaying node's fallback route lead to the loopback interface.
        let is_local_range = hop == LOCAL && ranges.contains(&route.network);
        route.is_marked || is_local_range || name == TUN_DEVICE || name == network.bridge
    };
    let target = |interface: Option<u32>| interface.map_or("no interface", |index| host.state.link_name(index));
    let is_overruled = |route: &Route| {
        let selected = contested_address(route, network).and_then(|address| *host.state.lookups.get(&address)?);
        selected.is_some_and(|index| index == LOOPBACK || [TUN_DEVICE, &network.bridge].contains(&target(selected)))
    };
    let mut messages = Vec::new();
    for route in host.state.routes.iter().filter(|route| !is_own(route) && !is_overruled(route)) {
        if let Some(range) = ranges.iter().find(|range| range.contains(&route.network)) {
            let interface = target(route.hop.map(|hop| hop.interface));
            messages.push(format!("the route to {} through {interface} overlaps the range {range}", route.network));
        }
    }
    let samples = sample_addresses(network);
    for (address, selected) in host.state.lookups.iter().filter(|(address, _)| samples.contains(address)) {
        let covers = |route: &&Route| route.table == MAIN_TABLE && route.network.contains(address);
        let own_routes = host.state.routes.iter().filter(covers).filter(|route| is_own(route));
        let expected = own_routes.max_by_key(|route| route.network.prefix_len()).and_then(|route| route.hop);
        // An overlapping route has been reported already, and is the likely cause.
        if messages.is_empty() && expected.is_some_and(|hop| Some(hop.interface) != *selected) {
            messages.push(format!("a routing rule sends the pod range {} to {}", network.range, target(*selected)));
        }
    }
    messages.into_iter().map(|message| Violation::without_repair(Requirement::ExclusiveRanges, message)).collect()
}
