//! Mutation tests for the store simulator.
//!
//! The simulator must detect each deliberate bug within 200 seeds, and must report no violation
//! without the bug. `make mutants` runs all mutants, and `MUTANT=StaleRead` selects one.
//!
//! Invariant: only one mutant is enabled at a time, because the selection is process-wide.

use std::env;

use quorate_raft::testing::mutants::{Mutant, activate};
use quorate_tests::{seeds, store_sim};

/// Number of seeds within which each mutant must be detected.
const SEEDS: u64 = 200;
/// Number of seeds run in parallel.
const BATCH_SIZE: u64 = 4;

#[test]
fn every_mutant_is_detected() {
    let selected = env::var("MUTANT").ok();
    let is_selected = |mutant: &Mutant| selected.as_ref().is_none_or(|selected| *selected == format!("{mutant:?}"));
    let mutants: Vec<Mutant> = Mutant::ALL.into_iter().filter(is_selected).collect();
    assert!(!mutants.is_empty(), "unknown mutant {selected:?}");
    let (mut missed, mut false_positives) = (Vec::new(), Vec::new());
    for mutant in mutants {
        activate(Some(mutant));
        let detected = (0..SEEDS / BATCH_SIZE).find_map(|round| {
            let first = round * BATCH_SIZE + 1;
            first_violation((first..first + BATCH_SIZE).collect())
        });
        activate(None);
        match detected {
            Some((seed, violation)) => {
                println!("{mutant:?}: detected with seed {seed}: {violation}");
                // A violation for the same seed without the mutant is a false positive.
                false_positives.extend(first_violation(vec![seed]));
            }
            None => missed.push(mutant),
        }
    }
    assert!(missed.is_empty(), "mutants not detected within {SEEDS} seeds: {missed:?}");
    assert!(false_positives.is_empty(), "violations without a mutant, by seed: {false_positives:?}");
}

/// Returns the first seed that has a violation, and that violation.
fn first_violation(seeds: Vec<u64>) -> Option<(u64, String)> {
    seeds::run(seeds, store_sim::run).into_iter().find_map(|(seed, run)| match run {
        Ok(report) => report.violations.first().map(|violation| (seed, violation.clone())),
        Err(message) => Some((seed, message)),
    })
}
