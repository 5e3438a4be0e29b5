//! Reports the work that the crash backstop leaves out as faults of the node.

use std::time::Duration;

use quorate_objects::{
    backstop::{self, Notices},
    node_fault::NodeFault,
};
use quorate_proto::task_health::TaskHandle;
use tokio_util::sync::CancellationToken;

use super::faults::NodeFaults;
use crate::{cache::Snapshots, task::Periodic};

/// Interval at which the notices are compared with the objects.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the faults current until `shutdown` is cancelled.
pub(crate) async fn run(faults: NodeFaults, snapshots: Snapshots, task: TaskHandle, shutdown: CancellationToken) {
    let mut passes = Periodic::immediate(REPORT_INTERVAL, &shutdown);
    while passes.next_pass().await {
        let snapshot = snapshots.borrow().clone();
        let Notices { safe_mode, skipped } = backstop::notices(&snapshot);
        faults.set(NodeFault::SafeMode, safe_mode);
        faults.set(NodeFault::ObjectsSkipped, skipped);
        task.succeeded();
    }
}
