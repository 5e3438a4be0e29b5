//! History retention while disk space is low (pure).
//!
//! A large history is cut to the last few seconds, so that watchers still receive every event. A
//! small one is retained as usual, because compacting it would break watches and lists without
//! freeing space.
//!
//! Invariant: once writes stop, the entire history is compacted and nothing more is due.

use std::time::Duration;

use quorate_proto::kv::txn::Revision;
use tokio::time::Instant;

use super::{MIN_RECLAIM_BYTES, NextCompaction};

/// Retention time of a large history, and the minimum interval between its compactions.
const LOW_SPACE_RETENTION: Duration = Duration::from_secs(5);

/// Schedules compactions while disk space is low.
#[derive(Debug)]
pub(super) struct LowSpacePolicy {
    /// Retention time of a small history.
    time: Duration,
    /// The next compaction candidate: its time, its revision, and the total bytes replaced or
    /// deleted by then.
    candidate: Option<(Instant, Revision, u64)>,
    /// Total bytes replaced or deleted at the last compaction. The size of the history is unknown
    /// before the first one.
    compacted_bytes: Option<u64>,
}

impl LowSpacePolicy {
    pub(super) const fn new(time: Duration) -> Self {
        Self { time, candidate: None, compacted_bytes: None }
    }

    /// Returns the next compaction for a store that is at `revision`, is compacted at `compacted`,
    /// and has `outdated` bytes in total.
    pub(super) fn due(
        &mut self,
        now: Instant,
        revision: Revision,
        compacted: Revision,
        outdated: u64,
    ) -> NextCompaction {
        if let Some((_, _, before)) = self.candidate.take_if(|(_, candidate, _)| *candidate <= compacted) {
            self.compacted_bytes = Some(before);
        }
        if revision <= compacted {
            return NextCompaction::Never;
        }
        let (at, candidate, _) = *self.candidate.get_or_insert((now, revision, outdated));
        let is_large =
            self.compacted_bytes.is_none_or(|compacted_bytes| outdated >= compacted_bytes + MIN_RECLAIM_BYTES);
        let until = at + if is_large { LOW_SPACE_RETENTION } else { self.time };
        if now < until { NextCompaction::At(until) } else { NextCompaction::Now(candidate) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Duration = Duration::from_secs(300);

    #[tokio::test(start_paused = true)]
    async fn large_history_is_compacted_after_five_seconds() {
        let (mut policy, start) = (LowSpacePolicy::new(TIME), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut due = |seconds, revision, compacted| {
            // Each revision replaces 1 MiB.
            policy.due(after(seconds), Revision(revision), Revision(compacted), revision << 20)
        };
        assert_eq!(due(0, 100, 40), NextCompaction::At(after(5)));
        assert_eq!(due(3, 130, 40), NextCompaction::At(after(5)));
        assert_eq!(due(5, 150, 40), NextCompaction::Now(Revision(100)));
        assert_eq!(due(6, 150, 100), NextCompaction::At(after(11)));
        assert_eq!(due(11, 150, 100), NextCompaction::Now(Revision(150)));
        assert_eq!(due(12, 150, 150), NextCompaction::Never);
        assert_eq!(due(100, 160, 150), NextCompaction::At(after(105)), "new revisions are retained for a while");
    }

    #[tokio::test(start_paused = true)]
    async fn small_history_keeps_normal_retention() {
        let (mut policy, start) = (LowSpacePolicy::new(TIME), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut due = |seconds, revision, compacted| {
            // Each revision replaces 1 KiB.
            policy.due(after(seconds), Revision(revision), Revision(compacted), revision << 10)
        };
        assert_eq!(due(0, 100, 40), NextCompaction::At(after(5)), "the size of the history is unknown");
        assert_eq!(due(5, 100, 40), NextCompaction::Now(Revision(100)));
        assert_eq!(due(6, 101, 100), NextCompaction::At(after(306)));
        assert_eq!(due(305, 3000, 100), NextCompaction::At(after(306)));
        assert_eq!(due(306, 3000, 100), NextCompaction::Now(Revision(101)));
        assert_eq!(due(307, 3000, 101), NextCompaction::At(after(607)));
        assert_eq!(due(310, 6000, 101), NextCompaction::At(after(312)), "the history has become large");
    }
}
