//! Controller inputs and outputs, and the list of controllers.
//!
//! Each controller is a pure reconcile function from a snapshot to a decision.
//!
//! Invariant: in a merged decision, at most one transaction writes each key, and no transaction
//! compares a key that an earlier one writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use quorate_objects::snapshot;
use quorate_proto::{
    clock::{Instant, Timestamp},
    kv::{
        key::Key,
        txn::{MAX_OPERATIONS, MAX_TXN, Txn},
    },
    random::Random,
};

use crate::{
    controllers::{
        autoscaler::{self, Recommendations},
        cronjob, daemonset, deployment, disruption, garbage_collector, job, load_balancer, namespace, node_lifecycle,
        persistent_volume, pod_gc, replicaset, resource_quota, statefulset, taint_eviction, ttl,
    },
    object::edit::add_step,
    workload::availability::ReadinessTracker,
};

/// The input of a controller: the committed objects and the leader's in-memory observations.
#[derive(Debug, Clone, Copy)]
pub struct Snapshot<'a> {
    /// The store, at one revision.
    pub objects: &'a snapshot::Snapshot,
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
}

impl Snapshot<'_> {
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

/// The time and randomness of a reconcile: all that can differ between two decisions on one
/// snapshot.
#[derive(Clone, Copy)]
pub struct ReconcileContext<'a> {
    /// Monotonic time, for heartbeat timeouts and deadlines.
    pub now: Instant,
    /// Wall time, for timestamps in objects.
    pub wall: Timestamp,
    /// Source of names and UIDs for new objects.
    pub random: &'a dyn Random,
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

/// The output of a controller.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Decision {
    /// Independent transactions, so one stale object does not block the others. Each is within the
    /// store's limits.
    pub operations: Vec<Txn>,
    /// Time at which to reconcile again even if nothing changes.
    pub wake_at: Option<Instant>,
    /// User-facing explanations of why objects are waiting, by object key.
    pub reasons: BTreeMap<Key, String>,
}

impl Decision {
    /// Requests another reconcile at `deadline`. The earliest request wins.
    pub(crate) fn wake_at(&mut self, deadline: Instant) {
        self.wake_at = Some(self.wake_at.map_or(deadline, |earlier| earlier.min(deadline)));
    }

    /// Adds a transaction unless it has no writes.
    pub(crate) fn propose(&mut self, txn: Txn) {
        if !txn.writes.is_empty() {
            self.operations.push(txn);
        }
    }

    /// Adds independent steps, packed into as few transactions as the limits allow.
    pub(crate) fn propose_each(&mut self, steps: impl IntoIterator<Item = Txn>) {
        let mut batch = Txn::new();
        for step in steps {
            if !add_step(&mut batch, step.clone(), MAX_TXN) {
                self.propose(mem::replace(&mut batch, step));
            }
        }
        self.propose(batch);
    }

    /// Records why an object is waiting.
    pub(crate) fn explain(&mut self, key: &Key, reason: impl Into<String>) {
        self.reasons.insert(key.clone(), reason.into());
    }
}

/// A level-triggered reconcile function. It receives the full snapshot, not the changes.
pub type Controller = fn(&Snapshot<'_>, &ReconcileContext<'_>) -> Decision;

/// All controllers except the [`Scheduler`](crate::Scheduler), which runs separately.
///
/// If two controllers write the same object, the earlier one wins and the later one reconciles
/// again on the result. Controllers that delete objects come before those that create them, and
/// owners come before their dependents.
pub const CONTROLLERS: &[(&str, Controller)] = &[
    ("namespace", namespace::reconcile),
    ("collect", garbage_collector::reconcile),
    ("node_lifecycle", node_lifecycle::reconcile),
    ("evict", taint_eviction::reconcile),
    ("evicted", pod_gc::reconcile),
    ("autoscaler", autoscaler::reconcile),
    ("deployment", deployment::reconcile),
    ("replicaset", replicaset::reconcile),
    ("daemonset", daemonset::reconcile),
    ("statefulset", statefulset::reconcile),
    ("cronjob", cronjob::reconcile),
    ("job", job::reconcile),
    ("quota", resource_quota::reconcile),
    ("volume", persistent_volume::reconcile),
    ("service", load_balancer::reconcile),
    ("disruption", disruption::reconcile),
    ("expire", ttl::reconcile),
];

/// Runs all controllers except the scheduler and merges their decisions.
#[must_use]
pub fn decide(snapshot: &Snapshot<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut merged = Decision::default();
    let mut written = BTreeSet::new();
    for (_, controller) in CONTROLLERS {
        let decision = controller(snapshot, context);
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
