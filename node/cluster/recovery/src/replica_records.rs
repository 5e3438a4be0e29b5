//! The records of replicated volumes and of standbys after a restore of the store, or a recovery that may have lost commits.
//!
//! Invariant: no record lets a node serve or delete a copy on the strength of what the store knew before.

use quorate_objects::{
    record::{Record, RecordError},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::txn::{Outcome, Txn},
    random::Random,
};
use quorate_raft::Store;
use quorate_state::snapshots;
use quorate_storage::{
    replicated_volume::{ReplicatedVolume, Slot, record::Phase},
    standby::Standby,
};

/// Marks every record as restored. The store must have no other writer. A crash may repeat the call.
pub async fn mark_restored(store: &Store, random: &dyn Random) -> Result<(), ApiError> {
    let snapshot = snapshots::load(store).map_err(|error| store_error(chain(&error)))?;
    for txn in transactions(&snapshot)? {
        match store.propose(random.request_id(), txn).await.map_err(|error| store_error(chain(&error)))? {
            Outcome::Applied(_) => {}
            Outcome::Stale(_) => return Err(store_error("the store was modified during its first start")),
        }
    }
    Ok(())
}

/// Returns one transaction for each record. One that is already marked is marked again, because terms may
/// have begun since.
/// An unreadable one is an error, because it would count as current once a release can read it.
fn transactions(snapshot: &Snapshot) -> Result<Vec<Txn>, RecordError> {
    let mut txns = Vec::new();
    for record in Record::<ReplicatedVolume>::list(snapshot) {
        let (stored, mut replicated) = record?;
        let is_local = replicated.persistent_volume(snapshot).is_some_and(|volume| Slot::of(&volume.object).is_none());
        // The migration's commit may be among the lost writes, and its directory deleted. An abort would then
        // delete the only data. Without a record, the nodes keep their copies on disk.
        if is_local && replicated.record.phase != Phase::Deleting {
            txns.push(Txn::new().remove(stored.key.clone(), stored.modified));
            continue;
        }
        replicated.record.mark_restored();
        replicated.reports.clear();
        txns.push(replicated.update(stored));
    }
    // The primary may have dropped its guard in a commit that is lost.
    for record in Record::<Standby>::list(snapshot) {
        let (stored, standby) = record?;
        let disarmed = Standby { arming: standby.arming.reset(), ..standby };
        txns.push(Txn::new().update(stored.key.clone(), stored.modified, Record::document(&disarmed)));
    }
    Ok(txns)
}

fn store_error(because: impl Into<String>) -> ApiError {
    ApiError::new(Reason::Internal, "failed to mark the replicated volumes as restored", because)
        .hint("start the node again")
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::PERSISTENTVOLUMES, object::Object};
    use quorate_storage::replicated_volume::{
        Health, Report, SLOT,
        record::{Record, Replica},
    };
    use serde_json::{Value, json};

    use super::*;

    /// Returns a store with a volume that has these annotations, and a record in sync in slot 5.
    fn store_with(annotations: &Value) -> Snapshot {
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": "pvc-1", "annotations": annotations}});
        let volume = Object::from_value(volume).unwrap();
        let record = Record::new(Replica::new("n1", 1), Replica::new("n2", 2), 0).unwrap();
        let report = Report { health: Health::InSync, is_serving: false, waiting: None };
        let replicated = ReplicatedVolume {
            slot: Slot::try_from(5).unwrap(),
            volume: "pvc-1".to_owned(),
            record: Record { phase: Phase::Formatted, standby: true, ..record },
            reports: [("n2".to_owned(), report)].into(),
        };
        let txn = Txn::new().create(PERSISTENTVOLUMES.key(None, "pvc-1").unwrap(), volume.to_document());
        let mut snapshot = Snapshot::default();
        snapshot.commit(&txn.create(replicated.key().unwrap(), replicated.to_document())).unwrap();
        snapshot
    }

    fn restore(snapshot: &mut Snapshot) -> Option<ReplicatedVolume> {
        for txn in transactions(snapshot).unwrap() {
            snapshot.commit(&txn).unwrap();
        }
        ReplicatedVolume::readable(snapshot).map(|(_, replicated)| replicated).next()
    }

    #[test]
    fn no_node_may_serve_a_restored_record() {
        let mut snapshot = store_with(&json!({SLOT: "5"}));
        let first = restore(&mut snapshot).unwrap();
        assert_eq!(first.record.phase, Phase::Restored);
        assert!(first.reports.is_empty());
        assert!(!first.record.may_promote("n1") && !first.record.may_promote("n2"));

        let second = restore(&mut snapshot).unwrap();
        assert!(second.record.term > first.record.term);
    }

    #[test]
    fn record_of_an_unfinished_migration_is_removed_without_retiring_its_copies() {
        assert_eq!(restore(&mut store_with(&json!({}))), None);
    }
}
