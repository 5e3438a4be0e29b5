//! Benchmark plan: the parts to run and their repetition counts (pure).
//!
//! Both orchestrators use the same plan.

use std::time::Duration;

use quorate_bench::measure::parts::PartSelection;

/// All parts, in execution order.
const PARTS: [&str; 5] = ["idle", "one", "many", "follower", "leader"];

/// Sizes and repetition counts of the benchmark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) parts: PartSelection,
    /// Number of measurement pairs.
    pub(crate) pairs: u32,
    /// Number of pairs for leader loss, from which Swarm takes a minute to recover.
    pub(crate) leader_loss_pairs: u32,
    /// Number of replicas in the `many` part.
    pub(crate) replicas: usize,
    /// Number of single-replica starts per run.
    pub(crate) single_starts: u32,
    /// Idle time before memory is sampled.
    pub(crate) idle: Duration,
}

impl Plan {
    pub(crate) const fn full() -> Self {
        Self {
            parts: PartSelection::new(&PARTS),
            pairs: 5,
            leader_loss_pairs: 3,
            replicas: 100,
            single_starts: 10,
            idle: Duration::from_secs(30),
        }
    }

    pub(crate) const fn quick() -> Self {
        Self {
            parts: PartSelection::new(&PARTS),
            pairs: 1,
            leader_loss_pairs: 1,
            replicas: 30,
            single_starts: 5,
            idle: Duration::from_secs(5),
        }
    }
}
