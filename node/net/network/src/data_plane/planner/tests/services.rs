//! Tests of where connections to Services and host ports end.

use std::{collections::BTreeSet, net::SocketAddr};

use quorate_objects::{dual_stack::Family, ports::Protocol};
use quorate_routing::endpoints::{
    DEFAULT_AFFINITY_SECONDS, Endpoint, ExternalPort, Preference, ServiceAddress, ServiceEndpoints,
};

use super::{fixture::*, packet_path::Outcome};
use crate::{service_table::Rejection, topology::Mode};

fn with(mut service: ServiceEndpoints, change: impl FnOnce(&mut ServiceEndpoints)) -> ServiceEndpoints {
    change(&mut service);
    service
}

fn endpoint(service: &mut ServiceEndpoints, index: usize) -> &mut Endpoint {
    &mut service.ports[0].endpoints[index].endpoint
}

/// Returns the fates of connections to the cluster IP, the node port, the node's port 80 and the
/// floating address.
fn fates_by_address(node: &TestNode, client: &str) -> [String; 4] {
    [CLUSTER_IP, NODE_PORT, BALANCER, FLOATING].map(|address| node.tcp(client, address))
}

fn rejections(node: &TestNode) -> Vec<&Rejection> {
    node.planned().relayed.rejected.values().collect()
}

#[test]
fn each_service_type_is_served_on_exactly_its_addresses() {
    const NO: &str = "untranslated";
    let at = |address| with(service("ab"), |service| service.address = address);
    let external = |address| with(service("ab"), |service| service.external_ips = vec![ip(address)]);
    let foreign = with(node_port("ab"), |service| service.load_balancer.foreign_addresses = vec![ip("192.168.0.200")]);
    for (name, service, expected) in [
        ("ClusterIP", service("ab"), ["a b", NO, NO, NO]),
        ("NodePort", node_port("ab"), ["a b", "a b", NO, NO]),
        ("LoadBalancer", load_balancer("ab"), ["a b"; 4]),
        ("another loadBalancerClass", foreign, ["a b", "a b", NO, "a b"]),
        ("externalIPs of this node", external(NODE), ["a b", NO, "a b", NO]),
        ("externalIPs of no node", external("192.168.0.200"), ["a b", NO, NO, "a b"]),
        ("headless", at(ServiceAddress::Headless), ["rejected", NO, NO, NO]),
        ("ExternalName", at(ServiceAddress::Name("example.com".to_owned())), ["rejected", NO, NO, NO]),
        ("not allocated yet", at(ServiceAddress::Pending), ["rejected", NO, NO, NO]),
    ] {
        let node = TestNode::new([service]);
        for client in [CLIENT, NODE, OUTSIDER] {
            assert_eq!(fates_by_address(&node, client), expected, "{name}, from {client}");
        }
        let mut relayed = node.planned().relayed.ports.keys();
        assert!(relayed.all(|listen| listen.family() == Family::Ipv6), "{name}: IPv4 clients need no proxy");
    }
}

#[test]
fn only_the_protocol_and_port_of_a_service_are_translated() {
    for (protocol, expected) in [(Protocol::Tcp, ["a", "rejected"]), (Protocol::Udp, ["rejected", "a"])] {
        let node = TestNode::new([with(service("a"), |service| service.ports[0].protocol = protocol)]);
        let fates = |address| ["tcp", "udp"].map(|protocol| node.fates(&packet(protocol, CLIENT, address)));
        assert_eq!(fates(CLUSTER_IP), expected);
        assert_eq!(fates("10.213.1.1:22"), ["rejected"; 2], "a host process must not be reachable there");
    }
}

#[test]
fn sctp_port_is_translated_and_never_left_to_the_proxy() {
    let mut node = TestNode::new([with(node_port("ab"), |service| service.ports[0].protocol = Protocol::Sctp)]);
    assert_eq!(node.fates(&packet("sctp", CLIENT, CLUSTER_IP)), "a b");
    assert_eq!(node.fates(&packet("sctp", OUTSIDER, NODE_PORT)), "a b");
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "rejected");

    node.desired.nodes[1].mode = Mode::Relay;
    node.sync();
    assert_eq!(node.fates(&packet("sctp", CLIENT, CLUSTER_IP)), "a");
    assert!(node.relayed().is_empty());
}

#[test]
fn port_without_endpoints_is_refused() {
    let restricted = with(load_balancer(""), |service| {
        service.routing.affinity_seconds = Some(60);
        service.load_balancer.source_ranges = Some(vec!["10.0.0.0/8".parse().unwrap()]);
    });
    for service in [load_balancer(""), restricted] {
        let mut node = TestNode::new([load_balancer("ab")]);
        node.set_services([service]);
        assert_eq!(fates_by_address(&node, CLIENT), ["rejected", "untranslated", "untranslated", "untranslated"]);
    }
}

#[test]
fn readiness_selects_the_endpoints() {
    for (states, publish_not_ready, expected) in [
        (["ready", "unready"], false, "a"),
        (["unready", "unready"], false, "rejected"),
        (["ready", "unready"], true, "a b"),
        (["draining", "ready"], false, "b"),
        (["draining", "unready"], false, "a"),
        (["stopping", "unready"], false, "rejected"),
        (["stopping", "unready"], true, "b"),
    ] {
        let mut service = with(service("ab"), |service| service.publish_not_ready = publish_not_ready);
        for (index, state) in states.into_iter().enumerate() {
            let endpoint = endpoint(&mut service, index);
            endpoint.ready = state == "ready";
            endpoint.serving = matches!(state, "ready" | "draining");
            endpoint.terminating = matches!(state, "draining" | "stopping");
        }
        assert_eq!(TestNode::new([service]).tcp(CLIENT, CLUSTER_IP), expected, "{states:?}, {publish_not_ready}");
    }
}

#[test]
fn port_that_keeps_its_clients_needs_the_tunnel_or_a_local_pod() {
    for (mode, pods, expected) in [
        (Mode::Tunnel, "b", "b"),
        (Mode::Tunnel, "ab", "a b"),
        (Mode::Direct, "b", "untranslated"),
        (Mode::Direct, "ab", "a"),
    ] {
        let mut node = TestNode::new([]);
        node.desired.nodes[0].mode = mode;
        node.set_services([with(load_balancer(pods), |service| service.routing.keeps_client_address = true)]);
        for port in [NODE_PORT, BALANCER] {
            assert_eq!(node.tcp(OUTSIDER, port), expected, "{mode:?} {pods} {port}");
            assert!(node.tcp(CLIENT, port).ends_with('b'), "the node's own pods reach all: {mode:?} {pods} {port}");
        }
    }
}

#[test]
fn local_traffic_policies_apply_to_their_own_addresses() {
    const NO: &str = "untranslated";
    for (pods, internal_local, external_local, expected) in [
        ("ab", true, false, ["a", "a b", "a b", "a b"]),
        ("b", true, false, ["rejected", "b", "b", "b"]),
        ("ab", false, true, ["a b", "a", "a", "a"]),
        // A node without endpoints does not hold the floating address, but its pods still use it.
        ("bc", false, true, ["b c", NO, NO, "b c"]),
    ] {
        let mut service = load_balancer(pods);
        service.routing.internal_local = internal_local;
        service.routing.external_local = external_local;
        let node = TestNode::new([service]);
        let fates = fates_by_address(&node, OUTSIDER);
        assert_eq!(fates, expected, "{pods}, internal {internal_local}, external {external_local}");
        // The node's own processes and pods are not external.
        let all = pods.chars().map(String::from).collect::<Vec<_>>().join(" ");
        for client in [CLIENT, NODE] {
            assert_eq!(fates_by_address(&node, client), [expected[0], &all, &all, &all], "{pods} from {client}");
        }
    }
}

#[test]
fn service_of_another_proxy_is_not_served() {
    let node = TestNode::new([with(load_balancer("ab"), |service| service.routing.is_foreign = true)]);
    assert_eq!(fates_by_address(&node, CLIENT), ["rejected", "untranslated", "untranslated", "untranslated"]);
}

#[test]
fn traffic_distribution_prefers_the_nearest_endpoints() {
    for (preference, pods, expected) in [
        (Preference::None, "abc", "a b c"),
        (Preference::SameZone, "abc", "a b"),
        (Preference::SameZone, "c", "c"),
        (Preference::SameNode, "abc", "a"),
        (Preference::SameNode, "bc", "b"),
        (Preference::SameNode, "c", "c"),
    ] {
        let node = TestNode::new([with(service(pods), |service| service.routing.preference = preference)]);
        assert_eq!(node.tcp(CLIENT, CLUSTER_IP), expected, "{preference:?} among {pods}");
    }
    let mut node = TestNode::new([with(service("abc"), |service| service.routing.preference = Preference::SameZone)]);
    node.desired.nodes[0].zone = None;
    node.desired.nodes[1].zone = None;
    node.sync();
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "a b c", "nodes without a zone share none");
}

#[test]
fn affinity_keeps_a_client_until_its_endpoint_leaves() {
    let sticky = |pods| with(service(pods), |service| service.routing.affinity_seconds = Some(60));
    let mut node = TestNode::new([sticky("bc")]);
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "b c");
    assert_eq!(node.connect(CLIENT, CLUSTER_IP, 1), "c");
    assert_eq!([CLIENT, OUTSIDER].map(|client| node.tcp(client, CLUSTER_IP)), ["c", "b c"]);
    let timeouts = node.nftables.0["ip"].sets.values().flat_map(|set| set.dynamic.values());
    assert_eq!(Vec::from_iter(timeouts), ["60s"]);

    node.set_services([sticky("abc")]);
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "c", "a new endpoint takes no existing clients");
    node.set_services([sticky("ab")]);
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "a b");
}

#[test]
fn default_affinity_depends_only_on_the_client() {
    let node = |pods| {
        TestNode::new([with(service(pods), |service| {
            service.routing.affinity_seconds = Some(DEFAULT_AFFINITY_SECONDS);
        })])
    };
    let fates = |node: TestNode| Vec::from_iter((1..=6).map(|host| node.tcp(&format!("203.0.113.{host}"), CLUSTER_IP)));
    let chosen = fates(node("abc"));
    assert_eq!(chosen, fates(node("cab")), "the order of the endpoints must not matter");
    assert_eq!(Vec::from_iter(BTreeSet::from_iter(chosen)), ["a", "b", "c"]);
}

#[test]
fn source_ranges_guard_only_the_load_balancer() {
    for (ranges, expected) in [
        (&["203.0.113.0/24"][..], "a"),
        (&["198.51.100.0/24", "203.0.113.7/32"], "a"),
        (&["203.0.113.200/24"], "a"),
        (&["0.0.0.0/0"], "a"),
        (&["203.0.113.8/29"], "dropped"),
        (&["::/0"], "dropped"),
        (&[], "dropped"),
    ] {
        for affinity_seconds in [None, Some(60)] {
            let mut service = load_balancer("a");
            service.routing.affinity_seconds = affinity_seconds;
            service.load_balancer.source_ranges = Some(ranges.iter().map(|range| range.parse().unwrap()).collect());
            let fates = fates_by_address(&TestNode::new([service]), OUTSIDER);
            assert_eq!(fates, ["a", "a", expected, expected], "{ranges:?}");
        }
    }
}

#[test]
fn source_address_is_kept_unless_the_response_would_miss_this_node() {
    let outside = with(node_port("a"), |service| {
        endpoint(service, 0).address = [198, 51, 100, 1].into();
        endpoint(service, 0).node.clear();
    });
    for (service, client, destination, seen) in [
        (service("a"), CLIENT, CLUSTER_IP, CLIENT),
        (service("b"), CLIENT, CLUSTER_IP, CLIENT),
        (service("a"), "10.214.1.2", CLUSTER_IP, GATEWAY),
        (service("a"), "10.213.1.1", CLUSTER_IP, GATEWAY),
        (service("b"), NODE, CLUSTER_IP, GATEWAY),
        (node_port("a"), "127.0.0.1", "127.0.0.1:30080", GATEWAY),
        (node_port("a"), OUTSIDER, NODE_PORT, OUTSIDER),
        (node_port("b"), OUTSIDER, NODE_PORT, "10.214.1.0"),
        (outside, OUTSIDER, NODE_PORT, NODE),
    ] {
        let outcome = packet("tcp", client, destination).send(&mut TestNode::new([service]).nftables);
        assert!(matches!(outcome, Outcome::Delivered { source, .. } if source == ip(seen)), "{client}: {outcome:?}");
    }
}

#[test]
fn host_port_is_open_on_its_addresses() {
    for (address, expected) in
        [(None, ["a", "a"]), (Some(NODE), ["a", "untranslated"]), (Some("127.0.0.1"), ["untranslated", "a"])]
    {
        let mut node = TestNode::new([]);
        node.desired.host_ports = vec![host_port(address, 80)];
        node.sync();
        assert_eq!([node.tcp(OUTSIDER, BALANCER), node.tcp("127.0.0.1", "127.0.0.1:80")], expected, "{address:?}");
        assert_eq!(node.tcp(OUTSIDER, "127.0.0.1:22"), "dropped", "`route_localnet` must not expose loopback");
    }
}

#[test]
fn contested_port_goes_to_the_stronger_claim() {
    for (name, service, port, expected) in [
        ("node port over host port", node_port("b"), 30_080, "b"),
        ("host port over load balancer", load_balancer("b"), 80, "a"),
        ("load balancer over its own pod", load_balancer("ab"), 80, "a b"),
        ("host port over external IP", with(service("b"), |service| service.external_ips = vec![ip(NODE)]), 80, "a"),
    ] {
        let mut node = TestNode::new([service]);
        node.desired.host_ports = vec![host_port(Some(NODE), port)];
        node.sync();
        assert_eq!(node.tcp(OUTSIDER, &format!("{NODE}:{port}")), expected, "{name}");
        assert!(matches!(rejections(&node)[..], [Rejection::PortTaken { .. }]), "{name}");
    }
}

#[test]
fn host_process_keeps_its_port() {
    let mut node = TestNode::new([load_balancer("a")]);
    node.host_listeners = vec![BALANCER.parse().unwrap()];
    node.sync();
    assert_eq!(fates_by_address(&node, OUTSIDER), ["a", "a", "untranslated", "a"]);
}

#[test]
fn host_ip_cannot_take_a_cluster_ip() {
    let mut node = TestNode::new([service("b")]);
    node.desired.host_ports = vec![host_port(Some("10.213.1.1"), 80)];
    node.sync();
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "b");
    assert_eq!(rejections(&node).len(), 1);
}

#[test]
fn neither_host_ip_nor_external_ip_diverts_another_node() {
    let mut node = TestNode::new([with(service("b"), |service| service.external_ips = vec![ip("192.168.0.2")])]);
    node.desired.host_ports = vec![host_port(Some("192.168.0.2"), 7443)];
    node.sync();
    assert_eq!(["192.168.0.2:80", "192.168.0.2:7443"].map(|address| node.tcp(NODE, address)), ["untranslated"; 2]);
}

#[test]
fn host_ip_that_the_node_lacks_is_not_translated() {
    for address in ["10.214.2.2", "192.168.0.200", "198.51.100.1"] {
        let mut node = TestNode::new([]);
        node.desired.host_ports = vec![host_port(Some(address), 80)];
        node.sync();
        assert_eq!(node.tcp(CLIENT, &format!("{address}:80")), "untranslated", "{address}");
        assert!(matches!(rejections(&node)[..], [Rejection::ForeignHostIp { .. }]), "{address}");
    }
}

#[test]
fn host_port_does_not_take_a_floating_address_on_its_holder() {
    let mut node = TestNode::new([with(load_balancer("b"), |service| service.ports[0].on_nodes = false)]);
    node.desired.addresses.push(ip("192.168.0.200"));
    node.desired.host_ports = vec![host_port(None, 80)];
    node.sync();
    assert_eq!([FLOATING, BALANCER].map(|address| node.tcp(OUTSIDER, address)), ["b", "a"]);
}

#[test]
fn refused_port_of_an_external_ip_is_not_translated() {
    let node = TestNode::new([with(service("a"), |service| {
        service.external_ips = vec![ip("10.214.2.2"), ip("198.51.100.1")];
        let refused = ExternalPort { address: ip("10.214.2.2"), protocol: Protocol::Tcp, number: 80 };
        service.refused_external_ports = vec![refused];
    })]);
    assert_eq!(["10.214.2.2:80", "198.51.100.1:80"].map(|address| node.tcp(CLIENT, address)), ["untranslated", "a"]);
}

#[test]
fn addresses_in_the_wrong_range_are_not_served() {
    let takes_cluster_ip = with(service("a"), |service| {
        service.address = ServiceAddress::Cluster([10, 213, 1, 2].into());
        service.external_ips = vec![ip("10.213.1.1")];
    });
    assert_eq!(TestNode::new([service("b"), takes_cluster_ip]).tcp(CLIENT, CLUSTER_IP), "b");

    let loops = with(service("a"), |service| {
        endpoint(service, 0).address = [10, 213, 1, 1].into();
        endpoint(service, 0).node.clear();
    });
    assert_eq!(TestNode::new([loops]).tcp(CLIENT, CLUSTER_IP), "rejected");

    let outside = with(service("a"), |service| service.address = ServiceAddress::Cluster([198, 51, 100, 1].into()));
    let node = TestNode::new([outside]);
    assert_eq!(node.tcp(CLIENT, "198.51.100.1:80"), "untranslated");
    assert!(matches!(rejections(&node)[..], [Rejection::OutsideServiceRange { .. }]));
}

#[test]
fn well_known_addresses_lead_to_the_daemon() {
    let takes_dns = with(service("a"), |service| {
        service.address = ServiceAddress::Cluster([10, 213, 0, 10].into());
        service.ports[0].protocol = Protocol::Udp;
        service.ports[0].port = 53;
    });
    let mut node = TestNode::new([takes_dns]);
    node.desired.cluster_address = Some(ip("192.168.0.201"));
    node.sync();
    assert_eq!(node.fates(&packet("udp", CLIENT, DNS)), DNS_LISTENER);
    assert_eq!(node.fates(&packet("udp", CLIENT, DNS_LISTENER)), "rejected");
    for protocol in ["tcp", "udp"] {
        assert_eq!(node.fates(&packet(protocol, OUTSIDER, "192.168.0.201:7443")), "192.168.0.1:7443");
    }
}

#[test]
fn each_family_of_a_service_reaches_its_pods() {
    let (client, cluster_ip) = (ipv6(CLIENT).to_string(), SocketAddr::new(ipv6("10.213.1.1"), 80).to_string());
    let ipv6_node_port = format!("[{NODE_IPV6}]:30080");
    let ipv6_only = with(dual_stack(node_port("ab")), |service| service.families = vec![Family::Ipv6]);
    let sticky = with(dual_stack(node_port("ab")), |service| service.routing.affinity_seconds = Some(60));
    for (name, service, expected, relayed) in [
        ("dual-stack", dual_stack(node_port("ab")), ["a b"; 4], vec![]),
        ("dual-stack with affinity", sticky, ["a b"; 4], vec![]),
        ("IPv6", ipv6_only, ["rejected", "untranslated", "a b", "a b"], vec![]),
        // The kernel cannot translate between families, so the proxy takes the IPv6 clients.
        ("IPv4", node_port("ab"), ["a b", "a b", "rejected", "untranslated"], vec![ipv6_node_port.clone()]),
    ] {
        let node = TestNode::new([service]);
        let fates = [
            node.tcp(CLIENT, CLUSTER_IP),
            node.tcp(OUTSIDER, NODE_PORT),
            node.tcp(&client, &cluster_ip),
            node.tcp("2001:db8::7", &ipv6_node_port),
        ];
        assert_eq!(fates, expected, "{name}");
        assert_eq!(node.relayed(), relayed, "{name}");
    }
}

#[test]
fn endpoints_on_a_relaying_node_are_left_to_the_proxy() {
    let mut node = TestNode::new([service("ab")]);
    node.desired.nodes[1].mode = Mode::Relay;
    node.sync();
    assert_eq!(node.relayed(), [CLUSTER_IP]);
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "untranslated");
    assert_eq!(node.tcp(CLIENT, "10.214.2.2:5432"), REDIRECT);
    assert_eq!(node.fates(&packet("udp", CLIENT, "10.214.2.2:5432")), "rejected");

    node.set_services([service("ac")]);
    assert!(node.relayed().is_empty());
    assert_eq!(node.tcp(CLIENT, CLUSTER_IP), "a c");
}

#[test]
fn udp_flows_may_keep_a_terminating_endpoint() {
    let node = TestNode::new([with(service("abc"), |service| {
        service.ports[0].protocol = Protocol::Udp;
        endpoint(service, 1).terminating = true;
        endpoint(service, 2).ready = false;
    })]);
    assert_eq!(node.fates(&packet("udp", CLIENT, CLUSTER_IP)), "a");
    let kept = &node.planned().udp_targets[&CLUSTER_IP.parse().unwrap()];
    assert_eq!(Vec::from_iter(kept.iter().map(ToString::to_string)), ["10.214.1.2:8080", "10.214.2.2:8080"]);
}
