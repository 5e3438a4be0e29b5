//! Virtual clock, seeded RNG and the other state that simulated hosts share.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    random::Random,
};
use quorate_state::cluster_config::ClusterSettings;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use super::{
    check::InvariantChecker, network::Network, projects::Operations, replication::Replication, volumes::Volumes,
};

/// State shared by all hosts.
pub(super) struct SimEnvironment {
    pub(super) settings: ClusterSettings,
    pub(super) network: Arc<Network>,
    pub(super) clock: Arc<SimClock>,
    pub(super) random: Arc<SimRandom>,
    pub(super) checker: Arc<InvariantChecker>,
    /// Whether each revision is checked, and each incremental decision is compared with a full one.
    pub(super) checks_revisions: bool,
    /// Whether the cluster has a CA and a data key.
    pub(super) has_keys: bool,
    /// The DRBD devices, if any host has DRBD.
    pub(super) replication: Option<Arc<Replication>>,
    /// The disks and the backup target, if volumes have data.
    pub(super) volumes: Option<Arc<Volumes>>,
    pub(super) operations: Arc<Operations>,
}

/// Wall clock time at the start of a simulation: 2027-01-15T08:00:00Z.
const START_UNIX_SECS: i64 = 1_800_000_000;

/// A clock that follows tokio's paused clock, which jumps to the next deadline whenever all tasks
/// are idle.
pub(super) struct SimClock {
    start: tokio::time::Instant,
    /// The sum of the steps of the wall time, in seconds.
    stepped: Mutex<i64>,
}

impl SimClock {
    pub(super) fn start() -> Self {
        Self { start: tokio::time::Instant::now(), stepped: Mutex::new(0) }
    }

    /// Steps the wall time. The monotonic time is not affected.
    pub(super) fn step(&self, seconds: i64) {
        *self.stepped.lock() += seconds;
    }

    fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }
}

impl Clock for SimClock {
    fn now(&self) -> Instant {
        Instant(self.elapsed())
    }

    fn wall(&self) -> Timestamp {
        let beginning = Timestamp::from_second(START_UNIX_SECS + *self.stepped.lock()).unwrap_or(Timestamp::UNIX_EPOCH);
        beginning.checked_add(self.elapsed()).unwrap_or(Timestamp::MAX)
    }
}

/// A seeded random number generator.
pub(crate) struct SimRandom(Mutex<StdRng>);

impl SimRandom {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

impl Random for SimRandom {
    fn fill(&self, buffer: &mut [u8]) {
        self.0.lock().fill_bytes(buffer);
    }
}
