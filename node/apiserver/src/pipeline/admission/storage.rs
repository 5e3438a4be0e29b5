//! Admission of claims and claim templates, as far as it depends on their class.
//!
//! Invariant: only what a write adds is refused, so an admitted object can still be scaled and finalized.

use quorate_objects::{
    json_list::items,
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, STATEFULSETS, STORAGECLASSES},
    meta::resource_list::ResourceList,
    object::Object,
    persistent_volume::{self, CLASS, DEFAULT_CLASS, PROVISIONER, SIZE_NOT_ENFORCED},
    pod::container_options::PodDefinition,
    snapshot::Snapshot,
};
use quorate_proto::error::Reason;
use serde_json::Value;

use crate::errors::{ErrorSubject, FieldError, StatusError};

/// The spec of a claim or of a claim template.
struct ClaimSpec<'a> {
    path: String,
    spec: &'a Value,
}

/// A field of a claim that only a CSI driver can honour.
#[derive(PartialEq, Eq)]
struct DriverField<'a> {
    path: String,
    value: &'a Value,
    /// The reason why the built-in provisioner cannot.
    limitation: &'static str,
}

/// Rejects storage that the cluster cannot provide. `before` is the existing object, if any.
pub(crate) fn check(
    subject: &ErrorSubject,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Result<(), StatusError> {
    if after.is_custom() {
        return Ok(());
    }
    let known = before.map(|before| unsupported_fields(before, snapshot)).unwrap_or_default();
    let mut problems = Vec::new();
    for field in unsupported_fields(after, snapshot).iter().filter(|field| !known.contains(field)) {
        let message = format!("is not supported by the provisioner `{PROVISIONER}`: {}", field.limitation);
        let problem = FieldError::not_supported(&field.path, message);
        problems.push(problem.hint("set `storageClassName` to the class of a CSI driver"));
    }
    if !problems.is_empty() {
        return Err(subject.invalid(&problems));
    }

    match before.and_then(|before| expansion_obstacle(before, after, snapshot)) {
        Some(because) => Err(subject.error(Reason::Forbidden, because).into()),
        None => Ok(()),
    }
}

/// Warns about the new or resized claims of the built-in provisioner.
pub(super) fn warnings(before: Option<&Object>, after: &Object, snapshot: &Snapshot) -> Vec<String> {
    if after.is_custom() {
        return Vec::new();
    }
    let known = before.map(claim_specs).unwrap_or_default();
    let mut warnings = Vec::new();
    for ClaimSpec { path, spec } in claim_specs(after) {
        let is_known = known.iter().any(|old| old.path == path && old.spec["resources"] == spec["resources"]);
        if is_known || !is_local(spec, snapshot) {
            continue;
        }
        warnings.push(format!("`{path}.resources.requests` {SIZE_NOT_ENFORCED}"));
        if persistent_volume::is_shared(after) && !is_set(&spec["volumeName"]) {
            warnings.push(format!(
                "the class `{CLASS}` cannot provision a volume for several nodes: create a PersistentVolume, for \
                 example with `nfs`"
            ));
        }
    }
    warnings
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => true,
    }
}

/// Returns the pod spec of a pod or of a workload, with its path.
fn pod_spec(object: &Object) -> Option<(String, &Value)> {
    let pod = PodDefinition::find(object)?;
    Some((format!("{}spec", pod.metadata_path.trim_end_matches("metadata")), pod.spec))
}

/// Returns the claim that an object is, or its claim templates.
fn claim_specs(object: &Object) -> Vec<ClaimSpec<'_>> {
    let mut claims = Vec::new();
    if object.kind() == PERSISTENTVOLUMECLAIMS.kind {
        claims.extend(object.at(&["spec"]).map(|spec| ClaimSpec { path: "spec".to_owned(), spec }));
    } else if object.kind() == STATEFULSETS.kind {
        for (index, claim) in object.items(&["spec", "volumeClaimTemplates"]).iter().enumerate() {
            claims.push(ClaimSpec { path: format!("spec.volumeClaimTemplates[{index}].spec"), spec: &claim["spec"] });
        }
    }
    let Some((path, pod)) = pod_spec(object) else { return claims };
    for (index, volume) in items(&pod["volumes"]).iter().enumerate() {
        if let Some(spec) = volume.pointer("/ephemeral/volumeClaimTemplate/spec") {
            claims
                .push(ClaimSpec { path: format!("{path}.volumes[{index}].ephemeral.volumeClaimTemplate.spec"), spec });
        }
    }
    claims
}

/// Returns whether the built-in provisioner serves a claim.
pub(super) fn is_local(claim: &Value, snapshot: &Snapshot) -> bool {
    if let Some(name) = claim["volumeName"].as_str().filter(|name| !name.is_empty()) {
        let volume = snapshot.find(&PERSISTENTVOLUMES, None, name);
        return volume.is_some_and(|volume| persistent_volume::is_provisioned(&volume.object));
    }
    let name = claim["storageClassName"].as_str();
    let class = match name {
        Some(name) => snapshot.find(&STORAGECLASSES, None, name),
        None => snapshot
            .list(&STORAGECLASSES)
            .filter(|class| class.object.annotation(DEFAULT_CLASS) == Some("true"))
            .max_by_key(|class| class.created),
    };
    match (class, name) {
        (Some(class), _) => class.object.text(&["provisioner"]) == Some(PROVISIONER),
        // A new cluster may not have created the built-in class yet.
        (None, Some(name)) => name == CLASS,
        (None, None) => snapshot.list(&STORAGECLASSES).next().is_none(),
    }
}

fn driver_fields<'a>(claim: &ClaimSpec<'a>) -> Vec<DriverField<'a>> {
    let spec = claim.spec;
    // Defaulting gives a claim both sources, and one error is enough.
    let source = if is_set(&spec["dataSource"]) { "dataSource" } else { "dataSourceRef" };
    let candidates = [
        (source, &spec[source], "it can copy only another claim"),
        ("volumeMode", &spec["volumeMode"], "its volumes are directories, not block devices"),
        ("volumeAttributesClassName", &spec["volumeAttributesClassName"], "its volumes have no attributes"),
        ("resources.limits", &spec["resources"]["limits"], "its volumes can grow until the disk is full"),
    ];
    let mut fields = Vec::new();
    for (field, value, limitation) in candidates {
        let is_default_mode = field == "volumeMode" && value.as_str() == Some("Filesystem");
        if is_set(value) && !is_default_mode {
            fields.push(DriverField { path: format!("{}.{field}", claim.path), value, limitation });
        }
    }
    fields
}

/// Returns the fields of an object's claims that their provisioner cannot honour.
fn unsupported_fields<'a>(object: &'a Object, snapshot: &Snapshot) -> Vec<DriverField<'a>> {
    let claims = claim_specs(object);
    let fields = claims.iter().filter(|claim| is_local(claim.spec, snapshot)).flat_map(driver_fields);
    // A clone is supported, but stays among the fields that members before release 0.3 would ignore.
    fields.filter(|field| persistent_volume::cloned_claim(field.value).is_none()).collect()
}

/// Returns the paths of the fields of an object's claims that only a CSI driver can honour.
pub(super) fn driver_field_paths(object: &Object) -> Vec<String> {
    claim_specs(object).iter().flat_map(driver_fields).map(|field| field.path).collect()
}

/// Returns the reason why a claim cannot get the larger size that an update requests.
fn expansion_obstacle(before: &Object, after: &Object, snapshot: &Snapshot) -> Option<&'static str> {
    let size =
        |claim: &Object| ResourceList::from_quantities(claim.at(&["spec", "resources", "requests"])).get("storage");
    if after.kind() != PERSISTENTVOLUMECLAIMS.kind || size(after) <= size(before) {
        return None;
    }
    if is_local(after.at(&["spec"])?, snapshot) {
        return None; // Its size is only recorded.
    }
    if before.text(&["status", "phase"]) != Some("Bound") {
        return Some("only a bound claim can be expanded");
    }
    let class = before.text(&["spec", "storageClassName"]).and_then(|name| snapshot.find(&STORAGECLASSES, None, name));
    let allows_expansion = class.and_then(|class| class.object.at(&["allowVolumeExpansion"])?.as_bool());
    (allows_expansion != Some(true))
        .then_some("a claim can be expanded only if its StorageClass has `allowVolumeExpansion: true`")
}
