use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::PathBuf,
    time::Duration,
};

use quorate_objects::dual_stack::DualStack;
use quorate_proto::ids::NodeId;

use super::*;
use crate::{
    kernel::{
        netns::{run, run_in_netns},
        nft, sysctl,
    },
    pod_network::PodNetwork,
    topology::Mode,
};

#[test]
fn manual_lists_every_requirement_with_its_condition() {
    let manual = include_str!("../../../../../docs/reference/nodes.md");
    let (_, section) = manual.split_once("## Requirements").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| `"));
    let rows: Vec<&str> = rows.collect();
    assert_eq!(rows.len(), Requirement::ALL.len());
    for (row, requirement) in rows.into_iter().zip(Requirement::ALL) {
        let condition = if requirement.row().is_essential { "HostUnfit" } else { "HostDegraded" };
        assert!(row.starts_with(&format!("| `{}` |", requirement.name())), "{row}");
        assert!(row.contains(&format!("| `{condition}` |")), "{row}");
    }
}

fn reconciler(mode: Mode) -> HostReconciler {
    assert_eq!(run("ip", "-4 route"), "", "not in an isolated network namespace");
    let network = PodNetwork {
        range: "10.214.0.0/16".parse().unwrap(),
        node_range: "10.214.1.0/24".parse().unwrap(),
        services: "10.213.0.0/16".parse().unwrap(),
        dual_stack: DualStack::default(),
        bridge: "quorate0".to_owned(),
        redirect_address: Ipv4Addr::new(10, 213, 0, 10),
    };
    // As on a full disk, the record of the original settings cannot be written.
    HostReconciler::new(
        HostConfig { network, mode, mtu: 1400, address: None },
        None,
        PathBuf::from("/proc/nonexistent/file"),
    )
}

#[test]
fn root_links_and_routes_are_repaired_after_a_notification() {
    run_in_netns("host::tests::change_links_and_routes");
}

#[tokio::test]
#[ignore = "modifies links and routes: the test above runs it in its own network namespace"]
async fn change_links_and_routes() {
    let mut host = reconciler(Mode::Relay);
    let topology = Topology { node: NodeId(1), nodes: Vec::new(), addresses: Vec::new(), local_pods: BTreeSet::new() };
    run("ip", "link add quorate_0 type veth peer name pod");
    for change in [
        "link set pod up",
        "link delete quorate0",
        "link set quorate0 down",
        "link set quorate0 mtu 1000",
        "address flush dev quorate0",
        "route delete 10.214.1.0/24",
        "route delete local 10.213.0.0/16 table local",
    ] {
        sysctl::write("ipv4/ip_forward", "0").unwrap();
        run("ip", change);
        host.changed().await;
        assert!(host.detect_drift().needs_plan, "{change}");
        host.sync(topology.clone()).await.unwrap();
        assert_eq!(sysctl::read("ipv4/ip_forward").unwrap(), "1");
        assert!(run("ip", "link show quorate_0").contains("master quorate0"), "{change}");
        assert!(run("ip", "link show quorate0").contains("mtu 1500"), "{change}");
        assert!(run("ip", "route get 10.214.1.7").contains("dev quorate0"), "{change}");
        assert!(run("ip", "route get 10.213.0.1").starts_with("local"), "{change}");
    }
}

#[test]
fn root_only_foreign_transactions_count_and_connections_survive_them() {
    run_in_netns("host::tests::change_the_ruleset");
}

#[tokio::test]
#[ignore = "modifies nftables: the test above runs it in its own network namespace"]
async fn change_the_ruleset() {
    let mut host = reconciler(Mode::Tunnel);
    run("ip", "link set lo up");
    // The notifications of so many elements can overflow the socket.
    let elements: Vec<String> = (0..30_000).map(|number| Ipv4Addr::from_bits(number).to_string()).collect();
    let script = "add table ip quorate
        add set ip quorate large { type ipv4_addr; }
        add chain ip quorate output { type nat hook output priority -105; }
        add chain ip quorate translate
        add rule ip quorate output jump translate
        add rule ip quorate translate tcp dport 80 dnat to 127.0.0.1:8080\n";
    host.apply_ruleset(script).await.unwrap();
    // An unprivileged process cannot send a larger transaction.
    for chunk in elements.chunks(5000) {
        let script = format!("add element ip quorate large {{ {} }}\n", chunk.join(", "));
        host.apply_ruleset(&script).await.unwrap();
    }
    run("nft", "add table ip other");
    assert!(!host.detect_drift().is_ruleset_lost);

    let listener = TcpListener::bind("127.0.0.1:8080").unwrap();
    let mut client = TcpStream::connect("127.0.0.1:80").unwrap();
    let (mut server, _) = listener.accept().unwrap();
    for change in ["delete element ip quorate large { 0.0.0.7 }", "flush ruleset"] {
        run("nft", change);
        host.changed().await;
        assert!(host.detect_drift().is_ruleset_lost, "{change}");
    }
    server.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    client.write_all(b"x").unwrap();
    server.read_exact(&mut [0]).unwrap();

    // An operator can still load a saved ruleset.
    nft::apply(&format!("flush ruleset\n{}", run("nft", "list ruleset"))).await.unwrap();
}
