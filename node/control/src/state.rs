//! The cluster state that controllers reconcile.
//!
//! It combines the committed objects with what only the leader has observed. The observations are
//! not replicated, so a new leader starts without them.

pub(crate) mod readiness;
pub(crate) mod recommendations;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::snapshot::Snapshot;
use quorate_proto::clock::{Instant, Timestamp};

use self::{readiness::ReadinessTracker, recommendations::Recommendations};
use crate::decision::ReconcileContext;

/// The input of a controller: the committed objects and the leader's in-memory observations.
#[derive(Debug, Clone, Copy)]
pub struct ClusterState<'a> {
    /// The store, at one revision.
    pub objects: &'a Snapshot,
    /// Time of each node's last heartbeat, by node name, on the clock of [`ReconcileContext::now`].
    pub last_heartbeat: &'a BTreeMap<String, Instant>,
    /// Time at which each node resumed heartbeats after a gap.
    pub reconnected_at: &'a BTreeMap<String, Instant>,
    /// Names of nodes that send heartbeats but have not applied committed entries for a long time.
    pub stuck: &'a BTreeSet<String>,
    /// Time at which this node became leader. Heartbeats are not replicated, so heartbeat timeouts
    /// start here.
    pub leading_since: Instant,
    /// The previous leader and the time of its last response to this node.
    pub previous_leader: Option<(&'a str, Instant)>,
    /// The cluster's settings.
    pub settings: &'a Settings,
    /// The autoscaler recommendations that this leader has recorded.
    pub recommendations: &'a Recommendations,
    /// Tracks how long pods have been ready. It is up to date with `objects`.
    pub ready: &'a ReadinessTracker,
    /// The reason why a webhook or policy denied the pods of the object being reconciled, until the
    /// backoff ends. The controller manager sets it for each task.
    pub pod_denial: Option<&'a str>,
}

impl ClusterState<'_> {
    /// Returns the wall time at which this node became leader, according to its current clock.
    pub(crate) fn leader_start_time(&self, context: &ReconcileContext<'_>) -> Timestamp {
        context.wall.checked_sub(context.now.since(self.leading_since)).unwrap_or(context.wall)
    }

    /// Returns [`Self::leader_start_time`] if no previous leader is known.
    ///
    /// In that case the whole cluster was down, and clocks may have been adjusted since. Earlier
    /// timestamps in objects cannot be used to measure durations.
    pub(crate) fn cold_start_time(&self, context: &ReconcileContext<'_>) -> Option<Timestamp> {
        self.previous_leader.is_none().then(|| self.leader_start_time(context))
    }
}

/// Cluster-wide controller settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Heartbeat timeout after which a node becomes `Unknown` and its pods are replaced. Use 20 s
    /// on unreliable links.
    pub unknown_after: Duration,
    /// Retention period of events.
    pub event_lifetime: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self { unknown_after: Duration::from_secs(6), event_lifetime: Duration::from_secs(60 * 60) }
    }
}
