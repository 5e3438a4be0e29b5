//! The controllers, and the function that runs them in order.
//!
//! Each controller's entry point is `reconcile`, a pure function from the cluster state to a
//! decision.
//!
//! Invariant: in a merged decision, at most one transaction writes each key, and no transaction
//! compares a key that an earlier one writes.

pub(crate) mod autoscaler;
pub(crate) mod cronjob;
pub(crate) mod daemonset;
pub(crate) mod deployment;
pub(crate) mod disruption;
pub(crate) mod garbage_collector;
pub(crate) mod job;
pub(crate) mod load_balancer;
pub(crate) mod namespace;
pub(crate) mod node_lifecycle;
pub(crate) mod persistent_volume;
pub(crate) mod pod_gc;
pub(crate) mod replicaset;
pub(crate) mod resource_quota;
pub(crate) mod statefulset;
pub(crate) mod taint_eviction;
pub(crate) mod ttl;

use std::collections::BTreeSet;

use quorate_proto::kv::txn::{MAX_OPERATIONS, MAX_TXN};

use crate::{
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

/// A level-triggered reconcile function. It receives the full state, not the changes.
pub(crate) type Controller = fn(&ClusterState<'_>, &ReconcileContext<'_>) -> Decision;

/// All controllers except the [`Scheduler`](crate::Scheduler), which runs separately.
///
/// If two controllers write the same object, the earlier one wins and the later one reconciles
/// again on the result. Controllers that delete objects come before those that create them, and
/// owners come before their dependents.
const CONTROLLERS: &[Controller] = &[
    namespace::reconcile,
    garbage_collector::reconcile,
    node_lifecycle::reconcile,
    taint_eviction::reconcile,
    pod_gc::reconcile,
    autoscaler::reconcile,
    deployment::reconcile,
    replicaset::reconcile,
    daemonset::reconcile,
    statefulset::reconcile,
    cronjob::reconcile,
    job::reconcile,
    resource_quota::reconcile,
    persistent_volume::reconcile,
    load_balancer::reconcile,
    disruption::reconcile,
    ttl::reconcile,
];

/// Runs all controllers except the scheduler and merges their decisions.
#[must_use]
pub fn reconcile_all(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut merged = Decision::default();
    let mut written = BTreeSet::new();
    for controller in CONTROLLERS {
        let decision = controller(state, context);
        for txn in decision.operations {
            let stale = txn.compares.iter().map(|compare| &compare.key).any(|key| written.contains(key))
                || txn.writes.iter().any(|write| written.contains(write.key()));
            if stale {
                continue;
            }
            if txn.operations() > MAX_OPERATIONS || txn.size() > MAX_TXN {
                let reason = format!("transaction of {} bytes exceeds the limit of {MAX_TXN} bytes", txn.size());
                merged.reasons.extend(txn.writes.first().map(|write| (write.key().clone(), reason)));
            } else {
                written.extend(txn.writes.iter().map(|write| write.key().clone()));
                merged.operations.push(txn);
            }
        }
        if let Some(deadline) = decision.wake_at {
            merged.wake_at(deadline);
        }
        merged.reasons.extend(decision.reasons);
    }
    merged
}

#[cfg(test)]
mod tests;
