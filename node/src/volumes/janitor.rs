//! Removal of the work directories of operations that have ended.
//!
//! Invariant: a directory is removed only after a linearizable read has shown that its operation has
//! ended or is gone.

use std::time::Duration;

use quorate_objects::volume_operation::Operation;
use quorate_proto::task_health::TaskHandle;
use tokio::{sync::Notify, time::timeout};

use super::step::{StepError, VolumeHost};

/// The longest pause between passes. It covers failures, and a disk that is mounted late.
const INTERVAL: Duration = Duration::from_secs(60);

/// Makes a pass at the start, and after each change of the operations. It never returns.
pub(super) async fn run(host: &VolumeHost, operations_changed: &Notify, task: &TaskHandle) {
    loop {
        task.report(Box::pin(sweep(host)).await);
        timeout(INTERVAL, operations_changed.notified()).await.unwrap_or_default();
    }
}

/// Tries each directory, and returns the last failure.
async fn sweep(host: &VolumeHost) -> Result<(), StepError> {
    let mut result = Ok(());
    for id in host.layout().work_ids().await? {
        result = remove_if_ended(host, &id).await.and(result);
    }
    result
}

async fn remove_if_ended(host: &VolumeHost, id: &str) -> Result<(), StepError> {
    let is_running = |operation: Operation| !operation.phase.is_final();
    let seems_running = Operation::find(&host.snapshot(), id).is_some_and(|(_, operation)| is_running(operation));
    if seems_running || host.calls.confirm(id).await?.is_some_and(is_running) {
        return Ok(());
    }
    Ok(host.layout().remove_work(id).await?)
}
