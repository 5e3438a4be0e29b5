//! Workers with real daemons on loopback.

use std::{fs, process::Command};

use quorate_proto::rpc::cluster::NodeRole;
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    file_search::SECRET,
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

/// Starts the member n1 and the worker w1, which runs the pod `web` with a Secret.
fn member_and_worker() -> LoopbackCluster {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.join_worker("n1", "w1");
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.run_pod("n1", "web", "w1", &SECRET);
    machines
}

/// Waits until w1 has a worker's certificate and no store, and refuses root's commands.
fn wait_until_worker(machines: &LoopbackCluster) {
    wait_for("w1 to be a worker", WAIT_TIMEOUT, || {
        ensure(machines.identity("w1").role == NodeRole::Worker, machines.read_log("w1"))?;
        ensure(!machines.data_dir("w1").join("store").exists(), "w1 has a store")?;
        let output = machines.run_on("w1", "get secret db -o yaml");
        ensure(output.code == Some(1) && output.stderr.contains("this node is not a member"), output.to_string())
    });
}

/// Runs kubectl with a kubeconfig whose only server is w1.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn kubectl_through_worker(machines: &LoopbackCluster, line: &str) -> CommandOutput {
    let kubeconfig = machines.directory().join("kubeconfig");
    let exported = machines.run_on("n1", &format!("--endpoint {} kubeconfig", machines.address("w1")));
    let exported = exported.expect_success();
    assert!(!exported.contains(&machines.address("n1")), "the kubeconfig names the member");
    fs::write(&kubeconfig, exported).unwrap();
    let mut command = Command::new("kubectl");
    command.env("HOME", machines.directory()).arg("--kubeconfig").arg(kubeconfig).args(line.split(' '));
    CommandOutput::capture(&mut command, b"")
}

#[test]
fn worker_passes_clients_through_and_boots_without_members() {
    let mut machines = member_and_worker();
    wait_until_worker(&machines);
    assert!(machines.run_on("w1", "status").expect_success().contains("Workers:    1 (1 ready)"));

    let worker = machines.address("w1");
    let _ = machines.run(&["--endpoint", &worker, "create", "namespace", "shop"]).expect_success();
    let secret = machines.run(&["--endpoint", &worker, "get", "secret", "db", "-o", "yaml"]).expect_success();
    assert!(secret.contains(SECRET.base64), "{secret}");
    assert_eq!(kubectl_through_worker(&machines, "get namespace shop -o name").expect_success(), "namespace/shop\n");

    // Permission to edit Nodes must not give a worker the cluster's keys.
    let _ = kubectl_through_worker(&machines, "label node w1 quorate.dev/role-").expect_success();
    let _ = kubectl_through_worker(&machines, "annotate node w1 quorate.dev/promotion=requested").expect_success();
    let node = machines.run_on("n1", "get node w1 -o yaml").expect_success();
    assert!(node.contains("quorate.dev/role: worker") && !node.contains("promotion: requested"), "{node}");

    // Simulated pods end with their daemon, so the agent must start the pod from the local copy.
    machines.stop("w1");
    machines.kill("n1");
    machines.start_with("w1", &["up", "--log", "info,quorate_agent=debug"]);
    machines.wait_for_log("w1", &["starting action", "web", "action=start_container"]);

    machines.start("n1", None);
    machines.run_pod("n1", "later", "w1", &SECRET);
}

#[test]
fn worker_is_promoted_demoted_and_leaves() {
    let mut machines = member_and_worker();
    assert_eq!(machines.run_on("n1", "node promote w1 --timeout 3m").expect_success(), "node/w1 promoted\n");
    machines.wait_for_secret("w1", &SECRET);
    assert!(machines.data_dir("w1").join("store").exists());
    machines.run_pod("n1", "promoted", "w1", &SECRET);

    let demoted = machines.run_on("n1", "node demote w1 --timeout 3m");
    assert!(demoted.code == Some(0) && demoted.stderr.contains("quorate ca rotate"), "{demoted}");
    wait_until_worker(&machines);
    let key_file = |node: &str| fs::read(machines.data_dir(node).join("cluster.key")).unwrap();
    let cluster_key = key_file("n1");
    assert!(!key_file("w1").windows(32).any(|key| key == &cluster_key[..32]), "w1 kept the cluster key");
    machines.run_pod("n1", "demoted", "w1", &SECRET);
    machines.run_on("n1", "node demote n1").assert_error(1, &["no other Ready member"]);

    let _ = machines.run_on("n1", "delete pod web promoted demoted").expect_success();
    let _ = machines.run_on("n1", "leave w1 --timeout 3m").expect_success();
    machines.wait_for_exit("w1");
    for file in ["cluster.key", "identity.pem", "view"] {
        assert!(!machines.data_dir("w1").join(file).exists(), "w1 kept {file}");
    }
    assert_eq!(machines.run_on("n1", "get nodes -o name").expect_success(), "node/n1\n");
}

#[test]
fn join_through_a_worker_asks_for_the_address_of_a_member() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.join_worker("n1", "w1");
    let token = machines.token("n1");
    let (without_addresses, _) = token.split_once('@').unwrap();
    let token = format!("{without_addresses}@{}", machines.address("w1"));
    let data = machines.data_dir("n2").display().to_string();
    let output = machines.run(&["join", &token, "--simulated", "--data-dir", &data, "--listen", "127.0.0.1:0"]);
    output.assert_error(1, &["a worker or a witness", "the address of a member"]);
    assert!(!output.stderr.contains("firewall"), "{output}");
}

#[test]
fn repeated_fresh_join_resumes_unless_the_node_was_deleted() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let token = machines.wait_for_output("n1", "token create --worker --uses 2", |token| token.starts_with("QRT1"));
    let join = ["join", token.trim(), "--fresh"];
    machines.start_with("w1", &join);
    machines.wait_until_ready("n1", "w1");
    let first = machines.identity("w1").node;

    machines.stop("w1");
    machines.start_with("w1", &join);
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.run_pod("n1", "web", "w1", &SECRET);
    assert_eq!(machines.identity("w1").node, first);

    machines.stop("w1");
    let _ = machines.run_on("n1", "delete node w1 --force --timeout 3m").expect_success();
    machines.start_with("w1", &join);
    machines.wait_until_ready("n1", "w1");
    assert_ne!(machines.identity("w1").node, first, "the second use of the token is still available");
}
