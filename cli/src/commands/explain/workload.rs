//! Workload diagnosis: why a workload has too few ready pods. Also reports the conditions of any
//! other kind.
//!
//! Only unhealthy dependents are shown. Pods beyond a limit are counted instead of listed.

use quorate_objects::{
    accessors::Condition,
    kinds::{DEPLOYMENTS, KINDS, PODS},
    object::Object,
};
use serde_json::Value;

use super::{
    context::{ExplainContext, Explanation, condition_message, termination_summary},
    pod,
};
use crate::output::object_name;

/// Maximum number of pods explained individually.
const MAX_PODS_SHOWN: usize = 5;

/// Condition types for which `True` is the healthy status.
const POSITIVE_CONDITIONS: [&str; 9] = [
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

pub(super) fn explain(context: &ExplainContext, object: &Object, depth: usize, explanation: &mut Explanation) {
    let name = object_name(object);
    let counted = pod_counts(object).map(|(ready, desired)| format!("{ready} of {desired} pods are ready"));
    let phase = || object.text(&["status", "phase"]).map(|phase| format!("it is {phase}"));
    let headline = termination_summary(context, object).unwrap_or_else(|| match counted.or_else(phase) {
        Some(state) => format!("{name}: {state}"),
        None => format!("{name} exists"),
    });
    explanation.line(depth, &headline);
    for condition in object.items(&["status", "conditions"]).iter() {
        let kind = condition.get("type").and_then(Value::as_str).unwrap_or_default();
        let desired = if POSITIVE_CONDITIONS.contains(&kind) { "True" } else { "False" };
        // A deployment copies this condition from a ReplicaSet, which reports it below.
        let is_copy = kind == "ReplicaFailure" && object.kind() == DEPLOYMENTS.kind;
        if condition["status"] != desired && !is_copy {
            explanation.line(
                depth + 1,
                &format!(
                    "{kind} is {}: {}",
                    condition["status"].as_str().unwrap_or("?"),
                    condition_message(Condition::new(condition))
                ),
            );
        }
    }
    context.append_warnings(object, depth + 1, explanation);
    let owned = KINDS.iter().flat_map(|kind| context.objects.list(kind)).map(|stored| &stored.object);
    let (pods, others): (Vec<&Object>, Vec<&Object>) =
        owned.filter(|owned| owned.is_controlled_by(object)).partition(|owned| owned.kind() == PODS.kind);
    for other in others.into_iter().filter(|other| is_below_desired(other)) {
        explain(context, other, depth + 1, explanation);
    }
    let unhealthy: Vec<_> = pods.into_iter().filter(|pod| !pod::is_healthy(pod)).collect();
    for unhealthy in unhealthy.iter().take(MAX_PODS_SHOWN) {
        pod::explain(context, unhealthy, depth + 1, explanation);
    }
    if let Some(more) = unhealthy.len().checked_sub(MAX_PODS_SHOWN).filter(|more| *more > 0) {
        explanation.line(depth + 1, &format!("{more} more pods are not ready"));
    }
}

/// Returns whether a workload has fewer ready pods than desired.
fn is_below_desired(object: &Object) -> bool {
    pod_counts(object).is_some_and(|(ready, desired)| ready < desired)
}

/// Returns the ready and desired pod counts.
fn pod_counts(object: &Object) -> Option<(u64, u64)> {
    let number = |path: &[&str]| object.at(path).and_then(Value::as_u64);
    let ready = ["readyReplicas", "numberReady", "succeeded"].iter().find_map(|field| number(&["status", field]));
    let desired = number(&["status", "desiredNumberScheduled"])
        .or_else(|| number(&["spec", "replicas"]))
        .or_else(|| number(&["spec", "completions"]))?;
    Some((ready.unwrap_or_default(), desired))
}
