//! Leader task that maintains the `Available` condition of APIServices.

use std::{sync::Arc, time::Duration};

use quorate_proto::limits::backoff::Backoff;
use quorate_task::{Next, Pass, PassResult, Task};

use super::LeaderTasks;

/// Delay between availability checks.
const INTERVAL: Duration = Duration::from_secs(5);

/// Checks the APIServices. The next pass repeats a proposal that failed.
pub(super) struct ApiServiceChecks(pub(super) Arc<LeaderTasks>);

impl Task for ApiServiceChecks {
    const RETRY: Backoff = Backoff::fixed(INTERVAL);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        Next::After(INTERVAL)
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.0.snapshots.borrow());
        // Each server that is down takes its timeout, and that is not a failure of this task.
        let checks = pass.exempt();
        let updates = Box::pin(self.0.api.check_api_services(&snapshot)).await;
        drop(checks);
        self.0.commit(updates).await?;
        Ok(Next::After(INTERVAL))
    }
}
