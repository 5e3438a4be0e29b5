//! How long each lease has left: known to the leader alone, in memory.
//!
//! Invariant: a lease never ends early. A node that comes to lead gives every lease its full time again, since it cannot know what its
//! predecessor had promised; whoever keeps a lease alive is believed from the moment of asking, confirmed by a majority after it; and once
//! a lease is being ended, nobody is told that it lives, not even by a leader that was cut off and is heard again in the same term: what it
//! had proposed may still be decided.

use std::{collections::BTreeMap, time::Duration};

use quorate_proto::kv::lease::LeaseId;
use tokio::{sync::watch, time::Instant};

use crate::{
    testing::mutants::{self, Mutant},
    transport::rpc::Left,
    watch::Leases,
};

/// What the leader remembers of leases.
#[derive(Debug)]
pub(crate) struct Beats {
    /// The term that is led; `None` on a node that does not lead.
    term: Option<u64>,
    /// The term that was led last.
    led: Option<u64>,
    /// As of that term.
    leases: BTreeMap<LeaseId, Beat>,
    /// All leases there are.
    granted: watch::Receiver<Leases>,
}

#[derive(Debug, Clone, Copy)]
struct Beat {
    granted: u64,
    ttl: Duration,
    ends: Instant,
    /// It is being ended.
    ending: bool,
}

/// What came of asking for a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    Left(Left),
    /// It was never granted, or has ended.
    NoLease,
    /// Only the leader knows.
    NotLeading,
}

impl Beats {
    pub(crate) const fn new(granted: watch::Receiver<Leases>) -> Self {
        Self { term: None, led: None, leases: BTreeMap::new(), granted }
    }

    /// Takes note of the term that is led, if any, and of the leases there are.
    pub(crate) fn note(&mut self, now: Instant, term: Option<u64>) {
        // That is asked with every beat, and leases may be many: they are looked at only when one was granted or has ended.
        if self.term == term && !self.granted.has_changed().unwrap_or_default() {
            return;
        }
        let anew = self.term != term;
        self.term = term;
        if term.is_none() {
            return;
        }
        if anew {
            let again = self.led == term;
            self.led = term;
            if !mutants::is(Mutant::LeaseRemembered) {
                self.leases.retain(|_, beat| again && beat.ending);
            }
        }
        let granted = self.granted.borrow_and_update();
        self.leases.retain(|lease, beat| granted.get(lease).is_some_and(|row| row.granted == beat.granted));
        for (lease, row) in &*granted {
            let ttl = Duration::from_secs(row.ttl_seconds);
            let left = if anew && mutants::is(Mutant::AbsentDeleted) { Duration::ZERO } else { ttl };
            let beat = Beat { granted: row.granted, ttl, ends: now + left, ending: false };
            self.leases.entry(*lease).or_insert(beat);
        }
    }

    /// What a lease has left; kept alive since `asked`, if that is given.
    pub(crate) fn ask(&mut self, now: Instant, lease: LeaseId, asked: Option<Instant>) -> Asked {
        if self.term.is_none() {
            return Asked::NotLeading;
        }
        match self.leases.get_mut(&lease) {
            Some(beat) if !beat.ending => {
                if let Some(asked) = asked {
                    let from = if mutants::is(Mutant::LeaseProlonged) { beat.ends } else { asked };
                    beat.ends = beat.ends.max(from + beat.ttl);
                }
                let remaining = beat.ends.saturating_duration_since(now);
                let remaining_millis = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
                Asked::Left(Left { ttl_seconds: beat.ttl.as_secs(), remaining_millis })
            }
            _ => Asked::NoLease,
        }
    }

    /// When the next lease ends.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.term?;
        self.leases.values().map(|beat| beat.ends).min()
    }

    /// Begins to end the leases whose time is over, if `term` is still the one that is led: which, and the entries that granted them.
    pub(crate) fn end(&mut self, now: Instant, term: u64) -> Vec<(LeaseId, u64)> {
        if self.term != Some(term) {
            return Vec::new();
        }
        let now = if mutants::is(Mutant::LeaseByWallClock) { now + Duration::from_secs(3600) } else { now };
        let over = self.leases.iter_mut().filter(|(_, beat)| beat.ends <= now);
        over.map(|(lease, beat)| {
            beat.ending = true;
            (*lease, beat.granted)
        })
        .collect()
    }

    /// The term that is led.
    pub(crate) const fn term(&self) -> Option<u64> {
        self.term
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::LeaseRow;

    const TTL: Duration = Duration::from_secs(10);

    fn lease(number: u64) -> LeaseId {
        LeaseId::new(number).unwrap()
    }

    fn granted(granted: u64) -> Leases {
        [(lease(1), LeaseRow { ttl_seconds: 10, granted, keys: 0 })].into()
    }

    /// What a node remembers that knows of one lease, and who tells it of others.
    fn beats() -> (Beats, watch::Sender<Leases>) {
        let (told, leases) = watch::channel(granted(7));
        (Beats::new(leases), told)
    }

    fn left(asked: Asked) -> Duration {
        match asked {
            Asked::Left(left) => Duration::from_millis(left.remaining_millis),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_is_kept_alive_gets_its_full_time_from_when_that_was_asked() {
        let ((mut beats, _told), start) = (beats(), Instant::now());
        beats.note(start, Some(1));
        let asked = start + Duration::from_secs(9);
        let answered = asked + Duration::from_secs(3);
        assert_eq!(left(beats.ask(answered, lease(1), Some(asked))), Duration::from_secs(7));
        assert!(beats.end(asked + TTL - Duration::from_millis(1), 1).is_empty(), "not early");
        assert_eq!(beats.end(asked + TTL, 1), [(lease(1), 7)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_comes_to_lead_gives_every_lease_its_full_time_again() {
        let ((mut beats, _told), start) = (beats(), Instant::now());
        beats.note(start, Some(1));
        let later = start + TTL;
        beats.note(later, Some(2));
        assert!(beats.end(later, 2).is_empty());
        assert_eq!(beats.next(), Some(later + TTL));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_does_not_lead_ends_nothing_and_knows_nothing() {
        let ((mut beats, _told), start) = (beats(), Instant::now());
        beats.note(start, Some(1));
        beats.note(start, None);
        assert_eq!((beats.next(), beats.ask(start, lease(1), None)), (None, Asked::NotLeading));
        assert!(beats.end(start + TTL, 1).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_told_that_a_lease_lives_which_is_being_ended() {
        let ((mut beats, _told), start) = (beats(), Instant::now());
        beats.note(start, Some(1));
        assert_eq!(beats.end(start + TTL, 1).len(), 1);
        assert_eq!(beats.ask(start + TTL, lease(1), Some(start + TTL)), Asked::NoLease);
        assert_eq!(beats.end(start + TTL, 1).len(), 1, "tried again until it has ended");
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_is_heard_again_in_the_same_term_knows_which_leases_are_being_ended() {
        let ((mut beats, _told), start) = (beats(), Instant::now());
        beats.note(start, Some(1));
        assert_eq!(beats.end(start + TTL, 1).len(), 1);
        beats.note(start + TTL, None);
        beats.note(start + TTL, Some(1));
        assert_eq!(beats.ask(start + TTL, lease(1), Some(start + TTL)), Asked::NoLease);
        beats.note(start + TTL, Some(2));
        assert_eq!(
            left(beats.ask(start + TTL, lease(1), None)),
            TTL,
            "what term 1 proposed was decided before term 2 answers, or never is"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_was_granted_anew_under_its_old_number_is_another_one() {
        let ((mut beats, told), start) = (beats(), Instant::now());
        beats.note(start, Some(1));
        beats.end(start + TTL, 1);
        told.send_replace(granted(8));
        beats.note(start + TTL, Some(1));
        assert_eq!(left(beats.ask(start + TTL, lease(1), None)), TTL);
    }

    #[tokio::test(start_paused = true)]
    async fn leases_are_looked_at_only_when_somebody_says_that_they_are_others() {
        let ((mut beats, told), start) = (beats(), Instant::now());
        beats.note(start, Some(1));
        let row = LeaseRow { ttl_seconds: 10, granted: 8, keys: 0 };
        told.send_if_modified(|leases| leases.insert(lease(2), row).is_some());
        beats.note(start, Some(1));
        assert_eq!(beats.ask(start, lease(2), None), Asked::NoLease, "nobody has said so, and all were looked at");
        told.send_modify(|_| ());
        beats.note(start, Some(1));
        assert_eq!(left(beats.ask(start, lease(2), None)), TTL);
    }
}
