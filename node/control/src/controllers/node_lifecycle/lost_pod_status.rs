//! Status of pods on an unreachable node.
//!
//! As in Kubernetes, `status.reason` becomes `NodeLost`, which `kubectl get pods` shows, and the
//! message explains what happens next. `Ready` becomes `False` with reason `NodeNotReady`, so the
//! pod receives no traffic. During a mass outage `Ready` is left unchanged, because the leader may
//! be the partitioned node. The agent overwrites this status when it reconnects.
//!
//! Invariant: the status depends only on stored state, so each pod is written once while its node
//! stays unreachable.

use quorate_objects::{object::Object, pod::LOST};
use quorate_proto::clock::{Timestamp, rfc3339};

use crate::{
    object::edit::{Condition, set_condition},
    workload::ownership::has_stable_identity,
};

/// The eviction outcome for a pod on a failing node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LostPodOutcome<'a> {
    /// The pod is terminating.
    Evicted,
    /// The pod will be evicted at this time.
    EvictedAt(Timestamp),
    /// The pod is displaced, and will be evicted at this time.
    DisplacedUntil(Timestamp),
    /// The pod tolerates the node's failure indefinitely.
    Tolerated,
    /// Eviction is suspended during a mass outage. Holds the explanation.
    Suspended(&'a str),
}

/// Returns the status message for a pod. `node_state` describes its node's missing heartbeats.
pub(crate) fn status_message(pod: &Object, node_state: &str, outcome: LostPodOutcome<'_>) -> String {
    let node = pod.as_pod().node_name().unwrap_or_default();
    match outcome {
        LostPodOutcome::Evicted if has_stable_identity(pod) => format!(
            "{node_state}: a stateful set pod must be unique, so its replacement waits until {node} returns or is \
             deleted"
        ),
        LostPodOutcome::Tolerated if has_stable_identity(pod) => format!(
            "{node_state}: a stateful set pod must be unique, so it is not replaced until {node} is deleted, and \
             continues if {node} returns"
        ),
        LostPodOutcome::Evicted if pod.has_controller() => format!(
            "{node_state}: the pod is replaced on another node if still needed, and terminates when {node} returns \
             or is deleted"
        ),
        LostPodOutcome::Evicted => format!("{node_state}: the pod terminates when {node} returns or is deleted"),
        LostPodOutcome::EvictedAt(when) => {
            format!("{node_state}: the pod will be evicted at {} unless {node} returns", rfc3339(when))
        }
        LostPodOutcome::DisplacedUntil(when) => format!(
            "{node_state}: the pod may be replaced on another node in the meantime, and is kept if {node} returns \
             before {}",
            rfc3339(when)
        ),
        LostPodOutcome::Tolerated => {
            format!("{node_state}: the pod stays bound to {node}, because it can run nowhere else or tolerates this")
        }
        LostPodOutcome::Suspended(reason) => format!("{node_state}; {reason}"),
    }
}

/// Writes the `NodeLost` status to a pod.
pub(crate) fn mark_lost(pod: &mut Object, message: &str, outcome: LostPodOutcome<'_>, wall: Timestamp) {
    pod.set(&["status", "reason"], LOST);
    pod.set(&["status", "message"], message);
    if !matches!(outcome, LostPodOutcome::Suspended(_)) {
        let unready = Condition { kind: "Ready", status: "False", reason: "NodeNotReady", message };
        set_condition(pod, unready, wall);
    }
}
