//! Why a node gets no pods, or loses those it has.
//!
//! Invariant: a node that is ready and open to everybody is told in one line.

use quorate_objects::{meta::age, object::Object};
use serde_json::Value;

use super::context::{Scene, Story, because, leaving};
use crate::output::object_name;

pub(super) fn is_ready(node: &Object) -> bool {
    node.is_true("Ready") && !node.is_terminating()
}

/// Whether the node gets no new pods because its machine is short of something.
pub(super) fn is_short(node: &Object) -> bool {
    node.is_true("DiskPressure") || node.is_true("MemoryPressure")
}

pub(super) fn tell(scene: &Scene, node: &Object, depth: usize, story: &mut Story) {
    let name = object_name(node);
    let headline = leaving(scene, node).unwrap_or_else(|| match node.condition("Ready") {
        Some(_) if is_ready(node) => format!("{name} is ready"),
        Some(condition) => {
            let since = age::since(condition.get("lastTransitionTime").and_then(Value::as_str), scene.now);
            format!("{name} has not been ready for {since}: {}", because(condition))
        }
        None => format!("{name} has not said yet how it is"),
    });
    story.tell(depth, &headline);
    if node.at(&["spec", "unschedulable"]) == Some(&Value::Bool(true)) {
        story
            .tell(depth + 1, &format!("it is cordoned, so it gets no new pods; see: quorate uncordon {}", node.name()));
    }
    for taint in node.items(&["spec", "taints"]).iter() {
        let text = |field: &str| taint.get(field).and_then(Value::as_str).unwrap_or_default();
        // The cluster's own taints follow from what was said above.
        if !text("key").starts_with("node.kubernetes.io/") {
            let value = Some(text("value")).filter(|value| !value.is_empty());
            let value = value.map(|value| format!("={value}")).unwrap_or_default();
            story.tell(
                depth + 1,
                &format!("only pods that tolerate {}{value}:{} get here", text("key"), text("effect")),
            );
        }
    }
    for condition in node.items(&["status", "conditions"]).iter() {
        let kind = condition.get("type").and_then(Value::as_str).unwrap_or_default();
        if kind != "Ready" && condition["status"] == "True" {
            story.tell(depth + 1, &format!("{kind}: {}", because(condition)));
        }
    }
    if !is_ready(node) {
        scene.warnings(node, depth + 1, story);
    }
}
