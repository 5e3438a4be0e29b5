//! Container metrics: cumulative counters from nodes, and usage computed from two samples.
//!
//! Nodes only report counters. Each client stores its previous sample and computes rates itself, so
//! clients do not affect each other. Samples are sent as JSON so that fields can be added.
//!
//! Invariant: timestamps are compared only within one node and one incarnation of its daemon.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// Maximum time between two samples for their rate to count as current.
const MAX_SAMPLE_GAP: Duration = Duration::from_secs(120);

/// One node's container counters, in response to [`crate::request::Request::Usage`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MetricsSample {
    /// The node's name.
    pub node: String,
    /// The daemon's incarnation, which counts its starts.
    #[serde(default)]
    pub incarnation: u64,
    /// The running containers.
    #[serde(default)]
    pub containers: Vec<ContainerCounters>,
    /// The reason the node could not collect metrics. `containers` is then empty.
    #[serde(default)]
    pub problem: Option<String>,
    /// The whole machine. Simulated nodes do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineCounters>,
}

/// The CPU and memory counters of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineCounters {
    /// The sample time in microseconds on the node's clock.
    pub at: u64,
    /// The cumulative busy time of all cores in microseconds.
    pub cpu: u64,
    /// The memory that is not available without swapping, in bytes.
    pub memory: u64,
}

/// A node's usage, computed from two samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeUsage {
    /// The mean CPU usage between the samples in millicores, rounded up.
    pub cpu: i64,
    /// The memory usage in the later sample, in bytes.
    pub memory: i64,
    /// The time between the samples. It is zero for a node that reports neither its machine nor a
    /// container.
    pub window: Duration,
}

/// Returns the usage of each node that has a valid sample in both readings, by its name. That of a
/// node that does not report its machine is the sum of its containers.
#[must_use]
pub fn node_usage(before: &[MetricsSample], after: &[MetricsSample]) -> BTreeMap<String, NodeUsage> {
    let earlier: BTreeMap<&str, &MetricsSample> = before.iter().map(|sample| (sample.node.as_str(), sample)).collect();
    let mut nodes = BTreeMap::new();
    for now in after {
        let Some(before) = earlier.get(now.node.as_str()) else { continue };
        if before.problem.is_some() || now.problem.is_some() || before.incarnation != now.incarnation {
            continue;
        }
        let usage = match (before.machine, now.machine) {
            (Some(before), Some(now)) => machine_usage(before, now),
            _ => Some(sum_of_containers(before, now)),
        };
        nodes.extend(usage.map(|usage| (now.node.clone(), usage)));
    }
    nodes
}

fn machine_usage(before: MachineCounters, now: MachineCounters) -> Option<NodeUsage> {
    let window = sample_window(before.at, now.at)?;
    let cpu = millicores(now.cpu.saturating_sub(before.cpu), window);
    Some(NodeUsage { cpu, memory: i64::try_from(now.memory).unwrap_or(i64::MAX), window })
}

fn sum_of_containers(before: &MetricsSample, now: &MetricsSample) -> NodeUsage {
    let mut sum = NodeUsage::default();
    for used in usage_between(before, now) {
        sum.cpu = sum.cpu.saturating_add(used.cpu);
        sum.memory = sum.memory.saturating_add(used.memory);
        sum.window = sum.window.max(used.window);
    }
    sum
}

/// Returns the time between two samples, unless it is too short or too long for a rate.
fn sample_window(before: u64, now: u64) -> Option<Duration> {
    let window = Duration::from_micros(now.checked_sub(before)?);
    (!window.is_zero() && window <= MAX_SAMPLE_GAP).then_some(window)
}

/// Converts the CPU time in microseconds that was used within `window`.
fn millicores(used: u64, window: Duration) -> i64 {
    i64::try_from((u128::from(used) * 1000).div_ceil(window.as_micros())).unwrap_or(i64::MAX)
}

/// The CPU and memory counters of one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerCounters {
    /// The runtime's container ID.
    pub id: String,
    /// The uid of its pod.
    pub pod: String,
    /// Its name in the pod.
    pub container: String,
    /// The sample time in microseconds on the node's clock.
    pub at: u64,
    /// The cumulative CPU time in microseconds.
    pub cpu: u64,
    /// The memory working set in bytes.
    pub memory: u64,
}

/// A container's usage, computed from two samples.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerUsage {
    /// The name of its node.
    pub node: String,
    /// The uid of its pod.
    pub pod: String,
    /// Its name in the pod.
    pub container: String,
    /// The mean CPU usage between the samples in millicores, rounded up.
    pub cpu: i64,
    /// The memory usage in the later sample, in bytes.
    pub memory: i64,
    /// The time between the samples.
    pub window: Duration,
}

/// Stores each node's last sample and computes usage from it.
#[derive(Debug, Default)]
pub struct Meter {
    last: BTreeMap<String, MetricsSample>,
}

impl Meter {
    /// Records the latest sample of every node and returns the usage of containers that were also
    /// in the previous one.
    ///
    /// A node that reports an error keeps its previous sample. A node missing from `readings` is
    /// forgotten.
    pub fn record(&mut self, readings: Vec<MetricsSample>) -> Vec<ContainerUsage> {
        let mut last = std::mem::take(&mut self.last);
        let mut used = Vec::new();
        for reading in readings {
            let before = last.remove(&reading.node);
            let retained = match before {
                Some(before) if reading.problem.is_some() => before,
                Some(before) => {
                    used.extend(usage_between(&before, &reading));
                    reading
                }
                None => reading,
            };
            self.last.insert(retained.node.clone(), retained);
        }
        used
    }
}

fn usage_between<'a>(
    before: &'a MetricsSample,
    now: &'a MetricsSample,
) -> impl Iterator<Item = ContainerUsage> + use<'a> {
    let same_clock = before.incarnation == now.incarnation;
    let known: BTreeMap<&str, &ContainerCounters> =
        before.containers.iter().map(|counters| (counters.id.as_str(), counters)).collect();
    now.containers.iter().filter(move |_| same_clock).filter_map(move |counters| {
        let earlier = known.get(counters.id.as_str())?;
        let window = sample_window(earlier.at, counters.at)?;
        Some(ContainerUsage {
            node: now.node.clone(),
            pod: counters.pod.clone(),
            container: counters.container.clone(),
            cpu: millicores(counters.cpu.checked_sub(earlier.cpu)?, window),
            memory: i64::try_from(counters.memory).unwrap_or(i64::MAX),
            window,
        })
    })
}

/// The seconds that a [`TrafficPoint`] covers.
pub const TRAFFIC_STEP: i64 = 600;

/// Some requests of an Ingress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    /// Their number.
    pub requests: u64,
    /// The number of those with a status of 500 or more.
    pub errors: u64,
    /// The sum of the times until their responses began.
    pub seconds: f64,
}

impl Traffic {
    /// Adds other requests.
    pub fn add(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.seconds += other.seconds;
    }
}

/// The requests of one Ingress in one interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrafficPoint {
    /// The name of the Ingress.
    pub ingress: String,
    /// The start of the interval, as a Unix timestamp.
    pub time: i64,
    /// The requests.
    #[serde(flatten)]
    pub traffic: Traffic,
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn container(id: &str, at: u64, cpu: u64) -> ContainerCounters {
        let (pod, container) = (format!("uid-{id}"), "app".to_owned());
        ContainerCounters { id: id.to_owned(), pod, container, at, cpu, memory: 64 << 20 }
    }

    fn reading(incarnation: u64, containers: &[ContainerCounters]) -> MetricsSample {
        MetricsSample {
            node: "n1".to_owned(),
            incarnation,
            containers: containers.to_vec(),
            ..MetricsSample::default()
        }
    }

    fn cpu(used: &[ContainerUsage]) -> Vec<(&str, i64)> {
        used.iter().map(|used| (used.pod.as_str(), used.cpu)).collect()
    }

    #[test]
    fn rate_requires_two_samples() {
        let mut meter = Meter::default();
        assert_eq!(meter.record(vec![reading(1, &[container("a", SECOND, 0)])]), []);
        let used = meter.record(vec![reading(1, &[container("a", 3 * SECOND, SECOND), container("b", 3 * SECOND, 9)])]);
        assert_eq!(cpu(&used), [("uid-a", 500)], "`b` has no previous sample");
        assert_eq!((used[0].memory, used[0].window), (64 << 20, Duration::from_secs(2)));
        let used =
            meter.record(vec![reading(1, &[container("a", 4 * SECOND, SECOND + 1), container("b", 4 * SECOND, 9)])]);
        assert_eq!(cpu(&used), [("uid-a", 1), ("uid-b", 0)], "any non-zero usage must round up");
    }

    #[test]
    fn node_usage_is_that_of_the_machine_or_else_of_the_containers() {
        let samples = |second: u64| {
            let containers = reading(1, &[container("a", second * SECOND, second * SECOND / 10)]);
            let machine = MachineCounters { at: second * SECOND, cpu: second * SECOND * 3 / 2, memory: 324 << 20 };
            let whole = MetricsSample { node: "n2".to_owned(), machine: Some(machine), ..containers.clone() };
            [containers, whole]
        };
        let nodes = node_usage(&samples(1), &samples(3));
        let window = Duration::from_secs(2);
        assert_eq!(nodes["n1"], NodeUsage { cpu: 100, memory: 64 << 20, window });
        assert_eq!(nodes["n2"], NodeUsage { cpu: 1500, memory: 324 << 20, window });
    }

    #[test]
    fn node_that_restarted_or_failed_between_samples_is_not_measured() {
        let is_measured = |before, after| node_usage(&[before], &[after]).contains_key("n1");
        let starting = MetricsSample { problem: Some("the node is still starting".to_owned()), ..reading(1, &[]) };
        assert!(is_measured(reading(1, &[]), reading(1, &[])));
        assert!(!is_measured(reading(1, &[]), reading(2, &[])));
        assert!(!is_measured(starting, reading(1, &[])));
    }

    #[test]
    fn failed_sample_keeps_previous_one() {
        let mut meter = Meter::default();
        meter.record(vec![reading(1, &[container("a", 0, 0)])]);
        let silent = MetricsSample {
            node: "n1".to_owned(),
            problem: Some("no response within 2 s".to_owned()),
            ..MetricsSample::default()
        };
        assert_eq!(meter.record(vec![silent]), []);
        assert_eq!(cpu(&meter.record(vec![reading(1, &[container("a", 30 * SECOND, 3 * SECOND)])])), [("uid-a", 100)]);
    }

    #[test]
    fn restart_or_long_gap_yields_no_rate() {
        let mut meter = Meter::default();
        meter.record(vec![reading(1, &[container("a", SECOND, 0)])]);
        assert_eq!(meter.record(vec![reading(2, &[container("a", 5 * SECOND, SECOND)])]), [], "the daemon restarted");
        assert_eq!(meter.record(vec![reading(2, &[container("a", 500 * SECOND, SECOND)])]), []);
        assert_eq!(meter.record(Vec::new()), []);
        assert_eq!(
            meter.record(vec![reading(2, &[container("a", 501 * SECOND, SECOND)])]),
            [],
            "the node was forgotten"
        );
    }
}
