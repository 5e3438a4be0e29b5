//! The seam to time and randomness: traits, no implementation.
//!
//! The daemon implements them once (`node/src/world.rs`), the simulator once more; nothing else reads a clock or draws a number.
//!
//! Invariant: an [`Instant`] is compared only with instants of the same process; wall time is only for people and certificates.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

pub use jiff::Timestamp;

/// A point of monotonic time: what has passed since this process' own beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(pub Duration);

impl Instant {
    /// What has passed since `earlier`; zero if that is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

/// Tells time.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time: for deadlines, leases, silence.
    fn now(&self) -> Instant;
    /// Wall time: for metadata, certificates and people. It may jump.
    fn wall(&self) -> Timestamp;
}

/// A wall time as Kubernetes writes it in metadata: RFC 3339, whole seconds, `Z`.
#[must_use]
pub fn rfc3339(time: Timestamp) -> String {
    Timestamp::from_second(time.as_second()).unwrap_or(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_in_metadata_have_whole_seconds() {
        let time = Timestamp::new(1_800_000_000, 123_456_789).unwrap();
        assert_eq!(rfc3339(time), "2027-01-15T08:00:00Z");
    }
}
