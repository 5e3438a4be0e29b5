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
        let window = Duration::from_micros(counters.at.checked_sub(earlier.at)?);
        if window.is_zero() || window > MAX_SAMPLE_GAP {
            return None;
        }
        let cpu = u128::from(counters.cpu.checked_sub(earlier.cpu)?) * 1000;
        Some(ContainerUsage {
            node: now.node.clone(),
            pod: counters.pod.clone(),
            container: counters.container.clone(),
            cpu: i64::try_from(cpu.div_ceil(window.as_micros())).unwrap_or(i64::MAX),
            memory: i64::try_from(counters.memory).unwrap_or(i64::MAX),
            window,
        })
    })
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
        MetricsSample { node: "n1".to_owned(), incarnation, containers: containers.to_vec(), problem: None }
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
