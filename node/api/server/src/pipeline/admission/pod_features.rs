//! Warnings about pods and templates that need a feature which their nodes lack.
//!
//! Such an object is admitted, because a node with the feature may join later.

use quorate_objects::{
    accessors::PodSpec,
    kinds::{DAEMONSETS, NODES},
    node_role,
    object::Object,
    pod::{container_options::PodDefinition, features::PodFeatures},
    snapshot::Snapshot,
};

/// Returns the warning for an object whose pods will not run, or not on all of its nodes.
pub(super) fn warning(object: &Object, snapshot: &Snapshot) -> Option<String> {
    if object.is_custom() {
        return None;
    }
    let spec = PodSpec::new(PodDefinition::find(object)?.spec);
    let required = PodFeatures::required_by(spec);
    if required.is_empty() {
        return None;
    }
    let missing_on = |node: &Object| required.first_missing(&PodFeatures::supported_by(node));
    if let Some(node) = spec.node_name().and_then(|name| snapshot.find(&NODES, None, name)) {
        let refusal = missing_on(&node.object)?.refusal(&format!("node {}", node.object.name()));
        return Some(format!("the pod cannot run on its `nodeName`: {refusal}"));
    }

    let nodes = || snapshot.nodes().map(|node| &node.object).filter(|node| !node_role::is_witness(node));
    // The node that comes closest lacks the latest feature, so its refusal is the most specific.
    let (feature, node) = nodes().filter_map(|node| Some((missing_on(node)?, node.name()))).max()?;
    if nodes().all(|node| missing_on(node).is_some()) {
        let (setting, requirement) = (feature.setting(), feature.requirement());
        return Some(format!("no node supports {setting}, so the pod stays Pending until one has {requirement}"));
    }
    let selects_nodes = !spec.node_selector().is_empty() || spec.required_node_affinity().is_some();
    if object.kind() != DAEMONSETS.kind || selects_nodes {
        return None;
    }
    let refusal = feature.refusal(&format!("node {node}"));
    Some(format!(
        "some pods stay Pending and hold up rollouts, unless a `nodeSelector` excludes their nodes: {refusal}"
    ))
}
