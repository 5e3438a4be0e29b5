//! The usage of the last 24 hours, for the machine and each of its pods (pure).
//!
//! The history exists only in memory, and a pod's history ends with its last container.
//!
//! Invariant: a series has at most 264 points of 24 bytes, and there are at most [`MAX_PODS`] pods.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use quorate_agent::PodStats;
use quorate_proto::clock::{Instant, Timestamp};
use serde::Serialize;

use super::machine::MachineStats;

/// Seconds between two samples.
pub(super) const STEP: u32 = 15;
/// Seconds for which every sample is retained.
const RECENT: u32 = 30 * 60;
/// Seconds that one downsampled point covers.
const COARSE_STEP: u32 = 10 * 60;
/// Seconds for which downsampled points are retained.
const RETENTION: u32 = 24 * 60 * 60;

/// Maximum number of pods with a history. A node has addresses for about half as many.
const MAX_PODS: usize = 512;

/// The mean usage in one interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub(super) struct Point {
    /// Unix time, rounded down to a multiple of the step.
    time: u32,
    /// Millicores.
    cpu: f32,
    /// The working set in bytes.
    memory: f32,
    /// Bytes per second.
    receive: f32,
    transmit: f32,
    /// The container restarts in the interval.
    restarts: u32,
}

/// The counters of one sample.
#[derive(Debug, Default)]
struct Reading {
    /// The CPU time of each running container by ID, or that of the machine.
    cpu: BTreeMap<String, Duration>,
    memory: u64,
    network: [u64; 2],
    restarts: u32,
}

/// The history of one pod or of the machine.
#[derive(Debug, Default)]
pub(super) struct Series {
    last: Option<(Instant, Reading)>,
    /// The millicores of each container between the last two samples.
    current: BTreeMap<String, f32>,
    recent: VecDeque<Point>,
    /// The time of the last point that has left `recent`.
    expired: Option<u32>,
    /// The last point is the mean of the `samples` that its interval has had so far.
    coarse: VecDeque<Point>,
    samples: u16,
}

/// The history of a node.
#[derive(Debug, Default)]
pub(super) struct History {
    machine: Series,
    /// By UID.
    pods: BTreeMap<String, Series>,
    /// The restarts of all pods since the first sample.
    restarts: u32,
}

impl History {
    /// Records a sample. `pods` is `None` while the runtime is unavailable.
    pub(super) fn record(&mut self, now: Instant, wall: Timestamp, machine: &MachineStats, pods: Option<&[PodStats]>) {
        let time = u32::try_from(wall.as_second()).unwrap_or_default() / STEP * STEP;
        if let Some(pods) = pods {
            let mut known = std::mem::take(&mut self.pods);
            for pod in pods.iter().take(MAX_PODS) {
                let mut series = known.remove(&pod.pod.uid).unwrap_or_default();
                let reading = Reading {
                    cpu: pod.containers.iter().map(|container| (container.id.clone(), container.stats.cpu)).collect(),
                    memory: pod.containers.iter().map(|container| container.stats.memory).sum(),
                    network: pod.network.unwrap_or_default().bytes,
                    restarts: pod.restarts.values().sum(),
                };
                self.restarts += series.record(now, time, reading);
                self.pods.insert(pod.pod.uid.clone(), series);
            }
        }
        let (cpu, network) = ([(String::new(), machine.cpu)].into(), machine.network.bytes);
        self.machine.record(now, time, Reading { cpu, memory: machine.memory, network, restarts: self.restarts });
    }

    pub(super) const fn machine(&self) -> &Series {
        &self.machine
    }

    pub(super) fn pod(&self, uid: &str) -> Option<&Series> {
        self.pods.get(uid)
    }

    /// Returns a container's millicores between the last two samples.
    pub(super) fn container_cpu(&self, uid: &str, id: &str) -> Option<f32> {
        self.pod(uid)?.current.get(id).copied()
    }
}

impl Series {
    /// Returns the points, oldest first: the downsampled ones, and then every recent one.
    pub(super) fn points(&self) -> Vec<Point> {
        // The recent points take over where a downsampled interval ends, so that none counts twice.
        let boundary = self.expired.map_or(0, |time| (time + 1).next_multiple_of(COARSE_STEP));
        let coarse = self.coarse.iter().filter(|point| point.time < boundary);
        coarse.chain(self.recent.iter().filter(|point| point.time >= boundary)).copied().collect()
    }

    /// Returns the millicores between the last two samples.
    pub(super) fn current_cpu(&self) -> Option<f32> {
        self.recent.back().map(|point| point.cpu)
    }

    /// Records a reading. Returns the number of restarts since the previous one.
    fn record(&mut self, now: Instant, time: u32, reading: Reading) -> u32 {
        let Some((then, before)) = self.last.take().filter(|(then, _)| now > *then) else {
            self.last = Some((now, reading));
            return 0;
        };
        let seconds = now.since(then).as_secs_f32();
        let millicores = |(id, used): (&String, &Duration)| {
            // A new container has used all of its time in this interval.
            let used = used.saturating_sub(before.cpu.get(id).copied().unwrap_or_default());
            (id.clone(), used.as_secs_f32() * 1000.0 / seconds)
        };
        self.current = reading.cpu.iter().map(millicores).collect();
        let [receive, transmit] =
            [0, 1].map(|index| reading.network[index].saturating_sub(before.network[index]) as f32 / seconds);
        let (cpu, restarts) =
            (self.current.values().fold(0.0, |sum, cpu| sum + cpu), reading.restarts.saturating_sub(before.restarts));
        self.push(Point { time, cpu, memory: reading.memory as f32, receive, transmit, restarts });
        self.last = Some((now, reading));
        restarts
    }

    fn push(&mut self, point: Point) {
        let interval = point.time / COARSE_STEP * COARSE_STEP;
        // There are points in the future after the clock has been set back.
        self.recent.retain(|old| old.time < point.time);
        self.expired = self.expired.filter(|time| *time < point.time);
        self.coarse.retain(|old| old.time <= interval && interval - old.time < RETENTION);
        while let Some(old) = self.recent.pop_front_if(|old| point.time - old.time >= RECENT) {
            self.expired = Some(old.time);
        }
        self.recent.push_back(point);
        let Some(mean) = self.coarse.back_mut().filter(|mean| mean.time == interval) else {
            self.coarse.push_back(Point { time: interval, ..point });
            self.samples = 1;
            return;
        };
        self.samples = self.samples.saturating_add(1);
        for (mean, sample) in [
            (&mut mean.cpu, point.cpu),
            (&mut mean.memory, point.memory),
            (&mut mean.receive, point.receive),
            (&mut mean.transmit, point.transmit),
        ] {
            *mean += (sample - *mean) / f32::from(self.samples);
        }
        mean.restarts += point.restarts;
    }
}

#[cfg(test)]
mod tests {
    use quorate_agent::MeasuredContainer;
    use quorate_runtime::{ContainerStats, NetworkStats, PodRef};

    use super::*;

    const START: u32 = 1_800_000_000;

    /// A pod that has used half a core and received 100 bytes per second for `seconds`.
    fn pod(uid: &str, seconds: u32, restarts: u32) -> PodStats {
        let stats = ContainerStats { cpu: Duration::from_secs(seconds.into()) / 2, memory: 4096, ..Default::default() };
        let [id, name, image] = ["id", "app", "web"].map(str::to_owned);
        PodStats {
            pod: PodRef { namespace: "default".to_owned(), name: "web".to_owned(), uid: uid.to_owned() },
            started: None,
            network: Some(NetworkStats { bytes: [u64::from(seconds) * 100, 0], ..Default::default() }),
            restarts: [(name.clone(), restarts)].into(),
            containers: vec![MeasuredContainer {
                id,
                name,
                image,
                started: Timestamp::MIN,
                limits: Default::default(),
                stats,
            }],
        }
    }

    fn record(history: &mut History, seconds: u32, wall: u32, pods: Option<&[PodStats]>) {
        let (now, wall) = (Instant(Duration::from_secs(seconds.into())), Timestamp::from_second(wall.into()).unwrap());
        history.record(now, wall, &MachineStats::default(), pods);
    }

    #[test]
    fn history_is_downsampled_and_bounded_and_counts_each_restart_once() {
        let mut history = History::default();
        for seconds in (0..2 * RETENTION).step_by(STEP as usize) {
            record(&mut history, seconds, START + seconds, Some(&[pod("a", seconds, seconds / STEP)]));
            let series = history.pod("a").unwrap();
            assert!(series.recent.len() + series.coarse.len() <= 264);
            if seconds < 2 * RECENT {
                let restarts = |series: &Series| series.points().iter().map(|point| point.restarts).sum::<u32>();
                assert_eq!([restarts(series), restarts(history.machine())], [seconds / STEP; 2], "after {seconds} s");
            }
        }
        let points = history.pod("a").unwrap().points();
        assert_eq!((points[0].time, points[1].time), (START + RETENTION, START + RETENTION + COARSE_STEP));
        assert!(points.is_sorted_by(|earlier, later| earlier.time < later.time));
        assert!(points.iter().all(|point| (point.cpu, point.memory, point.receive) == (500.0, 4096.0, 100.0)));
    }

    #[test]
    fn pod_history_survives_a_runtime_outage_but_not_its_pod() {
        let mut history = History::default();
        record(&mut history, 0, START, Some(&[pod("a", 0, 0), pod("b", 0, 0)]));
        record(&mut history, 15, START + 15, None);
        record(&mut history, 30, START + 30, Some(&[pod("a", 30, 0)]));
        assert_eq!(history.container_cpu("a", "id"), Some(500.0));
        assert!(history.pod("b").is_none());
    }

    #[test]
    fn clock_set_back_keeps_the_points_in_order() {
        let mut history = History::default();
        for (seconds, wall) in [(0, START), (15, START + 15), (30, START - 3600), (45, START - 3585)] {
            record(&mut history, seconds, wall, Some(&[]));
        }
        assert!(history.machine().points().iter().map(|point| point.time).eq([START - 3600, START - 3585]));
    }
}
