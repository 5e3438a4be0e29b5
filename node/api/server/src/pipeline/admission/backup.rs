//! Warnings about backup annotations that are valid but have no effect.

use quorate_objects::{
    kinds::{NAMESPACES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS},
    object::Object,
    pod::container_options::PodDefinition,
    snapshot::Snapshot,
};
use quorate_storage::{
    backup_target::BackupTarget,
    volume_backup::{
        COMMAND, CONTAINER, EVERY, FREEZE_LIMIT, Interval, NEVER, SCHEDULE_ANNOTATIONS, ScheduleSettings, TIMEOUT,
    },
};
use serde_json::Value;

use super::storage;
use crate::validation::claim_templates;

/// Returns the warnings about an object that did not apply to it before the write.
pub(super) fn warnings(before: Option<&Object>, after: &Object, snapshot: &Snapshot) -> Vec<String> {
    if after.is_custom() {
        return Vec::new();
    }
    let mut warnings = inspect(after, snapshot);
    if let Some(before) = before.filter(|_| !warnings.is_empty()) {
        let known = inspect(before, snapshot);
        warnings.retain(|warning| !known.contains(warning));
    }
    warnings
}

fn inspect(object: &Object, snapshot: &Snapshot) -> Vec<String> {
    let kind = object.kind();
    let annotations = object.at(&["metadata", "annotations"]).unwrap_or(&Value::Null);
    let mut warnings = Vec::new();
    if kind == PERSISTENTVOLUMECLAIMS.kind {
        warnings.extend(unserved_schedule("metadata", annotations, object.at(&["spec"]), snapshot));
    } else if kind == NAMESPACES.kind {
        warnings.extend(unserved_schedule("metadata", annotations, None, snapshot));
    } else if kind != PERSISTENTVOLUMES.kind || annotations[EVERY] != NEVER {
        warnings.extend(misplaced_schedule("metadata", annotations));
    }
    if kind != PODS.kind {
        warnings.extend(misplaced_pod_setting("metadata", annotations));
    }
    if let Some(template) = PodDefinition::find(object).filter(|_| kind != PODS.kind) {
        warnings.extend(misplaced_schedule(template.metadata_path, template.annotations));
    }
    for template in claim_templates(object) {
        let path = &template.metadata_path;
        warnings.extend(unserved_schedule(path, template.annotations, Some(template.spec), snapshot));
        warnings.extend(misplaced_pod_setting(path, template.annotations));
    }
    warnings
}

/// Warns about a schedule that no backup will follow. `claim` is a claim's spec, or `None` for a namespace.
fn unserved_schedule(path: &str, annotations: &Value, claim: Option<&Value>, snapshot: &Snapshot) -> Option<String> {
    let settings = ScheduleSettings::parse(|key| annotations[key].as_str());
    let Some(Interval::Seconds(_)) = settings.every else { return None };
    let because = if claim.is_some_and(|spec| storage::provisioner(spec, snapshot).is_none()) {
        "only the volumes of the built-in provisioners are backed up".to_owned()
    } else if BackupTarget::read(snapshot) == Ok(None) {
        "the cluster has no backup target yet".to_owned()
    } else {
        return None;
    };
    Some(format!("`{path}.annotations[{EVERY}]` has no effect: {because}"))
}

fn misplaced_schedule(path: &str, annotations: &Value) -> Option<String> {
    let key = SCHEDULE_ANNOTATIONS.into_iter().find(|key| annotations.get(*key).is_some())?;
    Some(format!("`{path}.annotations[{key}]` has no effect: set it on a claim, a claim template or a namespace"))
}

fn misplaced_pod_setting(path: &str, annotations: &Value) -> Option<String> {
    let key = [COMMAND, CONTAINER, TIMEOUT, FREEZE_LIMIT].into_iter().find(|key| annotations.get(*key).is_some())?;
    Some(format!("`{path}.annotations[{key}]` has no effect: set it on a pod or a pod template"))
}

#[cfg(test)]
mod tests {
    use quorate_storage::volume_backup::KEEP;
    use serde_json::json;

    use super::*;

    #[test]
    fn ineffective_annotation_is_reported_once() {
        for (kind, class, key, value, expected) in [
            ("PersistentVolumeClaim", "local", EVERY, "24h", Some("no backup target")),
            ("PersistentVolumeClaim", "nas", EVERY, "24h", Some("only the volumes of the built-in provisioners")),
            ("PersistentVolumeClaim", "nas", EVERY, "never", None),
            ("PersistentVolumeClaim", "local", COMMAND, r#"["sync"]"#, Some("set it on a pod")),
            ("Namespace", "", EVERY, "24h", Some("no backup target")),
            ("Pod", "", KEEP, "3", Some("set it on a claim")),
            ("Pod", "", COMMAND, r#"["sync"]"#, None),
        ] {
            let object = json!({"apiVersion": "v1", "kind": kind,
                "metadata": {"name": "db", "annotations": {key: value}}, "spec": {"storageClassName": class}});
            let object = Object::from_value(object).unwrap();
            let found = warnings(None, &object, &Snapshot::default());
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            assert!(found.concat().contains(expected.unwrap_or_default()), "{found:?}");
            assert!(warnings(Some(&object), &object, &Snapshot::default()).is_empty());
        }
    }
}
