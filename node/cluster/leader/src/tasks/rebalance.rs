//! Leader task that runs the rebalancing controller periodically.

use std::sync::Arc;

use quorate_control::rebalance;
use quorate_offload::offload_if;
use quorate_proto::limits::backoff::Backoff;
use quorate_task::{Next, Pass, PassResult, Task};

use super::LeaderTasks;

/// Reconciles and proposes. The next pass repeats a proposal that failed.
pub(super) struct Rebalancer(pub(super) Arc<LeaderTasks>);

impl Task for Rebalancer {
    const RETRY: Backoff = Backoff::fixed(rebalance::INTERVAL);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        Next::After(rebalance::INTERVAL)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.0.snapshots.borrow());
        let decision = offload_if(rebalance::is_enabled(&snapshot), || {
            rebalance::reconcile(&snapshot, &self.0.reconcile_context())
        });
        for txn in decision.operations {
            self.0.propose(txn).await?;
        }
        Ok(Next::After(rebalance::INTERVAL))
    }
}
