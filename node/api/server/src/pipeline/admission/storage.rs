//! Admission of claims and claim templates, as far as it depends on their class.
//!
//! Invariant: only what a write adds is refused, so an admitted object can still be scaled and finalized.

use quorate_objects::{
    json_list::items,
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, STATEFULSETS, STORAGECLASSES},
    meta::resource_list::ResourceList,
    object::Object,
    pod::container_options::PodDefinition,
    snapshot::Snapshot,
};
use quorate_proto::error::Reason;
use quorate_storage::{
    in_place::HOST_PATH,
    persistent_volume::{self, CLASS, PROVISIONER},
    replicated_volume::{self, Slot, record::MAX_SIZE_BYTES},
};
use serde_json::Value;

use crate::errors::{ErrorSubject, FieldError, StatusError};

/// A provisioner that is part of Quorate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Builtin {
    Local,
    Replicated,
}

impl Builtin {
    const fn name(self) -> &'static str {
        match self {
            Self::Local => PROVISIONER,
            Self::Replicated => replicated_volume::PROVISIONER,
        }
    }
}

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
    /// The reason why a built-in provisioner cannot.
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
    for (provisioner, field) in unsupported_fields(after, snapshot).iter().filter(|found| !known.contains(found)) {
        let message = format!("is not supported by the provisioner `{}`: {}", provisioner.name(), field.limitation);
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

/// Warns about the new or resized claims that the local provisioner cannot serve.
pub(super) fn warnings(before: Option<&Object>, after: &Object, snapshot: &Snapshot) -> Vec<String> {
    // A volume in place is not provisioned.
    if after.is_custom() || after.annotation(HOST_PATH).is_some() {
        return Vec::new();
    }
    let known = before.map(claim_specs).unwrap_or_default();
    let mut warnings = Vec::new();
    for ClaimSpec { path, spec } in claim_specs(after) {
        let is_known = known.iter().any(|old| old.path == path && old.spec["resources"] == spec["resources"]);
        if is_known || provisioner(spec, snapshot) != Some(Builtin::Local) {
            continue;
        }
        if after.as_storage().is_shared() && !is_set(&spec["volumeName"]) {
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
        for (index, claim) in object.as_workload().volume_claim_templates().iter().enumerate() {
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

/// Returns the built-in provisioner that serves a claim, if one does.
pub(super) fn provisioner(claim: &Value, snapshot: &Snapshot) -> Option<Builtin> {
    if let Some(name) = claim["volumeName"].as_str().filter(|name| !name.is_empty()) {
        let volume = &snapshot.find(&PERSISTENTVOLUMES, None, name)?.object;
        let builtin = if Slot::of(volume).is_some() { Builtin::Replicated } else { Builtin::Local };
        return persistent_volume::is_provisioned(volume).then_some(builtin);
    }
    let name = claim["storageClassName"].as_str();
    let class = match name {
        Some(name) => snapshot.find(&STORAGECLASSES, None, name).map(|class| &class.object),
        None => persistent_volume::default_class(snapshot).map(|class| &class.object),
    };
    match (class, name) {
        (Some(class), _) => {
            let named = class.text(&["provisioner"])?;
            [Builtin::Local, Builtin::Replicated].into_iter().find(|builtin| builtin.name() == named)
        }
        // A new cluster may not have created the built-in classes yet.
        (None, Some(CLASS)) => Some(Builtin::Local),
        (None, Some(replicated_volume::CLASS)) => Some(Builtin::Replicated),
        (None, Some(_)) => None,
        (None, None) => snapshot.list(&STORAGECLASSES).next().is_none().then_some(Builtin::Local),
    }
}

/// Returns the fields that a local claim may have and a replicated one may not. A static volume can serve
/// such a local claim, and its size is only recorded.
fn unreplicable_fields<'a>(claim: &ClaimSpec<'a>) -> Vec<DriverField<'a>> {
    let spec = claim.spec;
    let requests = &spec["resources"]["requests"];
    let size = ResourceList::from_quantities(Some(requests)).get("storage");
    let is_too_large = size.is_some_and(|bytes| u64::try_from(bytes).is_ok_and(|bytes| bytes > MAX_SIZE_BYTES));
    let is_shared = items(&spec["accessModes"]).iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany");
    let mut fields = Vec::new();
    let mut refuse = |field: &str, value: &'a Value, limitation: &'static str| {
        fields.push(DriverField { path: format!("{}.{field}", claim.path), value, limitation });
    };
    if is_too_large {
        refuse("resources.requests", requests, "the size exceeds its limit of 15 TiB");
    }
    if is_shared {
        refuse("accessModes", &spec["accessModes"], "only one node at a time mounts its volumes");
    }
    if is_set(&spec["selector"]) {
        refuse("selector", &spec["selector"], "its volumes have no labels to select");
    }
    fields
}

fn driver_fields<'a>(claim: &ClaimSpec<'a>) -> Vec<DriverField<'a>> {
    let spec = claim.spec;
    // Defaulting gives a claim both sources, and one error is enough.
    let source = if is_set(&spec["dataSource"]) { "dataSource" } else { "dataSourceRef" };
    let candidates = [
        (source, &spec[source], "it can copy only another claim"),
        ("volumeMode", &spec["volumeMode"], "its volumes are directories, not block devices"),
        ("volumeAttributesClassName", &spec["volumeAttributesClassName"], "its volumes have no attributes"),
        ("resources.limits", &spec["resources"]["limits"], "it applies no such limit to its volumes"),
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
fn unsupported_fields<'a>(object: &'a Object, snapshot: &Snapshot) -> Vec<(Builtin, DriverField<'a>)> {
    let mut unsupported = Vec::new();
    for claim in claim_specs(object) {
        let Some(builtin) = provisioner(claim.spec, snapshot) else { continue };
        let mut fields = driver_fields(&claim);
        // A clone needs no driver.
        fields.retain(|field| persistent_volume::cloned_claim(field.value).is_none());
        if builtin == Builtin::Replicated {
            fields.extend(unreplicable_fields(&claim));
        }
        unsupported.extend(fields.into_iter().map(|field| (builtin, field)));
    }
    unsupported
}

/// Returns the reason why a claim cannot get the larger size that an update requests.
fn expansion_obstacle(before: &Object, after: &Object, snapshot: &Snapshot) -> Option<&'static str> {
    let size = |claim: &Object| ResourceList::from_quantities(claim.as_claim().requests()).get("storage");
    if after.kind() != PERSISTENTVOLUMECLAIMS.kind || size(after) <= size(before) {
        return None;
    }
    if provisioner(after.at(&["spec"])?, snapshot) == Some(Builtin::Local) {
        return None; // Its size is only recorded.
    }
    if before.as_storage().phase() != Some("Bound") {
        return Some("only a bound claim can be expanded");
    }
    let class = before.as_storage().class_name().and_then(|name| snapshot.find(&STORAGECLASSES, None, name));
    let allows_expansion = class.and_then(|class| class.object.at(&["allowVolumeExpansion"])?.as_bool());
    (allows_expansion != Some(true)).then_some(
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support \
         resize, with `allowVolumeExpansion: true`",
    )
}
