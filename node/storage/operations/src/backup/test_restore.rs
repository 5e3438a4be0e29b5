//! The test restore of a backup into a work directory, which proves that this node could restore it.

use quorate_fs::atomic_file;
use quorate_proto::rpc::volume::Progress;
use quorate_storage::{
    volume_backup::verification::{Fault, Verdict},
    volume_operation::{Sample, StepResult},
};
use quorate_volume::{
    files,
    repository::{RepositoryError, SnapshotId},
    space,
};

use super::Session;
use crate::step::{Step, StepError};

/// The directory in the work directory to which restic restores.
const SCRATCH: &str = "scratch";

/// Restores all files of the operation's claims.
pub(crate) async fn run(step: &Step) -> Result<StepResult, StepError> {
    let session = Box::pin(Session::open(step)).await?;
    let (id, directories) = session.find_backup()?;
    let verdict = Box::pin(restore(&session, &id, &directories, None)).await?;
    Ok(StepResult { verdict, ..StepResult::default() })
}

/// Restores a sample of the backup that the step has written. The backup exists whatever happens here, so every
/// failure is part of the verdict. Returns `None` if no file fits in the sample.
pub(super) async fn of_sample(session: &Session<'_>, id: &SnapshotId, sample: Sample) -> Option<Verdict> {
    let step = session.step;
    let restored = async {
        // The copy from which the backup was written may have taken the last free space.
        files::remove(&step.work.staging()).await?;
        restore(session, id, &step.volumes()?, Some(sample)).await
    };
    restored.await.unwrap_or_else(|error: StepError| {
        Some(Verdict { is_partial: true, fault: Some(Fault { is_damage: false, error: error.to_string() }) })
    })
}

/// Fails if the test could not be completed.
async fn restore(
    session: &Session<'_>,
    id: &SnapshotId,
    directories: &[String],
    sample: Option<Sample>,
) -> Result<Option<Verdict>, StepError> {
    let step = session.step;
    let scratch = step.work.path().join(SCRATCH);
    files::remove(&scratch).await?;
    files::blocking("create", &scratch, |path| atomic_file::create_directory(path, 0o700)).await?;
    space::check(&step.work, 0).await?;
    let on_progress = |progress: Progress| step.progress(progress);
    let test = async {
        match session.repository.test_restore(id, directories, sample, &scratch, &on_progress).await {
            Ok(is_whole) => Ok(is_whole.map(|is_whole| Verdict { is_partial: !is_whole, fault: None })),
            Err(error @ RepositoryError::Damaged { .. }) => {
                let error = format!("backup {:.8} cannot be restored: {error}", id.as_str());
                Ok(Some(Verdict { is_partial: sample.is_some(), fault: Some(Fault { is_damage: true, error }) }))
            }
            Err(error) => Err(session.error(&error)),
        }
    };
    space::watch(&step.work, Box::pin(test)).await
}
