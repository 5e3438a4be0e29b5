//! Changes to a running node's machine: the node repairs them or reports them, and undoes its own.

use std::{
    fs,
    io::{Read as _, Write as _},
    process::Command,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    netns::{Netns, RESPONSE_TIMEOUT},
    pods, process,
    wait::{ensure, wait_for},
};

use crate::{
    pod_network::{PORT, assert_echoes, pod_manifest, shell, start_pods},
    service_routing::cluster_address,
};

/// Waits until a node has a fault whose message contains `text`, or for `None`, until it lacks that fault.
fn wait_for_fault(cluster: &DevCluster, node: &str, fault: &str, text: Option<&str>) {
    wait_for(&format!("{fault} of {node} to be {text:?}"), WAIT_TIMEOUT, || {
        let node = cluster.json(&format!("get node {node}"))?;
        let conditions = node["status"]["conditions"].as_array().unwrap();
        let condition = conditions.iter().find(|condition| condition["type"] == fault);
        let message = condition.and_then(|condition| condition["message"].as_str());
        let is_expected = match text {
            Some(text) => message.is_some_and(|message| message.contains(text)),
            None => message.is_none(),
        };
        ensure(is_expected, format!("{message:?}"))
    });
}

#[test]
fn node_repairs_its_rules_settings_devices_and_routes() {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok("dev up --nodes 2");
    let [client, near, far] = start_pods(&cluster, ["n1", "n1", "n2"]);
    cluster.apply(&pods::service("web").replace("8080", &PORT.to_string()));
    let service = cluster_address(&cluster, "web");
    let outside = Netns::outside();
    outside.serve(PORT);
    let (_, stream) = wait_for("the Service", WAIT_TIMEOUT, || {
        client.connect_within(service, RESPONSE_TIMEOUT).map_err(|error| error.to_string())
    });

    // While the daemon is stopped, nothing but the kernel keeps the connection alive.
    let daemon = Pid::from_raw(cluster.daemon_pid("n1"));
    kill(daemon, Signal::SIGSTOP).unwrap();
    shell(&cluster, "n1", "nft flush ruleset");
    (&stream).write_all(b"x").unwrap();
    kill(daemon, Signal::SIGCONT).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    (&stream).read_exact(&mut [0]).unwrap();
    assert_echoes(&stream, 1000);
    // The old connection says nothing about the table, which the next change needs.
    wait_for("a new connection to the Service", WAIT_TIMEOUT, || client.tcp(service));

    for change in [
        "nft flush map ip quorate services",
        "nft flush chain ip quorate nat_prerouting; nft flush chain ip quorate nat_prerouting_recheck",
        "nft 'add table ip quorate { flags dormant; }'",
        "iptables -w -P FORWARD DROP; iptables -w -F; iptables -w -t nat -F",
        "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter; echo 0 >/proc/sys/net/ipv4/ip_forward",
        "echo 0 >/proc/sys/net/ipv4/conf/eth0/forwarding",
        "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables; ip link set quorate0 type bridge nf_call_iptables 0",
        "ip route flush proto 81; ip route delete local 10.213.0.0/16 table local",
        "ip link set quoratetun down",
        "ip link delete quoratetun",
        "ip link set quorate0 down",
        "ip link delete quorate0",
    ] {
        shell(&cluster, "n1", change);
        for target in [near.port(PORT), far.port(PORT), service, outside.port(PORT)] {
            wait_for(&format!("{target} after `{change}`"), WAIT_TIMEOUT, || client.tcp(target));
        }
    }
    cluster.apply(&pod_manifest("default", "late", "n1", "late").to_string());
    let late = Netns::pod(&cluster, "default", "late");
    wait_for("a connection from a new pod", WAIT_TIMEOUT, || late.tcp(far.port(PORT)));
}

#[test]
fn node_reports_what_it_cannot_repair_and_restores_its_settings() {
    let cluster = DevCluster::on_docker();
    let _ = cluster.run_ok("dev up --nodes 3 --pod-network direct");
    let route_localnet = |host: &str| shell(&cluster, host, "cat /proc/sys/net/ipv4/conf/eth0/route_localnet");
    let wait_for_route_localnet = |host: &str, value: &str| {
        wait_for("route_localnet", WAIT_TIMEOUT, || ensure(route_localnet(host).trim() == value, host));
    };
    wait_for_route_localnet("n2", "1");
    wait_for_route_localnet("n3", "1");

    // A route that appears later does not keep the daemon from starting. Release 0.2 kept no record.
    process::terminate_or_kill(cluster.daemon_pid("n3"), Duration::from_secs(10));
    fs::remove_file(cluster.data_dir("n3").join("sysctls.json")).unwrap();
    shell(&cluster, "n3", "ip route add 10.213.7.0/24 via 10.99.0.1; ip link delete quorate0");
    let _ = cluster.run_ok("dev up --nodes 3 --pod-network direct");
    wait_for("the bridge", WAIT_TIMEOUT, || {
        let addresses = shell(&cluster, "n3", "ip -4 -oneline address");
        ensure(addresses.contains("quorate0"), addresses.clone())
    });
    wait_for_fault(&cluster, "n3", "HostDegraded", Some("10.213.7.0/24"));
    shell(&cluster, "n3", "ip route delete 10.213.7.0/24; ip link set eth0 mtu 1400");
    wait_for_fault(&cluster, "n3", "HostDegraded", Some("eth0 has MTU 1400"));
    shell(&cluster, "n3", "ip link set eth0 mtu 1500");
    wait_for_fault(&cluster, "n3", "HostDegraded", None);

    // The daemon shares this mount namespace, so it cannot write the setting.
    let setting = "/proc/sys/net/ipv4/ip_forward";
    shell(&cluster, "n2", &format!("echo 0 >/run/off; mount --bind -o ro /run/off {setting}"));
    wait_for_fault(&cluster, "n2", "HostUnfit", Some("net.ipv4.ip_forward is 0"));
    let _ = cluster.run_ok("wait node/n2 --for condition=Ready=False");
    shell(&cluster, "n2", &format!("umount {setting}"));
    wait_for_fault(&cluster, "n2", "HostUnfit", None);

    for host in ["n3", "n2"] {
        let _ = cluster.run_ok(&format!("leave {host}"));
        wait_for_route_localnet(host, "0");
        assert_eq!(shell(&cluster, host, &format!("cat {setting}")), "1\n", "Docker needs forwarding");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn doctor_derives_the_pod_mtu_as_the_daemon_does() {
    let script = "mount -t sysfs sysfs /sys; ip link add up0 mtu 1400 type veth peer name up1; \
        for link in lo up0 up1; do ip link set $link up; done; ip address add 192.0.2.2/24 dev up0; \
        ip route add default via 192.0.2.1; \"$0\" doctor --simulated --data-dir \"$1\"";
    let data = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "sh", "-ec", script]);
    command.arg(quorate_tests::launch::binary().unwrap()).arg(data.path());
    let report = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(report.contains("ok    mtu       up0 has MTU 1400\n"), "{report}");
}
