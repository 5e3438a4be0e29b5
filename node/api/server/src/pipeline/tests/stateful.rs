//! Defaulting and validation tests for stateful sets, claims and volumes.

use insta::assert_snapshot;
use serde_json::{Value, json};

use crate::testing::{TestCluster, deployment};

fn claim(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

fn set(name: &str) -> Value {
    let mut set = deployment(name);
    set["kind"] = json!("StatefulSet");
    set["spec"]["serviceName"] = json!(name);
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim("data")["spec"]}]);
    set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    set
}

fn volume() -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v", "uid": "v", "finalizers": ["quorate.dev/data"]},
        "spec": {"capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"name": "data"}},
    })
}

#[test]
fn stateful_set_defaults_match_kubernetes_and_are_stable() {
    let mut world = TestCluster::new();
    let stored = world.apply(&set("db")).unwrap().object;
    let spec = |field: &str| stored.at(&["spec", field]).cloned().unwrap();
    assert_eq!(spec("podManagementPolicy"), "OrderedReady");
    assert_eq!(spec("updateStrategy"), json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}));
    let retention = json!({"whenDeleted": "Retain", "whenScaled": "Retain"});
    assert_eq!(spec("persistentVolumeClaimRetentionPolicy"), retention);
    assert_eq!(spec("volumeClaimTemplates")[0]["spec"]["volumeMode"], "Filesystem");
    assert!(world.apply(&set("db")).unwrap().txn.writes.is_empty());
    assert_eq!(world.scale("sts", "db", 5).unwrap().object.at(&["spec", "replicas"]), Some(&json!(5)));
}

#[test]
fn volume_allows_only_reclaim_policy_and_claim_changes() {
    let mut world = TestCluster::new();
    world.put(volume());
    let changes =
        json!({"spec": {"capacity": {"storage": "9Gi"}, "persistentVolumeReclaimPolicy": "Retain", "claimRef": null}});
    let changed = world.patch("pv", "v", &changes).unwrap().object;
    assert_eq!(
        changed.at(&["spec"]),
        Some(&json!({"capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Retain"}))
    );
}

#[test]
fn only_a_retained_volume_without_a_claim_can_be_reserved() {
    for (policy, phase, is_allowed) in
        [("Retain", "Released", true), ("Retain", "Bound", false), ("Delete", "Available", false)]
    {
        let mut world = TestCluster::new();
        let mut stored = volume();
        stored["spec"]["persistentVolumeReclaimPolicy"] = policy.into();
        stored["status"] = json!({"phase": phase});
        world.put(stored);
        let reserved = world.patch("pv", "v", &json!({"spec": {"claimRef": {"name": "mine"}}}));
        assert_eq!(reserved.is_ok(), is_allowed, "{policy} {phase}");
    }
}

#[test]
fn existing_claim_can_be_expanded() {
    let mut world = TestCluster::new();
    world.apply(&claim("data")).unwrap();
    let larger = json!({"spec": {"resources": {"requests": {"storage": "20Gi"}}}});
    let changed = world.patch("pvc", "data", &larger).unwrap().object;
    assert_eq!(changed.text(&["spec", "resources", "requests", "storage"]), Some("20Gi"));
}

#[test]
fn unsupported_storage_specs_are_rejected_with_hints() {
    let applied = |mut manifest: Value, path: &str, value: Value| {
        let (parent, field) = path.rsplit_once('/').unwrap();
        manifest.pointer_mut(parent).unwrap()[field] = value;
        TestCluster::new().apply(&manifest).unwrap_err().to_string()
    };
    let class = || json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "c"}, "provisioner": "quorate.dev/local"});
    let mut world = TestCluster::new();
    world.apply(&set("db")).unwrap();
    world.apply(&claim("data")).unwrap();
    world.put(volume());
    let mut larger = claim("data");
    larger["spec"]["resources"]["requests"]["storage"] = json!("20Gi");
    let smaller = json!({"spec": {"resources": {"requests": {"storage": "512Mi"}}}});
    let texts = [
        applied(set("db"), "/metadata/name", json!("x".repeat(53))),
        applied(set("db"), "/metadata/name", json!("db.1")),
        applied(set("db"), "/spec/podManagementPolicy", json!("Random")),
        applied(set("db"), "/spec/updateStrategy", json!({"type": "OnDelete", "rollingUpdate": {"partition": 1}})),
        applied(set("db"), "/spec/updateStrategy", json!({"rollingUpdate": {"partition": -1, "maxUnavailable": 0}})),
        applied(set("db"), "/spec/ordinals", json!({"start": -1})),
        applied(set("db"), "/spec/persistentVolumeClaimRetentionPolicy", json!({"whenScaled": "Keep"})),
        applied(set("db"), "/spec/volumeClaimTemplates", json!([])),
        applied(set("db"), "/spec/volumeClaimTemplates/0/spec", json!({"accessModes": ["ReadWriteAll"]})),
        applied(claim("data"), "/spec/resources", json!({})),
        applied(claim("data"), "/spec/accessModes", json!(["ReadWriteOncePod", "ReadWriteOnce"])),
        applied(claim("data"), "/spec/volumeMode", json!("Block")),
        applied(class(), "/parameters", json!({"type": "ssd"})),
        applied(class(), "/volumeBindingMode", json!("Immediate")),
        applied(volume(), "/metadata/name", json!("w")),
        world.patch("sts", "db", &json!({"spec": {"serviceName": "other"}})).unwrap_err().to_string(),
        world.patch("sts", "db", &json!({"spec": {"volumeClaimTemplates": [larger]}})).unwrap_err().to_string(),
        world.patch("pvc", "data", &json!({"spec": {"accessModes": ["ReadWriteOncePod"]}})).unwrap_err().to_string(),
        world.patch("pvc", "data", &smaller).unwrap_err().to_string(),
        world.patch("pv", "v", &json!({"spec": {"claimRef": {"name": "mine"}}})).unwrap_err().to_string(),
    ];
    assert_snapshot!(texts.join("\n\n"));
}

#[test]
fn node_with_volume_data_cannot_leave() {
    let mut world = TestCluster::new();
    world.put(crate::testing::node("n2", quorate_proto::ids::NodeId(2), "True"));
    let mut local_volume = volume();
    local_volume["metadata"]["annotations"] = json!({"quorate.dev/node-uid": "node-n1"});
    world.put(local_volume);
    let leave = |world: &mut TestCluster, node: &str| {
        world.run(|snapshot, context| crate::pipeline::node_leave::plan(node, snapshot, context))
    };
    assert_eq!(
        leave(&mut world, "n1").unwrap_err().to_string(),
        "error: failed to decommission node/n1\n  because: it holds the data of persistent volume v, which would be lost\n  hint: add --move-volumes to `quorate leave` to move them to other nodes, or run `quorate cordon` on the node, then delete the claims of these volumes and the pods that use them"
    );
    leave(&mut world, "n2").unwrap();
}
