use std::net::SocketAddr;

use futures_util::FutureExt as _;
use tokio::net::TcpListener;

use super::*;
use crate::proxy::netns::{alone, run};

const RULES: &str = "-w -t nat -S";

fn range(text: &str) -> Ipv4Net {
    text.parse().unwrap()
}

/// What becomes of a connection to this address: where the kernel says that it was meant to go, if it comes to the listener.
async fn handed_over(listener: &TcpListener, to: &str) -> String {
    let connected = async { tokio::join!(TcpStream::connect(to), listener.accept()) };
    let (client, accepted) = tokio::time::timeout(Duration::from_secs(20), connected).await.unwrap();
    let (_open, (stream, _)) = (client.unwrap(), accepted.unwrap());
    asked(&stream).unwrap().to_string()
}

#[tokio::test]
async fn nothing_is_captured_while_a_node_is_alone() {
    let known = |parts: &[(&str, &str)]| {
        let nodes = parts.iter().map(|(name, part)| ((*name).to_owned(), range(part))).collect();
        Arc::new(PodAddresses { nodes, ..PodAddresses::default() })
    };
    let (sender, pods) = watch::channel(known(&[("n1", "10.214.1.0/24")]));
    assert_eq!(has_company(pods.clone()).now_or_never(), None);
    sender.send_replace(known(&[("n1", "10.214.1.0/24"), ("n2", "10.214.2.0/24")]));
    assert!(has_company(pods).await);
}

#[test]
fn the_kernel_hands_over_what_is_meant_for_pods_of_other_nodes() {
    alone("proxy::kernel::redirect::tests::in_a_namespace_of_its_own");
}

#[tokio::test]
#[ignore = "changes routes and the firewall: run by the test above, in a network namespace of its own"]
async fn in_a_namespace_of_its_own() {
    assert_eq!(run("ip", "-4 route"), "", "not in a namespace of its own");
    for words in [
        "link set lo up",
        "link add quorate0 type veth peer name v1",
        "address add 10.214.1.1/24 dev quorate0",
        "link set quorate0 up",
    ] {
        run("ip", words);
    }
    // What somebody else has there.
    run("iptables", "-w -t nat -A OUTPUT -d 192.0.2.1/32 -j RETURN");
    let before = run("iptables", RULES);
    run("iptables", "-w -P INPUT DROP");
    run("iptables", "-w -A INPUT -i lo -j ACCEPT");
    let filter_before = run("iptables", "-w -S");

    let network = PodNetwork {
        range: range("10.214.0.0/16"),
        own: range("10.214.1.0/24"),
        services: range("10.213.0.0/16"),
        bridge: "quorate0".to_owned(),
        through: Ipv4Addr::new(10, 213, 0, 10),
    };
    local_route::add(range("10.213.0.0/16")).await.unwrap();
    let listener = TcpListener::bind((network.through, 0)).await.unwrap();
    let SocketAddr::V4(to) = listener.local_addr().unwrap() else { panic!() };
    let mut rules = Rules::default();
    rules.keep(&network, to).await.unwrap();
    // There is no way to the other nodes' pods, not even a default route.
    local_route::reach(network.range).await.unwrap();
    local_route::reach(network.range).await.unwrap();
    assert_eq!(handed_over(&listener, "10.214.2.9:5432").await, "10.214.2.9:5432");

    // A pod of this node is reached as ever.
    let pod = TcpListener::bind("10.214.1.1:0").await.unwrap();
    let (client, accepted) = tokio::join!(TcpStream::connect(pod.local_addr().unwrap()), pod.accept());
    assert_eq!(client.unwrap().local_addr().unwrap(), accepted.unwrap().1);

    // Looked at again, they stay as they are; and they come back when a firewall has removed them, or a part.
    let made = run("iptables", RULES);
    for removal in ["-w -t nat -S", "-w -t nat -D OUTPUT 1", "-w -t nat -F"] {
        run("iptables", removal);
        rules.keep(&network, to).await.unwrap();
        assert_eq!(handed_over(&listener, "10.214.3.1:22").await, "10.214.3.1:22", "after {removal}");
        if !removal.ends_with("-F") {
            assert_eq!(run("iptables", RULES), made, "after {removal}");
        }
    }
    run("iptables", "-w -t nat -A OUTPUT -d 192.0.2.1/32 -j RETURN");

    // The next start of the node knows of none, and takes them over.
    Rules::default().keep(&network, to).await.unwrap();
    assert_eq!(run("iptables", RULES), made);

    // Pods reach services though the firewall lets nobody else in, also after it was made anew.
    for _ in 0..2 {
        rules.admit(&network).await.unwrap();
        let filter = run("iptables", "-w -S");
        assert!(filter.contains("-A INPUT -i quorate0 -j QUORATE-PODS\n"), "{filter}");
        assert!(filter.contains("-A QUORATE-PODS -d 10.213.0.0/16 -j ACCEPT\n"), "{filter}");
        assert!(filter.contains("-A FORWARD -i quorate0 -j QUORATE-PODS\n"), "{filter}");
        assert!(filter.contains("-A QUORATE-PODS -d 10.214.0.0/16 ! -p tcp -j REJECT"), "{filter}");
        run("iptables", "-w -D INPUT -i quorate0 -j QUORATE-PODS");
    }
    // So does a node that is alone, unless another one left them.
    iptables::remove_strange(network.own).await.unwrap();
    assert_eq!(run("iptables", RULES), made);
    iptables::remove_strange(range("10.214.2.0/24")).await.unwrap();
    assert_eq!(run("iptables", RULES), before);
    release(network.range).await.unwrap();
    assert_eq!(run("iptables", "-w -S"), filter_before);
    assert_eq!(run("iptables", RULES), before);
    assert!(!run("ip", "-4 rule").contains("20306"));
    release(network.range).await.unwrap();
}
