//! The records that the first start of a restored cluster writes for its volumes and images (pure).
//!
//! Invariant: an operation and the hold on its claims are written in one transaction, and no key is
//! written twice, so the transactions of one snapshot do not conflict.

use std::collections::BTreeMap;

use quorate_objects::{
    image::{IMAGE_SOURCES, Variants},
    kinds::{IMAGES, PERSISTENTVOLUMECLAIMS},
    record::RecordError,
    snapshot::Snapshot,
};
use quorate_operations::site::plan::{PlannedRestore, SitePlan};
use quorate_proto::{
    ids::ClusterId,
    kv::{key::KeyError, txn::Txn},
    rpc::volume::TargetCredentials,
};
use quorate_storage::{
    backup_target::BackupTarget,
    volume_operation::{
        Action, LOCK, Operation, Origin,
        create::{Hold, operation_volume},
    },
};
use serde_json::json;

/// The reason why the records cannot be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum PlanError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// A cluster at its first start after a restore.
pub(super) struct RestoredCluster<'a> {
    /// Its new ID.
    pub cluster: ClusterId,
    /// `None` after the restore of a backup file.
    pub site: Option<(&'a SitePlan, &'a TargetCredentials)>,
    /// The time, as a Unix timestamp.
    pub now: i64,
}

/// Returns the transactions that start the work of the plan. The old cluster's operations do not count
/// here, and the controller removes them with their locks.
pub(super) fn transactions(snapshot: &Snapshot, restored: &RestoredCluster<'_>) -> Result<Vec<Txn>, PlanError> {
    let mut txns: Vec<Txn> = backup_target(snapshot, restored)?.into_iter().collect();
    let Some((plan, _)) = restored.site else { return Ok(txns) };
    for restore in &plan.restores {
        if Operation::find(snapshot, &restore.operation)?.is_none() {
            txns.push(start_restore(snapshot, restore, plan, restored)?);
        }
    }
    txns.extend(mark_images(snapshot, plan));
    Ok(txns)
}

/// Points the cluster at the target that it was restored from. Its schedules are suspended, because
/// the old cluster may still be running, and backups of two clusters would make every later restore ask which is meant.
fn backup_target(snapshot: &Snapshot, restored: &RestoredCluster<'_>) -> Result<Option<Txn>, PlanError> {
    let old = BackupTarget::read(snapshot)?;
    let Some((plan, credentials)) = restored.site else {
        let suspended = old.map(|old| BackupTarget { is_suspended: true, ..old });
        return Ok(suspended.map(|target| target.write(snapshot, Txn::new())).transpose()?);
    };
    let mut target =
        old.unwrap_or_else(|| BackupTarget::new(restored.cluster.to_string(), plan.location.clone(), restored.now));
    // A repository may have been replaced since the backup. The user has just named those that count.
    target.id = restored.cluster.to_string();
    target.location = plan.location.clone();
    target.is_suspended = !plan.resumes_schedules;
    target.configured = restored.now;
    target.restored_from = Some(plan.backup.clone());
    target.same_file_system.clear();
    Ok(Some(target.write_with_credentials(credentials, snapshot, Txn::new())?))
}

fn start_restore(
    snapshot: &Snapshot,
    restore: &PlannedRestore,
    plan: &SitePlan,
    restored: &RestoredCluster<'_>,
) -> Result<Txn, KeyError> {
    let action = Action::Restore { force: false, minimum_nodes: plan.minimum_nodes };
    let namespace = Some(restore.namespace.clone());
    let mut operation = Operation::new(restore.operation.clone(), restored.cluster, namespace, action, restored.now);
    operation.origin = Origin::SiteRestore;
    operation.snapshot = Some(restore.snapshot.clone());
    let mut txn = Txn::new();
    for name in &restore.claims {
        // The plan was made from this store, so it has the claim.
        let Some(claim) = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&restore.namespace), name) else { continue };
        operation.volumes.push(operation_volume(&claim.object));
        let mut held = claim.object.clone();
        held.set(&["metadata", "annotations", LOCK], operation.id.as_str());
        if !Hold::awaits_data(&held) {
            Hold::Restoring.set(&mut held);
        }
        txn = txn.update(claim.key.clone(), claim.modified, held.to_document());
    }
    Ok(txn.create(operation.key()?, operation.to_document()))
}

/// Records the snapshot of each loaded image, from which the leader then imports it.
fn mark_images(snapshot: &Snapshot, plan: &SitePlan) -> Vec<Txn> {
    let mut txns = Vec::new();
    for record in snapshot.list(&IMAGES) {
        let ids = Variants::from_record(&record.object).ids;
        let sources: BTreeMap<&String, &String> = ids.values().filter_map(|id| plan.images.get_key_value(id)).collect();
        let mut marked = record.object.clone();
        marked.set(&IMAGE_SOURCES, json!(sources));
        txns.push(Txn::new().update(record.key.clone(), record.modified, marked.to_document()));
    }
    txns
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::Kind, object::Object};
    use quorate_operations::site::image_import::pending_images;
    use quorate_proto::rpc::volume::{Phase, Schedule};
    use quorate_storage::{
        backup_target::{location::Location, read_credentials},
        volume_operation::create::held_reason,
    };
    use serde_json::Value;

    use super::*;

    const NEW: ClusterId = ClusterId(8);
    const DAILY: Schedule = Schedule::new(86_400, 7);

    fn put(snapshot: &mut Snapshot, value: Value) {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    /// Returns a store that was backed up while it moved two claims.
    fn restored_store() -> Snapshot {
        let mut snapshot = Snapshot::default();
        let cluster = json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
            "spec": {"clusterId": NEW.to_string()}});
        put(&mut snapshot, cluster);
        let image = json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": "web"},
            "spec": {"id": "sha256:1", "variants": {"amd64": "sha256:1", "arm64": "sha256:2"}}});
        put(&mut snapshot, image);
        for name in ["data", "cache"] {
            let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name,
                "namespace": "shop", "uid": name, "annotations": {LOCK: "old"}}});
            put(&mut snapshot, claim);
        }
        let action = Action::Move { target: None, force: false };
        let old = Operation::new("old".to_owned(), ClusterId(7), Some("shop".to_owned()), action, 0);
        snapshot.commit(&Txn::new().create(old.key().unwrap(), old.to_document())).unwrap();
        let mut target = BackupTarget::new("t".to_owned(), Location::parse("/mnt/old").unwrap(), 0);
        target.schedule = Some(DAILY);
        snapshot.commit(&target.write(&snapshot, Txn::new()).unwrap()).unwrap();
        snapshot
    }

    fn run(snapshot: &mut Snapshot, site: Option<(&SitePlan, &TargetCredentials)>, limit: usize) {
        let txns = transactions(snapshot, &RestoredCluster { cluster: NEW, site, now: 60 }).unwrap();
        for txn in txns.iter().take(limit) {
            snapshot.commit(txn).unwrap();
        }
    }

    #[test]
    fn file_restore_voids_operations_and_suspends_schedules() {
        let mut snapshot = restored_store();
        run(&mut snapshot, None, usize::MAX);
        assert_eq!(Operation::readable(&snapshot).count(), 0);
        let target = BackupTarget::read(&snapshot).unwrap().unwrap();
        assert_eq!((target.is_suspended, target.schedule), (true, Some(DAILY)));
    }

    #[test]
    fn site_restore_has_one_result_wherever_it_is_interrupted() {
        let restore = PlannedRestore {
            operation: "new".to_owned(),
            namespace: "shop".to_owned(),
            snapshot: "abc".to_owned(),
            time: 0,
            claims: vec!["data".to_owned()],
            bytes: None,
        };
        let plan = SitePlan {
            location: Location::parse("/mnt/new").unwrap(),
            backup: "def".to_owned(),
            minimum_nodes: 3,
            resumes_schedules: false,
            restores: vec![restore],
            lost_claims: vec!["shop/cache".to_owned()],
            undecided_claims: BTreeMap::new(),
            unprotected: Vec::new(),
            images: [("sha256:2".to_owned(), "123".to_owned())].into(),
            lost_images: Vec::new(),
            newer_backups: Vec::new(),
            unread_namespaces: Default::default(),
        };
        let credentials = TargetCredentials { password: "new".to_owned(), ..TargetCredentials::default() };
        for interrupted_after in 0..=3 {
            let mut snapshot = restored_store();
            run(&mut snapshot, Some((&plan, &credentials)), interrupted_after);
            run(&mut snapshot, Some((&plan, &credentials)), usize::MAX);

            assert_eq!(Operation::readable(&snapshot).count(), 1);
            let (_, operation) = Operation::find(&snapshot, "new").unwrap().unwrap();
            assert_eq!((operation.phase, operation.snapshot.as_deref()), (Phase::Pending, Some("abc")));
            assert_eq!(operation.action, Action::Restore { force: false, minimum_nodes: 3 });
            assert_eq!(operation.origin, Origin::SiteRestore);
            let claim = &snapshot.find(&PERSISTENTVOLUMECLAIMS, Some("shop"), "data").unwrap().object;
            assert_eq!(claim.annotation(LOCK), Some("new"));
            assert!(held_reason(claim).is_some());
            assert_eq!(pending_images(&snapshot), plan.images);
            let target = BackupTarget::read(&snapshot).unwrap().unwrap();
            assert_eq!((target.location.as_str(), target.is_suspended), ("/mnt/new", true));
            assert_eq!(read_credentials(&snapshot).as_ref(), Some(&credentials));
        }
    }
}
