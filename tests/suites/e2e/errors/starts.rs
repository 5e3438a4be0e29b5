//! Tests of daemon startup failures.

use quorate_tests::e2e::cluster::DevCluster;

use super::{assert_data_dir_empty, expect_no_change};

/// The host n1 must have a Docker Engine.
pub(super) fn failed_startup_leaves_no_state(cluster: &DevCluster) {
    let data = cluster.directory().join("vain");
    let context = cluster.run_ok("context list");
    let start = |verb: &str, rest: &str| {
        let words = format!("{verb} --context vain --data-dir {} --name n9 {rest}", data.display());
        let output = expect_no_change(cluster, || cluster.start_expecting_failure(Some("n1"), &words));
        assert_data_dir_empty(&data);
        assert_eq!(cluster.run_ok("context list"), context, "a failed start must not add a context");
        output
    };
    let token = cluster.run_ok("token create");
    let join = format!("join {}", token.trim());

    for verb in ["up", &join] {
        let taken = start(verb, "--listen 10.99.0.1:7443 --docker unix:///var/lib/quorate-dev/n1/docker.sock");
        taken.assert_error(1, &["10.99.0.1:7443", "--listen"]);
        let engine = start(verb, "--listen 10.99.0.1:7500 --docker unix:///nonexistent/docker.sock");
        engine.assert_error(1, &["/nonexistent/docker.sock", "--docker", "--simulated"]);
    }
    let range = "--service-range 10.99.0.0/16 --docker unix:///var/lib/quorate-dev/n1/docker.sock";
    start("up", &format!("--listen 10.99.0.1:7500 {range}")).assert_error(1, &["10.99.0.0/16 overlaps 10.99.0."]);
    start("up", "--listen 10.99.0.1:7500 --docker tcp://127.0.0.1:2375")
        .assert_error(2, &["tcp://127.0.0.1:2375", "unix://"]);

    let second = cluster.start_expecting_failure(
        Some("n1"),
        "up --context vain --listen 10.99.0.1:7501 --data-dir /var/lib/quorate-dev/n1/data",
    );
    second.assert_error(1, &["/var/lib/quorate-dev/n1/data", "--data-dir"]);
}
