//! When a deployment runs its last good revision again, by itself: if its user asked for that, and a rollout got nowhere until its deadline.
//!
//! The pod template stays as its user wrote it, and so does the condition that says what failed. What runs is the replica set of the
//! newest revision that was once rolled out completely, until the template changes.
//!
//! Invariant: a template that failed is not tried again by itself, also when its manifest is applied again or the good revision fails too.
//! A revision that was rolled out completely has not failed, whatever becomes of its pods.

use std::borrow::Cow;

use quorate_objects::{
    object::Object,
    workload::rollout::{AUTO_ROLLBACK, REVISION, ROLLED_BACK, ROLLED_OUT, revision},
};
use quorate_proto::clock::Timestamp;

use super::{replica_set::Set, status::DEADLINE_EXCEEDED};
use crate::object::edit::{Condition, of_condition, set_condition, unset_condition};

/// Which of the other sets runs instead of the one that is `wanted`. While the deployment is paused that does not begin, and goes on if it had.
pub(super) fn instead(deployment: &Object, paused: bool, wanted: &Set<'_>, others: &[Set<'_>]) -> Option<usize> {
    let asked = deployment.annotation(AUTO_ROLLBACK) == Some("true");
    let wanted = &wanted.before.object;
    let is_good = || wanted.annotation(ROLLED_OUT).is_some_and(|good| wanted.annotation(REVISION) == Some(good));
    // After a pause, pods that are missed count as a rollout that makes no progress.
    let fails =
        || !paused && of_condition(deployment, "Progressing", "reason") == Some(DEADLINE_EXCEEDED) && !is_good();
    if !asked || !deployment.is_true(ROLLED_BACK) && !fails() {
        return None;
    }
    let good = others.iter().enumerate().filter(|(_, set)| set.before.object.annotation(ROLLED_OUT).is_some());
    good.max_by_key(|(_, set)| revision(&set.before.object)).map(|(place, _)| place)
}

/// Says in the deployment that it runs `good` instead of what it asks for, or that it does not; returns what it says.
pub(super) fn tell(deployment: &mut Cow<'_, Object>, good: Option<&Set<'_>>, wall: Timestamp) -> Option<String> {
    let Some(good) = good else {
        if deployment.condition(ROLLED_BACK).is_some() {
            unset_condition(deployment.to_mut(), ROLLED_BACK);
        }
        return None;
    };
    let [failed, good] = [&**deployment, &good.before.object].map(|object| revision(object).unwrap_or_default());
    let message = format!(
        "Revision {failed} made no progress before its deadline: revision {good} runs again until the pod template changes."
    );
    let condition = Condition { kind: ROLLED_BACK, status: "True", reason: DEADLINE_EXCEEDED, message: &message };
    set_condition(deployment.to_mut(), condition, wall);
    Some(message)
}
