//! The times of the last backups of volumes and of the site, and of the volumes' last verifications (pure).

use quorate_objects::{object::Object, snapshot::Snapshot};
use quorate_proto::ids::NodeId;
use quorate_storage::{
    backup_target::BackupTarget,
    persistent_volume,
    volume_backup::{
        self, coverage,
        verification::{VERIFICATION, Verification},
    },
};

use super::exposition::{Exposition, labels};

/// Adds the site, and the claims whose volumes are on `node`, so that each claim has one series. A
/// worker knows neither the site's backups nor the claims that none of its pods uses.
/// Manual: metrics/daemon; rows: metrics
pub(super) fn add(metrics: &mut Exposition, snapshot: &Snapshot, node: NodeId) {
    // `quorate problems` reports an unreadable target.
    let target = BackupTarget::read(snapshot).unwrap_or_default();
    if let Some(time) = target.as_ref().and_then(|target| target.last_site_backup) {
        metrics.add_one(
            "quorate_site_last_backup_timestamp_seconds",
            "Unix time of the site's last backup",
            time as f64,
        );
    }
    let Some(node) = snapshot.node_by_id(node) else { return };
    let mut backups = Vec::new();
    let mut verifications = Vec::new();
    for volume in persistent_volume::on_node(snapshot, &node.object) {
        let Some(claim) = persistent_volume::bound_claim(snapshot, &volume.object) else { continue };
        let claim = &claim.object;
        let identity = [("namespace", claim.namespace().unwrap_or_default()), ("persistentvolumeclaim", claim.name())];
        let sample = |time: i64| (labels(identity), time as f64);
        backups.extend(volume_backup::last_backup(claim).map(sample));
        verifications.extend(last_verified(snapshot, target.as_ref(), claim).map(sample));
    }
    metrics.add("quorate_volume_last_backup_timestamp_seconds", "Unix time of a claim's last backup", backups);
    metrics.add(
        "quorate_volume_last_verified_timestamp_seconds",
        "Unix time at which a claim's backups were last read back without a fault",
        verifications,
    );
}

fn last_verified(snapshot: &Snapshot, target: Option<&BackupTarget>, claim: &Object) -> Option<i64> {
    match target {
        Some(target) => coverage::verification(snapshot, target, claim).passed,
        // A worker knows neither the target nor the checks of its repositories, but only the claim's test restores.
        None => serde_json::from_str::<Verification>(claim.annotation(VERIFICATION)?).ok()?.passed,
    }
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::{CLUSTER, KeyedCluster};
    use quorate_objects::kinds::{NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES};
    use quorate_proto::kv::txn::Txn;
    use quorate_storage::{backup_target::location::Location, persistent_volume::NODE_UID, volume_backup::LAST_BACKUP};
    use serde_json::json;

    use super::*;

    #[test]
    fn verification_counts_only_in_its_target() {
        let mut cluster = KeyedCluster::new();
        cluster.patch(&NODES, "n1", &json!({"spec": {"providerID": format!("quorate://{CLUSTER}/{}", NodeId(1))}}));
        let reference = json!({"namespace": "default", "name": "db", "uid": "uid-db"});
        let volume = json!({"metadata": {"annotations": {NODE_UID: "uid-n1"}}, "spec": {"claimRef": reference}});
        cluster.patch(&PERSISTENTVOLUMES, "v", &volume);
        let annotations = json!({LAST_BACKUP: "1970-01-01T00:01:00Z", VERIFICATION: r#"{"target":"t","passed":90}"#});
        cluster.patch(&PERSISTENTVOLUMECLAIMS, "db", &json!({"metadata": {"annotations": annotations}}));

        let expected = [
            r#"quorate_volume_last_backup_timestamp_seconds{namespace="default",persistentvolumeclaim="db"} 60.0"#,
            r#"quorate_volume_last_verified_timestamp_seconds{namespace="default",persistentvolumeclaim="db"} 90.0"#,
        ];
        for (id, count) in [(None, 2), (Some("t"), 2), (Some("other"), 1)] {
            if let Some(id) = id {
                let target = BackupTarget::new(id.to_owned(), Location::parse("/mnt/backups").unwrap(), 0);
                let txn = target.write(&cluster.snapshot, Txn::new()).unwrap();
                cluster.snapshot.commit(&txn).unwrap();
            }
            let mut metrics = Exposition::default();
            add(&mut metrics, &cluster.snapshot, NodeId(1));
            let text = metrics.encode().unwrap();
            let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
            assert_eq!(samples, expected[..count], "{id:?}");
        }
    }
}
