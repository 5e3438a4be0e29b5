//! IPv6 for nodes, pods, Services, policies and floating addresses.

use std::net::SocketAddr;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    netns::{Netns, RESPONSE_TIMEOUT, exchange},
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

use crate::{
    pod_network::{PORT, assert_echoes, assert_egress, assert_routed, pod_manifest, restart_daemons, shell},
    service_routing::{PROBE_TIMEOUT, apply_service, port_of, spread},
};

/// Starts a dual-stack cluster with a pod on each host, and returns the pods by their IPv6 addresses.
/// The engine sets up the network of the last one, because it uses the node's DNS.
fn start(flags: &str) -> (DevCluster, [Netns; 3]) {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok(&format!("dev up --dual-stack {flags}"));
    cluster.load_images();
    for (index, host) in HOSTS.into_iter().enumerate() {
        let mut pod = pod_manifest("default", &format!("web-{index}"), host, "web");
        pod["spec"]["dnsPolicy"] = json!(if index == 2 { "Default" } else { "ClusterFirst" });
        cluster.apply(&pod.to_string());
    }
    let pods = ["web-0", "web-1", "web-2"].map(|name| {
        let mut pod = Netns::pod(&cluster, "default", name);
        pod.address = at(&cluster.json(&format!("get pod {name}")).unwrap()["status"]["podIPs"][1]["ip"], 0).ip();
        pod.serve(PORT);
        pod
    });
    (cluster, pods)
}

fn at(address: &Value, port: u16) -> SocketAddr {
    SocketAddr::new(address.as_str().unwrap().parse().unwrap(), port)
}

fn host(number: u8, port: u16) -> SocketAddr {
    at(&json!(format!("fd00:10:99::{number}")), port)
}

#[test]
fn pods_and_services_have_both_families() {
    let (cluster, pods) = start("");
    let outside = Netns::outside();
    pods[1..].iter().for_each(|server| assert_routed(&pods[0], server));
    assert_routed(&pods[2], &pods[1]);
    assert_echoes(&pods[0].connect_within(pods[1].port(PORT), RESPONSE_TIMEOUT).unwrap().1, 8 << 20);
    assert_eq!(cluster.json("get node n1").unwrap()["spec"]["podCIDRs"][1], "fd00:10:214::100/120");

    let both = apply_service(&cluster, "both", 80, json!({"type": "NodePort", "ipFamilyPolicy": "PreferDualStack"}));
    let node_port = port_of(&both["ports"][0]["nodePort"]);
    let [ipv4, ipv6] = [0, 1].map(|index| at(&both["clusterIPs"][index], 80));
    for (client, to) in [(&pods[0], ipv4), (&pods[0], ipv6), (&Netns::host("n2"), ipv6), (&outside, host(1, node_port))]
    {
        wait_for("all endpoints", WAIT_TIMEOUT, || ensure(spread(client, to).len() == 3, to.to_string()));
    }
    assert!(exchange(&pods[0].udp_socket(ipv6).unwrap(), 1, RESPONSE_TIMEOUT).unwrap().client.is_ipv6());
    assert!(pods[0].tcp(SocketAddr::new(ipv6.ip(), 81)).unwrap_err().ends_with("ConnectionRefused"));

    let six = apply_service(&cluster, "six", 80, json!({"ipFamilies": ["IPv6"], "sessionAffinity": "ClientIP"}));
    let six = at(&six["clusterIP"], 80);
    assert!(six.is_ipv6() && spread(&pods[0], six).len() == 1);
    let lookup = |query: &str| cluster.run(&format!("exec web-0 -- nslookup {query}")).stdout;
    assert!(lookup("-type=aaaa six.default.svc.cluster.local").contains(&six.ip().to_string()));
    assert!(lookup(&six.ip().to_string()).contains("six.default.svc.cluster.local"));
    assert!(!lookup("-type=a six.default.svc.cluster.local").contains("Name:"));
    wait_for("the EndpointSlice", WAIT_TIMEOUT, || {
        let slices = cluster.run_ok("get endpointslices -l kubernetes.io/service-name=six -o yaml");
        ensure(slices.contains(&pods[1].address.to_string()) && !slices.contains("IPv4"), slices)
    });

    // An IPv4 Service accepts IPv6 clients on its node port.
    let four = apply_service(&cluster, "four", 80, json!({"type": "NodePort"}));
    let relayed = host(2, port_of(&four["ports"][0]["nodePort"]));
    assert!(wait_for("the node port", WAIT_TIMEOUT, || outside.tcp(relayed)).client.is_ipv4());

    // Pods reach other networks with their node's address.
    let mut server = Netns::outside();
    server.address = host(254, 0).ip();
    assert_egress(&cluster, "n1", host(1, 0).ip(), &pods[0], &server);

    let from = json!([{"ipBlock": {"cidr": "fd00:10:214::/112", "except": [format!("{}/128", pods[2].address)]}}]);
    let spec = json!({"ingress": [{"from": from}]});
    let policy =
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec});
    cluster.apply(&policy.to_string());
    for (client, to) in [(&pods[2], pods[0].port(PORT)), (&outside, relayed)] {
        wait_for("the policy", WAIT_TIMEOUT, || ensure(client.connect_within(to, PROBE_TIMEOUT).is_err(), "connected"));
    }
    assert_eq!(pods[1].tcp(pods[0].port(PORT)).unwrap().server, "web-0");
    let _ = cluster.run_ok("delete networkpolicy p");

    // The nodes find each other over IPv6 when IPv4 stops working between them.
    for host in HOSTS {
        let rule = "iif eth0 ip saddr 10.99.0.1-10.99.0.3 drop;";
        shell(
            &cluster,
            host,
            &format!("nft 'add table ip cut {{ chain in {{ type filter hook input priority 0; {rule} }}; }}'"),
        );
    }
    restart_daemons(&cluster);
    assert_routed(&pods[0], &pods[1]);
    assert_routed(&pods[1], &pods[2]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn ipv6_floating_address_moves_between_direct_nodes() {
    let (cluster, pods) = start("--pod-network direct");
    assert_routed(&pods[0], &pods[1]);
    assert!(shell(&cluster, "n1", &format!("ip route get {}", pods[1].address)).contains("via fd00:10:99::2 dev eth0"));

    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    let data = json!({"address-pool": "10.99.0.100-10.99.0.101, fd00:10:99::100-fd00:10:99::101"});
    cluster.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}).to_string());
    let local = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ipFamilyPolicy": "RequireDualStack"});
    apply_service(&cluster, "both", 80, local);
    apply_service(&cluster, "four", 80, json!({"type": "LoadBalancer"}));
    let (outside, floating) = (Netns::outside(), host(100, 80));
    for to in [SocketAddr::from(([10, 99, 0, 100], 80)), host(101, 80)] {
        wait_for("a floating address", WAIT_TIMEOUT, || outside.tcp(to));
    }
    assert_eq!(wait_for("the floating address", WAIT_TIMEOUT, || outside.tcp(floating)).client, host(254, 0).ip());

    let holder = wait_for("one holder", WAIT_TIMEOUT, || {
        let holds = |host: &&str| shell(&cluster, host, "ip address").contains("fd00:10:99::100/");
        <[_; 1]>::try_from(Vec::from_iter(HOSTS.into_iter().filter(holds))).map_err(|all| format!("{all:?}"))
    });
    let neighbor = || {
        let entry = std::process::Command::new("ip").args(["neigh", "show", "fd00:10:99::100"]).output().unwrap();
        String::from_utf8(entry.stdout).unwrap().split(' ').nth(4).unwrap().to_owned()
    };
    outside.tcp(floating).unwrap();
    let before = neighbor();
    shell(&cluster, holder[0], "ip link set eth0 down");
    // No client sends anything, so only the new holder's advertisement can update the entry.
    wait_for("the advertisement", WAIT_TIMEOUT, || ensure(neighbor() != before, before.clone()));
    wait_for("another node to take over", WAIT_TIMEOUT, || outside.tcp(floating));
}
