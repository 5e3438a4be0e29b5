//! Decides when the attempts of a check have settled on an outcome (pure).
//!
//! Invariant: a failure counts only after several attempts and some time, so neither a process that was
//! stopped for long nor a burst of lost packets makes one.

use std::time::Duration;

use quorate_proto::rpc::self_test::Outcome;
use tokio::time::Instant;

/// A failure counts after this many failed attempts in a row, which span at least [`FAILURE_PERIOD`].
const FAILURES: u32 = 4;
const FAILURE_PERIOD: Duration = Duration::from_secs(15);

/// A failure ends after this many attempts in a row without one.
const RECOVERIES: u32 = 2;

/// The history of one check.
#[derive(Default)]
pub(super) struct Debouncer {
    settled: Option<Outcome>,
    /// The latest attempts, if they contradict the settled outcome.
    streak: Option<Streak>,
}

struct Streak {
    since: Instant,
    attempts: u32,
    last: Outcome,
}

impl Debouncer {
    /// Records an attempt, and returns whether its outcome has become the settled one.
    pub(super) fn record(&mut self, outcome: Outcome, now: Instant) -> bool {
        let previous = self.streak.take();
        if self.settled.as_ref() == Some(&outcome) {
            return false;
        }
        let has_failed = outcome.failure().is_some();
        let continues = |streak: &Streak| {
            if has_failed && self.is_failing() {
                // Each new message is a write to the store, so it must repeat exactly.
                streak.last == outcome
            } else {
                streak.last.failure().is_some() == has_failed
            }
        };
        let (since, attempts) =
            previous.filter(continues).map_or((now, 1), |streak| (streak.since, streak.attempts + 1));
        // A command that was derived from a firewall's former rules could open what its new rules close.
        let settled_failure = self.settled.as_ref().and_then(Outcome::failure);
        let is_fix_outdated = settled_failure.zip(outcome.failure()).is_some_and(|(old, new)| old.fix != new.fix);
        let is_settled = if is_fix_outdated {
            true
        } else if has_failed {
            attempts >= FAILURES && now >= since + FAILURE_PERIOD
        } else {
            attempts >= RECOVERIES || !self.is_failing()
        };
        if is_settled {
            self.settled = Some(outcome);
        } else {
            self.streak = Some(Streak { since, attempts, last: outcome });
        }
        is_settled
    }

    /// Forgets the attempts that have not settled, because the last one could not be made.
    pub(super) fn interrupt(&mut self) {
        self.streak = None;
    }

    /// Returns whether the next attempts decide if the check fails.
    pub(super) fn is_undecided(&self) -> bool {
        let contradicts = |streak: &Streak| streak.last.failure().is_some() != self.is_failing();
        self.settled.is_none() || self.streak.as_ref().is_some_and(contradicts)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.settled.as_ref().is_some_and(|outcome| outcome.failure().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes one attempt per character, where `.` passes and a letter is the cause of a failure. Returns the
    /// attempts that settled, with spaces for the others.
    fn settled(attempts: &str, interval: u64) -> String {
        let (mut debouncer, mut now) = (Debouncer::default(), Instant::now());
        let record = |attempt: char| {
            now += Duration::from_secs(interval);
            let outcome = if attempt == '.' { Outcome::Passed(String::new()) } else { Outcome::failed(attempt, "") };
            if debouncer.record(outcome, now) { attempt } else { ' ' }
        };
        attempts.chars().map(record).collect()
    }

    #[test]
    fn failure_needs_both_several_attempts_and_some_time() {
        assert_eq!(settled(".aaaaaaa", 3), ".     a ");
        assert_eq!(settled(".aaaaa", 600), ".   a ");
        assert_eq!(settled(".abcdef", 3), ".     f", "causes that differ still add up");
    }

    #[test]
    fn intermittent_attempts_change_nothing() {
        assert_eq!(settled(".aaa.aaa.aaa.", 6).trim_end(), ".");
        assert_eq!(settled("aaaa.a.a.a..", 6), "   a       .");
    }

    #[test]
    fn new_advice_replaces_the_old_at_once() {
        let settled = Some(Outcome::failed("blocked", "accept the port"));
        let mut debouncer = Debouncer { settled, streak: None };
        assert!(debouncer.record(Outcome::failed("blocked", "read the rules"), Instant::now()));
    }

    #[test]
    fn message_changes_only_when_the_new_one_repeats() {
        assert_eq!(settled("aaaabcbcbcbbbb", 6), "   a         b");
    }
}
