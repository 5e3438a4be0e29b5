//! Translation of volumes on block devices to volumes of the built-in drivers (pure).

use quorate_objects::{disk::LOCAL_DRIVER, object::Object};
use serde_json::Value;

use super::file_system::is_read_only;
use crate::runtime::{CsiPolicy, CsiVolume};

/// Returns how a `local` PersistentVolume is mounted if its path is a block device. No other node can
/// reach that device, so the volume has no claim to be granted.
pub(crate) fn local(volume: &Object) -> CsiVolume {
    let text = |field: &str| volume.text(&["spec", "local", field]).unwrap_or_default().to_owned();
    let mount_options = mount_options(volume);
    CsiVolume {
        driver: LOCAL_DRIVER.to_owned(),
        handle: text("path"),
        name: volume.name().to_owned(),
        fs_type: text("fsType"),
        read_only: is_read_only(&mount_options),
        mount_options,
        policy: policy(),
        ..CsiVolume::default()
    }
}

fn mount_options(volume: &Object) -> Vec<String> {
    volume.items(&["spec", "mountOptions"]).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn policy() -> CsiPolicy {
    CsiPolicy { allows_lifecycle: true, allows_fs_group: true, ..CsiPolicy::default() }
}
