//! What is measured, and how often. Pure.
//!
//! Invariant: both sides get the same of everything.

use std::time::Duration;

use quorate_bench::measure::parts::Parts;

/// All parts, in the order in which they are measured.
const PARTS: [&str; 5] = ["idle", "one", "many", "follower", "leader"];

/// How much is measured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) parts: Parts,
    /// Pairs of legs.
    pub(crate) pairs: u32,
    /// Pairs of lost leaders: Swarm takes a minute to get over one.
    pub(crate) leaders: u32,
    /// How many replicas `many` are.
    pub(crate) replicas: usize,
    /// How often one replica is started in a leg.
    pub(crate) ones: u32,
    /// How long nothing happens before memory is looked at.
    pub(crate) idle: Duration,
}

impl Plan {
    pub(crate) const fn full() -> Self {
        Self { parts: Parts::of(&PARTS), pairs: 5, leaders: 3, replicas: 100, ones: 10, idle: Duration::from_secs(30) }
    }

    pub(crate) const fn quick() -> Self {
        Self { parts: Parts::of(&PARTS), pairs: 1, leaders: 1, replicas: 30, ones: 5, idle: Duration::from_secs(5) }
    }
}
