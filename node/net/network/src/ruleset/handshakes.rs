//! The rules that enter recent TCP handshakes in sets (pure).

use std::net::Ipv4Addr;

use super::{Ranges, script::Ruleset};
use crate::topology::NodeInfo;

/// The lifetime of an entry in seconds. It exceeds the interval at which the sets are read.
const LIFETIME_SECONDS: u32 = 30;

/// A set of addresses with ports.
pub(crate) struct Set {
    pub(crate) name: &'static str,
    pub(crate) size: usize,
}

pub(crate) const POD_ATTEMPTS: Set = Set { name: "pod_attempts", size: 4096 };
pub(crate) const POD_ANSWERS: Set = Set { name: "pod_answers", size: 4096 };
pub(crate) const OUTSIDE_ATTEMPTS: Set = Set { name: "outside_attempts", size: 64 };
pub(crate) const OUTSIDE_ANSWERS: Set = Set { name: "outside_answers", size: 64 };

const ATTEMPT: &str = "tcp flags & (syn | ack) == syn ct state new";
const ANSWER: &str = "tcp flags & (syn | ack) == syn | ack";

/// Adds the sets and the chain for forwarded packets. Returns the rule for the attempts of outside clients, which
/// belongs after the routing, where the machine's firewalls have had their say.
pub(super) fn add(ruleset: &mut Ruleset, Ranges { pods, own, .. }: Ranges, nodes: &[NodeInfo]) -> String {
    for set in [POD_ATTEMPTS, POD_ANSWERS, OUTSIDE_ATTEMPTS, OUTSIDE_ANSWERS] {
        let declaration = format!(
            "type ADDRESS . inet_service; flags dynamic,timeout; timeout {LIFETIME_SECONDS}s; size {}",
            set.size
        );
        ruleset.add_set(set.name, &declaration, []);
    }
    // The self-test's two pods have the last addresses of each node's range, and are no clients.
    let ends = nodes.iter().map(|node| node.pod_range.broadcast().to_bits());
    let test_pods = ends.flat_map(|end| [1, 2].map(|distance| Ipv4Addr::from_bits(end.saturating_sub(distance))));
    ruleset.add_set("test_pods", "type ADDRESS", test_pods.map(|address| address.to_string()));
    let (destination, source) = ("{ ip daddr . tcp dport }", "{ ip saddr . tcp sport }");
    let rules = vec![
        "meta l4proto != tcp accept".to_owned(),
        "tcp flags & syn == 0 accept".to_owned(),
        "ip saddr @test_pods accept".to_owned(),
        "ip daddr @test_pods accept".to_owned(),
        format!("{ATTEMPT} ip saddr {pods} ip daddr {own} update @{} {destination}", POD_ATTEMPTS.name),
        format!("{ATTEMPT} ip saddr {own} ip daddr != {pods} update @{} {destination}", OUTSIDE_ATTEMPTS.name),
        format!("{ANSWER} ip saddr {own} update @{} {source}", POD_ANSWERS.name),
        format!("{ANSWER} ip saddr != {pods} ip daddr {own} update @{} {source}", OUTSIDE_ANSWERS.name),
    ];
    // This follows the policies, and precedes the usual priority of firewalls.
    ruleset.add_observer("handshakes", "forward", -3, rules);
    // The answers to the node's own processes are not forwarded, so their attempts must not count either.
    format!(
        "ip daddr {own} ip saddr != {pods} {ATTEMPT} fib saddr type != local update @{} {destination}",
        POD_ATTEMPTS.name
    )
}
