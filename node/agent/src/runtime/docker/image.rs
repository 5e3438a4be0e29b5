//! Images of the engine: fetched, taken in, handed out, removed.
//!
//! Invariant: the only names that an engine gets from here are those a registry was asked for, and our marks.

pub(crate) mod ownership_tag;
mod pull_progress;

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use bollard::{
    models::{ImageInspect, SystemInfo},
    query_parameters::{
        CreateImageOptionsBuilder, ImportImageOptionsBuilder, ListContainersOptionsBuilder, ListImagesOptionsBuilder,
        RemoveImageOptions, TagImageOptionsBuilder,
    },
};
use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_proto::rpc::image::ImageName;
use tokio::sync::watch;
use tokio_util::{
    io::{StreamReader, SyncIoBridge},
    task::TaskTracker,
};

use self::pull_progress::Layers;
use super::{
    Docker, LOOK_UP, MAKE, chain, client::upload_stream, container::convert, timeout, unless_gone, volume::disk_usage,
};
use crate::{
    image::archive::{self, Packed},
    runtime::{Archive, Credentials, Disk, Fetched, Held, Image, MARKS, RuntimeError},
};

/// How long an engine may take to take in an archive: as long as a slow line needs. Who sends it is given up much earlier.
const TAKE_IN: Duration = Duration::from_secs(24 * 3600);
/// Where containerd keeps what it has, unless it is told otherwise.
pub(super) const CONTAINERD: &str = "/var/lib/containerd";

impl Docker {
    /// What the engine tells of an image by a name or an id; also by one that it does not know it by.
    async fn inspect_image(&self, reference: &str) -> Result<Option<ImageInspect>, RuntimeError> {
        let alias = reference.starts_with("sha256:").then(|| ownership_tag::alias(self.config.cluster, reference));
        for reference in [reference].into_iter().chain(alias.as_deref()) {
            let look_up =
                self.call("looking for an image", LOOK_UP, async |client| client.inspect_image(reference).await).await;
            match look_up {
                Err(RuntimeError::NotFound(_)) => {}
                found => return found.map(Some),
            }
        }
        Ok(None)
    }

    pub(super) async fn find_image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        let Some(found) = self.inspect_image(reference).await? else { return Ok(None) };
        let repository = |name: &str| {
            let name: ImageName = name.parse().ok()?;
            Some((name.registry().to_owned(), name.repository().to_owned()))
        };
        let wanted = repository(reference);
        let mut sources = found.repo_digests.unwrap_or_default().into_iter();
        Ok(Some(Image {
            id: found.id.unwrap_or_default(),
            size: found.size.and_then(|size| u64::try_from(size).ok()).unwrap_or_default(),
            source: sources.find(|source| wanted.is_some() && repository(source) == wanted),
            architecture: found.architecture.unwrap_or_default(),
        }))
    }

    pub(super) async fn pull_image(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<Fetched>,
    ) -> Result<Image, RuntimeError> {
        let before = self.held_images().await?;
        let by_containerd = self.info_of_images().await.is_ok_and(|info| disk_usage::is_containerds(&info));
        let mut refused = None;
        for credentials in credentials.iter().map(Some).chain([None]) {
            match self.pull_with(reference, credentials, fetched, Layers::new(by_containerd)).await {
                Ok(()) => {
                    self.mark(before, reference).await?;
                    let missing = || RuntimeError::NotFound(format!("{reference} was fetched and is not there"));
                    return self.find_image(reference).await?.ok_or_else(missing);
                }
                // Whoever is told of layers was let in: what went wrong then would come all over again with the next secret.
                Err(error) if fetched.borrow().layers > 0 => return Err(error),
                Err(error) => refused = refused.or(Some(error)),
            }
        }
        Err(refused.unwrap_or_else(|| RuntimeError::NotFound(reference.to_owned())))
    }

    async fn pull_with(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
        fetched: &watch::Sender<Fetched>,
        mut layers: Layers,
    ) -> Result<(), RuntimeError> {
        let options = CreateImageOptionsBuilder::new().from_image(&convert::tagged(reference)).build();
        let client = self.client().await?;
        let mut progress = client.create_image(Some(options), None, credentials.map(convert::login)).boxed();
        loop {
            let patience = layers.patience();
            match tokio::time::timeout(patience, progress.next()).await {
                Ok(Some(Ok(step))) => _ = fetched.send_replace(layers.take(&step)),
                Ok(Some(Err(error))) => return Err(self.error(&error, "fetching an image")),
                Ok(None) => return Ok(()),
                Err(_) => return Err(timeout(&format!("fetching the next part of {reference}"), patience)),
            }
        }
    }

    /// Marks an image that was fetched as ours, unless it was there before as somebody else's. Also if nobody waits any more, and however busy the
    /// engine is: nobody would know later whose it is.
    async fn mark(&self, before: Vec<Held>, name: &str) -> Result<(), RuntimeError> {
        let client = self.client().await?.with_timeout(MAKE);
        let (cluster, name) = (self.config.cluster, name.to_owned());
        let marking = TaskTracker::new().spawn(async move {
            let id = client.inspect_image(&name).await?.id.unwrap_or_default();
            let Some(tag) = ownership_tag::due(&before, cluster, &name, &id) else { return Ok(()) };
            client.tag_image(&id, Some(TagImageOptionsBuilder::new().repo(MARKS).tag(&tag).build())).await
        });
        match marking.await {
            Ok(marked) => marked.map_err(|error| self.error(&error, "marking an image")),
            Err(error) => Err(RuntimeError::Refused(format!("the image was not marked: {error}"))),
        }
    }

    pub(super) async fn export_image(&self, id: &str) -> Result<Archive, RuntimeError> {
        let found = self.inspect_image(id).await?.unwrap_or_default();
        let own = found.id.unwrap_or_default();
        // Whoever asks by another id checks that. Only containerd's store keeps what shows it: there, images have their own id as a digest, too.
        let is_shown = own == id || found.repo_digests.iter().flatten().any(|digest| digest.ends_with(&own));
        if own.is_empty() || !is_shown {
            return Err(RuntimeError::NotFound(format!("there is no image {id}")));
        }
        let archive = self.client().await?.with_timeout(TAKE_IN).export_image(&own);
        Ok(archive.map(|piece| piece.map_err(|error| RuntimeError::Refused(chain(&error)))).boxed())
    }

    pub(super) async fn import_archive(&self, archive: Archive) -> Result<Vec<Packed>, RuntimeError> {
        // By the archive itself: an engine that has all of it goes on although nobody waits any more, and nobody would know later whose it is.
        let cluster = self.config.cluster;
        let mark = move |id: &str| ownership_tag::alias(cluster, id);
        let (writer, stripped) = upload_stream::pipe();
        let incoming = SyncIoBridge::new(StreamReader::new(archive.map_err(io::Error::other)));
        let stripping = tokio::task::spawn_blocking(move || archive::strip(incoming, writer, mark));
        let client = self.client().await?.with_timeout(TAKE_IN);
        let options = ImportImageOptionsBuilder::new().quiet(true).build();
        let mut progress = client.import_image_stream(options, stripped, None).boxed();
        let mut taken = Ok(());
        while let Some(step) = progress.next().await {
            taken = taken.and(step.map(drop).map_err(|error| self.error(&error, "taking in images")));
        }
        // An engine that gave up no longer listens. What is wrong with the archive says more than what the engine made of it.
        drop(progress);
        let refuse = |error: &dyn std::error::Error| RuntimeError::Refused(format!("the archive: {}", chain(error)));
        let packed = match stripping.await.map_err(|error| refuse(&error))? {
            Err(archive::ArchiveError::Broken(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Err(taken.err().unwrap_or_else(|| refuse(&error)));
            }
            packed => packed.map_err(|error| refuse(&error))?,
        };
        taken?;
        for image in &packed {
            if self.inspect_image(&image.id).await?.is_none() {
                let because = "the engine has taken in the archive, and does not have it".to_owned();
                return Err(RuntimeError::Machine { what: image.id.clone(), because });
            }
        }
        Ok(packed)
    }

    pub(super) async fn held_images(&self) -> Result<Vec<Held>, RuntimeError> {
        let containers = || Some(ListContainersOptionsBuilder::new().all(true).build());
        let containers =
            self.call("listing containers", LOOK_UP, async |client| client.list_containers(containers()).await).await?;
        let used: BTreeSet<String> = containers.into_iter().filter_map(|container| container.image_id).collect();
        let options = || Some(ListImagesOptionsBuilder::new().digests(true).build());
        let images = self.call("listing images", LOOK_UP, async |client| client.list_images(options()).await).await?;
        let held = images.into_iter().map(|image| {
            let (used, size) = (used.contains(&image.id), u64::try_from(image.size).unwrap_or_default());
            let held = ownership_tag::held(image.id, &image.repo_tags, &image.repo_digests, used, self.config.cluster);
            Held { size, ..held }
        });
        Ok(held.collect())
    }

    /// Takes one name after the other; with the last one, the engine removes the image.
    pub(super) async fn discard_image(&self, image: &Held) -> Result<(), RuntimeError> {
        for name in &image.names {
            let removed = self
                .call("removing an image", MAKE, async |client| {
                    client.remove_image(name, None::<RemoveImageOptions>, None).await.map(drop)
                })
                .await;
            unless_gone(removed)?;
        }
        Ok(())
    }

    async fn info_of_images(&self) -> Result<SystemInfo, RuntimeError> {
        self.call("asking where images are", LOOK_UP, async |client| client.info().await).await
    }

    pub(super) async fn image_disk(&self) -> Result<Disk, RuntimeError> {
        let info = self.info_of_images().await?;
        super::blocking(move || {
            let images = disk_usage::of_images(&info, Path::new(CONTAINERD));
            disk_usage::at(&images).map_err(|error| RuntimeError::Machine {
                what: format!("how full the disk of {} is cannot be told", images.display()),
                because: error.to_string(),
            })
        })
        .await
    }
}
