//! Ends the steps that fall to a simulated node, whose volumes have no data.
//!
//! The API server refuses users' requests there, but a controller can still start an operation.

use std::{sync::Arc, time::Duration};

use quorate_objects::snapshot::Snapshot;
use quorate_proto::{ids::NodeId, limits::backoff::Backoff, rpc::volume::Phase};
use quorate_storage::volume_operation::{Actor, Operation, StepOutcome, StepResult};
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use tokio::sync::watch;

use super::{CallError, Report, VolumeCalls};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Ends the steps of the node `own`, or with `None` those of the leader.
pub struct StepRefuser {
    /// Reports the outcomes.
    pub calls: VolumeCalls,
    /// The node.
    pub own: Option<NodeId>,
    /// Announces the steps.
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl Task for StepRefuser {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        let due = due_steps(&snapshot, self.own);
        drop(snapshot);
        let mut result = Ok(Next::OnWork);
        for operation in due {
            match self.calls.report(&operation.id, operation.phase, Report::Outcome(outcome(operation.phase))).await {
                Ok(()) | Err(CallError::Superseded) => {}
                Err(error) => result = Err(TaskError::new(error)),
            }
        }
        result
    }
}

fn due_steps(snapshot: &Snapshot, own: Option<NodeId>) -> Vec<Operation> {
    let is_own = |actor: Actor<'_>| match (actor, own) {
        (Actor::Leader, None) => true,
        (Actor::Node(node), Some(own)) => snapshot.node_by_id(own).is_some_and(|own| own.object.uid() == node.uid),
        _ => false,
    };
    let operations = Operation::readable(snapshot).map(|(_, operation)| operation);
    operations.filter(|operation| operation.outcome.is_none() && operation.actor().is_some_and(is_own)).collect()
}

fn outcome(phase: Phase) -> StepOutcome {
    match phase {
        // There is nothing to delete, and the controller would repeat a failed step for ever.
        Phase::Cleaning | Phase::Aborting => StepOutcome::Done(StepResult::default()),
        _ => StepOutcome::Failed { error: "the node simulates its pods, so its volumes have no data".to_owned() },
    }
}
