//! Fixtures for the tests of the runtimes and of the agent, and the conformance suite.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a panic fails the test")]

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use quorate_proto::clock::{Clock, Instant, Timestamp};

pub mod conformance;
pub mod copy;
pub mod probe;
pub mod registry;

/// A clock driven by Tokio's time, starting at the real wall time.
pub struct TestClock {
    start: tokio::time::Instant,
    /// The wall time at `start`.
    wall: parking_lot::Mutex<Timestamp>,
}

impl TestClock {
    /// Starts the clock.
    #[expect(clippy::disallowed_methods, reason = "the wall time is compared with timestamps from a real engine")]
    pub fn new() -> Self {
        Self { start: tokio::time::Instant::now(), wall: Timestamp::now().into() }
    }

    /// Steps the wall time forward.
    pub fn step(&self, by: Duration) {
        *self.wall.lock() += by;
    }
}

impl Default for TestClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for TestClock {
    fn now(&self) -> Instant {
        Instant(Duration::from_secs(3600) + self.start.elapsed())
    }

    fn wall(&self) -> Timestamp {
        *self.wall.lock() + self.start.elapsed()
    }
}

/// Returns a pod UID that is unique per test thread. Container names include it, and concurrent
/// tests share the engine.
pub fn uid(pod: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    thread_local!(static TEST: u32 = NEXT.fetch_add(1, Ordering::Relaxed));
    TEST.with(|test| format!("uid-{pod}-{}-{test}", std::process::id()))
}
