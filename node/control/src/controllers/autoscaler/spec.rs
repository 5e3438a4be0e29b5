//! What an autoscaler asks for, read once, with Kubernetes' defaults.
//!
//! Invariant: what cannot be read is an error with its reason; nothing is scaled by a guess.

use std::time::Duration;

use quorate_objects::{
    k8s::{
        api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerSpec, MetricSpec, MetricTarget},
        apimachinery::pkg::api::resource::Quantity as Text,
    },
    kinds::{Kind, SCALED},
    meta::quantity::Quantity,
    object::Object,
};

use crate::object::edit::view;

/// For how long the highest recommendation holds before pods are taken away, if the autoscaler does not say.
const DOWN_WINDOW: Duration = Duration::from_secs(300);

/// How long a step of the usual policies takes.
const PERIOD: Duration = Duration::from_secs(15);

/// An autoscaler's spec.
#[derive(Debug)]
pub(super) struct Wanted {
    /// What it scales.
    pub(super) kind: &'static Kind,
    /// The name of that.
    pub(super) name: String,
    pub(super) least: i64,
    pub(super) most: i64,
    pub(super) metrics: Vec<Metric>,
    pub(super) up: Rules,
    pub(super) down: Rules,
}

/// What is measured, and how much of it there should be.
#[derive(Debug, Clone)]
pub(super) struct Metric {
    /// `cpu` or `memory`.
    pub(super) resource: String,
    /// Only this container counts.
    pub(super) container: Option<String>,
    pub(super) target: Target,
}

/// How much a pod should use in the mean.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target {
    /// So many percent of what it requests.
    Utilization(i64),
    /// So much: thousandths of a core, or bytes.
    Value(i64),
}

/// How fast the number of replicas may change in one direction.
#[derive(Debug)]
pub(super) struct Rules {
    /// For how long the most careful recommendation holds.
    pub(super) window: Duration,
    pub(super) select: Select,
    pub(super) policies: Vec<Policy>,
}

/// Which of several policies counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Select {
    /// The one that allows the largest change.
    Max,
    /// The one that allows the smallest.
    Min,
    /// None: no change.
    Disabled,
}

/// How many pods may come or go within a time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy {
    pub(super) amount: Amount,
    pub(super) period: Duration,
}

/// A number of pods.
#[derive(Debug, Clone, Copy)]
pub(super) enum Amount {
    Pods(i64),
    Percent(i64),
}

impl Wanted {
    /// Reads an autoscaler.
    ///
    /// # Errors
    /// In words, if something of it cannot be read.
    pub(super) fn of(autoscaler: &Object) -> Result<Self, String> {
        let spec: HorizontalPodAutoscalerSpec =
            view(autoscaler, &["spec"]).map_err(|error| format!("it cannot be read: {error}"))?;
        let target = spec.scale_target_ref;
        let kind = Kind::of(target.api_version.as_deref().unwrap_or_default(), &target.kind);
        let kind = kind.filter(|kind| SCALED.contains(kind));
        let behavior = spec.behavior.unwrap_or_default();
        let usual = |amount| Policy { amount, period: PERIOD };
        Ok(Self {
            kind: kind.ok_or_else(|| format!("a {} has no number of replicas", target.kind))?,
            name: target.name,
            least: spec.min_replicas.unwrap_or(1).into(),
            most: spec.max_replicas.into(),
            metrics: spec.metrics.unwrap_or_default().into_iter().map(metric).collect::<Result<_, _>>()?,
            up: rules(behavior.scale_up, Duration::ZERO, &[usual(Amount::Pods(4)), usual(Amount::Percent(100))]),
            down: rules(behavior.scale_down, DOWN_WINDOW, &[usual(Amount::Percent(100))]),
        })
    }

    /// How far back recommendations matter.
    pub(super) fn memory(&self) -> Duration {
        let rules = [&self.up, &self.down];
        let periods = rules.iter().flat_map(|rules| &rules.policies).map(|policy| policy.period);
        rules.iter().map(|rules| rules.window).chain(periods).max().unwrap_or_default()
    }
}

impl Metric {
    /// What it is called where it is told why something was scaled, as in Kubernetes.
    pub(super) fn told(&self) -> String {
        let whose = if self.container.is_some() { "container resource" } else { "resource" };
        match self.target {
            Target::Utilization(_) => format!("{} {whose} utilization (percentage of request)", self.resource),
            Target::Value(_) => format!("{} {whose}", self.resource),
        }
    }
}

/// An amount of a resource: thousandths of a core, or bytes.
///
/// # Errors
/// If it is no quantity.
pub(super) fn amount(resource: &str, text: &str) -> Result<i64, String> {
    let quantity: Quantity =
        text.parse().map_err(|error| format!("its amount of {resource} cannot be read: {error}"))?;
    Ok(quantity.counted(resource))
}

fn metric(spec: MetricSpec) -> Result<Metric, String> {
    let (resource, container, target) = match (spec.resource, spec.container_resource) {
        (Some(whole), _) => (whole.name, None, whole.target),
        (None, Some(one)) => (one.name, Some(one.container), one.target),
        (None, None) => return Err(format!("it goes by a metric of type {}, which is not measured", spec.type_)),
    };
    let target = match target {
        MetricTarget { average_utilization: Some(percent), .. } => Target::Utilization(percent.into()),
        MetricTarget { average_value: Some(Text(text)), .. } => Target::Value(amount(&resource, &text)?),
        _ => return Err(format!("it does not say how much {resource} there should be")),
    };
    Ok(Metric { resource, container, target })
}

fn rules(given: Option<HPAScalingRules>, window: Duration, usual: &[Policy]) -> Rules {
    let given = given.unwrap_or_default();
    let seconds = |seconds: i32| Duration::from_secs(seconds.max(0).unsigned_abs().into());
    let policies = given.policies.unwrap_or_default().into_iter().map(|policy| Policy {
        amount: if policy.type_ == "Percent" {
            Amount::Percent(policy.value.into())
        } else {
            Amount::Pods(policy.value.into())
        },
        period: seconds(policy.period_seconds),
    });
    let policies: Vec<_> = policies.collect();
    Rules {
        window: given.stabilization_window_seconds.map_or(window, seconds),
        select: match given.select_policy.as_deref() {
            Some("Min") => Select::Min,
            Some("Disabled") => Select::Disabled,
            _ => Select::Max,
        },
        policies: if policies.is_empty() { usual.to_vec() } else { policies },
    }
}
