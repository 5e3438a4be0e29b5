//! Backups of the site: the cluster's objects and loaded images in the repository `LOCATION/site`.
//!
//! The leader streams both to restic, so neither is written to its disk in clear text.
//!
//! Invariant: a site backup exists only after its images and its store have been written completely.

pub mod catalog;
pub mod image_import;
pub mod images;
pub mod offline;
pub mod plan;
pub mod resumption;

use std::{collections::BTreeMap, io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use quorate_apiserver::ObjectStore;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::ApiError,
    kv::query::ReadConsistency,
    rpc::volume::Progress,
};
use quorate_storage::{
    backup_target::BackupTarget,
    volume_operation::{Operation, StepResult},
};
use quorate_volume::repository::{self, Provenance, Repository, RepositoryError, SnapshotId};
use tokio_util::io::StreamReader;

use self::{
    catalog::{Contents, Retention, STORE_FILE},
    images::{ImageArchives, ImageWriter},
};
use super::{backup::access::step_error, step::StepError};

/// The number of times that a backup starts again because images were loaded meanwhile.
const MAX_RESTARTS: u32 = 3;

/// Maximum number of images that a message names.
const MAX_NAMED_IMAGES: usize = 5;

/// The cluster's store.
#[async_trait]
pub trait StoreBackup: Send + Sync + 'static {
    /// Streams an unencrypted backup of the latest revision. `wall` is the time to record in it.
    async fn stream(&self, wall: Timestamp) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>;
}

/// The sources of a site backup. Cheap to clone.
#[derive(Clone)]
pub struct SiteSources {
    /// The source of the objects.
    pub store: Arc<dyn StoreBackup>,
    /// The source of the loaded images.
    pub images: Arc<dyn ImageArchives>,
}

/// One attempt at a step of a site backup. Its future is dropped when the operation leaves the phase.
pub(crate) struct SiteStep<'a> {
    pub sources: &'a SiteSources,
    pub objects: &'a dyn ObjectStore,
    pub clock: &'a dyn Clock,
    pub operation: &'a Operation,
    /// The site repository, whose identity has been checked.
    pub repository: &'a Repository,
    /// Shows the step's progress. It is called at any rate.
    pub on_progress: &'a (dyn Fn(Progress) + Sync),
}

impl SiteStep<'_> {
    async fn snapshot(&self) -> Result<Arc<Snapshot>, StepError> {
        self.objects.snapshot(ReadConsistency::Linearizable).await.map_err(|error| StepError::Transient(error.because))
    }

    fn failure(&self, error: &RepositoryError) -> StepError {
        step_error(error, self.operation, self.clock.wall().as_second())
    }
}

/// Writes the loaded images that the repository lacks, and then the store.
pub(crate) async fn back_up(step: &SiteStep<'_>) -> Result<StepResult, StepError> {
    let SiteSources { store, images } = step.sources;
    let cluster = step.operation.cluster;
    let parts = step.repository.snapshots().await.map_err(|error| step.failure(&error))?;
    step.repository.remove_stale_locks().await.map_err(|error| step.failure(&error))?;
    let mut writer = ImageWriter::new(&**images, step.repository, cluster, catalog::saved_images(&parts));

    let mut loaded = images::loaded(&*step.snapshot().await?);
    let mut restarts = 0;
    let chunks = loop {
        Box::pin(writer.save_all(&loaded, step.on_progress)).await.map_err(|error| step.failure(&error))?;
        let opened = store.stream(step.clock.wall()).await;
        let chunks = opened.map_err(|error| StepError::Transient(error.because))?;
        // The stream has one revision, which may name images that were loaded during the upload.
        let known = loaded.len();
        loaded.extend(images::loaded(&*step.snapshot().await?));
        if loaded.len() == known || restarts == MAX_RESTARTS {
            break chunks;
        }
        restarts += 1;
    };

    let is_scheduled = step.operation.action.is_scheduled();
    let sequence = repository::next_sequence(&parts);
    let provenance = Provenance { cluster: cluster.to_string(), sequence, revision: step.operation.revision };
    let images: BTreeMap<_, _> = loaded.keys().map(|id| (id.as_str(), writer.snapshot_of(id))).collect();
    let tags = Contents { provenance, is_scheduled, images }.tags();
    let input = StreamReader::new(chunks.map_err(|error| io::Error::other(error.because)).boxed());
    let written = Box::pin(step.repository.back_up_stream(STORE_FILE, &tags, input, step.on_progress)).await;
    let id = written.map_err(|error| step.failure(&error))?;
    Ok(StepResult { snapshot: Some(id.to_string()), ..StepResult::default() })
}

/// Deletes the expired and interrupted site backups, and the images that only those needed.
///
/// It then fails if the new backup lacks an image. That backup counts all the same, and the operation
/// keeps the error for its user.
pub(crate) async fn prune(step: &SiteStep<'_>) -> Result<StepResult, StepError> {
    let snapshot = step.snapshot().await?;
    let schedule = BackupTarget::read(&snapshot)?.filter(|target| !target.is_suspended).and_then(|it| it.schedule);
    let has_failed = step.operation.error.is_some();
    let retention = Retention {
        cluster: step.operation.cluster,
        // Only a scheduled backup that has succeeded makes older ones expire.
        schedule: schedule.filter(|_| step.operation.action.is_scheduled() && !has_failed),
        written: step.operation.snapshot.as_deref(),
        now: step.clock.wall().as_second(),
    };
    let parts = step.repository.snapshots().await.map_err(|error| step.failure(&error))?;
    let surplus = catalog::surplus(&parts, &retention);
    // The data of a failed upload belongs to no snapshot, and takes space all the same.
    if has_failed || !surplus.is_empty() {
        Box::pin(delete(step.repository, &surplus)).await.map_err(|error| step.failure(&error))?;
    }

    let backups = catalog::backups(&parts);
    let written = backups.iter().find(|backup| Some(backup.id.as_str()) == retention.written);
    let mut missing = images::loaded(&snapshot);
    missing.retain(|id, _| written.is_some_and(|backup| backup.missing_images.contains(id)));
    if missing.is_empty() {
        return Ok(StepResult::default());
    }
    let names: Vec<&str> = missing.values().take(MAX_NAMED_IMAGES).map(String::as_str).collect();
    Err(StepError::Failed(format!(
        "the backup lacks {} of the loaded images, which no reachable node could export ({}); load or remove them \
         with `quorate image`",
        missing.len(),
        names.join(", ")
    )))
}

async fn delete(repository: &Repository, snapshots: &[String]) -> Result<(), RepositoryError> {
    let ids: Vec<SnapshotId> = snapshots.iter().map(String::as_str).filter_map(SnapshotId::parse).collect();
    repository.remove_stale_locks().await?;
    if !ids.is_empty() {
        repository.forget(&ids).await?;
    }
    repository.prune().await
}
