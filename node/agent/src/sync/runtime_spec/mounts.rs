//! Conversion of a container's `volumeMounts` and `volumeDevices` (pure).
//!
//! Invariant: only a block volume becomes a device. Given a directory, a runtime would grant access
//! to every device file in it.

use std::collections::BTreeMap;

use quorate_objects::{
    k8s::api::core::v1::{self as core, Container},
    snapshot::Snapshot,
};
use quorate_runtime::{HostDevice, ImageMount, Mount, Propagation, RecursiveReadOnly, Relabel};

use super::error::ContainerConfigError;
use crate::{
    pod::{
        BoundPod,
        expansion::{Allowance, Variables, undefined_variable},
    },
    volume::persistent,
};

/// The mounted volumes of a pod.
pub(super) struct PodVolumes<'a> {
    pub(super) bound: &'a BoundPod,
    pub(super) snapshot: &'a Snapshot,
    /// The host path of each volume, by name.
    pub(super) paths: &'a BTreeMap<String, String>,
}

impl PodVolumes<'_> {
    /// Returns a container's mounts, except those of image volumes. `variables` is its environment, and
    /// `has_level` is set if the pod chooses its SELinux level.
    pub(super) fn mounts(
        &self,
        container: &Container,
        variables: &Variables,
        allowance: &mut Allowance,
        has_level: bool,
    ) -> Result<Vec<Mount>, ContainerConfigError> {
        let mut mounts = Vec::new();
        for mount in container.volume_mounts.iter().flatten().filter(|mount| !self.bound.is_image_volume(&mount.name)) {
            let (volume, source) = self.find("volumeMounts", &mount.name)?;
            if self.is_block(volume) {
                return Err(ContainerConfigError::BlockVolumeMounted { volume: mount.name.clone() });
            }
            let files = is_file_volume(volume);
            // The files of any other volume are not the pod's to give away.
            let options = self.bound.options.as_ref().ok().filter(|_| files);
            mounts.push(Mount {
                source,
                sub_path: resolve_sub_path(mount, variables, allowance)?,
                // A missing key of a ConfigMap or Secret must not become an empty directory.
                create_sub_path: !files,
                owner: options.and_then(|options| options.file_owners.get(&mount.name)).copied(),
                target: mount.mount_path.clone(),
                read_only: files || mount.read_only == Some(true) || self.is_read_only(volume),
                recursive: match mount.recursive_read_only.as_deref() {
                    Some("IfPossible") => RecursiveReadOnly::IfPossible,
                    Some("Enabled") => RecursiveReadOnly::Enabled,
                    _ => RecursiveReadOnly::Disabled,
                },
                propagation: match mount.mount_propagation.as_deref() {
                    Some("HostToContainer") => Propagation::HostToContainer,
                    Some("Bidirectional") => Propagation::Bidirectional,
                    _ => Propagation::None,
                },
                relabel: self.relabel(volume, has_level),
            });
        }
        Ok(mounts)
    }

    /// Returns a container's mounts of image volumes. They get their image IDs once the images are present.
    pub(super) fn image_mounts(
        &self,
        container: &Container,
        variables: &Variables,
        allowance: &mut Allowance,
    ) -> Result<Vec<ImageMount>, ContainerConfigError> {
        let mut mounts = Vec::new();
        for mount in container.volume_mounts.iter().flatten().filter(|mount| self.bound.is_image_volume(&mount.name)) {
            let sub_path = resolve_sub_path(mount, variables, allowance)?;
            mounts.push(ImageMount { image_id: String::new(), sub_path, target: mount.mount_path.clone() });
        }
        Ok(mounts)
    }

    /// Returns a container's raw block volumes.
    pub(super) fn devices(&self, container: &Container) -> Result<Vec<HostDevice>, ContainerConfigError> {
        let mut devices = Vec::new();
        for device in container.volume_devices.iter().flatten() {
            let (volume, source) = self.find("volumeDevices", &device.name)?;
            if !self.is_block(volume) {
                return Err(ContainerConfigError::FileSystemAsDevice { volume: device.name.clone() });
            }
            let permissions = if self.is_read_only(volume) { "r" } else { "rwm" };
            devices.push(HostDevice {
                source,
                target: device.device_path.clone(),
                permissions: permissions.to_owned(),
            });
        }
        Ok(devices)
    }

    /// Returns the volume that an entry of the container's `list` names, and its host path.
    fn find(&self, list: &'static str, name: &str) -> Result<(&core::Volume, String), ContainerConfigError> {
        let volume = self.bound.spec.volumes.iter().flatten().find(|volume| volume.name == name);
        let found = volume.zip(self.paths.get(name).cloned());
        found.ok_or_else(|| ContainerConfigError::UnknownVolume { list, volume: name.to_owned() })
    }

    fn is_block(&self, volume: &core::Volume) -> bool {
        persistent::find_claim(self.snapshot, self.bound, volume).is_some_and(|claim| claim.as_storage().is_block())
    }

    /// Returns whether the pod or a CSI PersistentVolume makes a volume read-only. Not every driver
    /// enforces that itself.
    fn is_read_only(&self, volume: &core::Volume) -> bool {
        let stored = persistent::find_volume(self.snapshot, self.bound, volume);
        let is_set = |source: &str| {
            stored.and_then(|stored| stored.at(&["spec", source, "readOnly"])).is_some_and(|flag| *flag == true)
        };
        let is_read_only_csi = stored.is_some_and(|stored| stored.as_volume().csi().read_only());
        is_declared_read_only(volume) || is_read_only_csi || is_set("iscsi") || is_set("fc") || is_set("flexVolume")
    }

    /// Decides how a volume is relabelled.
    fn relabel(&self, volume: &core::Volume, has_level: bool) -> Relabel {
        let stored = persistent::find_volume(self.snapshot, self.bound, volume);
        let has_source = |source: &str| stored.is_some_and(|stored| stored.at(&["spec", source]).is_some());
        // Other programs may use a host path or an export, and would lose access.
        if volume.host_path.is_some() || volume.nfs.is_some() || has_source("hostPath") || has_source("nfs") {
            return Relabel::Never;
        }
        // The driver has mounted the file system read-only, so its labels cannot be written.
        if persistent::is_csi(self.snapshot, self.bound, volume) && self.is_read_only(volume) {
            return Relabel::Never;
        }
        // A claim stays accessible to the other pods that mount it, unless the pod sets a level.
        if volume.persistent_volume_claim.is_some() && !has_level { Relabel::Shared } else { Relabel::Private }
    }
}

/// Returns whether a pod's volume has `readOnly: true` in its source.
pub(super) fn is_declared_read_only(volume: &core::Volume) -> bool {
    let flags = [
        volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only),
        volume.csi.as_ref().and_then(|csi| csi.read_only),
        volume.nfs.as_ref().and_then(|nfs| nfs.read_only),
        volume.iscsi.as_ref().and_then(|iscsi| iscsi.read_only),
        volume.fc.as_ref().and_then(|fc| fc.read_only),
        volume.flex_volume.as_ref().and_then(|flex| flex.read_only),
    ];
    flags.contains(&Some(true))
}

/// Returns whether a volume holds files from cluster objects, which are always mounted read-only.
const fn is_file_volume(volume: &core::Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Returns a mount's subpath, which is empty for the whole volume.
fn resolve_sub_path(
    mount: &core::VolumeMount,
    variables: &Variables,
    allowance: &mut Allowance,
) -> Result<String, ContainerConfigError> {
    let sub_path = match mount.sub_path_expr.as_deref().filter(|expression| !expression.is_empty()) {
        Some(expression) => {
            if let Some(name) = undefined_variable(expression, variables) {
                return Err(ContainerConfigError::UndefinedVariable {
                    mount_path: mount.mount_path.clone(),
                    variable: name.to_owned(),
                });
            }
            let too_large = |limit| ContainerConfigError::TooLarge { field: "`volumeMounts`", limit };
            allowance.expand_argument(expression, variables).map_err(too_large)?
        }
        None => mount.sub_path.clone().unwrap_or_default(),
    };
    // Variable expansion can produce a path that validation would have rejected.
    if sub_path.starts_with('/') || sub_path.split('/').any(|name| name == "..") {
        return Err(ContainerConfigError::SubPathEscapes { sub_path, volume: mount.name.clone() });
    }
    Ok(sub_path)
}
