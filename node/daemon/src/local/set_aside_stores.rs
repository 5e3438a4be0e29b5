//! Reports the stores that repairs have moved aside, until an administrator deletes them.

use std::{sync::Arc, time::Duration};

use quorate_objects::node_fault::NodeFault;
use quorate_state::{data_dir::DataDir, faults::NodeFaults};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};

/// Interval between checks while a store is set aside.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps [`NodeFault::StoreSetAside`]. A repair restarts the node, so the task ends once there is no such store.
pub(crate) struct SetAsideStores {
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) faults: NodeFaults,
}

impl Task for SetAsideStores {
    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Some((directory, fenced)) = self.data_dir.last_repaired_store().map_err(TaskError::new)? else {
            self.faults.set(NodeFault::StoreSetAside, None);
            return Ok(Next::Done);
        };
        let message = format!("a repair has moved its store to {}: {}", directory.display(), fenced.because);
        self.faults.set(NodeFault::StoreSetAside, Some(message));
        Ok(Next::After(POLL_INTERVAL))
    }
}
