//! The `Scale` (`autoscaling/v1`) of an object, as REST clients and admission webhooks see it.
//!
//! A `Scale` has the same structure for every scalable kind.

use quorate_objects::{
    kinds::{Kind, Registry},
    meta::selector::Selector,
    object::Object,
};
use serde_json::{Map, Value, json};

/// The metadata fields that a `Scale` copies from its object.
const METADATA: [&str; 5] = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];

/// Builds the `Scale` of an object.
pub(crate) fn scale_of(kind: &Kind, registry: &Registry, object: &Object) -> Value {
    let mut metadata = Map::new();
    for field in METADATA {
        if let Some(value) = object.at(&["metadata", field]) {
            metadata.insert(field.to_owned(), value.clone());
        }
    }
    // Go clients omit a count of 0.
    let replicas = |count: Option<&Value>| count.and_then(Value::as_i64).unwrap_or(0);
    let status = match registry.custom_version(kind).and_then(|version| version.scale.as_ref()) {
        Some(paths) => {
            let at = |path: &[String]| object.at(&path.iter().map(String::as_str).collect::<Vec<_>>());
            let selector = at(&paths.label_selector).and_then(Value::as_str).unwrap_or("");
            json!({"replicas": replicas(at(&paths.status_replicas)), "selector": selector})
        }
        None => {
            // An object with an invalid selector must stay scalable. Its `Scale` names no selector.
            let selector =
                Selector::of_workload(object).map_or_else(|_| String::new(), |selector| selector.to_string());
            json!({"replicas": object.as_workload().status_replicas().unwrap_or(0), "selector": selector})
        }
    };
    json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": {"replicas": replicas(object.at(&registry.replicas_path(kind)))},
        "status": status,
    })
}
