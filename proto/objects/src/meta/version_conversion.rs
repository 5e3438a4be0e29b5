//! Conversion between older API versions and the storage version.
//!
//! `kubectl autoscale` up to 1.32 uses `autoscaling/v1`, and `kubectl` 1.20 creates CronJobs as
//! `batch/v1beta1`. `events.k8s.io/v1` has the core Event under other field names.
//!
//! Invariant: objects are stored only in the newest version. A write in an older version preserves
//! the fields that it cannot express.

use quorate_proto::{clock::Timestamp, kv::txn::Document};
use serde_json::{Map, Value, json};

use super::autoscaler_annotations;
use crate::kinds::{EVENTS_GROUP, HORIZONTALPODAUTOSCALERS, KINDS, Kind, OLDER_VERSIONS};

/// The `autoscaling/v1` field for target CPU usage as a percentage of the request.
const CPU_TARGET_FIELD: &str = "targetCPUUtilizationPercentage";

/// The Event fields that differ between `events.k8s.io` and the core group, in this order.
const EVENT_FIELDS: [(&str, &str); 7] = [
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];

/// Converts a field selector from the API version of `kind` to the storage version.
#[must_use]
pub fn field_selector(kind: &Kind, selector: &str) -> String {
    if kind.group != EVENTS_GROUP {
        return selector.to_owned();
    }
    let convert = |term: &str| {
        let renamed =
            EVENT_FIELDS.iter().find_map(|(served, stored)| Some([*stored, term.strip_prefix(served)?].concat()));
        renamed.unwrap_or_else(|| term.to_owned())
    };
    selector.split(',').map(convert).collect::<Vec<_>>().join(",")
}

fn rename(fields: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = fields.remove(from) {
        fields.insert(to.to_owned(), value);
    }
}

/// Returns the storage version of a kind.
#[must_use]
pub fn storage_version(kind: &Kind) -> &Kind {
    KINDS.iter().copied().find(|stored| stored.is_same_resource(kind)).unwrap_or(kind)
}

/// Converts a stored document to the API version of `kind`.
#[must_use]
pub fn convert_document(kind: &Kind, object: Document) -> Document {
    if !OLDER_VERSIONS.contains(kind) {
        return object;
    }
    match serde_json::from_slice(&object.0) {
        Ok(value) => Document(to_served_version(kind, value).to_string().into()),
        Err(_) => object,
    }
}

/// Converts a stored object to the API version of `kind`.
#[must_use]
pub fn to_served_version(kind: &Kind, mut object: Value) -> Value {
    if !OLDER_VERSIONS.contains(kind) {
        return object;
    }
    if kind.kind == HORIZONTALPODAUTOSCALERS.kind {
        autoscaler_annotations::add(&mut object);
    }
    let Value::Object(fields) = &mut object else { return object };
    fields.insert("apiVersion".to_owned(), kind.api_version().into());
    if kind.group == EVENTS_GROUP {
        EVENT_FIELDS.iter().for_each(|(served, stored)| rename(fields, stored, served));
        // Generated clients require the field, and the cluster's own events have no `eventTime`.
        if let (None, Some(Ok(time))) = (
            fields.get("eventTime"),
            fields.get("deprecatedFirstTimestamp").and_then(Value::as_str).map(str::parse::<Timestamp>),
        ) {
            fields.insert("eventTime".to_owned(), format!("{time:.6}").into());
        }
    }
    if kind.kind == HORIZONTALPODAUTOSCALERS.kind {
        for (part, metrics, other, name, path) in [
            ("spec", "metrics", "behavior", CPU_TARGET_FIELD, "/resource/target/averageUtilization"),
            (
                "status",
                "currentMetrics",
                "conditions",
                "currentCPUUtilizationPercentage",
                "/resource/current/averageUtilization",
            ),
        ] {
            let Some(Value::Object(part)) = fields.get_mut(part) else { continue };
            part.remove(other);
            let metrics = part.remove(metrics).unwrap_or_default();
            let share =
                metrics.as_array().and_then(|metrics| metrics.iter().find_map(|metric| cpu_utilization(metric, path)));
            part.extend(share.map(|share| (name.to_owned(), share.clone())));
        }
    }
    object
}

/// Converts an object from the API version of `kind` to the storage version. `live` is the
/// currently stored object.
#[must_use]
pub fn to_storage_version(kind: &Kind, mut object: Value, live: Option<&Value>) -> Value {
    if !OLDER_VERSIONS.contains(kind) {
        return object;
    }
    let Value::Object(fields) = &mut object else { return object };
    fields.insert("apiVersion".to_owned(), storage_version(kind).api_version().into());
    if kind.group == EVENTS_GROUP {
        EVENT_FIELDS.iter().for_each(|(served, stored)| rename(fields, served, stored));
        if live.is_some_and(|live| live.get("eventTime").is_none()) {
            fields.remove("eventTime");
        }
    }
    if kind.kind == HORIZONTALPODAUTOSCALERS.kind {
        autoscaler_annotations::extract(fields, live);
        // Only the cluster writes the status.
        fields.remove("status");
        fields.extend(live.and_then(|live| Some(("status".to_owned(), live.get("status")?.clone()))));
        if let Some(Value::Object(spec)) = fields.get_mut("spec") {
            merge_cpu_target(spec, live.and_then(|live| live.get("spec")));
        }
    }
    object
}

/// Converts a manifest object from any served version to the storage version. The live object is
/// not available here, so a CPU target in the manifest replaces all live metrics, as it would in
/// the newest version.
#[must_use]
pub fn convert_manifest(object: Value) -> Value {
    let field_is = |field: &str, value: &str| object.get(field).is_some_and(|actual| actual == value);
    let older =
        OLDER_VERSIONS.iter().find(|kind| field_is("kind", &kind.kind) && field_is("apiVersion", &kind.api_version()));
    match older {
        Some(kind) => to_storage_version(kind, object, None),
        None => object,
    }
}

/// Merges the single CPU target of `autoscaling/v1` into the existing metrics.
fn merge_cpu_target(spec: &mut Map<String, Value>, live: Option<&Value>) {
    for field in ["behavior", "metrics"] {
        if let (None, Some(value)) = (spec.get(field), live.and_then(|live| live.get(field))) {
            spec.insert(field.to_owned(), value.clone());
        }
    }
    let target = spec.remove(CPU_TARGET_FIELD).filter(|target| !target.is_null());
    let mut metrics = match spec.remove("metrics") {
        Some(Value::Array(metrics)) => metrics,
        None | Some(Value::Null) => Vec::new(),
        Some(invalid) => {
            // The schema rejects it.
            spec.insert("metrics".to_owned(), invalid);
            return;
        }
    };
    let path = "/resource/target/averageUtilization";
    let index = metrics.iter().position(|metric| cpu_utilization(metric, path).is_some());
    match (index, target) {
        (Some(index), Some(target)) => {
            if let Some(share) = metrics.get_mut(index).and_then(|metric| metric.pointer_mut(path)) {
                *share = target;
            }
        }
        (Some(index), None) => drop(metrics.remove(index)),
        (None, Some(target)) => {
            let target = json!({"type": "Utilization", "averageUtilization": target});
            metrics.push(json!({"type": "Resource", "resource": {"name": "cpu", "target": target}}));
        }
        (None, None) => {}
    }
    if !metrics.is_empty() {
        spec.insert("metrics".to_owned(), metrics.into());
    }
}

/// Returns the utilisation at `path` if `metric` is a CPU metric.
fn cpu_utilization<'a>(metric: &'a Value, path: &str) -> Option<&'a Value> {
    metric.pointer(path).filter(|_| metric.pointer("/resource/name").is_some_and(|name| name == "cpu"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::CRONJOBS;

    fn metric(name: &str, share: u32) -> Value {
        let target = json!({"type": "Utilization", "averageUtilization": share});
        json!({"type": "Resource", "resource": {"name": name, "target": target}})
    }

    fn live(metrics: &[Value]) -> Value {
        json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
            "spec": {"maxReplicas": 3, "metrics": metrics, "behavior": {"scaleUp": {}}},
            "status": {"desiredReplicas": 2, "conditions": []},
        })
    }

    #[test]
    fn event_round_trips_through_the_events_group() {
        let kind = OLDER_VERSIONS.iter().find(|kind| kind.group == EVENTS_GROUP).unwrap();
        let stored =
            json!({"apiVersion": "v1", "kind": "Event", "message": "m", "firstTimestamp": "2027-01-15T08:00:00Z"});
        let served = to_served_version(kind, stored.clone());
        assert_eq!([&served["note"], &served["eventTime"]], ["m", "2027-01-15T08:00:00.000000Z"]);
        assert_eq!(to_storage_version(kind, served, Some(&stored)), stored);
        assert_eq!(kind.key(None, "e"), crate::kinds::EVENTS.key(None, "e"));
        assert_eq!(field_selector(kind, "regarding.name=a,type=Normal"), "involvedObject.name=a,type=Normal");
    }

    #[test]
    fn v1_cpu_target_is_stored_as_metric() {
        let sent = json!({
            "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
            "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 50}, "status": {"desiredReplicas": 0},
        });
        let expected = json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
            "spec": {"maxReplicas": 3, "metrics": [metric("cpu", 50)]},
        });
        assert_eq!(to_storage_version(&OLDER_VERSIONS[0], sent, None), expected);
    }

    #[test]
    fn v1_round_trip_preserves_other_fields() {
        let live = live(&[metric("memory", 70), metric("cpu", 50)]);
        let mut served = to_served_version(&OLDER_VERSIONS[0], live.clone());
        assert_eq!(served["apiVersion"], "autoscaling/v1");
        assert_eq!(served["spec"], json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 50}));
        assert_eq!(served["status"], json!({"desiredReplicas": 2}));
        assert_eq!(to_storage_version(&OLDER_VERSIONS[0], served.clone(), Some(&live)), live);
        served["spec"][CPU_TARGET_FIELD] = json!(60);
        let changed = to_storage_version(&OLDER_VERSIONS[0], served, Some(&live));
        assert_eq!(changed["spec"]["metrics"], json!([metric("memory", 70), metric("cpu", 60)]));
    }

    #[test]
    fn cron_job_conversion_changes_only_api_version() {
        let job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "spec": {"schedule": "@daily"}});
        let [_, older, _] = &*OLDER_VERSIONS;
        let served = to_served_version(older, job.clone());
        assert_eq!(served["apiVersion"], "batch/v1beta1");
        assert_eq!(
            (to_storage_version(older, served, None), to_storage_version(&CRONJOBS, job.clone(), None)),
            (job.clone(), job)
        );
    }
}
