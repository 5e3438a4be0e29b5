//! What an autoscaler's status says, in Kubernetes' words.
//!
//! Invariant: what was measured is written only when it moved by more than a tenth of its target: a deployment that idles writes nothing.

use quorate_objects::{meta::quantity::Quantity, object::Object};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Value, json};

use super::{
    replica_calculator::Mean,
    spec::{Metric, Target, amount},
};
use crate::object::edit::{Condition, set_condition};

/// Whether it can scale.
#[derive(Debug, Clone, Copy)]
pub(super) enum Able<'a> {
    /// There is nothing to scale, and why.
    NoTarget(&'a str),
    /// There is something to scale.
    Target,
    /// Nothing holds it back.
    Ready,
    /// A lower recommendation of late holds.
    HeldDown,
    /// A higher recommendation of late holds.
    HeldUp,
    /// It did, to so many.
    Scaled(i64),
}

/// Whether it knows how many replicas there should be.
#[derive(Debug, Clone, Copy)]
pub(super) enum Active<'a> {
    /// By this metric.
    By(&'a str),
    /// The target is scaled to nothing.
    Disabled,
    /// It does not, and why.
    Unknown(&'a str),
}

/// What keeps the number of replicas from being as recommended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limited {
    No,
    TooMany,
    TooFew,
    Rising,
    Falling,
}

fn set(autoscaler: &mut Object, kind: &str, status: bool, (reason, message): (&str, &str), wall: Timestamp) {
    let status = if status { "True" } else { "False" };
    set_condition(autoscaler, Condition { kind, status, reason, message }, wall);
}

/// Says whether it can scale.
pub(super) fn able(autoscaler: &mut Object, able: &Able<'_>, wall: Timestamp) {
    let message;
    let said = match able {
        Able::NoTarget(missing) => {
            message = format!("the HPA controller was unable to get the target's current scale: {missing}");
            ("FailedGetScale", message.as_str())
        }
        Able::Target => ("SucceededGetScale", "the HPA controller was able to get the target's current scale"),
        Able::Ready => ("ReadyForNewScale", "recommended size matches current size"),
        Able::HeldDown => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        Able::HeldUp => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
        Able::Scaled(replicas) => {
            message = format!("the HPA controller was able to update the target scale to {replicas}");
            ("SucceededRescale", message.as_str())
        }
    };
    set(autoscaler, "AbleToScale", !matches!(able, Able::NoTarget(_)), said, wall);
}

/// Says whether it knows how many replicas there should be.
pub(super) fn active(autoscaler: &mut Object, active: &Active<'_>, wall: Timestamp) {
    let (is_active, reason, message) = match active {
        Active::By(metric) => {
            let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
            (true, "ValidMetricFound", message)
        }
        Active::Disabled => {
            let message = "scaling is disabled since the replica count of the target is zero".to_owned();
            (false, "ScalingDisabled", message)
        }
        Active::Unknown(why) => {
            let message = format!("the HPA was unable to compute the replica count: {why}");
            (false, "FailedGetResourceMetric", message)
        }
    };
    set(autoscaler, "ScalingActive", is_active, (reason, &message), wall);
}

/// Says what it is limited by.
pub(super) fn limited(autoscaler: &mut Object, limited: Limited, wall: Timestamp) {
    let said = match limited {
        Limited::No => ("DesiredWithinRange", "the desired count is within the acceptable range"),
        Limited::TooMany => ("TooManyReplicas", "the desired replica count is more than the maximum replica count"),
        Limited::TooFew => ("TooFewReplicas", "the desired replica count is less than the minimum replica count"),
        Limited::Rising => {
            ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        }
        Limited::Falling => {
            ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        }
    };
    set(autoscaler, "ScalingLimited", limited != Limited::No, said, wall);
}

/// Says when it last scaled.
pub(super) fn scaled(autoscaler: &mut Object, wall: Timestamp) {
    autoscaler.set(&["status", "lastScaleTime"], rfc3339(wall));
}

/// Says how many replicas there are to be.
pub(super) fn count(autoscaler: &mut Object, replicas: i64) {
    let generation = autoscaler.generation();
    autoscaler.merge(&json!({"status": {
        "observedGeneration": generation,
        "currentReplicas": replicas,
        "desiredReplicas": replicas,
    }}));
}

/// Says what was measured, if it is something else than before.
pub(super) fn measured(autoscaler: &mut Object, metrics: &[Metric], measured: &[Option<Mean>]) {
    let before = autoscaler.items(&["status", "currentMetrics"]);
    let known: Vec<_> = metrics.iter().zip(measured).filter_map(|(metric, mean)| Some((metric, (*mean)?))).collect();
    let same = before.len() == known.len()
        && known
            .iter()
            .zip(before)
            .all(|((metric, mean), told)| told_of(metric, told).is_some_and(|told| mean.is_near(told)));
    if !same {
        let told: Vec<Value> = known.iter().map(|(metric, mean)| tell(metric, *mean)).collect();
        autoscaler.set(&["status", "currentMetrics"], told);
    }
}

fn place(metric: &Metric) -> (&'static str, &'static str) {
    if metric.container.is_some() { ("ContainerResource", "containerResource") } else { ("Resource", "resource") }
}

fn tell(metric: &Metric, mean: Mean) -> Value {
    let value = Quantity::of(&metric.resource, mean.value);
    let mut current = json!({"averageValue": value.to_string()});
    if let Target::Utilization(_) = metric.target {
        current["averageUtilization"] = mean.current.into();
    }
    let mut source = json!({"name": metric.resource, "current": current});
    if let Some(container) = &metric.container {
        source["container"] = container.as_str().into();
    }
    let (kind, field) = place(metric);
    json!({"type": kind, field: source})
}

/// What was told of a metric before, in the unit of its target; `None` if that was another.
fn told_of(metric: &Metric, told: &Value) -> Option<i64> {
    let source = told.get(place(metric).1)?;
    let text = |field: &str| source.get(field).and_then(Value::as_str);
    if text("name") != Some(&metric.resource) || text("container") != metric.container.as_deref() {
        return None;
    }
    match metric.target {
        Target::Utilization(_) => source.pointer("/current/averageUtilization")?.as_i64(),
        Target::Value(_) => amount(&metric.resource, source.pointer("/current/averageValue")?.as_str()?).ok(),
    }
}
