//! Ends this node's watches and pod streams when their credential is revoked.

use std::{sync::Arc, time::Duration};

use quorate_apiserver::AccessControl;
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task};

/// Minimum interval between checks, which bounds their cost under a high write rate.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Checks the credentials of all long-running requests after each change.
pub(crate) struct Revocation {
    pub(crate) access: Arc<AccessControl>,
    pub(crate) snapshots: Snapshots,
}

impl Task for Revocation {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::time::sleep(MIN_INTERVAL).await;
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        self.access.end_revoked_streams();
        Ok(Next::OnWork)
    }
}
