//! The storage fields that need a CSI driver, and the writes of its sidecars.

use quorate_storage::persistent_volume;

use super::*;
use crate::testing::reference;

/// Returns a cluster with the built-in class and the class `fast` of a driver.
fn cluster() -> TestCluster {
    let mut world = TestCluster::new();
    world.put(persistent_volume::class());
    world.put(json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "fast"},
        "provisioner": "disk.example.com",
    }));
    world
}

fn claim(class: &str, fields: &Value) -> Value {
    let mut spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    json_patch::merge(&mut spec, fields);
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": spec})
}

fn ephemeral_pod(class: &str, fields: &Value) -> Value {
    let template = json!({"spec": claim(class, fields)["spec"]});
    let mut manifest = pod("p");
    manifest["spec"]["volumes"] = json!([{"name": "data", "ephemeral": {"volumeClaimTemplate": template}}]);
    manifest
}

fn snapshot_source() -> Value {
    json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "monday"})
}

/// Patches a status as the sidecars do.
fn patch_status(world: &mut TestCluster, kind: &str, name: &str, patch_type: PatchType, status: &Value) -> Object {
    let patch = quorate_proto::rpc::write::Patch::new(patch_type, document(&json!({"status": status})));
    let operation = WriteOperation::Patch(reference(kind, name), patch);
    world.write(operation, |write| write.subresource = Some("status".to_owned())).unwrap().object
}

#[test]
fn only_the_class_of_a_driver_accepts_its_fields() {
    for fields in [
        json!({"dataSource": snapshot_source()}),
        json!({"dataSourceRef": {"apiGroup": "example.com", "kind": "Backup", "name": "a"}}),
        json!({"volumeMode": "Block"}),
        json!({"volumeAttributesClassName": "gold"}),
        json!({"resources": {"limits": {"storage": "2Gi"}}}),
    ] {
        for manifest in [claim("fast", &fields), ephemeral_pod("fast", &fields)] {
            assert_eq!(cluster().apply(&manifest).unwrap().warnings, [""; 0], "{fields}");
        }
        for manifest in [claim("local", &fields), ephemeral_pod("local", &fields)] {
            let error = cluster().apply(&manifest).unwrap_err();
            assert!(error.because.contains("is not supported by the provisioner"), "{error}");
        }
    }
    let warnings = cluster().apply(&claim("local", &json!({}))).unwrap().warnings;
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn built_in_class_accepts_a_claim_as_data_source() {
    for field in ["dataSource", "dataSourceRef"] {
        let fields = json!({field: {"kind": "PersistentVolumeClaim", "name": "original"}});
        let stored = cluster().apply(&claim("local", &fields)).unwrap().object;
        assert_eq!(stored.text(&["spec", "dataSourceRef", "name"]), Some("original"), "{field}");
    }
}

#[test]
fn data_sources_are_mirrored_and_must_agree() {
    for field in ["dataSource", "dataSourceRef"] {
        let (mut world, manifest) = (cluster(), claim("fast", &json!({field: snapshot_source()})));
        let stored = world.create(&manifest).unwrap().object;
        assert_eq!(stored.at(&["spec", "dataSource"]), Some(&snapshot_source()));
        assert_eq!(stored.at(&["spec", "dataSourceRef"]), Some(&snapshot_source()));
        assert_eq!(world.replace(&manifest).unwrap().change, ChangeKind::Unchanged);
    }
    let other = json!({"kind": "PersistentVolumeClaim", "name": "other"});
    for (fields, cause) in [
        (json!({"dataSource": other, "dataSourceRef": snapshot_source()}), "must be equal to `dataSourceRef`"),
        (json!({"dataSource": {"kind": "VolumeSnapshot", "name": "a"}}), "of the `apiGroup` snapshot.storage.k8s.io"),
        (json!({"dataSourceRef": {"kind": "Secret", "name": "a"}}), "must have an `apiGroup`"),
    ] {
        let error = cluster().apply(&claim("fast", &fields)).unwrap_err();
        assert!(error.because.contains(cause), "{error}");
    }
}

#[test]
fn expansion_needs_a_bound_claim_and_the_consent_of_its_class() {
    let mut world = cluster();
    let resize = |world: &mut TestCluster, size: &str| {
        let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
        world.patch("pvc", "data", &patch).map(drop).map_err(|error| error.reason)
    };
    world.apply(&claim("fast", &json!({}))).unwrap();
    assert_eq!(resize(&mut world, "9Gi"), Err(Reason::Forbidden));
    let bound = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    patch_status(&mut world, "pvc", "data", PatchType::Merge, &bound);
    assert_eq!(resize(&mut world, "9Gi"), Err(Reason::Forbidden));
    world.patch("storageclass", "fast", &json!({"allowVolumeExpansion": true})).unwrap();
    assert_eq!(resize(&mut world, "9Gi"), Ok(()));
    assert_eq!(resize(&mut world, "2Gi"), Ok(()));
    assert_eq!(resize(&mut world, "1Gi"), Err(Reason::Invalid));

    let resizing = json!({
        "allocatedResources": {"storage": "2Gi"}, "allocatedResourceStatuses": {"storage": "ControllerResizeInProgress"},
        "conditions": [{"type": "Resizing", "status": "True", "lastProbeTime": null}],
    });
    let stored = patch_status(&mut world, "pvc", "data", PatchType::Strategic, &resizing);
    assert!(stored.is_true("Resizing"));
    assert_eq!(stored.text(&["status", "allocatedResources", "storage"]), Some("2Gi"));
}

#[test]
fn quota_of_an_attributes_class_counts_only_its_claims() {
    let mut world = cluster();
    let scope = json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": ["gold"]});
    let spec = json!({"hard": {"requests.storage": "1Mi"}, "scopeSelector": {"matchExpressions": [scope]}});
    world
        .apply(&json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": spec}))
        .unwrap();
    let error = world.apply(&claim("fast", &json!({"volumeAttributesClassName": "gold"}))).unwrap_err();
    assert!(error.because.starts_with("exceeded quota"), "{error}");
    world.apply(&claim("fast", &json!({"volumeAttributesClassName": "silver"}))).unwrap();
}

#[test]
fn device_needs_a_claim() {
    let mut manifest = ephemeral_pod("fast", &json!({"volumeMode": "Block"}));
    manifest["spec"]["containers"][0]["volumeDevices"] = json!([{"name": "data", "devicePath": "/dev/data"}]);
    cluster().apply(&manifest).unwrap();

    manifest["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    assert!(cluster().apply(&manifest).unwrap_err().because.contains("which is not a `persistentVolumeClaim`"));
}

#[test]
fn block_volume_can_be_local_but_not_a_host_path() {
    let volume = |source: &str| {
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]});
        let mut spec = json!({
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "volumeMode": "Block",
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        });
        spec[source] = json!({"path": "/dev/sdb"});
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": spec})
    };
    cluster().apply(&volume("local")).unwrap();

    let error = cluster().apply(&volume("hostPath")).unwrap_err();
    assert_eq!(error.reason, Reason::Invalid);
    assert!(error.because.contains("can be `Block` only for a `csi`, `local`, `iscsi` or `fc` volume"), "{error}");
}

#[test]
fn sidecars_can_provision_and_attach() {
    let mut world = cluster();
    let secret = json!({"namespace": "default", "name": "s"});
    let source = json!({"driver": "disk.example.com", "volumeHandle": "h", "nodeStageSecretRef": secret});
    let spec =
        json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "volumeMode": "Block", "csi": source});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": spec});
    assert_eq!(world.create(&volume).unwrap().warnings, [""; 0]);
    let grown = json!({"spec": {"capacity": {"storage": "2Gi"}, "csi": {"controllerExpandSecretRef": secret}}});
    world.patch("pv", "v", &grown).unwrap();
    world.patch("pv", "v", &json!({"spec": {"csi": {"volumeHandle": "other"}}})).unwrap_err();

    let spec = json!({"attacher": "disk.example.com", "nodeName": "n1", "source": {"persistentVolumeName": "v"}});
    let attachment =
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": "a"}, "spec": spec});
    assert_eq!(world.create(&attachment).unwrap().warnings, [""; 0]);
    let finalizer = json!({"metadata": {"finalizers": ["external-attacher/disk-example-com"]}});
    world.patch("volumeattachment", "a", &finalizer).unwrap();
    let attached = json!({"attached": true, "attachmentMetadata": {"device": "/dev/sdb"}});
    let stored = patch_status(&mut world, "volumeattachment", "a", PatchType::Merge, &attached);
    assert_eq!(stored.at(&["status"]), Some(&attached));

    // The provisioner detects this API by the error for an invalid object.
    let probe =
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIStorageCapacity", "metadata": {"name": "#%123-invalid"}});
    assert_eq!(world.create(&probe).unwrap_err().reason, Reason::Invalid);
}
