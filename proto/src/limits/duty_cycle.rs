//! Duty cycle rate limit for loops that run after every change, and whose passes can be long.
//!
//! Without a delay, such a loop would run continuously under churn and take CPU time from the
//! writers. With a delay, the next pass handles all accumulated changes at once.
//!
//! Invariant: short bursts of work cause no delay, and no delay exceeds the maximum.

use std::time::Duration;

use crate::clock::Instant;

/// A loop may be busy for one part in this many of the elapsed time.
const DUTY_DIVISOR: u32 = 10;

/// Default for the busy time that an idle loop may spend without a delay.
const DEFAULT_BURST: Duration = Duration::from_millis(20);

/// Default for the maximum delay between passes.
const DEFAULT_MAX_DELAY: Duration = Duration::from_millis(150);

/// Tracks a loop's busy time and computes the delay that compensates for it.
#[derive(Debug)]
pub struct DutyCycle {
    /// The time at which all recorded work is compensated.
    balanced_at: Instant,
    max_delay: Duration,
    /// Idle time credited in advance.
    credit: Duration,
}

impl Default for DutyCycle {
    fn default() -> Self {
        Self::with_max_delay(DEFAULT_MAX_DELAY)
    }
}

impl DutyCycle {
    /// Creates a limit that delays no pass by more than `max_delay`. A loop whose passes would need
    /// a longer delay exceeds its share of the time.
    pub fn with_max_delay(max_delay: Duration) -> Self {
        Self { balanced_at: Instant::default(), max_delay, credit: DEFAULT_BURST * DUTY_DIVISOR }
    }

    /// Creates a limit under which an idle loop may be busy for `burst` before its first delay.
    pub fn with_burst(burst: Duration) -> Self {
        Self { credit: burst * DUTY_DIVISOR, ..Self::default() }
    }

    /// Records one pass and returns the earliest start of the next, which may be in the past.
    pub fn record_work(&mut self, started: Instant, ended: Instant) -> Instant {
        let even = self.balanced_at.max(started) + ended.since(started) * DUTY_DIVISOR;
        self.balanced_at = even.min(ended + self.credit + self.max_delay);
        self.balanced_at - self.credit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant(Duration::from_millis(millis))
    }

    #[test]
    fn allows_burst_then_limits_to_ten_percent() {
        let (mut duty, mut now, mut delayed) = (DutyCycle::default(), at(1000), Vec::new());
        for _ in 0..100 {
            let ended = now + Duration::from_millis(5);
            let next = duty.record_work(now, ended).max(ended);
            delayed.push(next > ended);
            now = next;
        }
        assert_eq!(delayed.iter().position(|delayed| *delayed), Some(4));
        assert_eq!(now.since(at(1000)), Duration::from_millis(100 * 5 * 10 - 200));
    }

    #[test]
    fn long_pass_delays_at_most_max_delay() {
        let mut duty = DutyCycle::default();
        assert_eq!(duty.record_work(at(1000), at(9000)), at(9000) + DEFAULT_MAX_DELAY);
        assert!(duty.record_work(at(9500), at(9510)) <= at(9510));
        let mut duty = DutyCycle::with_max_delay(Duration::from_millis(40));
        assert_eq!(duty.record_work(at(1000), at(9000)), at(9040));
    }
}
