//! Heartbeat timeouts and mass outage detection.
//!
//! There may be far more nodes than voters, so a leader behind a failed switch can keep its quorum
//! and lose all other nodes. If more than half of the healthy nodes fail within one heartbeat
//! timeout, nothing is tainted or evicted until enough of them return or are deleted. Nodes and
//! pods only report the cause. For example:
//!
//! - 2 nodes: one lost node is not a majority, so its pods are replaced. The leader is the only
//!   voter, and failover is the purpose of the second node. If it was only partitioned, its pods
//!   keep running until it returns, as in Kubernetes.
//! - 3 nodes: the pods of one lost node are replaced. With two lost, three voters have no quorum
//!   and nothing is decided.
//! - 5 nodes with 3 voters: the pods of two lost nodes are replaced. Losing three at once suspends
//!   eviction. Nodes that were lost earlier are not counted.
//!
//! A worker has a longer timeout than a member, because it sends heartbeats less often.
//!
//! Heartbeats are spread over a second, so a node counts as failing after half the timeout.
//! Otherwise nodes that fail together would be evaluated one at a time. Likewise, a node counts as
//! healthy only after it has been back for a full timeout. Otherwise the first to return would
//! trigger eviction on the others.
//!
//! A new leader starts all timeouts at its election, except for the previous leader. That timeout
//! starts at its last response, but at most half a timeout before the election. It then still has
//! time to send a heartbeat, and nodes that failed with it count as failing when it expires.
//!
//! Monotonic instants are compared only within this process. Wall time is used only for a node's
//! age, which caps its time without heartbeats. A node with a creation time in the future counts as
//! old if it has ever reported status, because the leader's clock may be unset after a power
//! failure.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{node_role, object::Object};
use quorate_proto::clock::Instant;

use crate::{decision::ReconcileContext, object::taint, state::ClusterState};

/// The heartbeat state of all nodes at one instant.
#[derive(Debug)]
pub(crate) struct NodeLiveness<'a> {
    heartbeats: BTreeMap<&'a str, Heartbeat>,
    /// Nodes that have recently reconnected, with the time until they count as healthy.
    returning: BTreeMap<&'a str, Duration>,
    unknown_after: Duration,
    /// During a mass outage, the explanation of why eviction is suspended.
    pub(crate) mass_outage: Option<String>,
}

#[derive(Debug, Clone, Copy)]
struct Heartbeat {
    /// The time since the node's last heartbeat.
    age: Duration,
    /// The age at which the node counts as unreachable.
    timeout: Duration,
}

impl<'a> NodeLiveness<'a> {
    /// Evaluates the heartbeats of all nodes.
    pub(crate) fn evaluate(state: &ClusterState<'a>, context: &ReconcileContext<'_>) -> Self {
        let unknown_after = state.settings.unknown_after;
        let mut liveness =
            Self { heartbeats: BTreeMap::new(), returning: BTreeMap::new(), unknown_after, mass_outage: None };
        let mut failing = 0_usize;
        let mut healthy = 0_usize;
        for stored in state.objects.nodes() {
            let node = &stored.object;
            let heartbeat = Heartbeat {
                age: time_since_heartbeat(state, context, node),
                timeout: node_role::worker_lost_after(node).unwrap_or(unknown_after),
            };
            liveness.heartbeats.insert(node.name(), heartbeat);
            let recovery = remaining_recovery(state, context, node.name(), heartbeat.timeout);
            if let Some(remaining) = recovery {
                liveness.returning.insert(node.name(), remaining);
            }
            // A node that has not reported yet is neither healthy nor failing.
            let Some(ready) = node.as_node().ready_status() else { continue };
            let is_silent = heartbeat.age * 2 >= heartbeat.timeout;
            let is_healthy = !is_silent && recovery.is_none() && ready != "False";
            if is_healthy {
                healthy += 1;
            } else if !taint::has_failure_eviction_taint(node) {
                // A node that is already tainted was lost earlier, and is not part of this outage.
                failing += 1;
            }
        }
        if failing > healthy {
            liveness.mass_outage = Some(format!(
                "{failing} of {} nodes became unreachable or not ready at once: eviction is suspended because the \
                 leader may be partitioned",
                failing + healthy
            ));
        }
        liveness
    }

    fn heartbeat(&self, node: &str) -> Heartbeat {
        self.heartbeats.get(node).copied().unwrap_or(Heartbeat { age: Duration::ZERO, timeout: self.unknown_after })
    }

    /// Returns the time since a node's last heartbeat.
    pub(crate) fn silence(&self, node: &str) -> Duration {
        self.heartbeat(node).age
    }

    /// Returns the time without heartbeats after which a node is unreachable.
    pub(crate) fn timeout(&self, node: &str) -> Duration {
        self.heartbeat(node).timeout
    }

    /// Returns the time until a node times out unless it sends a heartbeat.
    pub(crate) fn times_out_in(&self, node: &str) -> Duration {
        let heartbeat = self.heartbeat(node);
        heartbeat.timeout.saturating_sub(heartbeat.age)
    }

    /// Returns the time until a reconnected node counts as healthy, or `None` if it is not
    /// recovering.
    pub(crate) fn healthy_in(&self, node: &str) -> Option<Duration> {
        self.returning.get(node).copied()
    }

    /// Returns whether a node's heartbeat has timed out.
    pub(crate) fn has_timed_out(&self, node: &str) -> bool {
        self.times_out_in(node).is_zero()
    }

    /// Returns the message for a node that has timed out. It is stored, so it does not change as
    /// time passes.
    pub(crate) fn timeout_message(&self, node: &str) -> String {
        format!("no heartbeat from {node} for over {}s", self.heartbeat(node).timeout.as_secs())
    }
}

/// Returns the time until a node that has reconnected counts as healthy, or `None` if it already does.
fn remaining_recovery(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    node: &str,
    timeout: Duration,
) -> Option<Duration> {
    let reconnected_at = *state.reconnected_at.get(node)?;
    // A heartbeat soon after the election is not a reconnect: the node was reporting to the previous
    // leader.
    if reconnected_at.since(state.leading_since) * 2 < timeout {
        return None;
    }
    let remaining = state.settings.unknown_after.saturating_sub(context.now.since(reconnected_at));
    (!remaining.is_zero()).then_some(remaining)
}

/// Returns the earliest instant from which a node's heartbeat timeout runs.
fn timeout_start(state: &ClusterState<'_>, node: &str) -> Instant {
    let since = state.leading_since;
    let window = state.settings.unknown_after;
    match state.previous_leader {
        // If the last response is older than that, this node may have been the partitioned one.
        Some((leader, last_response)) if leader == node && since.since(last_response) < window => {
            last_response.max(since - window / 2)
        }
        _ => since,
    }
}

fn time_since_heartbeat(state: &ClusterState<'_>, context: &ReconcileContext<'_>, node: &Object) -> Duration {
    let last_heartbeat = state.last_heartbeat.get(node.name()).copied();
    let since = last_heartbeat.unwrap_or_default().max(timeout_start(state, node.name()));
    let liveness = context.now.since(since);
    let Some(created) = node.as_node().created() else { return liveness };
    match Duration::try_from(context.wall.duration_since(created)) {
        // A node that has just joined gets a full timeout, even if an earlier node had the same
        // name.
        Ok(age) => liveness.min(age),
        // The leader's clock is behind. A node that has already reported is not new.
        Err(_) if last_heartbeat.is_some() || node.as_node().status().node_info().is_some() => liveness,
        Err(_) => Duration::ZERO,
    }
}
