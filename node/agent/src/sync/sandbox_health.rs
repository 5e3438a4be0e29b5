//! Detection of a node that cannot start pod sandboxes.
//!
//! A pod's failure or the node's self-test only triggers the runtime's own check, and that check alone
//! decides. It repeats until it passes, because a node that is not ready gets no new pods to try.

use std::{sync::Arc, time::Duration};

use quorate_runtime::{FailureCause, Runtime, RuntimeError};
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::sleep,
};

use super::execute::ActionExecutor;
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
pub(crate) struct SandboxMonitor {
    runtime: Arc<dyn Runtime>,
    check: Arc<SandboxCheck>,
    messages: mpsc::Sender<SyncMessage>,
    /// The number of checks in a row that have failed.
    failures: u32,
    is_reported: bool,
    /// Whether a check has ever been requested. Until then, the task is healthy without one.
    was_requested: bool,
}

impl SandboxMonitor {
    pub(crate) fn new(executor: &ActionExecutor) -> Self {
        let (runtime, check) = (Arc::clone(&executor.runtime), Arc::clone(&executor.sandbox_check));
        Self {
            runtime,
            check,
            messages: executor.messages.clone(),
            failures: 0,
            is_reported: false,
            was_requested: false,
        }
    }

    async fn report(&mut self, fault: Option<String>) {
        self.is_reported = fault.is_some();
        // The channel closes on shutdown.
        let _ = self.messages.send(SyncMessage::SandboxFault(fault)).await;
    }
}

impl Task for SandboxMonitor {
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        if self.failures > 0 {
            // Every pod that fails to start makes a request.
            return std::future::pending().await;
        }
        if self.was_requested {
            sleep(CHECK_INTERVAL).await;
        }
        self.check.requested.notified().await;
        self.was_requested = true;
        Ok(())
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        if !self.was_requested {
            return Ok(Next::OnWork);
        }
        let Err(error) = self.check.run_once(&*self.runtime).await else {
            self.failures = 0;
            if self.is_reported {
                tracing::info!("this node can start pod sandboxes again");
                self.report(None).await;
            }
            return Ok(Next::OnWork);
        };
        self.failures = self.failures.saturating_add(1);
        pass.inconclusive();
        // Later errors differ in their container IDs, and each would be a write to the store.
        if !self.is_reported && is_fault(&error, self.failures) {
            let message = format!("this node cannot start pod sandboxes: {}", error.with_hint());
            pass.failed(&message);
            self.report(Some(message)).await;
        }
        Ok(Next::After(if self.is_reported { RECOVERY_INTERVAL } else { CHECK_INTERVAL }))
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
