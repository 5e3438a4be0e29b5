//! Adoption of persistent volumes whose node no longer exists.
//!
//! After a restore, a recovery or a node deletion, a machine rejoins under a new Node UID but may
//! still have the data of its volumes. The node then points those volumes at itself, and the volume
//! controller binds their claims again. It checks only at startup, so that it never adopts a
//! directory that an operator is still copying.
//!
//! Invariant: a volume is never taken from an existing node, nor adopted while a container of its
//! former node still mounts the data. A copy that a move, a migration or a restore has outdated is never
//! adopted.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_apiserver::ObjectStore;
use quorate_objects::{
    kinds::PERSISTENTVOLUMES,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_operations::mounting_process::find_mounting_process;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::NodeId,
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Txn},
    },
    limits::backoff::Backoff,
    random::Random,
};
use quorate_storage::{
    in_place::HOST_PATH,
    persistent_volume,
    replicated_volume::Slot,
    volume_operation::{HOLD, LOCK, Operation, Origin, create::Hold, markers},
};
use quorate_task::{Next, Pass, PassResult, Task};
use quorate_volume::layout::Layout;

/// Delay before retrying an adoption that failed or had to wait.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Adopts the orphaned volumes whose data is in `data_dir`. It ends when none remains.
pub struct VolumeAdoption<Objects> {
    /// This node's ID.
    pub own: NodeId,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The store's objects.
    pub objects: Objects,
    /// The source of generated names and IDs.
    pub random: Arc<dyn Random>,
}

impl<Objects: ObjectStore + 'static> Task for VolumeAdoption<Objects> {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let is_complete = adopt_all(self.own, &self.data_dir, &self.objects, &*self.random).await?;
        Ok(if is_complete { Next::Done } else { Next::After(RETRY_DELAY) })
    }
}

/// Makes one attempt for each volume. Returns whether nothing remains to be done.
async fn adopt_all(
    own: NodeId,
    data_dir: &Path,
    objects: &dyn ObjectStore,
    random: &dyn Random,
) -> Result<bool, ApiError> {
    let snapshot = objects.snapshot(ReadConsistency::Linearizable).await?;
    let Some(node) = snapshot.node_by_id(own) else { return Ok(false) };
    let mut is_complete = true;
    for volume in orphaned_volumes(&snapshot) {
        let name = volume.object.name();
        if !data_dir.join(persistent_volume::path(name)).is_dir() {
            continue;
        }
        let marker = Layout::new(data_dir).marker(name).await;
        let marker =
            marker.map_err(|error| ApiError::new(Reason::Internal, "failed to adopt a volume", error.to_string()))?;
        if markers::is_outdated(&volume.object, marker.as_deref()) {
            tracing::warn!(volume = name, "cannot adopt volume: a move or a restore has outdated this node's copy");
            continue;
        }
        let claim = persistent_volume::bound_claim(&snapshot, &volume.object);
        // The directory of a volume in place is empty, and may have been copied here without the data.
        let host_path = claim.and_then(|claim| claim.object.annotation(HOST_PATH));
        if let Some(path) = host_path.filter(|path| !Path::new(path).is_dir()) {
            tracing::warn!(volume = name, path, "cannot adopt volume: its host path is missing");
            continue;
        }
        if claim.is_some_and(|claim| must_wait(&claim.object, owner_origin(&snapshot, &claim.object))) {
            tracing::debug!(volume = name, "cannot adopt volume while an operation has its claim");
            is_complete = false;
            continue;
        }
        let mounted_by = find_mounting_process(name, data_dir).map_err(|error| {
            ApiError::new(Reason::Internal, "failed to adopt a volume", format!("cannot list /proc: {error}"))
        })?;
        if let Some(process) = mounted_by {
            tracing::warn!(volume = name, process, "cannot adopt volume while it is mounted: stop its old container");
            is_complete = false;
            continue;
        }
        let mut txn = adopt(volume, &node.object);
        if let Some(claim) = claim {
            txn = txn.expect(claim.key.clone(), Some(claim.modified));
        }
        match objects.propose(random.request_id(), txn).await? {
            Outcome::Applied(_) => tracing::info!(volume = name, "adopted volume whose data is on this node"),
            Outcome::Stale(_) => is_complete = false,
        }
    }
    Ok(is_complete)
}

/// Returns the local volumes whose node no longer exists. The directory of a replicated one predates its
/// migration, and only its record shows which copy is current.
fn orphaned_volumes(snapshot: &Snapshot) -> Vec<&Stored> {
    let has_node = |volume: &Object| snapshot.nodes().any(|node| persistent_volume::is_on(volume, &node.object));
    let is_local = |volume: &Object| persistent_volume::is_provisioned(volume) && Slot::of(volume).is_none();
    let is_orphaned = |volume: &Object| is_local(volume) && !has_node(volume);
    snapshot.list(&PERSISTENTVOLUMES).filter(|volume| is_orphaned(&volume.object)).map(AsRef::as_ref).collect()
}

/// Returns the origin of the operation that has locked a claim.
fn owner_origin(snapshot: &Snapshot, claim: &Object) -> Option<Origin> {
    let (_, operation) = Operation::find(snapshot, claim.annotation(LOCK)?).ok()??;
    Some(operation.origin)
}

/// Returns whether the adoption of a claim's volume must wait for an operation.
///
/// An adoption would let a restore delete this data, which it otherwise sets aside. The restore of a
/// site is the exception: it gives way to adopted data, which is newer than its backup.
fn must_wait(claim: &Object, owner: Option<Origin>) -> bool {
    if owner == Some(Origin::SiteRestore) {
        return Hold::awaits_data(claim);
    }
    [HOLD, LOCK].iter().any(|key| claim.annotation(key).is_some())
}

/// Returns the transaction that assigns a volume to `node`. If two nodes have a copy, the first one
/// wins.
fn adopt(volume: &Stored, node: &Object) -> Txn {
    let mut adopted = volume.object.clone();
    persistent_volume::assign(&mut adopted, node);
    Txn::new().update(volume.key.clone(), volume.modified, adopted.to_document())
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::NODES;
    use quorate_storage::{persistent_volume::NODE_UID, replicated_volume::SLOT};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_volumes_of_deleted_nodes_are_adopted() {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "new"}});
        let node = Object::from_value(node).unwrap();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().create(NODES.key(None, "n1").unwrap(), node.to_document())).unwrap();
        for (name, uid) in [("orphaned", "old"), ("owned", "new")] {
            let metadata = json!({"name": name, "annotations": {NODE_UID: uid}});
            let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata});
            let (key, volume) = (PERSISTENTVOLUMES.key(None, name).unwrap(), Object::from_value(volume).unwrap());
            snapshot.commit(&Txn::new().create(key, volume.to_document())).unwrap();
        }
        let txns: Vec<_> = orphaned_volumes(&snapshot).into_iter().map(|volume| adopt(volume, &node)).collect();
        assert_eq!(txns.len(), 1);
        snapshot.commit(&txns[0]).unwrap();
        assert!(orphaned_volumes(&snapshot).is_empty());
        let adopted = &snapshot.find(&PERSISTENTVOLUMES, None, "orphaned").unwrap().object;
        assert_eq!(persistent_volume::node_name(adopted), Some("n1"));
        assert!(snapshot.commit(&txns[0]).is_err(), "a second node with a copy must get a conflict");
    }

    #[test]
    fn directory_of_a_migrated_volume_is_not_adopted() {
        let metadata = json!({"name": "migrated", "annotations": {NODE_UID: "old", SLOT: "5"}});
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata});
        let (key, volume) = (PERSISTENTVOLUMES.key(None, "migrated").unwrap(), Object::from_value(volume).unwrap());
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().create(key, volume.to_document())).unwrap();
        assert!(orphaned_volumes(&snapshot).is_empty());
    }

    #[test]
    fn only_the_restore_of_a_site_gives_way_to_an_adoption() {
        for (owner, hold, expected) in [
            (Some(Origin::SiteRestore), Hold::Restoring, false),
            (Some(Origin::SiteRestore), Hold::Unrestored, true),
            (Some(Origin::Request), Hold::Restoring, true),
            (None, Hold::Moving, true),
        ] {
            let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}});
            let mut claim = Object::from_value(claim).unwrap();
            assert!(!must_wait(&claim, None));
            hold.set(&mut claim);
            assert_eq!(must_wait(&claim, owner), expected, "{owner:?} {hold:?}");
        }
    }
}
