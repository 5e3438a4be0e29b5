//! Short chaos tests with real daemons on a real disk.
//!
//! Daemons are killed under write load, or their syncs fail. No acknowledged write may be lost, no
//! read may be stale, and no watch may miss or repeat an event.
//!
//! `make chaos` runs the same checks for any duration and with more fault kinds.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use quorate_tests::{
    chaos::{
        ChaosSettings,
        report::{RunSummary, table},
        run,
        schedule::{FaultKind, FaultTarget, Round},
    },
    stores::{cluster::StoreCluster, quorate},
};

/// This seed kills the leader and kills it again during startup, does the same to the next leader,
/// and then kills a leader and a follower together.
const SEED: u64 = 9;
const ROUNDS: u64 = 3;

/// Time limit for a run. Only a failing run reaches it.
const MAX_DURATION: Duration = Duration::from_secs(600);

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

/// Races between openraft's tasks need several worker threads, which a small machine does not use
/// by default.
#[test]
fn history_is_consistent_with_four_workers_and_leader_changes() {
    const ROUNDS: u64 = 4;
    let kinds = vec![FaultKind::Kill, FaultKind::Pause];
    // Every round must stop the leader for longer than an election takes, and both kinds must occur.
    let changes_leaders = |seed: &u64| {
        let rounds = || (0..ROUNDS).map(|number| Round::choose(*seed, number, &kinds));
        rounds().all(|round| round.target == FaultTarget::Leader && (2..6).contains(&round.duration.as_secs()))
            && rounds().map(|round| round.kind).collect::<BTreeSet<_>>().len() == kinds.len()
    };
    let seed = (0..u64::MAX).find(changes_leaders).unwrap();
    let settings = ChaosSettings { duration: MAX_DURATION, rounds: ROUNDS, kinds, seed };
    let environment = vec![("TOKIO_WORKER_THREADS".to_owned(), "4".to_owned())];
    let summary = run_checked(&settings, environment, |directory| {
        for node in 0..3 {
            let log = fs::read_to_string(directory.join(format!("n{node}.log"))).unwrap();
            assert!(log.contains("running 4 worker threads, as set by TOKIO_WORKER_THREADS"), "{log}");
        }
    });
    let enough = summary.rounds == ROUNDS && summary.acknowledged > 100 && summary.reads > 0;
    assert!(enough, "the run had too little activity\n{}", table(&[summary]));
}

/// Runs `rounds` rounds of one fault kind and asserts that there was no violation.
fn run_rounds(kind: FaultKind, rounds: u64) -> RunSummary {
    let settings = ChaosSettings { duration: MAX_DURATION, rounds, kinds: vec![kind], seed: SEED };
    run_checked(&settings, Vec::new(), |_| {})
}

/// Runs daemons with `environment` under faults and asserts that there was no violation. Then calls
/// `inspect` with the directory that holds their logs.
fn run_checked(
    settings: &ChaosSettings,
    environment: Vec<(String, String)>,
    inspect: impl FnOnce(&Path),
) -> RunSummary {
    // Use a real disk, because the default temporary directory may be in memory.
    let directory = tempfile::Builder::new().prefix("chaos-").tempdir_in("/var/tmp").unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let data = directory.path().join("ours");
    let summary: RunSummary = runtime.block_on(async {
        let cluster = quorate::QuorateCluster::start_with_environment(&data, environment).await.unwrap();
        run(StoreCluster::Quorate(cluster), settings).await
    });
    if !summary.passed() {
        let preserved = directory.keep();
        panic!("{}\ndata preserved in: {}", summary.format_violations(), preserved.display());
    }
    inspect(&data);
    summary
}
