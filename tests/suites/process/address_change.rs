//! Tests with real daemons on loopback: address changes without multicast discovery, and high
//! latency between nodes.

use std::time::Duration;

use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    loopback::{LoopbackCluster, WAIT_TIMEOUT, config_map},
};

#[test]
fn moved_nodes_reconnect_through_peer_flag() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    // The well-known node n1 misses a committed write and so cannot become the leader. The leader
    // must therefore learn the third node's address from n1.
    cluster.stop("n1");
    cluster.apply("n2", "kept", &config_map("kept"));
    for name in ["n2", "n3"] {
        cluster.stop(name);
    }
    for name in ["n1", "n2", "n3"] {
        cluster.change_port(name);
    }
    cluster.start("n1", None);
    let known = cluster.address("n1");
    for name in ["n2", "n3"] {
        cluster.start_with(name, &["up", "--peer", &known]);
    }
    for name in ["n1", "n2", "n3"] {
        let _ = cluster.wait_for_output(name, "get configmap kept", |_| true);
    }
}

#[test]
fn join_resumes_after_kill_and_address_change() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.apply("n1", "kept", &config_map("kept"));
    let token = cluster.wait_for_output("n1", "token create", |token| token.starts_with("QRT1")).trim().to_owned();
    cluster.start("n2", Some(&token));
    wait_for("n2 to be admitted", WAIT_TIMEOUT, || {
        ensure(cluster.data_dir("n2").join("identity.pem").exists(), cluster.read_log("n2"))
    });
    cluster.kill("n2");
    cluster.change_port("n2");
    cluster.start("n2", Some(&token));
    let _ = cluster.wait_for_output("n2", "get configmap kept", |_| true);
}

#[test]
fn high_latency_cluster_forms_and_survives_leader_loss() {
    let mut cluster = LoopbackCluster::new();
    for name in ["n1", "n2", "n3"] {
        cluster.add_latency(name, Duration::from_millis(200));
    }
    cluster.bootstrap();
    let status = cluster.wait_for_output("n1", "cluster status", |status| status.contains("timeout 3200 to 5600 ms"));
    assert!(status.lines().any(|line| line.split_whitespace().take(2).eq(["n1", "leader"])), "{status}");
    cluster.kill("n1");
    cluster.apply("n2", "kept", &config_map("kept"));
    let _ = cluster.wait_for_output("n3", "get configmap kept", |_| true);
}
