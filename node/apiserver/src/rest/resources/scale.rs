//! The number of replicas of an object, as `autoscaling/v1` has it: `kubectl scale` and autoscalers speak only of that.
//!
//! Invariant: whatever the object, its scale looks the same.

use quorate_objects::{
    k8s::apimachinery::pkg::apis::meta::v1::LabelSelector, meta::selector::Selector, object::Object,
};
use serde_json::{Map, Value, json};

use crate::rest::status::Failure;

/// What a scale has of the object's metadata.
const METADATA: [&str; 5] = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];

/// The scale of an object.
pub(crate) fn of(object: &Object) -> Value {
    let metadata = METADATA.iter().filter_map(|field| {
        let value = object.at(&["metadata", field])?.clone();
        Some(((*field).to_owned(), value))
    });
    let metadata: Map<String, Value> = metadata.collect();
    let replicas = |part: &str| object.at(&[part, "replicas"]).cloned().unwrap_or_else(|| json!(0));
    let labels = object.at(&["spec", "selector"]).cloned();
    let labels = labels.and_then(|labels| serde_json::from_value::<LabelSelector>(labels).ok()).unwrap_or_default();
    let selector = Selector::of_label_selector(&labels).unwrap_or_default();
    json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": {"replicas": replicas("spec")},
        "status": {"replicas": replicas("status"), "selector": selector.to_string()},
    })
}

/// The merge patch that gives an object the replicas of a scale; with the scale's `resourceVersion`, only if the object was last written then.
/// Programs in Go leave out a 0 of a `whole` scale.
pub(crate) fn patch(scale: &Value, whole: bool) -> Result<Value, Failure> {
    let named = scale.pointer("/spec/replicas").map_or_else(|| whole.then_some(0), Value::as_u64);
    let Some(replicas) = named else {
        return Err(Failure::bad("`spec.replicas` of the scale is missing, or no number of replicas"));
    };
    let seen = scale.pointer("/metadata/resourceVersion");
    Ok(json!({"metadata": {"resourceVersion": seen}, "spec": {"replicas": replicas}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_autoscaler_finds_the_pods_of_a_deployment_by_its_scale() {
        let object = Object::from_value(json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "shop", "labels": {"x": "1"}, "resourceVersion": "7"},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}},
            "status": {"replicas": 2},
        }));
        let scale = of(&object.unwrap());
        assert_eq!(scale["metadata"], json!({"name": "web", "namespace": "shop", "resourceVersion": "7"}));
        assert_eq!(scale["spec"], json!({"replicas": 3}));
        assert_eq!(scale["status"], json!({"replicas": 2, "selector": "app=web"}));
        assert_eq!(
            patch(&scale, true).unwrap(),
            json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": 3}})
        );
    }

    #[test]
    fn kubectl_scales_to_none_by_a_scale_that_names_no_number() {
        assert_eq!(patch(&json!({"spec": {}}), true).unwrap()["spec"], json!({"replicas": 0}));
        assert!(patch(&json!({"spec": {}}), false).is_err(), "a patch says what it changes");
        assert!(patch(&json!({"spec": {"replicas": "many"}}), true).is_err());
    }
}
