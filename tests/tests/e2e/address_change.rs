//! Address change test: all nodes get new addresses at once and rediscover each other, including
//! one that has lost its store.

use std::{
    fs,
    process::{Child, Stdio},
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
    let cluster = DevCluster::up();
    cluster.apply(&pods::config_map("before", "a", "b"));
    let started = HOSTS.map(|host| process::command_line(cluster.daemon_pid(host)));
    for host in HOSTS {
        process::kill_and_wait(cluster.daemon_pid(host));
    }
    for (number, host) in (1..).zip(HOSTS) {
        let (old, new) = (format!("10.99.0.{number}/24"), format!("10.99.0.{}/24", 10 + number));
        let _ = cluster.exec_on(host, &format!("ip addr del {old} dev eth0")).expect_success();
        let _ = cluster.exec_on(host, &format!("ip addr add {new} dev eth0")).expect_success();
    }
    fs::remove_dir_all(cluster.data_dir("n3").join("store")).unwrap();
    let restarted_at = now();
    let _daemons: Vec<_> = (1..)
        .zip(HOSTS)
        .zip(&started)
        .map(|((number, host), words)| {
            let moved = words.replace(&format!("10.99.0.{number}:"), &format!("10.99.0.{}:", 10 + number));
            assert_ne!(*words, moved, "the command line must contain the node's address");
            // The node has already joined.
            let moved = moved.replace(" join ", " up ");
            Daemon::start(&cluster, host, &moved)
        })
        .collect();

    for number in 1..=HOSTS.len() {
        let flags = format!("--endpoint 10.99.0.{}:7443 --request-timeout 2s", 10 + number);
        let log = || fs::read_to_string(cluster.directory().join(format!("n{number}.log"))).unwrap();
        wait_for("the object written before the change", WAIT_TIMEOUT, || {
            let output = cluster.run(&format!("get configmap before {flags}"));
            ensure(output.code == Some(0), format!("{output}\n{}", log()))
        });
        println!("n{number} responded {} after the restart", format_elapsed(restarted_at));
    }
    let manifest = pods::config_map("after", "a", "b");
    wait_for("a write", WAIT_TIMEOUT, || {
        let output = cluster.run_with_stdin("apply --endpoint 10.99.0.12:7443 --request-timeout 2s -f -", &manifest);
        ensure(output.code == Some(0), output.to_string())
    });
    wait_for("the nodes to report their new addresses", WAIT_TIMEOUT, || {
        let output = cluster.run("get nodes -o wide --endpoint 10.99.0.13:7443 --request-timeout 2s");
        let there = ["10.99.0.11", "10.99.0.12", "10.99.0.13"].iter().all(|address| output.stdout.contains(address));
        ensure(there && output.stdout.lines().filter(|line| line.contains(" Ready ")).count() == 3, output.to_string())
    });
}
