//! The time a part of the benchmark takes: that of the one core it has, whatever else the machine does meanwhile.
//!
//! Invariant: nothing that is measured reads it.

use std::time::Duration;

use nix::time::ClockId;

/// Runs from its making on, while this thread does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopwatch(Duration);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(now())
    }

    /// How long it has run.
    pub(crate) fn elapsed(self) -> Duration {
        now().saturating_sub(self.0)
    }

    /// How long it has run, in seconds.
    pub(crate) fn seconds(self) -> f64 {
        self.elapsed().as_secs_f64()
    }
}

/// What this thread has had of a core. Linux has this clock, always.
fn now() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default()
}
