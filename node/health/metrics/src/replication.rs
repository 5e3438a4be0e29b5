//! The state of this node's copies of replicated volumes, as it has last reported it (pure).

use quorate_objects::snapshot::Snapshot;
use quorate_storage::replicated_volume::{Health, ReplicatedVolume, Report};

use super::exposition::{Exposition, Labels, labels};

/// Adds one series of each metric for every volume of which the node named `node` has a copy.
/// Manual: metrics/daemon; rows: metrics
pub(super) fn add(metrics: &mut Exposition, snapshot: &Snapshot, node: &str) {
    let mut copies: Vec<(Labels, Option<Report>)> = Vec::new();
    for (_, mut volume) in ReplicatedVolume::readable(snapshot) {
        if volume.record.replica(node).is_some() {
            copies.push((labels([("persistentvolume", volume.volume.as_str())]), volume.reports.remove(node)));
        }
    }
    let mut add = |name: &str, help: &str, holds: fn(&Report) -> bool| {
        let samples =
            copies.iter().map(|(identity, report)| (identity.clone(), f64::from(report.as_ref().is_some_and(holds))));
        metrics.add(name, help, samples);
    };
    add("quorate_replicated_volume_in_sync", "Whether both copies of a volume are current", |report| {
        report.health == Health::InSync
    });
    add("quorate_replicated_volume_serving", "Whether pods can use a volume on this node", |report| report.is_serving);
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use quorate_storage::replicated_volume::{
        Slot,
        record::{Record, Replica},
    };

    use super::*;

    #[test]
    fn each_node_has_the_series_of_its_own_copies() {
        let report = Report { health: Health::Current, is_serving: true, waiting: None };
        let volume = ReplicatedVolume {
            slot: Slot::try_from(7_u16).unwrap(),
            volume: "db".to_owned(),
            record: Record::new(Replica::new("n1", 1), Replica::new("n2", 2), 0).unwrap(),
            reports: [("n1".to_owned(), report)].into(),
        };
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().create(volume.key().unwrap(), volume.to_document())).unwrap();
        let samples = |node: &str| -> Vec<String> {
            let mut metrics = Exposition::default();
            add(&mut metrics, &snapshot, node);
            metrics.encode().unwrap().lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
        };
        let expected = [
            r#"quorate_replicated_volume_in_sync{persistentvolume="db"} 0.0"#,
            r#"quorate_replicated_volume_serving{persistentvolume="db"} 1.0"#,
        ];
        assert_eq!(samples("n1"), expected);
        assert_eq!(samples("n2")[1], r#"quorate_replicated_volume_serving{persistentvolume="db"} 0.0"#);
        assert!(samples("n3").is_empty());
    }
}
