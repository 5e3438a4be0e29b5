//! How many replicas a metric asks for, given what the pods use now.
//! Source: kubernetes `pkg/controller/podautoscaler/replica_calculator.go`.
//!
//! Invariant: whoever was not measured is never the reason for a change: it counts as idle where more pods would be made, and as busy where
//! some would be taken away.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::object::Object;
use quorate_proto::{clock::Timestamp, rpc::metrics::Used};
use serde_json::Value;

use super::spec::{Metric, Target, amount};
use crate::object::{
    edit::{of_condition, time},
    pod::{is_active, is_ready},
};

/// A pod that started so long ago has begun: before, what it takes to begin says nothing about its load.
const BEGINNING: Duration = Duration::from_secs(5 * 60);

/// A pod that was not ready any later than this after its start never was.
const NEVER_READY: Duration = Duration::from_secs(30);

/// What was measured, by the uids of pods.
pub(super) type ByPod<'a> = BTreeMap<&'a str, Vec<&'a Used>>;

/// What the pods use in the mean, and what they should.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mean {
    /// In percent of the request, or as the target is given.
    pub(super) current: i64,
    /// Thousandths of a core, or bytes.
    pub(super) value: i64,
    target: i64,
}

/// One pod's share.
#[derive(Debug, Clone, Copy)]
struct Share {
    used: i64,
    requested: i64,
}

impl Mean {
    fn of(shares: &[Share], target: Target) -> Self {
        let sum = |amount: fn(&Share) -> i64| shares.iter().map(|share| i128::from(amount(share))).sum::<i128>();
        let (used, requested) = (sum(|share| share.used), sum(|share| share.requested));
        let whole = |number: i128| i64::try_from(number).unwrap_or(i64::MAX);
        let value = whole(used / i128::try_from(shares.len().max(1)).unwrap_or(1));
        match target {
            Target::Utilization(target) => Self { current: whole(used * 100 / requested.max(1)), value, target },
            Target::Value(target) => Self { current: value, value, target },
        }
    }

    /// Whether it is so near its target, a tenth of it, that nothing needs to change.
    pub(super) fn is_near(self, other: i64) -> bool {
        i128::from(self.current.abs_diff(other)) * 10 <= i128::from(self.target)
    }

    fn is_fine(self) -> bool {
        self.is_near(self.target)
    }

    const fn is_more(self) -> bool {
        self.current > self.target
    }

    const fn is_less(self) -> bool {
        self.current < self.target
    }

    /// How many pods there must be for the mean to be as it should: at least one, however little there is to do.
    fn pods(self, count: usize) -> i64 {
        let (current, target) = (i128::from(self.current), i128::from(self.target.max(1)));
        let count = i128::try_from(count).unwrap_or(i128::MAX);
        i64::try_from(current.saturating_mul(count).saturating_add(target - 1) / target).unwrap_or(i64::MAX).max(1)
    }
}

/// How many replicas a metric asks for where there are to be `replicas` now, and what was measured.
///
/// # Errors
/// In words, if nothing could be measured.
pub(super) fn replicas(
    metric: &Metric,
    pods: &[&Object],
    used: &ByPod<'_>,
    replicas: i64,
    wall: Timestamp,
) -> Result<(i64, Mean), String> {
    let (mut measured, mut missing, mut unready) = (Vec::new(), Vec::new(), Vec::new());
    for pod in pods.iter().filter(|pod| is_active(pod)) {
        let requested = requested(metric, pod)?;
        let found = use_of(metric, pod, used.get(pod.uid()).map_or(&[], Vec::as_slice));
        let pending = pod.text(&["status", "phase"]).is_none_or(|phase| phase == "Pending");
        match found {
            _ if pending => unready.push(requested),
            None => missing.push(requested),
            Some((_, over)) if metric.resource == "cpu" && is_beginning(pod, over, wall) => unready.push(requested),
            Some((used, _)) => measured.push(Share { used, requested }),
        }
    }
    if measured.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let mean = Mean::of(&measured, metric.target);
    if missing.is_empty() && (unready.is_empty() || !mean.is_more()) {
        return Ok((if mean.is_fine() { replicas } else { mean.pods(measured.len()) }, mean));
    }
    let guessed = |requested: &i64| {
        let busy = match metric.target {
            Target::Utilization(target) => requested.saturating_mul(target.max(100)) / 100,
            Target::Value(target) => target,
        };
        Share { used: if mean.is_less() { busy } else { 0 }, requested: *requested }
    };
    measured.extend(missing.iter().map(guessed));
    if mean.is_more() {
        measured.extend(unready.iter().map(guessed));
    }
    let careful = Mean::of(&measured, metric.target);
    let turned = (mean.is_less() && careful.is_more()) || (mean.is_more() && careful.is_less());
    let proposed = careful.pods(measured.len());
    let against = (careful.is_less() && proposed > replicas) || (careful.is_more() && proposed < replicas);
    Ok((if careful.is_fine() || turned || against { replicas } else { proposed }, mean))
}

/// The containers of a pod that run as long as it does.
fn containers(pod: &Object) -> impl Iterator<Item = &Value> {
    let sidecar = |container: &&Value| container.get("restartPolicy").and_then(Value::as_str) == Some("Always");
    pod.items(&["spec", "containers"]).iter().chain(pod.items(&["spec", "initContainers"]).iter().filter(sidecar))
}

fn name(container: &Value) -> &str {
    container.get("name").and_then(Value::as_str).unwrap_or_default()
}

/// What a pod requests of what is measured; nothing where that does not matter.
fn requested(metric: &Metric, pod: &Object) -> Result<i64, String> {
    if matches!(metric.target, Target::Value(_)) {
        return Ok(0);
    }
    let resource = &metric.resource;
    let counted = containers(pod).filter(|one| metric.container.as_deref().is_none_or(|only| only == name(one)));
    counted
        .map(|container| {
            let request = container.pointer("/resources/requests").and_then(|requests| requests.get(resource));
            let missing =
                || format!("missing request for {resource} in container {} of Pod {}", name(container), pod.name());
            let request = request.ok_or_else(missing)?;
            amount(resource, &request.as_str().map_or_else(|| request.to_string(), str::to_owned))
        })
        .sum()
}

/// What a pod uses, and over which time that was measured; `None` if one of its containers was not.
fn use_of(metric: &Metric, pod: &Object, used: &[&Used]) -> Option<(i64, Duration)> {
    let mut counted =
        containers(pod).map(name).filter(|name| metric.container.as_deref().is_none_or(|only| only == *name));
    counted.try_fold((0, Duration::ZERO), |(sum, longest): (i64, Duration), name| {
        let used = used.iter().find(|used| used.container == name)?;
        let amount = if metric.resource == "cpu" { used.cpu } else { used.memory };
        Some((sum.saturating_add(amount), longest.max(used.over)))
    })
}

/// Whether what a pod uses is still what it takes to begin: it is not ready, or was not while it was measured.
fn is_beginning(pod: &Object, over: Duration, wall: Timestamp) -> bool {
    let since = of_condition(pod, "Ready", "lastTransitionTime").and_then(|text| text.parse::<Timestamp>().ok());
    let (Some(started), Some(since)) = (time(pod, &["status", "startTime"]), since) else { return true };
    if wall < started + BEGINNING {
        return !is_ready(pod) || wall - over < since;
    }
    !is_ready(pod) && since < started + NEVER_READY
}
