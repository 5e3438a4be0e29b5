//! The `Clock` trait, through which monotonic and wall time are injected.
//!
//! The binary (`node/sys/host/src/clock.rs`) and the simulator each implement it. No other code reads a
//! clock.
//!
//! Invariant: an [`Instant`] is compared only with instants from the same process. Wall time is
//! used only for display, metadata and certificates.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

pub use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// 2026-01-01. A clock that shows an earlier time has not been set, because no release is that old.
const EARLIEST_SET_TIME: Timestamp = Timestamp::constant(1_767_225_600, 0);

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

    /// Returns the time on this machine's own clock, which other programs on it use. In a daemon
    /// it differs from [`Self::wall`] while that clock is wrong.
    fn system_wall(&self) -> Timestamp {
        self.wall()
    }

    /// Returns how far [`Self::wall`] can be relied on.
    fn quality(&self) -> TimeQuality {
        TimeQuality::Confirmed
    }
}

/// How far a wall time can be relied on. This is a wire type, so append new variants only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeQuality {
    /// The members' clocks confirm it.
    Confirmed,
    /// It is a cautious substitute, which may be far behind.
    Estimated,
    /// It comes from one clock that could not be compared, and may be wrong in either direction.
    Unconfirmed,
}

/// A node's answer to a question for the time. This is a wire type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The machine's own clock, in Unix milliseconds.
    pub system_millis: i64,
    /// The time that the node uses, in Unix milliseconds.
    pub wall_millis: i64,
    /// The quality of the time that the node uses.
    pub quality: TimeQuality,
}

impl ClockReading {
    /// Reads a clock.
    #[must_use]
    pub fn take(clock: &dyn Clock) -> Self {
        Self {
            system_millis: clock.system_wall().as_millisecond(),
            wall_millis: clock.wall().as_millisecond(),
            quality: clock.quality(),
        }
    }
}

/// Returns whether a time can come from a clock that has been set.
#[must_use]
pub fn is_set(time: Timestamp) -> bool {
    time >= EARLIEST_SET_TIME
}

/// Returns the time from `start` to `end`, or zero if `end` is earlier.
#[must_use]
pub fn time_between(start: Timestamp, end: Timestamp) -> Duration {
    Duration::try_from(end.duration_since(start)).unwrap_or_default()
}

/// Seconds by which the stored time of a past event may lie in the future and still count.
pub const MAX_CLOCK_SKEW: i64 = 300;

/// Returns whether the stored time of a past event lies further in the future than clocks differ. The
/// clock that wrote it was then wrong, and a comparison with it would give the same result for years.
#[must_use]
pub fn is_from_the_future(stored: Timestamp, now: Timestamp) -> bool {
    is_set(now) && stored.as_second() - now.as_second() > MAX_CLOCK_SKEW
}

/// Returns the distance between two wall times, in either direction.
#[must_use]
pub fn distance(first: Timestamp, second: Timestamp) -> Duration {
    first.duration_since(second).unsigned_abs()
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
