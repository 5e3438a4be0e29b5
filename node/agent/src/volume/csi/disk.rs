//! The built-in driver of block devices.
//!
//! It answers the calls of a CSI driver inside the daemon, and so shares the records, retries and
//! cleanup of CSI volumes. A device is mounted once at its staging path, and bound into each pod.

mod error;
mod file_system;
mod host;
mod iscsi;
pub(crate) mod resolve;
mod san;
mod scsi;

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use quorate_objects::disk::SanDisk;
use quorate_plugins::csi::{
    NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnstageVolumeRequest,
    VolumeCapability, VolumeUsage,
    volume_capability::{AccessType, MountVolume},
    volume_usage::Unit,
};

pub(super) use self::{error::DiskError, host::Host};
use quorate_runtime::{VolumeExtent, host::volume::stats};

use self::{resolve::DISK_ATTRIBUTE, san::San};
use super::{error::CsiError, layout};

/// Stages and publishes the volumes of all built-in drivers. Every call is idempotent.
#[derive(Debug)]
pub(super) struct DiskDriver {
    san: San,
}

impl DiskDriver {
    pub(super) fn new(kubelet_dir: &Path, host: Host) -> Self {
        Self { san: San::new(host, kubelet_dir.join("plugins/kubernetes.io/disks")) }
    }

    pub(super) async fn stage(&self, request: &NodeStageVolumeRequest) -> Result<(), DiskError> {
        let staging = &request.staging_target_path;
        if layout::check_mounted(staging).await? {
            return Ok(());
        }
        let settings = mount_settings(request.volume_capability.as_ref());
        let device = if let Some(disk) = san_disk(&request.volume_context)? {
            let is_read_only = settings.is_some_and(|settings| file_system::is_read_only(&settings.mount_flags));
            self.san.connect(&disk, is_read_only, &request.secrets).await?
        } else {
            // The handle of a local volume is its path.
            file_system::check_unused(&request.volume_id).await?;
            request.volume_id.clone()
        };
        match settings {
            Some(settings) => file_system::mount(&device, staging, settings).await,
            None => Ok(()),
        }
    }

    pub(super) async fn publish(&self, request: &NodePublishVolumeRequest) -> Result<(), DiskError> {
        let target = &request.target_path;
        if layout::check_mounted(target).await? {
            return Ok(());
        }
        let path = PathBuf::from(target);
        if let Some(disk) = san_disk(&request.volume_context)? {
            let device = self.san.device_for(&disk, request.readonly).await?;
            if mount_settings(request.volume_capability.as_ref()).is_none() {
                layout::blocking(move || fs::write(&path, "").map_err(|error| CsiError::io("create", &path, &error)))
                    .await?;
                // A read-only mount does not restrict a device. The container's device rules do.
                return file_system::bind(&device, target, false).await;
            }
        }
        let staging = &request.staging_target_path;
        // The pod would otherwise write to the node's own disk.
        if !layout::check_mounted(staging).await? {
            return Err(DiskError::NotStaged { path: staging.clone() });
        }
        layout::blocking(move || fs::create_dir_all(&path).map_err(|error| CsiError::io("create", &path, &error)))
            .await?;
        file_system::bind(staging, target, request.readonly).await
    }

    pub(super) async fn unpublish(&self, target: &str) -> Result<(), DiskError> {
        file_system::unmount(target).await
    }

    pub(super) async fn unstage(&self, request: &NodeUnstageVolumeRequest) -> Result<(), DiskError> {
        let staging = Path::new(&request.staging_target_path);
        file_system::unmount(&request.staging_target_path).await?;
        // Removing a mount point also detaches the copies of its mount in other mount namespaces.
        if let Err(error) = tokio::fs::remove_dir(staging).await
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty)
        {
            return Err(CsiError::io("remove", staging, &error).into());
        }
        self.san.disconnect(&request.volume_id).await
    }

    pub(super) async fn measure(&self, path: &str) -> Result<NodeGetVolumeStatsResponse, DiskError> {
        let measured = stats::measure(path, VolumeExtent::FileSystem).await?;
        let amount = |amount: Option<u64>| amount.and_then(|amount| i64::try_from(amount).ok()).unwrap_or(-1);
        let bytes = VolumeUsage {
            total: amount(measured.capacity),
            used: amount(measured.used),
            available: amount(measured.available),
            unit: Unit::Bytes.into(),
        };
        let inodes = VolumeUsage {
            total: amount(measured.inodes),
            used: amount(measured.inodes_used),
            available: amount(measured.inodes_free),
            unit: Unit::Inodes.into(),
        };
        Ok(NodeGetVolumeStatsResponse { usage: vec![bytes, inodes], volume_condition: None })
    }
}

/// Returns the file system and the options of a volume, or `None` for a raw block volume.
fn mount_settings(capability: Option<&VolumeCapability>) -> Option<&MountVolume> {
    match capability?.access_type.as_ref()? {
        AccessType::Mount(settings) => Some(settings),
        AccessType::Block(_) => None,
    }
}

/// Returns the disk in a volume's attributes, or `None` for a local volume.
fn san_disk(attributes: &BTreeMap<String, String>) -> Result<Option<SanDisk>, DiskError> {
    let disk = attributes.get(DISK_ATTRIBUTE).map(|disk| serde_json::from_str::<SanDisk>(disk));
    disk.transpose().map_err(DiskError::Attribute)
}
