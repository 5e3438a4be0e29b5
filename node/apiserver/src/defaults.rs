//! Defaulting as in Kubernetes, with one module per API group.
//!
//! An empty string counts as unset wherever Kubernetes does not distinguish the two. Source:
//! kubernetes `pkg/apis/core/v1/defaults.go` and its equivalents for the other groups.
//!
//! Invariant: a value that is set is never changed, and a defaulted object is a valid manifest.

mod apps;
mod autoscaling;
mod batch;
mod core;
mod pod;
mod scheduling;
mod storage;

use data_encoding::BASE64;
use quorate_objects::{
    kinds::{JOBS, Kind},
    object::Object,
    workload::job,
};
use serde_json::{Map, Value, json};

/// Sets the defaults of a complete object.
pub(crate) fn set_defaults(kind: &Kind, object: &mut Object) {
    match (kind.group, kind.kind) {
        ("", "Pod") => edit(object, "spec", |spec| {
            pod::spec(spec);
            pod::requests(spec);
        }),
        ("", "Service") => edit(object, "spec", core::service),
        ("", "Secret") => core::secret(object),
        ("", "Namespace") => core::namespace(object),
        ("", "PersistentVolumeClaim") => edit(object, "spec", storage::claim),
        ("storage.k8s.io", "StorageClass") => storage::class(object),
        ("apps", "Deployment") => edit(object, "spec", apps::deployment),
        ("apps", "ReplicaSet") => edit(object, "spec", apps::replicaset),
        ("apps", "DaemonSet") => edit(object, "spec", apps::daemonset),
        ("apps", "StatefulSet") => edit(object, "spec", apps::statefulset),
        ("autoscaling", "HorizontalPodAutoscaler") => edit(object, "spec", autoscaling::autoscaler),
        ("batch", "Job") => edit(object, "spec", batch::job),
        ("batch", "CronJob") => edit(object, "spec", batch::cronjob),
        ("scheduling.k8s.io", "PriorityClass") => scheduling::priority_class(object),
        _ => {}
    }
}

/// Removes stored defaults that no longer apply after an update.
pub(crate) fn clear_stale_defaults(stored: &Object, next: &mut Object) {
    for strategy in ["strategy", "updateStrategy"] {
        let path = ["spec", strategy, "rollingUpdate"];
        // An empty type is unset and gets the default.
        let other = next.text(&["spec", strategy, "type"]).is_some_and(|way| !["", "RollingUpdate"].contains(&way));
        if other && next.at(&path) == stored.at(&path) {
            next.unset(&path);
        }
    }
    // The default `podReplacementPolicy` of a cron job's template depends on whether it has a
    // `podFailurePolicy`.
    let [failure_policy, replacement_policy] =
        ["podFailurePolicy", "podReplacementPolicy"].map(|field| ["spec", "jobTemplate", "spec", field]);
    if next.at(&failure_policy).is_some()
        && stored.at(&failure_policy).is_none()
        && next.at(&replacement_policy) == stored.at(&replacement_policy)
    {
        next.unset(&replacement_policy);
    }
}

/// Sets the fields that derive from the object's name and UID, once those are assigned.
pub(crate) fn set_identity_defaults(kind: &Kind, object: &mut Object) {
    if kind == &JOBS {
        job::generate_selector(object);
    }
}

/// Sets the status of a new object.
pub(crate) fn set_initial_status(kind: &Kind, object: &mut Object) {
    match (kind.group, kind.kind) {
        ("", "Pod" | "PersistentVolumeClaim") => object.set(&["status", "phase"], "Pending"),
        ("", "Namespace") => object.set(&["status", "phase"], "Active"),
        _ => {}
    }
}

/// Converts alternative forms to the stored form: merges a secret's `stringData` into `data`, joins
/// multi-line base64, and removes node port 0, which means any port. Also works on a patch, where
/// `null` deletes a field.
pub(crate) fn normalize(kind: &Kind, value: &mut Value) {
    let Value::Object(object) = value else { return };
    match (kind.group, kind.kind) {
        ("", "Secret") => {
            join_lines(object, "data");
            encode_string_data(object);
        }
        ("", "ConfigMap") => join_lines(object, "binaryData"),
        ("", "Service") => {
            let ports = inner(object, "spec").into_iter().flat_map(|spec| items(spec, "ports"));
            ports.for_each(|port| port.retain(|field, value| field != "nodePort" || *value != 0));
        }
        _ => {}
    }
}

/// Removes line breaks from base64 values. Kubernetes ignores them.
fn join_lines(object: &mut Map<String, Value>, field: &str) {
    for value in inner(object, field).into_iter().flat_map(Map::values_mut) {
        if let Value::String(text) = value {
            text.retain(|letter| !matches!(letter, '\r' | '\n'));
        }
    }
}

fn encode_string_data(secret: &mut Map<String, Value>) {
    let Some(Value::Object(texts)) = secret.remove("stringData") else { return };
    let data = entry(secret, "data", || json!({}));
    if !data.is_object() {
        *data = json!({});
    }
    let Value::Object(data) = data else { return };
    for (name, text) in texts {
        let value = text.as_str().map_or(Value::Null, |text| BASE64.encode(text.as_bytes()).into());
        data.insert(name, value);
    }
}

/// Modifies a top-level map of the object, if it exists.
fn edit(object: &mut Object, field: &str, change: impl FnOnce(&mut Map<String, Value>)) {
    if let Some(Value::Object(map)) = object.at(&[field]) {
        let mut map = map.clone();
        change(&mut map);
        object.set(&[field], map);
    }
}

/// Returns a field's value, inserting it if it is missing.
fn entry<'a>(map: &'a mut Map<String, Value>, field: &str, missing: impl FnOnce() -> Value) -> &'a mut Value {
    map.entry(field).or_insert_with(missing)
}

/// Removes those of `fields` that are empty strings.
fn remove_empty(map: &mut Map<String, Value>, fields: &[&str]) {
    map.retain(|field, value| *value != "" || !fields.contains(&field.as_str()));
}

/// Sets a field if it is missing.
fn set_if_missing(map: &mut Map<String, Value>, field: &str, value: impl Into<Value>) {
    map.entry(field).or_insert_with(|| value.into());
}

/// Returns the map in `field`.
fn inner<'a>(map: &'a mut Map<String, Value>, field: &str) -> Option<&'a mut Map<String, Value>> {
    map.get_mut(field)?.as_object_mut()
}

/// Returns the maps in the list `field`.
fn items<'a>(
    map: &'a mut Map<String, Value>,
    field: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> + use<'a> {
    let list = map.get_mut(field).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}
