//! Stores with known bugs: the simulation must notice each within two hundred seeds, and accuse no store without one.
//!
//! `make mutants` runs them all; `MUTANT=StaleRead` one.
//!
//! Invariant: one mutant is on at a time: they are chosen for the whole process.

use std::env;

use quorate_raft::testing::mutants::{Mutant, choose};
use quorate_tests::{seeds, store_sim};

/// Within so many seeds each must be noticed.
const SEEDS: u64 = 200;
/// So many at a time.
const ROUND: u64 = 4;

#[test]
fn every_known_bug_is_noticed() {
    let wanted = env::var("MUTANT").ok();
    let is_wanted = |mutant: &Mutant| wanted.as_ref().is_none_or(|wanted| *wanted == format!("{mutant:?}"));
    let mutants: Vec<Mutant> = Mutant::ALL.into_iter().filter(is_wanted).collect();
    assert!(!mutants.is_empty(), "there is no mutant {wanted:?}");
    let (mut missed, mut accused) = (Vec::new(), Vec::new());
    for mutant in mutants {
        choose(Some(mutant));
        let noticed = (0..SEEDS / ROUND).find_map(|round| {
            let first = round * ROUND + 1;
            complaint((first..first + ROUND).collect())
        });
        choose(None);
        match noticed {
            Some((seed, wrong)) => {
                println!("{mutant:?}: noticed with seed {seed}: {wrong}");
                // What is said of the same run without the bug was not about the bug.
                accused.extend(complaint(vec![seed]));
            }
            None => missed.push(mutant),
        }
    }
    assert!(missed.is_empty(), "nobody noticed {missed:?} within {SEEDS} seeds");
    assert!(accused.is_empty(), "stores without a bug were accused, by seed: {accused:?}");
}

/// The first of some seeds with which something is wrong, and what.
fn complaint(seeds: Vec<u64>) -> Option<(u64, String)> {
    seeds::run(seeds, store_sim::run).into_iter().find_map(|(seed, run)| match run {
        Ok(report) => report.wrong.first().map(|wrong| (seed, wrong.clone())),
        Err(said) => Some((seed, said)),
    })
}
