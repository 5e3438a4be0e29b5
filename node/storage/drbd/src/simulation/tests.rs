use super::*;
use crate::{
    planner::{DISMISSAL_TIMEOUT, HANG_THRESHOLD},
    status::Connection,
    step::Wait,
};

/// Set `DRBD_SEEDS` to try more.
const SEEDS: u64 = 2000;
const MUTANT_SEEDS: u64 = 50_000;

fn serving() -> Simulation {
    let mut simulation = Simulation::new(0, None);
    simulation.settle("served", Simulation::is_serving).unwrap();
    simulation
}

#[test]
fn no_history_loses_a_write_or_gets_stuck() {
    let seeds = std::env::var("DRBD_SEEDS").map_or(SEEDS, |text| text.parse().unwrap());
    let mut total = Counts::default();
    for seed in 0..seeds {
        let mut simulation = Simulation::new(seed, None);
        assert_eq!(simulation.run(), Ok(()), "seed {seed}");
        total.failovers += simulation.counts.failovers;
        total.replacements += simulation.counts.replacements;
        total.forced += simulation.counts.forced;
        total.restores += simulation.counts.restores;
    }
    println!("{total:?}");
    assert!(total.failovers.min(total.replacements).min(total.forced).min(total.restores) >= 50, "{total:?}");
}

#[test]
fn every_mutant_is_detected() {
    let mut survivors = Vec::new();
    // Each search starts at a seed that is known to detect the mutant, which only saves time.
    for (mutant, first) in [
        (Mutant::PromoteConsistent, 51),
        (Mutant::ArmIgnoresRevision, 862),
        (Mutant::FenceSkipsUnchangedWrite, 3_686),
        (Mutant::FenceIgnoresOwner, 31_154),
        (Mutant::ReleaseWithoutKill, 2_442),
        (Mutant::ConstantToken, 4_885),
        (Mutant::PromoteWithoutFlush, 3_300),
        (Mutant::NeverDiscard, 90),
        (Mutant::RestoreTrustsRecord, 1_331),
        (Mutant::FirstReadIsStale, 4_752),
    ] {
        let fails = |seed: u64, mutant| Simulation::new(seed, mutant).run().is_err();
        match (first..first + MUTANT_SEEDS).find(|seed| fails(*seed, Some(mutant))) {
            Some(seed) => {
                println!("{mutant:?}: seed {seed}");
                assert!(!fails(seed, None), "seed {seed} also fails without {mutant:?}");
            }
            None => survivors.push(mutant),
        }
    }
    assert_eq!(survivors, []);
}

/// Random histories rarely meet this one, because a primary that reaches the store clears `standby` first.
#[test]
fn copy_that_catches_up_before_the_primary_knows_may_not_take_over() {
    let run = |mutant| {
        let mut simulation = serving();
        simulation.mutant = mutant;
        simulation.nodes[0].reaches_store = false;
        simulation.fail_disk(1);
        while simulation.model.observe(1).status.connection != Connection::SyncTarget {
            assert!(simulation.now < Duration::from_mins(5), "no resynchronisation");
            for event in [Event::Task, Event::Deliver, Event::Tick] {
                simulation.apply(event, 1)?;
            }
            simulation.model.detect_link_loss(0);
            simulation.model.handshake(1);
        }
        simulation.model.advance_resync(1);
        simulation.model.set_cut_off(0, true);
        simulation.apply(Event::Write, 0)
    };
    assert_eq!(run(None), Ok(()));
    assert!(run(Some(Mutant::AttachKeepsStandby)).unwrap_err().starts_with("b lacks an acknowledged write"));
}

#[test]
fn restarted_daemon_only_reads() {
    let simulation = serving();
    for (at, want) in [(0, Want::Serve), (1, Want::Replicate)] {
        let (mut planner, seen) = (Planner::new(NODES[at]), simulation.model.observe(at));
        assert_eq!(planner.next(&seen, want, Duration::ZERO), Step::Read);
        planner.read_succeeded(simulation.stored());
        assert_eq!(planner.next(&seen, want, Duration::ZERO), Step::Idle);
    }
}

#[test]
fn interrupted_extension_is_repeated_before_it_is_recorded() {
    let simulation = serving();
    let mut stored = simulation.stored().clone();
    stored.record.size_bytes *= 2;
    let bytes = stored.record.size_bytes;
    let mut seen = simulation.model.observe(1);
    seen.data_loop_bytes = Some(bytes);
    let mut planner = Planner::new(NODES[1]);
    planner.read_succeeded(&stored);

    assert_eq!(planner.next(&seen, Want::Replicate, Duration::ZERO), Step::Run(Operation::Extend { bytes }));
    planner.run_succeeded(Operation::Extend { bytes });
    let proposal = Proposal { transition: Transition::Allocated { bytes }, revision: Some(stored.revision) };
    assert_eq!(planner.next(&seen, Want::Replicate, Duration::ZERO), Step::Commit(proposal));
}

#[test]
fn standby_serves_after_the_old_pod_is_killed() {
    let mut simulation = serving();
    let cut_at = simulation.now;
    simulation.model.set_cut_off(0, true);
    simulation.nodes[0].reaches_store = false;
    simulation.nodes[1].want = Want::TakeOver;
    while !simulation.model.observe(1).has_users {
        assert!(simulation.now < cut_at + Duration::from_secs(15), "no failover");
        for at in 0..2 {
            simulation.model.detect_link_loss(at);
            simulation.apply(Event::Task, at).unwrap();
            simulation.deliver();
        }
        simulation.now += Duration::from_millis(50);
    }
    assert!(!simulation.model.observe(0).has_users);
}

#[test]
fn late_call_of_the_handler_kills_no_pod_unless_the_peer_may_take_over() {
    for reaches_store in [true, false] {
        let mut simulation = serving();
        simulation.model.set_cut_off(1, true);
        simulation.model.detect_link_loss(0);
        simulation.nodes[0].reaches_store = reaches_store;
        let end = simulation.now + 2 * crate::planner::TAKEOVER_DELAY;
        while simulation.now < end {
            for event in [Event::Task, Event::Task, Event::Deliver, Event::Tick] {
                simulation.apply(event, 0).unwrap();
            }
        }
        let seen = simulation.model.observe(0);
        assert!(seen.status.is_suspended);
        assert_eq!(seen.has_users, reaches_store);
        assert_eq!(simulation.stored().record.standby, !reaches_store);
    }
}

#[test]
fn switchover_waits_for_the_pod_and_kills_nothing() {
    let mut simulation = serving();
    simulation.nodes[0].want = Want::Replicate;
    simulation.nodes[1].want = Want::Serve;
    let is_switched = |simulation: &mut Simulation| simulation.model.observe(1).has_users;
    assert!(simulation.settle("switched", is_switched).is_err());
    assert!(simulation.model.observe(0).has_users);

    simulation.model.run(0, &Operation::KillUsers).unwrap();
    simulation.settle("switched", is_switched).unwrap();
}

/// Runs without faults until `is_done`, and fails if the primary freezes meanwhile.
fn settle_without_freeze(simulation: &mut Simulation, is_done: impl Fn(&mut Simulation) -> bool) {
    for _ in 0..400 {
        for at in 0..NODES.len() {
            simulation.apply(Event::Task, at).unwrap();
            simulation.deliver();
            simulation.model.detect_link_loss(0);
            assert!(!simulation.model.observe(0).status.is_suspended, "the primary froze");
            (0..4).for_each(|choice| simulation.run_kernel(at, choice));
        }
        simulation.now += TICK;
        if is_done(simulation) {
            return;
        }
    }
    panic!("never done: {:?}", simulation.stored());
}

#[test]
fn shutdown_of_the_secondary_does_not_freeze_the_primary() {
    let mut simulation = serving();
    simulation.nodes[1].want = Want::Shutdown;
    settle_without_freeze(&mut simulation, |simulation| {
        simulation.model.observe(1).data_loop_bytes.is_none() && !simulation.stored().record.standby
    });
    simulation.restart_daemon(1);
    settle_without_freeze(&mut simulation, Simulation::is_serving);
}

#[test]
fn failed_disk_of_the_secondary_does_not_freeze_the_primary() {
    let mut simulation = serving();
    simulation.fail_disk(1);
    settle_without_freeze(&mut simulation, Simulation::is_serving);
}

#[test]
fn replacement_of_a_connected_copy_does_not_freeze_the_primary() {
    let mut simulation = serving();
    let mut record = simulation.stored().record.clone();
    record.request_replacement("b", Replica::new("c", 3)).unwrap();
    simulation.put(record);
    settle_without_freeze(&mut simulation, Simulation::is_serving);
}

#[test]
fn secondary_with_a_failed_disk_drops_the_link_only_late_and_with_a_quorum() {
    let mut simulation = serving();
    simulation.fail_disk(1);
    // The primary's task does not run, so it dismisses nobody.
    let mut keeps_link_for = |time: Duration, reaches_store| {
        simulation.nodes[1].reaches_store = reaches_store;
        let end = simulation.now + time;
        while simulation.now < end {
            for event in [Event::Task, Event::Deliver, Event::Tick] {
                simulation.apply(event, 1).unwrap();
            }
        }
        simulation.model.observe(1).status.connection.is_established()
    };
    assert!(keeps_link_for(DISMISSAL_TIMEOUT, true));
    assert!(keeps_link_for(DISMISSAL_TIMEOUT, false));
    assert!(!keeps_link_for(DISMISSAL_TIMEOUT, true));
}

#[test]
fn handshake_that_never_ends_is_reported_even_if_a_replacement_is_due() {
    let mut simulation = serving();
    simulation.nodes[1].want = Want::Shutdown;
    simulation.settle("fenced", |simulation| !simulation.stored().record.standby).unwrap();
    let mut seen = simulation.model.observe(0);
    seen.status.is_link_changing = true;
    let mut stored = simulation.stored().clone();
    let mut planner = Planner::new(NODES[0]);
    planner.read_succeeded(&stored);
    assert_eq!(planner.next(&seen, Want::Serve, Duration::ZERO), Step::Wait(Wait::Peer("b".to_owned())));

    stored.record.request_replacement("b", Replica::new("c", 3)).unwrap();
    stored.revision += 1;
    planner.offer_record(&stored);
    assert_eq!(planner.next(&seen, Want::Serve, HANG_THRESHOLD), Step::Wait(Wait::Hung));
}

#[test]
fn member_refuses_what_the_caller_may_not_do() {
    let mut stored = serving().stored().clone();
    stored.record.standby = false;
    for (caller, transition, error) in [
        ("c", Transition::Confirm, TransitionError::NoCopy),
        ("b", Transition::Promote, TransitionError::NotStandby),
        ("b", Transition::ForcePromote, TransitionError::NotStandby),
        ("b", Transition::Arm, TransitionError::NotOwner),
        ("b", Transition::Fence, TransitionError::NotOwner),
        ("a", Transition::Replace, TransitionError::NoReplacement),
        ("a", Transition::Formatted, TransitionError::WrongPhase(Phase::Formatted)),
        ("a", Transition::Grown { bytes: u64::MAX }, TransitionError::TooLarge(MIN_SIZE_BYTES)),
    ] {
        assert_eq!(Proposal { transition, revision: Some(stored.revision) }.apply(&stored, caller), Err(error));
    }
}

#[test]
fn proposal_on_an_old_revision_conflicts() {
    let stored = serving().stored().clone();
    for revision in [None, Some(stored.revision - 1)] {
        let proposal = Proposal { transition: Transition::Promote, revision };
        assert_eq!(proposal.apply(&stored, "b"), Err(TransitionError::Conflict));
    }
}
