//! The usage of volumes, as `kubelet_volume_stats_*` and in the kubelet's summary (pure).

use quorate_agent::MeasuredVolume;
use quorate_runtime::VolumeStats;
use serde_json::{Value, json};

use super::exposition::{Exposition, Labels, labels};

/// One measurement of a volume.
struct Measure {
    /// The end of the metric's name.
    metric: &'static str,
    /// The key in the summary.
    key: &'static str,
    help: &'static str,
    read: fn(&VolumeStats) -> Option<u64>,
}

const MEASURES: [Measure; 6] = [
    Measure { metric: "capacity_bytes", key: "capacityBytes", help: "Size of a volume", read: |it| it.capacity },
    Measure { metric: "used_bytes", key: "usedBytes", help: "Used space of a volume", read: |it| it.used },
    Measure {
        metric: "available_bytes",
        key: "availableBytes",
        help: "Free space of a volume",
        read: |it| it.available,
    },
    Measure { metric: "inodes", key: "inodes", help: "Inodes of a volume", read: |it| it.inodes },
    Measure { metric: "inodes_used", key: "inodesUsed", help: "Used inodes of a volume", read: |it| it.inodes_used },
    Measure { metric: "inodes_free", key: "inodesFree", help: "Free inodes of a volume", read: |it| it.inodes_free },
];

/// Adds the series of the volumes that have a claim. Pods that share a claim share its series.
/// Manual: metrics/daemon; rows: metrics
pub(super) fn add(metrics: &mut Exposition, volumes: &[MeasuredVolume]) {
    let mut claims: Vec<(Labels, &VolumeStats)> = Vec::new();
    for volume in volumes {
        if let Some(claim) = &volume.claim {
            let identity = labels([("namespace", &volume.pod.namespace), ("persistentvolumeclaim", claim)]);
            claims.push((identity, &volume.stats));
        }
    }
    // The claims that the node's pods use, measured at most every {stats::MIN_INTERVAL}. For a local volume, only the
    // used bytes are its own, and the rest are its file system's.
    // Manual: metrics/daemon; name: `kubelet_volume_stats_capacity_bytes`, `kubelet_volume_stats_used_bytes`,
    // `kubelet_volume_stats_available_bytes`, `kubelet_volume_stats_inodes`, `kubelet_volume_stats_inodes_used`,
    // `kubelet_volume_stats_inodes_free`
    for Measure { metric, help, read, .. } in MEASURES {
        let samples = claims.iter().filter_map(|(identity, stats)| Some((identity.clone(), read(stats)? as f64)));
        metrics.add(&format!("kubelet_volume_stats_{metric}"), help, samples);
    }
    let abnormal = claims.into_iter().map(|(identity, stats)| (identity, f64::from(stats.abnormal.is_some())));
    metrics.add("kubelet_volume_stats_health_status_abnormal", "Whether a volume's driver reports a fault", abnormal);
}

/// Returns the list `volume` of a pod in the summary.
pub(super) fn summarize(volumes: &[MeasuredVolume], pod_uid: &str, time: &str) -> Value {
    let mut entries = Vec::new();
    for volume in volumes.iter().filter(|volume| volume.pod.uid == pod_uid) {
        let mut entry = json!({"name": volume.name, "time": time});
        for Measure { key, read, .. } in MEASURES {
            if let Some(amount) = read(&volume.stats) {
                entry[key] = json!(amount);
            }
        }
        if let Some(claim) = &volume.claim {
            entry["pvcRef"] = json!({"name": claim, "namespace": volume.pod.namespace});
        }
        if volume.stats.abnormal.is_some() {
            entry["volumeHealthStats"] = json!({"abnormal": true});
        }
        entries.push(entry);
    }
    Value::Array(entries)
}

#[cfg(test)]
mod tests {
    use quorate_runtime::PodRef;

    use super::*;

    fn volume(pod: &str, name: &str, claim: Option<&str>) -> MeasuredVolume {
        MeasuredVolume {
            pod: PodRef { namespace: "shop".to_owned(), name: pod.to_owned(), uid: pod.to_owned() },
            name: name.to_owned(),
            claim: claim.map(str::to_owned),
            stats: VolumeStats { used: Some(7), ..VolumeStats::default() },
        }
    }

    #[test]
    fn shared_claim_has_one_series_and_unknown_amounts_are_left_out() {
        let volumes = [volume("a", "data", Some("db")), volume("b", "data", Some("db")), volume("a", "cache", None)];
        let mut metrics = Exposition::default();
        add(&mut metrics, &volumes);
        let text = metrics.encode().unwrap();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"kubelet_volume_stats_used_bytes{namespace="shop",persistentvolumeclaim="db"} 7.0"#,
            r#"kubelet_volume_stats_health_status_abnormal{namespace="shop",persistentvolumeclaim="db"} 0.0"#,
        ];
        assert_eq!(samples, expected);

        let expected = json!([
            {"name": "data", "time": "now", "usedBytes": 7, "pvcRef": {"name": "db", "namespace": "shop"}},
            {"name": "cache", "time": "now", "usedBytes": 7},
        ]);
        assert_eq!(summarize(&volumes, "a", "now"), expected);
    }
}
