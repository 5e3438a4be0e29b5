//! Randomised cluster simulation.
//!
//! Each seed generates commands and faults at random times. After all faults are healed, the
//! cluster must converge to the desired state.
//!
//! `SEED=7` runs one seed and, with `--nocapture`, prints its scenario. `SEEDS=1..200` runs a
//! range. `make sim` accepts both and also runs the store simulator.
//!
//! Invariant: a run fails if it misses the required coverage points, because it then proves
//! nothing.

use std::{collections::BTreeSet, ops::RangeInclusive};

use parking_lot::Mutex;
use quorate_tests::{
    seeds,
    sim::{self, generator},
};

/// The default seeds, few enough to run on every change.
const SEEDS: RangeInclusive<u64> = 1..=40;

/// Coverage points that the default seeds must reach between them.
const COMBINED_COVERAGE: [&str; 12] = [
    "a follower was cut off",
    "a follower was frozen",
    "a follower was killed",
    "a follower was blocked in one direction",
    "a follower was restarted",
    "a leader was cut off",
    "a leader was frozen",
    "a leader was killed",
    "a leader was partitioned from one peer",
    "a leader was restarted",
    "packets lost",
    "a change was rejected under a fault",
];

#[test]
fn cluster_converges_after_random_faults() {
    check_seeds(SEEDS, 0, &COMBINED_COVERAGE);
}

#[test]
fn cluster_with_workers_converges_after_random_faults() {
    check_seeds(1..=20, 3, &["a worker was cut off", "a worker was restarted"]);
}

/// Runs the generated scenarios. The `default` seeds must reach all `expected` coverage points.
fn check_seeds(default: RangeInclusive<u64>, workers: usize, expected: &[&str]) {
    let seeds = seeds::from_env_or(default.clone());
    let is_default = seeds.iter().copied().eq(default);
    let single = seeds.len() == 1;
    let scenarios: Mutex<Vec<(u64, String)>> = Mutex::default();
    let runs = seeds::run(seeds, |seed| {
        let transcript = Mutex::new(format!("# Generated from seed {seed}.\n"));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            sim::run(seed, |sim| generator::run_generated(seed, workers, sim, &transcript))
        }));
        let scenario = transcript.into_inner();
        match result {
            Ok(coverage) => {
                if single {
                    println!("{scenario}");
                }
                coverage
            }
            Err(panic) => {
                scenarios.lock().push((seed, scenario));
                std::panic::resume_unwind(panic)
            }
        }
    });
    let scenarios = scenarios.into_inner();
    let (mut failed, mut combined) = (Vec::new(), BTreeSet::new());
    for (seed, run) in runs {
        let rerun = format!("to reproduce: make sim SEEDS={seed}..{seed}");
        match run {
            Ok(coverage) => {
                let missing: Vec<_> =
                    generator::REQUIRED_COVERAGE.iter().filter(|point| !coverage.contains(**point)).collect();
                if !missing.is_empty() {
                    failed.push(format!("seed {seed} missed the required coverage {missing:?}; {rerun}"));
                }
                combined.extend(coverage);
            }
            Err(message) => {
                let scenario = scenarios.iter().find(|(of, _)| *of == seed).map(|(_, scenario)| scenario.as_str());
                failed.push(format!("seed {seed}; {rerun}\n{}{message}", scenario.unwrap_or_default()));
            }
        }
    }
    assert!(failed.is_empty(), "{} runs failed:\n{}", failed.len(), failed.join("\n"));
    let missing: Vec<_> = expected.iter().filter(|point| is_default && !combined.contains(**point)).collect();
    assert!(missing.is_empty(), "the default seeds missed {missing:?}; they covered {combined:?}");
}
