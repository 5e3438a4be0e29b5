//! Tests of the ruleset against the real kernel, in a network namespace of their own.

use std::net::{SocketAddr, SocketAddrV4};

use quorate_objects::{
    dual_stack::{DualStack, Family, Ipv6Ranges},
    ports::Protocol,
};
use quorate_proto::{random::Random as _, testing::SeededRandom};
use quorate_routing::network_policy::{Direction, Isolation, Peers, Rule};

use super::*;
use crate::{
    kernel::{
        netns::{run, run_in_netns},
        nft,
    },
    pod_network::PodNetwork,
    ruleset::{self, Frontend, Frontends, Inputs, Ruleset},
    service_table::{Affinity, ListenAddr},
};

mod concurrent_commit;

pub(super) fn network() -> PodNetwork {
    let [range, node_range, services] =
        ["10.214.0.0/16", "10.214.1.0/24", "10.213.0.0/16"].map(|range| range.parse().unwrap());
    let ipv6 = Ipv6Ranges { services: "fd00:1::/112".parse().unwrap(), pods: "fd00:2::/112".parse().unwrap() };
    PodNetwork {
        range,
        node_range,
        services,
        bridge: "quorate0".to_owned(),
        dual_stack: DualStack::new(services, range, Some(ipv6)),
        redirect_address: Ipv4Addr::new(10, 213, 0, 10),
    }
}

fn build(local_pods: &BTreeSet<Ipv4Addr>, frontends: &Frontends, policies: &PolicyTable) -> Vec<Ruleset> {
    let network = network();
    ruleset::build(&Inputs {
        network: &network,
        nodes: &[],
        local_pods,
        frontends,
        relayed: &BTreeSet::new(),
        redirect: SocketAddrV4::new(network.redirect_address, 1),
        builtin: &[],
        policies,
        guard: &ruleset::HostGuard::default(),
        // The rules for replication come and go, like those of Services.
        replication_peers: &local_pods.iter().skip(1).map(|_| "n2".to_owned()).collect(),
    })
}

/// Generates a ruleset from so few addresses that successive ones overlap.
fn generate(random: &SeededRandom, family: Family) -> Vec<Ruleset> {
    let dual_stack = network().dual_stack;
    let ip = |address| dual_stack.in_family(family, address).unwrap();
    let below = |limit: u8| u8::try_from(random.number() % u64::from(limit)).unwrap();
    let ipv4_pod = || Ipv4Addr::new(10, 214, 1, 2 + below(6));
    let pod = || ip(ipv4_pod());
    let frontend = |_| {
        let protocol = if below(2) == 0 { Protocol::Tcp } else { Protocol::Udp };
        let endpoints: BTreeSet<_> = (0..below(4)).map(|_| SocketAddr::new(pod(), 8080)).collect();
        let affinity = (below(3) == 0).then(|| Affinity { seconds: 1 + u32::from(below(2)), is_hashed: below(2) == 0 });
        let source_ranges = (below(3) == 0).then(|| (0..below(3)).map(|_| pod().into()).collect());
        let address = SocketAddr::new(ip(Ipv4Addr::new(10, 213, 1, below(3))), 80);
        (
            ListenAddr { protocol, address },
            Frontend { endpoints: endpoints.into_iter().collect(), affinity, source_ranges, ..Frontend::default() },
        )
    };
    let rule = |_| {
        let first = pod();
        let peers =
            Arc::new(Peers { id: format!("rule \"{}\"; drop", below(3)), ranges: vec![first..=first.max(pod())] });
        Rule {
            peers,
            ports: (below(2) == 0).then(|| (Protocol::Sctp, 80..=80 + u16::from(below(2)))),
            needs_host_port: below(2) == 0,
        }
    };
    let isolation =
        |direction| ((pod(), direction), Isolation { policies: Vec::new(), rules: (0..below(3)).map(rule).collect() });
    let mut frontends: Frontends = (0..5).map(frontend).collect();
    let endpoints: BTreeSet<_> = (0..below(3)).map(|_| SocketAddr::new(pod(), 0)).collect();
    frontends.insert(
        ListenAddr::all_ports(ip(Ipv4Addr::new(10, 213, 1, below(3)))),
        Frontend { endpoints: endpoints.into_iter().collect(), ..Frontend::default() },
    );
    build(
        &[ipv4_pod(), ipv4_pod()].into(),
        &frontends,
        &PolicyTable([Direction::Ingress, Direction::Egress, Direction::Ingress].map(isolation).into()),
    )
}

/// Lists the table's objects, with the elements of each in order.
fn installed(family: Family) -> BTreeSet<String> {
    let normalize = |object: &str| {
        let (head, elements) = object.split_once("elements = {").unwrap_or((object, ""));
        let elements: BTreeSet<_> = elements.split([',', '}']).map(str::trim).collect();
        format!("{} {elements:?}", head.trim().trim_end_matches(['}', '\n', '\t']))
    };
    let listed = run("nft", &format!("list table {} quorate", ruleset::keyword(family)));
    listed.split_once('{').unwrap().1.split("\n\n").map(normalize).collect()
}

#[test]
fn root_incremental_scripts_equal_a_full_replacement() {
    run_in_netns("data_plane::tests::in_a_namespace_of_its_own");
}

#[tokio::test]
#[ignore = "modifies nftables: the test above runs it in its own network namespace"]
async fn in_a_namespace_of_its_own() {
    assert_eq!(run("ip", "-4 route"), "", "not in an isolated network namespace");
    assert!(!nft::is_installed(Family::Ipv4));
    let (random, mut previous) = (SeededRandom::new(1), None::<Vec<Ruleset>>);
    for family in [Family::Ipv4, Family::Ipv6].into_iter().flat_map(|family| [family; 25]) {
        let next = generate(&random, family);
        assert_eq!(ruleset::script(&next, Some(&next)), "");
        let script = ruleset::script(&next, previous.as_deref());
        nft::apply(&script).await.unwrap_or_else(|error| panic!("{error}\n{script}"));
        let incremental = installed(family);
        nft::apply(&ruleset::script(&next, None)).await.unwrap();
        assert_eq!(incremental, installed(family), "{script}");
        previous = Some(next);
    }
    assert!(nft::is_installed(Family::Ipv4));
    run("nft", "flush table ip quorate");
    assert!(!nft::is_installed(Family::Ipv4));
}
