//! Replica calculator: the replica count that a metric requires at the current usage.
//!
//! Based on Kubernetes' `pkg/controller/podautoscaler/replica_calculator.go`. A pod without metrics
//! never causes scaling: it counts as idle for a scale-up and as busy for a scale-down.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{accessors::Container, object::Object};
use quorate_proto::{clock::Timestamp, rpc::metrics::ContainerUsage};

use super::spec::{Metric, Target, parse_amount};
use crate::state::recommendations::AverageUsage;

/// Period after a pod's start during which its CPU usage may reflect startup instead of load.
const CPU_INITIALIZATION_PERIOD: Duration = Duration::from_secs(5 * 60);

/// An unready pod whose readiness last changed within this time of its start has never been ready.
const INITIAL_READINESS_DELAY: Duration = Duration::from_secs(30);

/// Container usage by pod UID.
pub(super) type UsageByPod<'a> = BTreeMap<&'a str, Vec<&'a ContainerUsage>>;

/// The usage and request of one pod.
#[derive(Debug, Clone, Copy)]
struct PodUsage {
    used: i64,
    requested: i64,
}

impl AverageUsage {
    fn new(shares: &[PodUsage], target: Target) -> Self {
        let sum = |amount: fn(&PodUsage) -> i64| shares.iter().map(|share| i128::from(amount(share))).sum::<i128>();
        let (used, requested) = (sum(|share| share.used), sum(|share| share.requested));
        let saturate = |number: i128| i64::try_from(number).unwrap_or(i64::MAX);
        let value = saturate(used / i128::try_from(shares.len().max(1)).unwrap_or(1));
        match target {
            Target::Utilization(target) => Self { current: saturate(used * 100 / requested.max(1)), value, target },
            Target::Value(target) => Self { current: value, value, target },
        }
    }

    /// Returns whether `other` differs from the current value by at most 10% of the target.
    pub(super) fn is_near(self, other: i64) -> bool {
        i128::from(self.current.abs_diff(other)) * 10 <= i128::from(self.target)
    }

    fn is_within_tolerance(self) -> bool {
        self.is_near(self.target)
    }

    const fn is_above_target(self) -> bool {
        self.current > self.target
    }

    const fn is_below_target(self) -> bool {
        self.current < self.target
    }

    /// Returns the number of pods that brings the average to the target, and at least one.
    fn required_replicas(self, count: usize) -> i64 {
        let (current, target) = (i128::from(self.current), i128::from(self.target.max(1)));
        let count = i128::try_from(count).unwrap_or(i128::MAX);
        i64::try_from(current.saturating_mul(count).saturating_add(target - 1) / target).unwrap_or(i64::MAX).max(1)
    }
}

/// Returns the replica count that a metric requires and the measured average. `replicas` is the
/// current desired count.
///
/// # Errors
/// Returns a message if no pod could be measured or a resource request is missing.
pub(super) fn replicas(
    metric: &Metric,
    pods: &[&Object],
    used: &UsageByPod<'_>,
    replicas: i64,
    wall: Timestamp,
) -> Result<(i64, AverageUsage), String> {
    let (mut measured, mut missing, mut unready) = (Vec::new(), Vec::new(), Vec::new());
    for pod in pods.iter().filter(|pod| pod.as_pod().is_active() && !pod.as_pod().is_displaced()) {
        let requested = requested(metric, pod)?;
        let found = pod_usage(metric, pod, used.get(pod.uid()).map_or(&[], Vec::as_slice));
        let pending = pod.as_pod().status().phase().is_none_or(|phase| phase == "Pending");
        match found {
            _ if pending => unready.push(requested),
            None => missing.push(requested),
            Some((_, window)) if metric.resource == "cpu" && is_initializing(pod, window, wall) => {
                unready.push(requested);
            }
            Some((used, _)) => measured.push(PodUsage { used, requested }),
        }
    }
    if measured.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let mean = AverageUsage::new(&measured, metric.target);
    if missing.is_empty() && (unready.is_empty() || !mean.is_above_target()) {
        return Ok((if mean.is_within_tolerance() { replicas } else { mean.required_replicas(measured.len()) }, mean));
    }
    let estimate = |requested: &i64| {
        let busy = match metric.target {
            Target::Utilization(target) => requested.saturating_mul(target.max(100)) / 100,
            Target::Value(target) => target,
        };
        PodUsage { used: if mean.is_below_target() { busy } else { 0 }, requested: *requested }
    };
    measured.extend(missing.iter().map(estimate));
    if mean.is_above_target() {
        measured.extend(unready.iter().map(estimate));
    }
    let conservative = AverageUsage::new(&measured, metric.target);
    let reverses_direction = (mean.is_below_target() && conservative.is_above_target())
        || (mean.is_above_target() && conservative.is_below_target());
    let proposed = conservative.required_replicas(measured.len());
    let contradicts_usage = (conservative.is_below_target() && proposed > replicas)
        || (conservative.is_above_target() && proposed < replicas);
    Ok((
        if conservative.is_within_tolerance() || reverses_direction || contradicts_usage { replicas } else { proposed },
        mean,
    ))
}

/// Returns the long-running containers of a pod: regular containers and sidecars.
fn containers(pod: &Object) -> impl Iterator<Item = Container<'_>> {
    pod.as_pod().spec().long_running_containers()
}

fn name(container: Container<'_>) -> &str {
    container.name().unwrap_or_default()
}

/// Returns a pod's request for the metric's resource, or 0 if the target is an absolute value.
fn requested(metric: &Metric, pod: &Object) -> Result<i64, String> {
    if matches!(metric.target, Target::Value(_)) {
        return Ok(0);
    }
    let resource = &metric.resource;
    let counted = containers(pod).filter(|one| metric.container.as_deref().is_none_or(|only| only == name(*one)));
    counted
        .map(|container| {
            let request = container.requests().and_then(|requests| requests.get(resource));
            let missing =
                || format!("missing request for {resource} in container {} of Pod {}", name(container), pod.name());
            let request = request.ok_or_else(missing)?;
            parse_amount(resource, &request.as_str().map_or_else(|| request.to_string(), str::to_owned))
        })
        .sum()
}

/// Returns a pod's usage and the sampling window, or `None` if one of its containers has no
/// metrics.
fn pod_usage(metric: &Metric, pod: &Object, used: &[&ContainerUsage]) -> Option<(i64, Duration)> {
    let mut counted =
        containers(pod).map(name).filter(|name| metric.container.as_deref().is_none_or(|only| only == *name));
    counted.try_fold((0, Duration::ZERO), |(sum, longest): (i64, Duration), name| {
        let used = used.iter().find(|used| used.container == name)?;
        let amount = if metric.resource == "cpu" { used.cpu } else { used.memory };
        Some((sum.saturating_add(amount), longest.max(used.window)))
    })
}

/// Returns whether a pod's usage still reflects startup: it is not ready, or was not ready during
/// the sampling window.
fn is_initializing(pod: &Object, window: Duration, wall: Timestamp) -> bool {
    let status = pod.as_pod().status();
    let times = [status.start_time(), status.ready_transition_time()].map(|time| time?.parse::<Timestamp>().ok());
    let [Some(started), Some(since)] = times else { return true };
    if wall < started + CPU_INITIALIZATION_PERIOD {
        return !pod.as_pod().is_ready() || wall - window < since;
    }
    !pod.as_pod().is_ready() && since < started + INITIAL_READINESS_DELAY
}
