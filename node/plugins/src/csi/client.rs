//! The typed client of a CSI driver's Node service.

use std::{path::PathBuf, time::Duration};

use prost::Message;

use super::{
    NODE_EXPAND_VOLUME, NODE_GET_CAPABILITIES, NODE_GET_INFO, NODE_GET_VOLUME_STATS, NODE_PUBLISH_VOLUME,
    NODE_STAGE_VOLUME, NODE_UNPUBLISH_VOLUME, NODE_UNSTAGE_VOLUME, NodeExpandVolumeRequest, NodeExpandVolumeResponse,
    NodeGetCapabilitiesResponse, NodeGetInfoResponse, NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse,
    NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
};
use crate::grpc::{Client, Status};

/// A client of a driver's Node service.
///
/// Every method fails with the driver's status, or if the driver does not respond within `timeout`.
#[derive(Debug, Clone)]
pub struct NodeClient(Client);

impl NodeClient {
    /// Creates a client for the driver that listens on `socket`.
    #[must_use]
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self(Client::new(socket))
    }

    /// Calls [`NODE_GET_INFO`].
    pub async fn get_info(&self, timeout: Duration) -> Result<NodeGetInfoResponse, Status> {
        self.call(NODE_GET_INFO, &(), timeout).await
    }

    /// Calls [`NODE_GET_CAPABILITIES`].
    pub async fn get_capabilities(&self, timeout: Duration) -> Result<NodeGetCapabilitiesResponse, Status> {
        self.call(NODE_GET_CAPABILITIES, &(), timeout).await
    }

    /// Calls [`NODE_STAGE_VOLUME`].
    pub async fn stage_volume(&self, request: &NodeStageVolumeRequest, timeout: Duration) -> Result<(), Status> {
        self.call(NODE_STAGE_VOLUME, request, timeout).await
    }

    /// Calls [`NODE_UNSTAGE_VOLUME`].
    pub async fn unstage_volume(&self, request: &NodeUnstageVolumeRequest, timeout: Duration) -> Result<(), Status> {
        self.call(NODE_UNSTAGE_VOLUME, request, timeout).await
    }

    /// Calls [`NODE_PUBLISH_VOLUME`].
    pub async fn publish_volume(&self, request: &NodePublishVolumeRequest, timeout: Duration) -> Result<(), Status> {
        self.call(NODE_PUBLISH_VOLUME, request, timeout).await
    }

    /// Calls [`NODE_UNPUBLISH_VOLUME`].
    pub async fn unpublish_volume(
        &self,
        request: &NodeUnpublishVolumeRequest,
        timeout: Duration,
    ) -> Result<(), Status> {
        self.call(NODE_UNPUBLISH_VOLUME, request, timeout).await
    }

    /// Calls [`NODE_GET_VOLUME_STATS`].
    pub async fn get_volume_stats(
        &self,
        request: &NodeGetVolumeStatsRequest,
        timeout: Duration,
    ) -> Result<NodeGetVolumeStatsResponse, Status> {
        self.call(NODE_GET_VOLUME_STATS, request, timeout).await
    }

    /// Calls [`NODE_EXPAND_VOLUME`].
    pub async fn expand_volume(
        &self,
        request: &NodeExpandVolumeRequest,
        timeout: Duration,
    ) -> Result<NodeExpandVolumeResponse, Status> {
        self.call(NODE_EXPAND_VOLUME, request, timeout).await
    }

    async fn call<Q: Message, R: Message + Default>(
        &self,
        method: &str,
        request: &Q,
        timeout: Duration,
    ) -> Result<R, Status> {
        // The state of a connection is large, and would become part of every caller's future.
        Box::pin(self.0.call(method, request, timeout)).await
    }
}
