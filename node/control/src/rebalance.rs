//! Rebalancing controller, comparable to the Kubernetes descheduler.
//!
//! If the cluster setting is enabled, each reconcile evicts one batch of a [`Plan`]. Planning reads
//! every pod, so the leader runs this controller periodically instead of after each write.
//! `quorate rebalance` executes the same plan through the Eviction API.
//!
//! Invariant: the controller evicts no pod that a disruption budget protects, and none that is
//! younger than [`MIN_POD_AGE`].

use std::time::Duration;

use quorate_objects::{kinds::NAMESPACES, object::Object, pod::REBALANCE_TO, snapshot::Snapshot};
use quorate_policy::workload::disruption_budget::{self, DisruptionReason};
use quorate_proto::{
    clock::{Timestamp, distance},
    kv::txn::Txn,
};

pub use crate::scheduler::rebalance_plan::{Move, Plan};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{condition_field, update},
        event::{self, Event},
        pod::mark_terminating,
    },
};

/// The namespace whose annotations hold the cluster setting.
pub const SETTING_NAMESPACE: &str = "kube-system";

/// `"true"` turns on [rebalancing](nodes.md#rebalancing).
/// Manual: annotations/quorate; on: The namespace `kube-system`
pub const AUTO_REBALANCE: &str = "quorate.dev/auto-rebalance";

/// Interval between reconciles.
pub const INTERVAL: Duration = Duration::from_secs(30);

/// Minimum age of a pod that is moved. It bounds the churn if replacements do not land as planned.
pub const MIN_POD_AGE: Duration = Duration::from_secs(300);

/// Time for which rebalancing pauses after a node becomes ready, in case the node is flapping.
const NODE_SETTLE_PERIOD: Duration = Duration::from_secs(60);

/// Returns whether automatic rebalancing is enabled.
#[must_use]
pub fn is_enabled(objects: &Snapshot) -> bool {
    let namespace = objects.find(&NAMESPACES, None, SETTING_NAMESPACE);
    namespace.is_some_and(|namespace| namespace.object.annotation(AUTO_REBALANCE) == Some("true"))
}

/// Evicts the next batch of pods, if automatic rebalancing is enabled.
#[must_use]
pub fn reconcile(objects: &Snapshot, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    if !is_enabled(objects) {
        return decision;
    }
    decision.wake_at(context.now + INTERVAL);
    let is_settling = |node: &Object| {
        let since = condition_field(node, "Ready", "lastTransitionTime");
        node.as_node().is_ready() && is_recent(since, NODE_SETTLE_PERIOD, context.wall)
    };
    if objects.nodes().any(|node| is_settling(&node.object)) {
        return decision;
    }
    let plan = Plan::new(objects, 1, |pod| !is_recent(pod.creation_timestamp(), MIN_POD_AGE, context.wall));
    for Move { pod, to } in plan.batches.into_iter().flatten() {
        let message = format!("evicted to move the pod to {to}");
        let mut evicted = pod.object.clone();
        evicted.set(&["metadata", "annotations", REBALANCE_TO], to);
        disruption_budget::mark_disrupted(&mut evicted, DisruptionReason::Eviction, &message, context.wall);
        mark_terminating(&mut evicted, context.wall);
        let event =
            Event { kind: "Normal", reason: "Rebalanced", message: &message, component: "rebalance-controller" };
        let txn = event::record(update(Txn::new(), &pod, &evicted), &evicted, event, context);
        match disruption_budget::charge_eviction(txn, &pod.object, objects) {
            Ok(txn) => decision.propose(txn),
            Err(forbidden) => decision.explain(&pod.key, forbidden.to_string()),
        }
    }
    decision
}

/// Returns whether a timestamp is within `period` of `wall`, in either direction because it may come
/// from another node's clock.
fn is_recent(timestamp: Option<&str>, period: Duration, wall: Timestamp) -> bool {
    let timestamp = timestamp.and_then(|timestamp| timestamp.parse::<Timestamp>().ok());
    timestamp.is_some_and(|timestamp| distance(wall, timestamp) < period)
}

#[cfg(test)]
mod tests;
