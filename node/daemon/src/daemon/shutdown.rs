//! Node shutdown: everything that must stop before the node can restart in the same process.

use std::time::Duration;

use quorate_raft::Store;
use quorate_task::Runner;
use tokio::{sync::SetOnce, time::timeout};

/// Time that the components have to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles to the components of a running node that must be stopped.
#[derive(Default)]
pub(super) struct ShutdownHandles {
    pub(super) runner: Runner,
    /// Set once the store is open, even if the rest of the startup fails. The task that runs the
    /// node closes it.
    pub(super) store: SetOnce<Store>,
}

impl ShutdownHandles {
    /// Stops all tasks and waits for them to exit, which also releases the ports.
    pub(super) async fn wait(self) {
        if timeout(SHUTDOWN_TIMEOUT, self.runner.stop()).await.is_err() {
            tracing::warn!(
                "shutdown timed out: {} tasks are still running after {} s",
                self.runner.tracker.len(),
                SHUTDOWN_TIMEOUT.as_secs()
            );
        }
    }
}
