//! The receiving side of an image transfer between nodes.
//!
//! A peer offers an image by listing its layers, and the receiver answers how many of them it has.
//!
//! Invariant: a transfer that omitted layers and failed is repeated with all of them, because the
//! receiver may have lost a layer meanwhile, or have found it damaged.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_runtime::{Archive, FailureCause, Image, LayerSelection, Runtime, RuntimeError};

use crate::metrics;

/// Access to other nodes, which may have an image that no registry serves.
#[async_trait]
pub trait ImagePeers: Send + Sync + 'static {
    /// Requests an image by ID from any node not in `except`. Returns that node's name and its offer.
    ///
    /// # Errors
    /// Fails if no such node serves the image, with [`RuntimeError::ArchitectureMismatch`] if a
    /// node has it only for another architecture, and with [`RuntimeError::NotFound`] only if no
    /// reachable node has it.
    async fn image(&self, id: &str, except: &BTreeSet<String>) -> Result<(String, ImageOffer), RuntimeError>;

    /// Returns whether a node that precedes this one in a cluster-wide order has the loaded image.
    /// The first such node retains it.
    async fn is_held_by_preceding_node(&self, id: &str) -> bool;
}

/// An image that a node is ready to send.
pub struct ImageOffer {
    /// The diff IDs of its layers, lowest first. Empty if the node sends only whole images.
    pub layers: Vec<String>,
    export: Box<dyn FnOnce(LayerSelection) -> Archive + Send>,
}

impl std::fmt::Debug for ImageOffer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ImageOffer").field("layers", &self.layers).finish_non_exhaustive()
    }
}

impl ImageOffer {
    /// Creates an offer whose archive depends on the receiver's selection.
    pub fn new(layers: Vec<String>, export: impl FnOnce(LayerSelection) -> Archive + Send + 'static) -> Self {
        Self { layers, export: Box::new(export) }
    }

    /// Starts the transfer.
    pub fn accept(self, selection: LayerSelection) -> Archive {
        (self.export)(selection)
    }
}

/// Imports an image from the first peer that sends it intact. Returns the image and that peer's name.
/// `received` counts the bytes transferred.
pub(super) async fn fetch(
    runtime: &dyn Runtime,
    peers: &dyn ImagePeers,
    id: &str,
    received: &Arc<AtomicU64>,
) -> Result<(Image, String), RuntimeError> {
    let received_before = received.load(Ordering::Relaxed);
    let mut failed = BTreeSet::new();
    let mut must_send_all = BTreeSet::new();
    let mut last_failure = None;
    loop {
        let (node, offer) = match peers.image(id, &failed).await {
            Ok(offered) => offered,
            // A node whose transfer failed still has the image, so that is not `NotFound`.
            Err(missing) => return Err(last_failure.map_or(missing, RuntimeError::Rejected)),
        };
        let layers = offer.layers.len();
        let mut selection = select_layers(runtime, &offer.layers).await;
        if must_send_all.contains(&node) {
            selection.present = 0;
        }
        let is_partial = selection.present > 0;
        let why = match runtime.import(counted(offer.accept(selection), received)).await {
            Ok(_) => match runtime.image(id).await? {
                Some(image) => {
                    let bytes = received.load(Ordering::Relaxed).saturating_sub(received_before);
                    let reused_layers = selection.present;
                    tracing::info!(%id, %node, bytes, layers, reused_layers, "fetched an image from a peer");
                    return Ok((image, node));
                }
                None => format!("node {node} sent a different image"),
            },
            Err(error) if would_recur(&error, is_partial) => return Err(error),
            Err(error) => format!("node {node}: {error}"),
        };
        tracing::info!(%id, %why, is_partial, "failed to fetch image from peer");
        last_failure = Some(why);
        if is_partial {
            must_send_all.insert(node);
        } else {
            failed.insert(node);
        }
    }
}

/// Asks the runtime what it needs. If it cannot tell, it gets everything.
pub(super) async fn select_layers(runtime: &dyn Runtime, layers: &[String]) -> LayerSelection {
    runtime.select_layers(layers).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to list the layers on this node; fetching the whole image");
        LayerSelection::default()
    })
}

fn counted(archive: Archive, received: &Arc<AtomicU64>) -> Archive {
    let received = Arc::clone(received);
    let counted = archive.inspect_ok(move |piece| {
        received.fetch_add(piece.len() as u64, Ordering::Relaxed);
        metrics::record_image_bytes(piece.len() as u64);
    });
    counted.boxed()
}

/// Returns whether an import failed for a local reason, so that any further transfer would fail too.
fn would_recur(error: &RuntimeError, is_partial: bool) -> bool {
    match error {
        RuntimeError::Unavailable { .. } => true,
        // This includes a reused layer that was damaged and has been removed.
        RuntimeError::Host { .. } => !is_partial,
        _ => error.cause() == Some(FailureCause::DiskFull),
    }
}

#[cfg(test)]
mod tests;
