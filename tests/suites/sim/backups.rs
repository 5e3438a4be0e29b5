//! Backups, restores, clones and moves on the simulated cluster, over a model of the disks and of the repository.
//!
//! Each seed shuffles the user's commands, clock jumps and power cuts. Throughout each run, the model checks that no
//! last copy is removed, and that a restore installs the backup that was named. `SEED` and `SEEDS` select seeds.
//!
//! Invariant: the default seeds fail if they miss a coverage point, because they then prove nothing about it.

mod events;
mod user;

use std::{collections::BTreeSet, ops::RangeInclusive};

use quorate_tests::{
    seeds,
    sim::{self, Sim},
};

use self::events::History;

const SEEDS: RangeInclusive<u64> = 1..=6;

/// Each round has every event, and ends with all hosts on and no operation running.
const ROUNDS: usize = 2;

/// Coverage points that the default seeds must reach between them.
const COVERAGE: [&str; 16] = [
    "a backup has succeeded",
    "a clone has succeeded",
    "a move has succeeded",
    "a restore has succeeded",
    "an undo has succeeded",
    "a copy has failed",
    "a step was repeated after its effect",
    "the source of an unfinished clone was deleted",
    "a terminating claim was backed up",
    "a backup was deleted on request",
    "retention has deleted a backup",
    "an older backup was kept for its period",
    "a setting was repeated while no backup was due",
    "the latest backup was selected against the clocks",
    "the user had to choose between origins",
    "all hosts lost power during an operation",
];

async fn run(sim: &mut Sim, seed: u64) -> BTreeSet<&'static str> {
    let mut history = Box::pin(History::start(sim, seed)).await;
    for _ in 0..ROUNDS {
        Box::pin(history.run_round(sim)).await;
    }
    Box::pin(events::delete_everything(sim)).await;
    assert_eq!(sim.violations(), Vec::<String>::new());
    sim.volumes().coverage()
}

#[test]
fn last_copy_stays_and_restores_are_right_under_random_faults() {
    let seeds = seeds::from_env_or(SEEDS);
    let is_default = seeds.iter().copied().eq(SEEDS);
    let runs = seeds::run(seeds, |seed| sim::run(seed, async |mut sim| Box::pin(run(&mut sim, seed)).await));
    let mut failed = Vec::new();
    let mut reached: BTreeSet<&str> = BTreeSet::new();
    for (seed, result) in runs {
        match result {
            Ok(coverage) => reached.extend(coverage),
            Err(message) => failed.push(format!("SEED={seed}: {message}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    let missing: Vec<&str> = COVERAGE.into_iter().filter(|point| is_default && !reached.contains(point)).collect();
    assert!(missing.is_empty(), "the default seeds missed {missing:?}");
}
