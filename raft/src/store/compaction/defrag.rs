//! Defragmentation schedule for a disk that is low on space (pure).
//!
//! Reclaiming the space of deleted data rewrites all live data.
//!
//! Invariant: defragmentation runs a few times after a large enough deletion and rarely otherwise.
//! Other programs may keep a disk nearly full for days, and it must not be worn out in that time.

use std::time::Duration;

use quorate_proto::limits::backoff::Backoff;
use tokio::time::Instant;

use super::MIN_RECLAIM_BYTES;

/// Delay after a deletion. Space can be reclaimed only after logical and physical compaction.
const INITIAL_DELAY: Duration = Duration::from_secs(10);

/// An attempt may have been too early, so it is repeated with exponential backoff up to this delay.
const MAX_DELAY: Duration = Duration::from_secs(600);

/// Decides when to defragment the state.
#[derive(Debug)]
pub(super) struct DefragSchedule {
    /// Total bytes of replaced or deleted values when the threshold was last reached.
    outdated: u64,
    /// Additional bytes that trigger the next defragmentation.
    threshold: u64,
    due: Instant,
    backoff: Backoff,
}

impl DefragSchedule {
    /// Creates a schedule whose first attempt is due immediately.
    pub(super) const fn new(now: Instant, outdated: u64) -> Self {
        Self { outdated, threshold: MIN_RECLAIM_BYTES, due: now, backoff: Backoff::new(INITIAL_DELAY, MAX_DELAY) }
    }

    /// Returns whether to defragment now, given the total `outdated` bytes.
    pub(super) fn is_due(&mut self, now: Instant, outdated: u64) -> bool {
        if outdated >= self.outdated + self.threshold {
            self.outdated = outdated;
            self.backoff.reset();
            self.due = self.due.min(now + INITIAL_DELAY);
        }
        now >= self.due
    }

    /// Records an attempt that wrote `written` bytes, or zero if there was not enough space.
    pub(super) fn record_attempt(&mut self, now: Instant, written: u64) {
        self.threshold = MIN_RECLAIM_BYTES.max(written / 4);
        self.due = now + self.backoff.next_delay();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEBIBYTE: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn defrag_follows_deletion_then_backs_off() {
        let start = Instant::now();
        let mut schedule = DefragSchedule::new(start, 0);
        let mut written = Vec::new();
        for second in 0..2000 {
            let now = start + Duration::from_secs(second);
            if schedule.is_due(now, if second < 1000 { 0 } else { 30 * MEBIBYTE }) {
                written.push(second);
                schedule.record_attempt(now, 50 * MEBIBYTE);
            }
        }
        assert_eq!(written, [0, 10, 30, 70, 150, 310, 630, 1010, 1020, 1040, 1080, 1160, 1320, 1640]);
    }

    #[tokio::test(start_paused = true)]
    async fn steady_updates_do_not_cause_constant_defrag() {
        let start = Instant::now();
        let mut schedule = DefragSchedule::new(start, 0);
        let mut written = 0;
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            // About the rate of status updates from a few hundred pods.
            if schedule.is_due(now, second * 60_000) {
                written += 1;
                schedule.record_attempt(now, 50 * MEBIBYTE);
            }
        }
        assert!(written < 100, "defragmented {written} times in an hour");
    }
}
