//! The system clock and system randomness. No other module reads them directly.
//!
//! Monotonic time comes from tokio, so pausing tokio's clock in the simulator or a test also
//! controls this one. Randomness comes from the operating system and is suitable for keys.

use std::time::SystemTime;

use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    random::Random,
};
use rand::{TryRng as _, rngs::SysRng};

/// The system clock.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock {
    start: tokio::time::Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts now.
    #[must_use]
    pub fn start() -> Self {
        Self { start: tokio::time::Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant(self.start.elapsed())
    }

    #[expect(clippy::disallowed_methods, reason = "this is the `Clock` implementation that the ban refers callers to")]
    fn wall(&self) -> Timestamp {
        Timestamp::try_from(SystemTime::now()).unwrap_or(Timestamp::UNIX_EPOCH)
    }
}

/// The operating system's random number generator.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemRandom;

impl Random for SystemRandom {
    fn fill(&self, buffer: &mut [u8]) {
        if SysRng.try_fill_bytes(buffer).is_err() {
            // Every ID and key would be predictable, so the process cannot continue safely.
            std::process::abort();
        }
    }
}
