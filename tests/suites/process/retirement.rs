//! A removed identity stays removed, with real daemons on loopback.

use std::{fs, process::Command, sync::Arc, time::Duration};

use quorate_host::clock::SystemClock;
use quorate_mesh::join;
use quorate_proto::{ids::RequestId, rpc::cluster::NodeRole};
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, sleep_for, wait_for},
    },
    file_search::SECRET,
    loopback::{LoopbackCluster, WAIT_TIMEOUT, config_map},
};
use serde_json::{Value, json};

/// Longer than a member waits for a leader before it admits nodes that it does not know.
const TIME_ALONE: Duration = Duration::from_secs(14);

const ADD_FINALIZER: &str = r#"--type merge -p {"metadata":{"finalizers":["example.com/hold"]}}"#;

/// Starts the member n1, and stores a Secret.
fn single_member() -> LoopbackCluster {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.wait_until_ready("n1", "n1");
    machines.apply("n1", "secret", &SECRET.manifest());
    machines
}

fn join_member(machines: &mut LoopbackCluster, name: &str) {
    let token = machines.token("n1");
    machines.start(name, Some(&token));
    machines.wait_until_ready("n1", name);
}

/// Copies the data directory of a running node to `NAME-copy`. The node is restarted for that.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn copy_disk(machines: &mut LoopbackCluster, name: &str) {
    machines.stop(name);
    let directories = [machines.data_dir(name), machines.data_dir(&format!("{name}-copy"))];
    let _ = CommandOutput::capture(Command::new("cp").arg("-a").args(directories), b"").expect_success();
    machines.start(name, None);
}

fn annotation(machines: &LoopbackCluster, node: &str, key: &str) -> String {
    let node = machines.wait_for_output("n1", &format!("get node {node} -o json"), |_| true);
    let node: Value = serde_json::from_str(&node).unwrap();
    node["metadata"]["annotations"][key].as_str().unwrap().to_owned()
}

/// Writes the record with which a stopped worker resumes its request for a new ID.
fn record_pending_promotion(machines: &LoopbackCluster, name: &str, request: &str) {
    let node = machines.identity(name).node.to_string();
    let mut record = json!({"because": "promotion", "node": node, "promotion": true, "request": request,
        "since": "2027-01-01T00:00:00Z"});
    let checksum = crc32fast::hash(record.to_string().as_bytes());
    record["checksum"] = format!("crc32:{checksum:08x}").into();
    fs::write(machines.data_dir(name).join("fenced.json"), record.to_string()).unwrap();
}

/// Returns whether a data directory has the newest cluster key of n1.
fn has_cluster_key(machines: &LoopbackCluster, name: &str) -> bool {
    let key_file = |node: &str| fs::read(machines.data_dir(node).join("cluster.key")).unwrap();
    let newest = key_file("n1");
    key_file(name).windows(32).any(|key| key == &newest[..32])
}

/// Waits until a daemon's log has one of two outcomes after `offset`, and returns that part of the log.
fn wait_for_outcome(machines: &LoopbackCluster, name: &str, offset: usize, outcomes: [&str; 2]) -> String {
    wait_for(&format!("{name} to log one of {outcomes:?}"), WAIT_TIMEOUT, || {
        let log = machines.read_log(name).split_off(offset);
        ensure(outcomes.iter().any(|outcome| log.contains(outcome)), &log)?;
        Ok(log)
    })
}

#[test]
fn deleted_witness_is_refused_by_a_member_that_is_alone() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.join_witness("n1", "witness");
    machines.stop("witness");
    machines.wait_for_output("n1", "delete node witness --force --ignore-not-found", |_| true);
    machines.wait_for_voters("n2", 3);

    machines.kill("n1");
    machines.kill("n3");
    machines.stop("n2");
    let offset = machines.read_log("n2").len();
    machines.start("n2", None);
    machines.wait_for_output("n2", "get nodes --stale", |_| true);
    sleep_for(TIME_ALONE);
    machines.start("witness", None);
    let log = wait_for_outcome(&machines, "n2", offset, ["admitting a node", "refusing a node that was removed"]);
    assert!(!log.contains("admitting a node"), "{log}");
}

#[test]
fn member_that_is_alone_admits_nodes_that_joined_while_it_was_down() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.stop("n3");
    for name in ["n4", "n5"] {
        join_member(&mut machines, name);
    }
    machines.wait_for_voters("n4", 5);
    machines.wait_for_voters("n5", 5);

    // The quorum now needs n3, which knows neither of the other two voters.
    machines.kill("n1");
    machines.kill("n2");
    machines.start("n3", None);
    machines.apply("n4", "later", &config_map("later"));
    machines.wait_for_output("n3", "get configmap later", |_| true);
}

#[test]
fn old_copy_of_a_promoted_worker_gets_no_cluster_key() {
    let mut machines = single_member();
    machines.join_worker("n1", "w1");
    copy_disk(&mut machines, "w1");
    let _ = machines.run_on("n1", "node promote w1 --timeout 3m").expect_success();
    machines.wait_for_secret("w1", &SECRET);
    let live_key = annotation(&machines, "w1", "quorate.dev/public-key");

    // The copy is like one that was taken during the promotion.
    let replaced = annotation(&machines, "w1", "quorate.dev/replaced");
    record_pending_promotion(&machines, "w1-copy", replaced.split_once(' ').unwrap().1);
    machines.start("w1-copy", None);
    let log = wait_for_outcome(&machines, "w1-copy", 0, ["assigned a new node ID", "is an old copy of a node"]);
    assert!(!has_cluster_key(&machines, "w1-copy"), "{log}");
    assert_eq!(annotation(&machines, "w1", "quorate.dev/public-key"), live_key);
    machines.run_pod("n1", "web", "w1", &SECRET);
}

#[test]
fn promotion_of_a_locked_worker_completes_after_a_lost_response() {
    let mut machines = single_member();
    let token = machines.wait_for_output("n1", "token create --worker", |token| token.starts_with("QRT1"));
    machines.start_with("w1", &["join", token.trim(), "--autolock"]);
    machines.wait_until_ready("n1", "w1");
    machines.stop("w1");
    let _ = machines.run_on("n1", "node promote w1 --wait=false").expect_success();

    // The worker's request is granted, and it loses power before it has stored the response.
    let (old, request) = (machines.identity("w1"), RequestId(7));
    record_pending_promotion(&machines, "w1", &request.to_string());
    let members = [machines.address("n1").parse().unwrap()];
    let attempt = join::replace(&old, request, None, &members, Vec::new(), "test", Arc::new(SystemClock::start()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let lost = runtime.block_on(attempt).unwrap();

    machines.start("w1", None);
    machines.wait_for_secret("w1", &SECRET);
    assert_eq!(machines.identity("w1").node, lost.identity.node);
}

#[test]
fn forged_replacement_annotation_does_not_promote_a_worker() {
    let mut machines = single_member();
    join_member(&mut machines, "n2");
    machines.join_worker("n1", "w1");
    machines.stop("w1");
    machines.stop("n2");
    let request = RequestId(7).to_string();
    // The rejoin must be safe whether or not the API accepts the annotation.
    let forged = format!("quorate.dev/replaced={} {request}", machines.identity("w1").node);
    let _ = machines.run(&["annotate", "node", "n2", &forged]);

    record_pending_promotion(&machines, "w1", &request);
    machines.start("w1", None);
    let log = wait_for_outcome(&machines, "w1", 0, ["assigned a new node ID", "failed to obtain a new node ID"]);
    assert!(!has_cluster_key(&machines, "w1"), "{log}");
    assert_eq!(machines.identity("w1").role, NodeRole::Worker);
}

#[test]
fn force_deleted_node_with_a_finalizer_misses_the_next_rotation() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.wait_for_output("n1", "get nodes", |nodes| nodes.matches(" Ready ").count() == 3);
    machines.wait_for_output("n1", &format!("patch node n3 {ADD_FINALIZER}"), |_| true);

    // n3 keeps running, and still votes when the rotation is requested.
    let deleted = machines.run_on("n1", "delete node n3 --force --wait=false");
    machines.wait_for_output("n1", "ca rotate --grace 0s --timeout 3m", |output| output.contains("Rotated the CA"));
    assert!(!has_cluster_key(&machines, "n3"), "{}", machines.read_log("n3"));
    assert!(deleted.stderr.contains("without waiting for its finalizers: example.com/hold"), "{deleted}");
    assert_eq!(machines.run_on("n1", "get nodes -o name").expect_success(), "node/n1\nnode/n2\n");
}

#[test]
fn deleted_node_does_not_return_while_a_finalizer_retains_its_object() {
    let mut machines = single_member();
    join_member(&mut machines, "n2");
    machines.wait_for_output("n1", &format!("patch node n2 {ADD_FINALIZER}"), |_| true);
    machines.stop("n2");
    // The deletion is refused for as long as the node is Ready.
    machines.wait_for_output("n1", "delete node n2 --wait=false", |_| true);

    machines.start("n2", None);
    let is_ready = |machines: &LoopbackCluster| machines.run_on("n1", "get node n2").stdout.contains(" Ready");
    wait_for("n2 to return or to be locked out", WAIT_TIMEOUT, || {
        let log = machines.read_log("n2");
        ensure(log.contains("this node was deleted from the cluster") || is_ready(&machines), log)
    });
    assert!(!is_ready(&machines), "{}", machines.read_log("n2"));
    let node = machines.run_on("n1", "get node n2 -o yaml").expect_success();
    assert!(node.contains("example.com/hold"), "{node}");
}

#[test]
fn old_copy_of_a_demoted_member_is_refused() {
    let mut machines = single_member();
    join_member(&mut machines, "n2");
    copy_disk(&mut machines, "n2");
    let _ = machines.run_on("n1", "node demote n2 --timeout 3m").expect_success();
    wait_for("n2 to delete its store", WAIT_TIMEOUT, || {
        ensure(!machines.data_dir("n2").join("store").exists(), machines.read_log("n2"))
    });

    // A copy does not start while it can find the original.
    machines.stop("n2");
    machines.start_with("n2-copy", &["up", "--log", "info,quorate_node::daemon=debug"]);
    let log = wait_for_outcome(&machines, "n2-copy", 0, ["received new credentials", "has no node with ID"]);
    assert!(!log.contains("received new credentials"), "{log}");
    machines.start("n2", None);
    machines.run_pod("n1", "web", "n2", &SECRET);
}
