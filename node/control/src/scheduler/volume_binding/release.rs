//! The PersistentVolumes that nodes before release 0.3 cannot mount. The volumes in a pod's own spec
//! are among its node constraints.

use quorate_objects::{
    disk,
    kinds::{CSIDRIVERS, CSINODES},
    node_role,
    object::Object,
    release::Release,
    snapshot::Snapshot,
};

use crate::controllers::persistent_volume::is_block;

/// The types of PersistentVolumes that release 0.2 can mount.
const OLD_VOLUME_SOURCES: [&str; 3] = ["hostPath", "local", "nfs"];

/// Returns whether a node runs a release before 0.3.
pub(super) fn is_before_0_3(node: &Object) -> bool {
    node_role::runs_before(node, Release::V0_3)
}

/// Returns whether a PersistentVolume has a newer type, or is a block device.
pub(super) fn volume_needs_0_3(volume: &Object) -> bool {
    let has_old_source = OLD_VOLUME_SOURCES.into_iter().any(|source| volume.at(&["spec", source]).is_some());
    is_block(volume) || !has_old_source || disk::driver_field(volume).is_some()
}

/// Returns whether a provisioner is known to create CSI volumes. A driver need not have a CSIDriver.
pub(super) fn is_csi_driver(objects: &Snapshot, name: &str) -> bool {
    let is_registered = |node: &Object| node.items(&["spec", "drivers"]).iter().any(|driver| driver["name"] == name);
    objects.find(&CSIDRIVERS, None, name).is_some() || objects.list(&CSINODES).any(|node| is_registered(&node.object))
}
