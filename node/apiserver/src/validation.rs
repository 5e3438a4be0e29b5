//! Whether an object makes sense: what the schema cannot say, because it takes more than one field, or a grammar.
//!
//! Source: kubernetes `pkg/apis/core/validation/validation.go` and `pkg/apis/apps/validation/validation.go`, as far as fields are honoured.
//!
//! Invariant: all problems are named, not only the first; each names its field.

mod affinity;
mod apps;
mod autoscaling;
mod batch;
mod container;
mod core;
mod names;
pub mod offline;
mod pod;
mod pod_failure_policy;
mod pod_update;
mod policy;
mod quota;
mod rules;
mod scheduling;
mod storage;

use quorate_objects::{
    kinds::{Kind, SERVICES},
    meta::{
        finalizers,
        selector::{is_label_name, is_label_value},
    },
    object::Object,
};
use serde::de::DeserializeOwned;

use crate::errors::{Problem, cut};

/// Validates a whole object, with its defaults.
pub(crate) fn object(kind: &Kind, object: &Object) -> Vec<Problem> {
    let mut problems = Vec::new();
    metadata(kind, object, &mut problems);
    match (kind.group, kind.kind) {
        ("", "Pod") => typed(object, &mut problems, pod::object),
        ("", "Service") => typed(object, &mut problems, core::service),
        ("", "ConfigMap") => typed(object, &mut problems, core::config_map),
        ("", "Secret") => typed(object, &mut problems, core::secret),
        ("", "Node") => typed(object, &mut problems, core::node),
        ("", "ResourceQuota") => typed(object, &mut problems, quota::quota),
        ("", "LimitRange") => typed(object, &mut problems, quota::range),
        ("", "PersistentVolumeClaim") => typed(object, &mut problems, storage::claim),
        ("apps", "Deployment") => typed(object, &mut problems, apps::deployment),
        ("apps", "ReplicaSet") => typed(object, &mut problems, apps::replicaset),
        ("apps", "DaemonSet") => typed(object, &mut problems, apps::daemonset),
        ("apps", "StatefulSet") => typed(object, &mut problems, apps::statefulset),
        ("autoscaling", "HorizontalPodAutoscaler") => typed(object, &mut problems, autoscaling::autoscaler),
        ("policy", "PodDisruptionBudget") => typed(object, &mut problems, policy::budget),
        ("batch", "Job") => typed(object, &mut problems, batch::job),
        ("batch", "CronJob") => {
            batch::template_of_jobs(object, &mut problems);
            typed(object, &mut problems, batch::cronjob);
        }
        ("scheduling.k8s.io", "PriorityClass") => typed(object, &mut problems, scheduling::priority_class),
        _ => {}
    }
    problems
}

/// Validates what only matters while an object is made.
pub(crate) fn new_object(kind: &Kind, object: &Object) -> Vec<Problem> {
    let mut problems = Vec::new();
    if (kind.group, kind.kind) == ("batch", "Job") {
        batch::new_job(object, &mut problems);
    }
    problems
}

/// Validates what a change does to fields that must not change.
pub(crate) fn change(kind: &Kind, stored: &Object, next: &Object) -> Vec<Problem> {
    let mut problems = Vec::new();
    let added = next.finalizers().into_iter().find(|name| !stored.finalizers().contains(name));
    if let Some(name) = added.filter(|_| stored.is_terminating()) {
        let sentence = format!("must not get `{}`: the object is being deleted", cut(name));
        problems.push(Problem::new("metadata.finalizers", sentence));
    }
    match (kind.group, kind.kind) {
        ("", "Pod") => pod_update::change(stored, next, &mut problems),
        ("", "Service") => core::service_change(stored, next, &mut problems),
        ("", "ConfigMap") => core::immutable(stored, next, &mut problems),
        ("", "Secret") => {
            fixed(stored, next, &["type"], &mut problems);
            core::immutable(stored, next, &mut problems);
        }
        ("", "PersistentVolumeClaim") => storage::claim_change(stored, next, &mut problems),
        ("", "PersistentVolume") => storage::volume_change(stored, next, &mut problems),
        ("storage.k8s.io", "StorageClass") => {
            for field in ["provisioner", "reclaimPolicy"] {
                fixed(stored, next, &[field], &mut problems);
            }
        }
        ("apps", "Deployment" | "ReplicaSet" | "DaemonSet") => {
            fixed(stored, next, &["spec", "selector"], &mut problems);
        }
        ("apps", "StatefulSet") => {
            for field in ["selector", "serviceName", "podManagementPolicy"] {
                fixed(stored, next, &["spec", field], &mut problems);
            }
            storage::templates_change(stored, next, &mut problems);
        }
        ("batch", "Job") => {
            for field in ["completions", "completionMode", "selector", "template", "podFailurePolicy"] {
                fixed(stored, next, &["spec", field], &mut problems);
            }
        }
        ("scheduling.k8s.io", "PriorityClass") => {
            for field in ["value", "preemptionPolicy"] {
                fixed(stored, next, &[field], &mut problems);
            }
        }
        _ => {}
    }
    problems
}

/// What an object does less than in Kubernetes although each of its fields is honoured.
pub(crate) fn shortcoming(kind: &Kind, object: &Object) -> Option<String> {
    core::shortcoming(object).filter(|_| kind == &SERVICES)
}

/// A field that stays as it was when the object was made.
fn fixed(stored: &Object, next: &Object, path: &[&str], problems: &mut Vec<Problem>) {
    if stored.at(path) != next.at(path) {
        let problem = Problem::new(&path.join("."), "cannot be changed after creation");
        problems.push(problem.hint("delete the object and create it anew"));
    }
}

fn typed<T: DeserializeOwned>(object: &Object, problems: &mut Vec<Problem>, validate: fn(&T, &mut Vec<Problem>)) {
    match object.view::<T>() {
        Ok(view) => validate(&view, problems),
        Err(error) => problems.push(Problem { text: format!("the object cannot be read: {error}"), hint: None }),
    }
}

fn metadata(kind: &Kind, object: &Object, problems: &mut Vec<Problem>) {
    let name = object.name();
    let checked = match (kind.group, kind.kind) {
        ("", "Namespace") => names::label(name),
        ("", "Service") => names::label_1035(name),
        _ => names::subdomain(name),
    };
    if let Err(sentence) = checked {
        problems.push(Problem::new("metadata.name", sentence));
    }
    if let Some(Err(sentence)) = object.namespace().map(names::label) {
        problems.push(Problem::new("metadata.namespace", sentence));
    }
    labels("metadata.labels", object.labels(), problems);
    for key in object.strings(&["metadata", "annotations"]).into_keys() {
        if !is_label_name(&key.to_ascii_lowercase()) {
            let sentence = format!("has the key `{}`, which is no qualified name", cut(key));
            problems.push(Problem::new("metadata.annotations", sentence).hint(names::QUALIFIED));
        }
    }
    for name in object.finalizers() {
        let own = [finalizers::FOREGROUND, finalizers::ORPHAN].contains(&name);
        if !own && (!name.contains('/') || !is_label_name(name)) {
            let sentence = format!("has `{}`, which is no qualified name", cut(name));
            problems.push(Problem::new("metadata.finalizers", sentence).hint("write `example.com/cleanup`"));
        }
    }
    let owners = object.owners();
    if owners.iter().filter(|owner| owner.controller).count() > 1 {
        problems.push(Problem::new("metadata.ownerReferences", "has more than one owner with `controller: true`"));
    }
    if owners
        .iter()
        .any(|owner| [&owner.api_version, &owner.kind, &owner.name, &owner.uid].iter().any(|text| text.is_empty()))
    {
        problems.push(Problem::new(
            "metadata.ownerReferences",
            "needs `apiVersion`, `kind`, `name` and `uid` of each owner",
        ));
    }
}

fn labels<'a>(path: &str, labels: impl IntoIterator<Item = (&'a str, &'a str)>, problems: &mut Vec<Problem>) {
    for (key, value) in labels {
        if !is_label_name(key) {
            let sentence = format!("has the key `{}`, which is no qualified name", cut(key));
            problems.push(Problem::new(path, sentence).hint(names::QUALIFIED));
        }
        if !is_label_value(value) {
            let sentence = format!("has the value `{}` for `{}`, which is no label value", cut(value), cut(key));
            problems.push(Problem::new(path, sentence).hint(names::VALUE));
        }
    }
}
