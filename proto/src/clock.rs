//! The `Clock` trait, through which monotonic and wall time are injected.
//!
//! The daemon (`node/src/clock.rs`) and the simulator each implement it. No other code reads a
//! clock.
//!
//! Invariant: an [`Instant`] is compared only with instants from the same process. Wall time is
//! used only for display, metadata and certificates.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

pub use jiff::Timestamp;

/// A monotonic time, measured from the start of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(pub Duration);

impl Instant {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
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

/// A source of monotonic and wall time.
pub trait Clock: Send + Sync + 'static {
    /// Returns monotonic time, for deadlines, leases and timeouts.
    fn now(&self) -> Instant;
    /// Returns wall time, for metadata, certificates and display. It may jump.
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
    fn rfc3339_truncates_to_seconds() {
        let time = Timestamp::new(1_800_000_000, 123_456_789).unwrap();
        assert_eq!(rfc3339(time), "2027-01-15T08:00:00Z");
    }
}
