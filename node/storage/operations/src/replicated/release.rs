//! Takes volumes down to their files: at a shutdown of the machine, and for copies that the cluster has dropped.

use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_drbd::{
    planner::Planner,
    step::{Step, Want},
};
use quorate_storage::replicated_volume::Slot;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    machine::{Machine, MachineError},
    watchdog,
};

/// The time for which a step is repeated, as while killed processes still hold the volume.
const RELEASE_LIMIT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Tells the tasks of the copies that the machine shuts down. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct MachineShutdown {
    begun: CancellationToken,
    has_copies: watch::Sender<bool>,
}

impl MachineShutdown {
    /// Has every volume released, and waits for that. A mounted volume would hang the shutdown as soon
    /// as the daemon has exited, because its link is then gone and nothing answers the handler.
    pub async fn release_volumes(&self) {
        self.begun.cancel();
        // The sender is in `self`, so the channel cannot close.
        let _ = self.watch_copies().wait_for(|has_copies| !has_copies).await;
    }

    /// Waits for the start of the shutdown.
    pub(super) async fn begun(&self) {
        self.begun.cancelled().await;
    }

    pub(super) fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    pub(super) fn set_has_copies(&self, has_copies: bool) {
        self.has_copies.send_if_modified(|known| std::mem::replace(known, has_copies) != has_copies);
    }

    /// Returns whether any copy has a task.
    pub(super) fn watch_copies(&self) -> watch::Receiver<bool> {
        self.has_copies.subscribe()
    }
}

/// Kills the users of all replicated volumes and removes their mounts and devices. The files stay.
/// The daemon must not be running.
///
/// # Errors
/// Fails with the first volume that could not be released, after trying all.
pub fn release_all(machine: &dyn Machine) -> BoxFuture<'_, Result<(), MachineError>> {
    Box::pin(async move {
        let mut first_failure = None;
        for slot in machine.slots().await? {
            first_failure = first_failure.or(release(machine, slot).await.err());
        }
        first_failure.map_or(Ok(()), Err)
    })
}

/// Releases one volume.
pub(super) async fn release(machine: &dyn Machine, slot: Slot) -> Result<(), MachineError> {
    machine.recover(slot).await?;
    let began = Instant::now();
    // A shutdown depends on no record, and so on no name.
    let mut planner = Planner::new("");
    let mut failure = None;
    while began.elapsed() < RELEASE_LIMIT {
        let seen = machine.observe(slot, true).await?;
        let result = match planner.next(&seen, Want::Shutdown, began.elapsed()) {
            Step::Run(operation) => watchdog::run(machine, slot, &operation, None).await,
            Step::Wait(reason) => Err(MachineError(reason.to_string())),
            Step::Idle | Step::Read | Step::Commit(_) => return Ok(()),
        };
        failure = result.err();
        sleep(if failure.is_some() { RETRY_DELAY } else { Duration::from_millis(10) }).await;
    }
    let seconds = RELEASE_LIMIT.as_secs();
    Err(failure
        .unwrap_or_else(|| MachineError(format!("replicated volume {slot} was not released within {seconds} s"))))
}
