//! Fills in what a manifest leaves open, as Kubernetes does; a file per API group.
//! Source: kubernetes `pkg/apis/core/v1/defaults.go`, and likewise of the other groups.
//!
//! Invariant: what is given is never changed, and an object with its defaults is accepted as a manifest. An empty text is nothing given
//! where Kubernetes does not tell the two apart.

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

/// Fills in the defaults of a whole object.
pub(crate) fn fill(kind: &Kind, object: &mut Object) {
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

/// Takes back what was filled in where something else follows from what is wanted now.
pub(crate) fn outdated(stored: &Object, next: &mut Object) {
    for strategy in ["strategy", "updateStrategy"] {
        let path = ["spec", strategy, "rollingUpdate"];
        // An empty type is none, and becomes the default.
        let other = next.text(&["spec", strategy, "type"]).is_some_and(|way| !["", "RollingUpdate"].contains(&way));
        if other && next.at(&path) == stored.at(&path) {
            next.unset(&path);
        }
    }
    // How the jobs of a cron job replace their pods follows from whether they judge those that fail.
    let [judges, replaces] =
        ["podFailurePolicy", "podReplacementPolicy"].map(|field| ["spec", "jobTemplate", "spec", field]);
    if next.at(&judges).is_some() && stored.at(&judges).is_none() && next.at(&replaces) == stored.at(&replaces) {
        next.unset(&replaces);
    }
}

/// Fills in what follows from an object's own name and uid, once it has them.
pub(crate) fn identify(kind: &Kind, object: &mut Object) {
    if kind == &JOBS {
        job::identify(object);
    }
}

/// The status an object has before anyone has seen it run.
pub(crate) fn first_status(kind: &Kind, object: &mut Object) {
    match (kind.group, kind.kind) {
        ("", "Pod" | "PersistentVolumeClaim") => object.set(&["status", "phase"], "Pending"),
        ("", "Namespace") => object.set(&["status", "phase"], "Active"),
        _ => {}
    }
}

/// Folds what may be written in several ways into the way it is kept: a secret's `stringData` into `data`, base64 into one line, and the node
/// port 0, which is any, into none. Also of a patch, where `null` removes.
pub(crate) fn fold(kind: &Kind, value: &mut Value) {
    let Value::Object(object) = value else { return };
    match (kind.group, kind.kind) {
        ("", "Secret") => {
            join_lines(object, "data");
            encode_texts(object);
        }
        ("", "ConfigMap") => join_lines(object, "binaryData"),
        ("", "Service") => {
            let ports = inner(object, "spec").into_iter().flat_map(|spec| items(spec, "ports"));
            ports.for_each(|port| port.retain(|field, value| field != "nodePort" || *value != 0));
        }
        _ => {}
    }
}

/// Takes the line ends out of base64, which Kubernetes reads over.
fn join_lines(object: &mut Map<String, Value>, field: &str) {
    for value in inner(object, field).into_iter().flat_map(Map::values_mut) {
        if let Value::String(text) = value {
            text.retain(|letter| !matches!(letter, '\r' | '\n'));
        }
    }
}

fn encode_texts(secret: &mut Map<String, Value>) {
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

/// Changes one of an object's maps, if it is there.
fn edit(object: &mut Object, field: &str, change: impl FnOnce(&mut Map<String, Value>)) {
    if let Some(Value::Object(map)) = object.at(&[field]) {
        let mut map = map.clone();
        change(&mut map);
        object.set(&[field], map);
    }
}

/// The value of a field, made if it is missing.
fn entry<'a>(map: &'a mut Map<String, Value>, field: &str, missing: impl FnOnce() -> Value) -> &'a mut Value {
    map.entry(field).or_insert_with(missing)
}

/// Takes out those of these fields that are an empty text.
fn unsay(map: &mut Map<String, Value>, fields: &[&str]) {
    map.retain(|field, value| *value != "" || !fields.contains(&field.as_str()));
}

/// Sets a field that is missing.
fn missing(map: &mut Map<String, Value>, field: &str, value: impl Into<Value>) {
    map.entry(field).or_insert_with(|| value.into());
}

/// A map inside a map.
fn inner<'a>(map: &'a mut Map<String, Value>, field: &str) -> Option<&'a mut Map<String, Value>> {
    map.get_mut(field)?.as_object_mut()
}

/// The maps in a list.
fn items<'a>(
    map: &'a mut Map<String, Value>,
    field: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> + use<'a> {
    let list = map.get_mut(field).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}
