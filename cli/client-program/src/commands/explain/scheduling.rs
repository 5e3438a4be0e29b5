//! Diagnosis of a pod without a node: the numbers and names that the scheduler's message lacks.

use quorate_client::output::object_name;
use quorate_control::node_rejected_for_pressure;
use quorate_objects::{
    diagnosis::near_match,
    kinds::{NODES, PERSISTENTVOLUMECLAIMS},
    meta::{quantity::Quantity, resource_list::ResourceList},
    object::Object,
};
use quorate_problems::{claim, pod::misspelt_reference, resource_claim};

use super::context::{ExplainContext, Explanation, condition_message};

pub(super) fn explain(context: &ExplainContext, pod: &Object, depth: usize, explanation: &mut Explanation) {
    let scheduled = pod.as_pod().status().condition("PodScheduled");
    let pending = scheduled.map_or("the scheduler has not processed it yet", condition_message);
    explanation.line(depth, &format!("{} is waiting for a node: {pending}", object_name(pod)));
    if let Some(finding) = resource_claim::check_pod(context.inspector(), pod) {
        explanation.finding(depth + 1, &finding);
    } else if pod.as_pod().has_resource_claims() {
        // Only an event says why a claim cannot be created, for example because of a quota.
        context.append_warnings(pod, depth + 1, explanation);
    }
    if scheduled.is_none_or(|condition| condition.reason() != Some("Unschedulable")) {
        return;
    }
    for resource in ["cpu", "memory"] {
        if let Some(shortage) = shortage(context, pod, resource) {
            explanation.line(depth + 1, &shortage);
        }
    }
    for name in pod.as_pod().claims() {
        context.append_replication(pod, &name, depth + 1, explanation);
        let Some(stored) = context.objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), &name) else { continue };
        if let Some(finding) = claim::check(context.inspector(), &stored.object) {
            explanation.line(depth + 1, &format!("{}: {}", object_name(&stored.object), finding.cause));
        }
    }
    for hint in misspelt_reference(context.inspector(), pod).into_iter().chain(misspelt_node_label(context, pod)) {
        explanation.line(depth + 1, &format!("hint: {hint}"));
    }
    // The node's condition gives the remedy.
    if let Some(node) = node_rejected_for_pressure(&context.objects, pod) {
        explanation.line(depth + 1, &format!("see: quorate explain why node/{}", node.name()));
    }
}

/// Compares a pod's request with the free capacity of the ready nodes, if it fits on none.
fn shortage(context: &ExplainContext, pod: &Object, resource: &str) -> Option<String> {
    let requested_by = |pod: &Object| ResourceList::from_pod(pod, "requests").get(resource);
    let requested = requested_by(pod)?;
    let ready_nodes =
        context.objects.list(&NODES).map(|stored| &stored.object).filter(|node| node.as_node().is_ready());
    let free_amounts = ready_nodes.filter_map(|node| {
        let allocatable = ResourceList::from_quantities(node.as_node().status().allocatable_json()).get(resource)?;
        let bound = context.objects.pods_on_node(node.name()).filter(|other| !other.object.as_pod().is_finished());
        let used = bound.filter_map(|other| requested_by(&other.object)).fold(0, i64::saturating_add);
        Some(allocatable.saturating_sub(used).max(0))
    });
    let most_free = free_amounts.max().filter(|free| *free < requested)?;
    // Whole mebibytes are easier to compare than an odd number of bytes.
    let most_free = if resource == "memory" { most_free >> 20 << 20 } else { most_free };
    Some(format!(
        "it requests {} of {resource}, and no node has more than {} that is not requested yet",
        Quantity::from_amount(resource, requested),
        Quantity::from_amount(resource, most_free),
    ))
}

/// Suggests a value for a label of the `nodeSelector` that no node has.
fn misspelt_node_label(context: &ExplainContext, pod: &Object) -> Option<String> {
    for (key, value) in pod.as_pod().spec().node_selector() {
        let values: Vec<&str> = context.objects.list(&NODES).filter_map(|node| node.object.label(key)).collect();
        if !values.contains(&value)
            && let Some(similar) = near_match::closest(value, values)
        {
            return Some(format!("no node has the label {key}={value}; did you mean {key}={similar}?"));
        }
    }
    None
}
