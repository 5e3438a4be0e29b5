//! `tools/demo`, which checks each of its own claims.

use std::process::Command;

use quorate_tests::e2e::{cluster::DevCluster, output::CommandOutput};

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn run_demo(cluster: &DevCluster) {
    let mut demo = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/demo"));
    demo.env("QUORATE_BINARY", quorate_tests::launch::binary().unwrap());
    let output = CommandOutput::capture(&mut cluster.isolate(demo), b"").expect_success();
    assert!(output.contains("== Done."), "{output}");
    assert!(output.contains("/dashboard/#/?code="), "{output}");
}

#[test]
fn demo_runs_the_shop_and_survives_leader_loss() {
    run_demo(&DevCluster::on_docker());
}

#[test]
fn long_demo_runs_again_on_the_cluster_it_left() {
    let cluster = DevCluster::on_docker();
    run_demo(&cluster);
    run_demo(&cluster);
}
