//! Rollout revisions: Kubernetes' revision annotations, Quorate's rollout options, and undo.
//!
//! Each pod template of a Deployment has a ReplicaSet, numbered by its *rollout revision*. A
//! template that is used again reuses its ReplicaSet under a new number. StatefulSets and
//! DaemonSets store their templates in ControllerRevisions in the same way.
//!
//! Invariant: annotations specific to an owner or to a revision object are never copied between
//! them. A Deployment's rollout options are copied to its ReplicaSets, but never back.

use std::borrow::Borrow;

use quorate_objects::{
    kinds::{CONTROLLERREVISIONS, DEPLOYMENTS, Kind, REPLICASETS},
    object::Object,
};
use quorate_schema::{
    patch::difference,
    schema::{self, FieldType},
};
use serde_json::{Map, Value};

/// The rollout revision of a Deployment or ReplicaSet, starting at 1.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
/// The user's description of why a revision was created.
pub const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";
/// The label that distinguishes the pods of different templates.
pub const TEMPLATE_HASH: &str = "pod-template-hash";
/// The Deployment's desired replicas when the ReplicaSet was last scaled.
pub const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
/// The Deployment's maximum total replicas when the ReplicaSet was last scaled.
pub const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";

/// `"true"` [rolls a failed rollout back](workloads.md#automatic-rollback).
/// Manual: annotations/quorate; on: Deployment
pub const AUTO_ROLLBACK: &str = "quorate.dev/auto-rollback";
/// `"true"` [replaces the pods](workloads.md#restart-on-configuration-change) when a ConfigMap or Secret that they use
/// changes.
/// Manual: annotations/quorate; on: Deployment, StatefulSet, DaemonSet
pub const RESTART_ON_CONFIG_CHANGE: &str = "quorate.dev/restart-on-config-change";
/// The rollout options of a Deployment, which are independent of its template. They are copied to
/// all its ReplicaSets, because `kubectl rollout undo` replaces the Deployment's annotations with
/// those of a ReplicaSet and would otherwise remove them.
pub const ROLLOUT_OPTIONS: [&str; 2] = [AUTO_ROLLBACK, RESTART_ON_CONFIG_CHANGE];
/// On a ReplicaSet, the last revision under which it was fully rolled out.
pub const ROLLED_OUT: &str = "quorate.dev/rolled-out";
/// On a ReplicaSet, the exits of the tasks that have finished.
pub const FINISHED_CONTAINERS: &str = "quorate.dev/finished-containers";
/// On a revision object, the ConfigMap and Secret versions that its pods were started with.
pub const CONFIG_VERSIONS: &str = "quorate.dev/config-versions";

/// The condition of a Deployment that runs its last good revision instead of the specified one.
pub const ROLLED_BACK: &str = "RolledBack";

/// Annotations that describe a Deployment or ReplicaSet itself and not a revision.
const NON_REVISION_ANNOTATIONS: &[&str] = &[
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision-history",
    REVISION,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    AUTO_ROLLBACK,
    RESTART_ON_CONFIG_CHANGE,
    ROLLED_OUT,
    FINISHED_CONTAINERS,
    CONFIG_VERSIONS,
];

/// Returns the kind that stores the revisions of a Deployment, StatefulSet or DaemonSet.
#[must_use]
pub fn revision_kind(owner: &Object) -> &'static Kind {
    if owner.kind() == DEPLOYMENTS.kind { &REPLICASETS } else { &CONTROLLERREVISIONS }
}

/// Returns the revisions of `owner` among objects of its [`revision_kind`], oldest first.
pub fn history<T: Borrow<Object>>(owner: &Object, stored: impl IntoIterator<Item = T>) -> Vec<(i64, T)> {
    let own = stored.into_iter().filter(|stored| stored.borrow().is_controlled_by(owner));
    let mut revisions: Vec<_> = own.filter_map(|stored| Some((revision(stored.borrow())?, stored))).collect();
    revisions.sort_by_key(|(revision, _)| *revision);
    revisions
}

/// Returns the rollout revision of a Deployment or a revision object, if it has one.
#[must_use]
pub fn revision(object: &Object) -> Option<i64> {
    if is_controller_revision(object) {
        object.at(&["revision"])?.as_i64()
    } else {
        object.annotation(REVISION)?.parse().ok()
    }
}

/// Returns the pod template of a workload or a revision object.
#[must_use]
pub fn template(object: &Object) -> &Value {
    let template = if is_controller_revision(object) {
        object.at(&["data", "spec", "template"])
    } else {
        object.as_workload().template()
    };
    template.unwrap_or(&Value::Null)
}

/// Returns whether two pod templates are semantically equal, ignoring the `pod-template-hash`
/// label.
#[must_use]
pub fn is_same_template(one: &Value, other: &Value) -> bool {
    schema::semantic_eq(one, other, &FieldType::Object("PodTemplateSpec"), TEMPLATE_HASH)
}

fn is_controller_revision(object: &Object) -> bool {
    object.kind() == CONTROLLERREVISIONS.kind
}

/// Returns whether an annotation belongs to a revision. Such annotations are copied from the owner
/// to the revision object, and back on undo.
///
/// Image pins are excluded, because the next ReplicaSet with the same image names would inherit
/// them. A ControllerRevision carries only the change cause: as with `kubectl`, an undo preserves
/// the owner's other annotations.
#[must_use]
pub fn is_revision_annotation(annotation: &str, stored: &Object) -> bool {
    if is_controller_revision(stored) {
        return annotation == CHANGE_CAUSE;
    }
    !NON_REVISION_ANNOTATIONS.contains(&annotation) && !quorate_objects::image::is_pin_annotation(annotation)
}

/// Returns the JSON merge patch (RFC 7386) that restores a revision's pod template and annotations.
/// Returns `None` if the owner already has that template.
#[must_use]
pub fn undo_patch(owner: &Object, stored: &Object) -> Option<Value> {
    let restored = with_revision(owner, stored);
    let [before, after] = [owner, &restored].map(|object| Value::Object(object.as_map().clone()));
    (!is_same_template(template(owner), template(&restored))).then(|| difference(&before, &after))
}

fn with_revision(owner: &Object, stored: &Object) -> Object {
    let mut template = template(stored).clone();
    if let Some(Value::Object(labels)) = template.pointer_mut("/metadata/labels") {
        labels.remove(TEMPLATE_HASH);
    }
    let annotations = |object: &Object, of_revision: bool| -> Map<String, Value> {
        let annotations = object.strings(&["metadata", "annotations"]).into_iter();
        let chosen = annotations.filter(|(name, _)| is_revision_annotation(name, stored) == of_revision);
        chosen.map(|(name, value)| (name.to_owned(), value.into())).collect()
    };
    let mut restored = owner.clone();
    restored.set_pod_template(template);
    let mut left = annotations(owner, false);
    left.extend(annotations(stored, true));
    restored.set(&["metadata", "annotations"], left);
    restored
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deployment_undo_restores_template_and_keeps_options() {
        let deployment = Object::from_value(json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "annotations": {
                "kubernetes.io/change-cause": "two", "quorate.dev/auto-rollback": "true", "new": "yes",
                "deployment.kubernetes.io/revision": "2",
            }},
            "spec": {"replicas": 3, "template": {
                "metadata": {"labels": {"app": "web", "tier": "front"}},
                "spec": {"containers": [{"name": "web", "image": "web:2"}], "nodeSelector": {"disk": "fast"}},
            }},
        }))
        .unwrap();
        let set = Object::from_value(json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet",
            "metadata": {"name": "web-1", "annotations": {
                "kubernetes.io/change-cause": "one", "deployment.kubernetes.io/revision": "1", "images.quorate.dev/web": "web:1 sha256:1",
                "quorate.dev/restart-on-config-change": "true",
            }},
            "spec": {"replicas": 0, "template": {
                "metadata": {"labels": {"app": "web", "pod-template-hash": "1"}},
                "spec": {"containers": [{"name": "web", "image": "web:1"}]},
            }},
        }))
        .unwrap();
        let patch = undo_patch(&deployment, &set).unwrap();
        assert_eq!(
            patch,
            json!({
                "metadata": {"annotations": {"kubernetes.io/change-cause": "one", "new": null}},
                "spec": {"template": {
                    "metadata": {"labels": {"tier": null}},
                    "spec": {"containers": [{"name": "web", "image": "web:1"}], "nodeSelector": null},
                }},
            })
        );
        let mut patched = deployment.clone();
        patched.merge(&patch);
        assert_eq!(patched, with_revision(&deployment, &set));
        assert_eq!(undo_patch(&patched, &set), None, "the template is already current");
    }

    #[test]
    fn stateful_set_undo_restores_template_and_cause_only() {
        let template = |image: &str| json!({"spec": {"containers": [{"name": "db", "image": image}]}});
        let set = Object::from_value(json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "db", "uid": "u1", "annotations": {"kubernetes.io/change-cause": "two", "backup": "daily"}},
            "spec": {"replicas": 3, "template": template("db:2")},
        }))
        .unwrap();
        let stored = [(2, "db:2"), (10, "db:3"), (1, "db:1")].map(|(revision, image)| {
            Object::from_value(json!({
                "apiVersion": "apps/v1", "kind": "ControllerRevision", "revision": revision,
                "metadata": {"name": format!("db-{revision}"),
                    "ownerReferences": [{"kind": "StatefulSet", "name": "db", "uid": "u1", "controller": true}]},
                "data": {"spec": {"template": template(image)}},
            }))
            .unwrap()
        });
        let revisions = history(&set, &stored);
        assert_eq!(revisions.iter().map(|(revision, _)| *revision).collect::<Vec<_>>(), [1, 2, 10]);
        assert_eq!(
            undo_patch(&set, revisions[0].1),
            Some(json!({
                "metadata": {"annotations": {"kubernetes.io/change-cause": null}},
                "spec": {"template": {"spec": {"containers": [{"name": "db", "image": "db:1"}]}}},
            }))
        );
        assert_eq!(undo_patch(&set, revisions[1].1), None, "the template is already current");
    }
}
