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

use quorate_objects::{kinds::NODES, node_role, object::Object};
use quorate_proto::clock::Instant;

use crate::{decision::ReconcileContext, object::taint, state::ClusterState};

/// The heartbeat state of all nodes at one instant.
#[derive(Debug)]
pub(crate) struct NodeLiveness<'a> {
    /// The time since each node's last heartbeat, and the node's timeout.
    heartbeat_age: BTreeMap<&'a str, (Duration, Duration)>,
    /// Nodes that have recently reconnected, with the time until they count as healthy.
    returning: BTreeMap<&'a str, Duration>,
    unknown_after: Duration,
    /// During a mass outage, the explanation of why eviction is suspended.
    pub(crate) mass_outage: Option<String>,
}

impl<'a> NodeLiveness<'a> {
    /// Evaluates the heartbeats of all nodes.
    pub(crate) fn evaluate(state: &ClusterState<'a>, context: &ReconcileContext<'_>) -> Self {
        let unknown_after = state.settings.unknown_after;
        let mut liveness =
            Self { heartbeat_age: BTreeMap::new(), returning: BTreeMap::new(), unknown_after, mass_outage: None };
        let (mut failing, mut healthy) = (0_usize, 0_usize);
        for stored in state.objects.list(&NODES) {
            let node = &stored.object;
            let (age, timeout) = (
                time_since_heartbeat(state, context, node),
                node_role::worker_lost_after(node).unwrap_or(unknown_after),
            );
            liveness.heartbeat_age.insert(node.name(), (age, timeout));
            // A heartbeat soon after the election is not a reconnect: the node was reporting to the
            // previous leader.
            let was_missed = |at: &&Instant| at.since(state.leading_since) * 2 >= timeout;
            let returned = state.reconnected_at.get(node.name()).filter(was_missed);
            let returned = returned.map(|at| unknown_after.saturating_sub(context.now.since(*at)));
            if let Some(left) = returned.filter(|left| !left.is_zero()) {
                liveness.returning.insert(node.name(), left);
            }
            let Some(ready) = node.as_node().ready_status() else { continue };
            let silent = age * 2 >= timeout;
            let fails = silent || liveness.healthy_in(node.name()).is_some() || ready == "False";
            match (fails, taint::has_failure_eviction_taint(node)) {
                (true, true) => {} // Lost earlier and already tainted.
                (true, false) => failing += 1,
                (false, _) => healthy += 1,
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

    fn age_and_timeout(&self, node: &str) -> (Duration, Duration) {
        self.heartbeat_age.get(node).copied().unwrap_or((Duration::ZERO, self.unknown_after))
    }

    /// Returns the time until a node times out unless it sends a heartbeat.
    pub(crate) fn times_out_in(&self, node: &str) -> Duration {
        let (age, timeout) = self.age_and_timeout(node);
        timeout.saturating_sub(age)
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
        format!("no heartbeat from {node} for {}s", self.age_and_timeout(node).1.as_secs())
    }
}

/// Returns the earliest instant from which a node's heartbeat timeout runs.
fn timeout_start(state: &ClusterState<'_>, node: &str) -> Instant {
    let (since, window) = (state.leading_since, state.settings.unknown_after);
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
