//! The maps, chains and sets that enforce network policies (pure).
//!
//! Each isolated pod has a chain per direction, which returns for an allowed connection and drops
//! all others. The pods of one policy share its sets of peers.

use std::ops::RangeInclusive;

use ipnet::IpNet;
use quorate_objects::{dual_stack::Family, ports::Protocol};
use quorate_routing::network_policy::{Direction, Peers, PolicyTable, Rule};
use ring::digest::{SHA256, digest};

use super::script::{Ruleset, in_name, keyword};

pub(super) fn add(ruleset: &mut Ruleset, policies: &PolicyTable, services: IpNet) {
    let (family, ip) = (ruleset.family, keyword(ruleset.family));
    // The address of a Service is the only other destination that a node translates for its own pods.
    let to_host_port = format!("ct status dnat ct original {ip} daddr != {services} ");
    for (direction, name, peer) in [(Direction::Ingress, "ingress", "saddr"), (Direction::Egress, "egress", "daddr")] {
        let mut verdicts = Vec::new();
        for ((pod, _), isolation) in
            policies.0.iter().filter(|((pod, own), _)| (Family::of(*pod), *own) == (family, direction))
        {
            let allow = |rule: &Rule| {
                let condition = if rule.needs_host_port { to_host_port.as_str() } else { "" };
                format!("{condition}{ip} {peer} @{} {}return", add_peers(ruleset, &rule.peers), ports(rule))
            };
            let rules = isolation.rules.iter().map(allow).chain(["drop".to_owned()]).collect();
            let chain = ruleset.add_chain(format!("{name}_{}", in_name(*pod)), || rules);
            verdicts.push((pod.to_string(), format!("jump {chain}")));
        }
        ruleset.add_map(&format!("{name}_policies"), "type ADDRESS : verdict", verdicts);
    }
}

/// Adds the set of a rule's peers, and returns its name. The name is a digest, because the rule's ID
/// contains the names that users chose.
fn add_peers(ruleset: &mut Ruleset, peers: &Peers) -> String {
    let hash = digest(&SHA256, peers.id.as_bytes())
        .as_ref()
        .iter()
        .take(12)
        .fold(0_u128, |hash, byte| hash << 8 | u128::from(*byte));
    let name = format!("peers_{hash:024x}");
    if !ruleset.has_set(&name) {
        let family = ruleset.family;
        let ranges = peers.ranges.iter().filter(|range| Family::of(*range.start()) == family);
        ruleset.add_set(&name, "type ADDRESS; flags interval", ranges.map(interval));
    }
    name
}

fn ports(rule: &Rule) -> String {
    let Some((transport, ports)) = &rule.ports else { return String::new() };
    let protocol = match transport {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    format!("{protocol} dport {} ", interval(ports))
}

fn interval<T: PartialEq + std::fmt::Display>(range: &RangeInclusive<T>) -> String {
    if range.start() == range.end() { range.start().to_string() } else { format!("{}-{}", range.start(), range.end()) }
}
