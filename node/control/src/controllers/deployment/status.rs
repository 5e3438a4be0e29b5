//! Deployment status: replica counts and the `Available` and `Progressing` conditions.
//!
//! Conditions and messages match Kubernetes', which `kubectl rollout status` depends on. The status
//! of an idle Deployment changes only when a stalled rollout exceeds its progress deadline.

use std::time::Duration;

use quorate_objects::object::Object;
use quorate_proto::clock::{Timestamp, time_between};
use serde_json::json;

use super::spec::Spec;
use crate::{
    controllers::replicaset::REPLICA_FAILURE,
    decision::{Decision, ReconcileContext},
    object::edit::{Condition, condition_field, set_condition, touch_condition, unset_condition},
    state::ClusterState,
};

/// The `Progressing` reason of a failed rollout.
pub(super) const DEADLINE_EXCEEDED: &str = "ProgressDeadlineExceeded";

/// The pod counts of a Deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Counts {
    pub(super) replicas: i64,
    pub(super) updated: i64,
    pub(super) ready: i64,
    pub(super) available: i64,
}

impl Counts {
    fn from_status(deployment: &Object) -> Self {
        let status = deployment.as_workload();
        Self {
            replicas: status.status_replicas().unwrap_or_default(),
            updated: status.updated_replicas().unwrap_or_default(),
            ready: status.ready_replicas().unwrap_or_default(),
            available: status.available_replicas().unwrap_or_default(),
        }
    }

    const fn old(&self) -> i64 {
        self.replicas - self.updated
    }

    /// Returns whether the rollout is complete.
    pub(super) const fn complete(&self, desired: i64) -> bool {
        self.updated == desired && self.replicas == desired && self.available == desired
    }

    fn progressed_since(&self, before: &Self) -> bool {
        self.updated > before.updated
            || self.ready > before.ready
            || self.available > before.available
            || self.old() < before.old()
    }
}

/// The state of the set that is being rolled out.
#[derive(Debug, Clone, Copy)]
pub(super) enum RolloutTarget<'a> {
    /// This decision creates the set.
    Created(&'a str),
    /// An earlier set matches the template again.
    Reused(&'a str),
    /// The set exists.
    Found(&'a str),
    /// The set has failed, and an earlier one runs instead.
    RolledBack,
    /// The set cannot be created. Holds the cause.
    CreateFailed(&'a str),
    /// The set will be created when the rollout can proceed.
    Missing,
}

/// Updates the Deployment's status.
pub(super) fn write(
    deployment: &mut Object,
    spec: &Spec,
    counts: &Counts,
    target: RolloutTarget<'_>,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) {
    let before = Counts::from_status(deployment);
    let generation = deployment.generation();
    deployment.merge(&json!({"status": {
        "observedGeneration": generation,
        "replicas": counts.replicas,
        "updatedReplicas": counts.updated,
        "readyReplicas": counts.ready,
        "availableReplicas": counts.available,
        "unavailableReplicas": (counts.replicas.max(spec.bounds.desired) - counts.available).max(0),
    }}));
    let available = if counts.available >= spec.min_available {
        ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
    } else {
        ("False", "MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
    };
    let (status, reason, message) = available;
    let changed = set_condition(deployment, Condition { kind: "Available", status, reason, message }, context.wall);
    if changed {
        touch_condition(deployment, "Available", "lastUpdateTime", context.wall);
    }
    progress(deployment, spec, counts, &before, target, context, decision);
}

/// Restarts the progress deadline from the leader's start after a cold start of the cluster.
/// Otherwise downtime or a clock adjustment would fail the rollout immediately.
pub(super) fn reset_deadline_after_cold_start(
    deployment: &mut Object,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
) {
    let reason = condition_field(deployment, "Progressing", "reason").unwrap_or_default();
    let Some(began) = state.cold_start_time(context).filter(|_| is_in_progress(reason) && reason != DEADLINE_EXCEEDED)
    else {
        return;
    };
    // Allow slack, because the timestamp has whole seconds and the two clocks are not read at the
    // same instant.
    let earliest = began.checked_sub(Duration::from_secs(2)).unwrap_or(began);
    if last_progress(deployment).is_some_and(|last| last < earliest) {
        touch_condition(deployment, "Progressing", "lastUpdateTime", began);
    }
}

/// Copies the `ReplicaFailure` condition from the first set that has one.
pub(super) fn copy_failure<'a>(
    deployment: &mut Object,
    mut sets: impl Iterator<Item = &'a Object>,
    context: &ReconcileContext<'_>,
) {
    if let Some(set) = sets.find(|set| set.condition(REPLICA_FAILURE).is_some()) {
        let get = |field: &str| condition_field(set, REPLICA_FAILURE, field).unwrap_or_default();
        let (status, reason, message) = (get("status"), get("reason"), get("message"));
        if set_condition(deployment, Condition { kind: REPLICA_FAILURE, status, reason, message }, context.wall) {
            touch_condition(deployment, REPLICA_FAILURE, "lastUpdateTime", context.wall);
        }
    } else {
        unset_condition(deployment, REPLICA_FAILURE);
    }
}

fn progress(
    deployment: &mut Object,
    spec: &Spec,
    counts: &Counts,
    before: &Counts,
    target: RolloutTarget<'_>,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) {
    // The progress deadline counts from this time.
    if last_progress(deployment).is_some_and(|since| context.is_misdated(since)) {
        touch_condition(deployment, "Progressing", "lastUpdateTime", context.wall);
    }
    let reason_before = condition_field(deployment, "Progressing", "reason").unwrap_or_default();
    let set = |name: &str, words: &str| format!("ReplicaSet \"{name}\" {words}");
    let timed_out = || format!("Deployment \"{}\" has timed out progressing.", deployment.name());
    let progressed = counts.progressed_since(before);
    let (status, reason, message) = match target {
        _ if spec.paused => ("Unknown", "DeploymentPaused", "Deployment is paused".to_owned()),
        RolloutTarget::RolledBack if reason_before == DEADLINE_EXCEEDED => return,
        RolloutTarget::RolledBack => ("False", DEADLINE_EXCEEDED, timed_out()),
        RolloutTarget::CreateFailed(why) => {
            ("False", "ReplicaSetCreateError", format!("Failed to create new replica set: {why}"))
        }
        RolloutTarget::Created(name) => ("True", "NewReplicaSetCreated", format!("Created new replica set \"{name}\"")),
        RolloutTarget::Reused(name) => ("True", "FoundNewReplicaSet", format!("Found new replica set \"{name}\"")),
        // Once rolled out, a pod that fails does not make it a rollout again.
        RolloutTarget::Found(_) if reason_before == "NewReplicaSetAvailable" && counts.old() == 0 => return,
        RolloutTarget::Found(name) if counts.complete(spec.bounds.desired) => {
            ("True", "NewReplicaSetAvailable", set(name, "has successfully progressed."))
        }
        RolloutTarget::Found(name) if progressed || !is_in_progress(reason_before) => {
            ("True", "ReplicaSetUpdated", set(name, "is progressing."))
        }
        RolloutTarget::Missing if progressed || !is_in_progress(reason_before) => {
            ("True", "ReplicaSetUpdated", "Old replica sets are being scaled down.".to_owned())
        }
        RolloutTarget::Found(_) | RolloutTarget::Missing if reason_before == DEADLINE_EXCEEDED => return,
        RolloutTarget::Found(_) | RolloutTarget::Missing => {
            let lasted = last_progress(deployment).map(|since| time_between(since, context.wall));
            let left = spec.deadline.saturating_sub(lasted.unwrap_or_default());
            if !left.is_zero() {
                decision.wake_at(context.now + left);
                return;
            }
            let message = match target {
                RolloutTarget::Found(name) => set(name, "has timed out progressing."),
                _ => timed_out(),
            };
            ("False", DEADLINE_EXCEEDED, message)
        }
    };
    let condition = Condition { kind: "Progressing", status, reason, message: &message };
    if set_condition(deployment, condition, context.wall) || progressed {
        touch_condition(deployment, "Progressing", "lastUpdateTime", context.wall);
    }
    if !matches!(reason, "NewReplicaSetAvailable" | "DeploymentPaused" | DEADLINE_EXCEEDED) {
        decision.wake_at(context.now + spec.deadline);
    }
}

fn last_progress(deployment: &Object) -> Option<Timestamp> {
    condition_field(deployment, "Progressing", "lastUpdateTime")?.parse().ok()
}

fn is_in_progress(reason: &str) -> bool {
    matches!(reason, "NewReplicaSetCreated" | "FoundNewReplicaSet" | "ReplicaSetUpdated" | DEADLINE_EXCEEDED)
}
