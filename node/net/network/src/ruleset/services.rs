//! The maps and chains that translate Service addresses to endpoints (pure).
//!
//! The map `services` sends a connection to the chain `pick_N`, where N is the number of its
//! endpoints. That chain stores a random index in the conntrack mark, and looks up the endpoint
//! with that index in the map `endpoints`. A change of endpoints therefore changes only map
//! elements. Only a port with session affinity, source ranges or a local external policy has chains of its own.
//!
//! A cluster IP that forwards its unlisted ports has the same structure with the address as the key: the
//! map `all_ports`, the chains `pick_address_N` and the map `address_endpoints`.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use imbl::ordmap::DiffItem;
use ipnet::IpNet;
use quorate_objects::{dual_stack::Family, ports::Protocol};

use super::{
    Frontends, SERVICE_MARK,
    script::{Ruleset, in_name, keyword},
};
use crate::service_table::{Affinity, ListenAddr};

/// The mark of a port's first internal endpoint. The marks below it are those of its other endpoints.
const INTERNAL_MARK: u32 = SERVICE_MARK + 0x80_0000;

/// The declaration of a set of [`key`]s.
pub(super) const PORT_SET: &str = "type ADDRESS . inet_proto . inet_service";

/// Returns the expression that matches a [`key`].
pub(super) fn port_key(family: Family) -> String {
    format!("{} daddr . meta l4proto . th dport", keyword(family))
}

pub(super) fn key(listen: &ListenAddr) -> String {
    format!("{} . {} . {}", listen.address.ip(), protocol(listen), listen.address.port())
}

const fn protocol(listen: &ListenAddr) -> &'static str {
    match listen.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        // Only a protocol number: no rule may need the kernel's SCTP support, or all Services would fail.
        Protocol::Sctp => "sctp",
    }
}

/// Adds the frontends that have endpoints. Connections to the others arrive at the host, which
/// refuses them.
pub(super) fn add(ruleset: &mut Ruleset, frontends: &Frontends, own_pods: IpNet) {
    ruleset.add_map("services", "type ADDRESS . inet_proto . inet_service : verdict", Vec::new());
    ruleset.add_map(
        "endpoints",
        "type ADDRESS . inet_proto . inet_service . mark : ADDRESS . inet_service",
        Vec::new(),
    );
    ruleset.add_map("all_ports", "type ADDRESS : verdict", Vec::new());
    ruleset.add_map("address_endpoints", "type ADDRESS . mark : ADDRESS", Vec::new());
    let family = ruleset.family;
    let ip = keyword(family);
    let mut counts = BTreeSet::new();
    let mut address_counts = BTreeSet::new();
    ruleset.frontends = frontends.clone();
    let frontends = frontends.iter().filter(|(listen, _)| listen.family() == family);
    for (listen, frontend) in frontends {
        if frontend.endpoints.is_empty() && frontend.internal_endpoints.is_empty() {
            continue;
        }
        if frontend.is_plain() {
            // Its map entries are formatted only when it changes, in `with_changed_ports`.
            let used = if listen.is_all_ports() { &mut address_counts } else { &mut counts };
            used.insert(frontend.endpoints.len());
            continue;
        }
        let name = |prefix| {
            format!("{prefix}_{}_{}_{}", in_name(listen.address.ip()), protocol(listen), listen.address.port())
        };
        let mut rules = Vec::new();
        if !frontend.internal_endpoints.is_empty() {
            let endpoints = &frontend.internal_endpoints;
            let internal = match frontend.affinity {
                Some(affinity) => add_affinity_chains(ruleset, name("own_affinity"), listen, endpoints, affinity),
                None => add_endpoints(ruleset, listen, endpoints, INTERNAL_MARK),
            };
            rules.push(format!("fib saddr type local goto {internal}"));
            rules.push(format!("{ip} saddr {own_pods} goto {internal}"));
        }
        let external = match frontend.affinity {
            _ if frontend.endpoints.is_empty() => None,
            Some(affinity) => {
                Some(add_affinity_chains(ruleset, name("affinity"), listen, &frontend.endpoints, affinity))
            }
            None => Some(add_endpoints(ruleset, listen, &frontend.endpoints, SERVICE_MARK)),
        };
        let mut chain = match external {
            Some(external) if rules.is_empty() => external,
            _ => {
                rules.extend(external.map(|external| format!("goto {external}")));
                ruleset.add_chain(name("clients"), || rules)
            }
        };
        if let Some(ranges) = &frontend.source_ranges {
            let allow = |range: &IpNet| format!("{ip} saddr {} goto {chain}", range.trunc());
            let ranges = ranges.iter().filter(|range| Family::of(range.addr()) == family);
            let rules = ranges.map(allow).chain(["drop".to_owned()]).collect();
            chain = ruleset.add_chain(name("sources"), || rules);
        }
        ruleset.add_entry("services", key(listen), format!("goto {chain}"));
    }
    for count in counts {
        add_pick_chain(ruleset, count, SERVICE_MARK);
    }
    for count in address_counts {
        add_address_pick_chain(ruleset, count);
    }
}

/// Returns a copy of `ruleset` whose maps also have the plain ports that differ in `other`.
pub(super) fn with_changed_ports(ruleset: &Ruleset, other: Option<&Ruleset>) -> Ruleset {
    let mut copy = ruleset.clone();
    let no_frontends = Frontends::new();
    let other = other.map_or(&no_frontends, |other| &other.frontends);
    for change in other.diff(&ruleset.frontends) {
        if let DiffItem::Add(listen, frontend) | DiffItem::Update { new: (listen, frontend), .. } = change
            && frontend.is_plain()
            && listen.family() == ruleset.family
        {
            if listen.is_all_ports() {
                add_all_ports(&mut copy, listen.address.ip(), &frontend.endpoints);
            } else {
                let chain = add_endpoints(&mut copy, listen, &frontend.endpoints, SERVICE_MARK);
                copy.add_entry("services", key(listen), format!("goto {chain}"));
            }
        }
    }
    copy
}

/// Adds a port's entries to the map `endpoints`. Returns the chain that picks one of them.
fn add_endpoints(ruleset: &mut Ruleset, listen: &ListenAddr, endpoints: &[SocketAddr], first_mark: u32) -> String {
    let key = key(listen);
    for (mark, to) in (first_mark..).zip(endpoints) {
        ruleset.add_entry("endpoints", format!("{key} . {mark:#x}"), format!("{} . {}", to.ip(), to.port()));
    }
    add_pick_chain(ruleset, endpoints.len(), first_mark)
}

fn add_pick_chain(ruleset: &mut Ruleset, count: usize, first_mark: u32) -> String {
    let prefix = if first_mark == SERVICE_MARK { "pick" } else { "pick_internal" };
    let ip = keyword(ruleset.family);
    let port = port_key(ruleset.family);
    ruleset.add_chain(format!("{prefix}_{count}"), || {
        vec![format!(
            "meta l4proto {{ tcp, udp, sctp }} ct mark set numgen random mod {count} offset {first_mark} \
             dnat {ip} to {port} . ct mark map @endpoints"
        )]
    })
}

/// Adds the entries that translate the unlisted ports of a cluster IP.
fn add_all_ports(ruleset: &mut Ruleset, address: IpAddr, endpoints: &[SocketAddr]) {
    for (mark, to) in (SERVICE_MARK..).zip(endpoints) {
        ruleset.add_entry("address_endpoints", format!("{address} . {mark:#x}"), to.ip().to_string());
    }
    let chain = add_address_pick_chain(ruleset, endpoints.len());
    ruleset.add_entry("all_ports", address.to_string(), format!("goto {chain}"));
}

fn add_address_pick_chain(ruleset: &mut Ruleset, count: usize) -> String {
    let ip = keyword(ruleset.family);
    let port = port_key(ruleset.family);
    ruleset.add_chain(format!("pick_address_{count}"), || {
        vec![
            // A listed port that the proxy serves is not in the map `services`.
            format!("{port} @relayed_ports return"),
            format!(
                "ct mark set numgen random mod {count} offset {SERVICE_MARK} \
                 dnat {ip} to {ip} daddr . ct mark map @address_endpoints"
            ),
        ]
    })
}

/// Adds a chain and a set of recent clients for each endpoint, and the chain that selects among them.
fn add_affinity_chains(
    ruleset: &mut Ruleset,
    name: String,
    listen: &ListenAddr,
    endpoints: &[SocketAddr],
    affinity: Affinity,
) -> String {
    let ip = keyword(ruleset.family);
    let mut rules = Vec::new();
    let mut choices = Vec::new();
    for (index, endpoint) in endpoints.iter().enumerate() {
        let target = format!("{name}_{}_{}", in_name(endpoint.ip()), endpoint.port());
        ruleset.add_set(&target, "type ADDRESS; flags dynamic,timeout; size 65535", []);
        ruleset.add_chain(target.clone(), || {
            vec![
                format!("update @{target} {{ {ip} saddr timeout {}s }}", affinity.seconds),
                format!("meta l4proto {} ct mark set {SERVICE_MARK:#x} dnat to {endpoint}", protocol(listen)),
            ]
        });
        rules.push(format!("{ip} saddr @{target} goto {target}"));
        choices.push(format!("{index} : goto {target}"));
    }
    let selector = match affinity.is_hashed {
        true => format!("jhash {ip} saddr mod {} seed 1", endpoints.len()),
        false => format!("numgen random mod {}", endpoints.len()),
    };
    rules.push(format!("{selector} vmap {{ {} }}", choices.join(", ")));
    ruleset.add_chain(name, || rules)
}
