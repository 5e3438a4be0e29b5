//! Docker image operations: pull, import, export and removal.
//!
//! Invariant: this module creates only the tags that were pulled from a registry and this cluster's
//! ownership tags.

mod config;
mod discard;
mod durability;
mod layers;
pub(super) mod ledger;
pub(crate) mod ownership_tag;
mod partial;
mod pull_progress;
mod registry_address;
mod verify;

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use bollard::{
    models::{ImageInspect, SystemInfo},
    query_parameters::{
        CreateImageOptionsBuilder, ExportImageOptions, ImportImageOptionsBuilder, InspectImageOptions,
        ListImagesOptionsBuilder, RemoveImageOptions, TagImageOptionsBuilder,
    },
};
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use quorate_image::archive::{self, ArchivedImage};
use quorate_proto::error;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use tokio_util::{
    io::{StreamReader, SyncIoBridge},
    task::TaskTracker,
};

use self::{
    discard::{ClearedLayers, damage_error},
    durability::Transfer,
    pull_progress::LayerTracker,
    verify::LayerOrigin,
};
pub(super) use self::{durability::DurabilityState, verify::VerificationState};
use quorate_runtime::{
    Archive, Credentials, DiskSpace, Image, LocalImage, OWNERSHIP_TAG_REPOSITORY, PullProgress, RuntimeError,
    host::{upload_stream, volume::disk_usage},
    select_source,
};

use super::{
    Docker, OPERATION_TIMEOUT, QUERY_TIMEOUT, container::convert, diagnose, ignore_not_found, storage, timeout,
};

/// Timeout for an image import or export, sized for slow links. A stalled sender times out much
/// earlier.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The default root directory of containerd.
pub(super) const CONTAINERD_ROOT: &str = "/var/lib/containerd";

impl Docker {
    /// Inspects an image by name or ID, including an alternative ID recorded in an ownership tag.
    async fn inspect_image(&self, reference: &str) -> Result<Option<ImageInspect>, RuntimeError> {
        let alias = reference.starts_with("sha256:").then(|| ownership_tag::alias(self.config.cluster, reference));
        // The engine would take a name such as `3f2a` for the start of an ID, and find another image.
        let tagged = convert::tagged(reference);
        for reference in [tagged.as_str()].into_iter().chain(alias.as_deref()) {
            let result = self
                .call("inspecting an image", QUERY_TIMEOUT, async |client| {
                    client.inspect_image(reference, None::<InspectImageOptions>).await
                })
                .await;
            match result {
                Err(RuntimeError::NotFound(_)) => {}
                found => return found.map(Some),
            }
        }
        Ok(None)
    }

    /// Looks up an image without checking it.
    async fn find_image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        Ok(self.inspect_image(reference).await?.map(|found| describe(reference, found)))
    }

    pub(super) async fn pull_image(
        &self,
        reference: &str,
        credentials: &[Credentials],
        progress_sender: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        registry_address::check(reference)?;
        let transfer = self.begin_transfer().await?;
        let pulled = Box::pin(self.pull_intact(reference, credentials, progress_sender, &transfer)).await;
        self.end_transfer(transfer).await;
        pulled
    }

    /// Pulls an image. If the engine has reused a damaged layer, removes that and pulls once more.
    async fn pull_intact(
        &self,
        reference: &str,
        credentials: &[Credentials],
        progress_sender: &watch::Sender<PullProgress>,
        transfer: &Transfer,
    ) -> Result<Image, RuntimeError> {
        let mut before = transfer.before.clone();
        let mut is_retry = false;
        loop {
            let pulled = self.pull_with_any(reference, credentials, progress_sender).await?;
            let damage = match self.adopt_pulled(before, reference, pulled.digest()).await {
                Ok(image) => {
                    let is_trusted = pulled.downloaded_all()
                        || (!is_retry && Box::pin(self.reuses_only_durable_layers(&image.id, transfer)).await?);
                    let origin = if is_trusted { LayerOrigin::Trusted } else { LayerOrigin::Unknown };
                    match self.check_image(&image.id, origin).await? {
                        Some(damage) => damage,
                        None => return Ok(image),
                    }
                }
                Err(error) if diagnose::is_image_damage(&error) => error.to_string(),
                Err(error) => return Err(error),
            };
            let layers = self.layers_of(reference).await?;
            let obstacles = Box::pin(self.discard_damaged_relatives(layers.as_deref())).await?.obstacles;
            if is_retry {
                return Err(damage_error(reference, &damage, &obstacles));
            }
            if let Some(kept) = self.find_listed_image(reference).await? {
                // Otherwise the next check would take the image for intact, because it is durable.
                self.verification.suspects.lock().add(&kept.id);
            }
            before = self.list_local_images().await?;
            is_retry = true;
        }
    }

    /// Adds the ownership tag to an image that was just pulled, and returns the image.
    async fn adopt_pulled(
        &self,
        before: Vec<LocalImage>,
        reference: &str,
        digest: Option<&str>,
    ) -> Result<Image, RuntimeError> {
        self.tag_as_owned(before, reference).await?;
        let missing = || RuntimeError::NotFound(format!("image {reference} is missing after a successful pull"));
        let found = self.inspect_image(reference).await?.ok_or_else(missing)?;
        Ok(match digest.filter(|_| !reference.contains('@')) {
            Some(digest) => describe(&format!("{reference}@{digest}"), found),
            None => describe(reference, found),
        })
    }

    /// Pulls with each of the credentials in turn, and then anonymously.
    async fn pull_with_any(
        &self,
        reference: &str,
        credentials: &[Credentials],
        progress_sender: &watch::Sender<PullProgress>,
    ) -> Result<LayerTracker, RuntimeError> {
        let by_containerd = self.storage_info().await.is_ok_and(|info| storage::uses_containerd_store(&info));
        let mut first_error = None;
        for credentials in credentials.iter().map(Some).chain([None]) {
            match self.pull_with(reference, credentials, progress_sender, LayerTracker::new(by_containerd)).await {
                Ok(pulled) => return Ok(pulled),
                // Layer progress means that authentication succeeded, so other credentials would
                // fail in the same way.
                Err(error) if progress_sender.borrow().layers > 0 => return Err(error),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| RuntimeError::NotFound(reference.to_owned())))
    }

    async fn pull_with(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
        progress_sender: &watch::Sender<PullProgress>,
        mut layers: LayerTracker,
    ) -> Result<LayerTracker, RuntimeError> {
        let options = CreateImageOptionsBuilder::new().from_image(&convert::tagged(reference)).build();
        let client = self.client().await?;
        let mut progress = client.create_image(Some(options), None, credentials.map(convert::login)).boxed();
        let mut advanced_at = Instant::now();
        loop {
            let idle_timeout = layers.idle_timeout();
            match tokio::time::timeout_at(advanced_at + idle_timeout, progress.next()).await {
                Ok(Some(Ok(step))) => {
                    progress_sender.send_replace(layers.update(&step));
                    if layers.has_advanced(&step) {
                        advanced_at = Instant::now();
                    }
                }
                Ok(Some(Err(error))) => {
                    let error = self.map_error(&error, "pulling an image");
                    tracing::warn!(image = reference, error = error.to_string(), "the Docker Engine failed to pull");
                    return Err(diagnose::pull_error(error));
                }
                Ok(None) => return Ok(layers),
                Err(_) => return Err(timeout(&format!("waiting for pull progress of {reference}"), idle_timeout)),
            }
        }
    }

    /// Adds the ownership tag to a pulled image, unless it already existed and was not owned by
    /// this cluster.
    ///
    /// This runs in a separate task with a long timeout. It must survive cancellation and a busy
    /// engine, because ownership cannot be determined later.
    async fn tag_as_owned(&self, before: Vec<LocalImage>, name: &str) -> Result<(), RuntimeError> {
        let client = self.client().await?.with_timeout(OPERATION_TIMEOUT);
        let (cluster, name) = (self.config.cluster, name.to_owned());
        let tagging = TaskTracker::new().spawn(async move {
            let id = client.inspect_image(&name, None::<InspectImageOptions>).await?.id.unwrap_or_default();
            let Some(tag) = ownership_tag::tag_to_add(&before, cluster, &name, &id) else { return Ok(()) };
            client
                .tag_image(&id, Some(TagImageOptionsBuilder::new().repo(OWNERSHIP_TAG_REPOSITORY).tag(&tag).build()))
                .await
        });
        match tagging.await {
            Ok(marked) => {
                marked.map_err(|error| diagnose::image_store_error(self.map_error(&error, "tagging an image")))
            }
            Err(error) => Err(RuntimeError::Rejected(format!("failed to add the ownership tag to the image: {error}"))),
        }
    }

    pub(super) async fn export_image(&self, id: &str) -> Result<Archive, RuntimeError> {
        let found = self.inspect_image(id).await?.unwrap_or_default();
        let own = found.id.unwrap_or_default();
        // The receiver verifies the requested ID. For an alternative ID, only the containerd store
        // exports the data needed for that. It is recognised by listing the image's own ID as a
        // digest.
        let is_verifiable = own == id || found.repo_digests.iter().flatten().any(|digest| digest.ends_with(&own));
        if own.is_empty() || !is_verifiable {
            return Err(RuntimeError::NotFound(format!("image {id} not found")));
        }
        let archive =
            self.client().await?.with_timeout(TRANSFER_TIMEOUT).export_image(&own, None::<ExportImageOptions>);
        Ok(archive.map(|piece| piece.map_err(|error| RuntimeError::Rejected(error::chain(&error)))).boxed())
    }

    pub(super) async fn import_archive(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        let transfer = self.begin_transfer().await?;
        let imported = Box::pin(self.import_intact(archive)).await;
        self.end_transfer(transfer).await;
        imported
    }

    /// Loads an archive, and makes sure that its images are intact and durable.
    async fn import_intact(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        let (imported, ClearedLayers { obstacles, origin }) = Box::pin(self.load_archive(archive)).await?;
        for image in &imported {
            let Some(listed) = self.find_listed_image(&image.id).await? else {
                let because = "the engine accepted the archive but does not have this image".to_owned();
                return Err(RuntimeError::Host { what: image.id.clone(), because });
            };
            if !obstacles.is_empty() {
                self.verification.suspects.lock().add(&listed.id);
            }
            if let Some(damage) = self.check_image(&listed.id, origin).await? {
                let own = Box::pin(self.discard_image(&listed, &damage)).await?;
                let obstacles = if obstacles.is_empty() { Vec::from_iter(own) } else { obstacles };
                return Err(damage_error(&image.id, &damage, &obstacles));
            }
        }
        Ok(imported)
    }

    /// Sends an archive to the engine. Returns its images, and the result of removing damaged layers
    /// beforehand.
    async fn load_archive(&self, archive: Archive) -> Result<(Vec<ArchivedImage>, ClearedLayers), RuntimeError> {
        // Put the ownership tags into the archive. The engine completes an import even if the
        // caller is cancelled, and ownership cannot be determined later.
        let cluster = self.config.cluster;
        let mark = move |id: &str| ownership_tag::alias(cluster, id);
        // An archive can be read only once, and names its layers at its end. The engine does nothing
        // until it has the manifest, so that is held back while damaged layers are removed.
        let (layers_sender, layers_receiver) = oneshot::channel::<Vec<Vec<String>>>();
        let (cleared_sender, cleared_receiver) = oneshot::channel::<()>();
        let wait_until_cleared = move |layers: Vec<Vec<String>>| {
            layers_sender.send(layers).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
            cleared_receiver.blocking_recv().map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
        };
        let clear = async move {
            // An invalid archive ends before its layers are known.
            let layers = layers_receiver.await.unwrap_or_default();
            let cleared = Box::pin(self.clear_damaged_layers(&layers)).await?;
            let _ = cleared_sender.send(());
            Ok::<_, RuntimeError>(cleared)
        };
        let (writer, stripped) = upload_stream::pipe();
        let incoming = SyncIoBridge::new(StreamReader::new(archive.map_err(io::Error::other)));
        let stripping =
            tokio::task::spawn_blocking(move || archive::strip_tags_with(incoming, writer, mark, wait_until_cleared));
        let client = self.client().await?.with_timeout(TRANSFER_TIMEOUT);
        let options = ImportImageOptionsBuilder::new().quiet(true).build();
        let mut progress = client.import_image_stream(options, stripped, None).boxed();
        let load = async move {
            let mut result = Ok(());
            while let Some(step) = progress.next().await {
                result = result.and(step.map(drop).map_err(|error| self.map_error(&error, "importing images")));
            }
            // Drop the request so that the writer unblocks if the engine failed.
            drop(progress);
            result.map_err(diagnose::image_store_error)
        };
        let (load_result, cleared) = future::join(load, clear).await;
        let cleared = cleared?;
        // An archive error takes precedence because it is more specific than the engine's.
        let invalid_archive = |error: &dyn std::error::Error| {
            RuntimeError::Rejected(format!("invalid image archive: {}", error::chain(error)))
        };
        let imported = match stripping.await.map_err(|error| invalid_archive(&error))? {
            Err(archive::ArchiveError::Read(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Err(load_result.err().unwrap_or_else(|| invalid_archive(&error)));
            }
            imported => imported.map_err(|error| invalid_archive(&error))?,
        };
        load_result?;
        Ok((imported, cleared))
    }

    pub(super) async fn list_local_images(&self) -> Result<Vec<LocalImage>, RuntimeError> {
        let containers = self.list_all_containers(None).await?;
        let used: BTreeSet<String> = containers.into_iter().filter_map(|container| container.image_id).collect();
        let options = || Some(ListImagesOptionsBuilder::new().digests(true).build());
        let images =
            self.call("listing images", QUERY_TIMEOUT, async |client| client.list_images(options()).await).await?;
        let local = images.into_iter().map(|image| {
            let (used, size) = (used.contains(&image.id), u64::try_from(image.size).unwrap_or_default());
            let local =
                ownership_tag::local_image(image.id, &image.repo_tags, &image.repo_digests, used, self.config.cluster);
            LocalImage { size, ..local }
        });
        Ok(local.collect())
    }

    /// Removes the image's names one by one. The engine deletes the image with the last one.
    pub(super) async fn untag_image(&self, image: &LocalImage) -> Result<(), RuntimeError> {
        self.forget_durable(&image.id).await?;
        for name in &image.names {
            ignore_not_found(self.remove_image_name(name).await)?;
        }
        Ok(())
    }

    pub(super) async fn remove_image_name(&self, name: &str) -> Result<(), RuntimeError> {
        self.call("removing an image", OPERATION_TIMEOUT, async |client| {
            client.remove_image(name, None::<RemoveImageOptions>, None).await.map(drop)
        })
        .await
    }

    async fn storage_info(&self) -> Result<SystemInfo, RuntimeError> {
        self.call("querying the image storage location", QUERY_TIMEOUT, async |client| client.info().await).await
    }

    pub(super) async fn image_disk(&self) -> Result<DiskSpace, RuntimeError> {
        let info = self.storage_info().await?;
        super::blocking(move || {
            let images = storage::image_dir(&info, Path::new(CONTAINERD_ROOT));
            disk_usage::space_at(&images).map_err(|error| {
                RuntimeError::host(format!("failed to read the disk usage of {}", images.display()), error)
            })
        })
        .await
    }
}

/// Converts the inspection of the image that `reference` refers to.
fn describe(reference: &str, found: ImageInspect) -> Image {
    Image {
        id: found.id.unwrap_or_default(),
        size: found.size.and_then(|size| u64::try_from(size).ok()).unwrap_or_default(),
        source: select_source(reference, found.repo_digests.as_deref().unwrap_or_default()),
        architecture: found.architecture.unwrap_or_default(),
        config: Box::new(found.config.map(config::convert).unwrap_or_default()),
    }
}
