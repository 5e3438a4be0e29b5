//! Store simulation over many seeds: all client responses must be consistent under any faults.
//!
//! `SEED=7` runs one seed, and `SEEDS=1..200` a range. `make sim` accepts both and also runs the
//! cluster simulator.
//!
//! Invariant: a run fails if it misses the required coverage points, because it then proves
//! nothing.

use std::{collections::BTreeMap, env, process::Command};

use quorate_tests::{seeds, store_sim};

/// The default seeds, few enough to run on every change.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=40;
/// Environment variable with a seed. If it is set, the process only prints that run's digest.
const TRACE: &str = "TRACE";

/// Coverage points that every run must reach.
const REQUIRED_COVERAGE: [&str; 2] = ["a write was acknowledged", "a fault took effect"];

/// Any range of this many seeds must reach all of [`COMBINED_COVERAGE`].
const FULL_COVERAGE_SEEDS: usize = 40;

/// Coverage points that [`FULL_COVERAGE_SEEDS`] seeds reach between them.
const COMBINED_COVERAGE: [&str; 48] = [
    "a Raft snapshot was sent",
    "a disk could not be read",
    "a disk failed to sync",
    "a disk was full",
    "a disk was lost and its node was replaced",
    "a disk was nearly full",
    "a disk was slow",
    "a follower was cut off",
    "a follower was frozen",
    "a follower was killed",
    "leadership was transferred",
    "a leader left",
    "a leader was cut off",
    "a leader was frozen",
    "a leader was killed",
    "a lease expired before its keep-alive",
    "a lease was revoked",
    "a lease was kept alive",
    "a linearizable read was rejected",
    "a link flapped",
    "all inbound links of a node were blocked",
    "a node joined",
    "a node left",
    "a node was frozen for a long time",
    "all outbound links of a node were blocked",
    "a link was blocked in one direction",
    "a request was retried",
    "a store stopped because its disk failed",
    "a store was shut down",
    "a store failed to start because its syncs still failed",
    "a transaction was stale",
    "a watch received a progress notification",
    "a watch fell behind a compaction",
    "a watch was resumed on other nodes",
    "a write was rejected",
    "all nodes were killed",
    "a disk rollback was detected and its node was replaced",
    "a new leader was elected",
    "the network was partitioned into a ring",
    "messages were slow",
    "packets were lost",
    "requests and responses were duplicated",
    "the nodes were split in two",
    "the outcome of a write was unknown",
    "the history was compacted",
    "two nodes had one identity",
    "two nodes were partitioned from each other",
    "unsynced writes were lost",
];

#[test]
fn store_stays_consistent_under_random_faults() {
    let seeds = seeds::from_env_or(SEEDS);
    let count = seeds.len();
    let (mut failed, mut combined, mut operations) = (Vec::new(), BTreeMap::<&str, usize>::new(), 0);
    for (seed, run) in seeds::run(seeds, store_sim::run) {
        let rerun = format!("to reproduce: make sim SEEDS={seed}..{seed}");
        match run {
            Ok(report) => {
                let missing: Vec<_> =
                    REQUIRED_COVERAGE.iter().filter(|point| !report.coverage.contains(**point)).collect();
                if !report.violations.is_empty() {
                    failed.push(format!(
                        "seed {seed}; {rerun}\n  {}\n  {:?}",
                        report.violations.join("\n  "),
                        report.coverage
                    ));
                } else if !missing.is_empty() {
                    failed.push(format!("seed {seed} missed the required coverage {missing:?}; {rerun}"));
                }
                for reached in report.coverage {
                    *combined.entry(reached).or_default() += 1;
                }
                operations += report.operations;
            }
            Err(output) => failed.push(format!("seed {seed}; {rerun}\n  {output}")),
        }
    }
    println!("{operations} operations; runs per coverage point: {combined:#?}");
    assert!(failed.is_empty(), "{} runs failed:\n{}", failed.len(), failed.join("\n"));
    let missing: Vec<_> = COMBINED_COVERAGE
        .iter()
        .filter(|point| count >= FULL_COVERAGE_SEEDS && !combined.contains_key(*point))
        .collect();
    assert!(missing.is_empty(), "{count} seeds missed {missing:?}; they covered {combined:?}");
    if count == 1 {
        println!("no violations");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn store_run_is_deterministic_across_processes() {
    if let Some(seed) = env::var(TRACE).ok().and_then(|seed| seed.parse().ok()) {
        println!("{TRACE}={}", store_sim::run(seed).trace);
        return;
    }
    let trace_in_subprocess = |seed: u64| {
        let run = Command::new(env::current_exe().unwrap())
            .args(["--exact", "store::store_run_is_deterministic_across_processes", "--nocapture"])
            .env(TRACE, seed.to_string())
            .output()
            .unwrap();
        let output = String::from_utf8(run.stdout).unwrap();
        output
            .lines()
            .find_map(|line| Some(line.split_once(&format!("{TRACE}="))?.1.to_owned()))
            .expect("the subprocess printed no trace")
    };
    let one = trace_in_subprocess(7);
    assert_eq!(one, trace_in_subprocess(7));
    assert_ne!(one, trace_in_subprocess(8), "different seeds must produce different runs");
}
