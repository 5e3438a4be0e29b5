//! Autoscaler status and conditions, with Kubernetes' reasons and messages.
//!
//! `currentMetrics` is written only when a value moves by more than 10% of its target, so an idle
//! Deployment causes no writes.

use quorate_objects::{meta::quantity::Quantity, object::Object};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Value, json};

use super::spec::{Metric, Target, parse_amount};
use crate::{
    object::edit::{Condition, set_condition},
    state::recommendations::AverageUsage,
};

/// The state of the `AbleToScale` condition.
#[derive(Debug, Clone, Copy)]
pub(super) enum AbleToScale<'a> {
    /// The target was not found. Holds the message.
    NoTarget(&'a str),
    /// The target exists.
    TargetFound,
    /// Stabilisation did not change the recommendation.
    Ready,
    /// A lower recent recommendation applies.
    ScaleUpStabilized,
    /// A higher recent recommendation applies.
    ScaleDownStabilized,
    /// The target was scaled to this count.
    Scaled(i64),
}

/// The state of the `ScalingActive` condition.
#[derive(Debug, Clone, Copy)]
pub(super) enum ScalingActive<'a> {
    /// The replica count was computed from this metric.
    ValidMetric(&'a str),
    /// The target is scaled to zero.
    Disabled,
    /// The replica count could not be computed. Holds the cause.
    Unknown(&'a str),
}

/// The limit that keeps the replica count from following the recommendation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScalingLimit {
    WithinRange,
    TooMany,
    TooFew,
    ScaleUpRate,
    ScaleDownRate,
}

fn set(autoscaler: &mut Object, kind: &str, status: bool, (reason, message): (&str, &str), wall: Timestamp) {
    let status = if status { "True" } else { "False" };
    set_condition(autoscaler, Condition { kind, status, reason, message }, wall);
}

/// Sets the `AbleToScale` condition.
pub(super) fn set_able_to_scale(autoscaler: &mut Object, able: &AbleToScale<'_>, wall: Timestamp) {
    let message;
    let details = match able {
        AbleToScale::NoTarget(missing) => {
            message = format!("the HPA controller was unable to get the target's current scale: {missing}");
            ("FailedGetScale", message.as_str())
        }
        AbleToScale::TargetFound => {
            ("SucceededGetScale", "the HPA controller was able to get the target's current scale")
        }
        AbleToScale::Ready => ("ReadyForNewScale", "recommended size matches current size"),
        AbleToScale::ScaleUpStabilized => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        AbleToScale::ScaleDownStabilized => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
        AbleToScale::Scaled(replicas) => {
            message = format!("the HPA controller was able to update the target scale to {replicas}");
            ("SucceededRescale", message.as_str())
        }
    };
    set(autoscaler, "AbleToScale", !matches!(able, AbleToScale::NoTarget(_)), details, wall);
}

/// Sets the `ScalingActive` condition.
pub(super) fn set_scaling_active(autoscaler: &mut Object, active: &ScalingActive<'_>, wall: Timestamp) {
    let (is_active, reason, message) = match active {
        ScalingActive::ValidMetric(metric) => {
            let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
            (true, "ValidMetricFound", message)
        }
        ScalingActive::Disabled => {
            let message = "scaling is disabled since the replica count of the target is zero".to_owned();
            (false, "ScalingDisabled", message)
        }
        ScalingActive::Unknown(why) => {
            let message = format!("the HPA was unable to compute the replica count: {why}");
            (false, "FailedGetResourceMetric", message)
        }
    };
    set(autoscaler, "ScalingActive", is_active, (reason, &message), wall);
}

/// Sets the `ScalingLimited` condition.
pub(super) fn set_scaling_limited(autoscaler: &mut Object, limited: ScalingLimit, wall: Timestamp) {
    let details = match limited {
        ScalingLimit::WithinRange => ("DesiredWithinRange", "the desired count is within the acceptable range"),
        ScalingLimit::TooMany => {
            ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
        }
        ScalingLimit::TooFew => ("TooFewReplicas", "the desired replica count is less than the minimum replica count"),
        ScalingLimit::ScaleUpRate => {
            ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        }
        ScalingLimit::ScaleDownRate => {
            ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        }
    };
    set(autoscaler, "ScalingLimited", limited != ScalingLimit::WithinRange, details, wall);
}

/// Sets `lastScaleTime`.
pub(super) fn set_last_scale_time(autoscaler: &mut Object, wall: Timestamp) {
    autoscaler.set(&["status", "lastScaleTime"], rfc3339(wall));
}

/// Sets the replica counts and `observedGeneration`.
pub(super) fn set_replicas(autoscaler: &mut Object, replicas: i64) {
    let generation = autoscaler.generation();
    autoscaler.merge(&json!({"status": {
        "observedGeneration": generation,
        "currentReplicas": replicas,
        "desiredReplicas": replicas,
    }}));
}

/// Sets `currentMetrics`, unless every value is within the tolerance of the stored one.
pub(super) fn set_current_metrics(autoscaler: &mut Object, metrics: &[Metric], measured: &[Option<AverageUsage>]) {
    let before = autoscaler.items(&["status", "currentMetrics"]);
    let known: Vec<_> = metrics.iter().zip(measured).filter_map(|(metric, mean)| Some((metric, (*mean)?))).collect();
    let same = before.len() == known.len()
        && known.iter().zip(before).all(|((metric, mean), reported)| {
            reported_value(metric, reported).is_some_and(|reported| mean.is_near(reported))
        });
    if !same {
        let reported: Vec<Value> = known.iter().map(|(metric, mean)| metric_status(metric, *mean)).collect();
        autoscaler.set(&["status", "currentMetrics"], reported);
    }
}

fn source_type(metric: &Metric) -> (&'static str, &'static str) {
    if metric.container.is_some() { ("ContainerResource", "containerResource") } else { ("Resource", "resource") }
}

fn metric_status(metric: &Metric, mean: AverageUsage) -> Value {
    let value = Quantity::from_amount(&metric.resource, mean.value);
    let mut current = json!({"averageValue": value.to_string()});
    if let Target::Utilization(_) = metric.target {
        current["averageUtilization"] = mean.current.into();
    }
    let mut source = json!({"name": metric.resource, "current": current});
    if let Some(container) = &metric.container {
        source["container"] = container.as_str().into();
    }
    let (kind, field) = source_type(metric);
    json!({"type": kind, field: source})
}

/// Returns the value in a stored metric status, in the unit of the target. Returns `None` if the
/// status belongs to another metric.
fn reported_value(metric: &Metric, reported: &Value) -> Option<i64> {
    let source = reported.get(source_type(metric).1)?;
    let text = |field: &str| source.get(field).and_then(Value::as_str);
    if text("name") != Some(&metric.resource) || text("container") != metric.container.as_deref() {
        return None;
    }
    match metric.target {
        Target::Utilization(_) => source.pointer("/current/averageUtilization")?.as_i64(),
        Target::Value(_) => parse_amount(&metric.resource, source.pointer("/current/averageValue")?.as_str()?).ok(),
    }
}
