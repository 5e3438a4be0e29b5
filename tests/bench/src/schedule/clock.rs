//! A stopwatch for thread CPU time, which is unaffected by other load on the machine.
//!
//! The code under measurement never reads this clock.

use std::time::Duration;

use nix::time::ClockId;

/// Measures the CPU time that the current thread has used since `start`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopwatch(Duration);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(now())
    }

    /// Returns the elapsed CPU time.
    pub(crate) fn elapsed(self) -> Duration {
        now().saturating_sub(self.0)
    }

    /// Returns the elapsed CPU time in seconds.
    pub(crate) fn seconds(self) -> f64 {
        self.elapsed().as_secs_f64()
    }
}

/// Returns the current thread's CPU time. This clock is always available on Linux.
fn now() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default()
}
