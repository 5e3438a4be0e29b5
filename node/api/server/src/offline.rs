//! Offline validation of manifests beyond the schema check: writable kinds, names, value syntax,
//! conflicting fields and size limits.
//!
//! Invariant: this runs the same validation as the API server, and skips only the checks that
//! depend on cluster state.

use quorate_objects::{
    kinds::{CUSTOMRESOURCEDEFINITIONS, INGRESSES, Kind, NODES, PERSISTENTVOLUMES, PODS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::{
    admission::AdmissionError,
    pod_security::{self, PodSecurityDefaults, Violations},
};
use quorate_proto::{
    error::ApiError,
    kv::txn::{Revision, Txn},
};
use quorate_routing::{
    ingress::{self, Options},
    isolation::manifest_violations,
};
use quorate_storage::persistent_volume;
use serde_json::json;

pub use crate::registry::ResourceRegistry;
use crate::{
    authorization, defaults,
    errors::{ErrorSubject, FieldError, StatusError, Verb},
    pipeline::{self, decode, metadata},
};

/// A validation error in a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestError {
    /// The message, which names the field.
    pub message: String,
    /// A suggested fix, if there is one.
    pub hint: Option<String>,
}

impl From<ApiError> for ManifestError {
    fn from(error: ApiError) -> Self {
        Self { message: error.because, hint: error.hint }
    }
}

/// Returns the built-in kinds, and those of the CustomResourceDefinitions among `manifests`.
#[must_use]
pub fn registry<'a>(manifests: impl IntoIterator<Item = &'a Object>) -> ResourceRegistry {
    let mut snapshot = Snapshot::default();
    for mut object in manifests.into_iter().filter(|object| object.is_definition()).cloned() {
        ResourceRegistry::builtin().strategy(&CUSTOMRESOURCEDEFINITIONS).set_defaults(&mut object);
        let conditions = json!([{"type": "Established", "status": "True"}]);
        object.set(&["status"], json!({"acceptedNames": object.at(&["spec", "names"]), "conditions": conditions}));
        if let Ok(key) = CUSTOMRESOURCEDEFINITIONS.key(None, object.name()) {
            snapshot.replace(&key.clone(), Some(Stored::from_object(key, object, Revision(0), Revision(0))));
        }
    }
    ResourceRegistry::builtin().updated(&snapshot)
}

/// Validates an object that has passed the schema check. `namespace`, if given, supplies the pod
/// security level. An unknown kind produces no errors.
#[must_use]
pub fn errors(object: &Object, namespace: Option<&Object>, registry: &ResourceRegistry) -> Vec<ManifestError> {
    let Some(kind) = registry.kinds().by_type_meta(object.api_version(), object.kind()) else { return Vec::new() };
    let strategy = registry.strategy(kind);
    // The manifest reader does not have the schema of a custom resource.
    let unknown = object.is_custom().then(|| strategy.check_schema(object).err()).flatten().unwrap_or_default();
    let object = match prepare(kind, object, registry) {
        Ok(object) => object,
        Err(failure) => return vec![failure.error.into()],
    };
    // An exported volume is merged into the stored one, so the rules for a new volume do not apply.
    let is_exported_volume = kind == &PERSISTENTVOLUMES && updates_existing(kind, &object);
    let invalid = if is_exported_volume { Vec::new() } else { strategy.create_errors(&object) };
    let mut problems: Vec<_> = unknown.into_iter().chain(invalid).collect();
    if is_builtin_ingress(kind, &object) {
        for violation in manifest_violations(&object) {
            problems.push(FieldError::invalid(&violation.field, violation.message).hint(violation.hint));
        }
    }
    let levels = namespace.filter(|_| kind == &PODS).map(|namespace| PodSecurityDefaults::default().levels(namespace));
    let insecure =
        levels.and_then(|levels| Violations::of_object(levels.enforce, &object)).map(AdmissionError::PodSecurity);
    let problems = problems.into_iter().map(|problem| ManifestError { message: problem.text, hint: problem.hint });
    let insecure = insecure.map(|denied| ManifestError { message: denied.to_string(), hint: None });
    let subject = ErrorSubject::new(Verb::Apply, kind, object.name());
    let too_large = pipeline::check_limits(&subject, Txn::new(), None, &object).err().map(ManifestError::from);
    problems.chain(insecure).chain(too_large).collect()
}

/// Returns the object that an apply of the manifest would create.
fn prepare(kind: &Kind, manifest: &Object, registry: &ResourceRegistry) -> Result<Object, StatusError> {
    let (strategy, subject) = (registry.strategy(kind), ErrorSubject::new(Verb::Apply, kind, manifest.name()));
    let verb = if updates_existing(kind, manifest) { Verb::Apply } else { Verb::Create };
    authorization::authorize_verb(verb, kind, &subject)?;
    let mut object = manifest.clone();
    if let Some(prefix) = generated_name_prefix(manifest) {
        object.set(&["metadata", "name"], format!("{prefix}x")); // Stands in for the generated suffix.
    }
    decode::resolve_namespace(kind, &subject, &mut object)?;
    decode::resource_version(&subject, &object)?;
    metadata::strip(&mut object);
    if kind.is_builtin() || strategy.has_status_subresource(kind) {
        object.unset(&["status"]);
    }
    let mut value = object.into_value();
    strategy.normalize(&mut value);
    let mut object = pipeline::parse_object(&subject, value)?;
    if generated_name_prefix(manifest).is_none() {
        pipeline::record_last_applied(&mut object);
    }
    let mut object = pipeline::drop_nulls(kind, &subject, object)?;
    strategy.set_defaults(&mut object);
    defaults::canonicalize_quantities(kind, &mut object, None);
    Ok(object)
}

/// Returns whether the manifest is an update of an object that only the cluster can create: a node,
/// or an exported volume that the cluster provisioned.
fn updates_existing(kind: &Kind, manifest: &Object) -> bool {
    kind == &NODES || kind == &PERSISTENTVOLUMES && persistent_volume::is_provisioned(manifest)
}

/// Returns whether the built-in controller would serve an Ingress in a cluster with only its class.
fn is_builtin_ingress(kind: &Kind, manifest: &Object) -> bool {
    kind == &INGRESSES && ingress::class_name(manifest).is_none_or(|class| class == ingress::CLASS)
}

fn generated_name_prefix(manifest: &Object) -> Option<&str> {
    manifest.text(&["metadata", "generateName"]).filter(|_| manifest.name().is_empty())
}

/// Returns the warnings for a valid object. `namespace`, if given, supplies the pod security level.
#[must_use]
pub fn warnings(object: &Object, namespace: Option<&Object>, registry: &ResourceRegistry) -> Vec<String> {
    let levels = namespace.map(|namespace| PodSecurityDefaults::default().levels(namespace));
    let insecure = levels.and_then(|levels| pod_security::warning(levels.warn, object));
    let kind = registry.kinds().by_type_meta(object.api_version(), object.kind());
    let update_only = kind
        .filter(|kind| updates_existing(kind, object))
        .map(|kind| format!("a {} cannot be created from a manifest, so it must already exist", kind.singular));
    let create_only = generated_name_prefix(object)
        .map(|_| "`metadata.generateName` works with `quorate create`, but not with `quorate apply`".to_owned());
    let limitation = kind.and_then(|kind| registry.strategy(kind).warning(object));
    let unchecked = (object.is_custom() && kind.is_none())
        .then(|| "the fields were not checked, because the manifests have no CustomResourceDefinition for this kind and version".to_owned());
    let mut warnings: Vec<String> =
        [unchecked, insecure, quorate_policy::small_memory::warning(object), limitation, update_only, create_only]
            .into_iter()
            .flatten()
            .collect();
    if kind.is_some_and(|kind| is_builtin_ingress(kind, object)) {
        warnings.extend(Options::warnings(object));
    }
    warnings
}
