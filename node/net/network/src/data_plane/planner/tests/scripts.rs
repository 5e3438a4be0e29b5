//! Tests of the scripts: incremental updates, the recheck chains, and the absence of users' text.

use std::{collections::BTreeSet, sync::Arc};

use quorate_objects::ports::Protocol;
use quorate_proto::{random::Random as _, testing::SeededRandom};
use quorate_routing::{
    endpoints::{DEFAULT_AFFINITY_SECONDS, ServiceAddress, ServiceEndpoints},
    network_policy::{Direction, Peers, Rule},
};

use super::{
    fixture::*,
    policies::{isolate, rule},
};
use crate::topology::Mode;

/// Returns a Service with its own cluster IP and node port.
fn numbered(mut service: ServiceEndpoints, number: u8) -> ServiceEndpoints {
    service.name = format!("web-{number}");
    service.address = ServiceAddress::Cluster([10, 213, 1, number].into());
    service.ports[0].node_port = service.ports[0].node_port.map(|port| port + u16::from(number));
    service
}

fn below(random: &SeededRandom, limit: usize) -> usize {
    usize::try_from(random.number() >> 40).unwrap() % limit
}

fn random_service(random: &SeededRandom, number: u8) -> ServiceEndpoints {
    let pods = ["", "a", "b", "ab", "bc", "abc"][below(random, 6)];
    let mut service = numbered([service, service, node_port, load_balancer][below(random, 4)](pods), number);
    service.ports[0].protocol = [Protocol::Tcp, Protocol::Udp][below(random, 2)];
    service.routing.affinity_seconds = [None, None, Some(60), Some(DEFAULT_AFFINITY_SECONDS)][below(random, 4)];
    service.routing.external_local = below(random, 4) == 0;
    service.load_balancer.source_ranges = (below(random, 2) == 0).then(|| vec!["10.0.0.0/8".parse().unwrap()]);
    let service = if below(random, 2) == 0 { dual_stack(service) } else { service };
    if below(random, 3) == 0 { all_ports(service) } else { service }
}

/// [`TestNode::sync`] makes the comparison, and the model checks the order of the commands.
#[test]
fn incremental_scripts_equal_a_full_render() {
    let (random, mut node) = (SeededRandom::new(1), TestNode::new([]));
    let mut services = vec![None; 6];
    for step in 0..300 {
        match below(&random, 10) {
            0 => node.desired.nodes[1].mode = [Mode::Relay, Mode::Tunnel, Mode::Direct][below(&random, 3)],
            1 => node.desired.host_ports = vec![host_port(None, [80, 81][below(&random, 2)])],
            2 | 3 => {
                let peers = ["10.214.2.2", "10.214.2.0-10.214.2.9", "10.214.2.5-10.214.3.9"][below(&random, 3)];
                let mut rule = rule(&[peers], (below(&random, 2) == 0).then_some((Protocol::Tcp, 80..=81)));
                // The same rule of a policy selects other peers over time.
                Arc::get_mut(&mut rule.peers).unwrap().id = below(&random, 2).to_string();
                let direction = [Direction::Ingress, Direction::Egress][below(&random, 2)];
                isolate(&mut node, CLIENT, direction, vec![rule; below(&random, 2)]);
            }
            _ => {
                let index = below(&random, services.len());
                services[index] = (below(&random, 5) > 0).then(|| Arc::new(random_service(&random, index as u8)));
                node.desired.services = services.iter().flatten().cloned().collect();
            }
        }
        node.sync();
        assert!(step % 10 != 0 || node.sync().is_empty(), "an unchanged state needs no script");
    }
}

#[test]
fn endpoint_change_touches_only_the_elements_of_its_service() {
    let services =
        |pods| (1..=200).map(move |number| numbered(service(if number == 77 { pods } else { "ab" }), number));
    let mut node = TestNode::new(services("ab"));
    let script = node.set_services(services("ac"));
    assert_eq!(node.tcp(CLIENT, "10.213.1.77:80"), "a c");
    assert!(script.lines().all(|line| line.split(' ').nth(1) == Some("element")), "{script}");
    let mentioned: BTreeSet<_> = script.split(' ').filter(|word| word.starts_with("10.213.")).collect();
    assert_eq!(mentioned, ["10.213.1.77"].into(), "{script}");
}

#[test]
fn removing_everything_leaves_no_objects_behind() {
    let random = SeededRandom::new(2);
    let mut node = TestNode::new((0..20).map(|number| random_service(&random, number)));
    isolate(&mut node, CLIENT, Direction::Egress, vec![rule(&[OUTSIDER], None)]);
    node.desired.policies = Arc::default();
    node.set_services([]);
    assert_eq!(node.nftables, TestNode::new([]).nftables);
}

#[test]
fn either_chain_of_a_hook_suffices_for_a_new_connection() {
    let mut node = TestNode::new([load_balancer("ab")]);
    isolate(&mut node, CLIENT, Direction::Egress, vec![rule(&["10.214.2.2"], None)]);
    let packets = [
        packet("tcp", CLIENT, CLUSTER_IP),
        packet("udp", CLIENT, DNS),
        packet("tcp", CLIENT, "192.168.0.1:22"),
        packet("tcp", NODE, CLUSTER_IP),
        packet("tcp", OUTSIDER, NODE_PORT),
    ];
    let outcomes = |emptied: &[&String]| {
        let mut nftables = node.nftables.clone();
        for chain in emptied {
            // This is how a chain looks to a packet that overlaps a commit.
            nftables.apply(&format!("flush chain ip quorate {chain}"));
        }
        let with_random = |random| {
            packets.clone().map(|mut packet| {
                packet.random = random;
                packet.send(&mut nftables)
            })
        };
        [0, 1].map(with_random)
    };
    let chains = &node.nftables.0["ip"].chains;
    // The chain that counts handshakes decides nothing.
    let is_first = |name: &str| !name.ends_with("_recheck") && name != "handshakes";
    let first_chains = chains.iter().filter(|(name, chain)| chain.hook.is_some() && is_first(name));
    assert_eq!(first_chains.clone().count(), 6);
    for (name, chain) in first_chains {
        let recheck = format!("{name}_recheck");
        assert!(chains[&recheck].hook.as_ref().unwrap().priority > chain.hook.as_ref().unwrap().priority, "{name}");
        assert_eq!(outcomes(&[name]), outcomes(&[]), "{name}");
        assert_eq!(outcomes(&[&recheck]), outcomes(&[]), "{name}");
        assert_ne!(outcomes(&[name, &recheck]), outcomes(&[]), "no packet depends on {name}");
    }
}

#[test]
fn recheck_chains_test_the_connection_state_only_where_it_helps() {
    let node = TestNode::new([]);
    let chains = node.nftables.0.values().flat_map(|table| &table.chains);
    for (name, chain) in chains.filter(|(name, _)| name.ends_with("_recheck")) {
        let positions = chain.rules.iter().enumerate().filter(|(_, rule)| rule.contains("established"));
        let expected: &[usize] = if chain.hook.as_ref().unwrap().is_nat { &[] } else { &[0] };
        assert_eq!(Vec::from_iter(positions.map(|(position, _)| position)), expected, "{name}");
    }
}

#[test]
fn text_that_users_wrote_never_reaches_a_script() {
    const TEXT: &str = "users-text\" }\nflush ruleset; include \"$x\" #";
    let mut service = load_balancer("ab");
    service.routing.affinity_seconds = Some(60);
    service.load_balancer.source_ranges = Some(vec!["0.0.0.0/0".parse().unwrap()]);
    service.namespace = TEXT.to_owned();
    service.name = TEXT.to_owned();
    service.ports[0].name = Some(TEXT.to_owned());
    let endpoint = &mut service.ports[0].endpoints[1].endpoint;
    endpoint.pod = TEXT.to_owned();
    endpoint.node = TEXT.to_owned();
    endpoint.hostname = Some(TEXT.to_owned());
    let mut host_port = host_port(None, 81);
    host_port.namespace = TEXT.to_owned();

    let mut node = TestNode::new([]);
    node.desired.nodes[1].name = TEXT.to_owned();
    node.desired.nodes[1].zone = Some(TEXT.to_owned());
    node.desired.host_ports = vec![host_port];
    let mut scripts = node.set_services([service]);
    let peers = Arc::new(Peers { id: TEXT.to_owned(), ranges: vec![ip(OUTSIDER)..=ip(OUTSIDER)] });
    scripts += &isolate(
        &mut node,
        "10.214.1.2",
        Direction::Ingress,
        vec![Rule { peers, ports: None, needs_host_port: false }],
    );

    assert!(!scripts.contains("users") && !scripts.contains(['"', '$', '#']), "{scripts}");
    assert_eq!([OUTSIDER, CLIENT].map(|client| node.tcp(client, BALANCER)), ["a b", "b dropped"]);
}
