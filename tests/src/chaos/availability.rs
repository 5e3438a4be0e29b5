//! Write availability tracking: measures how long a fault blocks all writes.
//!
//! Invariant: a write counts as recovery from a fault only if it was issued after the fault.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};

/// Statistics on acknowledged writes. Times are in microseconds on the clock of `HistoryRecorder`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteStats {
    /// Number of acknowledged writes.
    pub(super) acknowledged: u64,
    /// Longest gap between two acknowledged writes.
    pub(super) longest_gap: u64,
    last: Option<u64>,
    /// Time of the last fault mark. `recovery_time` is measured from it to the acknowledgement of
    /// the first write issued later.
    marked: u64,
    recovery_time: Option<u64>,
}

/// Observes every acknowledged write.
pub(super) struct AvailabilityTracker(watch::Sender<WriteStats>);

impl AvailabilityTracker {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(WriteStats::default()))
    }

    /// Records a write that was issued at `called` and acknowledged at `now`.
    pub(super) fn record_ack(&self, called: u64, now: u64) {
        self.0.send_modify(|stats| {
            stats.acknowledged += 1;
            stats.longest_gap = stats.longest_gap.max(stats.last.map_or(0, |last| now.saturating_sub(last)));
            stats.last = Some(now);
            if called > stats.marked {
                stats.recovery_time.get_or_insert(now - stats.marked);
            }
        });
    }

    /// Excludes an intentional pause in the workload from the longest gap.
    pub(super) fn pause(&self) {
        self.0.send_modify(|stats| stats.last = None);
    }

    /// Returns the current statistics.
    pub(super) fn stats(&self) -> WriteStats {
        *self.0.borrow()
    }

    /// Marks the time of a fault.
    pub(super) fn mark_fault(&self, now: u64) {
        self.0.send_modify(|stats| (stats.marked, stats.recovery_time) = (now, None));
    }

    /// Waits for writes to resume and returns the time since the fault mark, or `None` after
    /// `limit`.
    pub(super) async fn wait_for_recovery(&self, limit: Duration) -> Option<Duration> {
        let mut updates = self.0.subscribe();
        let stats = timeout(limit, updates.wait_for(|stats| stats.recovery_time.is_some())).await.ok()?.ok()?;
        stats.recovery_time.map(Duration::from_micros)
    }
}
