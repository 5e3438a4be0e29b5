//! A worker's stream server: logs, pod connections, metrics, images, volumes and relayed pod traffic.
//!
//! Invariant: a worker takes requests about its pods only from members, which have authorized the user.

use std::sync::Arc;

use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate_agent::Agent;
use quorate_distribution::ImageService;
use quorate_metrics::{MetricsReader, reports::NodeReports};
use quorate_network::proxy::Proxy;
use quorate_objects::node_role::{self, NodeRole};
use quorate_operations::{VolumeHost, standby::Leases};
use quorate_peer::{self as peer, LinkError, Reader, StreamHeader, Writer};
use quorate_proto::{
    clock::Timestamp,
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::NodeId,
    kv::txn::Document,
    rpc::{Logs, Request, Response, image::ImageRequest},
};
use quorate_upgrade::service::UpgradeService;
use tokio::{io::AsyncWriteExt as _, sync::OnceCell};

use super::{limited_api::LimitedApi, pod_streams, send_error, serve_transfer, until_cancelled};

/// Maximum number of log bytes per frame.
const LOG_FRAME: usize = 64 << 10;

type Responses = BoxStream<'static, Result<Response, ApiError>>;

/// The services that handle a worker's incoming streams.
#[derive(Clone)]
pub struct WorkerServices {
    pub(crate) limited: LimitedApi,
    pub(crate) agent: Arc<OnceCell<Agent>>,
    pub(crate) images: ImageService,
    pub(crate) upgrades: UpgradeService,
    pub(crate) metrics: MetricsReader,
    pub(crate) reports: NodeReports,
    pub(crate) volume_host: Arc<OnceCell<VolumeHost>>,
    pub(crate) leases: Arc<OnceCell<Leases>>,
    pub(crate) proxy: Option<Proxy>,
}

impl WorkerServices {
    /// Serves a stream opened by another node, like [`super::Services::serve_peer`].
    ///
    /// # Errors
    /// Fails if the stream breaks or its header is invalid.
    pub fn serve_peer(
        &self,
        caller: (NodeId, NodeRole),
        writer: Writer,
        reader: Reader,
        cancelled: BoxFuture<'static, ()>,
    ) -> BoxFuture<'_, Result<(), LinkError>> {
        Box::pin(self.dispatch_stream(caller, writer, reader, cancelled))
    }

    async fn dispatch_stream(
        &self,
        (from, certified): (NodeId, NodeRole),
        writer: Writer,
        mut reader: Reader,
        cancelled: BoxFuture<'static, ()>,
    ) -> Result<(), LinkError> {
        let header = peer::receive::<StreamHeader>(&mut reader, cap::CONTROL).await?;
        let Some(caller) = self.limited.snapshots.borrow().node_by_id(from).cloned() else { return Ok(()) };
        let is_member = certified == NodeRole::Member && node_role::role(&caller.object) == NodeRole::Member;
        match (header, &self.proxy) {
            (StreamHeader::Tunnel, Some(proxy)) => {
                if let Err(error) = proxy.accept(caller.key.name(), writer, reader).await {
                    tracing::debug!(error = %chain(&error), "tunnelled connection failed");
                }
                Ok(())
            }
            (StreamHeader::Image, _) => self.images.serve_peer(from, writer, reader).await,
            (StreamHeader::VolumeTransfer | StreamHeader::Standby, _) => {
                serve_transfer(&self.volume_host, header, from, writer, reader).await
            }
            (StreamHeader::Lease, _) => match self.leases.get() {
                Some(leases) => leases.serve(from, writer, reader).await,
                None => Ok(()),
            },
            (StreamHeader::Report, _) if is_member => Box::pin(self.reports.serve_peer(writer, reader)).await,
            (StreamHeader::Upgrade, _) if is_member => self.upgrades.serve_peer(from, true, writer, reader).await,
            (StreamHeader::ApiRequest, _) if is_member => {
                until_cancelled(Box::pin(self.serve_request(writer, reader)), cancelled).await
            }
            _ => {
                tracing::debug!(%from, ?header, "rejected a stream that a worker does not serve");
                Ok(())
            }
        }
    }

    async fn serve_request(&self, mut writer: Writer, mut reader: Reader) -> Result<(), LinkError> {
        let responses = match peer::receive(&mut reader, cap::API).await? {
            Request::Connect(connect) => {
                let relay = |input, output| async move { self.agent()?.connect(&connect, input, &output).await };
                return pod_streams::serve_with(relay, writer, reader).await;
            }
            request => self.handle(request).await,
        };
        let mut responses = responses.unwrap_or_else(|error| stream::iter([Err(error)]).boxed());
        while let Some(response) = responses.next().await {
            match response {
                Ok(response) => peer::send(&mut writer, &response, cap::API).await?,
                Err(error) => return send_error(writer, error).await,
            }
        }
        writer.shutdown().await.map_err(LinkError::Broken)
    }

    async fn handle(&self, request: Request) -> Result<Responses, ApiError> {
        let response = match request {
            Request::Logs(logs) => return self.logs(&logs, None).await,
            Request::LogsSince { logs, since } => return self.logs(&logs, Timestamp::from_second(since).ok()).await,
            Request::Image(request @ (ImageRequest::Fetch { .. } | ImageRequest::List | ImageRequest::Resolve(_))) => {
                return Ok(self.images.handle(request, true).await?.map_ok(Response::Image).boxed());
            }
            Request::Usage { .. } => {
                let usage = serde_json::to_vec(&self.metrics.read_local().await);
                let usage = usage.map_err(|error| {
                    ApiError::new(Reason::Internal, "failed to encode resource usage", error.to_string())
                })?;
                Response::Usage(Document(usage.into()))
            }
            request => self.limited.handle(request).await?,
        };
        Ok(stream::iter([Ok(response)]).boxed())
    }

    async fn logs(&self, logs: &Logs, since: Option<Timestamp>) -> Result<Responses, ApiError> {
        let chunks = match since {
            Some(_) => self.agent()?.logs_since(logs, since).await?,
            None => self.agent()?.logs(logs).await?,
        };
        let frames = chunks.map_ok(|chunk| {
            let frames: Vec<_> =
                chunk.chunks(LOG_FRAME).map(|part| Ok(Response::Data(chunk.slice_ref(part)))).collect();
            stream::iter(frames)
        });
        Ok(frames.try_flatten().boxed())
    }

    fn agent(&self) -> Result<&Agent, ApiError> {
        let starting = || {
            ApiError::new(Reason::Unavailable, "failed to reach the pod", "its node is still starting")
                .hint("try again")
        };
        self.agent.get().ok_or_else(starting)
    }
}
