//! Leader task that imports restored images from the backup target.
//!
//! Other nodes then fetch them from this one, like any loaded image. The first start of a restored cluster marks
//! images for import, and so does the restore of a namespace.
//!
//! Invariant: an image loses its mark only after a node has it.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use quorate_apiserver::ObjectStore;
use quorate_objects::{
    image::{IMAGE_SOURCES, Variants},
    kinds::IMAGES,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Txn},
    },
    limits::backoff::Backoff,
    random::Random,
};
use quorate_task::{Next, Pass, PassResult, Runner, Task};
use serde_json::json;

use super::images::{self, ImageArchives};
use crate::target::{Target, TargetError};

/// The name of the task in the cluster's status.
pub const TASK_NAME: &str = "image_import";

/// The pause between two looks for marked images.
const INTERVAL: Duration = Duration::from_secs(5);

/// The first and the longest delay before failed imports are repeated.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The task's dependencies.
pub struct ImageImport {
    /// The cluster's objects.
    pub objects: Arc<dyn ObjectStore>,
    /// Imports the images.
    pub images: Arc<dyn ImageArchives>,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The source of request IDs.
    pub random: Arc<dyn Random>,
}

/// Returns the snapshots of the loaded images that have yet to be imported, by image ID.
#[must_use]
pub fn pending_images(snapshot: &Snapshot) -> BTreeMap<String, String> {
    let mut pending = BTreeMap::new();
    for record in snapshot.list(&IMAGES) {
        let sources = record.object.strings(&IMAGE_SOURCES);
        // A user may have loaded another image under the name since.
        for id in Variants::from_record(&record.object).ids.into_values() {
            if let Some(source) = sources.get(id.as_str()) {
                pending.insert(id, (*source).to_owned());
            }
        }
    }
    pending
}

/// Starts the task that imports the marked images.
pub fn spawn(import: ImageImport, runner: &Runner) {
    runner.spawn(TASK_NAME, import);
}

impl Task for ImageImport {
    const RETRY: Backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        if pending_images(&self.objects.latest()).is_empty() {
            return Ok(Next::After(INTERVAL));
        }
        let _transfer = pass.exempt();
        Box::pin(self.import_all()).await.map_err(|error| format!("{}: {}", error.what, error.because))?;
        Ok(Next::After(INTERVAL))
    }
}

impl ImageImport {
    /// Makes one attempt for each image. One failure does not hold back the others.
    async fn import_all(&self) -> Result<(), ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let pending = pending_images(&snapshot);
        if pending.is_empty() {
            return Ok(());
        }
        let failed = |error: TargetError| error.into_api_error("failed to restore images");
        let target = Target::read(&snapshot, &self.data_dir).map_err(failed)?;
        let names = images::loaded(&snapshot);
        drop(snapshot);
        let repository = target.open_site().await.map_err(failed)?.repository;
        let mut outcome = Ok(());
        for (id, source) in &pending {
            let name = names.get(id).unwrap_or(id);
            match Box::pin(images::restore(&*self.images, &repository, id, source)).await {
                Ok(()) => {
                    tracing::info!(image = %name, %id, "restored image from the backup target");
                    self.unmark(id).await?;
                }
                Err(error) => {
                    let what = format!("failed to restore image {name}");
                    outcome = Err(ApiError::new(Reason::Unavailable, what, chain(&error)));
                }
            }
        }
        outcome
    }

    async fn unmark(&self, id: &str) -> Result<(), ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let mut txns = Vec::new();
        for record in snapshot.list(&IMAGES) {
            let mut sources = record.object.strings(&IMAGE_SOURCES);
            if sources.remove(id).is_some() {
                let mut unmarked = record.object.clone();
                unmarked.set(&IMAGE_SOURCES, json!(sources));
                txns.push(Txn::new().update(record.key.clone(), record.modified, unmarked.to_document()));
            }
        }
        for txn in txns {
            if let Outcome::Stale(_) = self.objects.propose(self.random.request_id(), txn).await? {
                let what = format!("failed to record the import of image {id}");
                return Err(ApiError::new(Reason::Conflict, what, "its name was loaded or removed meanwhile"));
            }
        }
        Ok(())
    }
}
