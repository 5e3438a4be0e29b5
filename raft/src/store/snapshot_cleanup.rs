//! Removal of the Raft snapshot file once it has been sent or received.
//!
//! The file is as large as the state, and a quiet cluster may not purge its log for months. A
//! transfer or an installation holds the file open, so removing it disturbs neither.
//!
//! Invariant: the leader keeps the file while a member is behind it, so that an interrupted transfer
//! can resume.

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use tokio::time::sleep;

use super::Inner;
use crate::record::LogId;

/// The time between checks while a file exists. Followers that return together can share the file.
const INTERVAL: Duration = Duration::from_secs(30);

/// The task that removes the snapshot file.
pub(super) struct SnapshotCleanup(pub(super) Arc<Inner>);

impl Task for SnapshotCleanup {
    /// A removal waits while a snapshot is built.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);

    async fn start(&mut self) -> Next {
        if !matches!(self.0.snapshot_builder.usable_file(), Ok(None)) {
            self.0.snapshot_builder.saved.notify_one();
        }
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.0.snapshot_builder.saved.notified().await;
        sleep(INTERVAL).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let builder = &self.0.snapshot_builder;
        let replication = self.0.metrics.borrow_watched().replication.clone();
        // An unreadable file is removed too.
        if let (Some(replication), Ok(Some((header, _)))) = (replication, builder.usable_file())
            && replication.values().any(|matched| matched.map(LogId::from) < header.last)
        {
            builder.saved.notify_one();
        } else {
            builder.discard_file().await.map_err(TaskError::new)?;
        }
        Ok(Next::OnWork)
    }
}
