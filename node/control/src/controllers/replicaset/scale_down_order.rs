//! The order in which a ReplicaSet deletes pods.
//!
//! Follows the order that Kubernetes documents for scaling down. The order is total, so equal
//! inputs delete the same pods.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_objects::{accessors::ContainerStatus, snapshot::Stored};
use quorate_proto::kv::txn::Revision;

/// Sort key that puts the pods to delete first (`ActivePodsWithRanks` in Kubernetes): unbound, not
/// running, not ready, lower deletion cost, more replicas on the same node, ready for less time,
/// more restarts, newer.
pub(super) type ScaleDownKey =
    (bool, u8, bool, i64, Reverse<usize>, Reverse<String>, Reverse<u64>, Reverse<Revision>, String);

pub(super) fn scale_down_key(pod: &Stored, per_node: &BTreeMap<String, usize>) -> ScaleDownKey {
    let object = &pod.object;
    let status = object.as_pod().status();
    let phase = match status.phase() {
        Some("Running") => 2,
        Some("Unknown") => 1,
        _ => 0,
    };
    let cost = object.annotation("controller.kubernetes.io/pod-deletion-cost").and_then(|cost| cost.parse().ok());
    let colocated = object.as_pod().node_name().and_then(|node| per_node.get(node)).copied().unwrap_or_default();
    let ready = object.as_pod().is_ready();
    // RFC 3339 timestamps in UTC with whole seconds sort lexicographically.
    let since = status.ready_transition_time().filter(|_| ready).unwrap_or_default();
    let restarts = status.container_statuses().filter_map(ContainerStatus::restart_count).max().unwrap_or_default();
    (
        object.as_pod().node_name().is_some(),
        phase,
        ready,
        cost.unwrap_or_default(),
        Reverse(colocated),
        Reverse(since.to_owned()),
        Reverse(restarts),
        Reverse(pod.created),
        object.name().to_owned(),
    )
}
