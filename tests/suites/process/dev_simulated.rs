//! Tests of `quorate dev up --simulated`, which needs neither root nor a Docker Engine.

use parking_lot::Mutex;
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        process,
        wait::{ensure, wait_for},
    },
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

const SHOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/shop");

/// Serialises the tests under `cargo test`, because a dev cluster has fixed addresses.
static ADDRESSES: Mutex<()> = Mutex::new(());

/// A home directory with its simulated dev cluster.
struct DevHome(LoopbackCluster);

impl DevHome {
    fn run(&self, line: &str) -> CommandOutput {
        self.0.run(&line.split(' ').collect::<Vec<_>>())
    }
}

impl Drop for DevHome {
    fn drop(&mut self) {
        // The daemons outlive the command that started them, so remove them even if the test fails.
        let _ = self.run("dev down --simulated");
    }
}

#[test]
fn simulated_dev_cluster_is_created_repaired_and_removed() {
    let _addresses = ADDRESSES.lock();
    let home = DevHome(LoopbackCluster::new());
    let _ = home.run("dev up --simulated").expect_success();
    let _ = home.0.run(&["apply", "-f", SHOP]).expect_success();
    wait_for("three ready replicas", WAIT_TIMEOUT, || {
        let output = home.run("get deployment hello");
        ensure(output.stdout.contains("3/3"), output.to_string())
    });
    let pods = home.run("get pods");
    assert!(pods.stderr.contains("pods of this cluster are simulated"), "{pods}");

    let _ = home.run("dev kill --simulated n1").expect_success();
    let power = || {
        let shown = home.run("dev status --simulated").expect_success();
        shown.lines().filter_map(|line| line.split_whitespace().nth(2).map(str::to_owned)).collect::<Vec<_>>()
    };
    assert_eq!(power(), ["POWER", "off", "on", "on"]);
    let _ = home.run("dev up --simulated").expect_success();
    assert_eq!(power(), ["POWER", "on", "on", "on"]);
    let _ = home.run("get deployment hello").expect_success();

    let removed = home.run("dev down --simulated").expect_success();
    assert!(["n1", "n2", "n3"].iter().all(|host| removed.contains(host)), "{removed}");
    assert_eq!(home.run("dev down --simulated").stderr, "There is no cluster to remove.\n");
}

/// A Job with an init container and a sidecar, which requests more cores than a small machine has.
const MIGRATION: &str = "apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      initContainers: [{name: wait, image: web}, {name: proxy, image: web, restartPolicy: Always}]
      containers: [{name: migrate, image: web, resources: {requests: {cpu: '6'}}}]
";

/// Charts wait for the Jobs of their hooks.
#[test]
fn simulated_job_is_scheduled_and_completes() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.apply("n1", "migration", MIGRATION);
    cluster.wait_for_output("n1", "get job migrate -o yaml", |job| job.contains("type: Complete"));
}

/// A slow exit makes a restart outlast the heartbeat timeout, and the node loses its pods.
#[test]
fn daemon_exits_without_waiting_for_draining_connections() {
    let _addresses = ADDRESSES.lock();
    let home = DevHome(LoopbackCluster::new());
    let _ = home.run("dev up --simulated").expect_success();
    let status = home.run("dev status --simulated").expect_success();
    for row in status.lines().skip(1).take(3) {
        let columns: Vec<_> = row.split_whitespace().collect();
        process::terminate_and_wait(columns[4].parse().unwrap());
        let log = home.0.directory().join(".local/state/quorate-dev").join(columns[0]).join("daemon.log");
        let log = std::fs::read_to_string(log).unwrap();
        assert!(log.contains("stopping the node") && !log.contains("shutdown timed out"), "{log}");
    }
}
