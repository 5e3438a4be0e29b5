//! `/stats/summary`: the kubelet's summary of the node and its pods (pure).

use std::time::Duration;

use quorate_agent::{MeasuredContainer, MeasuredVolume, PodStats};
use quorate_proto::clock::{Timestamp, rfc3339};
use quorate_runtime::{AvailableResources, FileSystemStats, NetworkStats};
use serde_json::{Value, json};

use super::{history::History, machine::MachineStats, volumes::summarize};

/// Builds the summary. `usageNanoCores` needs two samples, so it comes from `history` and is absent
/// at first.
pub(super) fn build(
    node: &str,
    machine: &MachineStats,
    resources: &AvailableResources,
    pods: &[PodStats],
    volumes: &[MeasuredVolume],
    history: &History,
    now: Timestamp,
) -> Value {
    let time = rfc3339(now);
    let cpu = |used: Duration, millicores: Option<f32>| {
        let mut cpu = json!({"time": time, "usageCoreNanoSeconds": u64::try_from(used.as_nanos()).unwrap_or(u64::MAX)});
        if let Some(millicores) = millicores {
            cpu["usageNanoCores"] = json!((f64::from(millicores) * 1e6) as u64);
        }
        cpu
    };
    let network = |NetworkStats { bytes: [rx, tx], errors: [rx_errors, tx_errors], .. }| {
        let mut network =
            json!({"name": "eth0", "rxBytes": rx, "rxErrors": rx_errors, "txBytes": tx, "txErrors": tx_errors});
        network["interfaces"] = json!([network]);
        network["time"] = json!(time);
        network
    };
    let memory = |containers: &[MeasuredContainer]| {
        let sum = |amount: fn(&MeasuredContainer) -> Option<u64>| containers.iter().map(amount).sum::<Option<u64>>();
        json!({
            "time": time, "workingSetBytes": sum(|it| Some(it.stats.memory)),
            "usageBytes": sum(|it| Some(it.stats.cgroup.as_ref()?.memory_usage)),
            "rssBytes": sum(|it| Some(it.stats.cgroup.as_ref()?.rss)),
            "pageFaults": sum(|it| Some(it.stats.cgroup.as_ref()?.page_faults)),
            "majorPageFaults": sum(|it| Some(it.stats.cgroup.as_ref()?.major_page_faults)),
        })
    };
    let node_space = resources.node_fs.map(|stats| space(stats, &time));
    let image_space = resources.image_fs.map(|stats| space(stats, &time));
    let pod = |PodStats { pod, started, network: traffic, containers, .. }: &PodStats| {
        let container = |it: &MeasuredContainer| {
            json!({
                "name": it.name, "startTime": rfc3339(it.started), "memory": memory(std::slice::from_ref(it)),
                "cpu": cpu(it.stats.cpu, history.container_cpu(&pod.uid, &it.id)),
                "rootfs": image_space, "logs": it.stats.logs.map(|used| json!({"time": time, "usedBytes": used})),
            })
        };
        let current = history.pod(&pod.uid).and_then(|series| series.current_cpu());
        json!({
            "podRef": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid}, "startTime": started.map(rfc3339),
            "containers": containers.iter().map(container).collect::<Value>(),
            "cpu": cpu(containers.iter().map(|it| it.stats.cpu).sum(), current),
            "memory": memory(containers), "network": traffic.map(network),
            "volume": summarize(volumes, &pod.uid, &time), "ephemeral-storage": node_space,
        })
    };
    // A pod whose containers crash still has its volumes, and a full volume may be the cause.
    let is_live = |pod: &&PodStats| pod.started.is_some() || !pod.containers.is_empty();
    let booted = i64::try_from(machine.booted).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    json!({
        "node": {
            "nodeName": node, "startTime": booted.map(rfc3339), "cpu": cpu(machine.cpu, history.machine().current_cpu()),
            "memory": node_memory(machine, &time), "network": network(machine.network),
            "fs": resources.node_fs.map(|stats| space_and_usage(stats, &time)), "runtime": {"imageFs": image_space},
        },
        "pods": pods.iter().filter(is_live).map(pod).collect::<Value>(),
    })
}

fn node_memory(machine: &MachineStats, time: &str) -> Value {
    json!({
        "time": time, "availableBytes": machine.memory_total.saturating_sub(machine.memory),
        "usageBytes": machine.memory, "workingSetBytes": machine.memory, "rssBytes": machine.rss,
        "pageFaults": machine.page_faults, "majorPageFaults": machine.major_page_faults,
    })
}

/// Describes the file system that a pod, a container or the images are on. Their own usage is left
/// out, because measuring it walks all their files.
fn space(stats: FileSystemStats, time: &str) -> Value {
    json!({
        "time": time, "capacityBytes": stats.capacity, "availableBytes": stats.available,
        "inodes": stats.inodes, "inodesFree": stats.inodes_free,
    })
}

/// Describes a file system as a whole.
fn space_and_usage(stats: FileSystemStats, time: &str) -> Value {
    let mut entry = space(stats, time);
    entry["usedBytes"] = stats.used.into();
    entry["inodesUsed"] = stats.inodes.saturating_sub(stats.inodes_free).into();
    entry
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_runtime::{CgroupStats, ContainerStats, Limits, PodRef, VolumeStats};

    use super::*;

    #[test]
    fn pod_between_restarts_keeps_its_volumes_and_finished_pod_is_left_out() {
        let now = Timestamp::from_second(60).unwrap();
        let pod = |name: &str, started: Option<Timestamp>| PodStats {
            pod: PodRef { namespace: "shop".to_owned(), name: name.to_owned(), uid: name.to_owned() },
            started,
            network: None,
            restarts: BTreeMap::new(),
            containers: Vec::new(),
        };
        let pods = [pod("crashing", Some(now)), pod("finished", None)];
        let stats = VolumeStats { used: Some(7), ..VolumeStats::default() };
        let volumes = [MeasuredVolume { pod: pods[0].pod.clone(), name: "data".to_owned(), claim: None, stats }];
        let (machine, resources) = (MachineStats::default(), AvailableResources::default());
        let summary = build("n1", &machine, &resources, &pods, &volumes, &History::default(), now);
        assert_eq!(summary["pods"].as_array().unwrap().len(), 1, "{summary}");
        assert_eq!(summary["pods"][0]["volume"][0]["usedBytes"], 7, "{summary}");
        assert!(summary["node"]["fs"].is_null(), "{summary}");
    }

    #[test]
    fn page_faults_file_systems_and_logs_have_the_names_of_the_kubelet() {
        let now = Timestamp::from_second(60).unwrap();
        let container = |name: &str, logs: Option<u64>| {
            let cgroup = CgroupStats { page_faults: 5, major_page_faults: 2, ..CgroupStats::default() };
            MeasuredContainer {
                id: name.to_owned(),
                name: name.to_owned(),
                image: "web".to_owned(),
                started: now,
                limits: Limits::default(),
                stats: ContainerStats { cgroup: Some(cgroup), logs, ..ContainerStats::default() },
            }
        };
        let pods = [PodStats {
            pod: PodRef { namespace: "shop".to_owned(), name: "web".to_owned(), uid: "u1".to_owned() },
            started: Some(now),
            network: None,
            restarts: BTreeMap::new(),
            containers: vec![container("app", Some(4096)), container("silent", None)],
        }];
        let machine = MachineStats { page_faults: Some(90), major_page_faults: Some(9), ..MachineStats::default() };
        let node_fs = FileSystemStats { capacity: 100, used: 60, available: 35, inodes: 10, inodes_free: 7 };
        let image_fs = FileSystemStats { capacity: 200, ..node_fs };
        let resources =
            AvailableResources { node_fs: Some(node_fs), image_fs: Some(image_fs), ..AvailableResources::default() };
        let summary = build("n1", &machine, &resources, &pods, &[], &History::default(), now);
        for (path, expected) in [
            ("/node/memory/pageFaults", Some(90)),
            ("/node/memory/majorPageFaults", Some(9)),
            ("/node/fs/usedBytes", Some(60)),
            ("/node/fs/availableBytes", Some(35)),
            ("/node/fs/inodesUsed", Some(3)),
            ("/node/runtime/imageFs/capacityBytes", Some(200)),
            ("/node/runtime/imageFs/usedBytes", None),
            ("/pods/0/memory/pageFaults", Some(10)),
            ("/pods/0/ephemeral-storage/capacityBytes", Some(100)),
            ("/pods/0/ephemeral-storage/usedBytes", None),
            ("/pods/0/containers/0/memory/majorPageFaults", Some(2)),
            ("/pods/0/containers/0/rootfs/capacityBytes", Some(200)),
            ("/pods/0/containers/0/rootfs/usedBytes", None),
            ("/pods/0/containers/0/logs/usedBytes", Some(4096)),
            ("/pods/0/containers/1/logs/usedBytes", None),
        ] {
            assert_eq!(summary.pointer(path).and_then(Value::as_u64), expected, "{path}");
        }
    }
}
