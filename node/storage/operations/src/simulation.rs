//! The interface through which the cluster simulation replaces the nodes' disks and the backup target.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    ids::NodeId,
    rpc::volume::{BackupSnapshot, Phase},
};
use quorate_storage::{
    backup_target::{BackupTarget, repository::BackupRepository},
    volume_operation::{Operation, StepOutcome, StepResult},
};
use tokio::sync::watch;

use crate::{
    calls::{Assignment, VolumeCalls},
    step::{StepError, driver},
};

/// The disk of one simulated node, and the backup target.
pub trait VolumeModel: Send + Sync {
    /// Returns the record of the site's repository in a target that is about to be stored.
    fn open_target(&self, target: &BackupTarget) -> BackupRepository;

    /// Lists the complete backups of a namespace, oldest first.
    fn backups(&self, namespace: &str) -> Vec<BackupSnapshot>;

    /// Runs the steps of the node `own`, or with `None` those of the leader, until the snapshots end.
    fn run_steps(
        &self,
        calls: VolumeCalls,
        own: Option<NodeId>,
        snapshots: watch::Receiver<Arc<Snapshot>>,
    ) -> BoxFuture<'static, ()>;
}

/// Runs a step as a real node does, until its outcome is recorded or it is superseded. An attempt that returns `None`
/// is repeated.
pub async fn drive<Attempt>(calls: &VolumeCalls, id: &str, phase: Phase, attempt: impl Fn(Operation) -> Attempt)
where
    Attempt: Future<Output = Option<StepOutcome>>,
{
    let attempt = |assignment: Assignment, _| to_result(attempt(assignment.operation));
    Box::pin(driver::drive(calls, id, phase, attempt)).await;
}

async fn to_result(attempt: impl Future<Output = Option<StepOutcome>>) -> Result<StepResult, StepError> {
    match attempt.await {
        Some(StepOutcome::Done(result)) => Ok(result),
        Some(StepOutcome::Failed { error }) => Err(StepError::Failed(error)),
        None => Err(StepError::Transient("the attempt was interrupted".to_owned())),
    }
}

/// Returns whether the quorum confirms that a step is still current.
pub async fn is_current(calls: &VolumeCalls, id: &str, phase: Phase) -> bool {
    calls.begin(id, phase).await.is_ok()
}
