//! Offline validation of manifests: names, value syntax and conflicting fields, beyond the schema
//! check.
//!
//! Invariant: this runs the same validation as the API server, and skips only the checks that
//! depend on cluster state.

use quorate_objects::{
    admission::{
        AdmissionError,
        pod_security::{self, SecurityLevel, Violations},
    },
    kinds::PODS,
    object::Object,
    patch::without_nulls,
};
use serde_json::Value;

use crate::registry::ResourceRegistry;

/// A validation error in a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestError {
    /// The message, which names the field.
    pub message: String,
    /// A suggested fix, if there is one.
    pub hint: Option<String>,
}

/// Validates an object that has passed the schema check. `namespace`, if given, supplies the pod
/// security level. An unknown kind produces no errors.
#[must_use]
pub fn errors(object: &Object, namespace: Option<&Object>) -> Vec<ManifestError> {
    let registry = ResourceRegistry::builtin();
    let Some(kind) = registry.kinds().by_type_meta(object.api_version(), object.kind()) else { return Vec::new() };
    let strategy = registry.strategy(kind);
    let mut value = Value::Object(object.as_map().clone());
    strategy.normalize(&mut value);
    let Ok(mut object) = Object::from_value(without_nulls(&value)) else { return Vec::new() };
    if let Some(prefix) = object.text(&["metadata", "generateName"]).filter(|_| object.name().is_empty()) {
        let name = format!("{prefix}x"); // Stands in for the generated suffix.
        object.set(&["metadata", "name"], name);
    }
    strategy.set_defaults(&mut object);
    let problems = strategy.create_errors(&object, registry.kinds());
    let spec = object.at(&["spec"]).filter(|_| kind == &PODS);
    let enforced = namespace.map_or(SecurityLevel::Privileged, SecurityLevel::enforced);
    let insecure = spec.and_then(|spec| Violations::check(enforced, spec)).map(AdmissionError::PodSecurity);
    let problems = problems.into_iter().map(|problem| ManifestError { message: problem.text, hint: problem.hint });
    problems.chain(insecure.map(|denied| ManifestError { message: denied.to_string(), hint: None })).collect()
}

/// Returns the warnings for a valid object. `namespace`, if given, supplies the pod security level.
#[must_use]
pub fn warnings(object: &Object, namespace: Option<&Object>) -> Vec<String> {
    let insecure = namespace.and_then(|namespace| pod_security::warning(namespace, object));
    let registry = ResourceRegistry::builtin();
    let kind = registry.kinds().by_type_meta(object.api_version(), object.kind());
    insecure.into_iter().chain(kind.and_then(|kind| registry.strategy(kind).warning(object))).collect()
}
