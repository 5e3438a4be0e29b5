//! The task that runs this node's steps of volume operations, and reports their outcomes.
//!
//! A snapshot only says which steps to try. Each attempt starts with a linearizable check.
//!
//! Invariant: an operation has at most one step on a node, which is cancelled when its phase ends.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_objects::{
    kinds::VOLUMEOPERATIONS,
    snapshot::{Snapshot, Stored},
    volume_operation::{Action, Actor, Operation, StepOutcome, StepResult},
};
use quorate_proto::{rpc::volume::Phase, task_health::TaskHandle};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::Instrument as _;

use super::{
    calls::{Assignment, CallError, Report},
    janitor, node_steps,
    step::{Step, StepError, VolumeHost},
};

const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The pause before each report of progress. A step that ends within it reports only its outcome.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The attempts at the last copy of a move, about a minute's worth. Its pods are down meanwhile, and
/// can start again on their old node once it has failed.
const MAX_FINISHING_ATTEMPTS: u32 = 10;

/// One step of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
struct StepKey {
    phase: Phase,
    /// The controller renews it to have a failed step run again.
    phase_started: i64,
}

struct Running {
    key: StepKey,
    _task: AbortOnDropHandle<()>,
}

/// Runs until the snapshots end. Dropping it cancels the steps.
pub(crate) async fn run(host: VolumeHost, task: TaskHandle) {
    let operations_changed = Notify::new();
    tokio::select! {
        () = follow(&host, &operations_changed) => {}
        () = janitor::run(&host, &operations_changed, &task) => {}
    }
}

async fn follow(host: &VolumeHost, operations_changed: &Notify) {
    let mut snapshots = host.snapshots.clone();
    let tracker = TaskTracker::new();
    let mut running = BTreeMap::<String, Running>::new();
    let mut seen: Vec<Arc<Stored>> = Vec::new();
    loop {
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        let records: Vec<Arc<Stored>> = snapshot.list(&VOLUMEOPERATIONS).cloned().collect();
        // Most snapshots change no operation, and need not be parsed.
        let is_unchanged = records.iter().map(Arc::as_ptr).eq(seen.iter().map(Arc::as_ptr));
        if !is_unchanged && let Some(node) = snapshot.node_by_id(host.own) {
            let due = due_steps(&snapshot, node.object.uid());
            running.retain(|id, step| due.get(id) == Some(&step.key));
            for (id, key) in due {
                running.entry(id.clone()).or_insert_with(|| {
                    let span = tracing::info_span!("volume_step", operation = %id, phase = ?key.phase);
                    let step = Box::pin(drive(host.clone(), id, key.phase)).instrument(span);
                    Running { key, _task: AbortOnDropHandle::new(tracker.spawn(step)) }
                });
            }
            seen = records;
            operations_changed.notify_one();
        }
        drop(snapshot);
        if snapshots.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the steps without an outcome that fall to a node, by the ID of their operation.
fn due_steps(snapshot: &Snapshot, node_uid: &str) -> BTreeMap<String, StepKey> {
    let mut due = BTreeMap::new();
    for (_, operation) in Operation::list(snapshot) {
        let is_actor = matches!(operation.actor(), Some(Actor::Node(actor)) if actor.uid == node_uid);
        if is_actor && operation.outcome.is_none() {
            due.insert(operation.id, StepKey { phase: operation.phase, phase_started: operation.phase_started });
        }
    }
    due
}

/// Runs a step until its outcome is recorded, or it is superseded.
async fn drive(host: VolumeHost, id: String, phase: Phase) {
    let (news, latest) = watch::channel(None);
    let outcome = tokio::select! {
        outcome = attempt_until_decided(&host, &id, phase, &news) => outcome,
        () = report_news(&host, &id, phase, latest) => None,
    };
    let Some(outcome) = outcome else { return };
    tracing::info!(?outcome, "volume step has ended");
    let mut delay = MIN_RETRY_DELAY;
    loop {
        match host.calls.report(&id, phase, Report::Outcome(outcome.clone())).await {
            Ok(()) | Err(CallError::Superseded) => return,
            Err(error) => tracing::debug!(%error, "failed to report the outcome of a volume step; retrying"),
        }
        back_off(&mut delay).await;
    }
}

/// Returns `None` if the step is superseded.
async fn attempt_until_decided(
    host: &VolumeHost,
    id: &str,
    phase: Phase,
    news: &watch::Sender<Option<Report>>,
) -> Option<StepOutcome> {
    let mut delay = MIN_RETRY_DELAY;
    let mut finishing_attempts = 0;
    loop {
        let result = match host.calls.begin(id, phase).await {
            Ok(assignment) => {
                let is_move = matches!(assignment.operation.action, Action::Move { .. });
                finishing_attempts += u32::from(is_move && phase == Phase::Finishing);
                Box::pin(attempt(host, assignment, news)).await
            }
            Err(CallError::Superseded) => return None,
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(result) => return Some(StepOutcome::Done(result)),
            Err(StepError::Transient(because)) if finishing_attempts < MAX_FINISHING_ATTEMPTS => {
                tracing::debug!(%because, "volume step was interrupted; retrying");
                news.send_replace(Some(Report::Waiting(Some(because))));
            }
            Err(error) => return Some(StepOutcome::Failed { error: error.to_string() }),
        }
        back_off(&mut delay).await;
    }
}

async fn attempt(
    host: &VolumeHost,
    assignment: Assignment,
    news: &watch::Sender<Option<Report>>,
) -> Result<StepResult, StepError> {
    let Assignment { operation, repository } = assignment;
    let layout = host.layout();
    let work = layout.open_work(&operation.id).await?;
    let step = Step { host: host.clone(), operation, repository, layout, work, news: news.clone() };
    node_steps::run(&step).await
}

/// Reports the latest news at intervals. Returns if the step turns out to be superseded.
async fn report_news(host: &VolumeHost, id: &str, phase: Phase, mut latest: watch::Receiver<Option<Report>>) {
    while latest.changed().await.is_ok() {
        sleep(REPORT_INTERVAL).await;
        let news = latest.borrow_and_update().clone();
        let Some(report) = news else { continue };
        match host.calls.report(id, phase, report).await {
            Ok(()) => {}
            Err(CallError::Superseded) => return,
            Err(error) => {
                tracing::debug!(%error, "failed to report the progress of a volume step; retrying");
                latest.mark_changed();
            }
        }
    }
}

async fn back_off(delay: &mut Duration) {
    sleep(*delay).await;
    *delay = (*delay * 2).min(MAX_RETRY_DELAY);
}
