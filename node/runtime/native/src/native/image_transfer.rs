//! The transfer of images from one runtime to another, when a node switches between them.
//!
//! Invariant: an image that cannot be copied does not keep the node from starting, and is not lost if it can
//! be read.

use std::path::Path;

use futures_util::{StreamExt as _, future::BoxFuture};
use quorate_fs::atomic_file;
use quorate_runtime::{LocalImage, OWNERSHIP_TAG_REPOSITORY, Runtime, RuntimeError};
use tempfile::NamedTempFile;
use tokio::{fs::File, io::AsyncWriteExt as _};

use super::error::Context as _;

/// Why an image was not copied or saved.
enum Fault {
    /// No later attempt would succeed.
    Image(RuntimeError),
    /// A runtime or the disk has failed, so the transfer must be repeated.
    Node(RuntimeError),
}

impl Fault {
    /// Classifies an error of reading an image. An export also breaks off if its runtime ends, so the image is
    /// blamed only if the runtime still responds.
    async fn of_reading(error: RuntimeError, source: &dyn Runtime) -> Self {
        if matches!(error, RuntimeError::Unavailable { .. } | RuntimeError::Timeout { .. }) {
            return Self::Node(error);
        }
        match source.info().await {
            Ok(_) => Self::Image(error),
            Err(unavailable) => Self::Node(unavailable),
        }
    }
}

/// Copies the images that the cluster has pulled, loaded or fetched from a peer. They keep their IDs,
/// by which pods refer to them. Returns their number. Idempotent.
///
/// An image that `source` cannot read or `target` refuses is skipped. If it can be read, it may be the last
/// copy, and stays as an archive in the directory `refused`.
///
/// # Errors
/// Fails if a runtime is unavailable, or an image cannot be stored. `source` is not changed.
pub fn copy_images<'a>(
    source: &'a dyn Runtime,
    target: &'a dyn Runtime,
    refused: &'a Path,
) -> BoxFuture<'a, Result<usize, RuntimeError>> {
    Box::pin(async move {
        let mut images = source.images().await?;
        images.retain(belongs_to_cluster);
        let mut copied = 0;
        for image in &images {
            match copy_image(source, target, &image.id).await {
                Ok(()) => copied += 1,
                Err(Fault::Image(refusal)) => keep_refused(source, image, &refusal, refused).await?,
                Err(Fault::Node(error)) => return Err(error).context(format_args!("copy the image {}", image.id)),
            }
        }
        Ok(copied)
    })
}

async fn copy_image(source: &dyn Runtime, target: &dyn Runtime, id: &str) -> Result<(), Fault> {
    if target.image(id).await.map_err(Fault::Node)?.is_some() {
        return Ok(());
    }
    let archive = match source.export(id).await {
        Ok(archive) => archive,
        Err(error) => return Err(Fault::of_reading(error, source).await),
    };
    match target.import(archive).await {
        Ok(_) => Ok(()),
        Err(error @ RuntimeError::Rejected(_)) => Err(Fault::of_reading(error, source).await),
        Err(error) => Err(Fault::Node(error)),
    }
}

async fn keep_refused(
    source: &dyn Runtime,
    image: &LocalImage,
    refusal: &RuntimeError,
    directory: &Path,
) -> Result<(), RuntimeError> {
    let LocalImage { id, names, .. } = image;
    let path = directory.join(format!("{}.tar", id.replace(':', "-")));
    match save_image(source, id, &path).await {
        Ok(()) => tracing::warn!(id, ?names, error = %refusal, ?path, "keeping a refused image as an archive"),
        Err(Fault::Image(error)) => tracing::warn!(id, ?names, %error, "skipping an unreadable image"),
        Err(Fault::Node(error)) => return Err(error),
    }
    Ok(())
}

async fn save_image(source: &dyn Runtime, id: &str, path: &Path) -> Result<(), Fault> {
    let written =
        |result: std::io::Result<()>| result.context(format_args!("write {}", path.display())).map_err(Fault::Node);
    let mut archive = match source.export(id).await {
        Ok(archive) => archive,
        Err(error) => return Err(Fault::of_reading(error, source).await),
    };
    let directory = atomic_file::directory_of(path);
    written(atomic_file::create_directory(directory, 0o700))?;
    let created = NamedTempFile::new_in(directory).context(format_args!("create a file in {}", directory.display()));
    let (file, temporary) = created.map_err(Fault::Node)?.into_parts();
    let mut file = File::from_std(file);
    while let Some(chunk) = archive.next().await {
        match chunk {
            Ok(chunk) => written(file.write_all(&chunk).await)?,
            Err(error) => return Err(Fault::of_reading(error, source).await),
        }
    }
    written(file.flush().await)?;
    written(file.sync_all().await)?;
    written(temporary.persist(path).map_err(|failed| failed.error))?;
    written(atomic_file::sync_parent(path))
}

/// An image that was built with a node's Docker Engine and then loaded has the user's tag too. It is
/// then not owned, but may still be the cluster's only copy.
fn belongs_to_cluster(image: &LocalImage) -> bool {
    let is_ownership_tag = |name: &String| name.split_once(':').is_some_and(|(it, _)| it == OWNERSHIP_TAG_REPOSITORY);
    image.owned || image.names.iter().any(is_ownership_tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loaded_image_is_copied_even_if_the_user_has_tagged_it() {
        let image =
            |names: &[&str]| LocalImage { names: names.iter().map(|&it| it.into()).collect(), ..Default::default() };
        assert!(belongs_to_cluster(&image(&["web:1", "quorate/image:0a"])));
        assert!(!belongs_to_cluster(&image(&["web:1", "quorate/holder:0a"])));
    }
}
