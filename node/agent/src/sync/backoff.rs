//! Exponential backoff for container restarts and image pulls (pure).
//!
//! As in the kubelet, the delay starts at 10 s and doubles up to 5 min. A container that ran is
//! restarted immediately after its first exit. Any other failure, such as a pull, is first retried
//! after 10 s.

use std::time::Duration;

use quorate_proto::{clock::Instant, limits::backoff::Backoff};

/// The initial delay.
pub(crate) const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum delay.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// The backoff is reset after this long without a failure.
pub(crate) const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);

/// Backoff state derived from recent failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct FailureBackoff {
    /// `None` if nothing failed recently.
    backoff: Option<Backoff>,
    last: Instant,
}

impl FailureBackoff {
    /// Records a failure, or a restart after one, and doubles the next delay.
    pub(crate) fn record_failure(&mut self, now: Instant) {
        match &mut self.backoff {
            Some(backoff) => _ = backoff.next_delay(),
            None => self.backoff = Some(Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF)),
        }
        self.last = now;
    }

    /// Resets the delay if no failure was recorded for `BACKOFF_RESET_AFTER`.
    ///
    /// For a container, call this when it exits, so that time spent in backoff does not count as
    /// healthy.
    pub(crate) fn reset_if_stable(&mut self, now: Instant) {
        if now.since(self.last) >= BACKOFF_RESET_AFTER {
            self.backoff = None;
        }
    }

    /// Returns the earliest retry time after a failure at `since`.
    #[must_use]
    pub(crate) fn retry_at(&self, since: Instant) -> Instant {
        since + self.wait()
    }

    /// Returns the current delay, which is zero if nothing failed recently.
    #[must_use]
    pub(crate) fn wait(&self) -> Duration {
        self.backoff.as_ref().map_or(Duration::ZERO, Backoff::delay)
    }
}

/// Formats a duration like Go does, to the millisecond: `350ms`, `1.25s`, `10s`, `1m20s`, `5m0s`.
#[must_use]
pub(crate) fn go_duration(duration: Duration) -> String {
    let (seconds, thousandths) = (duration.as_secs(), duration.subsec_millis());
    if seconds == 0 && thousandths > 0 {
        return format!("{thousandths}ms");
    }
    let fraction = format!(".{thousandths:03}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    let last = format!("{}{fraction}", seconds % 60);
    match (seconds / 3600, seconds / 60 % 60, last) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(1_000 + seconds))
    }

    #[test]
    fn delay_doubles_up_to_five_minutes() {
        let mut backoff = FailureBackoff::default();
        let waits: Vec<u64> = (0..7)
            .map(|second| {
                backoff.record_failure(at(second));
                backoff.wait().as_secs()
            })
            .collect();
        assert_eq!(waits, [10, 20, 40, 80, 160, 300, 300]);
    }

    #[test]
    fn no_delay_before_first_failure() {
        assert_eq!(FailureBackoff::default().retry_at(at(5)), at(5));
    }

    #[test]
    fn delay_resets_after_ten_minutes_without_failure() {
        let mut backoff = FailureBackoff::default();
        backoff.record_failure(at(0));
        backoff.record_failure(at(10));
        backoff.reset_if_stable(at(609));
        assert_eq!(backoff.wait().as_secs(), 20);
        backoff.reset_if_stable(at(610));
        backoff.record_failure(at(610));
        assert_eq!(backoff.wait().as_secs(), 10);
    }

    #[test]
    fn time_in_backoff_does_not_count_towards_reset() {
        let (mut backoff, mut now) = (FailureBackoff::default(), at(0));
        for _ in 0..10 {
            let ended = now + Duration::from_secs(360);
            backoff.reset_if_stable(ended);
            now = backoff.retry_at(ended);
            backoff.record_failure(now);
        }
        assert_eq!(backoff.wait(), MAX_BACKOFF);
    }

    #[test]
    fn go_duration_matches_go_formatting() {
        let texts =
            [0, 350, 1_250, 10_000, 80_000, 300_000, 3_700_005].map(|time| go_duration(Duration::from_millis(time)));
        assert_eq!(texts, ["0s", "350ms", "1.25s", "10s", "1m20s", "5m0s", "1h1m40.005s"]);
    }
}
