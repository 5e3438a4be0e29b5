//! What a deployment says of itself: its counts, whether it is available, whether it makes progress.
//!
//! Invariant: words and conditions are those of Kubernetes, which `kubectl rollout status` waits for. Nothing changes while nothing moves,
//! except that a rollout without progress is said to have failed once its deadline is over.

use std::time::Duration;

use quorate_objects::object::Object;
use quorate_proto::clock::Timestamp;
use serde_json::json;

use super::spec::Wanted;
use crate::{
    controllers::replicaset::FAILURE,
    decision::{Decision, Moment, Snapshot},
    object::edit::{Condition, number, of_condition, set_condition, touch_condition, unset_condition},
};

/// Why a rollout is said to have failed.
pub(super) const DEADLINE_EXCEEDED: &str = "ProgressDeadlineExceeded";

/// The pods of a deployment, counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Counts {
    pub(super) replicas: i64,
    pub(super) updated: i64,
    pub(super) ready: i64,
    pub(super) available: i64,
}

impl Counts {
    fn of(deployment: &Object) -> Self {
        let count = |field: &str| number(deployment, &["status", field]).unwrap_or_default();
        Self {
            replicas: count("replicas"),
            updated: count("updatedReplicas"),
            ready: count("readyReplicas"),
            available: count("availableReplicas"),
        }
    }

    const fn old(&self) -> i64 {
        self.replicas - self.updated
    }

    /// Whether the rollout is done.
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

/// The set that is being rolled out.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'a> {
    /// It is made by this decision.
    Made(&'a str),
    /// It was there already, and is wanted again.
    Returned(&'a str),
    /// It is there.
    Found(&'a str),
    /// It has failed, and another one runs instead.
    GivenUp,
    /// It cannot be made, and why.
    Refused(&'a str),
    /// It will be made once the rollout may go on.
    Missing,
}

/// Writes the status into the deployment.
pub(super) fn write(
    deployment: &mut Object,
    wanted: &Wanted,
    counts: &Counts,
    target: Target<'_>,
    moment: &Moment<'_>,
    decision: &mut Decision,
) {
    let before = Counts::of(deployment);
    let generation = deployment.generation();
    deployment.merge(&json!({"status": {
        "observedGeneration": generation,
        "replicas": counts.replicas,
        "updatedReplicas": counts.updated,
        "readyReplicas": counts.ready,
        "availableReplicas": counts.available,
        "unavailableReplicas": (counts.replicas.max(wanted.bounds.desired) - counts.available).max(0),
    }}));
    let available = if counts.available >= wanted.least {
        ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
    } else {
        ("False", "MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
    };
    let (status, reason, message) = available;
    let changed = set_condition(deployment, Condition { kind: "Available", status, reason, message }, moment.wall);
    if changed {
        touch_condition(deployment, "Available", "lastUpdateTime", moment.wall);
    }
    progress(deployment, wanted, counts, &before, target, moment, decision);
}

/// Counts the time without progress from when this leader began, if all machines were off before: a rollout does not fail the moment that they are
/// back, nor when their clocks are set.
pub(super) fn count_anew(deployment: &mut Object, snapshot: &Snapshot<'_>, moment: &Moment<'_>) {
    let reason = of_condition(deployment, "Progressing", "reason").unwrap_or_default();
    let Some(began) = snapshot.all_began(moment).filter(|_| is_under_way(reason) && reason != DEADLINE_EXCEEDED) else {
        return;
    };
    // It has whole seconds, and two clocks are not read at once.
    let earliest = began.checked_sub(Duration::from_secs(2)).unwrap_or(began);
    if last_progress(deployment).is_some_and(|last| last < earliest) {
        touch_condition(deployment, "Progressing", "lastUpdateTime", began);
    }
}

/// Says of the deployment what the first of its sets says that cannot make its pods.
pub(super) fn copy_failure<'a>(
    deployment: &mut Object,
    mut sets: impl Iterator<Item = &'a Object>,
    moment: &Moment<'_>,
) {
    if let Some(set) = sets.find(|set| set.condition(FAILURE).is_some()) {
        let said = |field: &str| of_condition(set, FAILURE, field).unwrap_or_default();
        let (status, reason, message) = (said("status"), said("reason"), said("message"));
        if set_condition(deployment, Condition { kind: FAILURE, status, reason, message }, moment.wall) {
            touch_condition(deployment, FAILURE, "lastUpdateTime", moment.wall);
        }
    } else {
        unset_condition(deployment, FAILURE);
    }
}

fn progress(
    deployment: &mut Object,
    wanted: &Wanted,
    counts: &Counts,
    before: &Counts,
    target: Target<'_>,
    moment: &Moment<'_>,
    decision: &mut Decision,
) {
    let reason_before = of_condition(deployment, "Progressing", "reason").unwrap_or_default();
    let set = |name: &str, words: &str| format!("ReplicaSet \"{name}\" {words}");
    let timed_out = || format!("Deployment \"{}\" has timed out progressing.", deployment.name());
    let progressed = counts.progressed_since(before);
    let (status, reason, message) = match target {
        _ if wanted.paused => ("Unknown", "DeploymentPaused", "Deployment is paused".to_owned()),
        Target::GivenUp if reason_before == DEADLINE_EXCEEDED => return,
        Target::GivenUp => ("False", DEADLINE_EXCEEDED, timed_out()),
        Target::Refused(why) => ("False", "ReplicaSetCreateError", format!("Failed to create new replica set: {why}")),
        Target::Made(name) => ("True", "NewReplicaSetCreated", format!("Created new replica set \"{name}\"")),
        Target::Returned(name) => ("True", "FoundNewReplicaSet", format!("Found new replica set \"{name}\"")),
        // Once rolled out, a pod that fails does not make it a rollout again.
        Target::Found(_) if reason_before == "NewReplicaSetAvailable" && counts.old() == 0 => return,
        Target::Found(name) if counts.complete(wanted.bounds.desired) => {
            ("True", "NewReplicaSetAvailable", set(name, "has successfully progressed."))
        }
        Target::Found(name) if progressed || !is_under_way(reason_before) => {
            ("True", "ReplicaSetUpdated", set(name, "is progressing."))
        }
        Target::Missing if progressed || !is_under_way(reason_before) => {
            ("True", "ReplicaSetUpdated", "Old replica sets are being scaled down.".to_owned())
        }
        Target::Found(_) | Target::Missing if reason_before == DEADLINE_EXCEEDED => return,
        Target::Found(_) | Target::Missing => {
            let lasted = last_progress(deployment)
                .map(|since| Duration::try_from(moment.wall.duration_since(since)).unwrap_or_default());
            let left = wanted.deadline.saturating_sub(lasted.unwrap_or_default());
            if !left.is_zero() {
                decision.wake_at(moment.now + left);
                return;
            }
            let message = match target {
                Target::Found(name) => set(name, "has timed out progressing."),
                _ => timed_out(),
            };
            ("False", DEADLINE_EXCEEDED, message)
        }
    };
    let condition = Condition { kind: "Progressing", status, reason, message: &message };
    if set_condition(deployment, condition, moment.wall) || progressed {
        touch_condition(deployment, "Progressing", "lastUpdateTime", moment.wall);
    }
    if !matches!(reason, "NewReplicaSetAvailable" | "DeploymentPaused" | DEADLINE_EXCEEDED) {
        decision.wake_at(moment.now + wanted.deadline);
    }
}

fn last_progress(deployment: &Object) -> Option<Timestamp> {
    of_condition(deployment, "Progressing", "lastUpdateTime")?.parse().ok()
}

fn is_under_way(reason: &str) -> bool {
    matches!(reason, "NewReplicaSetCreated" | "FoundNewReplicaSet" | "ReplicaSetUpdated" | DEADLINE_EXCEEDED)
}
