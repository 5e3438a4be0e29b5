//! Detection of a node that cannot start pod sandboxes.
//!
//! A pod's failure or the node's self-test only triggers the runtime's own check, and that check alone
//! decides. It repeats until it passes, because a node that is not ready gets no new pods to try.

use std::{sync::Arc, time::Duration};

use quorate_proto::task_health::TaskHandle;
use quorate_runtime::{FailureCause, Runtime, RuntimeError};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::sleep,
};

use crate::sync::execute::SyncMessage;

/// Pause between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between checks once the fault has been reported.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// Number of consecutive failed checks that make a fault.
const FAILURES: u32 = 3;
/// The same for a full disk. One pod can fill it, so eviction gets a minute to free space first.
const DISK_FULL_FAILURES: u32 = 30;

/// Triggers the runtime's check, and carries its results.
#[derive(Debug)]
pub(crate) struct SandboxCheck {
    requested: Notify,
    last_result: watch::Sender<Result<(), RuntimeError>>,
}

impl Default for SandboxCheck {
    fn default() -> Self {
        Self { requested: Notify::new(), last_result: watch::Sender::new(Ok(())) }
    }
}

impl SandboxCheck {
    /// Starts a check, unless one is due anyway.
    pub(crate) fn request(&self) {
        self.requested.notify_one();
    }

    /// Returns the result of the next check that ends.
    pub(crate) async fn next_result(&self) -> Result<(), RuntimeError> {
        let mut results = self.last_result.subscribe();
        self.request();
        // The sender is a part of `self`, so the channel cannot close.
        let _ = results.changed().await;
        results.borrow().clone()
    }

    async fn run_once(&self, runtime: &dyn Runtime) -> Result<(), RuntimeError> {
        let result = runtime.check_sandbox().await;
        self.last_result.send_modify(|last| last.clone_from(&result));
        result
    }
}

/// Checks the runtime on request, and reports faults to the sync loop.
pub(crate) async fn run(
    runtime: Arc<dyn Runtime>,
    check: Arc<SandboxCheck>,
    messages: mpsc::Sender<SyncMessage>,
    task: TaskHandle,
) {
    loop {
        task.succeeded();
        check.requested.notified().await;
        let mut failures: u32 = 0;
        let mut is_reported = false;
        while let Err(error) = check.run_once(&*runtime).await {
            failures = failures.saturating_add(1);
            // Later errors differ in their container IDs, and each would be a write to the store.
            if !is_reported && is_fault(&error, failures) {
                is_reported = true;
                tracing::warn!(%error, "this node cannot start pod sandboxes");
                let message = format!("this node cannot start pod sandboxes: {}", error.with_hint());
                task.failed(&message);
                // The channel closes on shutdown.
                let _ = messages.send(SyncMessage::SandboxFault(Some(message))).await;
            }
            sleep(if is_reported { RECOVERY_INTERVAL } else { CHECK_INTERVAL }).await;
        }
        if is_reported {
            tracing::info!("this node can start pod sandboxes again");
            task.succeeded();
            let _ = messages.send(SyncMessage::SandboxFault(None)).await;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns whether this many consecutive failures, ending with `error`, make the node not ready.
fn is_fault(error: &RuntimeError, failures: u32) -> bool {
    match error {
        // The sync loop reports an unreachable runtime itself, and clears that without delay.
        RuntimeError::Unavailable { .. } => false,
        error if error.cause() == Some(FailureCause::DiskFull) => failures >= DISK_FULL_FAILURES,
        _ => failures >= FAILURES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_failures_are_a_fault() {
        let rejected = RuntimeError::Rejected("runc not found".to_owned());
        let full = RuntimeError::diagnosed(FailureCause::DiskFull, "no space left on device");
        let down = RuntimeError::Unavailable { runtime: String::new(), because: String::new(), hint: String::new() };
        for (error, failures, expected) in
            [(&rejected, 2, false), (&rejected, 3, true), (&full, 29, false), (&full, 30, true), (&down, 99, false)]
        {
            assert_eq!(is_fault(error, failures), expected, "{failures} times: {error}");
        }
    }
}
