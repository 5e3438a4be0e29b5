//! The annotations in which `autoscaling/v1` carries the fields that only `autoscaling/v2` has.
//!
//! Invariant: they exist only in the served form. A write converts them back to fields.

use serde_json::{Map, Value, json};

use crate::json_list::items;

/// The prefix of the annotations.
const PREFIX: &str = "autoscaling.alpha.kubernetes.io/";

/// The fields that hold the source of a metric.
const SOURCES: [&str; 5] = ["resource", "containerResource", "pods", "object", "external"];

/// The part of an autoscaler that a metric belongs to.
#[derive(Debug, Clone, Copy)]
enum Part {
    Spec,
    Status,
}

/// A field of a metric's source.
struct Field {
    /// Its name in `autoscaling/v1`.
    flat: String,
    /// Its path in `autoscaling/v2`.
    path: Vec<&'static str>,
}

fn fields(source: &str, part: Part) -> Vec<Field> {
    let amounts = match part {
        Part::Spec => "target",
        Part::Status => "current",
    };
    let field = |flat: &str, path: &[&'static str]| Field { flat: flat.to_owned(), path: path.to_vec() };
    let selector = if source == "external" { "metricSelector" } else { "selector" };
    let average = if source == "object" { "averageValue".to_owned() } else { format!("{amounts}AverageValue") };
    vec![
        field("name", &["name"]),
        field("container", &["container"]),
        field("target", &["describedObject"]),
        field("metricName", &["metric", "name"]),
        field(selector, &["metric", "selector"]),
        field(&average, &[amounts, "averageValue"]),
        field(&format!("{amounts}Value"), &[amounts, "value"]),
        field(&format!("{amounts}AverageUtilization"), &[amounts, "averageUtilization"]),
    ]
}

/// Converts a metric to the form of `autoscaling/v1`.
fn flatten(metric: &Value, part: Part) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for source in SOURCES {
        for Field { flat, path } in fields(source, part) {
            let value = path.iter().fold(&metric[source], |parent, name| &parent[*name]);
            if !value.is_null() {
                converted[source][flat] = value.clone();
            }
        }
    }
    converted
}

/// Converts a metric of a spec from the form of `autoscaling/v1`.
fn nest(metric: &Value) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for source in SOURCES.into_iter().filter(|source| metric[*source].is_object()) {
        let mut nested = json!({"target": {}});
        for Field { flat, path } in fields(source, Part::Spec) {
            let value = &metric[source][flat.as_str()];
            // Go always writes the `targetValue` of an object metric, as 0 if the target is an average.
            let is_unset = value.is_null() || (flat == "targetValue" && *value == "0");
            if !is_unset {
                *path.iter().fold(&mut nested, |parent, name| &mut parent[*name]) = value.clone();
            }
        }
        let target = &nested["target"];
        let kind = match (target.get("averageUtilization"), target.get("averageValue")) {
            (Some(_), _) => "Utilization",
            (None, Some(_)) => "AverageValue",
            (None, None) => "Value",
        };
        nested["target"]["type"] = kind.into();
        converted[source] = nested;
    }
    converted
}

/// Changes the case of the first letter of each key. The annotation for `behavior` has Go's field
/// names, and `null` for fields that are not set.
fn recase(value: &Value, change: fn(&str) -> String) -> Value {
    match value {
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !value.is_null());
            let renamed = set.map(|(key, value)| {
                let (first, rest) = key.split_at_checked(1).unwrap_or(("", key.as_str()));
                (change(first) + rest, recase(value, change))
            });
            Value::Object(renamed.collect())
        }
        Value::Array(items) => items.iter().map(|item| recase(item, change)).collect(),
        other => other.clone(),
    }
}

/// Returns whether `autoscaling/v1` has a field for a metric of a spec.
fn is_cpu_target(metric: &Value) -> bool {
    metric["resource"]["name"] == "cpu" && !metric["resource"]["target"]["averageUtilization"].is_null()
}

/// Returns the metrics of a stored autoscaler that need the annotation, in its form.
fn other_metrics(stored: &Value) -> Value {
    let others = items(&stored["spec"]["metrics"]).iter().filter(|metric| !is_cpu_target(metric));
    others.map(|metric| flatten(metric, Part::Spec)).collect()
}

/// Adds the annotations to a stored autoscaler.
pub(super) fn add(autoscaler: &mut Value) {
    let current = items(&autoscaler["status"]["currentMetrics"]).iter().map(|metric| flatten(metric, Part::Status));
    let annotations = [
        ("metrics", other_metrics(autoscaler)),
        ("behavior", recase(&autoscaler["spec"]["behavior"], str::to_ascii_uppercase)),
        ("current-metrics", current.collect::<Value>()),
        ("conditions", autoscaler["status"]["conditions"].clone()),
    ];
    let Some(Value::Object(metadata)) = autoscaler.get_mut("metadata") else { return };
    for (name, value) in annotations {
        let key = format!("{PREFIX}{name}");
        if value.is_null() || value.as_array().is_some_and(Vec::is_empty) {
            // An earlier release stored the annotation as text, without effect.
            take(metadata, &key);
        } else if let Value::Object(all) = metadata.entry("annotations").or_insert_with(|| json!({})) {
            all.insert(key, value.to_string().into());
        }
    }
}

/// Removes the annotations from an autoscaler that a client sent, and sets the fields of the spec that
/// they change. `live` is the stored object.
///
/// An annotation that is not valid JSON becomes the field's value as it is, so that the schema rejects
/// it.
pub(super) fn extract(autoscaler: &mut Map<String, Value>, live: Option<&Value>) {
    let Some(Value::Object(metadata)) = autoscaler.get_mut("metadata") else { return };
    let [metrics, behavior, _, _] =
        ["metrics", "behavior", "current-metrics", "conditions"].map(|name| take(metadata, &format!("{PREFIX}{name}")));
    let Some(Value::Object(spec)) = autoscaler.get_mut("spec") else { return };
    if let Some(behavior) = behavior {
        spec.insert("behavior".to_owned(), recase(&behavior, str::to_ascii_lowercase));
    }
    // An unchanged annotation leaves the stored metrics as they are, in their order.
    if let Some(metrics) = metrics.filter(|metrics| live.is_none_or(|live| other_metrics(live) != *metrics)) {
        let metrics: Value = match metrics {
            Value::Array(list) => list.iter().map(nest).collect(),
            invalid => invalid,
        };
        spec.insert("metrics".to_owned(), metrics);
    }
}

/// Removes an annotation, and returns its text as JSON if it is that.
fn take(metadata: &mut Map<String, Value>, key: &str) -> Option<Value> {
    let annotations = metadata.get_mut("annotations")?.as_object_mut()?;
    let text = annotations.remove(key)?;
    if annotations.is_empty() {
        metadata.remove("annotations");
    }
    let parsed = text.as_str().and_then(|text| serde_json::from_str::<Value>(text).ok());
    Some(parsed.unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_convert_in_both_directions() {
        let metric = json!({"name": "load", "selector": {"matchLabels": {"a": "b"}}});
        let selector = &metric["selector"];
        let service = json!({"apiVersion": "v1", "kind": "Service", "name": "web"});
        let average = json!({"type": "AverageValue", "averageValue": "5"});
        let total = json!({"type": "Value", "value": "7"});
        for (source, nested, flat) in [
            (
                "resource",
                json!({"name": "memory", "target": average}),
                json!({"name": "memory", "targetAverageValue": "5"}),
            ),
            (
                "pods",
                json!({"metric": metric, "target": average}),
                json!({"metricName": "load", "selector": selector, "targetAverageValue": "5"}),
            ),
            (
                "object",
                json!({"describedObject": service, "metric": metric, "target": average}),
                json!({"target": service, "metricName": "load", "selector": selector, "averageValue": "5"}),
            ),
            (
                "external",
                json!({"metric": metric, "target": total}),
                json!({"metricName": "load", "metricSelector": selector, "targetValue": "7"}),
            ),
        ] {
            let nested = json!({"type": "T", source: nested});
            let flat = json!({"type": "T", source: flat});
            assert_eq!(flatten(&nested, Part::Spec), flat);
            assert_eq!(nest(&flat), nested);
        }
    }

    #[test]
    fn annotations_become_fields() {
        let mut sent = json!({"spec": {}, "metadata": {"annotations": {
            "autoscaling.alpha.kubernetes.io/behavior": r#"{"ScaleUp":null,"ScaleDown":{"SelectPolicy":"Min"}}"#,
            "autoscaling.alpha.kubernetes.io/metrics": "not JSON",
            "autoscaling.alpha.kubernetes.io/conditions": "[]",
        }}});
        extract(sent.as_object_mut().unwrap(), None);
        let spec = json!({"behavior": {"scaleDown": {"selectPolicy": "Min"}}, "metrics": "not JSON"});
        assert_eq!(sent, json!({"spec": spec, "metadata": {}}));
    }
}
