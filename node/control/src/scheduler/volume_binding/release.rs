//! The volumes that nodes before release 0.3 cannot mount.

use quorate_objects::{
    accessors::Volume,
    kinds::{CSIDRIVERS, CSINODES},
    node_role,
    object::Object,
    release::Release,
    snapshot::Snapshot,
};

use crate::controllers::persistent_volume::is_block;

/// The fields of a pod's volume that release 0.2 knows.
const OLD_POD_VOLUME_FIELDS: [&str; 8] =
    ["name", "configMap", "downwardAPI", "emptyDir", "hostPath", "persistentVolumeClaim", "projected", "secret"];

/// The types of PersistentVolumes that release 0.2 can mount.
const OLD_VOLUME_SOURCES: [&str; 3] = ["hostPath", "local", "nfs"];

/// Returns whether a node runs a release before 0.3.
pub(super) fn is_before_0_3(node: &Object) -> bool {
    node_role::runs_before(node, Release::V0_3)
}

/// Returns whether a pod has a newer type of volume, or uses a block device.
pub(super) fn pod_needs_0_3(pod: &Object) -> bool {
    let spec = pod.as_pod().spec();
    let is_new = |volume: Volume<'_>| {
        let mut fields = volume.as_json().as_object().into_iter().flatten();
        fields.any(|(field, value)| !value.is_null() && !OLD_POD_VOLUME_FIELDS.contains(&field.as_str()))
    };
    let has_devices = spec.all_containers().any(|container| container.as_json()["volumeDevices"].get(0).is_some());
    has_devices || spec.volumes().any(is_new)
}

/// Returns whether a PersistentVolume has a newer type, or is a block device.
pub(super) fn volume_needs_0_3(volume: &Object) -> bool {
    is_block(volume) || !OLD_VOLUME_SOURCES.into_iter().any(|source| volume.at(&["spec", source]).is_some())
}

/// Returns whether a provisioner is known to create CSI volumes. A driver need not have a CSIDriver.
pub(super) fn is_csi_driver(objects: &Snapshot, name: &str) -> bool {
    let is_registered = |node: &Object| node.items(&["spec", "drivers"]).iter().any(|driver| driver["name"] == name);
    objects.find(&CSIDRIVERS, None, name).is_some() || objects.list(&CSINODES).any(|node| is_registered(&node.object))
}
