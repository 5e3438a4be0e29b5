//! The group `autoscaling`.
//! Source: kubernetes `pkg/apis/autoscaling/validation/validation.go`, as far as fields are honoured.

use quorate_objects::{
    k8s::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscaler, MetricSpec, MetricTarget},
    kinds::{Kind, SCALED},
    meta::quantity::Quantity,
};

use super::{apps::MAX_REPLICAS, rules};
use crate::errors::{Problem, cut};

/// The most metrics of one autoscaler.
const MAX_METRICS: usize = 16;

/// The longest time an autoscaler looks back, and the longest period of a policy, in seconds.
const MAX_WINDOW: i32 = 3600;
const MAX_PERIOD: i32 = 1800;

pub(super) fn autoscaler(autoscaler: &HorizontalPodAutoscaler, problems: &mut Vec<Problem>) {
    let Some(spec) = &autoscaler.spec else {
        problems.push(Problem::new("spec", "is missing: an autoscaler needs something to scale"));
        return;
    };
    let target = &spec.scale_target_ref;
    let kind = Kind::of(target.api_version.as_deref().unwrap_or_default(), &target.kind);
    if !kind.is_some_and(|kind| SCALED.contains(&kind)) {
        let version = target.api_version.as_deref().unwrap_or_default();
        let known: Vec<_> = SCALED.iter().map(|kind| format!("{} {}", kind.api_version(), kind.kind)).collect();
        let sentence = format!("names `{} {}`, which has no number of replicas", cut(version), cut(&target.kind));
        problems.push(Problem::new("spec.scaleTargetRef", sentence).hint(format!("name one of {}", known.join(", "))));
    }
    if target.name.is_empty() {
        problems.push(Problem::new("spec.scaleTargetRef.name", "is missing"));
    }
    rules::number("spec.maxReplicas", spec.max_replicas, 1..=MAX_REPLICAS, problems);
    if let Some(least) = spec.min_replicas {
        rules::number("spec.minReplicas", least, 1..=MAX_REPLICAS, problems);
        if least > spec.max_replicas {
            problems.push(Problem::new("spec.minReplicas", "must not be more than `maxReplicas`"));
        }
    }
    let metrics = spec.metrics.as_deref().unwrap_or_default();
    if metrics.len() > MAX_METRICS {
        let sentence = format!("has {} metrics, at most {MAX_METRICS} are allowed", metrics.len());
        problems.push(Problem::new("spec.metrics", sentence));
    }
    for (index, given) in metrics.iter().enumerate() {
        metric(&format!("spec.metrics[{index}]"), given, problems);
    }
    let Some(behavior) = &spec.behavior else { return };
    for (field, rules) in [("scaleUp", &behavior.scale_up), ("scaleDown", &behavior.scale_down)] {
        if let Some(rules) = rules {
            pace(&format!("spec.behavior.{field}"), rules, problems);
        }
    }
}

fn metric(path: &str, metric: &MetricSpec, problems: &mut Vec<Problem>) {
    let sources = [("resource", metric.resource.is_some()), ("containerResource", metric.container_resource.is_some())];
    rules::exactly_one(path, &sources, problems);
    let (kind, field, name, target) = match (&metric.resource, &metric.container_resource) {
        (Some(whole), _) => ("Resource", "resource", &whole.name, &whole.target),
        (None, Some(one)) => ("ContainerResource", "containerResource", &one.name, &one.target),
        (None, None) => return,
    };
    rules::one_of(&format!("{path}.type"), Some(&metric.type_), &[kind], problems);
    let path = format!("{path}.{field}");
    rules::one_of(&format!("{path}.name"), Some(name), &["cpu", "memory"], problems);
    self::target(&format!("{path}.target"), target, problems);
}

fn target(path: &str, target: &MetricTarget, problems: &mut Vec<Problem>) {
    let given = [
        ("averageUtilization", target.average_utilization.is_some()),
        ("averageValue", target.average_value.is_some()),
    ];
    rules::exactly_one(path, &given, problems);
    let fitting = match target.average_utilization {
        Some(_) => "Utilization",
        None => "AverageValue",
    };
    rules::one_of(&format!("{path}.type"), Some(&target.type_), &[fitting], problems);
    if let Some(percent) = target.average_utilization {
        rules::number(&format!("{path}.averageUtilization"), percent, 1..=i32::MAX, problems);
    }
    let value = target.average_value.as_ref().and_then(|value| value.0.parse::<Quantity>().ok());
    if value.is_some_and(|value| value <= Quantity::ZERO) {
        problems.push(Problem::new(&format!("{path}.averageValue"), "must be more than nothing"));
    }
}

fn pace(path: &str, given: &HPAScalingRules, problems: &mut Vec<Problem>) {
    if let Some(window) = given.stabilization_window_seconds {
        rules::number(&format!("{path}.stabilizationWindowSeconds"), window, 0..=MAX_WINDOW, problems);
    }
    rules::one_of(
        &format!("{path}.selectPolicy"),
        given.select_policy.as_deref(),
        &["Max", "Min", "Disabled"],
        problems,
    );
    for (index, policy) in given.policies.iter().flatten().enumerate() {
        let path = format!("{path}.policies[{index}]");
        rules::one_of(&format!("{path}.type"), Some(&policy.type_), &["Pods", "Percent"], problems);
        rules::number(&format!("{path}.value"), policy.value, 1..=i32::MAX, problems);
        rules::number(&format!("{path}.periodSeconds"), policy.period_seconds, 1..=MAX_PERIOD, problems);
    }
}
