//! Address change test: all nodes get new addresses at once and rediscover each other, including
//! one that has lost its store.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    process::{Child, Command, Stdio},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods, process,
    wait::{ensure, format_elapsed, now, wait_for},
};

/// A daemon that the test started on a host. It is killed on drop.
struct Daemon(Child);

impl Daemon {
    fn start(cluster: &DevCluster, host: &str, words: &str) -> Self {
        let log = fs::File::create(cluster.directory().join(format!("{host}.log"))).unwrap();
        let mut command = cluster.command(&format!("dev exec {host} -- {words}"));
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // The process on the host itself exits with the host.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn renumbered_nodes_reconnect_and_restore_lost_store() {
    renumber(&DevCluster::up(), ["10.99.0.11", "10.99.0.12", "10.99.0.13"], "24");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn nodes_reconnect_on_a_network_with_only_ipv6() {
    let cluster = DevCluster::up();
    let client_address = "addr add fd00:98::1/64 dev qdev0 nodad";
    assert!(Command::new("ip").args(client_address.split(' ')).status().unwrap().success());
    renumber(&cluster, ["fd00:98::11", "fd00:98::12", "fd00:98::13"], "64 nodad");
}

/// Gives each host one of `addresses` as its only address. `prefix` follows it in `ip addr add`.
fn renumber(cluster: &DevCluster, addresses: [&str; 3], prefix: &str) {
    let endpoints = addresses.map(|address| SocketAddr::new(address.parse::<IpAddr>().unwrap(), 7443));
    cluster.apply(&pods::config_map("before", "a", "b"));
    let started = HOSTS.map(|host| process::command_line(cluster.daemon_pid(host)));
    for host in HOSTS {
        process::kill_and_wait(cluster.daemon_pid(host));
    }
    for (host, address) in HOSTS.into_iter().zip(addresses) {
        let _ = cluster.exec_on(host, "ip addr flush dev eth0 scope global").expect_success();
        let _ = cluster.exec_on(host, &format!("ip addr add {address}/{prefix} dev eth0")).expect_success();
    }
    fs::remove_dir_all(cluster.data_dir("n3").join("store")).unwrap();
    let restarted_at = now();
    let _daemons: Vec<_> = (1_usize..)
        .zip(HOSTS)
        .zip(&started)
        .map(|((number, host), words)| {
            let moved = words.replace(&format!("10.99.0.{number}:7443"), &endpoints[number - 1].to_string());
            assert_ne!(*words, moved, "the command line must contain the node's address");
            // The node has already joined.
            let moved = moved.replace(" join ", " up ");
            Daemon::start(cluster, host, &moved)
        })
        .collect();

    let flags = endpoints.map(|endpoint| format!("--endpoint {endpoint} --request-timeout 2s"));
    for (number, flags) in (1..).zip(&flags) {
        let log = || fs::read_to_string(cluster.directory().join(format!("n{number}.log"))).unwrap();
        wait_for("the object written before the change", WAIT_TIMEOUT, || {
            let output = cluster.run(&format!("get configmap before {flags}"));
            ensure(output.code == Some(0), format!("{output}\n{}", log()))
        });
        println!("n{number} responded {} after the restart", format_elapsed(restarted_at));
    }
    let manifest = pods::config_map("after", "a", "b");
    wait_for("a write", WAIT_TIMEOUT, || {
        let output = cluster.run_with_stdin(&format!("apply {} -f -", flags[1]), &manifest);
        ensure(output.code == Some(0), output.to_string())
    });
    wait_for("the nodes to report their new addresses", WAIT_TIMEOUT, || {
        let output = cluster.run(&format!("get nodes -o wide {}", flags[2]));
        let there = addresses.iter().all(|address| output.stdout.contains(address));
        ensure(there && output.stdout.lines().filter(|line| line.contains(" Ready ")).count() == 3, output.to_string())
    });
}

#[test]
fn long_other_cluster_at_the_address_of_a_node_is_named() {
    let cluster = DevCluster::up();
    let _ = cluster.run_ok("dev kill n3");
    let _ = cluster.run_ok("dev start --no-daemon n3");
    let data = cluster.directory().join("other");
    let mut other = cluster.command("dev exec n3 -- sh -c");
    let binary = quorate_tests::launch::binary().unwrap();
    let script = format!("HOME={0} setsid {1} up --simulated --data-dir {0}/data", data.display(), binary.display());
    assert!(other.arg(format!("{script} </dev/null >/dev/null 2>&1 &")).status().unwrap().success());
    wait_for("the problem", WAIT_TIMEOUT, || {
        let problems = cluster.run_ok("problems");
        ensure(problems.contains("another cluster answers at 10.99.0.3:7443"), problems)
    });
}
