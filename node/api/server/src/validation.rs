//! Object validation: value syntax and cross-field rules that the schema cannot express.
//!
//! Source: kubernetes `pkg/apis/core/validation/validation.go` and
//! `pkg/apis/apps/validation/validation.go`, for the supported fields.
//!
//! Every rule reports a [`FieldError`] with the reason that Kubernetes gives. A kind is read through
//! its typed view or, if it has none, through `field`. Both use the functions in `rules` and `names`.
//!
//! Invariant: all errors are reported, not only the first, and each names its field.

pub(crate) mod admissionregistration;
mod affinity;
mod apparmor;
pub(crate) mod apps;
pub(crate) mod autoscaling;
mod backup;
pub(crate) mod batch;
mod container;
mod container_options;
pub(crate) mod core;
pub(crate) mod device_selector;
pub(crate) mod devices;
mod disk;
pub(crate) mod field;
mod huge_pages;
pub(crate) mod job_status;
pub(crate) mod names;
pub(crate) mod pod;
mod pod_failure_policy;
mod pod_features;
pub(crate) mod pod_status;
mod pod_storage;
pub(crate) mod pod_update;
pub(crate) mod policy;
pub(crate) mod quota;
pub(crate) mod resource_claim;
mod rules;
pub(crate) mod scheduling;
mod security_context;
pub(crate) mod service_annotations;
pub(crate) mod storage;
mod syntax_error;

use quorate_objects::{
    meta::{
        finalizers,
        selector::{is_label_name, is_label_value},
    },
    object::Object,
};
use serde::de::DeserializeOwned;

pub use self::syntax_error::SyntaxError;
pub(crate) use self::{backup::claim_templates, rules::UnionReasons};
use crate::errors::{FieldError, FieldReason, truncate};

/// The node port range, as in Kubernetes.
pub(crate) const NODE_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// Validates a change of the metadata that all kinds share.
pub(crate) fn metadata_update(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    let added = next.finalizers().into_iter().find(|name| !stored.finalizers().contains(name));
    if let Some(name) = added.filter(|_| stored.is_terminating()) {
        let message = format!("must not gain `{}` while the object is being deleted", truncate(name));
        errors.push(FieldError::forbidden("metadata.finalizers", message));
    }
}

/// Checks that an immutable field is unchanged.
pub(crate) fn immutable_field(stored: &Object, next: &Object, path: &[&str], errors: &mut Vec<FieldError>) {
    immutable_field_as(FieldReason::Invalid, stored, next, path, errors);
}

/// Like [`immutable_field`], for the fields whose change Kubernetes reports with another reason.
pub(crate) fn immutable_field_as(
    reason: FieldReason,
    stored: &Object,
    next: &Object,
    path: &[&str],
    errors: &mut Vec<FieldError>,
) {
    if stored.at(path) != next.at(path) {
        let problem = FieldError::immutable(reason, &path.join("."), "cannot be changed after creation");
        errors.push(problem.hint("delete the object and create it again"));
    }
}

/// Parses an object into its typed form and validates that.
pub(crate) fn typed<T: DeserializeOwned>(
    object: &Object,
    errors: &mut Vec<FieldError>,
    validate: impl FnOnce(&T, &mut Vec<FieldError>),
) {
    match object.view::<T>() {
        Ok(view) => validate(&view, errors),
        Err(error) => errors.push(FieldError::invalid_object(format!("failed to parse the object: {error}"))),
    }
}

/// Validates the metadata that all kinds share, except for the name.
pub(crate) fn metadata(object: &Object, errors: &mut Vec<FieldError>) {
    rules::syntax("metadata.namespace", object.namespace(), names::label, errors);
    labels("metadata.labels", object.labels(), errors);
    container_options::validate(object, errors);
    apparmor::validate(object, errors);
    backup::validate(object, errors);
    for key in object.strings(&["metadata", "annotations"]).into_keys() {
        if !is_label_name(&key.to_ascii_lowercase()) {
            let message = format!("has the key `{}`, which is not a qualified name", truncate(key));
            errors.push(FieldError::invalid("metadata.annotations", message).hint(names::QUALIFIED_NAME_HINT));
        }
    }
    for name in object.finalizers() {
        let own = [finalizers::FOREGROUND, finalizers::ORPHAN].contains(&name);
        // Kubernetes requires the prefix only for built-in kinds, and many operators omit it.
        let needs_prefix = || !object.is_definition() && !object.is_custom();
        if !own && (!name.contains('/') && needs_prefix() || !is_label_name(name)) {
            let message = format!("has `{}`, which is not a qualified name", truncate(name));
            errors.push(
                FieldError::invalid("metadata.finalizers", message).hint("use a name such as `example.com/cleanup`"),
            );
        }
    }
    if [finalizers::FOREGROUND, finalizers::ORPHAN].iter().all(|name| object.finalizers().contains(name)) {
        errors.push(FieldError::invalid("metadata.finalizers", "must not have both `orphan` and `foregroundDeletion`"));
    }
    owner_references(object, errors);
}

fn owner_references(object: &Object, errors: &mut Vec<FieldError>) {
    const PATH: &str = "metadata.ownerReferences";
    let owners = object.owners();
    if owners.iter().filter(|owner| owner.controller).count() > 1 {
        errors.push(FieldError::invalid(PATH, "has more than one owner with `controller: true`"));
    }
    // Kubernetes reports these paths without an index, so each problem is reported once.
    let has_version = |api_version: &str| {
        let version = api_version.split_once('/').map_or(api_version, |(_, version)| version);
        !version.is_empty() && !version.contains('/')
    };
    if owners.iter().any(|owner| !has_version(&owner.api_version)) {
        errors.push(FieldError::invalid(&format!("{PATH}.apiVersion"), "must be a version such as `v1` or `apps/v1`"));
    }
    for (field, is_missing) in [
        ("kind", owners.iter().any(|owner| owner.kind.is_empty())),
        ("name", owners.iter().any(|owner| owner.name.is_empty())),
        ("uid", owners.iter().any(|owner| owner.uid.is_empty())),
    ] {
        if is_missing {
            errors.push(FieldError::invalid(&format!("{PATH}.{field}"), "must not be empty"));
        }
    }
    if owners.iter().any(|owner| owner.api_version == "v1" && owner.kind == "Event") {
        errors.push(FieldError::invalid(PATH, "must not have an Event as an owner"));
    }
}

fn labels<'a>(path: &str, labels: impl IntoIterator<Item = (&'a str, &'a str)>, errors: &mut Vec<FieldError>) {
    for (key, value) in labels {
        if !is_label_name(key) {
            let message = format!("has the key `{}`, which is not a qualified name", truncate(key));
            errors.push(FieldError::invalid(path, message).hint(names::QUALIFIED_NAME_HINT));
        }
        if !is_label_value(value) {
            let message = format!("has the invalid label value `{}` for `{}`", truncate(value), truncate(key));
            errors.push(FieldError::invalid(path, message).hint(names::LABEL_VALUE_HINT));
        }
    }
}
