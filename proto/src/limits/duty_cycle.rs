//! Duty cycle rate limit for loops that run after every change, and whose passes can be long.
//!
//! Without a delay, such a loop would run continuously under churn and take CPU time from the
//! writers. With a delay, the next pass handles all accumulated changes at once.
//!
//! Invariant: short bursts of work cause no delay, and no delay exceeds [`MAX_DELAY`].

use std::time::Duration;

use crate::clock::Instant;

/// A loop may be busy for one part in this many of the elapsed time.
const DUTY_DIVISOR: u32 = 10;

/// Idle time credited in advance. It allows a burst of work one tenth as long.
const CREDIT: Duration = Duration::from_millis(200);

/// Maximum delay between passes.
pub const MAX_DELAY: Duration = Duration::from_millis(150);

/// Tracks a loop's busy time and computes the delay that compensates for it.
#[derive(Debug, Default)]
pub struct DutyCycle {
    /// The time at which all recorded work is compensated.
    balanced_at: Instant,
}

impl DutyCycle {
    /// Records one pass and returns the earliest start of the next, which may be in the past.
    pub fn record_work(&mut self, started: Instant, ended: Instant) -> Instant {
        let even = self.balanced_at.max(started) + ended.since(started) * DUTY_DIVISOR;
        self.balanced_at = even.min(ended + CREDIT + MAX_DELAY);
        self.balanced_at - CREDIT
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
        assert_eq!(duty.record_work(at(1000), at(9000)), at(9000) + MAX_DELAY);
        assert!(duty.record_work(at(9500), at(9510)) <= at(9510));
    }
}
