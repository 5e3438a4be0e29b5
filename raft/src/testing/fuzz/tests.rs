//! Runs every fuzz target on its seeds, on mutations of them, and on the regression corpus.

use std::{fs, path::Path};

use proptest::{prelude::*, strategy::ValueTree as _, test_runner::TestRunner};

use super::*;
use crate::tests::mutated_bytes::{mutated, mutations};

/// Mutations per seed, few enough for every test run.
const MUTATIONS_PER_SEED: usize = 100;

#[test]
fn targets_survive_seeds_and_mutations() {
    for target in &TARGETS {
        let seeds = (target.seeds)();
        assert!(!seeds.is_empty(), "{} has no seeds", target.name);
        let mut runner = TestRunner::deterministic();
        for seed in seeds {
            (target.run)(&seed);
            for _ in 0..MUTATIONS_PER_SEED {
                let mutations = mutations().new_tree(&mut runner).unwrap().current();
                (target.run)(&mutated(&seed, &mutations));
            }
        }
    }
}

#[test]
fn targets_survive_regression_corpus() {
    for target in &TARGETS {
        let found = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/found").join(target.name);
        for file in fs::read_dir(found).into_iter().flatten() {
            (target.run)(&fs::read(file.unwrap().path()).unwrap());
        }
    }
}
