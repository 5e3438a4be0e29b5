//! The built-in driver of block devices.
//!
//! It answers the calls of a CSI driver inside the daemon, and so shares the records, retries and
//! cleanup of CSI volumes. A device is mounted once at its staging path, and bound into each pod.

mod error;
mod file_system;
mod program;
pub(crate) mod resolve;

use std::{fs, path::Path};

use quorate_plugins::csi::{
    NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnstageVolumeRequest,
    VolumeCapability, VolumeUsage,
    volume_capability::{AccessType, MountVolume},
    volume_usage::Unit,
};

pub(super) use self::error::DiskError;
use super::{error::CsiError, layout};
use crate::runtime::{VolumeExtent, docker::volume::stats};

/// Stages and publishes the volumes of all built-in drivers. Every call is idempotent.
#[derive(Debug)]
pub(super) struct DiskDriver;

impl DiskDriver {
    pub(super) async fn stage(&self, request: &NodeStageVolumeRequest) -> Result<(), DiskError> {
        let staging = &request.staging_target_path;
        if file_system::is_mounted(staging).await? {
            return Ok(());
        }
        let settings = mount_settings(request.volume_capability.as_ref());
        // The handle of a local volume is its path.
        let device = request.volume_id.clone();
        file_system::check_unused(&device).await?;
        match settings {
            Some(settings) => file_system::mount(&device, staging, settings).await,
            None => Ok(()),
        }
    }

    pub(super) async fn publish(&self, request: &NodePublishVolumeRequest) -> Result<(), DiskError> {
        let target = &request.target_path;
        if file_system::is_mounted(target).await? {
            return Ok(());
        }
        let staging = &request.staging_target_path;
        // The pod would otherwise write to the node's own disk.
        if !file_system::is_mounted(staging).await? {
            return Err(DiskError::NotStaged { path: staging.clone() });
        }
        let path = Path::new(target).to_owned();
        layout::blocking(move || fs::create_dir_all(&path).map_err(|error| CsiError::io("create", &path, &error)))
            .await?;
        file_system::bind(staging, target, request.readonly).await
    }

    pub(super) async fn unpublish(&self, target: &str) -> Result<(), DiskError> {
        file_system::unmount(target).await
    }

    pub(super) async fn unstage(&self, request: &NodeUnstageVolumeRequest) -> Result<(), DiskError> {
        file_system::unmount(&request.staging_target_path).await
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
