//! Lease checks.
//!
//! - A lease does not expire early, regardless of leader changes, and does not expire much too
//!   late.
//! - Each key is attached once, and all attached keys are deleted in a single revision.
//! - An expired lease is never reported as alive.
//!
//! The expiry time is known only from the first observation, which is an upper bound, so a report
//! of early expiry is certain. Late expiry is allowed after a leader change, which may reset a
//! lease to its full TTL, and during faults, which may prevent the revocation.
//!
//! Invariant: the check is pure and has no false positives under 10% clock drift, leader changes or
//! faults.

use std::collections::BTreeSet;

use quorate_proto::kv::{key::Key, txn::Revision, watch::Event};

use super::Updates;
use crate::store_sim::{
    TICK_MILLIS,
    history::{LeaseAction, LeaseHistory, LeaseOperation},
};

/// Ticks in one second of the fastest simulated clock.
const FAST_SECOND: u64 = 1000 * 10 / 11 / TICK_MILLIS;

/// Ticks in one second of the slowest simulated clock.
const SLOW_SECOND: u64 = 1000 * 10 / 9 / TICK_MILLIS + 1;

/// Maximum election timeout of the simulated timing profile, in ticks, on the slowest clock.
const ELECTION_TICKS: u64 = SLOW_SECOND * 4 / 5;

/// Maximum lag of a node's reported status, in ticks.
const STATUS_LAG_TICKS: u64 = 10;

/// Leader changes and fault periods of a run, in ticks and in chronological order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Timeline {
    /// For each new leader, the two observations between which it was elected.
    pub elections: Vec<(u64, u64)>,
    /// Ticks at which a node was newly seen leading, either after an election or after regaining a
    /// quorum.
    pub leading: Vec<u64>,
    /// Periods in which the network, a host or a disk had a fault.
    pub fault_periods: Vec<(u64, u64)>,
}

impl Timeline {
    /// Records that a fault is active in this tick.
    pub(in crate::store_sim) fn record_fault(&mut self, tick: u64) {
        match self.fault_periods.last_mut() {
            Some((_, until)) if *until + 1 >= tick => *until = tick,
            _ => self.fault_periods.push((tick, tick)),
        }
    }
}

/// Checks the history of every lease.
#[must_use]
pub fn check_leases(history: &[LeaseHistory], updates: &Updates, timeline: &Timeline) -> Vec<String> {
    let mut violations = Vec::new();
    for history in history {
        let mut report = |message: String| violations.push(format!("lease {}: {message}", history.lease));
        let ended = find_expiry(history, updates, &mut report);
        let revoked = history
            .operations
            .iter()
            .find(|operation| operation.action == LeaseAction::Revoke)
            .map_or(u64::MAX, |operation| operation.called);
        // Renewals up to `until`. Each guarantees a full TTL unless the lease is revoked.
        let renewals = |until: u64| {
            history
                .operations
                .iter()
                .filter_map(|operation| renewed_at(history, operation))
                .filter(move |renewal| *renewal <= until)
        };
        let min_expiry = |until: u64| {
            renewals(until)
                .map(|renewal| earliest_expiry(renewal, history.ttl_seconds * FAST_SECOND, &timeline.elections))
                .max()
        };
        if let Some((revision, observed)) = ended
            && observed < revoked
            && min_expiry(observed).is_some_and(|min_expiry| observed < min_expiry)
        {
            report(format!(
                "expired at revision {revision}, observed at tick {observed}, but had to live until {:?}",
                min_expiry(observed)
            ));
        }
        if let Some((revision, observed)) = ended
            && let Some(deadline) = latest_expiry(history, observed, timeline).filter(|deadline| observed > *deadline)
        {
            report(format!(
                "expired at revision {revision}, observed at tick {observed}, but had to expire by {deadline}"
            ));
        }
        for operation in &history.operations {
            let Some(returned) = operation.returned else { continue };
            match (operation.alive, ended) {
                (Some(true), Some((revision, observed)))
                    if operation.action == LeaseAction::KeepAlive && observed < operation.called =>
                {
                    report(format!(
                        "reported as alive at tick {} after expiring at revision {revision}",
                        operation.called
                    ));
                }
                (Some(false), _)
                    if returned < revoked
                        && min_expiry(operation.called).is_some_and(|min_expiry| returned < min_expiry) =>
                {
                    report(format!("reported as expired at tick {returned}, before its TTL had elapsed"));
                }
                _ => {}
            }
        }
    }
    violations
}

/// Returns the revision that ended a lease and the tick at which it was first observed. Reports
/// violations in how its keys were attached and deleted.
fn find_expiry(history: &LeaseHistory, updates: &Updates, report: &mut impl FnMut(String)) -> Option<(Revision, u64)> {
    let (mut keys, mut ended) = (BTreeSet::<&Key>::new(), None);
    let mut attached = BTreeSet::<&Key>::new();
    for (revision, (observed, update)) in updates {
        let deleted: BTreeSet<&Key> =
            update.events.iter().filter(|event| event.now.is_none()).map(|event| &event.key).collect();
        if !deleted.is_disjoint(&keys) {
            if deleted != keys {
                report(format!("revision {revision} deleted {deleted:?}, but the attached keys were {keys:?}"));
            }
            keys.clear();
            ended = Some((*revision, *observed));
        }
        let is_attached = |event: &&Event| event.now.as_ref().is_some_and(|row| row.lease == Some(history.lease));
        for event in update.events.iter().filter(is_attached) {
            if let Some((end, _)) = ended {
                report(format!("{} was attached at revision {revision}, after the lease expired at {end}", event.key));
            }
            if !attached.insert(&event.key) {
                report(format!("{} was attached again at revision {revision}", event.key));
            }
            keys.insert(&event.key);
        }
    }
    if !keys.is_empty() {
        report(format!("{keys:?} still exist at the end although keep-alives have stopped"));
    }
    // A client retries after a timeout, and both attempts may get a response.
    let done = history.operations.iter().filter(|operation| operation.alive == Some(true));
    let slots =
        done.filter_map(|operation| if let LeaseAction::Attach(slot) = operation.action { Some(slot) } else { None });
    let observed = slots.collect::<BTreeSet<_>>().len();
    if attached.len() < observed {
        report(format!("{observed} keys were acknowledged as attached, but only {attached:?} were"));
    }
    ended
}

/// Returns the tick from which an operation guarantees the lease a full TTL, if it does.
fn renewed_at(history: &LeaseHistory, operation: &LeaseOperation) -> Option<u64> {
    match operation.action {
        LeaseAction::KeepAlive => operation.alive.filter(|alive| *alive).map(|_| operation.called),
        // A retried grant gets the response of the first attempt.
        LeaseAction::Grant => operation.alive.and(history.operations.first()).map(|first| first.called),
        LeaseAction::Attach(_) | LeaseAction::Revoke => None,
    }
}

/// Returns the earliest legal expiry. A leader that is elected before the lease is overdue, at three
/// fifths of its TTL, resets the TTL.
fn earliest_expiry(renewal: u64, ttl: u64, elections: &[(u64, u64)]) -> u64 {
    let later = elections.iter().skip_while(|(_, seen)| *seen <= renewal);
    later.fold(renewal + ttl, |min_expiry, (since, seen)| {
        let overdue = min_expiry - ttl + ttl * 3 / 5;
        if *seen < overdue { min_expiry.max(since.saturating_sub(STATUS_LAG_TICKS) + ttl) } else { min_expiry }
    })
}

/// Returns the latest legal expiry of a lease whose end was observed at tick `observed`. Returns
/// `None` if a renewal without a response may have extended it.
fn latest_expiry(history: &LeaseHistory, observed: u64, timeline: &Timeline) -> Option<u64> {
    let renews = |operation: &&LeaseOperation| {
        matches!(operation.action, LeaseAction::Grant | LeaseAction::KeepAlive) && operation.alive != Some(false)
    };
    let renewed: Option<Vec<u64>> =
        history.operations.iter().filter(renews).map(|operation| operation.returned).collect();
    let elections = timeline.leading.iter().copied().filter(|seen| *seen <= observed);
    let healed = timeline.fault_periods.iter().filter(|(since, _)| *since <= observed).map(|(_, until)| *until);
    // A lease whose revocation was acknowledged has no time left.
    let revoked = history
        .operations
        .iter()
        .find(|operation| operation.action == LeaseAction::Revoke && operation.alive == Some(false));
    let (renewed, left) = match revoked.and_then(|operation| operation.returned) {
        Some(revoked) => (vec![revoked], 0),
        None => (renewed?, history.ttl_seconds * SLOW_SECOND),
    };
    let last = renewed.into_iter().chain(elections).chain(healed).max()?;
    Some(last + left + 2 * ELECTION_TICKS + STATUS_LAG_TICKS)
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::{lease::LeaseId, query::Row, watch::Update};
    use quorate_raft::Timing;

    use super::*;
    use crate::store_sim::client::client_key;

    /// Two seconds on the fastest clock.
    const TTL: u64 = 2 * FAST_SECOND;

    /// Runs the check with the given elections and no faults.
    fn violations_with(history: &[LeaseHistory], updates: &Updates, elections: &[(u64, u64)]) -> Vec<String> {
        super::check_leases(history, updates, &Timeline { elections: elections.to_vec(), ..Timeline::default() })
    }

    fn lease() -> LeaseId {
        LeaseId::new(7).unwrap()
    }

    fn lease_op(times: (u64, u64), message: LeaseAction, alive: bool) -> LeaseOperation {
        LeaseOperation { called: times.0, returned: Some(times.1), action: message, alive: Some(alive) }
    }

    /// A lease that is granted at tick 10, gets two keys, and is renewed at tick 100.
    fn sample_history() -> LeaseHistory {
        let operations = vec![
            lease_op((10, 12), LeaseAction::Grant, true),
            lease_op((13, 14), LeaseAction::Attach(0), true),
            lease_op((15, 16), LeaseAction::Attach(1), true),
            lease_op((100, 102), LeaseAction::KeepAlive, true),
        ];
        LeaseHistory { lease: lease(), ttl_seconds: 2, operations }
    }

    fn update(revision: u64, observed: u64, events: &[(&str, bool)]) -> (Revision, (u64, Update)) {
        let revision = Revision(revision);
        let event = |(name, exists): &(&str, bool)| {
            let row = || Row {
                key: client_key(name),
                created: revision,
                modified: revision,
                version: 1,
                lease: Some(lease()),
                document: None,
            };
            Event { key: client_key(name), now: exists.then(row), before: None }
        };
        (revision, (observed, Update { revision, events: events.iter().map(event).collect() }))
    }

    fn updates(ended: u64) -> Updates {
        [update(1, 14, &[("a", true)]), update(2, 16, &[("b", true)]), update(3, ended, &[("a", false), ("b", false)])]
            .into()
    }

    #[test]
    fn expiry_after_full_ttl_passes() {
        assert_eq!(violations_with(&[sample_history()], &updates(100 + TTL), &[(0, 5)]), Vec::<String>::new());
    }

    #[test]
    fn early_expiry_is_detected_unless_revoked() {
        let found = violations_with(&[sample_history()], &updates(99 + TTL), &[(0, 5)]);
        assert!(found.len() == 1 && found[0].contains("expired at revision 3"), "{found:?}");
        let mut revoked = sample_history();
        revoked.operations.push(lease_op((110, 120), LeaseAction::Revoke, false));
        assert_eq!(violations_with(&[revoked], &updates(115), &[(0, 5)]), Vec::<String>::new());
    }

    #[test]
    fn new_leader_must_reset_ttl() {
        let (since, seen) = (200, 201);
        let again = since - STATUS_LAG_TICKS + TTL;
        assert_eq!(
            violations_with(&[sample_history()], &updates(again), &[(0, 5), (since, seen)]),
            Vec::<String>::new()
        );
        assert_eq!(violations_with(&[sample_history()], &updates(again - 1), &[(0, 5), (since, seen)]).len(), 1);
        let late = 100 + TTL;
        assert_eq!(
            violations_with(&[sample_history()], &updates(late), &[(0, 5), (late, late + 1)]),
            Vec::<String>::new(),
            "the TTL had elapsed before the election"
        );
    }

    #[test]
    fn late_expiry_is_detected_unless_election_or_fault() {
        assert_eq!(
            Timing::SIMULATED.election_max.as_millis(),
            800,
            "`ELECTION_TICKS` assumes an election timeout of 0.8 s"
        );
        let deadline = 102 + 2 * SLOW_SECOND + 2 * ELECTION_TICKS + STATUS_LAG_TICKS;
        let found = |ended, timeline| super::check_leases(&[sample_history()], &updates(ended), &timeline);
        assert_eq!(found(deadline, Timeline::default()), Vec::<String>::new());
        let late = found(deadline + 1, Timeline::default());
        assert!(late.len() == 1 && late[0].contains("had to expire by"), "{late:?}");
        assert_eq!(
            found(deadline + 1, Timeline { leading: vec![5, 300], ..Timeline::default() }),
            Vec::<String>::new()
        );
        let mut faulty = Timeline::default();
        (200..300).for_each(|tick| faulty.record_fault(tick));
        assert_eq!(faulty.fault_periods, [(200, 299)]);
        assert_eq!(found(deadline + 1, faulty), Vec::<String>::new());
        let mut unresolved = sample_history();
        unresolved.operations.push(LeaseOperation {
            called: 150,
            returned: None,
            action: LeaseAction::KeepAlive,
            alive: None,
        });
        assert_eq!(
            violations_with(&[unresolved], &updates(deadline + 1), &[]),
            Vec::<String>::new(),
            "the keep-alive may have succeeded"
        );
    }

    #[test]
    fn lease_that_outlives_its_revocation_is_detected() {
        let mut revoked = sample_history();
        revoked.operations.push(lease_op((103, 104), LeaseAction::Revoke, false));
        let deadline = 104 + 2 * ELECTION_TICKS + STATUS_LAG_TICKS;
        assert_eq!(violations_with(std::slice::from_ref(&revoked), &updates(deadline), &[]), Vec::<String>::new());
        assert!(violations_with(&[revoked], &updates(deadline + 1), &[]).concat().contains("had to expire by"));
    }

    #[test]
    fn lost_or_repeated_attach_is_detected() {
        let ended = 100 + TTL;
        let mut lost = sample_history();
        lost.operations.push(lease_op((17, 18), LeaseAction::Attach(2), true));
        assert!(
            violations_with(&[lost], &updates(ended), &[]).concat().contains("3 keys were acknowledged as attached")
        );
        let mut retried = sample_history();
        retried.operations.push(lease_op((17, 18), LeaseAction::Attach(1), true));
        assert_eq!(violations_with(&[retried], &updates(ended), &[]), Vec::<String>::new());
        let mut twice = updates(ended);
        twice.extend([update(3, 17, &[("b", true)]), update(4, ended, &[("a", false), ("b", false)])]);
        assert!(
            violations_with(&[sample_history()], &twice, &[]).concat().contains("was attached again at revision 3")
        );
    }

    #[test]
    fn partial_or_missing_key_deletion_is_detected() {
        let mut apart = updates(100 + TTL);
        apart.extend([update(3, 1000, &[("a", false)]), update(4, 1000, &[("b", false)])]);
        assert!(
            violations_with(&[sample_history()], &apart, &[]).iter().any(|found| found.contains("revision 3 deleted"))
        );
        let mut left = updates(100 + TTL);
        left.remove(&Revision(3));
        assert!(violations_with(&[sample_history()], &left, &[])[0].contains("still exist at the end"));
    }

    #[test]
    fn wrong_keep_alive_response_is_detected() {
        let ended = 100 + TTL;
        let observed = |times, alive| {
            let mut history = sample_history();
            history.operations.push(lease_op(times, LeaseAction::KeepAlive, alive));
            violations_with(&[history], &updates(ended), &[]).join("\n")
        };
        assert!(observed((ended + 1, ended + 2), true).contains("reported as alive"));
        assert!(observed((110, 120), false).contains("before its TTL had elapsed"));
        assert_eq!(observed((110, ended), false), "", "the lease expired during the request");
    }
}
