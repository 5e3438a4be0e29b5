//! Node shutdown: everything that must stop before the node can restart in the same process.
//!
//! Invariant: before a restart in the same process, either the port is free or a warning has been
//! logged.

use std::time::Duration;

use quorate_mesh::PortInUse;
use quorate_raft::Store;
use tokio::{sync::SetOnce, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Time that the components have to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles to the components of a running node that must be stopped.
#[derive(Default)]
pub(super) struct ShutdownHandles {
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
    pub(super) port: SetOnce<PortInUse>,
    /// Set once the store is open, even if the rest of the startup fails. The task that runs the
    /// node closes it.
    pub(super) store: SetOnce<Store>,
}

impl ShutdownHandles {
    /// Stops all tasks and waits for them to exit. Unless `exiting` is cancelled, also waits for the
    /// port to be released.
    ///
    /// quinn holds the port until every connection has drained, which can take longer than the
    /// leader waits before it replaces this node's pods. A process that exits frees its port anyway.
    pub(super) async fn wait(self, exiting: &CancellationToken) {
        self.stop.cancel();
        self.tasks.close();
        let ended = async {
            self.tasks.wait().await;
            if let Some(port) = self.port.get() {
                exiting.run_until_cancelled(port.released()).await;
            }
        };
        if timeout(SHUTDOWN_TIMEOUT, ended).await.is_err() {
            tracing::warn!(
                "shutdown timed out: {} tasks are still running or the port is still in use after {} s",
                self.tasks.len(),
                SHUTDOWN_TIMEOUT.as_secs()
            );
        }
    }
}
