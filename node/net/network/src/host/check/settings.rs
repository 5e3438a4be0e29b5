//! The checks of kernel settings and modules (pure).

use std::collections::BTreeSet;

use quorate_objects::dual_stack::Family;

use super::{Check, Repair, Requirement, Violation, routes};
use crate::{
    kernel::sysctl,
    link_role::LinkRole,
    topology::{LOOPBACK, TUN_DEVICE},
};

/// A setting that exists only while the module `br_netfilter` is loaded.
pub(crate) const BRIDGE_NETFILTER: &str = "bridge/bridge-nf-call-iptables";
pub(in crate::host) const IPV6_FORWARDING: &str = "ipv6/conf/all/forwarding";
pub(in crate::host) const IPV4_FORWARDING: &str = "ipv4/ip_forward";

/// Returns the setting that turns on forwarding for the whole machine.
pub(in crate::host) const fn forwarding_setting(family: Family) -> &'static str {
    match family {
        Family::Ipv4 => IPV4_FORWARDING,
        Family::Ipv6 => IPV6_FORWARDING,
    }
}

/// A value of a setting that must be replaced.
struct Replacement {
    requirement: Requirement,
    setting: String,
    wrong: &'static str,
    right: &'static str,
}

impl Replacement {
    fn enable(requirement: Requirement, setting: String) -> Self {
        Self { requirement, setting, wrong: "0", right: "1" }
    }
}

pub(super) fn check(host: &Check<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut replacements = ipv4_forwarding(host);
    if !host.is_relaying() {
        if (host.read_setting)(BRIDGE_NETFILTER).is_none() {
            let message = "the module br_netfilter is not loaded".to_owned();
            found.push(Violation::with_repair(Requirement::BridgeNetfilter, message, Repair::LoadBridgeNetfilter));
        }
        replacements.extend(route_localnet(host));
    }
    if let Some(bridge) = host.bridge_link() {
        // A pod with `NET_RAW` could otherwise advertise itself as the machine's IPv6 router.
        let setting = format!("ipv6/conf/{}/accept_ra", bridge.name);
        for wrong in ["1", "2"] {
            let setting = setting.clone();
            replacements.push(Replacement { requirement: Requirement::Bridge, setting, wrong, right: "0" });
        }
    }
    if host.has_ipv6() {
        replacements.extend(ipv6_forwarding(host));
    } else if host.config.network.dual_stack.is_enabled() {
        // Enabling it again would give every new interface of the machine an address.
        let message = format!("the cluster is dual-stack, but {} is not 0", sysctl::dotted_name(sysctl::IPV6_DISABLED));
        found.push(Violation::without_repair(Requirement::Ipv6Forwarding, message));
    }
    for Replacement { requirement, setting, wrong, right } in replacements {
        if (host.read_setting)(&setting).as_deref() == Some(wrong) {
            let message = format!("{} is {wrong}", sysctl::dotted_name(&setting));
            found.push(Violation::with_repair(requirement, message, Repair::Set { setting, value: right }));
        }
    }
    found
}

/// Returns the names of the node's own devices.
fn own_devices<'a>(host: &'a Check<'_>) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::from([TUN_DEVICE]);
    names.extend(host.bridge_link().map(|bridge| bridge.name.as_str()));
    names
}

fn ipv4_forwarding(host: &Check<'_>) -> Vec<Replacement> {
    // Changing this setting overwrites that of every interface.
    if (host.read_setting)(IPV4_FORWARDING).as_deref() == Some("0") {
        return vec![Replacement::enable(Requirement::Ipv4Forwarding, IPV4_FORWARDING.to_owned())];
    }
    // An operator may have good reasons to keep any other interface from forwarding.
    let mut names = own_devices(host);
    names.extend(host.uplinks().into_iter().map(|index| host.state.link_name(index)));
    let enable = |name: &str| Replacement::enable(Requirement::Ipv4Forwarding, format!("ipv4/conf/{name}/forwarding"));
    names.into_iter().map(enable).collect()
}

/// Lets connections to a node port on `127.0.0.1` leave by each interface that leads to pods. The ruleset
/// drops packets that arrive there for a loopback address.
fn route_localnet(host: &Check<'_>) -> Vec<Replacement> {
    let mut names = own_devices(host);
    names.extend(routes::direct_routes(host).into_values().map(|hop| host.state.link_name(hop.interface)));
    let enable =
        |name: &str| Replacement::enable(Requirement::RouteLocalnet, format!("ipv4/conf/{name}/route_localnet"));
    names.into_iter().map(enable).collect()
}

fn ipv6_forwarding(host: &Check<'_>) -> Vec<Replacement> {
    let requirement = Requirement::Ipv6Forwarding;
    let mut replacements = Vec::new();
    // Docker disables IPv6 on the bridge of an IPv4 network.
    for name in own_devices(host) {
        let setting = format!("ipv6/conf/{name}/disable_ipv6");
        replacements.push(Replacement { requirement, setting, wrong: "1", right: "0" });
    }
    // A kernel that forwards ignores router advertisements and loses its default route, so the uplinks that
    // accept them are first set to keep doing so.
    let addresses = host.topology.map(|topology| topology.addresses.as_slice()).unwrap_or_default();
    let is_enabled_by_node = host.forwarding.is_some_and(|state| state.enabled_by_node.contains(&Family::Ipv6))
        || (host.read_setting)(IPV6_FORWARDING).as_deref() == Some("0");
    for link in host.state.links.iter().filter(|link| link.index != LOOPBACK) {
        // A link has no address while its router boots. On a machine that forwards anyway, it would never get one.
        let may_await_router = link.controller.is_none() && LinkRole::of(&link.name) == LinkRole::Uplink;
        if (may_await_router && is_enabled_by_node) || addresses.iter().any(|address| link.has_address(*address)) {
            let setting = format!("ipv6/conf/{}/accept_ra", link.name);
            replacements.push(Replacement { requirement, setting, wrong: "1", right: "2" });
        }
    }
    replacements.push(Replacement::enable(requirement, IPV6_FORWARDING.to_owned()));
    replacements
}
