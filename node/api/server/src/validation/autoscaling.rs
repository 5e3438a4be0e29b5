//! Validation for the `autoscaling` group.
//!
//! Source: kubernetes `pkg/apis/autoscaling/validation/validation.go`, for the supported fields.

use quorate_objects::{
    k8s::{
        api::autoscaling::v2::{
            ExternalMetricSource, HPAScalingRules, HorizontalPodAutoscaler, MetricIdentifier, MetricSpec, MetricTarget,
            ObjectMetricSource, PodsMetricSource,
        },
        apimachinery::pkg::api::resource::Quantity as Text,
    },
    kinds::{SCALABLE, is_custom_api_version},
    meta::quantity::Quantity,
};
use quorate_policy::workload::autoscaler::builtin_target;

use super::{UnionReasons, apps::MAX_REPLICAS, rules};
use crate::errors::{FieldError, truncate};

/// Maximum number of metrics per autoscaler.
const MAX_METRICS: usize = 16;

/// Maximum length in bytes of a name that becomes a segment of a URL path.
const MAX_SEGMENT: usize = 1024;

/// Maximum stabilization window and maximum policy period, in seconds.
const MAX_WINDOW: i32 = 3600;
const MAX_PERIOD: i32 = 1800;

pub(crate) fn autoscaler(autoscaler: &HorizontalPodAutoscaler, errors: &mut Vec<FieldError>) {
    let Some(spec) = &autoscaler.spec else {
        errors.push(FieldError::required("spec", "is missing: an autoscaler requires a scale target"));
        return;
    };
    let target = &spec.scale_target_ref;
    let version = target.api_version.as_deref().unwrap_or_default();
    // The definition of a custom kind may be installed later, so the controller checks those.
    if builtin_target(version, &target.kind).is_none() && !is_custom_api_version(version) {
        let known: Vec<_> = SCALABLE.iter().map(|kind| format!("{} {}", kind.api_version(), kind.kind)).collect();
        let message = format!("refers to `{} {}`, which cannot be scaled", truncate(version), truncate(&target.kind));
        let hint = format!("use one of {}, or a custom resource with a `scale` subresource", known.join(", "));
        errors.push(FieldError::not_supported("spec.scaleTargetRef", message).hint(hint));
    } else {
        path_segment("spec.scaleTargetRef.kind", &target.kind, errors);
    }
    path_segment("spec.scaleTargetRef.name", &target.name, errors);
    rules::number("spec.maxReplicas", spec.max_replicas, 1..=MAX_REPLICAS, errors);
    if let Some(least) = spec.min_replicas {
        rules::number("spec.minReplicas", least, 1..=MAX_REPLICAS, errors);
        if least > spec.max_replicas {
            errors.push(FieldError::invalid("spec.minReplicas", "must not be greater than `maxReplicas`"));
        }
    }
    let metrics = spec.metrics.as_deref().unwrap_or_default();
    if metrics.len() > MAX_METRICS {
        let message = format!("has {} metrics, at most {MAX_METRICS} are allowed", metrics.len());
        errors.push(FieldError::too_many("spec.metrics", message));
    }
    for (index, given) in metrics.iter().enumerate() {
        metric(&format!("spec.metrics[{index}]"), given, errors);
    }
    let Some(behavior) = &spec.behavior else { return };
    for (field, rules) in [("scaleUp", &behavior.scale_up), ("scaleDown", &behavior.scale_down)] {
        if let Some(rules) = rules {
            scaling_rules(&format!("spec.behavior.{field}"), rules, errors);
        }
    }
}

/// Validates a name that becomes one segment of a request's path.
fn path_segment(path: &str, name: &str, errors: &mut Vec<FieldError>) {
    if name.is_empty() {
        errors.push(FieldError::required(path, "is missing"));
    } else if name.len() > MAX_SEGMENT {
        errors.push(FieldError::too_long(path, format!("has {} bytes, at most {MAX_SEGMENT} are allowed", name.len())));
    } else if matches!(name, "." | "..") || name.contains(['/', '%']) {
        errors.push(FieldError::invalid(path, "must not be `.` or `..`, or contain `/` or `%`"));
    }
}

fn metric(path: &str, metric: &MetricSpec, errors: &mut Vec<FieldError>) {
    let sources = [
        ("resource", metric.resource.is_some()),
        ("containerResource", metric.container_resource.is_some()),
        ("pods", metric.pods.is_some()),
        ("object", metric.object.is_some()),
        ("external", metric.external.is_some()),
    ];
    rules::exactly_one(path, &sources, UnionReasons::REQUIRED_OR_FORBIDDEN, errors);
    let check_type = |kind: &str, errors: &mut Vec<FieldError>| {
        rules::one_of(&format!("{path}.type"), Some(&metric.type_), &[kind], errors);
    };
    if let Some(whole) = &metric.resource {
        check_type("Resource", errors);
        resource_source(&format!("{path}.resource"), &whole.name, &whole.target, errors);
    } else if let Some(one) = &metric.container_resource {
        check_type("ContainerResource", errors);
        resource_source(&format!("{path}.containerResource"), &one.name, &one.target, errors);
    } else if let Some(pods) = &metric.pods {
        check_type("Pods", errors);
        pods_source(&format!("{path}.pods"), pods, errors);
    } else if let Some(object) = &metric.object {
        check_type("Object", errors);
        object_source(&format!("{path}.object"), object, errors);
    } else if let Some(external) = &metric.external {
        check_type("External", errors);
        external_source(&format!("{path}.external"), external, errors);
    }
}

fn resource_source(path: &str, name: &str, target: &MetricTarget, errors: &mut Vec<FieldError>) {
    rules::required_one_of(&format!("{path}.name"), name, &["cpu", "memory"], errors);
    resource_target(&format!("{path}.target"), target, errors);
}

fn pods_source(path: &str, source: &PodsMetricSource, errors: &mut Vec<FieldError>) {
    adapter_metric(path, &source.metric, &source.target, errors);
    if source.target.average_value.is_none() {
        errors.push(FieldError::required(&format!("{path}.target.averageValue"), "is required for a metric of pods"));
    }
}

fn object_source(path: &str, source: &ObjectMetricSource, errors: &mut Vec<FieldError>) {
    path_segment(&format!("{path}.describedObject.kind"), &source.described_object.kind, errors);
    path_segment(&format!("{path}.describedObject.name"), &source.described_object.name, errors);
    adapter_metric(path, &source.metric, &source.target, errors);
    let (field, value) = match source.target.type_.as_str() {
        "Value" => ("value", &source.target.value),
        _ => ("averageValue", &source.target.average_value),
    };
    if value.is_none() {
        let message = format!("is required when the type is `{}`", truncate(&source.target.type_));
        errors.push(FieldError::required(&format!("{path}.target.{field}"), message));
    }
}

fn external_source(path: &str, source: &ExternalMetricSource, errors: &mut Vec<FieldError>) {
    adapter_metric(path, &source.metric, &source.target, errors);
    let given = [("value", source.target.value.is_some()), ("averageValue", source.target.average_value.is_some())];
    rules::exactly_one(&format!("{path}.target"), &given, UnionReasons::REQUIRED_OR_FORBIDDEN, errors);
}

/// Validates what the sources `pods`, `object` and `external` have in common.
fn adapter_metric(path: &str, metric: &MetricIdentifier, target: &MetricTarget, errors: &mut Vec<FieldError>) {
    path_segment(&format!("{path}.metric.name"), &metric.name, errors);
    rules::label_selector(&format!("{path}.metric.selector"), metric.selector.as_ref(), errors);
    // Kubernetes accepts a type that does not fit the value, and published charts rely on that.
    rules::one_of_as(
        rules::required_or_invalid(&target.type_),
        &format!("{path}.target.type"),
        Some(&target.type_),
        &["Utilization", "Value", "AverageValue"],
        errors,
    );
    positive_amounts(&format!("{path}.target"), target, errors);
}

fn resource_target(path: &str, target: &MetricTarget, errors: &mut Vec<FieldError>) {
    let given = [
        ("averageUtilization", target.average_utilization.is_some()),
        ("averageValue", target.average_value.is_some()),
    ];
    rules::exactly_one(path, &given, UnionReasons::REQUIRED_OR_FORBIDDEN, errors);
    let fitting = match target.average_utilization {
        Some(_) => "Utilization",
        None => "AverageValue",
    };
    rules::one_of_as(
        rules::required_or_invalid(&target.type_),
        &format!("{path}.type"),
        Some(&target.type_),
        &[fitting],
        errors,
    );
    positive_amounts(path, target, errors);
}

fn positive_amounts(path: &str, target: &MetricTarget, errors: &mut Vec<FieldError>) {
    if let Some(percent) = target.average_utilization {
        rules::number(&format!("{path}.averageUtilization"), percent, 1..=i32::MAX, errors);
    }
    for (field, value) in [("value", &target.value), ("averageValue", &target.average_value)] {
        let value = value.as_ref().and_then(|Text(text)| text.parse::<Quantity>().ok());
        if value.is_some_and(|value| value <= Quantity::ZERO) {
            errors.push(FieldError::invalid(&format!("{path}.{field}"), "must be greater than 0"));
        }
    }
}

fn scaling_rules(path: &str, given: &HPAScalingRules, errors: &mut Vec<FieldError>) {
    if let Some(window) = given.stabilization_window_seconds {
        rules::number(&format!("{path}.stabilizationWindowSeconds"), window, 0..=MAX_WINDOW, errors);
    }
    rules::one_of(&format!("{path}.selectPolicy"), given.select_policy.as_deref(), &["Max", "Min", "Disabled"], errors);
    for (index, policy) in given.policies.iter().flatten().enumerate() {
        let path = format!("{path}.policies[{index}]");
        rules::one_of(&format!("{path}.type"), Some(&policy.type_), &["Pods", "Percent"], errors);
        rules::number(&format!("{path}.value"), policy.value, 1..=i32::MAX, errors);
        rules::number(&format!("{path}.periodSeconds"), policy.period_seconds, 1..=MAX_PERIOD, errors);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::testing::{TestCluster, autoscaler};

    #[test]
    fn metrics_of_adapters_are_validated() {
        let load = json!({"name": "load"});
        let value = json!({"type": "Value", "value": "1"});
        let average = json!({"type": "AverageValue", "averageValue": "1"});
        let service = json!({"apiVersion": "v1", "kind": "Service", "name": "web"});
        let external = |metric: &Value, target: &Value| json!({"type": "External", "external": {"metric": metric, "target": target}});
        let object = |object: &Value, target: &Value| json!({"type": "Object", "object": {"describedObject": object, "metric": load, "target": target}});
        let selector = json!({"matchLabels": {"queue": "a,b=c"}});
        for (metric, invalid_field) in [
            (json!({"type": "Pods", "pods": {"metric": load, "target": average}}), None),
            (object(&service, &value), None),
            (object(&service, &json!({"type": "AverageValue", "value": "1"})), Some("object.target.averageValue")),
            (object(&json!({"kind": "Service", "name": ".."}), &value), Some("object.describedObject.name")),
            (external(&json!({"name": "pubsub.example.com|undelivered"}), &average), None),
            (external(&json!({"name": "../other"}), &value), Some("external.metric.name")),
            (external(&json!({"name": "load", "selector": selector}), &value), Some("external.metric.selector")),
            (external(&load, &json!({"type": "Value", "value": "0"})), Some("external.target.value")),
            (external(&load, &json!({"type": "Value", "value": "1", "averageValue": "1"})), Some("external.target")),
        ] {
            let mut manifest = autoscaler("web");
            manifest["spec"]["metrics"] = json!([metric]);
            let error = TestCluster::new().create(&manifest).err().map(|error| error.because);
            match invalid_field {
                None => assert_eq!(error, None),
                Some(field) => {
                    let error = error.unwrap_or_default();
                    assert!(error.starts_with(&format!("`spec.metrics[0].{field}`")), "{metric}: {error}");
                }
            }
        }
    }
}
