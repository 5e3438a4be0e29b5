//! The replicaset of a pod template: how it is named, made and found again.
//!
//! Invariant: a set is found by what its template says, never by its name: the hash only tells names apart, so that another way of hashing does
//! not restart what runs. Of several that say the same, the newest runs, and goes on.

use quorate_objects::{
    kinds::REPLICASETS,
    object::Object,
    snapshot::{Snapshot, Stored},
    workload::rollout::{TEMPLATE_HASH, is_same_template},
};
use quorate_proto::clock::rfc3339;
use serde_json::{Value, json};

use super::spec::Wanted;
use crate::{
    decision::Moment,
    workload::{owner_index::controlled_by, pod_template::free_hash},
};

/// Whether a set has this template.
pub(super) fn is_of(set: &Object, template: &Value) -> bool {
    set.at(&["spec", "template"]).is_some_and(|own| is_same_template(own, template))
}

/// A new set for the deployment's template, without replicas yet; `None` if every name it could have is taken.
pub(super) fn new_set(objects: &Snapshot, deployment: &Stored, wanted: &Wanted, moment: &Moment<'_>) -> Option<Object> {
    let owner = &deployment.object;
    let hash = free_hash(objects, &REPLICASETS, owner, &wanted.template)?;
    let mut set = Object::from_value(json!({
        "apiVersion": REPLICASETS.api_version(),
        "kind": REPLICASETS.kind,
        "metadata": {
            "name": format!("{}-{hash}", owner.name()),
            "namespace": owner.namespace(),
            "uid": moment.random.uid(),
            "creationTimestamp": rfc3339(moment.wall),
            "generation": 1,
            "labels": wanted.template.pointer("/metadata/labels"),
            "ownerReferences": [controlled_by(owner)],
        },
        "spec": {
            "replicas": 0,
            "minReadySeconds": wanted.min_ready_seconds,
            "selector": owner.at(&["spec", "selector"]),
            "template": wanted.template,
        },
    }))
    .ok()?;
    for labels in
        [&["metadata", "labels"][..], &["spec", "selector", "matchLabels"], &["spec", "template", "metadata", "labels"]]
    {
        let path: Vec<&str> = labels.iter().copied().chain([TEMPLATE_HASH]).collect();
        set.set(&path, hash.clone());
    }
    Some(set)
}
