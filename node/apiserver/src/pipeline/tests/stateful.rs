//! Stateful sets, claims and volumes: what is filled in, and what is refused.

use insta::assert_snapshot;
use serde_json::{Value, json};

use crate::testing::{World, deployment};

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
fn a_stateful_set_gets_the_defaults_it_has_in_kubernetes_and_stays_as_it_is_when_applied_again() {
    let mut world = World::new();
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
fn of_a_volume_users_change_what_becomes_of_it_and_give_it_up() {
    let mut world = World::new();
    world.put(volume());
    let wish =
        json!({"spec": {"capacity": {"storage": "9Gi"}, "persistentVolumeReclaimPolicy": "Retain", "claimRef": null}});
    let changed = world.patch("pv", "v", &wish).unwrap().object;
    assert_eq!(
        changed.at(&["spec"]),
        Some(&json!({"capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Retain"}))
    );
}

#[test]
fn a_claim_that_is_there_may_ask_for_more_room() {
    let mut world = World::new();
    world.apply(&claim("data")).unwrap();
    let larger = json!({"spec": {"resources": {"requests": {"storage": "20Gi"}}}});
    let changed = world.patch("pvc", "data", &larger).unwrap().object;
    assert_eq!(changed.text(&["spec", "resources", "requests", "storage"]), Some("20Gi"));
}

#[test]
fn what_cannot_be_kept_is_refused_with_what_to_write_instead() {
    let applied = |mut manifest: Value, path: &str, value: Value| {
        let (parent, field) = path.rsplit_once('/').unwrap();
        manifest.pointer_mut(parent).unwrap()[field] = value;
        World::new().apply(&manifest).unwrap_err().to_string()
    };
    let class = || json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "c"}, "provisioner": "quorate.dev/local"});
    let mut world = World::new();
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
        applied(set("db"), "/spec/volumeClaimTemplates/0/spec", json!({"accessModes": ["ReadWriteMany"]})),
        applied(claim("data"), "/spec/resources", json!({})),
        applied(claim("data"), "/spec/accessModes", json!(["ReadWriteOncePod", "ReadWriteOnce"])),
        applied(claim("data"), "/spec/volumeMode", json!("Block")),
        applied(class(), "/provisioner", json!("ebs.csi.aws.com")),
        applied(class(), "/volumeBindingMode", json!("Immediate")),
        applied(volume(), "/metadata/name", json!("w")),
        world.patch("sts", "db", &json!({"spec": {"serviceName": "other"}})).unwrap_err().to_string(),
        world.patch("sts", "db", &json!({"spec": {"volumeClaimTemplates": [larger]}})).unwrap_err().to_string(),
        world.patch("pvc", "data", &json!({"spec": {"storageClassName": "other"}})).unwrap_err().to_string(),
        world.patch("pvc", "data", &smaller).unwrap_err().to_string(),
        world.patch("pv", "v", &json!({"spec": {"claimRef": {"name": "mine"}}})).unwrap_err().to_string(),
    ];
    assert_snapshot!(texts.join("\n\n"));
}

#[test]
fn a_node_that_has_data_does_not_leave() {
    let mut world = World::new();
    world.put(crate::testing::node("n2", quorate_proto::ids::NodeId(2), "True"));
    let mut kept = volume();
    kept["metadata"]["annotations"] = json!({"quorate.dev/node-uid": "node-n1"});
    world.put(kept);
    let leave = |world: &mut World, node: &str| {
        world.run(|snapshot, moment| crate::pipeline::node_leave::plan(node, snapshot, moment))
    };
    assert_eq!(
        leave(&mut world, "n1").unwrap_err().to_string(),
        "error: node/n1 was not asked to leave\n  because: it has the data of persistent volume v, which would be lost\n  \
         hint: `quorate cordon` it, then delete the claims of these volumes and the pods that use them"
    );
    leave(&mut world, "n2").unwrap();
}
