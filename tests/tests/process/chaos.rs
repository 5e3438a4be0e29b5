//! Short chaos tests with real daemons on a real disk.
//!
//! Daemons are killed under write load, or their syncs fail. No acknowledged write may be lost, no
//! read may be stale, and no watch may miss or repeat an event.
//!
//! `make chaos` runs the same checks for any duration and with more fault kinds.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use quorate_tests::{
    chaos::{
        ChaosSettings,
        report::{RunSummary, table},
        run,
        schedule::FaultKind,
    },
    stores::{cluster::StoreCluster, quorate},
};

/// This seed kills the leader and kills it again during startup, does the same to the next leader,
/// and then kills a leader and a follower together.
const SEED: u64 = 9;
const ROUNDS: u64 = 3;

#[test]
fn no_write_is_lost_when_nodes_are_killed_under_load() {
    let summary = run_rounds(FaultKind::Kill, ROUNDS);
    let table = table(std::slice::from_ref(&summary));
    let enough =
        summary.kills > ROUNDS && summary.acknowledged > 100 && summary.delivered > 200 && summary.compactions > 0;
    assert!(enough, "the run had too little activity\n{table}");
}

#[test]
fn daemon_exits_on_fsync_failure_and_restarts_intact() {
    assert_eq!(run_rounds(FaultKind::Fsync, 1).rounds, 1);
}

/// Runs `rounds` rounds of one fault kind and asserts that there was no violation.
fn run_rounds(kind: FaultKind, rounds: u64) -> RunSummary {
    // Use a real disk, because the default temporary directory may be in memory.
    let directory = tempfile::Builder::new().prefix("chaos-").tempdir_in("/var/tmp").unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let summary: RunSummary = runtime.block_on(async {
        let cluster =
            StoreCluster::Quorate(quorate::QuorateCluster::start(&directory.path().join("ours")).await.unwrap());
        let settings = ChaosSettings { duration: Duration::from_secs(600), rounds, kinds: vec![kind], seed: SEED };
        run(cluster, &settings).await
    });
    if !summary.passed() {
        let preserved = directory.keep();
        panic!("{}\ndata preserved in: {}", summary.format_violations(), preserved.display());
    }
    summary
}
