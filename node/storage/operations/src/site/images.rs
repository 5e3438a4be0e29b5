//! The transfer of loaded images between the nodes' runtimes and the site repository.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_objects::{image::Variants, kinds::IMAGES, snapshot::Snapshot};
use quorate_proto::{ids::ClusterId, rpc::volume::Progress};
use quorate_runtime::{Archive, RuntimeError};
use quorate_volume::repository::{Repository, RepositoryError, SnapshotId};
use thiserror::Error;
use tokio::time::sleep;
use tokio_util::io::{ReaderStream, StreamReader};

use super::catalog::{self, IMAGE_FILE};

/// Maximum number of attempts to export one image.
const MAX_ATTEMPTS: u32 = 6;
/// Delay before a node that is busy or silent is asked again.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The size of the buffer between restic and the runtime, in bytes.
const BUFFER_SIZE: usize = 256 << 10;

/// An image that a node exports.
pub struct ArchiveSource {
    /// The name of the node that sends the archive.
    pub node: String,
    /// The archive.
    pub archive: Archive,
}

/// The container runtimes of the cluster.
#[async_trait]
pub trait ImageArchives: Send + Sync + 'static {
    /// Exports an image of any architecture from a node that is not in `except`. Fails with
    /// [`RuntimeError::NotFound`] if no such node has it.
    async fn export(&self, id: &str, except: &BTreeSet<String>) -> Result<ArchiveSource, RuntimeError>;

    /// Returns whether this node has an image.
    async fn is_present(&self, id: &str) -> Result<bool, RuntimeError>;

    /// Imports an archive on this node.
    async fn import(&self, archive: Archive) -> Result<(), RuntimeError>;
}

/// Returns one name of each loaded image, by image ID.
pub(super) fn loaded(snapshot: &Snapshot) -> BTreeMap<String, String> {
    let mut names = BTreeMap::new();
    for record in snapshot.list(&IMAGES) {
        let name = record.object.text(&["spec", "name"]).unwrap_or_default();
        names.extend(Variants::from_record(&record.object).ids.into_values().map(|id| (id, name.to_owned())));
    }
    names
}

/// Writes images to the site repository, each at most once.
pub(super) struct ImageWriter<'a> {
    runtimes: &'a dyn ImageArchives,
    repository: &'a Repository,
    cluster: ClusterId,
    /// The snapshots, by image ID.
    saved: BTreeMap<String, String>,
    /// The IDs of the images that no node could export.
    unavailable: BTreeSet<String>,
}

impl<'a> ImageWriter<'a> {
    pub(super) fn new(
        runtimes: &'a dyn ImageArchives,
        repository: &'a Repository,
        cluster: ClusterId,
        saved: BTreeMap<String, String>,
    ) -> Self {
        Self { runtimes, repository, cluster, saved, unavailable: BTreeSet::new() }
    }

    pub(super) fn snapshot_of(&self, id: &str) -> Option<&str> {
        self.saved.get(id).map(String::as_str)
    }

    /// Writes the `loaded` images that the repository lacks, and skips those that no node can export.
    pub(super) async fn save_all(
        &mut self,
        loaded: &BTreeMap<String, String>,
        on_progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<(), RepositoryError> {
        for (id, name) in loaded {
            if self.saved.contains_key(id) || self.unavailable.contains(id) {
                continue;
            }
            if let Some(snapshot) = self.save(id, on_progress).await? {
                self.saved.insert(id.clone(), snapshot.to_string());
            } else {
                tracing::warn!(image = %name, %id, "no node could export a loaded image, so the site backup lacks it");
                self.unavailable.insert(id.clone());
            }
        }
        Ok(())
    }

    async fn save(
        &self,
        id: &str,
        on_progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<Option<SnapshotId>, RepositoryError> {
        let tags = catalog::image_tags(self.cluster, id);
        let mut failed_nodes = BTreeSet::new();
        for _ in 0..MAX_ATTEMPTS {
            let ArchiveSource { node, archive } = match self.runtimes.export(id, &failed_nodes).await {
                Ok(source) => source,
                Err(RuntimeError::NotFound(_)) => break,
                Err(error) => {
                    tracing::info!(%id, %error, "failed to request an image for the site backup");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            // A failure of the node costs only this image, unlike a failure of the repository.
            let node_error = Arc::new(OnceLock::new());
            let noted = Arc::clone(&node_error);
            let note =
                move |error: RuntimeError| io::Error::other(String::clone(noted.get_or_init(|| error.to_string())));
            let input = StreamReader::new(archive.map_err(note).boxed());
            let written = Box::pin(self.repository.back_up_stream(IMAGE_FILE, &tags, input, on_progress)).await;
            let Some(error) = node_error.get() else { return written.map(Some) };
            tracing::warn!(%id, %node, %error, "failed to export an image for the site backup");
            failed_nodes.insert(node);
        }
        Ok(None)
    }
}

/// The reason why an image was not restored.
#[derive(Debug, Error)]
pub(super) enum ImportError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("its snapshot contains another image")]
    OtherImage,
}

/// Imports an image from its snapshot, unless this node has it.
pub(super) async fn restore(
    runtimes: &dyn ImageArchives,
    repository: &Repository,
    id: &str,
    snapshot: &str,
) -> Result<(), ImportError> {
    if runtimes.is_present(id).await? {
        return Ok(());
    }
    let snapshot = catalog::parse_id(snapshot)?;
    let (output, input) = tokio::io::duplex(BUFFER_SIZE);
    let chunks = ReaderStream::with_capacity(input, BUFFER_SIZE);
    let archive = chunks.map_err(|error| RuntimeError::Rejected(error.to_string())).boxed();
    let (dumped, imported) =
        tokio::join!(Box::pin(repository.dump(&snapshot, IMAGE_FILE, output)), runtimes.import(archive));
    match (dumped, imported) {
        // A runtime that stops reading breaks the stream, and its own result says why.
        (Ok(()) | Err(RepositoryError::Io(_)), imported) => imported?,
        (Err(error), _) => return Err(error.into()),
    }
    if runtimes.is_present(id).await? { Ok(()) } else { Err(ImportError::OtherImage) }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use bytes::Bytes;
    use futures_util::stream;
    use quorate_proto::rpc::volume::TargetCredentials;
    use quorate_storage::backup_target::location::Location;

    use super::*;

    /// Two nodes, whose archive of an image is the image's ID. The transfer from `n1` always breaks.
    #[derive(Default)]
    struct TwoNodes {
        exported: Mutex<Vec<String>>,
        imported: Mutex<Vec<Bytes>>,
    }

    #[async_trait]
    impl ImageArchives for TwoNodes {
        async fn export(&self, id: &str, except: &BTreeSet<String>) -> Result<ArchiveSource, RuntimeError> {
            if id == "sha256:gone" {
                return Err(RuntimeError::NotFound("no node has it".to_owned()));
            }
            let (node, pieces) = if except.contains("n1") {
                ("n2", vec![Ok(Bytes::from(id.to_owned()))])
            } else {
                ("n1", vec![Ok(Bytes::from_static(b"sha")), Err(RuntimeError::Rejected("reset".to_owned()))])
            };
            self.exported.lock().push(node.to_owned());
            Ok(ArchiveSource { node: node.to_owned(), archive: stream::iter(pieces).boxed() })
        }

        async fn is_present(&self, id: &str) -> Result<bool, RuntimeError> {
            Ok(self.imported.lock().iter().any(|archive| archive == id.as_bytes()))
        }

        async fn import(&self, archive: Archive) -> Result<(), RuntimeError> {
            let pieces: Vec<Bytes> = archive.try_collect().await?;
            self.imported.lock().push(pieces.concat().into());
            Ok(())
        }
    }

    #[tokio::test]
    async fn image_is_saved_once_despite_broken_and_missing_ones() {
        let root = tempfile::tempdir().unwrap();
        let location = Location::parse(root.path().join("site").to_str().unwrap()).unwrap();
        let credentials = TargetCredentials { password: "secret".to_owned(), ..TargetCredentials::default() };
        let repository = Repository::new(location, credentials, &root.path().join("cache"));
        repository.create().await.unwrap();
        let nodes = TwoNodes::default();
        let loaded = BTreeMap::from(["sha256:gone", "sha256:web"].map(|id| (id.to_owned(), "web".to_owned())));

        for _backup in 0..2 {
            let saved = catalog::saved_images(&repository.snapshots().await.unwrap());
            let mut writer = ImageWriter::new(&nodes, &repository, ClusterId(7), saved);
            Box::pin(writer.save_all(&loaded, &|_| {})).await.unwrap();
            assert_eq!(writer.snapshot_of("sha256:gone"), None);
            Box::pin(restore(&nodes, &repository, "sha256:web", writer.snapshot_of("sha256:web").unwrap()))
                .await
                .unwrap();
        }
        assert_eq!(*nodes.exported.lock(), ["n1", "n2"]);
        assert_eq!(*nodes.imported.lock(), [Bytes::from_static(b"sha256:web")]);
    }
}
