//! The desired nftables ruleset of a node (pure).
//!
//! The base chains are the same for any number of Services and pods, and reach both through maps.
//!
//! Invariant: the ruleset contains only addresses, numbers and names that this module generates,
//! never text that a user wrote.

mod policies;
mod script;
mod services;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
};

use quorate_objects::network_policy::PolicyTable;

pub(crate) use self::{
    script::{Ruleset, TABLE},
    services::Frontend,
};
use crate::{
    kernel::tun,
    proxy::{
        ListenAddr,
        kernel::{SERVICE_MARK, SERVICE_MARK_MASK, redirect::PodNetwork},
    },
    topology::{Mode, NodeInfo, gateway},
};

/// The chain that translates the destination of new connections.
pub(crate) const TRANSLATE_CHAIN: &str = "translate";

/// The inputs of a ruleset.
pub(crate) struct Inputs<'a> {
    pub(crate) network: &'a PodNetwork,
    pub(crate) nodes: &'a [NodeInfo],
    pub(crate) local_pods: &'a BTreeSet<Ipv4Addr>,
    /// The Service ports that the kernel translates.
    pub(crate) frontends: &'a BTreeMap<ListenAddr, Frontend>,
    /// The Service ports that the userspace proxy listens on.
    pub(crate) relayed: &'a BTreeSet<ListenAddr>,
    /// The proxy's listener for connections to the pods of relaying nodes.
    pub(crate) redirect: SocketAddrV4,
    /// The Service addresses of DNS and the API server, which every node serves itself.
    pub(crate) builtin: &'a [ListenAddr],
    pub(crate) policies: &'a PolicyTable,
}

/// Builds the ruleset.
pub(crate) fn build(inputs: &Inputs<'_>) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let remote = inputs.nodes.iter().filter(|node| node.pod_range != inputs.network.node_range);
    let relaying = remote.filter(|node| node.mode == Mode::Relay).map(|node| node.pod_range.trunc().to_string());
    ruleset.add_set("relaying_nodes", "type ipv4_addr; flags interval", relaying);
    ruleset.add_set("gateways", "type ipv4_addr", inputs.nodes.iter().map(|node| gateway(node.pod_range).to_string()));
    let hairpin = inputs.local_pods.iter().map(|pod| format!("{pod} . {pod}"));
    ruleset.add_set("hairpin", "type ipv4_addr . ipv4_addr", hairpin);
    ruleset.add_set("relayed_ports", services::PORT_SET, inputs.relayed.iter().map(services::key));
    ruleset.add_set("builtin_ports", services::PORT_SET, inputs.builtin.iter().map(services::key));
    services::add(&mut ruleset, inputs.frontends);
    policies::add(&mut ruleset, inputs.policies);
    add_nat_chains(&mut ruleset, inputs);
    add_filter_chains(&mut ruleset, inputs.network);
    ruleset
}

/// Adds the NAT chains. They run before Docker's, and the first translation of a connection is final.
fn add_nat_chains(ruleset: &mut Ruleset, inputs: &Inputs<'_>) {
    let PodNetwork { range: pods, node_range: own, services, .. } = inputs.network;
    let (gateway, forwarder) = (gateway(*own), own.network());
    let translate = ruleset.add_chain(TRANSLATE_CHAIN.to_owned(), || {
        vec![
            format!("{} vmap @services", services::PORT_KEY),
            format!("ip daddr @relaying_nodes meta l4proto tcp dnat to {}", inputs.redirect),
        ]
    });
    ruleset.add_base_chain(
        "nat_prerouting",
        "type nat hook prerouting priority -105",
        vec![format!("jump {translate}")],
    );
    ruleset.add_base_chain("nat_output", "type nat hook output priority -105", vec![format!("jump {translate}")]);
    let source_rules = vec![
        "oif lo accept".to_owned(),
        // A pod would not accept a packet from its own address, or respond to these two ranges.
        format!("ip saddr . ip daddr @hairpin snat to {gateway}"),
        format!("ip daddr {own} ip saddr {{ 127.0.0.0/8, {services} }} snat to {gateway}"),
        format!("ip daddr {own} accept"),
        // A translation to the same address keeps Docker from masquerading traffic between pods.
        format!("ip daddr {pods} ip saddr {own} snat to ip saddr"),
        // Responses must return through this node. Policies admit the node's own processes, so the
        // clients that it forwards get another address.
        format!("ip daddr {pods} fib saddr type local snat to {gateway}"),
        format!("ip daddr {pods} snat to {forwarder}"),
        format!("ct mark & {SERVICE_MARK_MASK:#x} == {SERVICE_MARK:#x} masquerade"),
    ];
    ruleset.add_base_chain("nat_postrouting", "type nat hook postrouting priority 95", source_rules);
}

fn add_filter_chains(ruleset: &mut Ruleset, network: &PodNetwork) {
    let PodNetwork { range: pods, services, .. } = network;
    let (port, tun) = (services::PORT_KEY, tun::NAME);
    let before_translation = vec![
        format!("iif != lo ip saddr {pods} fib saddr . iif oif missing drop"),
        // Policies name the public ports of DNS and the API server, not the private ones.
        format!("ct state new {port} @builtin_ports ip saddr vmap @egress_policies"),
    ];
    ruleset.add_base_chain("filter_prerouting", "type filter hook prerouting priority -110", before_translation);
    let forward = vec![
        format!("oifname {tun} tcp flags & syn == syn tcp option maxseg size set rt mtu"),
        "ct state established,related accept".to_owned(),
        // Such a packet is not translated, so its receiver would reset the connection.
        format!("ct state invalid ip saddr {pods} drop"),
        "ip daddr @relaying_nodes reject".to_owned(),
        "ip saddr . ip daddr @hairpin accept".to_owned(),
        "ip saddr @gateways accept".to_owned(),
        "ip saddr vmap @egress_policies".to_owned(),
        "ip daddr vmap @ingress_policies".to_owned(),
    ];
    ruleset.add_base_chain("filter_forward", "type filter hook forward priority -5", forward);
    let input = vec![
        "ct state established,related accept".to_owned(),
        "iif != lo ip daddr 127.0.0.0/8 ct status & dnat == 0 drop".to_owned(),
        // The service range is local, so a port without endpoints would reach a host process that
        // listens on all addresses.
        format!("ip daddr {services} ct status dnat accept"),
        format!("ip daddr {services} {port} @relayed_ports accept"),
        format!("ip daddr {services} meta l4proto tcp reject with tcp reset"),
        format!("ip daddr {services} meta l4proto != icmp reject"),
        "ip saddr vmap @egress_policies".to_owned(),
    ];
    ruleset.add_base_chain("filter_input", "type filter hook input priority -5", input);
}
