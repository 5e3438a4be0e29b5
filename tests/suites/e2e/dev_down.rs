//! Tests of `quorate dev down` and of repair by `quorate dev up`, including on partly broken
//! clusters.

use std::{
    fs,
    io::{BufRead as _, BufReader, ErrorKind},
    path::Path,
    process::{Command, Stdio},
};

use nix::mount::{MntFlags, umount2};
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    machine,
    output::CommandOutput,
    pods, process,
    wait::{format_elapsed, now, wait_for},
};

fn netns_inodes() -> Vec<u64> {
    HOSTS.iter().filter_map(|host| process::netns_inode(Path::new(&format!("/run/netns/quorate-{host}")))).collect()
}

/// Creates a cluster with pods and returns the inodes of its hosts' network namespaces.
fn create_cluster(cluster: &DevCluster) -> Vec<u64> {
    cluster.create_hosts();
    cluster.load_images();
    cluster.apply(&pods::deployment("web", 3));
    wait_for("three ready pods", WAIT_TIMEOUT, || pods::ready(cluster, "web", 3, &HOSTS));
    let networks = netns_inodes();
    assert_eq!(networks.len(), 3);
    // Each host runs a daemon, an engine and its containerd, plus a shim, a sandbox and a container
    // for each pod.
    assert!(process::processes_in_netns(&networks).len() >= 15, "{:#?}", process::processes_in_netns(&networks));
    networks
}

fn remove_and_verify(cluster: &DevCluster, networks: &[u64]) {
    let started = now();
    let output = cluster.run_ok("dev down");
    assert!(output.contains("n1, n2, n3"), "{output}");
    println!("removed after {}", format_elapsed(started));
    assert_eq!(machine::cluster_resources(), Vec::<String>::new());
    assert_eq!(process::processes_in_netns(networks), Vec::<String>::new());
    let contexts = cluster.run_ok("context list");
    assert!(!contexts.contains("dev"), "{contexts}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn dev_down_removes_everything_even_if_partly_broken() {
    let cluster = DevCluster::on_docker();
    let firewall = || CommandOutput::capture(Command::new("iptables").args(["-w", "-S"]), b"").expect_success();
    let firewall_before = firewall();
    let networks = create_cluster(&cluster);
    assert!(!machine::cluster_resources().is_empty(), "the leftover check must detect a running cluster");

    let daemons = HOSTS.map(|host| cluster.daemon_pid(host));
    let containers = pods::containers(&cluster);
    let started = now();
    let _ = cluster.run_ok("dev up");
    println!("a second `up` took {}", format_elapsed(started));
    assert_eq!(HOSTS.map(|host| cluster.daemon_pid(host)), daemons, "a second `up` must not restart running daemons");
    assert_eq!(pods::containers(&cluster), containers);
    remove_and_verify(&cluster, &networks);
    assert_eq!(firewall(), firewall_before);

    // Repeat with a broken cluster: one host is powered off, one lacks its engine and veth pair,
    // one lacks its daemon and data, and `cluster.toml` is missing.
    let networks = create_cluster(&cluster);
    let _ = cluster.run_ok("dev kill n2");
    process::kill_and_wait(cluster.engine_pid("n3"));
    let _ = CommandOutput::capture(Command::new("ip").args(["link", "del", "qdev-n3"]), b"").expect_success();
    process::kill_and_wait(cluster.daemon_pid("n1"));
    fs::remove_dir_all(cluster.data_dir("n1")).unwrap();
    fs::remove_file(Path::new(machine::DEV_STATE_DIR).join("cluster.toml")).unwrap();
    remove_and_verify(&cluster, &networks);
    assert_eq!(firewall(), firewall_before);

    // Removing a cluster that does not exist succeeds.
    let again = cluster.run("dev down");
    assert_eq!((again.code, again.stderr.trim()), (Some(0), "There is no cluster to remove."), "{again}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn second_dev_up_repairs_broken_hosts() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    let _ = cluster.run_ok("dev kill n3");
    process::kill_and_wait(cluster.engine_pid("n2"));
    let _ = CommandOutput::capture(Command::new("ip").args(["link", "del", "qdev-n1"]), b"").expect_success();
    cluster.create_hosts();
    assert_engines_run(&cluster);

    // Processes keep running in a network namespace whose name was deleted, but it can no longer be
    // entered by name.
    let (daemon, engine) = (cluster.daemon_pid("n2"), cluster.engine_pid("n2"));
    delete_netns_name("n2");
    cluster.create_hosts();
    assert!(!process::is_running(daemon) && !process::is_running(engine), "n2 must have been restarted");
    assert_engines_run(&cluster);
}

fn assert_engines_run(cluster: &DevCluster) {
    for host in HOSTS {
        assert_eq!(cluster.exec_on(host, "docker version --format {{.Server.Os}}").expect_success().trim(), "linux");
    }
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn delete_netns_name(host: &str) {
    let _ = CommandOutput::capture(Command::new("ip").args(["netns", "del", &format!("quorate-{host}")]), b"")
        .expect_success();
}

#[test]
fn dev_up_restarts_a_host_that_was_just_killed() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    let _ = cluster.run_ok("dev kill n3");
    cluster.create_hosts();
    assert_eq!(cluster.status_column("n3", "POWER"), "on");
}

#[test]
fn orphaned_hosts_are_reported_and_removed() {
    let cluster = DevCluster::on_docker();
    let networks = create_cluster(&cluster);
    let daemon = cluster.daemon_pid("n2");
    delete_netns_name("n2");
    let output = cluster.run("dev status");
    assert!(
        output.code == Some(0) && output.stderr.contains("The network namespace of n2 has lost its name"),
        "{output}"
    );

    // Remove the cluster's state directory.
    for host in HOSTS {
        umount2(&Path::new(machine::DEV_STATE_DIR).join(host), MntFlags::MNT_DETACH).unwrap();
    }
    wait_for("the state directory to be removed", WAIT_TIMEOUT, || match fs::remove_dir_all(machine::DEV_STATE_DIR) {
        // Running processes keep creating files in it.
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Err(error.to_string()),
        removed => {
            removed.unwrap();
            Ok(())
        }
    });
    cluster.run("dev status").assert_error(1, &["host n2", "bridge qdev0", "cgroup", "quorate dev down"]);
    assert!(process::is_running(daemon));
    remove_and_verify(&cluster, &networks);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn cluster_in_a_sandbox_is_independent_of_the_one_outside() {
    let outside = DevCluster::single_node();
    // The sandbox keeps its own cluster running until its standard input is closed.
    let script = r#"
        set -e
        if grep quorate- /proc/self/mounts | grep -e " /var/lib/" -e " /run/" >&2; then exit 1; fi
        export HOME=/var/lib/home
        "$0" dev up --nodes 1 --runtime native >&2
        echo started
        cat
        "$0" dev exec n1 -- true
        "$0" get nodes >&2
        "$0" dev down >&2"#;
    let mut sandbox = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/sandbox"));
    sandbox.args(["sh", "-c", script]).arg(quorate_tests::launch::binary().unwrap());
    let mut sandbox = outside.isolate(sandbox).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(sandbox.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "started\n", "the sandbox must not see the mounts of the cluster outside");
    let _ = outside.run_ok("get nodes");

    let _ = outside.run_ok("dev down");
    assert_eq!(outside.run("dev down").stderr.trim(), "There is no cluster to remove.");
    drop(sandbox.stdin.take());
    assert!(sandbox.wait().unwrap().success(), "the sandbox's host must have survived");
}
