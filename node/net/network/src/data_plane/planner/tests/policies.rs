//! Tests of which connections the rules for network policies allow.

use std::{net::SocketAddr, ops::RangeInclusive, sync::Arc};

use quorate_objects::ports::Protocol;
use quorate_routing::network_policy::{Connection, Direction, Isolation, Peers, PolicyTable, Rule};

use super::{
    fixture::*,
    packet_path::{Outcome, Packet},
};

const POD_A: &str = "10.214.1.2";
const POD_B: &str = "10.214.2.2";

/// Returns a rule for peers that are written as an address or as `first-last`. Addresses in the pod
/// network also get their IPv6 counterparts.
pub(super) fn rule(peers: &[&str], ports: Option<(Protocol, RangeInclusive<u16>)>) -> Rule {
    let mut ranges = Vec::new();
    for peer in peers {
        let (first, last) = peer.split_once('-').unwrap_or((peer, peer));
        ranges.push(ip(first)..=ip(last));
        ranges.extend(first.starts_with("10.214.").then(|| ipv6(first)..=ipv6(last)));
    }
    ranges.sort_by_key(|range| *range.start());
    Rule { peers: Arc::new(Peers { id: peers.join(" "), ranges }), ports, needs_host_port: false }
}

/// Replaces the node's policies with one that isolates a pod in both families.
pub(super) fn isolate(node: &mut TestNode, pod: &str, direction: Direction, rules: Vec<Rule>) -> String {
    let isolation = Isolation { policies: vec!["shop/policy".to_owned()], rules };
    let entries = [ip(pod), ipv6(pod)].map(|address| ((address, direction), isolation.clone()));
    node.desired.policies = Arc::new(PolicyTable(entries.into()));
    node.sync()
}

#[test]
fn rules_allow_what_the_policy_table_allows() {
    let everyone = ["0.0.0.0-255.255.255.255", "::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"];
    let ports = [
        ("tcp", Protocol::Tcp, 79),
        ("tcp", Protocol::Tcp, 80),
        ("tcp", Protocol::Tcp, 90),
        ("tcp", Protocol::Tcp, 91),
        ("udp", Protocol::Udp, 80),
        ("sctp", Protocol::Sctp, 80),
    ];
    let peers = [ip(CLIENT), ip(POD_B), ip(OUTSIDER), ipv6(CLIENT), ipv6(POD_B), ip("2001:db8::7")];
    let tcp = |ports| Some((Protocol::Tcp, ports));
    // The last column counts the allowed combinations of the peers and the ports above.
    let forms = [
        ("deny all", vec![], 0),
        ("allow all", vec![rule(&everyone, None)], 36),
        ("selector without pods", vec![rule(&[], None)], 0),
        ("one pod", vec![rule(&[POD_B], None)], 12),
        ("ipBlock", vec![rule(&["203.0.113.0-203.0.113.255"], None)], 6),
        ("ipBlock with except", vec![rule(&["203.0.113.0-203.0.113.6", "203.0.113.8-203.0.113.255"], None)], 0),
        ("IPv6 ipBlock", vec![rule(&["2001:db8::-2001:db8::ff"], None)], 6),
        ("one port", vec![rule(&everyone, tcp(80..=80))], 6),
        ("endPort", vec![rule(&everyone, tcp(80..=90))], 12),
        ("all ports of UDP", vec![rule(&everyone, Some((Protocol::Udp, 0..=u16::MAX)))], 6),
        ("SCTP", vec![rule(&[CLIENT], Some((Protocol::Sctp, 80..=80)))], 2),
        ("rules add up", vec![rule(&[CLIENT], tcp(80..=80)), rule(&[POD_B], tcp(90..=91))], 6),
    ];
    let mut node = TestNode::new([]);
    for (name, rules, count) in forms {
        for direction in [Direction::Ingress, Direction::Egress] {
            isolate(&mut node, POD_A, direction, rules.clone());
            let mut allowed = 0;
            for (peer, (protocol, transport, port)) in peers.into_iter().flat_map(|peer| ports.map(|port| (peer, port)))
            {
                let pod = if peer.is_ipv4() { ip(POD_A) } else { ipv6(POD_A) };
                let mut passes = |source, destination| {
                    let outcome =
                        Packet::new(protocol, source, SocketAddr::new(destination, port)).send(&mut node.nftables);
                    let passes = matches!(outcome, Outcome::Delivered { .. });
                    let connection = Connection { source, destination, transport, port, is_to_host_port: false };
                    assert_eq!(passes, node.desired.policies.blocker(connection).is_none(), "{name}: {connection:?}");
                    passes
                };
                let (inbound, outbound) = (passes(peer, pod), passes(pod, peer));
                let (isolated, other) =
                    if direction == Direction::Ingress { (inbound, outbound) } else { (outbound, inbound) };
                assert!(other, "{name}: the other direction is not isolated");
                allowed += usize::from(isolated);
            }
            assert_eq!(allowed, count, "{name}, {direction:?}");
        }
    }
}

#[test]
fn policies_see_the_endpoint_behind_a_service() {
    for (direction, pod, rule, expected) in [
        (Direction::Egress, CLIENT, rule(&[POD_B], Some((Protocol::Tcp, 8080..=8080))), "b dropped"),
        (Direction::Egress, CLIENT, rule(&[POD_B], Some((Protocol::Tcp, 80..=80))), "dropped"),
        (Direction::Egress, CLIENT, rule(&["10.213.1.1"], None), "dropped"),
        (Direction::Ingress, POD_A, rule(&[CLIENT], Some((Protocol::Tcp, 8080..=8080))), "a b"),
        (Direction::Ingress, POD_A, rule(&[POD_B], None), "b dropped"),
    ] {
        let mut node = TestNode::new([service("ab")]);
        isolate(&mut node, pod, direction, vec![rule.clone()]);
        assert_eq!(node.tcp(CLIENT, CLUSTER_IP), expected, "{direction:?} {rule:?}");
    }
}

#[test]
fn isolated_pod_still_accepts_nodes_itself_and_responses() {
    let mut node = TestNode::new([service("a")]);
    isolate(&mut node, POD_A, Direction::Ingress, Vec::new());
    for (client, expected) in [
        (NODE, "untranslated"),
        ("10.214.2.1", "untranslated"),
        // This is an outside client that `n2` has forwarded.
        ("10.214.2.0", "dropped"),
    ] {
        assert_eq!(node.tcp(client, "10.214.1.2:8080"), expected, "{client}");
    }
    assert_eq!(node.tcp(POD_A, CLUSTER_IP), "a");
    let mut response = packet("tcp", POD_B, "10.214.1.2:40000");
    response.state = "established";
    assert_eq!(node.fates(&response), "untranslated");
}

#[test]
fn egress_policy_covers_dns_and_the_host() {
    let dns = |port| vec![rule(&["10.213.0.10"], Some((Protocol::Udp, port..=port)))];
    for (rules, to_dns, to_host) in [
        (Vec::new(), "dropped", "dropped"),
        (dns(53), DNS_LISTENER, "dropped"),
        (dns(40_053), "dropped", "dropped"),
        (vec![rule(&[NODE], None)], "dropped", "untranslated"),
    ] {
        let mut node = TestNode::new([]);
        isolate(&mut node, CLIENT, Direction::Egress, rules.clone());
        assert_eq!(node.fates(&packet("udp", CLIENT, DNS)), to_dns, "{rules:?}");
        assert_eq!(node.tcp(CLIENT, "192.168.0.1:22"), to_host, "{rules:?}");
    }
}

#[test]
fn published_dns_serves_outsiders_but_not_isolated_pods() {
    let listener = "10.213.0.10:8080";
    let mut published = load_balancer("a");
    published.ports[0].endpoints[0].endpoint.address = "10.213.0.10".parse().unwrap();
    let mut node = TestNode::new([published]);
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), listener);
    isolate(&mut node, CLIENT, Direction::Egress, Vec::new());
    assert_eq!(node.tcp(OUTSIDER, BALANCER), listener);
    for address in [CLUSTER_IP, BALANCER] {
        assert_eq!(node.tcp(CLIENT, address), "dropped", "{address}");
    }
}

#[test]
fn pod_address_on_the_wrong_interface_is_dropped() {
    let node = TestNode::new([]);
    for (source, destination, input) in [
        (ip(POD_B), ip(POD_A), "eth0"),
        (ipv6(POD_B), ipv6(POD_A), "eth0"),
        (ip("10.214.2.1"), ip(POD_A), BRIDGE),
        (ip("fe80::9"), ipv6(POD_A), BRIDGE),
    ] {
        let mut packet = Packet::new("tcp", source, SocketAddr::new(destination, 80));
        packet.input = input;
        assert_eq!(node.fates(&packet), "dropped", "{source} on {input}");
    }
}

#[test]
fn host_port_rule_admits_only_clients_of_that_port() {
    const HOST_PORT: &str = "192.168.0.1:81";
    let mut node = TestNode::new([service("a")]);
    node.desired.host_ports = vec![host_port(Some(NODE), 81)];
    let rule = Rule { needs_host_port: true, ..rule(&["0.0.0.0-255.255.255.255"], Some((Protocol::Tcp, 8080..=8080))) };
    isolate(&mut node, POD_A, Direction::Ingress, vec![rule]);
    for client in [OUTSIDER, CLIENT] {
        let fates = [HOST_PORT, CLUSTER_IP, "10.214.1.2:8080"].map(|address| node.tcp(client, address));
        assert_eq!(fates, ["a", "dropped", "dropped"], "{client}");
    }
}

#[test]
fn loopback_port_is_closed_to_packets_that_are_routed_to_the_node() {
    let mut node = TestNode::new([]);
    node.desired.host_ports = vec![host_port(Some("127.0.0.1"), 81)];
    node.sync();
    let fates = ["127.0.0.1", OUTSIDER, CLIENT].map(|client| node.tcp(client, "127.0.0.1:81"));
    assert_eq!(fates, ["a", "dropped", "dropped"]);
}
