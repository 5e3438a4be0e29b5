//! The pod network of a machine that has neither Docker nor iptables, and what a reset leaves of it.

use std::{net::SocketAddr, process::Command, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_tests::{
    e2e::{
        cluster::WAIT_TIMEOUT,
        netns::Netns,
        output::CommandOutput,
        pods, process,
        wait::{ensure, wait_for},
    },
    launch,
};
use serde_json::json;

use super::{cluster_with, wait_for_output};
use crate::{
    pod_network::{PORT, pod_manifest, shell},
    service_routing::cluster_address,
};

/// Makes a host that has just booted a machine without iptables and forwarding, with a local name server and
/// with the bridge of an earlier node.
const PREPARE: &str = r#"
for directory in /etc /usr/sbin; do
  layer=/run/overlay$directory
  mkdir -p $layer/upper $layer/work
  mount -t overlay overlay -o lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work $directory
done
rm -rf /usr/sbin/iptables* /usr/sbin/ip6tables* /etc/quorate /etc/resolv.conf /etc/sysctl.conf /etc/sysctl.d
echo nameserver 127.0.0.53 >/etc/resolv.conf
rm -f /run/systemd/resolve/resolv.conf
echo 0 >/proc/sys/net/ipv4/ip_forward
ip link add quorate0 mtu 9000 type bridge
ip address add 10.9.9.1/24 dev quorate0
"#;

const DENY_INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Ingress]}
";

/// Time after which a connection counts as dropped.
const SILENCE: Duration = Duration::from_secs(1);

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn pod_network_needs_neither_docker_nor_iptables_and_routes_only_for_pods() {
    let cluster = cluster_with("native");
    cluster.load_images();
    let _ = cluster.run_ok("dev kill --power n1");
    let _ = cluster.run_ok("dev start --no-daemon n1");
    shell(&cluster, "n1", PREPARE);
    let _ = cluster.run_ok("dev up");

    let mut web = pod_manifest("default", "web", "n1", "web");
    web["spec"]["containers"][0]["ports"] = json!([{"containerPort": PORT, "hostPort": 8000}]);
    let mut client = pod_manifest("default", "client", "n1", "client");
    client["spec"]["dnsPolicy"] = json!("Default");
    cluster.apply(&format!("{web}{client}"));
    cluster.apply(&pods::service("web").replace("8080", &PORT.to_string()));
    let [web, client] = ["web", "client"].map(|name| Netns::pod(&cluster, "default", name));
    let (host, outside, service) = (Netns::host("n1"), Netns::outside(), cluster_address(&cluster, "web"));
    web.serve(PORT);
    outside.serve(PORT);
    let connect = |from: &Netns, to: SocketAddr| wait_for("a connection", WAIT_TIMEOUT, || from.tcp(to));
    let wait_for_drop = |from: &Netns, to: SocketAddr| {
        wait_for("a drop", WAIT_TIMEOUT, || ensure(from.connect_within(to, SILENCE).is_err(), "it connects"));
    };

    assert_eq!(connect(&client, service).client, client.address);
    assert_eq!(connect(&web, service).server, "web");
    assert_eq!(connect(&outside, host.port(8000)).client, outside.address);
    assert_eq!(connect(&client, outside.port(PORT)).client, host.address);
    assert_eq!(cluster.run_ok("exec client -- cat /etc/resolv.conf"), "nameserver 10.213.0.10\n");
    let bridge = shell(&cluster, "n1", "ip address show quorate0; cat /proc/sys/net/ipv6/conf/quorate0/accept_ra");
    assert!(bridge.contains("mtu 1400") && !bridge.contains("10.9.9.") && bridge.ends_with("\n0\n"), "{bridge}");

    // A neighbour that uses the node as its router gets through only while the rules are missing.
    let route = ["route", "add", &web.address.to_string(), "via", "10.99.0.1"];
    let _ = CommandOutput::capture(Command::new("ip").args(route), b"").expect_success();
    assert!(outside.connect_within(web.port(PORT), SILENCE).is_err());
    let daemon = Pid::from_raw(cluster.daemon_pid("n1"));
    kill(daemon, Signal::SIGSTOP).unwrap();
    shell(&cluster, "n1", "nft flush ruleset");
    connect(&outside, web.port(PORT));
    kill(daemon, Signal::SIGCONT).unwrap();
    wait_for_drop(&outside, web.port(PORT));
    shell(&cluster, "n1", "ip link delete quorate0");
    assert_eq!(connect(&client, outside.port(PORT)).client, host.address);

    // A restarted daemon knows that forwarding is on because of it.
    process::terminate_and_wait(cluster.daemon_pid("n1"));
    let _ = cluster.run_ok("dev up");
    connect(&client, web.port(PORT));
    assert!(outside.connect_within(web.port(PORT), SILENCE).is_err());
    cluster.apply(DENY_INGRESS);
    wait_for_drop(&client, web.port(PORT));
    assert!(outside.connect_within(host.port(8000), SILENCE).is_err());

    let quorate = format!("dev exec n1 -- {}", launch::binary().unwrap().display());
    let data = format!("--data-dir {}", cluster.data_dir("n1").display());
    let report = wait_for_output(&cluster, &format!("{quorate} doctor {data}"), "ok    host");
    assert!(report.contains("ok    runtime"), "{report}");
    process::terminate_and_wait(cluster.daemon_pid("n1"));
    let _ = cluster.run_ok(&format!("{quorate} reset --yes {data}"));
    // This test keeps the pods' namespaces open, and with them their interfaces.
    let state = "nft list tables; ip link | grep -E 'quorate(0|tun)' || true; grep /data/ /proc/mounts || true; \
        cat /proc/sys/net/ipv4/ip_forward";
    assert_eq!(shell(&cluster, "n1", state), "0\n");
    assert!(!cluster.data_dir("n1").exists());
    assert!(pods::containers(&cluster).is_empty());
}
