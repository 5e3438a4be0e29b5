//! The images of site backups: their export from any node, and their import after a restore.
//!
//! A peer serves an image only if the requester can run it. The leader backs up the images of all
//! architectures, so it requests `ID@ARCHITECTURE` with an empty architecture, which matches all.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_agent::ImageManager;
use quorate_membership::registration;
use quorate_objects::live_nodes::{live_hosts, live_members};
use quorate_operations::site::images::{ArchiveSource, ImageArchives};
use quorate_runtime::{Archive, LayerSelection, RuntimeError};
use tokio::time::timeout;

use super::ImageService;
use crate::{peers, protocol::Answer};

/// Timeout for a peer's offer. The peer may first verify the whole image.
const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Splits a peer's request into the image ID and the architecture that it asks for, if any.
pub(super) fn parse_request(requested: &str) -> (&str, Option<&str>) {
    requested.split_once('@').map_or((requested, None), |(id, architecture)| (id, Some(architecture)))
}

impl ImageService {
    fn local_images(&self) -> Result<&ImageManager, RuntimeError> {
        Ok(self.0.agent().map_err(|error| RuntimeError::Rejected(error.because))?.images())
    }
}

#[async_trait]
impl ImageArchives for ImageService {
    async fn export(&self, id: &str, except: &BTreeSet<String>) -> Result<ArchiveSource, RuntimeError> {
        let deps = &self.0.deps;
        if !except.contains(&deps.name) {
            match self.local_images()?.export(id, "").await {
                Ok(archive) => return Ok(ArchiveSource { node: deps.name.clone(), archive }),
                Err(error) => tracing::debug!(%id, %error, "this node cannot export the image; asking its peers"),
            }
        }
        let snapshot = Arc::clone(&deps.snapshots.borrow());
        let requested = format!("{id}@");
        // Unlike a pod's fetch, this one asks every worker, because one of them may have the only copy.
        let mut hosts = live_hosts(&snapshot, deps.local_id);
        let members = live_members(&snapshot, deps.local_id);
        hosts.sort_by_key(|host| !members.contains(host));
        let mut undecided = None;
        for host in hosts {
            let Some(node) = registration::name_of(&snapshot, host) else { continue };
            if except.contains(&node) {
                continue;
            }
            let request = peers::request_image(&*deps.links, host, &requested, snapshot.revision());
            match timeout(OFFER_TIMEOUT, request).await {
                Ok(Ok(Answer::Image(offer))) => {
                    // A backup has every layer, in a form that either runtime can restore.
                    return Ok(ArchiveSource { node, archive: offer.accept(LayerSelection::default()) });
                }
                Ok(Ok(Answer::Nothing | Answer::Unfit { .. })) => {}
                Ok(Ok(Answer::Busy)) => undecided = Some(format!("node {node} is busy with other transfers")),
                Ok(Err(error)) => undecided = Some(format!("node {node}: {error}")),
                Err(_) => undecided = Some(format!("node {node} did not answer in time")),
            }
        }
        let missing = || RuntimeError::NotFound("no reachable node has the image".to_owned());
        Err(undecided.map_or_else(missing, RuntimeError::Rejected))
    }

    async fn is_present(&self, id: &str) -> Result<bool, RuntimeError> {
        self.local_images()?.has(id).await
    }

    async fn import(&self, archive: Archive) -> Result<(), RuntimeError> {
        self.local_images()?.import(archive).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_may_name_an_architecture() {
        assert_eq!(parse_request("sha256:1"), ("sha256:1", None));
        assert_eq!(parse_request("sha256:1@arm64"), ("sha256:1", Some("arm64")));
        assert_eq!(parse_request("sha256:1@"), ("sha256:1", Some("")));
    }
}
