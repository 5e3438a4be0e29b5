//! The maps, chains and sets that enforce network policies (pure).
//!
//! Each isolated pod has a chain per direction, which returns for an allowed connection and drops
//! all others. The pods of one policy share its sets of peers.

use std::{net::Ipv4Addr, ops::RangeInclusive};

use quorate_objects::network_policy::{Direction, Peers, PolicyTable, Rule, Transport};
use ring::digest::{SHA256, digest};

use super::script::Ruleset;

pub(super) fn add(ruleset: &mut Ruleset, policies: &PolicyTable) {
    for (direction, name, peer) in [(Direction::Ingress, "ingress", "saddr"), (Direction::Egress, "egress", "daddr")] {
        let mut verdicts = Vec::new();
        for ((pod, _), isolation) in policies.0.iter().filter(|((_, own), _)| *own == direction) {
            let allow = |rule: &Rule| format!("ip {peer} @{} {}return", add_peers(ruleset, &rule.peers), ports(rule));
            let rules = isolation.rules.iter().map(allow).chain(["drop".to_owned()]).collect();
            verdicts.push((pod.to_string(), format!("jump {}", ruleset.add_chain(format!("{name}_{pod}"), || rules))));
        }
        ruleset.add_map(&format!("{name}_policies"), "type ipv4_addr : verdict", verdicts);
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
        ruleset.add_set(&name, "type ipv4_addr; flags interval", peers.ranges.iter().map(interval::<Ipv4Addr>));
    }
    name
}

fn ports(rule: &Rule) -> String {
    let Some((transport, ports)) = &rule.ports else { return String::new() };
    let protocol = match transport {
        Transport::Tcp => "tcp",
        Transport::Udp => "udp",
        Transport::Sctp => "sctp",
    };
    format!("{protocol} dport {} ", interval(ports))
}

fn interval<T: PartialEq + std::fmt::Display>(range: &RangeInclusive<T>) -> String {
    if range.start() == range.end() { range.start().to_string() } else { format!("{}-{}", range.start(), range.end()) }
}
