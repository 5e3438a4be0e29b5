//! The system clock and system randomness. No other module reads them directly.
//!
//! Monotonic time comes from tokio, so pausing tokio's clock in the simulator or a test also
//! controls this one. Randomness comes from the operating system and is suitable for keys.

use std::{
    path::PathBuf,
    sync::LazyLock,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    random::Random,
};
use rand::{TryRng as _, rngs::SysRng};

/// The environment variable that names a file with a number of seconds to add to the system clock.
/// Tests and `quorate dev clock` use it, because Linux has one wall clock for all namespaces.
pub const OFFSET_FILE_VARIABLE: &str = "QUORATE_CLOCK_OFFSET_FILE";

/// The cache lifetime of the offset file's value. A busy node reads the clock thousands of times a second.
const OFFSET_LIFETIME: Duration = Duration::from_millis(10);

static OFFSET_FILE: LazyLock<Option<Mutex<OffsetFile>>> = LazyLock::new(|| {
    let path = PathBuf::from(std::env::var_os(OFFSET_FILE_VARIABLE)?);
    Some(Mutex::new(OffsetFile { path, read_at: None, seconds: None }))
});

/// The offset file, and its last reading.
struct OffsetFile {
    path: PathBuf,
    read_at: Option<SystemTime>,
    seconds: Option<i64>,
}

impl OffsetFile {
    /// Returns the seconds in the file. There is no offset until it is written.
    fn seconds(&mut self, now: SystemTime) -> Option<i64> {
        let age = self.read_at.and_then(|read_at| now.duration_since(read_at).ok());
        if age.is_none_or(|age| age >= OFFSET_LIFETIME) {
            self.seconds = std::fs::read_to_string(&self.path).ok().and_then(|text| text.trim().parse().ok());
            self.read_at = Some(now);
        }
        self.seconds
    }
}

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
        let system = SystemTime::now();
        let now = Timestamp::try_from(system).unwrap_or(Timestamp::UNIX_EPOCH);
        let Some(offset) = OFFSET_FILE.as_ref().and_then(|file| file.lock().seconds(system)) else { return now };
        // Linux does not allow a time before 1970 either.
        let second = now.as_second().saturating_add(offset).max(0);
        Timestamp::new(second, now.subsec_nanosecond()).unwrap_or(now)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_is_read_again_after_its_lifetime_or_a_step_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("offset");
        let mut file = OffsetFile { path: path.clone(), read_at: None, seconds: None };
        let start = SystemTime::UNIX_EPOCH;
        assert_eq!(file.seconds(start), None);
        std::fs::write(&path, "60\n").unwrap();
        assert_eq!(file.seconds(start + OFFSET_LIFETIME / 2), None);
        assert_eq!(file.seconds(start + OFFSET_LIFETIME), Some(60));
        std::fs::write(&path, "-5").unwrap();
        assert_eq!(file.seconds(start), Some(-5));
    }
}
