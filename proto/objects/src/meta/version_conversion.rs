//! Older versions of kinds, as other forms of the same objects: `kubectl autoscale` up to 1.32 asks for `autoscaling/v1`, and that of 1.20
//! makes cron jobs of `batch/v1beta1`.
//!
//! Invariant: objects are kept in the newest version alone, and what an older one has no words for stays as it was.

use quorate_proto::kv::txn::Document;
use serde_json::{Map, Value, json};

use crate::{
    kinds::{CRONJOBS, HORIZONTALPODAUTOSCALERS, Kind},
    schema,
};

/// The older versions.
pub static OLDER: [Kind; 2] =
    [Kind { version: "v1", ..HORIZONTALPODAUTOSCALERS }, Kind { version: "v1beta1", ..CRONJOBS }];

/// How much of its CPU request a pod is to use, as `autoscaling/v1` says it.
const TARGET: &str = "targetCPUUtilizationPercentage";

/// All kinds, each in every version that is served, the newest ones first.
pub fn kinds() -> impl Iterator<Item = &'static Kind> {
    schema::kinds().chain(&OLDER)
}

/// The version of a kind in which its objects are kept.
#[must_use]
pub fn newest(kind: &'static Kind) -> &'static Kind {
    schema::kinds().find(|newest| newest.qualified() == kind.qualified()).unwrap_or(kind)
}

/// An object as clients are told who ask for this version of its kind.
#[must_use]
pub fn document(kind: &Kind, object: Document) -> Document {
    if !OLDER.contains(kind) {
        return object;
    }
    match serde_json::from_slice(&object.0) {
        Ok(value) => Document(told(kind, value).to_string().into()),
        Err(_) => object,
    }
}

/// An object in this version of its kind.
#[must_use]
pub fn told(kind: &Kind, mut object: Value) -> Value {
    if !OLDER.contains(kind) {
        return object;
    }
    let Value::Object(fields) = &mut object else { return object };
    fields.insert("apiVersion".to_owned(), kind.api_version().into());
    if kind.kind == HORIZONTALPODAUTOSCALERS.kind {
        for (part, metrics, other, name, path) in [
            ("spec", "metrics", "behavior", TARGET, "/resource/target/averageUtilization"),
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
            let share = metrics.as_array().and_then(|metrics| metrics.iter().find_map(|metric| share(metric, path)));
            part.extend(share.map(|share| (name.to_owned(), share.clone())));
        }
    }
    object
}

/// An object as it is kept, of which a client speaks in this version of its kind. `live` is what there is of it already.
#[must_use]
pub fn kept(kind: &'static Kind, mut object: Value, live: Option<&Value>) -> Value {
    if !OLDER.contains(kind) {
        return object;
    }
    let Value::Object(fields) = &mut object else { return object };
    fields.insert("apiVersion".to_owned(), newest(kind).api_version().into());
    if kind.kind == HORIZONTALPODAUTOSCALERS.kind {
        // Only the cluster writes it.
        fields.remove("status");
        fields.extend(live.and_then(|live| Some(("status".to_owned(), live.get("status")?.clone()))));
        if let Some(Value::Object(spec)) = fields.get_mut("spec") {
            measure(spec, live.and_then(|live| live.get("spec")));
        }
    }
    object
}

/// An object from a manifest as it is kept, in whichever version of its kind it was written. What there is of it already is not known here: its
/// metrics go when the manifest says a target, as if that spoke of the newest version.
#[must_use]
pub fn renewed(object: Value) -> Value {
    let says = |field: &str, value: &str| object.get(field).is_some_and(|said| said == value);
    let older = OLDER.iter().find(|kind| says("kind", kind.kind) && says("apiVersion", &kind.api_version()));
    match older {
        Some(kind) => kept(kind, object, None),
        None => object,
    }
}

/// Puts the one target of `autoscaling/v1` among those that there are.
fn measure(spec: &mut Map<String, Value>, live: Option<&Value>) {
    for field in ["behavior", "metrics"] {
        if let (None, Some(value)) = (spec.get(field), live.and_then(|live| live.get(field))) {
            spec.insert(field.to_owned(), value.clone());
        }
    }
    let target = spec.remove(TARGET).filter(|target| !target.is_null());
    let mut metrics = match spec.remove("metrics") {
        Some(Value::Array(metrics)) => metrics,
        _ => Vec::new(),
    };
    let path = "/resource/target/averageUtilization";
    let place = metrics.iter().position(|metric| share(metric, path).is_some());
    match (place, target) {
        (Some(place), Some(target)) => {
            if let Some(share) = metrics.get_mut(place).and_then(|metric| metric.pointer_mut(path)) {
                *share = target;
            }
        }
        (Some(place), None) => drop(metrics.remove(place)),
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

/// How much of the CPU that was asked for a metric is about, if it is about that.
fn share<'a>(metric: &'a Value, path: &str) -> Option<&'a Value> {
    metric.pointer(path).filter(|_| metric.pointer("/resource/name").is_some_and(|name| name == "cpu"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AUTOSCALERS: &Kind = &Kind { version: "v1", ..HORIZONTALPODAUTOSCALERS };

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
    fn kubectl_autoscale_says_a_target_for_the_cpu_and_a_metric_is_kept() {
        let sent = json!({
            "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
            "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 50}, "status": {"desiredReplicas": 0},
        });
        let expected = json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
            "spec": {"maxReplicas": 3, "metrics": [metric("cpu", 50)]},
        });
        assert_eq!(kept(AUTOSCALERS, sent, None), expected);
    }

    #[test]
    fn what_an_older_client_reads_and_writes_back_changes_nothing_else() {
        let live = live(&[metric("memory", 70), metric("cpu", 50)]);
        let mut told = told(AUTOSCALERS, live.clone());
        assert_eq!(told["apiVersion"], "autoscaling/v1");
        assert_eq!(told["spec"], json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 50}));
        assert_eq!(told["status"], json!({"desiredReplicas": 2}));
        assert_eq!(kept(AUTOSCALERS, told.clone(), Some(&live)), live);
        told["spec"][TARGET] = json!(60);
        let changed = kept(AUTOSCALERS, told, Some(&live));
        assert_eq!(changed["spec"]["metrics"], json!([metric("memory", 70), metric("cpu", 60)]));
    }

    #[test]
    fn a_cron_job_is_the_same_in_both_versions_and_others_have_but_one() {
        let job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "spec": {"schedule": "@daily"}});
        let [_, older] = &OLDER;
        let told = told(older, job.clone());
        assert_eq!(told["apiVersion"], "batch/v1beta1");
        assert_eq!((kept(older, told, None), kept(&CRONJOBS, job.clone(), None)), (job.clone(), job));
    }
}
