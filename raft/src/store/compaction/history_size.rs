//! How large the past is, and up to where it goes when that is too much, however new it is (pure).
//!
//! Invariant: it is known roughly, to a sixteenth of what may stay. What was there when the store was opened weighs nothing, and goes first.

use std::collections::VecDeque;

use quorate_proto::kv::txn::Revision;

/// What the past weighs.
#[derive(Debug)]
pub(super) struct Excess {
    /// So many bytes of it may stay.
    most: u64,
    /// How many bytes of values had been replaced or deleted, and the newest revision then, oldest first.
    seen: VecDeque<(u64, Revision)>,
}

impl Excess {
    pub(super) const fn new(most: u64) -> Self {
        Self { most, seen: VecDeque::new() }
    }

    /// Up to which revision the past is to go; `None`: all of it may stay. So many bytes are `outdated` by now, at the newest revision.
    pub(super) fn upto(&mut self, outdated: u64, revision: Revision) -> Option<Revision> {
        let since = |before: u64| outdated.saturating_sub(before);
        if self.seen.back().is_none_or(|(before, _)| since(*before) > self.most / 16) {
            self.seen.push_back((outdated, revision));
        }
        while self.seen.get(1).is_some_and(|(before, _)| since(*before) > self.most) {
            self.seen.pop_front();
        }
        self.seen.front().filter(|(before, _)| since(*before) > self.most).map(|(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_of_the_past_stays_than_may_but_for_a_sixteenth() {
        let mut excess = Excess::new(1600);
        for revision in 1..1000 {
            // Each of them replaces ten bytes.
            let upto = excess.upto(revision * 10, Revision(revision)).map_or(0, |upto| upto.0);
            let stays = revision - upto;
            assert!(stays <= 172 && (upto == 0 || stays > 160), "{stays} stay at {revision}");
        }
        assert!(excess.seen.len() <= 18);
    }

    #[test]
    fn what_was_there_before_goes_first() {
        let mut excess = Excess::new(1600);
        assert_eq!(excess.upto(0, Revision(5000)), None);
        assert_eq!(excess.upto(1600, Revision(5001)), None);
        assert_eq!(excess.upto(1601, Revision(5002)), Some(Revision(5000)));
    }
}
