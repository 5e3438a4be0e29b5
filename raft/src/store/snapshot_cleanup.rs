//! Removal of the Raft snapshot file once it has been sent or received.
//!
//! The file is as large as the state, and a quiet cluster may not purge its log for months. A
//! transfer or an installation holds the file open, so removing it disturbs neither.
//!
//! Invariant: the leader keeps the file while a member is behind it, so that an interrupted transfer
//! can resume, but for no longer than [`MAX_RETENTION`].

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use tokio::time::{Instant, sleep};

use super::Inner;
use crate::record::LogId;

/// The time between checks while a file exists. Followers that return together can share the file.
const INTERVAL: Duration = Duration::from_secs(30);

/// The time after which a member that is still behind has probably died. A later transfer builds a new file.
const MAX_RETENTION: Duration = Duration::from_hours(1);

/// The task that removes the snapshot file.
pub(super) struct SnapshotCleanup {
    inner: Arc<Inner>,
    /// The time since which the file has been kept for a member.
    kept_since: Option<Instant>,
}

impl SnapshotCleanup {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        Self { inner: Arc::clone(inner), kept_since: None }
    }
}

impl Task for SnapshotCleanup {
    /// A removal waits while a snapshot is built.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);

    async fn start(&mut self) -> Next {
        if !matches!(self.inner.snapshot_builder.usable_file(), Ok(None)) {
            self.inner.snapshot_builder.saved.notify_one();
        }
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.inner.snapshot_builder.saved.notified().await;
        sleep(INTERVAL).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let builder = &self.inner.snapshot_builder;
        let replication = self.inner.metrics.borrow_watched().replication.clone();
        // An unreadable file is removed too.
        if let (Some(replication), Ok(Some((header, _)))) = (replication, builder.usable_file())
            && replication.values().any(|matched| matched.map(LogId::from) < header.last)
            && self.kept_since.get_or_insert_with(Instant::now).elapsed() < MAX_RETENTION
        {
            builder.saved.notify_one();
        } else {
            self.kept_since = None;
            builder.discard_file().await.map_err(TaskError::new)?;
        }
        Ok(Next::OnWork)
    }
}
