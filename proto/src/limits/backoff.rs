//! Exponential backoff for retries.

use std::time::Duration;

/// A delay that doubles after each attempt, up to a maximum. Callers add jitter if they need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    delay: Duration,
}

impl Backoff {
    /// Creates a backoff whose first delay is `initial`.
    #[must_use]
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, delay: initial }
    }

    /// Creates a backoff whose delay does not grow.
    #[must_use]
    pub const fn fixed(delay: Duration) -> Self {
        Self::new(delay, delay)
    }

    /// Returns the current delay without advancing.
    #[must_use]
    pub const fn delay(&self) -> Duration {
        self.delay
    }

    /// Returns the current delay and doubles it for the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay;
        self.delay = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Returns the delay after `attempts` further attempts, for callers that store only a count.
    #[must_use]
    pub fn delay_after(&self, attempts: u32) -> Duration {
        self.delay.saturating_mul(2_u32.saturating_pow(attempts)).min(self.max)
    }

    /// Restores the initial delay.
    pub const fn reset(&mut self) {
        self.delay = self.initial;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_maximum_until_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [2, 4, 8, 10, 10]);
        backoff.reset();
        assert_eq!(backoff.delay(), Duration::from_secs(2));
    }

    #[test]
    fn delay_follows_from_any_count_of_attempts() {
        let backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|attempts| backoff.delay_after(attempts).as_secs()), [2, 4, 8, 10, 10]);
    }
}
