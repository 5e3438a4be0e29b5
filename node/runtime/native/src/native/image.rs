//! Images: lookup, import, export and removal in the store.
//!
//! The store belongs to one cluster, which therefore owns every image in it.

mod damage;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc};

use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_image::{
    archive::{self, ArchiveError, ExportOptions},
    digest::Digest,
    store::{self, Store, StoreError},
};
use quorate_objects::compose::COPY_IMAGE;
use quorate_proto::{error::chain, rpc::image::ImageName};
use serde_json::json;
use tokio_util::io::{StreamReader, SyncIoBridge};

use self::damage::Checker;
pub(super) use self::damage::Verification;
use quorate_runtime::{
    Archive, ArchivedImage, Container, FailureCause, Image, LayerSelection, LocalImage, OWNERSHIP_TAG_REPOSITORY,
    RuntimeError,
    archive::pack,
    count_shared,
    host::{blocking, image_config, upload_stream},
    select_source,
};

use super::{Native, error::Context as _};

/// A tar archive without entries. An overlay mount needs at least one layer.
const EMPTY_LAYER: [u8; 1024] = [0; 1024];

impl Native {
    pub(super) async fn find_image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        let (checker, reference) = (self.checker(), reference.to_owned());
        blocking(move || {
            let found = checker.find_intact(&reference, || look_up(&checker.images, &reference))?;
            Ok(found.map(|image| describe(&reference, &image)))
        })
        .await
    }

    pub(super) async fn image_user_of(&self, image: &str) -> Result<String, RuntimeError> {
        Ok(self.existing_image(image).await?.config.user)
    }

    pub(super) async fn layers_of(&self, id: &str) -> Result<Vec<String>, RuntimeError> {
        Ok(diff_ids(&self.existing_image(id).await?))
    }

    pub(super) async fn select_missing_layers(&self, layers: &[String]) -> Result<LayerSelection, RuntimeError> {
        let images = Arc::clone(&self.images);
        let listed = blocking(move || images.list().context("list images")).await?;
        let present = listed.iter().map(|image| count_shared(layers, &diff_ids(image))).max();
        Ok(LayerSelection { present: present.unwrap_or_default(), accepts_zstd: true })
    }

    pub(super) async fn export_image(&self, id: &str, selection: LayerSelection) -> Result<Archive, RuntimeError> {
        let image = self.existing_image(id).await?;
        let present_layers = image.config.chain_ids().into_iter().take(selection.present).collect();
        let options = ExportOptions { present_layers, accepts_zstd: selection.accepts_zstd };
        let (images, verification) = (Arc::clone(&self.images), Arc::clone(&self.verification));
        let (reference, image_id) = (normalize(id), image.id.to_string());
        let archive = upload_stream::produce(move |output| {
            let exported = archive::export(&images, &reference, &options, output);
            if exported.as_ref().is_err_and(may_be_damage) {
                verification.suspect(&image_id);
            }
            exported.map_err(io::Error::other)
        });
        Ok(archive.map_err(|error| RuntimeError::Rejected(chain(&error))).boxed())
    }

    pub(super) async fn import_archive(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        let checker = self.checker();
        let input = SyncIoBridge::new(StreamReader::new(archive.map_err(io::Error::other)));
        let imported = blocking(move || import_intact(&checker, input)).await?;
        let convert = |image: archive::ImportedImage| ArchivedImage {
            id: image.id.to_string(),
            names: image.names,
            architecture: image.architecture,
        };
        Ok(imported.into_iter().map(convert).collect())
    }

    pub(super) async fn list_images(&self) -> Result<Vec<LocalImage>, RuntimeError> {
        let (images, in_use) = (Arc::clone(&self.images), self.images_in_use());
        blocking(move || {
            let (listed, used) = (images.list().context("list images")?, in_use());
            Ok(listed.iter().map(|image| local_image(image, used.contains(&image.id))).collect())
        })
        .await
    }

    pub(super) async fn remove_image(&self, image: &LocalImage) -> Result<(), RuntimeError> {
        // No image has a malformed ID, and removal is idempotent.
        let Ok(id) = image.id.parse::<Digest>() else { return Ok(()) };
        let (images, in_use) = (Arc::clone(&self.images), self.images_in_use());
        blocking(move || match images.remove(id, in_use) {
            Err(error @ StoreError::InUse(_)) => Err(RuntimeError::Rejected(error.to_string())),
            removed => removed.map(drop).context(format_args!("remove image {id}")),
        })
        .await
    }

    /// Checks the images of containers that have just failed. No lookup waits for that.
    pub(super) fn check_failures(&self, listed: &[Container]) {
        let failures = self.verification.observe(listed);
        if !failures.is_empty() {
            let checker = self.checker();
            drop(tokio::task::spawn_blocking(move || {
                failures.iter().for_each(|failure| checker.check_failure(failure));
            }));
        }
    }

    fn checker(&self) -> Checker {
        Checker {
            images: Arc::clone(&self.images),
            containers: Arc::clone(&self.containers),
            verification: Arc::clone(&self.verification),
        }
    }

    async fn existing_image(&self, reference: &str) -> Result<store::Image, RuntimeError> {
        let (images, name) = (Arc::clone(&self.images), reference.to_owned());
        let found = blocking(move || resolve_image(&images, &name)).await?;
        found.ok_or_else(|| RuntimeError::NotFound(format!("image {reference} not found")))
    }
}

/// Looks up an image by its ID, an alias or any spelling of a name. Blocks.
pub(super) fn resolve_image(store: &Store, reference: &str) -> Result<Option<store::Image>, RuntimeError> {
    look_up(store, reference).context(format_args!("look up image {reference}"))
}

fn look_up(store: &Store, reference: &str) -> Result<Option<store::Image>, ArchiveError> {
    let name = normalize(reference);
    let found = store.find(&name)?;
    if found.is_some() || name != COPY_IMAGE {
        return Ok(found);
    }
    // A copy pod runs no program, so its image is empty.
    let rootfs = json!({"type": "layers", "diff_ids": [Digest::of(&EMPTY_LAYER)]});
    let config = json!({"architecture": store.machine().architecture, "os": "linux", "rootfs": rootfs}).to_string();
    import(store, pack(&[(&config, &[])], &EMPTY_LAYER).as_slice())?;
    store.tag(COPY_IMAGE, Digest::of(config.as_bytes()))?;
    Ok(store.find(COPY_IMAGE)?)
}

/// Returns a reference as the store has it: a digest, or a name with its registry and its tag.
fn normalize(reference: &str) -> String {
    match reference.parse::<ImageName>() {
        // A digest also has the form of a name with a tag.
        Ok(name) if reference.parse::<Digest>().is_err() => name.to_string(),
        _ => reference.to_owned(),
    }
}

fn import(store: &Store, input: impl io::Read) -> Result<Vec<archive::ImportedImage>, ArchiveError> {
    archive::import(&store.lease()?, input)
}

/// Imports an archive. An image that was present already is verified, so that loading it again repairs it.
fn import_intact(checker: &Checker, input: impl io::Read) -> Result<Vec<archive::ImportedImage>, RuntimeError> {
    // A damaged layer would be in the way of its replacement.
    checker.discard_damaged()?;
    let before = checker.images.list().context("list images")?;
    let imported = import(&checker.images, input).map_err(|error| import_error(&error))?;
    for image in &imported {
        let id = image.id.to_string();
        if before.iter().all(|earlier| earlier.id != image.id) {
            checker.verification.acquit(&id);
            continue;
        }
        checker.verification.suspect(&id);
        if checker.find_intact(&id, || look_up(&checker.images, &id))?.is_none() {
            let what = format!("image {id} is damaged on this node's disk");
            let because = "it has been removed, so try again, and check the disk if this recurs".to_owned();
            return Err(RuntimeError::Host { what, because });
        }
    }
    Ok(imported)
}

/// Returns whether an export may have failed because of the image, and not because of its receiver.
fn may_be_damage(error: &ArchiveError) -> bool {
    !matches!(error, ArchiveError::Write(cause) if cause.kind() == io::ErrorKind::BrokenPipe)
}

fn diff_ids(image: &store::Image) -> Vec<String> {
    image.config.diff_ids.iter().map(ToString::to_string).collect()
}

fn import_error(error: &ArchiveError) -> RuntimeError {
    let because = chain(error);
    match error {
        _ if error.is_disk_full() => RuntimeError::diagnosed(FailureCause::DiskFull, because),
        ArchiveError::Store(StoreError::Io { .. } | StoreError::Damaged(_) | StoreError::LayerCollision(_)) => {
            RuntimeError::Host { what: "failed to store an image".to_owned(), because }
        }
        _ => RuntimeError::Rejected(format!("invalid image archive: {because}")),
    }
}

/// Converts the image that `reference` refers to.
fn describe(reference: &str, image: &store::Image) -> Image {
    Image {
        id: image.id.to_string(),
        size: image.size(),
        source: select_source(reference, &image.names),
        architecture: image.config.architecture.clone(),
        config: Box::new(image_config::convert(&image.config.defaults())),
    }
}

fn local_image(image: &store::Image, in_use: bool) -> LocalImage {
    // `LocalImage::ids` finds the alternative IDs in names of this form.
    let aliases = image.aliases.iter().map(|alias| format!("{OWNERSHIP_TAG_REPOSITORY}:{}", alias.hex()));
    LocalImage {
        id: image.id.to_string(),
        names: image.names.iter().cloned().chain(aliases).collect(),
        size: image.size(),
        // Its removal would free nothing, and could fail a copy pod that has just resolved it.
        owned: !image.names.iter().any(|name| name == COPY_IMAGE),
        in_use,
    }
}
