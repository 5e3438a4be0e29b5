//! Every target on what we write, and on what little changes make of it; and on what was too much for one of them once.

use std::{fs, path::Path};

use proptest::{prelude::*, strategy::ValueTree as _, test_runner::TestRunner};

use super::*;
use crate::tests::mutated_bytes::{mutated, mutations};

/// So many times each seed is changed: few enough for every run of the tests.
const CHANGES: usize = 100;

#[test]
fn every_reader_survives_what_was_written_and_what_little_changes_make_of_it() {
    for target in &TARGETS {
        let seeds = (target.seeds)();
        assert!(!seeds.is_empty(), "{} has nothing to begin with", target.name);
        let mut runner = TestRunner::deterministic();
        for seed in seeds {
            (target.run)(&seed);
            for _ in 0..CHANGES {
                let mutations = mutations().new_tree(&mut runner).unwrap().current();
                (target.run)(&mutated(&seed, &mutations));
            }
        }
    }
}

#[test]
fn what_was_too_much_once_is_so_no_more() {
    for target in &TARGETS {
        let found = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/found").join(target.name);
        for file in fs::read_dir(found).into_iter().flatten() {
            (target.run)(&fs::read(file.unwrap().path()).unwrap());
        }
    }
}
