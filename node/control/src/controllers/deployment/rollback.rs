//! Automatic rollback of Deployments.
//!
//! Applies to a Deployment that opts in and whose rollout exceeds its progress deadline. That of a
//! Compose service also fails when a pod keeps exiting or is unhealthy, because its site may be down meanwhile. The pod
//! template and the failure condition are left unchanged. The ReplicaSet of the newest fully rolled
//! out revision runs until the template changes.
//!
//! Invariant: a failed template is not retried automatically, even if its manifest is reapplied or
//! the good revision fails too. A revision that was once fully rolled out never counts as failed.

use std::borrow::Cow;

use quorate_objects::object::Object;
use quorate_policy::workload::rollout::{AUTO_ROLLBACK, REVISION, ROLLED_BACK, ROLLED_OUT, revision};
use quorate_proto::clock::Timestamp;

use super::{replica_set::SetState, status::DEADLINE_EXCEEDED};
use crate::object::edit::{Condition, condition_field, set_condition, unset_condition};

/// Returns the index in `others` of the set to run instead of `current`. A rollback does not start
/// while the Deployment is paused, but one that has started continues.
pub(super) fn fallback_set(
    deployment: &Object,
    paused: bool,
    current: &SetState<'_>,
    others: &[SetState<'_>],
) -> Option<usize> {
    let enabled = deployment.annotation(AUTO_ROLLBACK) == Some("true");
    let is_crashing = current.is_crashing;
    let current = &current.before.object;
    let is_good = || current.annotation(ROLLED_OUT).is_some_and(|good| current.annotation(REVISION) == Some(good));
    // After a pause, missing pods can make a completed rollout appear to be stalled.
    let is_late = || condition_field(deployment, "Progressing", "reason") == Some(DEADLINE_EXCEEDED);
    let fails = || !paused && (is_crashing || is_late()) && !is_good();
    if !enabled || !deployment.is_true(ROLLED_BACK) && !fails() {
        return None;
    }
    let good = others.iter().enumerate().filter(|(_, set)| set.before.object.annotation(ROLLED_OUT).is_some());
    good.max_by_key(|(_, set)| revision(&set.before.object)).map(|(index, _)| index)
}

/// Sets the rollback condition if `good` is running instead of the template, and clears it
/// otherwise. Returns the condition's message.
pub(super) fn update_condition(
    deployment: &mut Cow<'_, Object>,
    good: Option<&SetState<'_>>,
    wall: Timestamp,
) -> Option<String> {
    let Some(good) = good else {
        if deployment.condition(ROLLED_BACK).is_some() {
            unset_condition(deployment.to_mut(), ROLLED_BACK);
        }
        return None;
    };
    let [failed, good] = [&**deployment, &good.before.object].map(|object| revision(object).unwrap_or_default());
    let is_late = condition_field(deployment, "Progressing", "reason") == Some(DEADLINE_EXCEEDED);
    let cause = if is_late { "exceeded its progress deadline" } else { "kept exiting or was unhealthy" };
    // The rollback itself makes the Deployment late, so only the first message has the cause.
    let message = condition_field(deployment, ROLLED_BACK, "message").map_or_else(
        || format!("Revision {failed} {cause}: rolled back to revision {good} until the pod template changes."),
        str::to_owned,
    );
    let condition = Condition { kind: ROLLED_BACK, status: "True", reason: DEADLINE_EXCEEDED, message: &message };
    set_condition(deployment.to_mut(), condition, wall);
    Some(message)
}
