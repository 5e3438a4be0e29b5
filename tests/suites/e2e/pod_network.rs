//! Pod network tests: every pod reaches every pod by its own address, in each mode and through NAT.

use std::{
    env, fs,
    io::{Read as _, Write as _},
    net::{IpAddr, TcpStream},
    os::unix::fs::PermissionsExt as _,
    thread,
    time::Duration,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    netns::{Netns, RESPONSE_TIMEOUT, exchange},
    output::CommandOutput,
    pods, process,
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

/// The port of the test's servers in pods.
pub(crate) const PORT: u16 = 7000;

/// Returns an idle pod on a host.
pub(crate) fn pod_manifest(namespace: &str, name: &str, host: &str, app: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "labels": {"app": app}},
        "spec": {"nodeName": host, "terminationGracePeriodSeconds": 1, "containers": [{"name": "hello", "image": "shop/hello:1"}]},
    })
}

/// Starts the pods `web-0`, `web-1` and so on, one for each entry of `hosts`. They serve [`PORT`].
pub(crate) fn start_pods<const COUNT: usize>(cluster: &DevCluster, hosts: [&str; COUNT]) -> [Netns; COUNT] {
    cluster.load_images();
    let manifests =
        hosts.iter().enumerate().map(|(index, host)| pod_manifest("default", &format!("web-{index}"), host, "web"));
    cluster.apply(&manifests.map(|pod| pod.to_string()).collect::<String>());
    let pods = std::array::from_fn(|index| Netns::pod(cluster, "default", &format!("web-{index}")));
    pods.iter().for_each(|pod| pod.serve(PORT));
    pods
}

pub(crate) fn shell(cluster: &DevCluster, host: &str, script: &str) -> String {
    CommandOutput::capture(cluster.command(&format!("dev exec {host} -- sh -ec")).arg(script), b"").expect_success()
}

/// Restarts the daemons of all hosts, one at a time.
pub(crate) fn restart_daemons(cluster: &DevCluster) {
    for host in HOSTS {
        process::terminate_or_kill(cluster.daemon_pid(host), Duration::from_secs(1));
        let _ = cluster.run_ok("dev up");
    }
}

/// Sends `size` bytes through an echo connection and compares them.
pub(crate) fn assert_echoes(stream: &TcpStream, size: usize) {
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let sent: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
    let mut received = vec![0; size];
    thread::scope(|scope| {
        scope.spawn(|| (&*stream).write_all(&sent).unwrap());
        (&*stream).read_exact(&mut received).unwrap();
    });
    assert!(sent == received, "the echo differs");
}

/// Checks TCP and UDP between two pods, without translation.
pub(crate) fn assert_routed(client: &Netns, server: &Netns) {
    let greeting = wait_for("a connection between pods", WAIT_TIMEOUT, || client.tcp(server.port(PORT)));
    assert_eq!((&greeting.server, greeting.client), (&server.name, client.address));
    // The larger datagram is fragmented.
    for size in [10, 4000] {
        assert_eq!(exchange(&client.udp_socket(server.port(PORT)).unwrap(), size, RESPONSE_TIMEOUT).unwrap(), greeting);
    }
    assert!(client.tcp(server.port(PORT + 1)).unwrap_err().ends_with("ConnectionRefused"));
}

/// Checks that a pod reaches `outside` with its host's address despite a default-deny firewall, and
/// that an administrator's rule overrides that even after the node has reinstalled its own.
pub(crate) fn assert_egress(cluster: &DevCluster, host: &str, host_address: IpAddr, pod: &Netns, outside: &Netns) {
    let program = if host_address.is_ipv4() { "iptables" } else { "ip6tables" };
    let iptables = |arguments: &str| shell(cluster, host, &format!("{program} -w {arguments}"));
    let connect = || pod.tcp(outside.port(PORT));
    outside.serve(PORT);
    iptables("-P FORWARD DROP");
    assert_eq!(wait_for("an outbound connection", WAIT_TIMEOUT, connect).client, host_address);

    let block = format!("FORWARD -d {} -j DROP", outside.address);
    iptables("-F FORWARD");
    iptables(&format!("-I {block}"));
    wait_for("the rules to return", WAIT_TIMEOUT, || ensure(iptables("-S FORWARD").contains("EGRESS"), "no jump"));
    assert!(connect().is_err(), "{}", iptables("-S"));
    iptables(&format!("-D {block}"));
    assert_eq!(connect().unwrap().client, host_address);
}

#[test]
fn pods_reach_each_other_without_translation() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    for host in HOSTS {
        shell(&cluster, host, "ip link set eth0 mtu 1400");
    }
    restart_daemons(&cluster);
    let pods = start_pods(&cluster, ["n1", "n1", "n2", "n3"]);
    assert_eq!(cluster.run_ok("exec web-0 -- busybox ip link show eth0").split(' ').nth(4), Some("1300"));

    for enabled in ["0", "1"] {
        for host in HOSTS {
            shell(&cluster, host, &format!("echo {enabled} >/proc/sys/net/bridge/bridge-nf-call-iptables"));
        }
        pods[1..].iter().for_each(|server| assert_routed(&pods[0], server));
        assert_routed(&pods[3], &pods[2]);
    }
    let _ = cluster.run_ok(&format!("exec web-0 -- busybox ping -c 1 -W 5 {}", pods[2].address));
    for host in HOSTS {
        assert_eq!(Netns::host(host).tcp(pods[2].port(PORT)).unwrap().server, "web-2", "from {host}");
    }

    // A lossy path, and then one that is narrower than the hosts' interfaces, and that reports nothing.
    let (_, stream) = pods[0].connect_within(pods[2].port(PORT), RESPONSE_TIMEOUT).unwrap();
    assert_echoes(&stream, 32 << 20);
    // As on a real link, the rules must see single datagrams.
    shell(&cluster, "n1", "ip link set eth0 gso_max_segs 1");
    let lossy = "type filter hook prerouting priority 0; iif eth0 udp dport 7443 numgen random mod 100 == 0 drop;";
    shell(&cluster, "n2", &format!("nft 'add table ip lossy {{ chain in {{ {lossy} }}; }}'"));
    assert_echoes(&stream, 16 << 20);
    shell(&cluster, "n2", "nft delete table ip lossy");
    shell(
        &cluster,
        "n2",
        "nft 'add table ip narrow { chain in { type filter hook prerouting priority 0; iif eth0 ip saddr 10.99.0.1 udp dport 7443 udp length > 1289 drop; }; }'",
    );
    assert_echoes(&stream, 1 << 20);
    shell(&cluster, "n2", "nft delete table ip narrow");

    // A firewall reload removes all rules, and ufw then drops by default.
    shell(&cluster, "n2", "nft flush ruleset; iptables -w -P FORWARD DROP");
    assert_routed(&pods[0], &pods[2]);
    wait_for("the ruleset to return", WAIT_TIMEOUT, || {
        ensure(shell(&cluster, "n2", "nft list tables").contains("quorate"), "no table")
    });
    // Docker's rules for outbound traffic are gone too, and Docker does not restore them.
    assert_egress(&cluster, "n2", Netns::host("n2").address, &pods[2], &Netns::outside());

    let state = || shell(&cluster, "n3", "nft list tables; ip link; ip route; iptables-save");
    let has_state = |state: &str| ["table ip quorate", "quoratetun", "QUORATE"].map(|name| state.contains(name));
    assert_eq!(has_state(&state()), [true; 3]);
    let _ = cluster.run_ok("leave n3");
    wait_for("the node to clean up", WAIT_TIMEOUT, || ensure(has_state(&state()) == [false; 3], state()));
}

#[test]
fn only_a_permanent_nft_failure_selects_relay_mode() {
    let cluster = DevCluster::single_node();
    let tables = || shell(&cluster, "n1", "nft list tables");
    wait_for("the ruleset", WAIT_TIMEOUT, || ensure(tables().contains("quorate"), "no table"));
    let programs = tempfile::tempdir_in("/var/tmp").unwrap();
    let (nft, path) =
        (programs.path().join("nft"), format!("{}:{}", programs.path().display(), env::var("PATH").unwrap()));
    let start_with = |failure: &str| {
        fs::write(&nft, format!("#!/bin/sh\n[ \"$1\" = --check ] && {failure}\nexec /usr/sbin/nft \"$@\"\n")).unwrap();
        fs::set_permissions(&nft, fs::Permissions::from_mode(0o755)).unwrap();
        CommandOutput::capture(cluster.command("dev up --nodes 1").env("PATH", &path), b"")
    };
    process::terminate_or_kill(cluster.daemon_pid("n1"), Duration::from_secs(1));

    for (failure, cause) in [("kill -KILL $$", "was killed"), ("exec sleep 600", "`nft`: timed out")] {
        let stderr = start_with(failure).stderr;
        assert!(stderr.contains("the daemon of n1 exited") && stderr.contains(cause), "{stderr}");
        assert!(tables().contains("quorate"), "the ruleset must survive `{failure}`");
    }
    let _ = start_with("exit 1").expect_success();
    let _ = cluster.run_ok("wait node/n1 --for condition=PodNetworkRelayed");
}

#[test]
fn direct_nodes_use_routes_and_a_relaying_node_stays_reachable() {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok("dev up --nodes 2 --pod-network direct");
    let _ = cluster.run_ok("dev up --nodes 3 --pod-network relay");
    let pods = start_pods(&cluster, HOSTS);
    assert_routed(&pods[0], &pods[1]);
    assert!(shell(&cluster, "n1", &format!("ip route get {}", pods[1].address)).contains("via 10.99.0.2 dev eth0"));
    let _ = cluster.run_ok("wait node/n3 --for condition=PodNetworkRelayed");

    cluster.apply(&pods::service("web").replace("8080", &PORT.to_string()));
    let service = crate::service_routing::cluster_address(&cluster, "web");
    for client in &pods {
        for server in &pods {
            assert_eq!(wait_for("a connection", WAIT_TIMEOUT, || client.tcp(server.port(PORT))).server, server.name);
        }
        wait_for("the Service", WAIT_TIMEOUT, || client.tcp(service));
        let _ = cluster.run_ok(&format!("exec {} -- nslookup -type=a web.default.svc.cluster.local", client.name));
    }

    // The relay is no way around a policy, and the relaying node starts no pod that one selects.
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": {}});
    cluster.apply(&policy.to_string());
    wait_for("the policy to apply", WAIT_TIMEOUT, || ensure(pods[2].tcp(pods[0].port(PORT)).is_err(), "connected"));
    cluster.apply(&pod_manifest("default", "late", "n3", "late").to_string());
    wait_for("the reason", WAIT_TIMEOUT, || {
        let explanation = cluster.run_ok("explain why pod/late");
        ensure(explanation.contains("cannot enforce the network policy deny"), explanation)
    });
}

#[test]
fn nodes_behind_nat_reach_each_other_through_a_third() {
    let cluster = DevCluster::up();
    for host in ["n2", "n3"] {
        let rules = "iif eth0 ip saddr { 10.99.0.2, 10.99.0.3 } drop; iif eth0 ct state new ip saddr 10.99.0.1 drop;";
        shell(
            &cluster,
            host,
            &format!("nft 'add table ip nat_box {{ chain in {{ type filter hook input priority 0; {rules} }}; }}'"),
        );
    }
    restart_daemons(&cluster);
    cluster.wait_for_voters();
    let pods = start_pods(&cluster, HOSTS);
    for (client, server) in [(0, 1), (1, 2), (2, 1), (2, 0)] {
        assert_routed(&pods[client], &pods[server]);
    }
    assert_echoes(&pods[1].connect_within(pods[2].port(PORT), RESPONSE_TIMEOUT).unwrap().1, 8 << 20);
    for node in 1..=3 {
        let hostname = wait_for("a command to run on n3", WAIT_TIMEOUT, || {
            let output = cluster.run(&format!("--endpoint 10.99.0.{node}:7443 exec web-2 -- hostname"));
            ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
        });
        assert_eq!(hostname, "web-2\n");
    }
}
