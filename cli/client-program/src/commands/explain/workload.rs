//! Workload diagnosis: why a workload has too few ready pods. Also reports the conditions of any
//! other kind.
//!
//! Only unhealthy dependents are shown. Pods beyond a limit are counted instead of listed.

use quorate_client::output::object_name;
use quorate_objects::{
    accessors::Condition,
    kinds::{DEPLOYMENTS, HORIZONTALPODAUTOSCALERS, KINDS, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
};
use quorate_problems::{claim, workload::check_autoscaler};
use serde_json::Value;

use super::{
    context::{ExplainContext, Explanation, condition_message, termination_summary},
    pod,
};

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
    for condition in object.items(&["status", "conditions"]).iter().map(Condition::new) {
        let kind = condition.type_().unwrap_or_default();
        let desired = if POSITIVE_CONDITIONS.contains(&kind) { "True" } else { "False" };
        // A deployment copies this condition from a ReplicaSet, which reports it below.
        let is_copy = kind == "ReplicaFailure" && object.kind() == DEPLOYMENTS.kind;
        if condition.status() != Some(desired) && !is_copy {
            let status = condition.status().unwrap_or("?");
            explanation.line(depth + 1, &format!("{kind} is {status}: {}", condition_message(condition)));
        }
    }
    // The conditions above have the cause.
    let finding = match object.kind() {
        kind if kind == PERSISTENTVOLUMECLAIMS.kind => claim::check(context.inspector(), object),
        kind if kind == HORIZONTALPODAUTOSCALERS.kind => check_autoscaler(context.inspector(), object),
        _ => None,
    };
    if let Some(finding) = finding {
        explanation.hint(depth + 1, &finding);
    }
    if object.kind() == PERSISTENTVOLUMECLAIMS.kind {
        context.append_replication(object, object.name(), depth + 1, explanation);
    }
    context.append_warnings(object, depth + 1, explanation);
    let owned = KINDS.iter().flat_map(|kind| context.objects.list(kind)).map(|stored| &stored.object);
    let (pods, others): (Vec<&Object>, Vec<&Object>) =
        owned.filter(|owned| owned.is_controlled_by(object)).partition(|owned| owned.kind() == PODS.kind);
    for other in others.into_iter().filter(|other| is_below_desired(other) || has_faulty_ready_pod(context, other)) {
        explain(context, other, depth + 1, explanation);
    }
    pod::explain_unhealthy(context, pods, depth + 1, explanation);
}

/// Returns whether a workload has fewer ready pods than desired.
fn is_below_desired(object: &Object) -> bool {
    pod_counts(object).is_some_and(|(ready, desired)| ready < desired)
}

/// Returns whether a workload has a pod that counts as ready, but keeps crashing or lacks memory.
fn has_faulty_ready_pod(context: &ExplainContext, workload: &Object) -> bool {
    let pods = context.objects.list(&PODS).map(|stored| &stored.object);
    pods.filter(|pod| pod.is_controlled_by(workload) && pod.as_pod().is_ready() && !pod.is_terminating())
        .any(|pod| pod::needs_explanation(context, pod))
}

/// Returns the ready and desired pod counts.
fn pod_counts(object: &Object) -> Option<(u64, u64)> {
    let (workload, job) = (object.as_workload(), object.as_job());
    let count = |field: Option<i64>| field.and_then(|number| u64::try_from(number).ok());
    let ready_daemons = object.at(&["status", "numberReady"]).and_then(Value::as_u64);
    let ready = count(workload.ready_replicas()).or(ready_daemons).or(count(job.succeeded()));
    let desired =
        [workload.desired_number_scheduled(), workload.replicas(), job.completions()].into_iter().find_map(count)?;
    Some((ready.unwrap_or_default(), desired))
}
