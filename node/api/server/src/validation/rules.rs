//! Validation rules shared by many fields. Each adds an error that names the field.

use std::ops::RangeInclusive;

use quorate_objects::{
    k8s::{
        api::core::v1::{AppArmorProfile, SeccompProfile},
        apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
    },
    meta::selector::{Selector, SelectorError},
};

use super::{SyntaxError, names};
use crate::errors::{FieldError, FieldReason, truncate};

/// The reasons that Kubernetes gives if a union does not have exactly one member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnionReasons {
    if_none: FieldReason,
    if_several: FieldReason,
}

impl UnionReasons {
    pub(crate) const REQUIRED_OR_FORBIDDEN: Self =
        Self { if_none: FieldReason::Required, if_several: FieldReason::Forbidden };
    pub(crate) const REQUIRED_OR_INVALID: Self =
        Self { if_none: FieldReason::Required, if_several: FieldReason::Invalid };
    pub(crate) const INVALID: Self = Self { if_none: FieldReason::Invalid, if_several: FieldReason::Invalid };
}

/// Validates a port number or name.
pub(super) fn port_number_or_name(path: &str, port: &IntOrString, errors: &mut Vec<FieldError>) {
    match port {
        IntOrString::Int(port) => number(path, *port, 1..=65_535, errors),
        IntOrString::String(name) => syntax(path, Some(name), names::port, errors),
    }
}

/// Checks that a value, if it is set, is one of an enumeration.
pub(super) fn one_of(path: &str, value: Option<&str>, known: &[&str], errors: &mut Vec<FieldError>) {
    one_of_as(FieldReason::NotSupported, path, value, known, errors);
}

/// Like [`one_of`], for a field that Kubernetes reports as missing if it is empty.
pub(super) fn required_one_of(path: &str, value: &str, known: &[&str], errors: &mut Vec<FieldError>) {
    let reason = if value.is_empty() { FieldReason::Required } else { FieldReason::NotSupported };
    one_of_as(reason, path, Some(value), known, errors);
}

/// Like [`one_of`], for the fields that Kubernetes reports with another reason.
pub(super) fn one_of_as(
    reason: FieldReason,
    path: &str,
    value: Option<&str>,
    known: &[&str],
    errors: &mut Vec<FieldError>,
) {
    if let Some(value) = value.filter(|value| !known.contains(value)) {
        let known = known.iter().map(|value| format!("`{value}`")).collect::<Vec<_>>().join(", ");
        errors.push(FieldError::new(reason, path, format!("must be one of {known}, not `{}`", truncate(value))));
    }
}

/// Returns the reason for a string that a rule has rejected: an empty one counts as missing.
pub(super) const fn required_or_invalid(value: &str) -> FieldReason {
    if value.is_empty() { FieldReason::Required } else { FieldReason::Invalid }
}

/// Checks a value, if there is one, with a rule of [`names`].
pub(super) fn syntax(
    path: &str,
    value: Option<&str>,
    validate: impl FnOnce(&str) -> Result<(), SyntaxError>,
    errors: &mut Vec<FieldError>,
) {
    if let Some(Err(error)) = value.map(validate) {
        errors.push(error.at(path));
    }
}

pub(super) fn label_selector(path: &str, selector: Option<&LabelSelector>, errors: &mut Vec<FieldError>) {
    if let Some(Err(error)) = selector.map(Selector::from_label_selector) {
        errors.push(selector_error(path, &error));
    }
}

/// Builds the error for the label or node selector at `path`.
pub(super) fn selector_error(path: &str, error: &SelectorError) -> FieldError {
    let reason = match error {
        SelectorError::Values { operator, .. } if matches!(operator.as_str(), "Exists" | "DoesNotExist") => {
            FieldReason::Forbidden
        }
        SelectorError::Values { .. } => FieldReason::Required,
        _ => FieldReason::Invalid,
    };
    FieldError::new(reason, path, format!("is not a valid selector: {error}"))
}

pub(super) fn not_negative(path: &str, value: Option<i64>, errors: &mut Vec<FieldError>) {
    if let Some(value) = value.filter(|value| *value < 0) {
        errors.push(FieldError::invalid(path, format!("must not be negative, but is {value}")));
    }
}

pub(super) fn number(path: &str, value: i32, range: RangeInclusive<i32>, errors: &mut Vec<FieldError>) {
    if !range.contains(&value) {
        errors.push(FieldError::invalid(
            path,
            format!("must be between {} and {}, not {value}", range.start(), range.end()),
        ));
    }
}

/// Checks that exactly one of the fields is set.
pub(super) fn exactly_one(path: &str, fields: &[(&str, bool)], reasons: UnionReasons, errors: &mut Vec<FieldError>) {
    let reason = match fields.iter().filter(|(_, is_set)| *is_set).count() {
        0 => reasons.if_none,
        1 => return,
        _ => reasons.if_several,
    };
    let names = fields.iter().map(|(name, _)| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    errors.push(FieldError::new(reason, path, format!("must specify exactly one of {names}")));
}

/// Validates a relative path that cannot escape its directory.
pub(super) fn relative_path(path: &str, value: &str, errors: &mut Vec<FieldError>) {
    if value.is_empty() || value.starts_with('/') || value.split('/').any(|part| part == "..") {
        let message = format!("has the path `{}`: it must be relative and not contain `..`", truncate(value));
        errors.push(FieldError::new(required_or_invalid(value), path, message));
    }
}

/// Validates the seccomp and AppArmor profiles of the security context at `path`. A `Localhost`
/// profile must be named.
pub(super) fn profiles(
    path: &str,
    seccomp: Option<&SeccompProfile>,
    apparmor: Option<&AppArmorProfile>,
    errors: &mut Vec<FieldError>,
) {
    let seccomp = seccomp.map(|profile| ("seccompProfile", &profile.type_, &profile.localhost_profile));
    let apparmor = apparmor.map(|profile| ("appArmorProfile", &profile.type_, &profile.localhost_profile));
    for (field, kind, name) in seccomp.into_iter().chain(apparmor) {
        let path = format!("{path}.{field}.localhostProfile");
        match (kind.as_str(), name.as_deref().unwrap_or_default()) {
            ("Localhost", "") => errors.push(FieldError::required(&path, "is required when the type is `Localhost`")),
            ("Localhost", name) if field == "seccompProfile" => relative_path(&path, name, errors),
            ("Localhost", _) | (_, "") => {}
            _ => errors.push(FieldError::invalid(&path, "can only be set when the type is `Localhost`")),
        }
    }
}

/// Validates a downward API field path.
pub(super) fn pod_field(path: &str, field: &str, errors: &mut Vec<FieldError>) {
    const FIELDS: [&str; 9] = [
        "metadata.name",
        "metadata.namespace",
        "metadata.uid",
        "spec.nodeName",
        "spec.serviceAccountName",
        "status.hostIP",
        "status.hostIPs",
        "status.podIP",
        "status.podIPs",
    ];
    let keyed = ["metadata.labels", "metadata.annotations"].iter().any(|map| {
        let key =
            field.strip_prefix(map).and_then(|rest| rest.strip_prefix("['")).and_then(|rest| rest.strip_suffix("']"));
        field == *map || key.is_some_and(|key| !key.is_empty())
    });
    if !keyed && !FIELDS.contains(&field) {
        // Kubernetes distinguishes the other selectable fields of a pod from arbitrary paths.
        let reason = match field {
            "spec.restartPolicy"
            | "spec.schedulerName"
            | "spec.hostNetwork"
            | "status.phase"
            | "status.nominatedNodeName" => FieldReason::NotSupported,
            _ => required_or_invalid(field),
        };
        let problem =
            FieldError::new(reason, path, format!("is `{}`, which is not a supported field path", truncate(field)));
        errors.push(problem.hint(format!(
            "supported fields: {}, metadata.labels['KEY'], metadata.annotations['KEY']",
            FIELDS.join(", ")
        )));
    }
}
