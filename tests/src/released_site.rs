//! The backup file of the site that `make test-upgrade` lets each release write.

use quorate_proto::version::Version;

use crate::{file_search::SECRET, loopback::LoopbackCluster};

/// The restored node.
const NODE: &str = "m1";

/// Starts a node from a backup. `arguments` are the file and the flags that decrypt it.
///
/// # Panics
/// If the backup cannot be restored.
#[must_use]
pub fn restore(arguments: &str) -> LoopbackCluster {
    let mut cluster = LoopbackCluster::new();
    let data_dir = cluster.data_dir(NODE);
    let line = format!("backup restore {arguments} --data-dir {} --name {NODE} --context {NODE}", data_dir.display());
    let _ = cluster.run(&line.split(' ').collect::<Vec<_>>()).expect_success();
    cluster.start(NODE, None);
    cluster.wait_until_ready(NODE, NODE);
    cluster
}

/// Checks that a restored node serves what the site of `release` had, and schedules its workloads.
///
/// # Panics
/// If something is missing.
pub fn assert_complete(cluster: &LoopbackCluster, release: Version) {
    let mut expected = vec![
        (format!("get secret {} -o yaml", SECRET.name), SECRET.base64),
        ("get configmap settings -o yaml".to_owned(), "debug"),
        ("kv get /kv/upgrade/_/key".to_owned(), "kept"),
        ("get pvc data-db-0 -o yaml".to_owned(), "volumeName"),
        ("get cronjob report".to_owned(), "0 0 29 2 *"),
        // The file has no images, so the pods get only as far as their node.
        ("get pods -l app=web -o wide".to_owned(), NODE),
    ];
    if release >= Version::new(0, 2, 0) {
        expected.push(("compose ls --all".to_owned(), "shop"));
        expected.push(("get pvc orders -n shop -o yaml".to_owned(), "volumeName"));
    }
    if release >= Version::new(0, 5, 0) {
        expected.push(("compose -p shop history".to_owned(), "shop/hello:1"));
    }
    for (line, text) in expected {
        cluster.wait_for_output(NODE, &line, |output| output.contains(text));
    }
    let job = cluster.run_on(NODE, "get job migrate -o json").expect_success();
    let job: serde_json::Value = serde_json::from_str(&job).unwrap();
    assert_eq!(job["status"]["succeeded"], 1, "{job:#}");
}
