//! The Node service of a driver, which is a plugin's socket or the built-in driver of block devices.

use std::{sync::Arc, time::Duration};

use quorate_plugins::{
    csi::{
        NodeClient, NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodeGetVolumeStatsRequest,
        NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodePublishVolumeResponse, NodeStageVolumeRequest,
        NodeStageVolumeResponse, NodeUnpublishVolumeRequest, NodeUnpublishVolumeResponse, NodeUnstageVolumeRequest,
        NodeUnstageVolumeResponse,
    },
    grpc::{Code, Status},
};

use super::disk::{DiskDriver, DiskError};

/// The receiver of the calls on a volume. A timeout applies only to a plugin: the built-in driver has
/// one for each program that it runs, because checking a file system can take very long.
#[derive(Debug)]
pub(super) enum NodeService {
    Plugin(NodeClient),
    BuiltIn(Arc<DiskDriver>),
}

impl NodeService {
    pub(super) async fn stage_volume(
        &self,
        request: &NodeStageVolumeRequest,
        timeout: Duration,
    ) -> Result<NodeStageVolumeResponse, Status> {
        match self {
            Self::Plugin(client) => client.stage_volume(request, timeout).await,
            Self::BuiltIn(driver) => {
                Box::pin(driver.stage(request)).await?;
                Ok(NodeStageVolumeResponse {})
            }
        }
    }

    pub(super) async fn unstage_volume(
        &self,
        request: &NodeUnstageVolumeRequest,
        timeout: Duration,
    ) -> Result<NodeUnstageVolumeResponse, Status> {
        match self {
            Self::Plugin(client) => client.unstage_volume(request, timeout).await,
            Self::BuiltIn(driver) => {
                Box::pin(driver.unstage(request)).await?;
                Ok(NodeUnstageVolumeResponse {})
            }
        }
    }

    pub(super) async fn publish_volume(
        &self,
        request: &NodePublishVolumeRequest,
        timeout: Duration,
    ) -> Result<NodePublishVolumeResponse, Status> {
        match self {
            Self::Plugin(client) => client.publish_volume(request, timeout).await,
            Self::BuiltIn(driver) => {
                Box::pin(driver.publish(request)).await?;
                Ok(NodePublishVolumeResponse {})
            }
        }
    }

    pub(super) async fn unpublish_volume(
        &self,
        request: &NodeUnpublishVolumeRequest,
        timeout: Duration,
    ) -> Result<NodeUnpublishVolumeResponse, Status> {
        match self {
            Self::Plugin(client) => client.unpublish_volume(request, timeout).await,
            Self::BuiltIn(driver) => {
                Box::pin(driver.unpublish(&request.target_path)).await?;
                Ok(NodeUnpublishVolumeResponse {})
            }
        }
    }

    pub(super) async fn get_volume_stats(
        &self,
        request: &NodeGetVolumeStatsRequest,
        timeout: Duration,
    ) -> Result<NodeGetVolumeStatsResponse, Status> {
        match self {
            Self::Plugin(client) => client.get_volume_stats(request, timeout).await,
            Self::BuiltIn(driver) => Ok(Box::pin(driver.measure(&request.volume_path)).await?),
        }
    }

    pub(super) async fn expand_volume(
        &self,
        request: &NodeExpandVolumeRequest,
        timeout: Duration,
    ) -> Result<NodeExpandVolumeResponse, Status> {
        match self {
            Self::Plugin(client) => client.expand_volume(request, timeout).await,
            Self::BuiltIn(_) => Err(Status::new(Code::Unimplemented, "a built-in driver does not expand volumes")),
        }
    }
}

impl From<DiskError> for Status {
    /// The code says that the call may have had an effect, so that it is undone when its pods leave.
    fn from(error: DiskError) -> Self {
        Self::new(Code::Unavailable, error.to_string())
    }
}
