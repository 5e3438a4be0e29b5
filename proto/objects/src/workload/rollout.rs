//! What rollouts are known by: the annotations of Kubernetes that number and explain them, and ours that ask for more.
//!
//! Each pod template of a deployment has a replica set, which is numbered: its *rollout revision*. A template that returns gets its set
//! back, under a new number. The templates of stateful sets and daemon sets are kept likewise, in controller revisions.
//!
//! Invariant: what only an owner, or only what keeps one of its revisions, has to say is copied to neither from the other. What a user asks
//! of a deployment is copied to its sets, and never back.

use std::borrow::Borrow;

use serde_json::{Map, Value};

use crate::{
    kinds::{CONTROLLERREVISIONS, DEPLOYMENTS, Kind, REPLICASETS},
    object::Object,
    patch::difference,
    schema::{self, Type},
};

/// The rollout revision, of a deployment and of each of its sets; counted from 1.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
/// Why a revision was made, in its user's words.
pub const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";
/// The label by which the pods of one template are told from those of another.
pub const TEMPLATE_HASH: &str = "pod-template-hash";
/// How many replicas the deployment wanted when a set was last sized.
pub const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
/// How many it then allowed in all.
pub const MOST: &str = "deployment.kubernetes.io/max-replicas";

/// `"true"`: a deployment whose rollout fails runs its last good revision again.
pub const AUTO_ROLLBACK: &str = "quorate.dev/auto-rollback";
/// `"true"`: a deployment, a stateful set or a daemon set replaces its pods when a config map or secret that they use has changed.
pub const RESTART_ON_CONFIG_CHANGE: &str = "quorate.dev/restart-on-config-change";
/// What its user asks of a deployment, whatever its template is. All its sets say it, too: `kubectl rollout undo` gives a deployment the
/// annotations of a set, and would take back what that does not say.
pub const WISHES: [&str; 2] = [AUTO_ROLLBACK, RESTART_ON_CONFIG_CHANGE];
/// Of a set: it was once rolled out completely, and under which revision last.
pub const ROLLED_OUT: &str = "quorate.dev/rolled-out";
/// Of what keeps a revision: which versions of config maps and secrets its pods were started with.
pub const CONFIG_VERSIONS: &str = "quorate.dev/config-versions";

/// The condition of a deployment that runs its last good revision, not the one it asks for.
pub const ROLLED_BACK: &str = "RolledBack";

/// Annotations that are about a deployment or about a set, and not about a revision.
const OWN: &[&str] = &[
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision-history",
    REVISION,
    DESIRED,
    MOST,
    AUTO_ROLLBACK,
    RESTART_ON_CONFIG_CHANGE,
    ROLLED_OUT,
    CONFIG_VERSIONS,
];

/// The kind of what keeps the revisions of a deployment, a stateful set or a daemon set.
#[must_use]
pub fn keeper(owner: &Object) -> &'static Kind {
    if owner.kind() == DEPLOYMENTS.kind { &REPLICASETS } else { &CONTROLLERREVISIONS }
}

/// The revisions of an owner among all that its [`keeper`] has, oldest first.
pub fn history<T: Borrow<Object>>(owner: &Object, kept: impl IntoIterator<Item = T>) -> Vec<(i64, T)> {
    let own = kept.into_iter().filter(|kept| kept.borrow().is_controlled_by(owner));
    let mut revisions: Vec<_> = own.filter_map(|kept| Some((revision(kept.borrow())?, kept))).collect();
    revisions.sort_by_key(|(revision, _)| *revision);
    revisions
}

/// The rollout revision of a deployment, or of what keeps one, if it has one.
#[must_use]
pub fn revision(object: &Object) -> Option<i64> {
    if is_controller_revision(object) {
        object.at(&["revision"])?.as_i64()
    } else {
        object.annotation(REVISION)?.parse().ok()
    }
}

/// The pod template of an owner, or of what keeps a revision.
#[must_use]
pub fn template(object: &Object) -> &Value {
    let path: &[&str] =
        if is_controller_revision(object) { &["data", "spec", "template"] } else { &["spec", "template"] };
    object.at(path).unwrap_or(&Value::Null)
}

/// Whether the pods of two templates are alike. The hash by which those of a deployment's sets are told apart does not count.
#[must_use]
pub fn is_same_template(one: &Value, other: &Value) -> bool {
    schema::is_same(one, other, &Type::Object("PodTemplateSpec"), TEMPLATE_HASH)
}

fn is_controller_revision(object: &Object) -> bool {
    object.kind() == CONTROLLERREVISIONS.kind
}

/// Whether an annotation says something about a revision, and so goes with it: from the owner to what keeps it, and back by an undo.
///
/// Which images a replica set's pods agreed on does not: the next set with the same names would take them over. With a controller revision
/// goes the cause alone: as with `kubectl`, an undo leaves the other annotations of its owner as they are.
#[must_use]
pub fn goes_with_revision(annotation: &str, kept: &Object) -> bool {
    if is_controller_revision(kept) {
        return annotation == CHANGE_CAUSE;
    }
    !OWN.contains(&annotation) && !annotation.starts_with(crate::image::AGREED)
}

/// The merge patch (RFC 7386) that gives an owner the pod template of one of its revisions, and the annotations that go with that; `None`
/// if it has that template.
#[must_use]
pub fn back_to(owner: &Object, kept: &Object) -> Option<Value> {
    let back = gone_back(owner, kept);
    let [before, after] = [owner, &back].map(|object| Value::Object(object.as_map().clone()));
    (!is_same_template(template(owner), template(&back))).then(|| difference(&before, &after))
}

fn gone_back(owner: &Object, kept: &Object) -> Object {
    let mut template = template(kept).clone();
    if let Some(Value::Object(labels)) = template.pointer_mut("/metadata/labels") {
        labels.remove(TEMPLATE_HASH);
    }
    let annotations = |object: &Object, goes: bool| -> Map<String, Value> {
        let annotations = object.strings(&["metadata", "annotations"]).into_iter();
        let chosen = annotations.filter(|(name, _)| goes_with_revision(name, kept) == goes);
        chosen.map(|(name, value)| (name.to_owned(), value.into())).collect()
    };
    let mut back = owner.clone();
    back.set(&["spec", "template"], template);
    let mut left = annotations(owner, false);
    left.extend(annotations(kept, true));
    back.set(&["metadata", "annotations"], left);
    back
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deployment_goes_back_whole_and_keeps_what_is_its_own() {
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
        let patch = back_to(&deployment, &set).unwrap();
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
        assert_eq!(patched, gone_back(&deployment, &set));
        assert_eq!(back_to(&patched, &set), None, "it is there already");
    }

    #[test]
    fn a_stateful_set_goes_back_to_a_template_and_its_cause_and_keeps_its_other_annotations() {
        let template = |image: &str| json!({"spec": {"containers": [{"name": "db", "image": image}]}});
        let set = Object::from_value(json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "db", "uid": "u1", "annotations": {"kubernetes.io/change-cause": "two", "backup": "daily"}},
            "spec": {"replicas": 3, "template": template("db:2")},
        }))
        .unwrap();
        let kept = [(2, "db:2"), (10, "db:3"), (1, "db:1")].map(|(revision, image)| {
            Object::from_value(json!({
                "apiVersion": "apps/v1", "kind": "ControllerRevision", "revision": revision,
                "metadata": {"name": format!("db-{revision}"), "ownerReferences": [{"uid": "u1", "controller": true}]},
                "data": {"spec": {"template": template(image)}},
            }))
            .unwrap()
        });
        let revisions = history(&set, &kept);
        assert_eq!(revisions.iter().map(|(revision, _)| *revision).collect::<Vec<_>>(), [1, 2, 10]);
        assert_eq!(
            back_to(&set, revisions[0].1),
            Some(json!({
                "metadata": {"annotations": {"kubernetes.io/change-cause": null}},
                "spec": {"template": {"spec": {"containers": [{"name": "db", "image": "db:1"}]}}},
            }))
        );
        assert_eq!(back_to(&set, revisions[1].1), None, "it is there already");
    }
}
