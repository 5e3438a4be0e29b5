//! Tests of claims, generic ephemeral volumes, block volumes and inline NFS volumes.

use quorate_runtime::HostDevice;
use quorate_storage::{
    in_place::{HOST_FILES, HOST_PATH},
    persistent_volume::{HOLD, NODE_UID},
};

use super::*;
use crate::status::inputs::WaitingReason;

/// Returns node `n1` and the claim `web-data`, which is controlled by `owner` and bound to a volume
/// with this `spec`.
fn cluster(owner: &str, mut spec: Value, node_status: &Value) -> Snapshot {
    spec["claimRef"] = json!({"uid": "claim"});
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": owner, "controller": true});
    snapshot(&[
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": node_status}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "web-data", "namespace": "shop", "uid": "claim", "ownerReferences": [owner]},
            "spec": {"volumeName": "pv-1", "volumeMode": spec["volumeMode"]}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-1"}, "spec": spec}),
    ])
}

/// Returns a pod with the volume `data` and one container.
fn pod(mut volume: Value, mut container: Value) -> BoundPod {
    volume["name"] = json!("data");
    container["name"] = json!("c");
    bound("web", json!({"volumes": [volume], "containers": [container]}))
}

fn claim(read_only: bool) -> Value {
    json!({"persistentVolumeClaim": {"claimName": "web-data", "readOnly": read_only}})
}

fn resolve(volume: Value, cluster: &Snapshot) -> Result<VolumeSource, VolumeError> {
    let resolved = volumes(&pod(volume, user_of("data")), cluster, location());
    resolved.map(|mut all| all.remove(0).source).map_err(|error| error.source)
}

fn start(pod: &BoundPod, cluster: &Snapshot) -> Result<ContainerSpec, ContainerConfigError> {
    let paths = BTreeMap::from([("data".to_owned(), "/v/data".to_owned())]);
    let context = StartContext { sandbox: "h", attempt: 0, devices: vec![], volumes: &paths, location: location() };
    container_spec(pod, &pod.spec.containers[0], cluster, context)
}

#[test]
fn ephemeral_volume_uses_only_a_claim_of_its_pod() {
    let owned_by = |owner: &str| {
        let cluster = cluster(owner, json!({"local": {"path": "/srv"}}), &json!({}));
        resolve(json!({"ephemeral": {"volumeClaimTemplate": {"spec": {}}}}), &cluster)
    };
    let VolumeSource::Local { path, device } = owned_by("uid-web").unwrap() else { panic!("not local") };
    assert_eq!([device.name, path, device.handle], ["pv-1", "/srv", "/srv"]);
    assert!(matches!(owned_by("uid-predecessor"), Err(VolumeError::ClaimNotOwned { .. })));
}

#[test]
fn claim_in_place_is_mounted_at_its_path_and_holds_a_pod_that_only_lists_it() {
    let in_place = |annotations: Value| {
        snapshot(&[
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "node"}}),
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"volumeName": "pv-1"},
                "metadata": {"name": "web-data", "namespace": "shop", "uid": "claim", "annotations": annotations}}),
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": {"claimRef": {"uid": "claim"}},
                "metadata": {"name": "pv-1", "annotations": {NODE_UID: "node"}}}),
        ])
    };
    let source = resolve(claim(false), &in_place(json!({HOST_PATH: "/srv"}))).unwrap();
    assert_eq!(source, VolumeSource::HostPersistent { path: "/srv".into(), kind: "Directory".into() });

    let files = in_place(json!({HOST_PATH: "/srv", HOST_FILES: r#"[".env"]"#}));
    assert!(matches!(resolve(claim(false), &files), Err(VolumeError::ClaimOfFiles { .. })));
    let listing = pod(claim(false), json!({}));
    let set_up = volumes(&listing, &files, location()).unwrap();
    assert_eq!(set_up[0].source, VolumeSource::Persistent { volume: "pv-1".into() });

    let held = in_place(json!({HOST_PATH: "/srv", HOLD: "Restoring"}));
    assert!(matches!(volumes(&listing, &held, location()).unwrap_err().source, VolumeError::ClaimHeld { .. }));
}

#[test]
fn unused_claim_is_set_up_only_if_this_node_provides_its_directory() {
    let unused = pod(claim(false), json!({}));
    let exported = cluster("uid-web", json!({"nfs": {"server": "nas", "path": "/m"}}), &json!({}));
    assert!(volumes(&unused, &exported, location()).unwrap().is_empty());

    let provisioned = snapshot(&[
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "node"}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "web-data", "namespace": "shop", "uid": "claim"}, "spec": {"volumeName": "pv-1"}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": "pv-1", "annotations": {NODE_UID: "node"}}, "spec": {"claimRef": {"uid": "claim"}}}),
    ]);
    let set_up = volumes(&unused, &provisioned, location()).unwrap();
    assert_eq!(set_up[0].source, VolumeSource::Persistent { volume: "pv-1".into() });
}

#[test]
fn inline_nfs_volume_names_its_export() {
    for (server, expected) in [("nas", "nas:/m"), ("fd00::1", "[fd00::1]:/m"), ("[fd00::1]", "[fd00::1]:/m")] {
        let source = resolve(json!({"nfs": {"server": server, "path": "/m", "readOnly": true}}), &Snapshot::default());
        let expected = VolumeSource::Nfs { volume: None, export: expected.into(), options: vec!["ro".into()] };
        assert_eq!(source.unwrap(), expected);
    }
}

#[test]
fn only_a_block_volume_becomes_a_device() {
    let volume = |source: &str, mode: &str| {
        cluster("uid-web", json!({source: {"path": "/dev/sdb"}, "volumeMode": mode}), &json!({}))
    };
    let (block, files) = (volume("local", "Block"), volume("local", "Filesystem"));
    let expected = VolumeSource::Host { path: "/dev/sdb".into(), kind: "BlockDevice".into() };
    assert_eq!(resolve(claim(false), &block).unwrap(), expected);
    assert!(matches!(resolve(claim(false), &volume("hostPath", "Block")), Err(VolumeError::BlockUnsupported { .. })));

    let as_device = json!({"volumeDevices": [{"name": "data", "devicePath": "/dev/xvda"}]});
    for (read_only, permissions) in [(false, "rwm"), (true, "r")] {
        let expected =
            HostDevice { source: "/v/data".into(), target: "/dev/xvda".into(), permissions: permissions.into() };
        assert_eq!(start(&pod(claim(read_only), as_device.clone()), &block).unwrap().host_devices, [expected]);
    }
    let refused = start(&pod(claim(false), as_device), &files);
    assert!(matches!(refused, Err(ContainerConfigError::FileSystemAsDevice { .. })));
    let waiting = refused.unwrap_err().waiting();
    assert_eq!(waiting.reason, WaitingReason::FailedMount);
    assert!(
        waiting.message.contains("has volumeMode Filesystem, but is specified in volumeDevices"),
        "{}",
        waiting.message
    );
    let as_mount = json!({"volumeMounts": [{"name": "data", "mountPath": "/m"}]});
    let refused = start(&pod(claim(false), as_mount), &block);
    assert!(matches!(refused, Err(ContainerConfigError::BlockVolumeMounted { .. })));
    let waiting = refused.unwrap_err().waiting();
    assert_eq!(waiting.reason, WaitingReason::FailedMount);
    assert!(waiting.message.contains("has volumeMode Block, but is specified in volumeMounts"), "{}", waiting.message);
}

#[test]
fn read_only_csi_volume_is_mounted_read_only_and_keeps_its_labels() {
    let mounts = json!({"volumeMounts": [{"name": "data", "mountPath": "/m", "subPath": "db"}]});
    let pod = pod(claim(false), mounts);
    for (read_only, relabel) in [(false, Relabel::Shared), (true, Relabel::Never)] {
        let spec = json!({"csi": {"driver": "d", "volumeHandle": "h", "readOnly": read_only}});
        let mount = start(&pod, &cluster("uid-web", spec, &json!({}))).unwrap().mounts.remove(0);
        assert_eq!((mount.read_only, mount.relabel, mount.sub_path.as_str()), (read_only, relabel, "db"));
    }
}

#[test]
fn grant_of_its_csi_volume_ends_the_backoff_of_a_pod() {
    let pod = pod(claim(false), json!({}));
    let fingerprint = |handle: &str| {
        let status = json!({"volumesAttached": [{"name": format!("kubernetes.io/csi/d^{handle}"), "devicePath": ""}]});
        let spec = json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "own"}});
        inputs_fingerprint(&pod, &cluster("uid-web", spec, &status))
    };
    assert_ne!(fingerprint("own"), fingerprint("other"));
    assert_eq!(fingerprint("other"), fingerprint("third"));
}
