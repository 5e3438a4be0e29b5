//! Floating addresses on a real LAN: conflicts, the choice of the holder, and restarts and moves.

use std::{
    net::{SocketAddr, TcpStream},
    process::Command,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    netns::{Netns, exchange},
    output::CommandOutput,
    process,
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

use crate::{
    pod_network::{assert_echoes, shell, start_pods},
    service_routing::{PROBE_TIMEOUT, apply_service},
    workers::demote,
};

fn configure(cluster: &DevCluster, data: &Value) {
    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    cluster.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}).to_string());
}

/// Runs `ip` in the test's own network namespace.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn ip(arguments: &str) -> String {
    CommandOutput::capture(Command::new("ip").args(arguments.split(' ')), b"").expect_success()
}

fn holders(cluster: &DevCluster, address: &str) -> Vec<&'static str> {
    let holds = |host: &&str| shell(cluster, host, "ip address").contains(&format!(" {address}/32 "));
    HOSTS.into_iter().filter(holds).collect()
}

/// Waits until exactly one host other than `except` holds an address, and returns it.
fn wait_for_holder(cluster: &DevCluster, address: &str, except: &str) -> &'static str {
    wait_for("one holder", WAIT_TIMEOUT, || match holders(cluster, address)[..] {
        [holder] if holder != except => Ok(holder),
        ref all => Err(format!("{all:?}")),
    })
}

fn wait_for_output(cluster: &DevCluster, command: &str, expected: &str) {
    wait_for(expected, WAIT_TIMEOUT, || {
        let output = cluster.run(command).stdout;
        ensure(output.contains(expected), output)
    });
}

#[test]
fn addresses_in_use_are_not_announced_and_only_service_ports_answer() {
    let cluster = DevCluster::up();
    let (_pods, outside) = (start_pods(&cluster, ["n2"]), Netns::outside());
    // The pool starts with the nodes' addresses and that of the machine that runs the test.
    let pool = format!("10.99.0.0-10.99.0.3, {}, 10.99.0.100-10.99.0.101", outside.address);
    configure(&cluster, &json!({"address-pool": pool, "cluster-address": "10.99.0.2"}));
    apply_service(&cluster, "web", 80, json!({"type": "LoadBalancer"}));
    apply_service(&cluster, "pinned", 80, json!({"type": "LoadBalancer", "loadBalancerIP": "10.99.0.1"}));
    wait_for_output(&cluster, "get service web", " 10.99.0.100 ");
    wait_for_output(&cluster, "explain why service/pinned", "10.99.0.1 is an address of node n1");
    let floating = |port: u16| SocketAddr::from(([10, 99, 0, 100], port));
    wait_for("the Service", WAIT_TIMEOUT, || outside.tcp(floating(80)));
    for address in ["10.99.0.0", "10.99.0.1", "10.99.0.2", "10.99.0.3"] {
        assert_eq!(holders(&cluster, address), [""; 0], "{address}");
    }

    for host in HOSTS {
        Netns::host(host).serve(2222);
    }
    assert!(outside.tcp(floating(2222)).unwrap_err().ends_with("ConnectionRefused"));
    assert!(exchange(&outside.udp_socket(floating(2222)).unwrap(), 10, PROBE_TIMEOUT).is_err());

    // Another machine appears with the address: this end of the dev bridge, which goes with the cluster.
    let lan = ip(&format!("-o address show to {}", outside.address));
    let device = lan.split_whitespace().nth(1).unwrap();
    ip(&format!("address add 10.99.0.100/32 dev {device}"));
    wait_for_output(&cluster, "get events -o json", "10.99.0.100 is used by another machine");
    wait_for_holder(&cluster, "10.99.0.101", "");
    assert_eq!(holders(&cluster, "10.99.0.100"), [""; 0]);
}

#[test]
fn node_with_a_full_disk_gives_up_its_address() {
    const ADDRESS: &str = "10.99.0.99";
    let cluster = DevCluster::up();
    configure(&cluster, &json!({"cluster-address": ADDRESS}));
    let full = wait_for_holder(&cluster, ADDRESS, "");
    let disk = cluster.data_dir(full).parent().unwrap().display().to_string();
    // On a machine without loop devices, a host shares the machine's disk, which must not be filled.
    assert_eq!(shell(&cluster, full, &format!("stat -c %m {disk}")).trim(), disk);
    shell(&cluster, full, &format!("fallocate -l $(($(stat -f -c '%a*%S*99/100' {disk}))) {disk}/filler"));
    let mut writes = 0;
    wait_for("the address to move", WAIT_TIMEOUT * 3, || {
        // The node frees space, which a runaway log would take again.
        shell(&cluster, full, &format!("cat /dev/zero >>{disk}/filler || true"));
        writes += 1;
        let written = cluster.run(&format!("create configmap write-{writes} --from-literal key=value"));
        let all = holders(&cluster, ADDRESS);
        ensure(all.len() == 1 && all != [full], format!("{all:?}\n{written}"))
    });
    wait_for_output(&cluster, "problems", "outdated state, because the disk of its data directory is full");
}

#[test]
fn connections_survive_a_restart_and_a_handover() {
    let cluster = DevCluster::up();
    let (_pods, outside) = (start_pods(&cluster, HOSTS), Netns::outside());
    configure(&cluster, &json!({"address-pool": "10.99.0.100"}));
    apply_service(&cluster, "web", 80, json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    let floating = SocketAddr::from(([10, 99, 0, 100], 80));
    wait_for("the Service", WAIT_TIMEOUT, || outside.tcp(floating));
    cluster.settle();
    let first = wait_for_holder(&cluster, "10.99.0.100", "");
    let (greeting, stream) = outside.connect_within(floating, WAIT_TIMEOUT).unwrap();

    // The address and its guard stay while the daemon is down.
    Netns::host(first).serve(2222);
    process::terminate_or_kill(cluster.daemon_pid(first), WAIT_TIMEOUT);
    let lifetime = shell(&cluster, first, "ip -o address show to 10.99.0.100");
    assert!(lifetime.contains("10.99.0.100/32"), "{lifetime}");
    assert!(!["valid_lft 1sec", "valid_lft 2sec", "valid_lft 3sec"].iter().any(|short| lifetime.contains(short)));
    assert_echoes(&stream, 100);
    assert!(outside.tcp(SocketAddr::new(floating.ip(), 2222)).is_err());
    // Handover rules that the stopped daemon has left must not outlive the restart.
    shell(&cluster, first, "nft add table ip quorate_handover; nft add chain ip quorate_handover leftover");
    let _ = cluster.run_ok("dev up");
    cluster.settle();
    wait_for("the leftover rules to go", WAIT_TIMEOUT, || {
        let chains = shell(&cluster, first, "nft list chains");
        ensure(!chains.contains("leftover"), chains)
    });
    assert_eq!(wait_for_holder(&cluster, "10.99.0.100", ""), first);
    assert_echoes(&stream, 100);

    // The holder's pod stops being an endpoint, as in a rollout, and still finishes its connection.
    let index = HOSTS.into_iter().position(|host| host == first).unwrap();
    let _ = cluster.run_ok(&format!("label pod web-{index} app=old --overwrite"));
    let second = wait_for_holder(&cluster, "10.99.0.100", first);
    wait_for("the new holder", WAIT_TIMEOUT, || {
        let server = outside.tcp(floating)?.server;
        ensure(server != greeting.server, server)
    });
    assert_echoes(&stream, 100_000);

    // A stop that lasts ends with one other holder.
    process::terminate_or_kill(cluster.daemon_pid(second), WAIT_TIMEOUT);
    wait_for_holder(&cluster, "10.99.0.100", second);
}

#[test]
fn holder_is_on_the_subnet_of_the_address() {
    let cluster = DevCluster::up();
    shell(&cluster, "n3", "ip address add 10.98.0.3/24 dev eth0");
    configure(&cluster, &json!({"address-pool": "10.98.0.100-10.98.0.105"}));
    for number in 0..6 {
        apply_service(&cluster, &format!("web-{number}"), 80, json!({"type": "LoadBalancer"}));
    }
    let wait_for_all_on = |host: &str| {
        wait_for("the addresses", WAIT_TIMEOUT, || {
            let all: Vec<_> = (100..106).map(|last| holders(&cluster, &format!("10.98.0.{last}"))).collect();
            ensure(all.iter().all(|holders| *holders == [host]), format!("{all:?}"))
        });
    };
    wait_for_all_on("n3");
    shell(&cluster, "n1", "ip address add 10.98.0.1/24 dev eth0");
    shell(&cluster, "n3", "ip address del 10.98.0.3/24 dev eth0");
    wait_for_all_on("n1");

    // The only pod of a `Local` Service is on a node outside the subnet. The Service keeps its address.
    let _pods = start_pods(&cluster, ["n2"]);
    configure(&cluster, &json!({"address-pool": "10.98.0.100-10.98.0.106"}));
    apply_service(&cluster, "local", 80, json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    wait_for_output(&cluster, "get events -o json", "node n2 reports that 10.98.0.106 is outside its subnets");
    wait_for_output(&cluster, "get service local", " 10.98.0.106 ");
    assert_eq!(holders(&cluster, "10.98.0.106"), [""; 0]);
}

#[test]
fn cluster_address_is_held_by_a_node_that_serves_the_ingress() {
    const ADDRESS: &str = "10.99.0.99";
    let cluster = DevCluster::up();
    for host in ["n2", "n3"] {
        demote(&cluster, host);
    }
    // Another program has the Ingress port on the only member.
    Netns::host("n1").serve(80);
    configure(&cluster, &json!({"cluster-address": ADDRESS}));
    let spec = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}});
    let ingress =
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}, "spec": spec});
    cluster.apply(&ingress.to_string());

    // Each worker has a turn, so the result does not depend on which of them the hash prefers.
    let (outside, http) = (Netns::outside(), SocketAddr::from(([10, 99, 0, 99], 80)));
    let wait_for_only = |host: &str| {
        wait_for(&format!("{host} to hold the address"), WAIT_TIMEOUT, || {
            let all = holders(&cluster, ADDRESS);
            ensure(all == [host], format!("{all:?}"))
        });
    };
    for host in ["n2", "n3"] {
        let _ = cluster.run_ok(&format!("label node {host} quorate.dev/ingress=true"));
        wait_for_only(host);
        wait_for("the Ingress controller", WAIT_TIMEOUT, || {
            let connected = outside.enter(|| TcpStream::connect_timeout(&http, PROBE_TIMEOUT));
            connected.map(drop).map_err(|error| error.to_string())
        });
        let _ = cluster.run_ok(&format!("label node {host} quorate.dev/ingress=false --overwrite"));

        // The member still serves the API there, but the other program does not answer.
        wait_for_only("n1");
        wait_for("the port to be refused", WAIT_TIMEOUT, || match outside.tcp(http) {
            Ok(greeting) => Err(greeting.server),
            Err(error) => ensure(error.ends_with("ConnectionRefused"), error),
        });
    }
    wait_for_output(&cluster, "--endpoint 10.99.0.99:7443 status", "failed to bind port 80");
}
