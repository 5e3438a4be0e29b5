//! Volumes on block devices, which nodes mount with built-in drivers.
//!
//! Each driver is named after its directory in the kubelet's paths. No CSI driver can have such a name,
//! so a `csi` volume cannot reach a built-in driver.

use crate::object::Object;

/// The driver of `local` volumes whose path is a block device.
pub const LOCAL_DRIVER: &str = "kubernetes.io~local-volume";

/// The built-in drivers.
pub const DRIVERS: [&str; 1] = [LOCAL_DRIVER];

/// Returns whether a driver is part of every node.
#[must_use]
pub fn is_built_in(driver: &str) -> bool {
    DRIVERS.contains(&driver)
}

/// Names a field of a PersistentVolume that only the built-in drivers honour, and so only release 0.3.
#[must_use]
pub fn driver_field(volume: &Object) -> Option<&'static str> {
    volume.at(&["spec", "local"])?;
    if volume.text(&["spec", "local", "fsType"]).is_some_and(|name| !name.is_empty()) {
        return Some("`spec.local.fsType`");
    }
    (!volume.items(&["spec", "mountOptions"]).is_empty()).then_some("`spec.mountOptions`")
}
