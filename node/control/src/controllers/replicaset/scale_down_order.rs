//! The order in which a ReplicaSet deletes pods.
//!
//! Follows the order that Kubernetes documents for scaling down. The order is total, so equal
//! inputs delete the same pods.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_objects::snapshot::Stored;
use quorate_proto::kv::txn::Revision;
use serde_json::Value;

use crate::object::{
    edit::condition_field,
    pod::{is_ready, node_name},
};

/// Sort key that puts the pods to delete first (`ActivePodsWithRanks` in Kubernetes): unbound, not
/// running, not ready, lower deletion cost, more replicas on the same node, ready for less time,
/// more restarts, newer.
pub(super) type ScaleDownKey =
    (bool, u8, bool, i64, Reverse<usize>, Reverse<String>, Reverse<u64>, Reverse<Revision>, String);

pub(super) fn scale_down_key(pod: &Stored, per_node: &BTreeMap<String, usize>) -> ScaleDownKey {
    let object = &pod.object;
    let phase = match object.text(&["status", "phase"]) {
        Some("Running") => 2,
        Some("Unknown") => 1,
        _ => 0,
    };
    let cost = object.annotation("controller.kubernetes.io/pod-deletion-cost").and_then(|cost| cost.parse().ok());
    let colocated = node_name(object).and_then(|node| per_node.get(node)).copied().unwrap_or_default();
    let ready = is_ready(object);
    // RFC 3339 timestamps in UTC with whole seconds sort lexicographically.
    let since = condition_field(object, "Ready", "lastTransitionTime").filter(|_| ready).unwrap_or_default();
    let restarts = object
        .items(&["status", "containerStatuses"])
        .iter()
        .filter_map(|container| container.get("restartCount").and_then(Value::as_u64))
        .max()
        .unwrap_or_default();
    (
        node_name(object).is_some(),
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
