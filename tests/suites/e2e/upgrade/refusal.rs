//! A release before the last: its nodes are refused, and keep their data and their containers.

use std::time::Duration;

use quorate_proto::version::{StepTooLong, Version};
use quorate_tests::{
    e2e::{
        cluster::{DevCluster, WAIT_TIMEOUT},
        pods, process,
        wait::{ensure, wait_for},
    },
    packages::{self, Behavior},
};

use super::{assert_cli_works, assert_join_is_refused, binaries, deploy_workloads, wait_for_stored_release};

/// The first release with `quorate upgrade`.
const UPGRADES: Version = Version::new(0, 3, 0);

#[test]
#[ignore = "needs a release before the last: make test-upgrade OLD=path/to/quorate"]
fn longer_step_is_refused_unharmed() {
    let [old, new] = binaries();
    let mut cluster = DevCluster::on_docker();
    cluster.use_binary(&old);
    cluster.create_hosts();
    deploy_workloads(&cluster);
    let containers = pods::containers(&cluster);
    let step = StepTooLong::from_version(cluster.run_ok("--version").trim().trim_start_matches("quorate ")).unwrap();
    let (cause, ways_forward) = (step.to_string(), step.ways_forward());

    if step.older >= UPGRADES {
        let package = packages::build(cluster.directory(), Behavior::Works, 1).unwrap();
        let upgrade = format!("upgrade {}", package.path.display());
        cluster.use_binary(&new);
        cluster.run(&format!("{upgrade} --dry-run")).assert_error(1, &[&cause, &ways_forward]);
        cluster.use_binary(&old);
        let output = cluster.run(&upgrade);
        let expected = ["went back to its previous version", &cause, &ways_forward];
        assert!(output.code == Some(1) && expected.iter().all(|text| output.stderr.contains(text)), "{output}");
        cluster.wait_for_voters();
        assert_eq!(pods::containers(&cluster), containers);
        assert_cli_works(&cluster, 1, "refused");
    }

    // Two nodes skip to this build, and the third stays behind.
    let on_n3 = pods::containers_on(&cluster, "n3");
    for host in ["n1", "n2"] {
        process::terminate_or_kill(cluster.daemon_pid(host), Duration::from_secs(1));
    }
    cluster.use_binary(&new);
    let _ = cluster.run_ok("dev start n1 n2");
    wait_for("the problem of n3", WAIT_TIMEOUT, || {
        let node = cluster.json("--endpoint 10.99.0.1:7443 get node n3")?;
        ensure(node["spec"]["taints"].to_string().contains("unreachable"), node.to_string())?;
        let output = cluster.run("--endpoint 10.99.0.1:7443 problems -o json");
        let is_reported = ["UnsupportedRelease", &cause, &ways_forward].iter().all(|text| output.stdout.contains(text));
        ensure(is_reported && !output.stdout.contains("power and network"), output.to_string())
    });
    assert_eq!(pods::containers_on(&cluster, "n3"), on_n3);

    process::terminate_or_kill(cluster.daemon_pid("n3"), Duration::from_secs(1));
    let _ = cluster.run_ok("dev start n3");
    cluster.wait_for_voters();
    wait_for_stored_release(&cluster);
    assert!(!cluster.run("problems").stdout.contains("UnsupportedRelease"));
    assert!(!cluster.run_ok("status").contains("has stopped"), "the refused upgrade is over");
    assert_join_is_refused(&mut cluster, &old, &[&cause, "install"]);
}
