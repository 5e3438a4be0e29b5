//! Polling with deadlines, in real time.
//!
//! Tests wait for conditions and do not sleep for an arbitrary time. A timeout reports the expected
//! condition and the last observed state.

#![expect(clippy::disallowed_methods, reason = "real hosts run in real time")]

use std::{
    thread,
    time::{Duration, Instant, SystemTime},
};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the current instant.
#[must_use]
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the time since the Unix epoch, which is comparable with Docker's event times.
#[must_use]
pub fn unix_now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Sleeps. Use it only when the elapsed time is the subject of the test, such as a token's lifetime
/// or a minute of idleness.
pub fn sleep_for(time: Duration) {
    thread::sleep(time);
}

/// Polls `check` until it returns `Ok`. Its error describes the observed state.
///
/// # Panics
/// If `timeout` expires first.
pub fn wait_for<T>(description: &str, timeout: Duration, mut check: impl FnMut() -> Result<T, String>) -> T {
    let deadline = now() + timeout;
    loop {
        match check() {
            Ok(found) => return found,
            Err(observed) if now() >= deadline => {
                panic!("timed out after {} s waiting for {description}; last observed: {observed}", timeout.as_secs())
            }
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Turns a condition into a result for [`wait_for`].
///
/// # Errors
/// Returns `observed` if the condition is false.
pub fn ensure(condition: bool, observed: impl Into<String>) -> Result<(), String> {
    if condition { Ok(()) } else { Err(observed.into()) }
}

/// Formats the time since `started`, such as `1.3 s`.
#[must_use]
pub fn format_elapsed(started: Instant) -> String {
    format_seconds(started.elapsed())
}

/// Formats a duration, such as `1.3 s`.
#[must_use]
pub fn format_seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}
