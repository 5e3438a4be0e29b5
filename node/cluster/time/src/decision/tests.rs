//! Tests of the choice of a node's time. Times are in seconds from the real time.

use TimeQuality::{Confirmed, Estimated, Unconfirmed};

use super::*;

const NOW: i64 = 1_900_000_000;
const DAY: i64 = 86_400;
const YEAR: i64 = 365 * DAY;
const UNSET: i64 = 60 - NOW;

const A_YEAR: Duration = Duration::from_secs(365 * 86_400);

fn at(offset: i64) -> Timestamp {
    Timestamp::from_second(NOW + offset).unwrap()
}

fn handshake(system: i64) -> PeerClock {
    PeerClock { system: at(system), in_use: None }
}

fn answer(system: i64, time: i64, quality: TimeQuality) -> PeerClock {
    PeerClock { system: at(system), in_use: Some(TimeInUse { time: at(time), quality }) }
}

/// Returns the observations of a node that has just started, after a day without power.
fn booted(own: i64, peers: &[PeerClock], silent: usize) -> Observations<'_> {
    let history = History::NeverConfirmed;
    Observations { own: at(own), peers, silent, last_known: at(-DAY), history, had_problem: false }
}

/// Returns the observations of a node whose time was right until now.
fn running(own: i64, peers: &[PeerClock], silent: usize) -> Observations<'_> {
    Observations { last_known: at(0), history: History::Confirmed, ..booted(own, peers, silent) }
}

fn summary(verdict: Verdict) -> (i64, TimeQuality, Option<Problem>) {
    (verdict.time.as_second() - NOW, verdict.quality, verdict.problem)
}

fn outcome(observations: Observations<'_>) -> (i64, TimeQuality, Option<Problem>) {
    summary(decide(&observations))
}

#[test]
fn majority_decides() {
    let right = [handshake(0), handshake(0)];
    for (own, time, problem) in [
        (0, 0, None),
        (29, 29, None),
        (YEAR, 0, Some(Problem::Ahead(A_YEAR))),
        (-YEAR, 0, Some(Problem::Behind(A_YEAR))),
        (UNSET, 0, Some(Problem::Unset)),
    ] {
        assert_eq!(outcome(booted(own, &right, 0)), (time, Confirmed, problem), "{own}");
        assert_eq!(outcome(running(own, &right, 0)), (time, Confirmed, problem), "{own}");
    }
    assert_eq!(outcome(booted(0, &[handshake(YEAR), handshake(0)], 0)), (0, Confirmed, None));
    assert_eq!(outcome(booted(0, &[handshake(0)], 1)), (0, Confirmed, None));
}

#[test]
fn unset_clocks_abstain() {
    assert_eq!(outcome(booted(0, &[handshake(UNSET), handshake(UNSET)], 0)), (0, Confirmed, None));
    assert_eq!(outcome(booted(UNSET, &[handshake(UNSET), handshake(0)], 0)), (0, Confirmed, Some(Problem::Unset)));
}

#[test]
fn site_without_a_set_clock_continues_from_the_last_known_time() {
    let problem = Some(Problem::UnsetWithoutMajority);
    assert_eq!(outcome(booted(UNSET, &[], 0)), (-DAY, Estimated, problem));
    assert_eq!(outcome(running(UNSET, &[answer(UNSET, 0, Confirmed)], 0)), (0, Estimated, problem));
    let peers = [answer(UNSET, -60, Estimated), answer(UNSET, YEAR, Estimated)];
    assert_eq!(outcome(booted(UNSET, &peers, 0)), (-60, Estimated, problem), "one node cannot take the others ahead");
}

#[test]
fn remembered_time_does_not_hold_a_site_in_the_future() {
    let peers = [answer(0, YEAR, Confirmed), answer(YEAR, YEAR, Confirmed)];
    for history in [History::NeverConfirmed, History::Confirmed, History::Lapsed] {
        assert_eq!(
            outcome(Observations { last_known: at(YEAR), history, ..booted(0, &peers, 0) }),
            (0, Confirmed, None)
        );
        assert_eq!(outcome(Observations { last_known: at(YEAR), history, ..booted(0, &[], 0) }), (0, Confirmed, None));
    }
}

#[test]
fn node_that_has_heard_nobody_never_goes_back() {
    assert_eq!(outcome(booted(0, &[], 2)), (0, Unconfirmed, None));
    assert_eq!(outcome(booted(YEAR, &[], 2)), (YEAR, Unconfirmed, None));
    assert_eq!(outcome(booted(-YEAR, &[], 2)), (-DAY, Estimated, Some(Problem::Disputed)));
    assert_eq!(outcome(running(0, &[], 2)), (0, Confirmed, None));
    assert_eq!(outcome(running(YEAR, &[], 2)), (0, Estimated, Some(Problem::Disputed)));
}

#[test]
fn of_two_members_the_one_that_jumped_is_wrong() {
    let ahead = Some(Problem::Ahead(A_YEAR));
    assert_eq!(outcome(running(YEAR, &[handshake(0)], 0)), (0, Confirmed, ahead));
    assert_eq!(outcome(running(0, &[handshake(YEAR)], 0)), (0, Confirmed, None));
    assert_eq!(outcome(booted(YEAR, &[answer(0, 0, Confirmed)], 0)), (0, Confirmed, ahead));
}

#[test]
fn two_members_that_start_in_disagreement_use_the_earlier_clock() {
    let disputed = (0, Estimated, Some(Problem::Disputed));
    assert_eq!(outcome(booted(YEAR, &[handshake(0)], 0)), disputed);
    assert_eq!(outcome(booted(0, &[handshake(YEAR)], 0)), disputed);
    assert_eq!(outcome(running(0, &[answer(YEAR, YEAR, Confirmed)], 0)), disputed);
}

#[test]
fn worker_follows_the_time_that_its_member_uses() {
    let member = [answer(YEAR, 0, Confirmed)];
    assert_eq!(summary(follow(&booted(YEAR, &member, 0))), (0, Confirmed, Some(Problem::Ahead(A_YEAR))));
    assert_eq!(summary(follow(&booted(0, &member, 0))), (0, Confirmed, None));
    assert_eq!(summary(follow(&booted(UNSET, &[handshake(0)], 0))), (0, Confirmed, Some(Problem::Unset)));
}

#[test]
fn alarm_is_stable_near_the_limit() {
    let right = [handshake(0), handshake(0)];
    let problem = |own, had_problem| outcome(Observations { had_problem, ..running(own, &right, 0) }).2;
    assert_eq!([problem(25, false), problem(15, true)], [None, None]);
    assert!(problem(25, true).unwrap().resembles(problem(31, false).unwrap()));
    assert!(Problem::Ahead(A_YEAR - TOLERANCE).message().starts_with("its clock is 365 days ahead"));
}
