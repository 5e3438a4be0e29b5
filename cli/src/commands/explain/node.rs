//! Node diagnosis: why a node receives no pods or loses its pods.
//!
//! A ready node without restrictions takes one line.

use quorate_objects::{meta::age, object::Object};
use serde_json::Value;

use super::context::{ExplainContext, Explanation, condition_message, termination_summary};
use crate::output::object_name;

pub(super) fn is_ready(node: &Object) -> bool {
    node.is_true("Ready") && !node.is_terminating()
}

pub(super) fn explain(context: &ExplainContext, node: &Object, depth: usize, explanation: &mut Explanation) {
    let name = object_name(node);
    let headline = termination_summary(context, node).unwrap_or_else(|| match node.condition("Ready") {
        Some(_) if is_ready(node) => format!("{name} is ready"),
        Some(condition) => {
            let since = age::since(condition.get("lastTransitionTime").and_then(Value::as_str), context.now);
            format!("{name} has not been ready for {since}: {}", condition_message(condition))
        }
        None => format!("{name} has not reported its status yet"),
    });
    explanation.line(depth, &headline);
    if node.at(&["spec", "unschedulable"]) == Some(&Value::Bool(true)) {
        explanation.line(
            depth + 1,
            &format!("it is cordoned, so no new pods are scheduled on it; see: quorate uncordon {}", node.name()),
        );
    }
    for taint in node.items(&["spec", "taints"]).iter() {
        let text = |field: &str| taint.get(field).and_then(Value::as_str).unwrap_or_default();
        // Built-in taints only repeat the state reported above.
        if !text("key").starts_with("node.kubernetes.io/") {
            let value = Some(text("value")).filter(|value| !value.is_empty());
            let value = value.map(|value| format!("={value}")).unwrap_or_default();
            explanation.line(
                depth + 1,
                &format!("only pods that tolerate {}{value}:{} are scheduled on it", text("key"), text("effect")),
            );
        }
    }
    for condition in node.items(&["status", "conditions"]).iter() {
        let kind = condition.get("type").and_then(Value::as_str).unwrap_or_default();
        if kind != "Ready" && condition["status"] == "True" {
            explanation.line(depth + 1, &format!("{kind}: {}", condition_message(condition)));
        }
    }
    if !is_ready(node) {
        context.append_warnings(node, depth + 1, explanation);
    }
}
