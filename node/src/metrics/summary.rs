//! `/stats/summary`: the kubelet's summary of the node and its pods (pure).

use std::time::Duration;

use quorate_agent::{MeasuredContainer, MeasuredVolume, PodStats, runtime::NetworkStats};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Value, json};

use super::{history::History, machine::MachineStats, volumes::summarize};

/// Builds the summary. `usageNanoCores` needs two samples, so it comes from `history` and is absent
/// at first.
pub(super) fn build(
    node: &str,
    machine: &MachineStats,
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
        })
    };
    let pod = |PodStats { pod, started, network: traffic, containers, .. }: &PodStats| {
        let container = |it: &MeasuredContainer| {
            json!({
                "name": it.name, "startTime": rfc3339(it.started), "memory": memory(std::slice::from_ref(it)),
                "cpu": cpu(it.stats.cpu, history.container_cpu(&pod.uid, &it.id)),
            })
        };
        let current = history.pod(&pod.uid).and_then(|series| series.current_cpu());
        json!({
            "podRef": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid}, "startTime": started.map(rfc3339),
            "containers": containers.iter().map(container).collect::<Value>(),
            "cpu": cpu(containers.iter().map(|it| it.stats.cpu).sum(), current),
            "memory": memory(containers), "network": traffic.map(network),
            "volume": summarize(volumes, &pod.uid, &time),
        })
    };
    // A pod whose containers crash still has its volumes, and a full volume may be the cause.
    let is_live = |pod: &&PodStats| pod.started.is_some() || !pod.containers.is_empty();
    let booted = i64::try_from(machine.booted).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    let available = machine.memory_total.saturating_sub(machine.memory);
    json!({
        "node": {
            "nodeName": node, "startTime": booted.map(rfc3339), "cpu": cpu(machine.cpu, history.machine().current_cpu()),
            "memory": {"time": time, "availableBytes": available, "usageBytes": machine.memory, "workingSetBytes": machine.memory},
            "network": network(machine.network),
        },
        "pods": pods.iter().filter(is_live).map(pod).collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_agent::{VolumeStats, runtime::PodRef};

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
        let summary = build("n1", &MachineStats::default(), &pods, &volumes, &History::default(), now);
        assert_eq!(summary["pods"].as_array().unwrap().len(), 1, "{summary}");
        assert_eq!(summary["pods"][0]["volume"][0]["usedBytes"], 7, "{summary}");
    }
}
