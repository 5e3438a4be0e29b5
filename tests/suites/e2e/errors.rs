//! Error handling tests: a rejected operation prints one error with a cause and a hint, and changes
//! nothing.

mod bytes;
mod disks;
mod manifests;
mod starts;
mod tokens;

use std::{fs, path::Path};

use quorate_tests::e2e::{cluster::DevCluster, output::CommandOutput};

/// None of these checks changes an object, so they share a cluster.
#[test]
fn bad_frames_manifests_and_startup_flags_change_nothing() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.settle();
    bytes::malformed_frames_are_rejected_and_garbage_is_ignored(&cluster);
    manifests::invalid_manifest_is_rejected_with_file_and_line(&cluster);
    starts::failed_startup_leaves_no_state(&cluster);
}

/// Runs an operation that is expected to fail, and asserts that the user-visible state is
/// unchanged.
fn expect_no_change(cluster: &DevCluster, act: impl FnOnce() -> CommandOutput) -> CommandOutput {
    let before = cluster.dump_state();
    let output = act();
    let after = cluster.dump_state();
    let changed = similar::TextDiff::from_lines(&before, &after).unified_diff().to_string();
    assert!(changed.is_empty(), "a rejected operation changed the cluster:\n{changed}\n{output}");
    output
}

/// Asserts that a daemon that failed to start left only its lock file in its data directory.
fn assert_data_dir_empty(data: &Path) {
    let entries = fs::read_dir(data).into_iter().flatten();
    let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).filter(|name| name != "lock").collect();
    assert!(names.is_empty(), "{} contains {names:?}", data.display());
}
