//! The `scale` subresource (`autoscaling/v1`), used by `kubectl scale` and autoscalers.
//!
//! A `Scale` has the same structure for every scalable kind.

use quorate_objects::{
    kinds::{Kind, Registry},
    meta::selector::Selector,
    object::Object,
};
use serde_json::{Map, Value, json};

use crate::rest::status::HttpError;

/// The metadata fields that a `Scale` copies from its object.
const METADATA: [&str; 5] = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];

/// Builds the `Scale` of an object.
pub(crate) fn from_object(kind: &Kind, registry: &Registry, object: &Object) -> Value {
    let metadata = METADATA.iter().filter_map(|field| {
        let value = object.at(&["metadata", field])?.clone();
        Some(((*field).to_owned(), value))
    });
    let metadata: Map<String, Value> = metadata.collect();
    let replicas = |count: Option<&Value>| count.and_then(Value::as_i64).unwrap_or_default();
    let selector = Selector::of_workload(object).unwrap_or_default();
    let (observed, selector) = match registry.custom_version(kind).and_then(|version| version.scale.as_ref()) {
        Some(paths) => {
            let at = |path: &[String]| object.at(&path.iter().map(String::as_str).collect::<Vec<_>>());
            (
                at(&paths.status_replicas),
                at(&paths.label_selector).and_then(Value::as_str).unwrap_or_default().to_owned(),
            )
        }
        None => (object.at(&["status", "replicas"]), selector.to_string()),
    };
    json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": {"replicas": replicas(object.at(&registry.replicas_path(kind)))},
        "status": {"replicas": replicas(observed), "selector": selector},
    })
}

/// Builds the merge patch that sets an object's replica count from a `Scale`. If the `Scale` has a
/// `resourceVersion`, the patch uses it as a precondition.
///
/// If `is_complete` is set, a missing count means 0, because Go clients omit zero values.
pub(crate) fn patch(kind: &Kind, registry: &Registry, scale: &Value, is_complete: bool) -> Result<Value, HttpError> {
    let requested = scale.pointer("/spec/replicas").map_or_else(|| is_complete.then_some(0), Value::as_u64);
    let Some(replicas) = requested else {
        return Err(HttpError::bad_request("`spec.replicas` of the Scale is missing or is not a non-negative integer"));
    };
    let resource_version = scale.pointer("/metadata/resourceVersion");
    let mut patch =
        registry.replicas_path(kind).into_iter().rfold(json!(replicas), |inner, field| json!({field: inner}));
    if let Value::Object(fields) = &mut patch {
        fields.insert("metadata".to_owned(), json!({"resourceVersion": resource_version}));
    }
    Ok(patch)
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::DEPLOYMENTS;

    use super::*;

    fn patch(scale: &Value, is_complete: bool) -> Result<Value, HttpError> {
        super::patch(&DEPLOYMENTS, Registry::builtin(), scale, is_complete)
    }

    #[test]
    fn scale_exposes_replicas_and_selector() {
        let object = Object::from_value(json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "shop", "labels": {"x": "1"}, "resourceVersion": "7"},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}},
            "status": {"replicas": 2},
        }));
        let scale = from_object(&DEPLOYMENTS, Registry::builtin(), &object.unwrap());
        assert_eq!(scale["metadata"], json!({"name": "web", "namespace": "shop", "resourceVersion": "7"}));
        assert_eq!(scale["spec"], json!({"replicas": 3}));
        assert_eq!(scale["status"], json!({"replicas": 2, "selector": "app=web"}));
        assert_eq!(
            patch(&scale, true).unwrap(),
            json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": 3}})
        );
    }

    #[test]
    fn complete_scale_without_replicas_means_zero() {
        assert_eq!(patch(&json!({"spec": {}}), true).unwrap()["spec"], json!({"replicas": 0}));
        assert!(patch(&json!({"spec": {}}), false).is_err(), "a patch must specify the replica count");
        assert!(patch(&json!({"spec": {"replicas": "many"}}), true).is_err());
    }
}
