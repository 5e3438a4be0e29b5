//! Node diagnosis: why a node receives no pods or loses its pods.
//!
//! A ready node without restrictions takes one line.

use quorate_client::output::object_name;
use quorate_objects::{meta::age, object::Object};

use super::context::{ExplainContext, Explanation, condition_message, termination_summary};

pub(super) fn is_ready(node: &Object) -> bool {
    node.as_node().is_ready() && !node.is_terminating()
}

pub(super) fn explain(context: &ExplainContext, node: &Object, depth: usize, explanation: &mut Explanation) {
    let name = object_name(node);
    let (spec, status) = (node.as_node().spec(), node.as_node().status());
    let headline = termination_summary(context, node).unwrap_or_else(|| match status.condition("Ready") {
        Some(_) if is_ready(node) => format!("{name} is ready"),
        Some(condition) => {
            let since = age::since(condition.last_transition_time(), context.now);
            format!("{name} has not been ready for {since}: {}", condition_message(condition))
        }
        None => format!("{name} has not reported its status yet"),
    });
    explanation.line(depth, &headline);
    if spec.unschedulable() {
        explanation.line(
            depth + 1,
            &format!("it is cordoned, so no new pods are scheduled on it; see: quorate uncordon {}", node.name()),
        );
    }
    for taint in spec.taints() {
        let [key, effect] = [taint.key(), taint.effect()].map(Option::unwrap_or_default);
        // Built-in taints only repeat the state reported above.
        if !key.starts_with("node.kubernetes.io/") {
            let value = taint.value().filter(|value| !value.is_empty());
            let value = value.map(|value| format!("={value}")).unwrap_or_default();
            explanation.line(depth + 1, &format!("only pods that tolerate {key}{value}:{effect} are scheduled on it"));
        }
    }
    for condition in status.conditions() {
        let kind = condition.type_().unwrap_or_default();
        if kind != "Ready" && condition.is_true() {
            explanation.line(depth + 1, &format!("{kind}: {}", condition_message(condition)));
        }
    }
    if !is_ready(node) {
        context.append_warnings(node, depth + 1, explanation);
    }
}
