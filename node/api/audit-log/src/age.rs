//! The age of audit events, on a wall clock that may be wrong (pure).
//!
//! Times are in seconds since the Unix epoch.
//!
//! Invariant: a jump of the wall clock expires no event at once. After a start, the clock is trusted
//! for a day beyond the log's last write.

use std::time::Duration;

use quorate_proto::clock::{Instant, Timestamp};

/// The start of 2025. No release is older, so an earlier time comes from a clock that was not set.
const EARLIEST_PLAUSIBLE: i64 = 1_735_689_600;

const HOUR: i64 = 60 * 60;
const DAY: i64 = 24 * HOUR;

/// How much faster than the monotonic clock the trusted time may advance. Above one, it catches up
/// with a wall clock that was right after all, as after a long downtime.
const CATCH_UP_FACTOR: i64 = 2;

/// Follows the wall clock as far as the monotonic clock confirms it.
#[derive(Debug)]
pub(super) struct AgeClock {
    /// The latest time that the wall clock may show without being doubted.
    limit: Option<i64>,
    /// The monotonic time of the last reading.
    read_at: Option<Instant>,
    /// The time from which ages are measured.
    trusted: Option<i64>,
}

impl AgeClock {
    /// Creates a clock for a log that was last written at `last_write`.
    pub(super) fn new(last_write: Option<i64>) -> Self {
        let limit = last_write.filter(|time| is_plausible(*time)).map(|time| time + DAY);
        Self { limit, read_at: None, trusted: None }
    }

    /// Takes a reading of both clocks.
    pub(super) fn advance(&mut self, wall: Timestamp, now: Instant) {
        let wall = wall.as_second();
        // Whole seconds of each reading, so that frequent readings lose no time to rounding.
        let elapsed = self.read_at.replace(now).map_or(0, |earlier| now.0.as_secs() - earlier.0.as_secs());
        if !is_plausible(wall) {
            self.trusted = None;
            return;
        }
        let limit = self.limit.unwrap_or(wall);
        let trusted = wall.min(limit + CATCH_UP_FACTOR * elapsed as i64);
        // The limit stays when the clock jumps back, so that its return is not doubted.
        self.limit = Some(limit.max(trusted));
        self.trusted = Some(trusted);
    }

    /// Returns the time before which events are older than `max_age`, or `None` if the time is
    /// unknown. It moves once an hour, because each move rewrites a file.
    pub(super) fn expired_before(&self, max_age: Duration) -> Option<i64> {
        let time = self.trusted? - max_age.as_secs() as i64;
        Some(time - time.rem_euclid(HOUR))
    }
}

/// Returns the time of an event, given its own and that of the last write to its file.
pub(super) fn event_time(stated: Option<i64>, file_modified: i64) -> Option<i64> {
    [stated, Some(file_modified)].into_iter().flatten().filter(|time| is_plausible(*time)).min()
}

const fn is_plausible(time: i64) -> bool {
    time >= EARLIEST_PLAUSIBLE
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A whole hour in 2027.
    const START: i64 = 1_800_000_000;

    /// Takes a reading after `uptime` seconds, and returns the trusted time.
    fn read(clock: &mut AgeClock, wall: i64, uptime: i64) -> Option<i64> {
        clock.advance(Timestamp::from_second(wall).unwrap(), Instant(Duration::from_secs(uptime as u64)));
        clock.expired_before(Duration::ZERO)
    }

    #[test]
    fn jumps_are_not_followed_and_a_corrected_clock_is() {
        let mut clock = AgeClock::new(None);
        assert_eq!(read(&mut clock, 0, 0), None);
        assert_eq!(read(&mut clock, START, 0), Some(START));
        assert_eq!(read(&mut clock, START + DAY, DAY), Some(START + DAY));
        assert_eq!(read(&mut clock, START + 3650 * DAY, DAY + HOUR), Some(START + DAY + 2 * HOUR));
        assert_eq!(read(&mut clock, START - 30 * DAY, DAY + HOUR), Some(START - 30 * DAY));
        assert_eq!(read(&mut clock, START + DAY + 2 * HOUR, DAY + 2 * HOUR), Some(START + DAY + 2 * HOUR));
    }

    #[test]
    fn clock_far_beyond_the_last_write_is_trusted_only_gradually() {
        let mut clock = AgeClock::new(Some(START));
        assert_eq!(read(&mut clock, START + 11 * DAY, 0), Some(START + DAY));
        assert_eq!(read(&mut clock, START + 21 * DAY, 10 * DAY), Some(START + 21 * DAY));
    }

    #[test]
    fn event_from_an_unset_clock_has_the_time_of_its_file() {
        assert_eq!(event_time(Some(START), START + DAY), Some(START));
        assert_eq!(event_time(Some(5), START), Some(START));
        assert_eq!(event_time(Some(5), 6), None);
    }
}
