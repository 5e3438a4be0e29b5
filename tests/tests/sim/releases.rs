//! The operations on a Compose project on the simulated cluster, over the model of the disks and of the backup target.
//!
//! Each seed shuffles good, slow and crashing releases, both rollbacks, restores, stops, renames, two users, lost clients,
//! lost leaders and power cuts. [`Invariant`] lists what must hold. `SEED` and `SEEDS` select seeds.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod events;
mod monitor;
mod shop;

use std::{collections::BTreeSet, ops::RangeInclusive};

use quorate_tests::{
    seeds,
    sim::{self, projects::Mutant},
};

use self::{events::Story, monitor::Invariant};

const SEEDS: RangeInclusive<u64> = 1..=12;

/// The seeds within which each mutant must be found.
const MUTANT_SEEDS: RangeInclusive<u64> = 1..=40;

/// Coverage points that the default seeds must reach between them.
const COVERAGE: [&str; 7] = [
    "a command has joined its operation",
    "a command has waited for another user",
    "a leader has continued an operation",
    "an operation has replaced another",
    "data has gone back",
    "a release has become good after its operation",
    "a way back has left a service stopped",
];

fn run(seed: u64, mutant: Option<Mutant>) -> events::Report {
    sim::run(seed, async |sim| Box::pin(Box::pin(Story::begin(sim, seed, mutant)).await.run()).await)
}

#[test]
fn way_back_always_works_under_random_faults() {
    let seeds = seeds::from_env_or(SEEDS);
    let (is_default, seed_count) = (seeds.iter().copied().eq(SEEDS), seeds.len());
    let (mut failed, mut reached) = (Vec::new(), BTreeSet::new());
    for (seed, result) in seeds::run(seeds, |seed| run(seed, None)) {
        match result {
            Ok(report) if report.violations.is_empty() => {
                if seed_count == 1 {
                    println!("{}", report.log);
                }
                reached.extend(report.coverage);
            }
            Ok(report) => failed.push(format!("SEED={seed}: {:?}\n{}", report.violations, report.log)),
            Err(message) => failed.push(format!("SEED={seed}: {message}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    let missing: Vec<&str> = COVERAGE.into_iter().filter(|point| is_default && !reached.contains(point)).collect();
    assert!(missing.is_empty(), "the default seeds missed {missing:?}");
}

#[test]
fn each_invariant_finds_its_mutant() {
    let mutants = [
        (Mutant::ReplacedRunGoesOn, Invariant::OneOperation),
        (Mutant::NoContinuation, Invariant::EndsWithoutClient),
        (Mutant::IgnoredTrial, Invariant::ChecksFirst),
        (Mutant::EarlyRoute, Invariant::ServingPodKeepsAll),
        (Mutant::NoObservation, Invariant::OutcomeIsObserved),
        (Mutant::ForgottenStop, Invariant::OnlyWhatWasAsked),
        (Mutant::NoHold, Invariant::DataStaysWithRelease),
        (Mutant::StaleCopy, Invariant::LossIsAnnounced),
        (Mutant::BorrowedRights, Invariant::NoRightsGained),
    ];
    let is_found = |index: u64| {
        let (mutant, invariant) = mutants[usize::try_from(index).unwrap()];
        let mut reports = MUTANT_SEEDS.map(|seed| run(seed, Some(mutant)));
        reports.any(|report| report.violations.contains_key(&invariant))
    };
    let results = seeds::run((0..).take(mutants.len()).collect(), is_found);
    let missed: Vec<_> = mutants.iter().zip(results).filter(|(_, (_, result))| *result != Ok(true)).collect();
    assert!(missed.is_empty(), "{missed:#?}");
}
