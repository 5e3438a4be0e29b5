//! Resolution of an image name for a client: on this node, or else on another one.
//!
//! Another node may have an image that no registry serves, or the architecture that an image needs.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::TryStreamExt as _;
use quorate_membership::registration;
use quorate_objects::{
    live_nodes::{live_hosts, live_members},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Document},
    rpc::{
        image::{ImageQuery, ImageRequest, ImageResponse},
        image_config::ImageDescription,
    },
};
use tokio::time::timeout;

use super::Shared;
use crate::peers;

/// Maximum number of concurrent resolutions. One namespace gets about half of them.
pub(super) const MAX_RESOLUTIONS: usize = 8;
/// Timeout of a resolution, sized for a large image on a slow link. A stalled pull ends earlier.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
/// Timeout for another node to find an image that it has. It may have to verify the image first.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of other nodes that are asked.
const MAX_PEERS_ASKED: usize = 8;
/// Maximum size of a description in bytes. Clients store it in the cluster.
const MAX_DESCRIPTION_BYTES: usize = 64 << 10;

/// The summary line of errors.
const RESOLVE_FAILED: &str = "failed to resolve an image name";

/// Another node that runs pods.
struct Peer {
    id: NodeId,
    architecture: String,
    is_member: bool,
}

impl Shared {
    /// Answers [`ImageRequest::Resolve`]. A `forwarded` request concerns only this node.
    pub(super) async fn resolve(
        &self,
        query: &ImageQuery,
        forwarded: bool,
        received: &Arc<AtomicU64>,
    ) -> Result<ImageResponse, ApiError> {
        let Some(_permit) = self.resolutions.try_acquire_many(&query.namespace, 1) else {
            let because = format!("the namespace has used its share of the node's {MAX_RESOLUTIONS} concurrent pulls");
            return Err(failure(Reason::TooManyRequests, because).hint("try again"));
        };
        let resolution = timeout(RESOLVE_TIMEOUT, Box::pin(self.resolve_anywhere(query, forwarded, received))).await;
        let Ok(description) = resolution else {
            let because = format!("the transfer took over {} s", RESOLVE_TIMEOUT.as_secs());
            return Err(failure(Reason::NotFound, because));
        };
        let json = serde_json::to_vec(&description?).map_err(|error| failure(Reason::Internal, error.to_string()))?;
        if json.len() > MAX_DESCRIPTION_BYTES {
            let because = format!(
                "the image's volumes, ports and health check exceed the limit of {MAX_DESCRIPTION_BYTES} bytes"
            );
            return Err(failure(Reason::TooLarge, because));
        }
        Ok(ImageResponse::Resolved(Document(json.into())))
    }

    async fn resolve_anywhere(
        &self,
        query: &ImageQuery,
        forwarded: bool,
        received: &Arc<AtomicU64>,
    ) -> Result<ImageDescription, ApiError> {
        // The client may just have loaded the image or added a pull secret. A worker has only its view.
        let read = if forwarded { ReadConsistency::Stale } else { ReadConsistency::Linearizable };
        let snapshot = self.deps.objects.snapshot(read).await?;
        let machine = peers::architecture(&snapshot, &self.deps.name);
        let mut error = match self.agent()?.images().resolve(query, machine, &snapshot, received).await {
            Err(error) if !forwarded && error.reason != Reason::Invalid => error,
            result => return result,
        };

        // A registry would give a second node of one architecture the same answer.
        let mut refused = BTreeSet::new();
        if error.reason == Reason::NotFound {
            refused.insert(machine.to_owned());
        }
        for peer in peers_to_ask(&snapshot, self.deps.local_id) {
            if query.pull && refused.contains(&peer.architecture) {
                continue;
            }
            let limit = if query.pull { RESOLVE_TIMEOUT } else { LOOKUP_TIMEOUT };
            match timeout(limit, self.resolve_on(&peer, query, received)).await {
                Ok(Ok(description)) => return Ok(description),
                Ok(Err(answer)) if answer.reason == Reason::NotFound => {
                    refused.insert(peer.architecture);
                    if error.reason != Reason::NotFound {
                        error = answer;
                    }
                }
                Ok(Err(answer)) => tracing::debug!(node = %peer.id, error = %answer, "failed to resolve image on peer"),
                Err(_) => tracing::debug!(node = %peer.id, "image resolution on peer timed out"),
            }
        }
        Err(error)
    }

    async fn resolve_on(
        &self,
        peer: &Peer,
        query: &ImageQuery,
        received: &AtomicU64,
    ) -> Result<ImageDescription, ApiError> {
        let request = ImageRequest::Resolve(query.clone());
        let mut responses = self.forward(peer.id, request, RESOLVE_FAILED.to_owned()).await?;
        while let Some(response) = responses.try_next().await? {
            match response {
                ImageResponse::Working(bytes) => received.store(bytes, Ordering::Relaxed),
                ImageResponse::Resolved(document) => return decode(&document, peer.is_member),
                _ => break,
            }
        }
        Err(failure(Reason::Unavailable, "the node sent no description".to_owned()))
    }
}

fn failure(reason: Reason, because: String) -> ApiError {
    ApiError::new(reason, RESOLVE_FAILED, because)
}

/// Returns the nodes to ask, members first.
fn peers_to_ask(snapshot: &Snapshot, own: NodeId) -> Vec<Peer> {
    let members = live_members(snapshot, own);
    let mut nodes = live_hosts(snapshot, own);
    nodes.sort_by_key(|node| !members.contains(node));
    let describe = |id: NodeId| {
        let name = registration::name_of(snapshot, id)?;
        let architecture = peers::architecture(snapshot, &name).to_owned();
        Some(Peer { id, architecture, is_member: members.contains(&id) })
    };
    nodes.into_iter().filter_map(describe).take(MAX_PEERS_ASKED).collect()
}

/// Decodes another node's answer.
fn decode(document: &Document, is_from_member: bool) -> Result<ImageDescription, ApiError> {
    let mut description: ImageDescription =
        serde_json::from_slice(&document.0).map_err(|error| failure(Reason::Internal, error.to_string()))?;
    if !is_from_member {
        // The command would run in pods on other nodes, which a worker must not control.
        description.config.health_check = None;
    }
    Ok(description)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_cannot_supply_a_command() {
        let json = r#"{"id": "sha256:0a", "config": {"volumes": ["/data"], "healthCheck": {"test": ["CMD", "x"]}}}"#;
        let document = Document(json.into());
        assert!(decode(&document, true).unwrap().config.health_check.is_some());
        let from_worker = decode(&document, false).unwrap().config;
        assert_eq!(from_worker.health_check, None);
        assert_eq!(from_worker.volumes, ["/data"]);
    }
}
