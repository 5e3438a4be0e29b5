//! The desired nftables ruleset of a node: one table per address family (pure).
//!
//! The base chains are the same for any number of Services and pods, and reach both through maps.
//!
//! Invariant: the ruleset contains only addresses, numbers and names that this module generates,
//! never text that a user wrote.

mod frontend;
pub(crate) mod handshakes;
mod host_guard;
mod policies;
mod replication;
mod script;
mod services;

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
};

use ipnet::IpNet;
use quorate_objects::dual_stack::Family;
use quorate_routing::network_policy::PolicyTable;

use self::script::{ACCEPT_ESTABLISHED, ChainType};
pub(crate) use self::{
    frontend::{Frontend, Frontends},
    host_guard::HostGuard,
    replication::REPLICATION_MARK,
    script::{Ruleset, TABLE, keyword},
};
use crate::{
    pod_network::PodNetwork,
    service_table::ListenAddr,
    topology::{Mode, NodeInfo, TUN_DEVICE, gateway},
};

/// The table that passes older connections to the previous holder of a floating address.
pub(crate) const HANDOVER_TABLE: &str = "quorate_handover";

/// The table of the family `inet` that filters foreign traffic, and masquerades on a machine without iptables.
pub(crate) const FORWARDING_TABLE: &str = "quorate_forwarding";

/// The chain that translates the destination of new connections.
pub(crate) const TRANSLATE_CHAIN: &str = "translate";

/// The conntrack mark of connections that nftables has translated to a Service's endpoint. The bits
/// outside the mask hold the endpoint's index.
pub(crate) const SERVICE_MARK: u32 = 0x5100_0000;
pub(crate) const SERVICE_MARK_MASK: u32 = 0xff00_0000;

/// The socket mark with which a connection of the daemon leaves the node without a translation.
pub const UNTRANSLATED_MARK: u32 = 0x5300_0000;

/// The socket mark of the proxy's connections for IPv6 clients.
pub(crate) const IPV6_CLIENT_MARK: u32 = 0x5400_0000;

/// The source of those connections: the IPv4 dummy address of RFC 7600. Many programs would trust the
/// gateway's private address.
const IPV6_CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// The inputs of a ruleset.
pub(crate) struct Inputs<'a> {
    pub(crate) network: &'a PodNetwork,
    pub(crate) nodes: &'a [NodeInfo],
    pub(crate) local_pods: &'a BTreeSet<Ipv4Addr>,
    /// The Service ports that the kernel translates.
    pub(crate) frontends: &'a Frontends,
    /// The Service ports that the userspace proxy listens on.
    pub(crate) relayed: &'a BTreeSet<ListenAddr>,
    /// The proxy's listener for connections to the pods of relaying nodes.
    pub(crate) redirect: SocketAddrV4,
    /// The Service addresses of DNS and the API server, which every node serves itself.
    pub(crate) builtin: &'a [ListenAddr],
    pub(crate) policies: &'a PolicyTable,
    pub(crate) guard: &'a HostGuard,
    /// The names of the nodes with which this node replicates volumes.
    pub(crate) replication_peers: &'a BTreeSet<String>,
}

/// The ranges of the pod network in one family.
#[derive(Clone, Copy)]
struct Ranges {
    pods: IpNet,
    own: IpNet,
    services: IpNet,
    gateway: IpAddr,
}

/// Builds the table of each family that the pod network has.
pub(crate) fn build(inputs: &Inputs<'_>) -> Vec<Ruleset> {
    Family::ALL.into_iter().filter_map(|family| build_table(inputs, family)).collect()
}

/// Returns the script that changes the `installed` tables into `tables`, in one transaction.
pub(crate) fn script(tables: &[Ruleset], installed: Option<&[Ruleset]>) -> String {
    let mut script = String::new();
    for (index, table) in tables.iter().enumerate() {
        let old = installed.and_then(|installed| installed.get(index));
        // Both sides omit the plain ports that are unchanged, so the script does not mention those.
        let before = old.map(|old| services::with_changed_ports(old, Some(table)));
        let after = services::with_changed_ports(table, old);
        script.push_str(&after.script(before.as_ref()));
    }
    script
}

fn build_table(inputs: &Inputs<'_>, family: Family) -> Option<Ruleset> {
    let network = inputs.network;
    let address = |address| network.dual_stack.in_family(family, address);
    let range = |range| network.in_family(family, range);
    let ranges = Ranges {
        pods: range(network.range)?,
        own: range(network.node_range)?,
        services: range(network.services)?,
        gateway: address(gateway(network.node_range))?,
    };
    let mut ruleset = Ruleset::new(family);
    let remote = inputs.nodes.iter().filter(|node| node.pod_range != network.node_range);
    let relaying = remote.filter(|node| node.mode == Mode::Relay).filter_map(|node| range(node.pod_range));
    ruleset.add_set("relaying_nodes", "type ADDRESS; flags interval", relaying.map(|range| range.to_string()));
    let gateways = inputs.nodes.iter().filter_map(|node| address(gateway(node.pod_range)));
    ruleset.add_set("gateways", "type ADDRESS", gateways.map(|gateway| gateway.to_string()));
    let hairpin = inputs.local_pods.iter().filter_map(|pod| address(*pod)).map(|pod| format!("{pod} . {pod}"));
    ruleset.add_set("hairpin", "type ADDRESS . ADDRESS", hairpin);
    let key = |listen: &ListenAddr| (listen.family() == family).then(|| services::key(listen));
    ruleset.add_set("relayed_ports", services::PORT_SET, inputs.relayed.iter().filter_map(key));
    ruleset.add_set("builtin_ports", services::PORT_SET, inputs.builtin.iter().filter_map(key));
    services::add(&mut ruleset, inputs.frontends, ranges.own);
    policies::add(&mut ruleset, inputs.policies, ranges.services);
    inputs.guard.add_sets(&mut ruleset);
    let replicates = family == Family::Ipv4 && !inputs.replication_peers.is_empty();
    if replicates {
        replication::add(&mut ruleset, gateway(network.node_range), inputs.nodes, inputs.replication_peers);
    }
    let exemption = replicates.then(replication::untranslated_rule);
    let observer = (family == Family::Ipv4).then(|| handshakes::add(&mut ruleset, ranges, inputs.nodes));
    add_nat_chains(&mut ruleset, ranges, inputs.redirect, inputs.guard, exemption, observer);
    add_filter_chains(&mut ruleset, ranges, &network.bridge);
    Some(ruleset)
}

/// Adds the NAT chains. They run before Docker's, and the first translation of a connection is final.
/// The rule `exemption` precedes those of Services, and the rule `observer` those that translate the source.
fn add_nat_chains(
    ruleset: &mut Ruleset,
    Ranges { pods, own, services, gateway }: Ranges,
    redirect: SocketAddrV4,
    guard: &HostGuard,
    exemption: Option<String>,
    observer: Option<String>,
) {
    let family = ruleset.family;
    let ip = keyword(family);
    // The source address of the outside clients that this node forwards to other nodes.
    let forwarder = own.network();
    let mut translate = Vec::from_iter(exemption);
    translate.push(format!("{} vmap @services", services::port_key(family)));
    let mut source = vec!["oif lo accept".to_owned()];
    source.extend(observer);
    if family == Family::Ipv4 {
        translate.push(format!("ip daddr @relaying_nodes meta l4proto tcp dnat to {redirect}"));
        source.push(format!("ip daddr {own} ip saddr 127.0.0.0/8 snat to {gateway}"));
        source.push(format!("ip daddr {own} meta mark {IPV6_CLIENT_MARK:#x} snat to {IPV6_CLIENT_ADDRESS}"));
    }
    translate.push(format!("{ip} daddr {services} {ip} daddr vmap @all_ports"));
    source.extend([
        // A pod would not accept a packet from its own address, or respond to the service range.
        format!("{ip} saddr . {ip} daddr @hairpin snat to {gateway}"),
        format!("{ip} daddr {own} {ip} saddr {services} snat to {gateway}"),
        format!("{ip} daddr {own} accept"),
        // A translation to the same address keeps Docker from masquerading traffic between pods.
        format!("{ip} daddr {pods} {ip} saddr {own} snat to {ip} saddr"),
        // Responses must return through this node. Policies admit the node's own processes, so the
        // clients that it forwards get another address.
        format!("{ip} daddr {pods} fib saddr type local snat to {gateway}"),
        format!("{ip} daddr {pods} snat to {forwarder}"),
        format!("ct mark & {SERVICE_MARK_MASK:#x} == {SERVICE_MARK:#x} masquerade"),
    ]);
    let jump = vec![format!("jump {}", ruleset.add_chain(TRANSLATE_CHAIN.to_owned(), || translate))];
    ruleset.add_hook("nat_prerouting", ChainType::Nat, "prerouting", -105, jump.clone());
    ruleset.add_hook("nat_output", ChainType::Nat, "output", -105, guard.output_rules().chain(jump).collect());
    ruleset.add_hook("nat_postrouting", ChainType::Nat, "postrouting", 95, source);
}

fn add_filter_chains(ruleset: &mut Ruleset, Ranges { pods, own, services, .. }: Ranges, bridge: &str) {
    let ip = keyword(ruleset.family);
    let port = services::port_key(ruleset.family);
    let loopback = match ruleset.family {
        Family::Ipv4 => "127.0.0.0/8",
        Family::Ipv6 => "::1",
    };
    let before_translation = vec![
        // The kernel refuses such a packet only when it routes it, and by then its port would be translated.
        format!("ct state new iif != lo {ip} daddr {loopback} drop"),
        format!("iif != lo {ip} saddr {pods} fib saddr . iif oif missing drop"),
        // Policies name the public ports of DNS and the API server, not the private ones.
        format!("ct state new {port} @builtin_ports {ip} saddr vmap @egress_policies"),
    ];
    ruleset.add_hook("filter_prerouting", ChainType::Filter, "prerouting", -110, before_translation);
    let mut forward = vec![
        format!("oifname {TUN_DEVICE} tcp flags & syn == syn tcp option maxseg size set rt mtu"),
        ACCEPT_ESTABLISHED.to_owned(),
    ];
    let mut input = vec![ACCEPT_ESTABLISHED.to_owned()];
    let icmp = match ruleset.family {
        Family::Ipv4 => {
            input.push("iif != lo ip daddr 127.0.0.0/8 ct status & dnat == 0 drop".to_owned());
            "icmp"
        }
        Family::Ipv6 => {
            // Link-local addresses would bypass the policies, so they serve only neighbour discovery.
            let from_pods = [
                "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept".to_owned(),
                format!("iifname {bridge} ip6 saddr != {own} drop"),
            ];
            input.extend(from_pods.clone());
            forward.extend(from_pods.into_iter().chain([format!("oifname {bridge} ip6 daddr != {own} drop")]));
            "ipv6-icmp"
        }
    };
    forward.extend([
        // Such a packet is not translated, so its receiver would reset the connection.
        format!("ct state invalid {ip} saddr {pods} drop"),
        format!("{ip} daddr @relaying_nodes reject"),
        host_guard::forward_rule(ruleset.family),
        format!("{ip} saddr . {ip} daddr @hairpin accept"),
        format!("{ip} saddr @gateways accept"),
        format!("{ip} saddr vmap @egress_policies"),
        format!("{ip} daddr vmap @ingress_policies"),
    ]);
    ruleset.add_hook("filter_forward", ChainType::Filter, "forward", -5, forward);
    input.extend(host_guard::input_rules(ruleset.family));
    input.extend([
        // The service range is local, so a port without endpoints would reach a host process that
        // listens on all addresses.
        format!("{ip} daddr {services} ct status dnat accept"),
        format!("{ip} daddr {services} {port} @relayed_ports accept"),
        format!("{ip} daddr {services} meta l4proto tcp reject with tcp reset"),
        format!("{ip} daddr {services} meta l4proto != {icmp} reject"),
        format!("{ip} saddr vmap @egress_policies"),
    ]);
    ruleset.add_hook("filter_input", ChainType::Filter, "input", -5, input);
}
