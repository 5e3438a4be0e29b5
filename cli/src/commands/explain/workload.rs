//! Why what makes pods has fewer than it wants; and of any other object, what it says of itself.
//!
//! Invariant: of what it owns, only what is not well is told, and of many alike only some, with the number of the others.

use quorate_objects::{
    kinds::{DEPLOYMENTS, KINDS, PODS},
    object::Object,
};
use serde_json::Value;

use super::{
    context::{Scene, Story, because, leaving},
    pod,
};
use crate::output::object_name;

/// So many pods are told of one by one.
const PODS_TOLD: usize = 5;

/// Conditions that are good news when they are true.
const GOOD: [&str; 9] = [
    "Available",
    "Progressing",
    "Complete",
    "SuccessCriteriaMet",
    "Ready",
    "ScalingActive",
    "AbleToScale",
    "DisruptionAllowed",
    "Bound",
];

pub(super) fn tell(scene: &Scene, object: &Object, depth: usize, story: &mut Story) {
    let name = object_name(object);
    let counted = counts(object).map(|(ready, wanted)| format!("{ready} of {wanted} pods are ready"));
    let phase = || object.text(&["status", "phase"]).map(|phase| format!("it is {phase}"));
    let headline = leaving(scene, object).unwrap_or_else(|| match counted.or_else(phase) {
        Some(state) => format!("{name}: {state}"),
        None => format!("{name} is there"),
    });
    story.tell(depth, &headline);
    for condition in object.items(&["status", "conditions"]).iter() {
        let kind = condition.get("type").and_then(Value::as_str).unwrap_or_default();
        let wanted = if GOOD.contains(&kind) { "True" } else { "False" };
        // A deployment has this from one of its sets, which is told below and says it itself.
        let is_copy = kind == "ReplicaFailure" && object.kind() == DEPLOYMENTS.kind;
        if condition["status"] != wanted && !is_copy {
            story.tell(
                depth + 1,
                &format!("{kind} is {}: {}", condition["status"].as_str().unwrap_or("?"), because(condition)),
            );
        }
    }
    scene.warnings(object, depth + 1, story);
    let owned = KINDS.iter().flat_map(|kind| scene.objects.list(kind)).map(|stored| &stored.object);
    let (pods, others): (Vec<&Object>, Vec<&Object>) =
        owned.filter(|owned| owned.is_controlled_by(object)).partition(|owned| owned.kind() == PODS.kind);
    for other in others.into_iter().filter(|other| lacks(other)) {
        tell(scene, other, depth + 1, story);
    }
    let unwell: Vec<_> = pods.into_iter().filter(|pod| !pod::is_well(pod)).collect();
    for unwell in unwell.iter().take(PODS_TOLD) {
        pod::tell(scene, unwell, depth + 1, story);
    }
    if let Some(more) = unwell.len().checked_sub(PODS_TOLD).filter(|more| *more > 0) {
        story.tell(depth + 1, &format!("{more} more pods are not ready either"));
    }
}

/// Whether something that makes pods has fewer ready ones than it wants.
fn lacks(object: &Object) -> bool {
    counts(object).is_some_and(|(ready, wanted)| ready < wanted)
}

/// How many pods are ready, and how many there are to be.
fn counts(object: &Object) -> Option<(u64, u64)> {
    let number = |path: &[&str]| object.at(path).and_then(Value::as_u64);
    let ready = ["readyReplicas", "numberReady", "succeeded"].iter().find_map(|field| number(&["status", field]));
    let wanted = number(&["status", "desiredNumberScheduled"])
        .or_else(|| number(&["spec", "replicas"]))
        .or_else(|| number(&["spec", "completions"]))?;
    Some((ready.unwrap_or_default(), wanted))
}
