//! Autoscaler status and conditions, with Kubernetes' reasons and messages.
//!
//! `currentMetrics` is written only when a value moves by more than 10% of its target, so an idle
//! Deployment causes no writes. For the same reason, a failure keeps its first message while it lasts.

use quorate_objects::object::Object;
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Value, json};

use super::metric::{Metric, Target};
use crate::{
    object::edit::{Condition, condition_field, set_condition},
    state::recommendations::{Failure, Measurement},
};

/// The state of the `AbleToScale` condition.
#[derive(Debug, Clone, Copy)]
pub(super) enum AbleToScale<'a> {
    /// The target's scale cannot be read.
    NoTarget(&'a Failure),
    /// The target's scale cannot be written.
    NotScaled(&'a Failure),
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
    /// The replica count could not be computed.
    Unknown(&'a Failure),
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

/// Sets a condition to `False`, unless it already reports the same cause.
fn set_failed(autoscaler: &mut Object, kind: &str, context: &str, cause: &Failure, wall: Timestamp) {
    let failure = cause.in_context(cause.reason, context);
    let has_reason = condition_field(autoscaler, kind, "reason") == Some(failure.reason);
    let has_cause = condition_field(autoscaler, kind, "message").is_some_and(|text| text.starts_with(&failure.summary));
    if !has_reason || !has_cause {
        set(autoscaler, kind, false, (failure.reason, &failure.to_string()), wall);
    }
}

/// Sets the `AbleToScale` condition.
pub(super) fn set_able_to_scale(autoscaler: &mut Object, able: &AbleToScale<'_>, wall: Timestamp) {
    let message;
    let details = match able {
        AbleToScale::NoTarget(failure) => {
            let context = "the HPA controller was unable to get the target's current scale";
            set_failed(autoscaler, "AbleToScale", context, failure, wall);
            return;
        }
        AbleToScale::NotScaled(failure) => {
            let context = "the HPA controller was unable to update the target scale";
            set_failed(autoscaler, "AbleToScale", context, failure, wall);
            return;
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
    set(autoscaler, "AbleToScale", true, details, wall);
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
        ScalingActive::Unknown(failure) => {
            set_failed(autoscaler, "ScalingActive", "the HPA was unable to compute the replica count", failure, wall);
            return;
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
///
/// `kubectl describe` pairs the items with `spec.metrics` by position. A failed metric before a
/// measured one therefore has an empty item, as in Kubernetes.
pub(super) fn set_current_metrics(
    autoscaler: &mut Object,
    metrics: &[Metric],
    measured: &[Result<Measurement, Failure>],
) {
    let count = measured.iter().rposition(Result::is_ok).map_or(0, |last| last + 1);
    let items = || metrics.iter().zip(measured).take(count);
    let before = autoscaler.items(&["status", "currentMetrics"]);
    let is_same = before.len() == count
        && items().zip(before).all(|((metric, measured), reported)| match measured {
            Ok(measured) => reported_value(metric, reported).is_some_and(|reported| measured.is_near(reported)),
            Err(_) => reported["type"] == "",
        });
    if !is_same {
        let statuses = items().map(|(metric, measured)| match measured {
            Ok(measured) => metric_status(metric, *measured),
            Err(_) => json!({"type": ""}),
        });
        autoscaler.set(&["status", "currentMetrics"], statuses.collect::<Vec<Value>>());
    }
}

fn metric_status(metric: &Metric, measured: Measurement) -> Value {
    let value = metric.source.quantity(measured.value).to_string();
    let current = match metric.target {
        Target::Utilization(_) => json!({"averageValue": value, "averageUtilization": measured.current}),
        Target::AverageValue(_) => json!({"averageValue": value}),
        Target::Value(_) => json!({"value": value}),
    };
    let mut source = metric.identity.clone();
    source.insert("current".to_owned(), current);
    let names = metric.source.names();
    let field = names.field;
    json!({"type": names.kind, field: source})
}

/// Returns the value in a stored metric status, in the unit of the target. Returns `None` if the
/// status belongs to another metric.
fn reported_value(metric: &Metric, reported: &Value) -> Option<i64> {
    let mut source = reported.get(metric.source.names().field)?.as_object()?.clone();
    let current = source.remove("current")?;
    if source != metric.identity {
        return None;
    }
    match metric.target {
        Target::Utilization(_) => current["averageUtilization"].as_i64(),
        Target::AverageValue(_) => metric.source.parse_amount(current["averageValue"].as_str()?).ok(),
        Target::Value(_) => metric.source.parse_amount(current["value"].as_str()?).ok(),
    }
}
