//! The containers that are frozen because their pod is paused.
//!
//! Invariant: the set changes only while the locks of the pod's claims are shared. A backup holds them
//! exclusively and skips these containers, so its thaw ends no pause.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quorate_runtime::{FreezerState, Runtime, RuntimeError};
use tokio_util::sync::CancellationToken;

/// The IDs of the paused containers.
#[derive(Default)]
pub(crate) struct PausedContainers {
    ids: Mutex<BTreeSet<String>>,
    /// Cancelled when the runtime's recovery, which thaws every container, has ended.
    pub(crate) recovered: CancellationToken,
}

impl PausedContainers {
    pub(crate) fn contains(&self, id: &str) -> bool {
        self.ids.lock().contains(id)
    }

    pub(crate) fn forget(&self, id: &str) {
        self.ids.lock().remove(id);
    }

    /// Pauses a running container. Idempotent.
    pub(crate) async fn freeze(&self, runtime: &dyn Runtime, id: &str) -> Result<(), RuntimeError> {
        self.recovered.cancelled().await;
        // Recorded first, because a call that is cancelled may still freeze the container.
        if !self.ids.lock().insert(id.to_owned()) {
            return Ok(());
        }
        runtime.set_freezer(id, FreezerState::Frozen).await.inspect_err(|_| self.forget(id))
    }

    /// Lets a container continue if it is paused.
    pub(crate) async fn thaw(&self, runtime: &dyn Runtime, id: &str) -> Result<(), RuntimeError> {
        if !self.contains(id) {
            return Ok(());
        }
        match runtime.set_freezer(id, FreezerState::Thawed).await {
            // It has exited, or another action has thawed it.
            Ok(()) | Err(RuntimeError::Rejected(_) | RuntimeError::NotFound(_)) => {
                self.forget(id);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}
