//! Lets the store write what the last release cannot read, once the cluster has stored its release.

use quorate_objects::{capability::Capability, feature_gate};
use quorate_raft::Store;
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};

/// Waits for the gate to open.
pub(crate) struct StoreGate {
    pub(crate) store: Store,
    pub(crate) snapshots: Snapshots,
}

impl Task for StoreGate {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let is_open = feature_gate::is_open(&self.snapshots.borrow_and_update(), Capability::StoreRecords);
        if !is_open.map_err(TaskError::new)? {
            return Ok(Next::OnWork);
        }
        self.store.enable_new_state();
        Ok(Next::Done)
    }
}
