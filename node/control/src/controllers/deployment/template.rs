//! Naming, creation and lookup of the ReplicaSet for a pod template.
//!
//! A set is matched by its template, never by its name. The hash only makes names unique, so a
//! change of the hash function restarts no pods. If several sets match, the newest is used.

use quorate_objects::{
    kinds::REPLICASETS,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::workload::rollout::{TEMPLATE_HASH, is_same_template};
use serde_json::{Value, json};

use super::spec::Spec;
use crate::{
    decision::ReconcileContext,
    workload::{ownership::owned_metadata, pod_template::free_hash},
};

/// Returns whether a set has this template.
pub(super) fn has_template(set: &Object, template: &Value) -> bool {
    set.as_workload().template().is_some_and(|own| is_same_template(own, template))
}

/// Builds a set with zero replicas for the Deployment's template. Returns `None` if all candidate
/// names are taken.
pub(super) fn new_set(
    objects: &Snapshot,
    deployment: &Stored,
    spec: &Spec,
    context: &ReconcileContext<'_>,
) -> Option<Object> {
    let owner = &deployment.object;
    let hash = free_hash(objects, &REPLICASETS, owner, &spec.template)?;
    let name = format!("{}-{hash}", owner.name());
    let mut set = Object::from_value(json!({
        "apiVersion": REPLICASETS.api_version(),
        "kind": REPLICASETS.kind,
        "metadata": owned_metadata(owner, &name, context),
        "spec": {
            "replicas": 0,
            "minReadySeconds": spec.min_ready_seconds,
            "selector": owner.as_workload().selector(),
            "template": spec.template,
        },
    }))
    .ok()?;
    set.set(&["metadata", "labels"], spec.template["metadata"]["labels"].clone());
    for labels in
        [&["metadata", "labels"][..], &["spec", "selector", "matchLabels"], &["spec", "template", "metadata", "labels"]]
    {
        let path: Vec<&str> = labels.iter().copied().chain([TEMPLATE_HASH]).collect();
        set.set(&path, hash.clone());
    }
    Some(set)
}
