//! Validation of the backup annotations of claims, namespaces, pods and their templates.

use quorate_objects::{
    json_list::items,
    kinds::{NAMESPACES, PERSISTENTVOLUMECLAIMS, STATEFULSETS},
    object::Object,
    pod::container_options::PodDefinition,
};
use quorate_storage::volume_backup::{self, AnnotationError, ScheduleSettings};
use serde_json::Value;

use crate::errors::FieldError;

/// The template of a claim in a StatefulSet or in a pod's ephemeral volume.
pub(crate) struct ClaimTemplate<'a> {
    /// The path of its `metadata` in the object.
    pub(crate) metadata_path: String,
    /// Its annotations, or null.
    pub(crate) annotations: &'a Value,
    /// Its spec, or null.
    pub(crate) spec: &'a Value,
}

impl<'a> ClaimTemplate<'a> {
    fn new(metadata_path: String, template: &'a Value) -> Self {
        Self { metadata_path, annotations: &template["metadata"]["annotations"], spec: &template["spec"] }
    }
}

/// Returns the claim templates of a built-in object.
pub(crate) fn claim_templates(object: &Object) -> Vec<ClaimTemplate<'_>> {
    let mut templates = Vec::new();
    if object.kind() == STATEFULSETS.kind {
        for (index, template) in object.as_workload().volume_claim_templates().iter().enumerate() {
            templates.push(ClaimTemplate::new(format!("spec.volumeClaimTemplates[{index}].metadata"), template));
        }
    }
    let Some(pod) = PodDefinition::find(object) else { return templates };
    let prefix = pod.metadata_path.trim_end_matches("metadata");
    for (index, volume) in items(&pod.spec["volumes"]).iter().enumerate() {
        if let Some(template) = volume.pointer("/ephemeral/volumeClaimTemplate") {
            let path = format!("{prefix}spec.volumes[{index}].ephemeral.volumeClaimTemplate.metadata");
            templates.push(ClaimTemplate::new(path, template));
        }
    }
    templates
}

/// Validates the backup annotations wherever they have an effect. Admission warns about the others.
pub(super) fn validate(object: &Object, errors: &mut Vec<FieldError>) {
    if object.is_custom() {
        return;
    }
    if object.kind() == PERSISTENTVOLUMECLAIMS.kind || object.kind() == NAMESPACES.kind {
        report("metadata", ScheduleSettings::read(object).errors, errors);
    }
    if object.kind() == PERSISTENTVOLUMECLAIMS.kind {
        report("metadata", volume_backup::check_copies(|key| object.annotation(key)), errors);
    }
    for ClaimTemplate { metadata_path, annotations, .. } in claim_templates(object) {
        let settings = ScheduleSettings::parse(|key| annotations[key].as_str());
        report(&metadata_path, settings.errors, errors);
        report(&metadata_path, volume_backup::check_copies(|key| annotations[key].as_str()), errors);
    }
    if let Some(pod) = PodDefinition::find(object) {
        report(pod.metadata_path, volume_backup::check_pod(pod), errors);
    }
}

fn report(metadata_path: &str, found: Vec<AnnotationError>, errors: &mut Vec<FieldError>) {
    for AnnotationError { key, requirement } in found {
        errors.push(FieldError::invalid(&format!("{metadata_path}.annotations[{key}]"), requirement));
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::volume_backup::{COMMAND, EVERY, FREEZE_LIMIT, KEEP, KEEP_WEEKLY};
    use serde_json::json;

    use super::*;

    fn annotated(key: &str, value: &str) -> Value {
        json!({"metadata": {"annotations": {key: value}}, "spec": {}})
    }

    #[test]
    fn annotations_are_validated_in_objects_and_templates() {
        let ephemeral = json!({"spec": {"volumes": [{"ephemeral": {"volumeClaimTemplate": annotated(KEEP, "x")}}]}});
        let stateful = json!({"spec": {"volumeClaimTemplates": [annotated(EVERY, "daily")]}});
        let deployment = json!({"spec": {"template": annotated(FREEZE_LIMIT, "1h")}});
        for (api_version, kind, mut body, path, limit) in [
            ("v1", "PersistentVolumeClaim", annotated(EVERY, "30s"), "`metadata.", "from `1m` to `366d`, or `never`"),
            ("v1", "Namespace", annotated(KEEP, "0"), "`metadata.", "from 1 to 1000"),
            ("v1", "Namespace", annotated(KEEP_WEEKLY, "-1"), "`metadata.", "from 0 to 1000"),
            ("v1", "Pod", annotated(COMMAND, "pg_dump app"), "`metadata.", "a JSON array"),
            ("v1", "Pod", ephemeral, "`spec.volumes[0].ephemeral.volumeClaimTemplate.metadata.", "a number"),
            ("apps/v1", "StatefulSet", stateful, "`spec.volumeClaimTemplates[0].metadata.", "a duration"),
            ("apps/v1", "Deployment", deployment, "`spec.template.metadata.", "from `1s` to `10m`"),
        ] {
            body["apiVersion"] = json!(api_version);
            body["kind"] = json!(kind);
            body["metadata"]["name"] = json!("db");
            let mut errors = Vec::new();
            validate(&Object::from_value(body).unwrap(), &mut errors);
            assert_eq!(errors.len(), 1, "{kind}");
            assert!(errors[0].text.starts_with(path) && errors[0].text.contains(limit), "{}", errors[0].text);
        }
    }
}
