//! Translation of volumes on block devices to volumes of the built-in drivers (pure).

use std::collections::BTreeMap;

use quorate_objects::{
    disk::{DRIVERS, LOCAL_DRIVER, SanDisk, chap_secret},
    k8s::api::core::v1 as core,
    object::Object,
};
use quorate_runtime::{CsiAccessMode, CsiPolicy, CsiSecret, CsiVolume};
use serde_json::{Value, json};

use super::file_system::is_read_only;
use crate::volume::csi::{record::DiskSettings, resolve::describe_claim};

/// The attribute that holds the [`SanDisk`] of a volume as JSON.
pub(super) const DISK_ATTRIBUTE: &str = "disk";

/// Returns how a `local` PersistentVolume is mounted if its path is a block device. No other node can
/// reach that device, so the volume has no claim to be granted.
pub(crate) fn local(volume: &Object) -> CsiVolume {
    let mount_options = mount_options(volume);
    CsiVolume {
        driver: LOCAL_DRIVER.to_owned(),
        handle: volume.as_volume().local_path().unwrap_or_default().to_owned(),
        name: volume.name().to_owned(),
        fs_type: volume.as_volume().local_fs_type().unwrap_or_default().to_owned(),
        read_only: is_read_only(&mount_options),
        mount_options,
        policy: policy(),
        ..CsiVolume::default()
    }
}

/// Resolves a claim, if it is bound to an `iscsi` or `fc` volume. `read_only` is the pod's setting.
pub(crate) fn persistent(claim: &Object, volume: &Object, read_only: bool) -> Option<CsiVolume> {
    let mut resolved = san(volume.name(), volume.at(&["spec"])?, mount_options(volume))?;
    resolved.is_block = volume.as_storage().is_block();
    resolved.read_only |= read_only;
    if volume.as_storage().has_access_mode("ReadWriteOncePod") {
        resolved.access_mode = CsiAccessMode::OnePod;
    }
    resolved.publish_secret = chap_secret(volume)
        .map(|(namespace, name)| CsiSecret { namespace: namespace.to_owned(), name: name.to_owned() });
    resolved.claim = Some(describe_claim(claim, volume));
    Some(resolved)
}

/// Resolves a volume in the spec of a pod in `namespace`, if it is an `iscsi` or `fc` volume.
pub(crate) fn inline(namespace: &str, volume: &core::Volume) -> Option<CsiVolume> {
    let mut resolved = san(&volume.name, &json!({"iscsi": volume.iscsi, "fc": volume.fc}), Vec::new())?;
    let with_chap = volume.iscsi.as_ref().filter(|iscsi| iscsi.chap_auth_session == Some(true));
    let secret = with_chap.and_then(|iscsi| iscsi.secret_ref.as_ref());
    resolved.publish_secret =
        secret.map(|secret| CsiSecret { namespace: namespace.to_owned(), name: secret.name.clone() });
    Some(resolved)
}

/// Returns the settings with which a volume is staged, if it is an `iscsi` or `fc` volume.
pub(in crate::volume::csi) fn settings(volume: &CsiVolume) -> Option<DiskSettings> {
    // A CSI volume may have an attribute of the same name.
    let description = volume.attributes.get(DISK_ATTRIBUTE).filter(|_| DRIVERS.contains(&volume.driver.as_str()))?;
    let is_read_only = !volume.is_block && is_read_only(&volume.mount_options);
    Some(DiskSettings { description: description.clone(), is_read_only })
}

/// `source` has the field `iscsi` or `fc`.
fn san(name: &str, source: &Value, mut mount_options: Vec<String>) -> Option<CsiVolume> {
    let disk = SanDisk::find(source)?;
    let fields = if matches!(disk, SanDisk::Iscsi(_)) { &source["iscsi"] } else { &source["fc"] };
    if fields["readOnly"] == true {
        mount_options.push("ro".to_owned());
    }
    Some(CsiVolume {
        driver: disk.driver().to_owned(),
        handle: disk.handle(),
        name: name.to_owned(),
        fs_type: fields["fsType"].as_str().unwrap_or_default().to_owned(),
        attributes: BTreeMap::from([(DISK_ATTRIBUTE.to_owned(), json!(disk).to_string())]),
        read_only: is_read_only(&mount_options),
        mount_options,
        policy: policy(),
        ..CsiVolume::default()
    })
}

fn mount_options(volume: &Object) -> Vec<String> {
    volume.as_volume().mount_options().iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn policy() -> CsiPolicy {
    CsiPolicy { allows_lifecycle: true, allows_fs_group: true, ..CsiPolicy::default() }
}
