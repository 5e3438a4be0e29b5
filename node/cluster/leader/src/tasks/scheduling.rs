//! The task that runs the scheduler on each new snapshot.

use std::sync::Arc;

use quorate_control::Scheduler;
use quorate_offload::offload_if;
use quorate_proto::limits::backoff::Backoff;
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task};

use super::{LeaderTasks, RETRY_DELAY};
use crate::{binding_window::BindingWindow, pending_reasons::DecisionSource};

pub(super) struct Scheduling {
    leader: Arc<LeaderTasks>,
    snapshots: Snapshots,
    scheduler: Scheduler,
    window: BindingWindow,
}

impl Scheduling {
    pub(super) fn new(leader: &Arc<LeaderTasks>) -> Self {
        let (scheduler, window) = (Scheduler::default(), BindingWindow::default());
        Self { leader: Arc::clone(leader), snapshots: leader.snapshots.clone(), scheduler, window }
    }
}

impl Task for Scheduling {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        self.leader.catch_up().await;
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Self { leader, snapshots, scheduler, window } = self;
        let (snapshot, context) = (Arc::clone(&snapshots.borrow_and_update()), leader.reconcile_context());
        if let Some(paused_until) = window.full_until(&snapshot, context.now) {
            return Ok(Next::After(paused_until.since(context.now)));
        }
        let decision = offload_if(scheduler.has_work(&snapshot), || scheduler.reconcile(&snapshot, &context));
        drop(snapshot);
        quorate_metrics::leader::SCHEDULER.record(&decision, context.now, &*leader.clock);
        window.record(&decision.operations, context.now);
        let has_operations = !decision.operations.is_empty();
        let applied = leader.apply_decision(DecisionSource::Scheduler, decision).await;
        if has_operations {
            // Catch up regardless of the outcome. Otherwise, capacity that was just allocated could appear free.
            leader.catch_up().await;
        }
        Ok(Next::by(applied?, leader.clock.now()))
    }
}
