//! Object validation: value syntax and cross-field rules that the schema cannot express.
//!
//! Source: kubernetes `pkg/apis/core/validation/validation.go` and
//! `pkg/apis/apps/validation/validation.go`, for the supported fields.
//!
//! Invariant: all errors are reported, not only the first, and each names its field.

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

use crate::errors::{FieldError, truncate};

/// The node port range, as in Kubernetes.
pub(crate) const NODE_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// Validates a complete, defaulted object.
pub(crate) fn object(kind: &Kind, object: &Object) -> Vec<FieldError> {
    let mut errors = Vec::new();
    metadata(kind, object, &mut errors);
    match (kind.group, kind.kind) {
        ("", "Pod") => typed(object, &mut errors, pod::object),
        ("", "Service") => typed(object, &mut errors, core::service),
        ("", "ConfigMap") => typed(object, &mut errors, core::config_map),
        ("", "Secret") => typed(object, &mut errors, core::secret),
        ("", "Node") => typed(object, &mut errors, core::node),
        ("", "ResourceQuota") => typed(object, &mut errors, quota::quota),
        ("", "LimitRange") => typed(object, &mut errors, quota::range),
        ("", "PersistentVolumeClaim") => typed(object, &mut errors, storage::claim),
        ("apps", "Deployment") => typed(object, &mut errors, apps::deployment),
        ("apps", "ReplicaSet") => typed(object, &mut errors, apps::replicaset),
        ("apps", "DaemonSet") => typed(object, &mut errors, apps::daemonset),
        ("apps", "StatefulSet") => typed(object, &mut errors, apps::statefulset),
        ("autoscaling", "HorizontalPodAutoscaler") => typed(object, &mut errors, autoscaling::autoscaler),
        ("policy", "PodDisruptionBudget") => typed(object, &mut errors, policy::budget),
        ("batch", "Job") => typed(object, &mut errors, batch::job),
        ("batch", "CronJob") => {
            batch::job_template(object, &mut errors);
            typed(object, &mut errors, batch::cronjob);
        }
        ("scheduling.k8s.io", "PriorityClass") => typed(object, &mut errors, scheduling::priority_class),
        _ => {}
    }
    errors
}

/// Validates the rules that apply only at creation.
pub(crate) fn new_object(kind: &Kind, object: &Object) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if (kind.group, kind.kind) == ("batch", "Job") {
        batch::new_job(object, &mut errors);
    }
    errors
}

/// Validates that an update leaves immutable fields unchanged.
pub(crate) fn update(kind: &Kind, stored: &Object, next: &Object) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let added = next.finalizers().into_iter().find(|name| !stored.finalizers().contains(name));
    if let Some(name) = added.filter(|_| stored.is_terminating()) {
        let message = format!("must not gain `{}` while the object is being deleted", truncate(name));
        errors.push(FieldError::new("metadata.finalizers", message));
    }
    match (kind.group, kind.kind) {
        ("", "Pod") => pod_update::update(stored, next, &mut errors),
        ("", "Service") => core::service_change(stored, next, &mut errors),
        ("", "ConfigMap") => core::immutable(stored, next, &mut errors),
        ("", "Secret") => {
            immutable_field(stored, next, &["type"], &mut errors);
            core::immutable(stored, next, &mut errors);
        }
        ("", "PersistentVolumeClaim") => storage::claim_change(stored, next, &mut errors),
        ("", "PersistentVolume") => storage::volume_change(stored, next, &mut errors),
        ("storage.k8s.io", "StorageClass") => {
            for field in ["provisioner", "reclaimPolicy"] {
                immutable_field(stored, next, &[field], &mut errors);
            }
        }
        ("apps", "Deployment" | "ReplicaSet" | "DaemonSet") => {
            immutable_field(stored, next, &["spec", "selector"], &mut errors);
        }
        ("apps", "StatefulSet") => {
            for field in ["selector", "serviceName", "podManagementPolicy"] {
                immutable_field(stored, next, &["spec", field], &mut errors);
            }
            storage::templates_change(stored, next, &mut errors);
        }
        ("batch", "Job") => {
            for field in ["completions", "completionMode", "selector", "template", "podFailurePolicy"] {
                immutable_field(stored, next, &["spec", field], &mut errors);
            }
        }
        ("scheduling.k8s.io", "PriorityClass") => {
            for field in ["value", "preemptionPolicy"] {
                immutable_field(stored, next, &[field], &mut errors);
            }
        }
        _ => {}
    }
    errors
}

/// Returns a warning if an object behaves more restrictively than in Kubernetes, even though all of
/// its fields are supported.
pub(crate) fn limitation_warning(kind: &Kind, object: &Object) -> Option<String> {
    core::limitation_warning(object).filter(|_| kind == &SERVICES)
}

/// Checks that an immutable field is unchanged.
fn immutable_field(stored: &Object, next: &Object, path: &[&str], errors: &mut Vec<FieldError>) {
    if stored.at(path) != next.at(path) {
        let problem = FieldError::new(&path.join("."), "cannot be changed after creation");
        errors.push(problem.hint("delete the object and create it again"));
    }
}

fn typed<T: DeserializeOwned>(object: &Object, errors: &mut Vec<FieldError>, validate: fn(&T, &mut Vec<FieldError>)) {
    match object.view::<T>() {
        Ok(view) => validate(&view, errors),
        Err(error) => {
            errors.push(FieldError { field: None, text: format!("failed to parse the object: {error}"), hint: None });
        }
    }
}

fn metadata(kind: &Kind, object: &Object, errors: &mut Vec<FieldError>) {
    let name = object.name();
    let checked = match (kind.group, kind.kind) {
        ("", "Namespace") => names::label(name),
        ("", "Service") => names::label_1035(name),
        _ => names::subdomain(name),
    };
    if let Err(message) = checked {
        errors.push(FieldError::new("metadata.name", message));
    }
    if let Some(Err(message)) = object.namespace().map(names::label) {
        errors.push(FieldError::new("metadata.namespace", message));
    }
    labels("metadata.labels", object.labels(), errors);
    for key in object.strings(&["metadata", "annotations"]).into_keys() {
        if !is_label_name(&key.to_ascii_lowercase()) {
            let message = format!("has the key `{}`, which is not a qualified name", truncate(key));
            errors.push(FieldError::new("metadata.annotations", message).hint(names::QUALIFIED_NAME_HINT));
        }
    }
    for name in object.finalizers() {
        let own = [finalizers::FOREGROUND, finalizers::ORPHAN].contains(&name);
        if !own && (!name.contains('/') || !is_label_name(name)) {
            let message = format!("has `{}`, which is not a qualified name", truncate(name));
            errors
                .push(FieldError::new("metadata.finalizers", message).hint("use a name such as `example.com/cleanup`"));
        }
    }
    let owners = object.owners();
    if owners.iter().filter(|owner| owner.controller).count() > 1 {
        errors.push(FieldError::new("metadata.ownerReferences", "has more than one owner with `controller: true`"));
    }
    if owners
        .iter()
        .any(|owner| [&owner.api_version, &owner.kind, &owner.name, &owner.uid].iter().any(|text| text.is_empty()))
    {
        errors.push(FieldError::new(
            "metadata.ownerReferences",
            "must specify `apiVersion`, `kind`, `name` and `uid` for each owner",
        ));
    }
}

fn labels<'a>(path: &str, labels: impl IntoIterator<Item = (&'a str, &'a str)>, errors: &mut Vec<FieldError>) {
    for (key, value) in labels {
        if !is_label_name(key) {
            let message = format!("has the key `{}`, which is not a qualified name", truncate(key));
            errors.push(FieldError::new(path, message).hint(names::QUALIFIED_NAME_HINT));
        }
        if !is_label_value(value) {
            let message = format!("has the invalid label value `{}` for `{}`", truncate(value), truncate(key));
            errors.push(FieldError::new(path, message).hint(names::LABEL_VALUE_HINT));
        }
    }
}
