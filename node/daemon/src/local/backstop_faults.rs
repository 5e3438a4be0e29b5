//! Reports the work that the crash backstop leaves out as faults of the node.

use std::time::Duration;

use quorate_objects::{
    backstop::{self, Notices},
    node_fault::NodeFault,
};
use quorate_state::{faults::NodeFaults, snapshots::Snapshots};
use quorate_task::{Next, Pass, PassResult, Task};

/// Interval at which the notices are compared with the objects.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the faults current.
pub(crate) struct NoticePublisher {
    pub(crate) faults: NodeFaults,
    pub(crate) snapshots: Snapshots,
}

impl Task for NoticePublisher {
    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = self.snapshots.borrow().clone();
        let Notices { safe_mode, skipped } = backstop::notices(&snapshot);
        self.faults.set(NodeFault::SafeMode, safe_mode);
        self.faults.set(NodeFault::ObjectsSkipped, skipped);
        Ok(Next::After(REPORT_INTERVAL))
    }
}
