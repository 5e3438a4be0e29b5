//! The Node service of a driver, which is a plugin's socket or a built-in driver.

use std::{sync::Arc, time::Duration};

use quorate_plugins::{
    csi::{
        NodeClient, NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodeGetVolumeStatsRequest,
        NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest,
        NodeUnstageVolumeRequest,
    },
    grpc::{Code, Status},
};

use super::{
    disk::{DiskDriver, DiskError},
    flex::FlexDriver,
};

/// The receiver of the calls on a volume. A timeout applies only to a plugin: the built-in driver has
/// one for each program that it runs, because checking a file system can take very long.
#[derive(Debug)]
pub(super) enum NodeService {
    Plugin(NodeClient),
    BuiltIn(Arc<DiskDriver>),
    Flex(FlexDriver),
}

/// What a driver says about a volume that it has published.
pub(super) struct PublishOutcome {
    /// Whether the node may change the ownership of the volume's files.
    pub(super) allows_fs_group: bool,
}

impl NodeService {
    pub(super) async fn stage_volume(&self, request: &NodeStageVolumeRequest, timeout: Duration) -> Result<(), Status> {
        match self {
            Self::Plugin(client) => client.stage_volume(request, timeout).await,
            Self::BuiltIn(driver) => Ok(Box::pin(driver.stage(request)).await?),
            Self::Flex(_) => Err(Status::new(Code::Unimplemented, "a `flexVolume` is not staged")),
        }
    }

    pub(super) async fn unstage_volume(
        &self,
        request: &NodeUnstageVolumeRequest,
        timeout: Duration,
    ) -> Result<(), Status> {
        match self {
            Self::Plugin(client) => client.unstage_volume(request, timeout).await,
            Self::BuiltIn(driver) => Ok(Box::pin(driver.unstage(request)).await?),
            Self::Flex(_) => Err(Status::new(Code::Unimplemented, "a `flexVolume` is not staged")),
        }
    }

    pub(super) async fn publish_volume(
        &self,
        request: &NodePublishVolumeRequest,
        timeout: Duration,
    ) -> Result<PublishOutcome, Status> {
        match self {
            Self::Plugin(client) => {
                client.publish_volume(request, timeout).await?;
                Ok(PublishOutcome { allows_fs_group: true })
            }
            Self::BuiltIn(driver) => {
                Box::pin(driver.publish(request)).await?;
                Ok(PublishOutcome { allows_fs_group: true })
            }
            Self::Flex(driver) => Ok(PublishOutcome { allows_fs_group: Box::pin(driver.publish(request)).await? }),
        }
    }

    pub(super) async fn unpublish_volume(
        &self,
        request: &NodeUnpublishVolumeRequest,
        timeout: Duration,
    ) -> Result<(), Status> {
        match self {
            Self::Plugin(client) => client.unpublish_volume(request, timeout).await,
            Self::BuiltIn(driver) => Ok(Box::pin(driver.unpublish(&request.target_path)).await?),
            Self::Flex(driver) => Ok(Box::pin(driver.unpublish(request)).await?),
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
            Self::Flex(_) => Err(Status::new(Code::Unimplemented, "a `flexVolume` is not measured")),
        }
    }

    pub(super) async fn expand_volume(
        &self,
        request: &NodeExpandVolumeRequest,
        timeout: Duration,
    ) -> Result<NodeExpandVolumeResponse, Status> {
        match self {
            Self::Plugin(client) => client.expand_volume(request, timeout).await,
            Self::BuiltIn(_) | Self::Flex(_) => {
                Err(Status::new(Code::Unimplemented, "a built-in driver does not expand volumes"))
            }
        }
    }
}

impl From<DiskError> for Status {
    /// The code says that the call may have had an effect, so that it is undone when its pods leave.
    fn from(error: DiskError) -> Self {
        Self::new(Code::Unavailable, error.to_string())
    }
}
