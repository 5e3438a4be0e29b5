//! `/metrics/cadvisor` and `/metrics/resource`: container metrics under the kubelet's names (pure).

use std::collections::BTreeMap;

use quorate_agent::{MeasuredContainer, PodStats};
use quorate_runtime::{CPU_PERIOD, CgroupStats, DiskStats, NetworkStats};

use super::{
    exposition::{Exposition, Labels, labels},
    machine::MachineStats,
};

/// A metric's name, its help text, and its value for one subject.
type Metric<Subject, Value> = (&'static str, &'static str, fn(&Subject) -> Value);

/// The metrics of both endpoints.
/// Manual: metrics/containers; rows: metrics
const USAGE: [Metric<MeasuredContainer, Option<f64>>; 3] = [
    ("container_cpu_usage_seconds_total", "CPU time", |it| Some(it.stats.cpu.as_secs_f64())),
    ("container_memory_working_set_bytes", "Memory without inactive file pages", |it| Some(it.stats.memory as f64)),
    ("container_start_time_seconds", "Unix time of the start", |it| Some(it.started.as_second() as f64)),
];

/// Manual: metrics/containers; rows: metrics
const LIMITS: [Metric<MeasuredContainer, Option<f64>>; 4] = [
    ("container_spec_cpu_shares", "Relative CPU weight", |it| Some(it.limits.cpu_shares as f64)),
    ("container_spec_cpu_period", "CFS period in microseconds", |_| Some(CPU_PERIOD as f64)),
    ("container_spec_cpu_quota", "Microseconds of CPU per period", |it| Some(it.limits.cpu_quota? as f64)),
    ("container_spec_memory_limit_bytes", "Memory limit, or 0", |it| Some(it.limits.memory.unwrap_or(0) as f64)),
];

/// Manual: metrics/containers; rows: metrics
const CGROUP: [Metric<CgroupStats, f64>; 9] = [
    ("container_cpu_cfs_periods_total", "CFS periods with runnable threads", |it| it.periods as f64),
    ("container_cpu_cfs_throttled_periods_total", "CFS periods at the limit", |it| it.throttled_periods as f64),
    ("container_cpu_cfs_throttled_seconds_total", "Time throttled", |it| it.throttled.as_secs_f64()),
    ("container_memory_usage_bytes", "All charged memory", |it| it.memory_usage as f64),
    ("container_memory_rss", "Anonymous memory in bytes", |it| it.rss as f64),
    ("container_memory_cache", "Page cache in bytes", |it| it.cache as f64),
    ("container_memory_swap", "Swapped-out memory in bytes", |it| it.swap as f64),
    ("container_oom_events_total", "Processes killed for lack of memory", |it| it.oom_kills as f64),
    ("container_threads", "Threads", |it| it.threads as f64),
];

/// Manual: metrics/containers; rows: metrics
const DISK: [Metric<DiskStats, u64>; 4] = [
    ("container_fs_reads_bytes_total", "Bytes read from a block device", |it| it.read_bytes),
    ("container_fs_writes_bytes_total", "Bytes written to a block device", |it| it.written_bytes),
    ("container_fs_reads_total", "Reads from a block device", |it| it.reads),
    ("container_fs_writes_total", "Writes to a block device", |it| it.writes),
];

const NETWORK: [Metric<NetworkStats, [u64; 2]>; 4] = [
    ("bytes", "Bytes", |it| it.bytes),
    ("packets", "Packets", |it| it.packets),
    ("errors", "Errors", |it| it.errors),
    ("packets_dropped", "Dropped packets", |it| it.dropped),
];

fn pod_labels(pod: &PodStats) -> Labels {
    labels([("namespace", &pod.pod.namespace), ("pod", &pod.pod.name)])
}

/// Returns each running container with the labels that identify it in its pod.
fn containers(pods: &[PodStats]) -> impl Iterator<Item = (Labels, &MeasuredContainer)> {
    pods.iter().flat_map(|pod| {
        pod.containers
            .iter()
            .map(|container| ([pod_labels(pod), labels([("container", &container.name)])].concat(), container))
    })
}

/// Builds `/metrics/cadvisor`. There are no series for the cgroups of whole pods, so a sum over
/// containers counts nothing twice. `devices` has the paths of block devices by number.
/// Manual: metrics/containers; rows: metrics
pub(super) fn cadvisor(
    machine: &MachineStats,
    devices: &BTreeMap<String, String>,
    pods: &[PodStats],
    now: i64,
) -> Exposition {
    let mut metrics = Exposition::default();
    let mut containers: Vec<_> = containers(pods).collect();
    for (identity, MeasuredContainer { id, image, .. }) in &mut containers {
        identity.extend(labels([("id", &format!("/docker/{id}")), ("image", image), ("name", id)]));
    }
    for (name, help, value) in USAGE.into_iter().chain(LIMITS) {
        metrics.add(name, help, containers.iter().filter_map(|(labels, it)| Some((labels.clone(), value(it)?))));
    }
    for (name, help, value) in CGROUP {
        let samples =
            containers.iter().filter_map(|(labels, it)| Some((labels.clone(), value(it.stats.cgroup.as_ref()?))));
        metrics.add(name, help, samples);
    }
    let unused = DiskStats::default();
    let mut disks: Vec<(Labels, &DiskStats)> = Vec::new();
    for (identity, container) in &containers {
        let Some(cgroup) = &container.stats.cgroup else { continue };
        if cgroup.disks.is_empty() {
            // A sum over the devices is then zero instead of absent.
            disks.push((identity.clone(), &unused));
        }
        for disk in &cgroup.disks {
            let mut identity = identity.clone();
            identity.push(("device", devices.get(&disk.device).unwrap_or(&disk.device).clone()));
            disks.push((identity, disk));
        }
    }
    for (name, help, value) in DISK {
        metrics.add(name, help, disks.iter().map(|(identity, disk)| (identity.clone(), value(disk) as f64)));
    }
    let seen = containers.iter().map(|(labels, _)| (labels.clone(), now as f64));
    metrics.add("container_last_seen", "Unix time of this scrape", seen);
    // The traffic of each pod outside the host's network.
    // Manual: metrics/containers; name: `container_network_receive_bytes_total`,
    // `container_network_receive_packets_total`, `container_network_receive_packets_dropped_total`,
    // `container_network_receive_errors_total`, `container_network_transmit_bytes_total`,
    // `container_network_transmit_packets_total`, `container_network_transmit_packets_dropped_total`,
    // `container_network_transmit_errors_total`
    for (unit, help, value) in NETWORK {
        for (index, direction) in ["receive", "transmit"].into_iter().enumerate() {
            let sample = |pod: &PodStats| {
                // The sandbox owns the interface, and queries often require a non-empty image.
                let sandbox = labels([("interface", "eth0"), ("image", "pause")]);
                Some(([pod_labels(pod), sandbox].concat(), value(&pod.network?)[index] as f64))
            };
            let (name, help) =
                (format!("container_network_{direction}_{unit}_total"), format!("{help} on {direction}"));
            metrics.add(&name, &help, pods.iter().filter_map(sample));
        }
    }
    metrics.add_one("machine_cpu_cores", "Logical cores", machine.cores as f64);
    metrics.add_one("machine_memory_bytes", "Installed memory", machine.memory_total as f64);
    metrics
}

/// Builds `/metrics/resource`.
/// Manual: metrics/other; rows: metrics
pub(super) fn resource(machine: &MachineStats, pods: &[PodStats]) -> Exposition {
    let mut metrics = Exposition::default();
    for (name, help, value) in USAGE {
        metrics.add(name, help, containers(pods).filter_map(|(labels, it)| Some((labels, value(it)?))));
    }
    // The sums over a pod's containers.
    // Manual: metrics/other; name: `pod_cpu_usage_seconds_total`, `pod_memory_working_set_bytes`
    for (name, help, value) in &USAGE[..2] {
        let running = pods.iter().filter(|pod| !pod.containers.is_empty());
        let sums = running.map(|pod| (pod_labels(pod), pod.containers.iter().filter_map(value).sum()));
        metrics.add(&name.replace("container", "pod"), help, sums);
    }
    metrics.add_one("node_cpu_usage_seconds_total", "CPU time", machine.cpu.as_secs_f64());
    metrics.add_one("node_memory_working_set_bytes", "Memory that is not available", machine.memory as f64);
    metrics
}
