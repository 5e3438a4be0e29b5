//! Tests of the reports of space, and of the list of volumes.

use quorate_objects::kinds::{Kind, NODES};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{persistent_volume::NODE_UID, volume_space::FREE_BYTES};
use serde_json::{Value, json};

use super::*;

const GIB: u64 = 1 << 30;

fn put(snapshot: &mut Snapshot, kind: &str, mut value: Value) {
    value["apiVersion"] = json!("v1");
    value["kind"] = json!(kind);
    let object = Object::from_value(value).unwrap();
    let key = Kind::from_type_meta("v1", kind).unwrap().key(object.namespace(), object.name()).unwrap();
    snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
}

/// Returns a cluster with the claim `data` on n1, `lost` on an earlier n1, and `static` on neither.
fn cluster() -> Snapshot {
    let mut snapshot = Snapshot::default();
    let annotations = json!({FREE_BYTES: (50 * GIB).to_string()});
    put(&mut snapshot, "Node", json!({"metadata": {"name": "n1", "uid": "n1", "annotations": annotations}}));
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"values": ["n1"]}]}]}});
    for (name, annotations) in
        [("data", json!({NODE_UID: "n1"})), ("lost", json!({NODE_UID: "earlier"})), ("static", json!({}))]
    {
        let spec = json!({"capacity": {"storage": "1Gi"}, "claimRef": {"uid": name}, "nodeAffinity": affinity});
        let metadata = json!({"name": name, "uid": name, "annotations": annotations});
        put(&mut snapshot, "PersistentVolume", json!({"metadata": metadata, "spec": spec}));
        let spec = json!({"volumeName": name, "resources": {"requests": {"storage": "1Gi"}}});
        let metadata = json!({"namespace": "shop", "name": name, "uid": name});
        put(&mut snapshot, "PersistentVolumeClaim", json!({"metadata": metadata, "spec": spec}));
    }
    snapshot
}

#[test]
fn only_wide_changes_and_outgrown_requests_are_reported() {
    let snapshot = cluster();
    let node = &snapshot.find(&NODES, None, "n1").unwrap().object;
    assert!(plan(&snapshot, node, 49 * GIB, &BTreeMap::new(), |_| Some(GIB)).is_empty());
    let outgrown = SpaceReport::Used { volume: "data".to_owned(), uid: "data".to_owned(), bytes: Some(2 * GIB) };
    let reports = plan(&snapshot, node, 9 * GIB, &BTreeMap::new(), |_| Some(2 * GIB));
    assert_eq!(reports, [SpaceReport::Free { bytes: 9 * GIB }, outgrown]);
}

#[test]
fn list_has_the_local_claims_and_counts_no_lost_copy() {
    let snapshot = cluster();
    let items = listing::summarize_all(&snapshot, Some("shop"));
    let rows: Vec<_> = items.iter().map(|item| (item.claim.as_str(), item.node.as_deref(), item.copies)).collect();
    assert_eq!(rows, [("data", Some("n1"), 1), ("lost", None, 0)]);
    assert_eq!(items[0].requested_bytes, GIB);
    assert!(listing::summarize_all(&snapshot, Some("lab")).is_empty());
}

#[test]
fn replicated_volume_is_reported_only_while_it_is_nearly_full() {
    let mut snapshot = cluster();
    let used = (2 * GIB).to_string();
    let slot = quorate_storage::replicated_volume::SLOT;
    let annotations = json!({NODE_UID: "n1", (slot): "7", (volume_space::USED_BYTES): used});
    let metadata = json!({"name": "data", "uid": "data", "annotations": annotations});
    put(&mut snapshot, "PersistentVolume", json!({"metadata": metadata, "spec": {"capacity": {"storage": "1Gi"}}}));
    let node = &snapshot.find(&NODES, None, "n1").unwrap().object;
    for (used_bytes, bytes) in [(GIB / 2, None), (GIB / 10 * 9, Some(GIB / 10 * 9))] {
        let measured = FileSystem { used_bytes, available_bytes: GIB - used_bytes };
        let file_systems = BTreeMap::from([(Slot::parse("7").unwrap(), measured)]);
        let expected = SpaceReport::Used { volume: "data".to_owned(), uid: "data".to_owned(), bytes };
        assert_eq!(plan(&snapshot, node, 50 * GIB, &file_systems, |_| Some(2 * GIB)), [expected]);
    }
    assert!(plan(&snapshot, node, 50 * GIB, &BTreeMap::new(), |_| None).is_empty(), "it is not mounted");
}

#[tokio::test]
async fn free_space_is_measured_before_the_first_volume_exists() {
    let directory = tempfile::tempdir().unwrap();
    assert!(free_bytes(directory.path()).await.unwrap() > 0);
}
