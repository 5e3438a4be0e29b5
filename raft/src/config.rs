//! Store configuration: identity, election timing, MVCC retention and log compaction limits.
//!
//! Invariant: in every timing profile, the minimum election timeout is at least 2.5 heartbeat
//! intervals. Otherwise the leader loses leadership under load.

use std::{sync::Arc, time::Duration};

use openraft::{SnapshotPolicy, StepDownPolicy};
use quorate_proto::{
    clock::Clock,
    ids::{ClusterId, NodeId},
};
use quorate_task::TaskRegistry;
use serde::{Deserialize, Serialize};

/// Configuration of a store.
#[derive(Clone)]
pub struct Config {
    /// The cluster ID. A directory that belongs to another cluster is rejected.
    pub cluster: ClusterId,
    /// The node ID. A directory that belongs to another node is rejected, because Raft's safety
    /// depends on an ID staying bound to its vote and log.
    pub node: NodeId,
    /// Heartbeat and election timing of the fastest profile. It is scaled by up to 16 while disks
    /// or links are slow.
    pub timing: Timing,
    /// Log compaction thresholds.
    pub log: LogLimits,
    /// The amount of MVCC history available to reads and watches.
    pub retention: Retention,
    /// Disk space to reserve, in bytes, and to release when the disk is nearly full:
    /// [`BALLAST`](crate::BALLAST) or 0.
    pub ballast: u64,
    /// Receives the outcomes of the store's background tasks.
    pub task_registry: TaskRegistry,
    /// The source of the times in the report of a [`Fork`](crate::Fork). Without one they are zero.
    pub clock: Option<Arc<dyn Clock>>,
}

impl Config {
    /// Creates a configuration with default limits and no ballast.
    #[must_use]
    pub fn new(cluster: ClusterId, node: NodeId, timing: Timing) -> Self {
        Self {
            cluster,
            node,
            timing,
            log: LogLimits::default(),
            retention: Retention::default(),
            ballast: 0,
            task_registry: TaskRegistry::default(),
            clock: None,
        }
    }
}

/// Heartbeat interval and election timeouts. Failover takes about the maximum election timeout plus
/// one more timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum time without a leader before a node starts an election.
    pub election_min: Duration,
    /// Maximum election timeout, which is also the leader lease that followers honour.
    pub election_max: Duration,
}

impl Timing {
    /// For a fast local network with fast disks. Fails over in about 0.6 s.
    pub const QUICK: Self = Self::millis(75, 200, 350);
    /// 2× `QUICK`, for a local network with ordinary disks. Fails over in about 1.2 s.
    pub const LAN: Self = Self::QUICK.scaled(TimingProfile::Lan);
    /// 4× `QUICK`, for slow disks or round trips of up to 80 ms. Fails over in about 2.5 s.
    pub const CAREFUL: Self = Self::QUICK.scaled(TimingProfile::Careful);
    /// 16× `QUICK`, for SD cards or round trips above 160 ms. Fails over in about 10 s.
    pub const EDGE: Self = Self::QUICK.scaled(TimingProfile::Edge);
    /// For simulated time, where waiting is free.
    pub const SIMULATED: Self = Self::millis(100, 400, 800);

    const fn millis(heartbeat: u64, election_min: u64, election_max: u64) -> Self {
        Self {
            heartbeat: Duration::from_millis(heartbeat),
            election_min: Duration::from_millis(election_min),
            election_max: Duration::from_millis(election_max),
        }
    }

    /// Scales this base timing to a timing profile.
    pub(crate) const fn scaled(self, profile: TimingProfile) -> Self {
        Self {
            heartbeat: self.heartbeat.saturating_mul(profile.scale_factor()),
            election_min: self.election_min.saturating_mul(profile.scale_factor()),
            election_max: self.election_max.saturating_mul(profile.scale_factor()),
        }
    }

    /// Time that a proposal or a read waits for a leader before it fails: one complete failover.
    pub(crate) fn leader_wait_timeout(&self) -> Duration {
        self.election_max * 4
    }
}

/// Election timing profile, fastest first. The variant index is sent to peers, so do not insert
/// variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum TimingProfile {
    /// Fast disks on a fast local network.
    Quick,
    /// A local network with ordinary disks.
    Lan,
    /// Slow disks, or links between cities.
    Careful,
    /// Slower disks, or links between countries.
    Wan,
    /// Memory cards, and intercontinental or wireless links.
    Edge,
}

impl TimingProfile {
    /// Returns the factor applied to the durations of the fastest profile. It doubles with each
    /// profile.
    pub(crate) const fn scale_factor(self) -> u32 {
        1 << self as u32
    }
}

/// Retention policy for MVCC history: a number of revisions or a period, whichever retains more,
/// capped by size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Time for which a revision can be read and watched after the next one was written.
    pub time: Duration,
    /// Number of most recent revisions that are retained regardless of age.
    pub revisions: u64,
    /// Approximate size limit for replaced and deleted values. Without it, one large key that is
    /// rewritten repeatedly would fill the disk.
    pub bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        // Retention of the history of changes. The store keeps less on a [nearly full disk](recovery.md#full-disk).
        // Manual: limits/store; value: The last {time} or {revisions} revisions, whichever reaches further back, up to
        // about 1 GiB
        Self { time: Duration::from_secs(300), revisions: 10_000, bytes: 1 << 30 }
    }
}

/// Thresholds for purging the log. The state is made durable first, so it no longer needs the
/// purged entries. A restarting node replays the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogLimits {
    /// Purge after this many bytes.
    pub bytes: u64,
    /// Purge after this many entries at the latest.
    pub entries: u64,
    /// Maximum number of entries to retain, further limited to eight times `bytes` in total size. A
    /// follower that lags by less does not need a snapshot.
    pub retained_entries: u64,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { bytes: 8 << 20, entries: 50_000, retained_entries: 5_000 }
    }
}

/// Builds openraft's configuration for the fastest timing profile.
/// `raft/src/consensus/runtime/scaled_time.rs` scales the timers.
pub(crate) fn openraft(config: &Config) -> Result<openraft::Config, openraft::ConfigError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let Timing { heartbeat, election_min, election_max } = config.timing;
    openraft::Config {
        cluster_name: config.cluster.to_string(),
        heartbeat_interval: millis(heartbeat),
        election_timeout_min: millis(election_min),
        election_timeout_max: millis(election_max),
        enable_pre_vote: Some(true),
        // Elections are enabled only after the peers have reported this node's acknowledged state.
        // See `raft/src/store/rollback_check.rs`.
        enable_elect: false,
        // A restarted leader would resume without an election, on a state that may be older than
        // what it had served.
        enable_leader_restore: Some(false),
        // Without this, the heartbeats of a leader that cannot reach a quorum prevent the election
        // of one that can.
        quorum_loss_probe_interval: Some(millis(election_max * 2)),
        removed_leader_step_down: StepDownPolicy::After(millis(heartbeat.max(Duration::from_millis(150)))),
        // Snapshots and log retention depend on the log's size in bytes, which openraft does not
        // track. See `raft/src/status.rs`.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: config.log.retained_entries.saturating_mul(2).max(1_000),
        max_payload_entries: 512,
        install_snapshot_timeout: 60_000,
        ..openraft::Config::default()
    }
    .validate()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openraft_accepts_every_timing_profile() {
        for timing in [Timing::QUICK, Timing::LAN, Timing::CAREFUL, Timing::EDGE, Timing::SIMULATED] {
            assert!(timing.election_min * 2 >= timing.heartbeat * 5, "{timing:?}");
            openraft(&Config::new(ClusterId(1), NodeId(1), timing)).unwrap();
        }
    }
}
