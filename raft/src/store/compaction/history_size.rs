//! Size limit for MVCC history, regardless of its age (pure).
//!
//! Invariant: the size is tracked to within a sixteenth of the limit. History from before the store
//! was opened counts as zero bytes and is compacted first.

use std::collections::VecDeque;

use quorate_proto::kv::txn::Revision;

/// Tracks the size of the history.
#[derive(Debug)]
pub(super) struct HistorySize {
    /// Size limit in bytes.
    limit: u64,
    /// Samples of the total bytes replaced or deleted and the latest revision at that time, oldest
    /// first.
    samples: VecDeque<(u64, Revision)>,
}

impl HistorySize {
    pub(super) const fn new(limit: u64) -> Self {
        Self { limit, samples: VecDeque::new() }
    }

    /// Returns the revision to compact at, or `None` if the history is within the limit. `outdated`
    /// is the total bytes replaced or deleted as of the latest `revision`.
    pub(super) fn compaction_target(&mut self, outdated: u64, revision: Revision) -> Option<Revision> {
        let since = |before: u64| outdated.saturating_sub(before);
        if self.samples.back().is_none_or(|(before, _)| since(*before) > self.limit / 16) {
            self.samples.push_back((outdated, revision));
        }
        while self.samples.get(1).is_some_and(|(before, _)| since(*before) > self.limit) {
            self.samples.pop_front();
        }
        self.samples.front().filter(|(before, _)| since(*before) > self.limit).map(|(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_stays_within_a_sixteenth_of_the_limit() {
        let mut history = HistorySize::new(1600);
        for revision in 1..1000 {
            // Each revision replaces ten bytes.
            let upto = history.compaction_target(revision * 10, Revision(revision)).map_or(0, |upto| upto.0);
            let retained = revision - upto;
            assert!(retained <= 172 && (upto == 0 || retained > 160), "{retained} revisions retained at {revision}");
        }
        assert!(history.samples.len() <= 18);
    }

    #[test]
    fn preexisting_history_is_compacted_first() {
        let mut history = HistorySize::new(1600);
        assert_eq!(history.compaction_target(0, Revision(5000)), None);
        assert_eq!(history.compaction_target(1600, Revision(5001)), None);
        assert_eq!(history.compaction_target(1601, Revision(5002)), Some(Revision(5000)));
    }
}
