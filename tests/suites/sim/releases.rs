//! The operations on a Compose project on the simulated cluster, over the model of the disks and of the backup target.
//!
//! Each seed shuffles good, slow and crashing releases, commits, image updates, both rollbacks, restores, stops, renames,
//! two users, lost clients, lost leaders, offline periods and power cuts.
//! [`Invariant`] lists what must hold. `SEED` and `SEEDS` select seeds.

mod events;
mod monitor;
mod shop;

use std::{collections::BTreeSet, ops::RangeInclusive};

use quorate_tests::{
    seeds,
    sim::{self, projects::Mutant},
};

use self::{
    events::{Event, Report, Story},
    monitor::Invariant,
    shop::Quality,
};

const SEEDS: RangeInclusive<u64> = 1..=6;

/// Later seeds check only the invariants of releases, so that more of them can run.
const LAST_SEED_WITH_REVISION_CHECKS: u64 = 50;

/// The seeds within which each mutant must be found.
const MUTANT_SEEDS: RangeInclusive<u64> = 1..=4;

/// Coverage points that the stories must reach between them.
const COVERAGE: [&str; 10] = [
    "an image has been updated",
    "data has gone back without a user",
    "a return was left to a user",
    "a command has joined its operation",
    "a command has waited for another user",
    "a leader has continued an operation",
    "an operation has replaced another",
    "data has gone back",
    "a release has become good after its operation",
    "a way back has left a service stopped",
];

const ROLLBACK: Event = Event::Rollback { with_data: false, with_number: false };
const ROLLBACK_WITH_DATA: Event = Event::Rollback { with_data: true, with_number: false };

/// Events that lead to the faults which random ones meet only rarely, each with a bug that they must reveal.
const STORIES: [(&[Event], Mutant, Invariant); 9] = {
    use Event::{Commit, ImageUpdate, LostLeader, Offline, Pause, Repetition, Rest, Stop, Up};
    use Quality::{CrashingDatabase, CrashingWeb, Forbidden, Good, OfGuest, SlowDatabase, SlowWeb};
    [
        (
            &[Up(SlowDatabase), Pause(2), Up(CrashingDatabase), Pause(12), Up(Good)],
            Mutant::ReplacedRunGoesOn,
            Invariant::OneOperation,
        ),
        (
            &[Up(SlowDatabase), Pause(2), Repetition, Pause(2), LostLeader],
            Mutant::NoContinuation,
            Invariant::EndsWithoutClient,
        ),
        (&[Up(Forbidden), Rest, ImageUpdate { crashes: false }], Mutant::IgnoredTrial, Invariant::ChecksFirst),
        (&[Commit(CrashingWeb), Rest, Offline], Mutant::EarlyRoute, Invariant::ServingPodKeepsAll),
        (&[Up(SlowWeb)], Mutant::NoObservation, Invariant::OutcomeIsObserved),
        (&[Up(Good), Stop, ROLLBACK], Mutant::ForgottenStop, Invariant::OnlyWhatWasAsked),
        (&[Up(Good), Rest, ROLLBACK_WITH_DATA], Mutant::NoHold, Invariant::DataStaysWithRelease),
        // The mutant repeats a request's ID, which counts for one user, so one of the two must deploy twice.
        (
            &[Up(Good), Rest, Up(Good), Rest, Up(Good), Rest, ROLLBACK_WITH_DATA],
            Mutant::StaleCopy,
            Invariant::LossIsAnnounced,
        ),
        (&[Up(OfGuest)], Mutant::BorrowedRights, Invariant::NoRightsGained),
    ]
};

fn play(seed: u64, events: &'static [Event], mutant: Option<Mutant>) -> Report {
    sim::run(seed, async |sim| Box::pin(Box::pin(Story::begin(sim, seed, mutant)).await.play(events)).await)
}

/// Fails if a run has violated an invariant, and returns the coverage of all.
fn check(results: Vec<(u64, Result<Report, String>)>) -> BTreeSet<&'static str> {
    let (mut failed, mut reached, is_single) = (Vec::new(), BTreeSet::new(), results.len() == 1);
    for (number, result) in results {
        match result {
            Ok(report) if report.violations.is_empty() => {
                if is_single {
                    println!("{}", report.log);
                }
                reached.extend(report.coverage);
            }
            Ok(report) => failed.push(format!("run {number}: {:?}\n{}", report.violations, report.log)),
            Err(message) => failed.push(format!("run {number}: {message}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    reached
}

#[test]
fn long_rollback_always_works_under_random_faults() {
    let run = |seed| {
        sim::run(seed, async |mut sim| {
            if seed > LAST_SEED_WITH_REVISION_CHECKS {
                sim.skip_revision_checks();
            }
            Box::pin(Box::pin(Story::begin(sim, seed, None)).await.run()).await
        })
    };
    check(seeds::run(seeds::from_env_or(SEEDS), run));
}

/// Runs a function for each story on all cores.
fn for_each_story<T: Send>(
    run: impl Fn((&'static [Event], Mutant, Invariant)) -> T + Sync,
) -> Vec<(u64, Result<T, String>)> {
    seeds::run((0..).take(STORIES.len()).collect(), |index| run(STORIES[usize::try_from(index).unwrap()]))
}

#[test]
fn stories_keep_the_invariants_and_reach_the_rare_states() {
    let reached = check(for_each_story(|(events, ..)| play(*MUTANT_SEEDS.start(), events, None)));
    let missing: Vec<&str> = COVERAGE.into_iter().filter(|point| !reached.contains(point)).collect();
    assert!(missing.is_empty(), "the stories missed {missing:?}");
}

#[test]
fn slow_version_gets_its_route_whatever_follows() {
    use Event::{Cancellation, FailingRename, Pause, Up};
    use Quality::{OfGuest, SlowDatabase, SlowWeb};
    const SEQUELS: [&[Event]; 3] = [
        &[Up(SlowWeb), Pause(2), FailingRename],
        &[Up(SlowWeb), Pause(18), Up(OfGuest)],
        &[Up(SlowWeb), Pause(16), Up(SlowDatabase), Pause(15), Cancellation],
    ];
    let run = |index| play(*MUTANT_SEEDS.start(), SEQUELS[usize::try_from(index).unwrap()], None);
    check(seeds::run((0..).take(SEQUELS.len()).collect(), run));
}

#[test]
fn long_each_invariant_finds_its_mutant() {
    let results = for_each_story(|(events, mutant, invariant)| {
        let mut reports = MUTANT_SEEDS.map(|seed| play(seed, events, Some(mutant)));
        reports.any(|report| report.violations.contains_key(&invariant))
    });
    let missed: Vec<_> = STORIES.iter().zip(results).filter(|(_, (_, result))| *result != Ok(true)).collect();
    assert!(missed.is_empty(), "{missed:#?}");
}
