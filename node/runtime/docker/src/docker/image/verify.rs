//! Image verification, and lookups that return only images without known damage.
//!
//! The classic image store has a checksum of every file, and compares them all before it sends the
//! first byte of an export. Starting an export therefore verifies an image. The containerd store
//! exports its compressed blobs and not the unpacked files, so its images cannot be verified.
//!
//! Invariant: an image that this cluster fetched is reported as present only once it is durable.

use std::time::Duration;

use bollard::query_parameters::ExportImageOptions;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use quorate_proto::rpc::image::ImageName;
use quorate_runtime::{
    Image, KeyedLocks, LocalImage, OWNERSHIP_TAG_REPOSITORY, RuntimeError, count_shared, suspects::Suspects,
};
use tokio::time::Instant;

use super::{describe, discard::damage_error, durability::Transfer, layers::count_stored};
use crate::docker::{Docker, container::convert, diagnose, storage};

/// Timeout of a verification, sized for a large image on a slow disk.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3600);

/// In-memory state of image verification.
#[derive(Debug, Default)]
pub(crate) struct VerificationState {
    pub(crate) suspects: Mutex<Suspects>,
    /// One lock per image ID, held while it is checked, so that concurrent lookups share one check.
    turns: KeyedLocks,
    /// Held while a check exports an image, because each export takes disk space.
    export: tokio::sync::Mutex<()>,
}

/// Where the layers of an image come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LayerOrigin {
    /// Each is new, so that the engine has checked its digest, or belongs to an intact image.
    Trusted,
    /// Some may have been on disk before, in an unknown state.
    Unknown,
}

impl Docker {
    /// Looks up an image. A damaged one is removed and reported as missing, so that the caller
    /// fetches it again. Fails if it cannot be removed.
    pub(crate) async fn find_intact_image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        let damage = match self.inspect_image(reference).await {
            Ok(None) => return Ok(None),
            Ok(Some(found)) => {
                let is_fetched = found.repo_tags.iter().flatten().any(|tag| tag.starts_with(OWNERSHIP_TAG_REPOSITORY));
                let image = describe(reference, found);
                if !is_fetched && !self.verification.suspects.lock().contains(&image.id) {
                    return Ok(Some(image));
                }
                match Box::pin(self.check_image(&image.id, LayerOrigin::Unknown)).await? {
                    Some(damage) => damage,
                    None => return Ok(Some(image)),
                }
            }
            Err(error) if diagnose::is_image_damage(&error) => error.to_string(),
            Err(error) => return Err(error),
        };
        let Some(image) = self.find_listed_image(reference).await? else { return Ok(None) };
        match Box::pin(self.discard_image(&image, &damage)).await? {
            Some(obstacle) => Err(damage_error(reference, &damage, &[obstacle])),
            None => Ok(None),
        }
    }

    /// Looks up an image in the engine's list. Unlike an inspection, this works for a damaged one.
    pub(crate) async fn find_listed_image(&self, reference: &str) -> Result<Option<LocalImage>, RuntimeError> {
        Ok(self.list_local_images().await?.into_iter().find(|image| refers_to(reference, image)))
    }

    /// Cleans up after interrupted transfers, and checks this cluster's images that are not known to
    /// be durable.
    pub(crate) async fn check_unconfirmed_images(&self) -> Result<(), RuntimeError> {
        let durable = self.ledger().await?.durable.clone();
        for image in self.list_local_images().await? {
            if !image.owned || durable.contains(&image.id) {
                continue;
            }
            match self.find_intact_image(&image.id).await {
                Ok(_) => {}
                Err(error @ RuntimeError::Unavailable { .. }) => return Err(error),
                // The next pod that needs the image repeats the check and reports the error.
                Err(error) => tracing::warn!(%error, "failed to check an image"),
            }
        }
        Ok(())
    }

    /// Returns whether every layer that a pull has reused belongs to a durable image. Most pulls reuse
    /// a base image, and verifying each would delay its pod by a copy of the whole image.
    pub(super) async fn reuses_only_durable_layers(&self, id: &str, transfer: &Transfer) -> Result<bool, RuntimeError> {
        let is_suspect = |image: &str| self.verification.suspects.lock().contains(image);
        if transfer.layers.is_empty() || is_suspect(id) {
            return Ok(false);
        }
        if self.is_durable(id).await? {
            return Ok(true);
        }
        let Some(layers) = self.layers_of(id).await? else { return Ok(false) };
        let Some(reused) = count_stored(&transfer.layers, &layers) else { return Ok(false) };
        for image in &transfer.before {
            if is_suspect(&image.id) || !self.is_durable(&image.id).await? {
                continue;
            }
            let own = self.layers_of(&image.id).await?.unwrap_or_default();
            if count_shared(&layers, &own) >= reused {
                return Ok(true);
            }
        }
        Ok(reused == 0)
    }

    /// Makes an image durable, and verifies it if it is new or a suspect. Returns its damage.
    pub(super) async fn check_image(&self, id: &str, origin: LayerOrigin) -> Result<Option<String>, RuntimeError> {
        let suspects = &self.verification.suspects;
        if self.is_durable(id).await? && !suspects.lock().contains(id) {
            return Ok(None);
        }
        let _turn = self.verification.turns.lock(id).await;
        let is_durable = self.is_durable(id).await?;
        let suspicion = suspects.lock().take(id);
        if is_durable && suspicion.is_none() {
            return Ok(None);
        }
        if !is_durable {
            self.sync_image_store().await?;
        }
        if origin == LayerOrigin::Unknown {
            let _export = self.verification.export.lock().await;
            let started = Instant::now();
            if let Some(damage) = self.find_damage(id).await? {
                return Ok(Some(damage));
            }
            if is_durable && let Some(suspicion) = suspicion {
                suspects.lock().record_intact(id, suspicion, started.elapsed(), Instant::now());
            }
        }
        self.record_durable(id).await?;
        Ok(None)
    }

    /// Verifies an image and returns the engine's description of its damage. An image that cannot be
    /// verified counts as intact, because it may be the only copy.
    pub(crate) async fn find_damage(&self, id: &str) -> Result<Option<String>, RuntimeError> {
        match self.start_export(id).await {
            Ok(()) => Ok(None),
            Err(error) if diagnose::is_image_damage(&error) => Ok(Some(error.to_string())),
            Err(error @ RuntimeError::Unavailable { .. }) => Err(error),
            Err(error) => {
                tracing::warn!(image = %id, %error, "failed to verify an image");
                Ok(None)
            }
        }
    }

    /// Returns whether a verification is possible and finds the image intact.
    pub(crate) async fn is_proven_intact(&self, id: &str) -> Result<bool, RuntimeError> {
        let is_verifiable = !storage::uses_containerd_store(&self.storage_info().await?);
        Ok(is_verifiable && self.start_export(id).await.is_ok())
    }

    /// Starts an export and drops it, if that can verify the image.
    async fn start_export(&self, id: &str) -> Result<(), RuntimeError> {
        if storage::uses_containerd_store(&self.storage_info().await?) {
            return Ok(());
        }
        let Some(image) = self.find_image(id).await? else { return Ok(()) };
        // The engine writes a temporary copy of the image, which must not fill the disk.
        if self.image_disk().await?.free / 2 < image.size {
            return Err(RuntimeError::Rejected("the free disk space is less than twice its size".to_owned()));
        }
        self.call("verifying an image", VERIFY_TIMEOUT, async |client| {
            let mut archive = client.export_image(id, None::<ExportImageOptions>).boxed();
            archive.next().await.transpose().map(drop)
        })
        .await
    }
}

/// Returns whether a name or an ID refers to the image.
fn refers_to(reference: &str, image: &LocalImage) -> bool {
    if reference.starts_with("sha256:") {
        return image.ids().any(|id| id == reference);
    }
    let normalize = |name: &str| name.parse::<ImageName>().ok().map(|name| name.to_string());
    let requested = normalize(&convert::tagged(reference));
    // The engine lists a digest without the tag that accompanied it.
    let digest = reference.split_once('@').map(|(_, digest)| digest);
    image.names.iter().any(|name| match digest {
        Some(digest) => name.split_once('@').is_some_and(|(_, listed)| listed == digest),
        None => requested.is_some() && normalize(name) == requested,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_image_is_found_by_id_name_and_digest() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        let names = vec!["web:latest".to_owned(), format!("web@{digest}")];
        let image = LocalImage { id: "sha256:1f".to_owned(), names, ..LocalImage::default() };
        for reference in ["sha256:1f", "web", "docker.io/library/web:latest", &format!("web:2@{digest}")] {
            assert!(refers_to(reference, &image), "{reference}");
        }
        for reference in ["sha256:2e", "1f", "web:2", "shop/web"] {
            assert!(!refers_to(reference, &image), "{reference}");
        }
    }
}
