//! The choice of backups for the volumes and images of a restored site (pure).

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    compose::PROJECT_LABEL,
    image::Variants,
    kinds::{IMAGES, NAMESPACES, PERSISTENTVOLUMECLAIMS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    random::Random,
    rpc::volume::{BackupSnapshot, UnprotectedData},
};
use quorate_storage::{
    backup_target::location::Location,
    persistent_volume,
    volume_backup::{
        coverage, namespace_identity,
        selection::{self, SelectError, SiteMoment, WantedClaim},
    },
    volume_operation::create::{Hold, NewOperation},
};
use serde::{Deserialize, Serialize};

use super::catalog::SiteBackup;

/// The work that follows the restore of a site's store. Stored as JSON, so fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SitePlan {
    /// The backup target, which may have moved since the backup.
    pub location: Location,
    /// The ID of the site backup.
    pub backup: String,
    /// The number of Ready nodes that must exist before the volumes are placed.
    pub minimum_nodes: u32,
    /// Whether scheduled backups and their retention continue in the new cluster.
    pub resumes_schedules: bool,
    /// The restores of volumes.
    pub restores: Vec<PlannedRestore>,
    /// The claims that have no backup, as `NAMESPACE/NAME`.
    pub lost_claims: Vec<String>,
    /// The claims whose backup the user must choose, as `NAMESPACE/NAME`, each with the reason.
    #[serde(default)]
    pub undecided_claims: BTreeMap<String, String>,
    /// The data that backups do not include.
    #[serde(default)]
    pub unprotected: Vec<UnprotectedData>,
    /// The snapshots of the loaded images, by image ID.
    pub images: BTreeMap<String, String>,
    /// The names of the loaded images that are not in the backup.
    pub lost_images: Vec<String>,
    /// The latest backups of the claims that are newer than the site backup, which therefore lacks them.
    #[serde(default)]
    pub newer_backups: Vec<NewerBackup>,
    /// The namespaces without claims to restore whose backups could not be listed, each with the reason.
    #[serde(default)]
    pub unread_namespaces: BTreeMap<String, String>,
}

/// A backup of claims that the restored site does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewerBackup {
    /// The namespace of the claims.
    pub namespace: String,
    /// The full ID of the backup.
    pub snapshot: String,
    /// The names of the claims.
    pub claims: Vec<String>,
    /// The Compose project that they belong to.
    pub project: Option<String>,
}

/// The restore of the claims that one backup contains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedRestore {
    /// The ID of the operation.
    pub operation: String,
    /// The namespace of the claims.
    pub namespace: String,
    /// The full ID of the backup.
    pub snapshot: String,
    /// The time of the backup, as a Unix timestamp.
    pub time: i64,
    /// The names of the claims.
    pub claims: Vec<String>,
    /// The size of the backup's files.
    #[serde(default)]
    pub bytes: Option<u64>,
}

/// The choices of the user who restores a site.
#[derive(Debug, Clone, Copy)]
pub struct RestoreOptions<'a> {
    /// The backup of the objects.
    pub backup: &'a SiteBackup,
    /// Whether the volumes return to the time of `backup`, instead of their latest backups.
    pub is_point_in_time: bool,
    /// The number of Ready nodes that must exist before the volumes are placed.
    pub minimum_nodes: u32,
    /// Whether scheduled backups and their retention continue.
    pub resumes_schedules: bool,
    /// The time, as a Unix timestamp.
    pub now: i64,
}

/// The backups in a target.
pub(super) struct Available<'a> {
    pub location: &'a Location,
    /// Oldest first.
    pub site: &'a [SiteBackup],
    /// By namespace.
    pub volumes: &'a BTreeMap<String, Vec<BackupSnapshot>>,
}

/// Returns the claims whose data was lost with the nodes, or had yet to be restored.
pub(super) fn claims_with_data(objects: &Snapshot) -> impl Iterator<Item = &Object> {
    let has_local_volume = move |claim: &Object| {
        let volume = objects.named_volume(claim);
        volume.is_some_and(|volume| persistent_volume::is_provisioned(&volume.object))
    };
    let claims = objects.list(&PERSISTENTVOLUMECLAIMS).map(|stored| &stored.object);
    claims.filter(move |claim| !claim.is_terminating() && (has_local_volume(claim) || Hold::awaits_data(claim)))
}

/// Plans the restore of the claims and loaded images in `objects`.
pub(super) fn plan(
    objects: &Snapshot,
    available: &Available<'_>,
    options: &RestoreOptions<'_>,
    random: &dyn Random,
) -> SitePlan {
    let SiteBackup { cluster, time, revision, .. } = options.backup;
    let moment = SiteMoment {
        cluster,
        time: *time,
        revision: *revision,
        is_point_in_time: options.is_point_in_time,
        namespace_identity: None,
    };
    let mut restores: BTreeMap<(&str, String), PlannedRestore> = BTreeMap::new();
    let mut lost_claims = Vec::new();
    let mut undecided_claims = BTreeMap::new();
    for claim in claims_with_data(objects) {
        let namespace = claim.namespace().unwrap_or_default();
        let backups = available.volumes.get(namespace).map(Vec::as_slice).unwrap_or_default();
        let name = format!("{namespace}/{}", claim.name());
        let wanted = WantedClaim { name: claim.name(), volume: claim.as_claim().volume_name() };
        let identity = objects.find(&NAMESPACES, None, namespace).map(|stored| namespace_identity::of(&stored.object));
        let moment = SiteMoment { namespace_identity: identity, ..moment };
        let backup = match selection::select_for_site(backups, wanted, moment, options.now) {
            Ok(backup) => backup,
            Err(SelectError::MustChoose { doubt, .. }) => {
                undecided_claims.insert(name, doubt.to_string());
                continue;
            }
            Err(_) => {
                lost_claims.push(name);
                continue;
            }
        };
        let restore = restores.entry((namespace, backup.id.clone())).or_insert_with(|| PlannedRestore {
            operation: NewOperation::new(random, backup.time).id,
            namespace: namespace.to_owned(),
            snapshot: backup.id.clone(),
            time: backup.time,
            claims: Vec::new(),
            bytes: backup.bytes,
        });
        restore.claims.push(claim.name().to_owned());
    }

    // An ID identifies an image's contents, so another backup can supply one that this backup lacks.
    let saved: BTreeMap<&String, &String> = available.site.iter().flat_map(|backup| &backup.images).collect();
    let mut images = BTreeMap::new();
    let mut lost_images = Vec::new();
    for record in objects.list(&IMAGES) {
        let name = record.object.text(&["spec", "name"]).unwrap_or_default();
        for (architecture, id) in Variants::from_record(&record.object).ids {
            if let Some(snapshot) = saved.get(&id) {
                images.insert(id.clone(), (*snapshot).clone());
            } else {
                lost_images.push(format!("{name} ({architecture})"));
            }
        }
    }
    SitePlan {
        location: available.location.clone(),
        backup: options.backup.id.clone(),
        minimum_nodes: options.minimum_nodes,
        resumes_schedules: options.resumes_schedules,
        restores: restores.into_values().collect(),
        lost_claims,
        undecided_claims,
        unprotected: coverage::never_backed_up(objects, None),
        images,
        lost_images,
        newer_backups: newer_backups(objects, available, moment),
        unread_namespaces: BTreeMap::new(),
    }
}

fn newer_backups(objects: &Snapshot, available: &Available<'_>, site: SiteMoment<'_>) -> Vec<NewerBackup> {
    let mut newer = Vec::new();
    for (namespace, backups) in available.volumes {
        let mut seen = BTreeSet::new();
        for backup in backups.iter().rev().filter(|backup| !backup.is_foreign && !site.follows(backup)) {
            let mut claims = Vec::new();
            let mut project = None;
            for volume in &backup.volumes {
                let is_known = objects.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), &volume.claim).is_some();
                if !is_known && seen.insert(&volume.claim) {
                    claims.push(volume.claim.clone());
                    project = project.or_else(|| volume.metadata.as_ref()?.labels.get(PROJECT_LABEL).cloned());
                }
            }
            if !claims.is_empty() {
                newer.push(NewerBackup { namespace: namespace.clone(), snapshot: backup.id.clone(), claims, project });
            }
        }
    }
    newer
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::Kind;
    use quorate_proto::{kv::txn::Txn, rpc::volume::BackedUpVolume, testing::SeededRandom};
    use quorate_storage::persistent_volume::NODE_UID;
    use serde_json::{Value, json};

    use super::*;

    fn objects() -> Snapshot {
        let mut values: Vec<Value> = vec![json!({"apiVersion": "quorate.dev/v1", "kind": "Image",
            "metadata": {"name": "web"},
            "spec": {"name": "web:1", "id": "sha256:1", "variants": {"amd64": "sha256:1", "arm64": "sha256:2"}}})];
        for name in ["data", "wal", "late", "scratch", "nfs"] {
            let annotations = if name == "nfs" { json!({}) } else { json!({NODE_UID: "n1"}) };
            values.push(json!({"apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {"name": name, "annotations": annotations}}));
            values.push(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": name, "namespace": "shop"}, "spec": {"volumeName": name}}));
        }
        let mut snapshot = Snapshot::default();
        for value in values {
            let object = Object::from_value(value).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        snapshot
    }

    fn backup(time: i64, claims: &[&str]) -> BackupSnapshot {
        let volume = |claim: &&str| BackedUpVolume {
            claim: (*claim).to_owned(),
            directory: (*claim).to_owned(),
            ..BackedUpVolume::default()
        };
        BackupSnapshot {
            id: time.to_string(),
            time,
            volumes: claims.iter().map(volume).collect(),
            ..BackupSnapshot::default()
        }
    }

    fn planned(is_point_in_time: bool) -> SitePlan {
        planned_with(is_point_in_time, Vec::new())
    }

    fn planned_with(is_point_in_time: bool, more: Vec<BackupSnapshot>) -> SitePlan {
        let site = [SiteBackup {
            id: "site".to_owned(),
            time: 25,
            cluster: "7".to_owned(),
            images: [("sha256:1".to_owned(), "image".to_owned())].into(),
            revision: Some(5),
            ..SiteBackup::default()
        }];
        let mut backups = vec![
            backup(10, &["data", "wal", "nfs"]),
            backup(20, &["data", "wal", "deleted"]),
            backup(30, &["data", "wal"]),
            backup(40, &["late"]),
            backup(50, &["late"]),
        ];
        backups.extend(more);
        selection::arrange(&mut backups, "7");
        let volumes = [("shop".to_owned(), backups)].into();
        let available = Available { location: &Location::parse("/mnt/b").unwrap(), site: &site, volumes: &volumes };
        let options =
            RestoreOptions { backup: &site[0], is_point_in_time, minimum_nodes: 1, resumes_schedules: false, now: 100 };
        plan(&objects(), &available, &options, &SeededRandom::new(1))
    }

    #[test]
    fn claims_of_one_backup_are_restored_together() {
        for (is_point_in_time, expected) in [(false, ["30 data,wal", "50 late"]), (true, ["20 data,wal", "40 late"])] {
            let describe = |restore: PlannedRestore| format!("{} {}", restore.snapshot, restore.claims.join(","));
            assert_eq!(planned(is_point_in_time).restores.into_iter().map(describe).collect::<Vec<_>>(), expected);
        }
    }

    /// Returns a backup of the claim `scratch`, whose volume has the same name.
    fn of_scratch(time: i64, cluster: &str, directory: &str, revision: u64) -> BackupSnapshot {
        let mut backup = backup(time, &["scratch"]);
        backup.volumes[0].directory = directory.to_owned();
        BackupSnapshot {
            cluster: Some(cluster.to_owned()),
            sequence: Some(revision),
            revision: Some(revision),
            ..backup
        }
    }

    fn restored_scratch(is_point_in_time: bool, backups: Vec<BackupSnapshot>) -> Option<String> {
        let plan = planned_with(is_point_in_time, backups);
        let restore = plan.restores.into_iter().find(|restore| restore.claims == ["scratch"]);
        assert_eq!(plan.undecided_claims.contains_key("shop/scratch"), restore.is_none());
        restore.map(|restore| restore.snapshot)
    }

    #[test]
    fn claim_gets_the_backup_of_its_own_origin_or_none() {
        let own = of_scratch(60, "7", "scratch", 4);
        let (of_other_site, of_later_claim) = (of_scratch(70, "8", "other", 6), of_scratch(70, "7", "empty", 6));
        assert_eq!(restored_scratch(false, vec![own.clone(), of_other_site.clone()]).unwrap(), "60");
        assert_eq!(restored_scratch(false, vec![of_other_site]), None);
        assert_eq!(restored_scratch(false, vec![own.clone(), of_later_claim.clone()]), None);
        assert_eq!(restored_scratch(true, vec![own, of_later_claim]).unwrap(), "60");
    }

    #[test]
    fn point_in_time_includes_a_slow_backup_of_the_same_run() {
        let backups = [(10, 1), (60, 4), (20, 6)].map(|(time, revision)| of_scratch(time, "7", "scratch", revision));
        assert_eq!(restored_scratch(true, backups.to_vec()).unwrap(), "60");
        assert_eq!(restored_scratch(false, backups.to_vec()).unwrap(), "20");
    }

    #[test]
    fn claims_and_images_without_a_backup_are_listed() {
        let plan = planned(false);
        assert_eq!(plan.lost_claims, ["shop/scratch"]);
        assert_eq!(plan.lost_images, ["web:1 (arm64)"]);
        assert_eq!(plan.images.into_keys().collect::<Vec<_>>(), ["sha256:1"]);
    }

    #[test]
    fn claims_that_are_newer_than_the_site_backup_are_listed_with_their_latest_backup() {
        let plan = planned_with(false, vec![backup(60, &["new", "data"]), backup(70, &["new", "data"])]);
        let listed: Vec<_> = plan.newer_backups.into_iter().map(|newer| (newer.snapshot, newer.claims)).collect();
        assert_eq!(listed, [("70".to_owned(), vec!["new".to_owned()])]);
    }
}
