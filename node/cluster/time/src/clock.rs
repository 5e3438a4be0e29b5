//! The wall time between two decisions.

mod sync;

use std::{sync::Arc, time::Duration};

use parking_lot::RwLock;
use quorate_proto::clock::{Clock, Instant, TimeQuality, Timestamp, distance};

pub use self::sync::{ClockSources, ClockSync};
use crate::decision::{self, History, Observations, PeerClock, Verdict};

/// Differences up to this size are drift or network delay, and do not step the time.
const MAX_JITTER: Duration = Duration::from_secs(2);

/// A wall time that advances with the monotonic clock.
#[derive(Debug, Clone, Copy)]
struct Anchor {
    wall: Timestamp,
    taken: Instant,
}

impl Anchor {
    fn at(self, now: Instant) -> Timestamp {
        self.wall.checked_add(now.since(self.taken)).unwrap_or(Timestamp::MAX)
    }
}

#[derive(Debug, Clone, Copy)]
struct State {
    verdict: Verdict,
    /// The time in use.
    in_use: Anchor,
    /// The last confirmed time, or the one that was saved before this start.
    last_known: Anchor,
    history: History,
}

/// The clock of a daemon.
pub struct ClusterClock {
    system: Arc<dyn Clock>,
    state: RwLock<State>,
}

impl ClusterClock {
    /// Creates the clock of a node that has not heard a peer yet.
    pub fn new(system: Arc<dyn Clock>, last_known: Timestamp) -> Self {
        let (now, history) = (system.now(), History::NeverConfirmed);
        let observations =
            Observations { own: system.wall(), peers: &[], silent: 1, last_known, history, had_problem: false };
        let verdict = decision::decide(&observations);
        let state = State {
            verdict,
            in_use: Anchor { wall: verdict.time, taken: now },
            last_known: Anchor { wall: last_known, taken: now },
            history,
        };
        Self { system, state: RwLock::new(state) }
    }

    fn state(&self) -> State {
        *self.state.read()
    }

    /// Returns the result of `decide` for the current readings, without using it.
    fn evaluate(&self, peers: &[PeerClock], silent: usize, decide: fn(&Observations<'_>) -> Verdict) -> Verdict {
        let state = self.state();
        decide(&Observations {
            own: self.system.wall(),
            peers,
            silent,
            last_known: state.last_known.at(self.system.now()),
            history: state.history,
            had_problem: state.verdict.problem.is_some(),
        })
    }

    /// Returns whether a verdict would replace a confirmed time with another one.
    fn would_step(&self, verdict: Verdict) -> bool {
        self.quality() == TimeQuality::Confirmed
            && verdict.quality == TimeQuality::Confirmed
            && distance(verdict.time, self.wall()) > decision::TOLERANCE
    }

    /// Uses a verdict that was just reached. Only one task may call this.
    fn adopt(&self, verdict: Verdict) {
        let (mut state, now) = (self.state(), self.system.now());
        if verdict.is_own_clock || distance(verdict.time, state.in_use.at(now)) > MAX_JITTER {
            state.in_use = Anchor { wall: verdict.time, taken: now };
        }
        if verdict.quality == TimeQuality::Confirmed {
            state.last_known = state.in_use;
            state.history = History::Confirmed;
        } else if state.history == History::Confirmed {
            state.history = History::Lapsed;
        }
        state.verdict = verdict;
        *self.state.write() = state;
    }

    /// Returns the time that has passed for certain. It is the wall time while that is confirmed.
    fn certain_time(&self) -> Timestamp {
        let (state, now) = (self.state(), self.system.now());
        state.last_known.at(now).min(state.in_use.at(now))
    }
}

impl Clock for ClusterClock {
    fn now(&self) -> Instant {
        self.system.now()
    }

    fn wall(&self) -> Timestamp {
        let state = self.state();
        let (expected, system) = (state.in_use.at(self.system.now()), self.system.wall());
        if state.verdict.is_own_clock && distance(system, expected) <= MAX_JITTER { system } else { expected }
    }

    fn system_wall(&self) -> Timestamp {
        self.system.wall()
    }

    fn quality(&self) -> TimeQuality {
        self.state().verdict.quality
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::FakeClock;

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn jump_shows_only_once_a_decision_accepts_it() {
        let system = Arc::new(FakeClock::default());
        let start = system.wall();
        let clock = ClusterClock::new(Arc::clone(&system) as _, start - DAY);
        assert_eq!((clock.wall(), clock.quality()), (start, TimeQuality::Unconfirmed));
        assert_eq!(clock.certain_time(), start - DAY, "an unconfirmed time must not be saved");

        clock.adopt(clock.evaluate(&[], 0, decision::decide));
        system.set_wall(start + DAY * 365);
        system.advance(DAY);
        assert_eq!((clock.wall(), clock.system_wall()), (start + DAY, start + DAY * 366));

        clock.adopt(clock.evaluate(&[PeerClock { system: start + DAY, in_use: None }], 0, decision::decide));
        assert_eq!((clock.wall(), clock.quality()), (start + DAY, TimeQuality::Confirmed));

        clock.adopt(clock.evaluate(&[PeerClock { system: start + DAY * 366, in_use: None }], 0, decision::decide));
        assert_eq!((clock.wall(), clock.certain_time()), (start + DAY * 366, start + DAY * 366));
    }
}
