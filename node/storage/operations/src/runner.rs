//! The task that runs this node's steps of volume operations, and reports their outcomes.
//!
//! A snapshot only says which steps to try. Each attempt starts with a linearizable check.
//!
//! Invariant: an operation has at most one step on a node, which is cancelled when its phase ends.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    kinds::VOLUMEOPERATIONS,
    snapshot::{Snapshot, Stored},
};
use quorate_offload::FairSlots;
use quorate_proto::rpc::volume::Phase;
use quorate_storage::volume_operation::{Actor, Operation, StepResult};
use quorate_task::Runner;
use tokio::sync::Notify;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::Instrument as _;

use super::{
    calls::Assignment,
    janitor, node_steps,
    step::{
        Step, StepError, VolumeHost,
        driver::{self, ReportSender},
    },
};
use crate::step::Backups;

/// The number of backups that a node writes at once. The controller starts no more than that, except beside those
/// whose backup commands are slow.
const MAX_BACKUPS: usize = 2;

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

/// The name under which the failures of a node's steps and of its clean-up appear.
pub const TASK_NAME: &str = "volume_steps";

/// Starts the tasks that run this node's steps and clean up after them. Their end cancels the steps.
pub fn spawn(host: VolumeHost, runner: &Runner) {
    let operations_changed = Arc::new(Notify::new());
    runner.spawn(TASK_NAME, janitor::Janitor::new(host.clone(), Arc::clone(&operations_changed)));
    let backups = Arc::new(Backups {
        slots: FairSlots::new(1, MAX_BACKUPS),
        separate_slots: FairSlots::new(1, MAX_BACKUPS),
        expired_freezes: Default::default(),
    });
    let tracker = TaskTracker::new();
    let (mut running, mut seen) = (BTreeMap::<String, Running>::new(), Vec::<Arc<Stored>>::new());
    runner.spawn_on_change("volume_assignments", host.snapshots.clone(), move |snapshots| {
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
                    let step = Box::pin(drive(host.clone(), Arc::clone(&backups), id, key.phase)).instrument(span);
                    Running { key, _task: AbortOnDropHandle::new(tracker.spawn(step)) }
                });
            }
            seen = records;
            operations_changed.notify_one();
        }
    });
}

/// Returns the steps without an outcome that fall to a node, by the ID of their operation.
fn due_steps(snapshot: &Snapshot, node_uid: &str) -> BTreeMap<String, StepKey> {
    let mut due = BTreeMap::new();
    for (_, operation) in Operation::readable(snapshot) {
        let is_actor = matches!(operation.actor(), Some(Actor::Node(actor)) if actor.uid == node_uid);
        if is_actor && operation.outcome.is_none() {
            due.insert(operation.id, StepKey { phase: operation.phase, phase_started: operation.phase_started });
        }
    }
    due
}

async fn drive(host: VolumeHost, backups: Arc<Backups>, id: String, phase: Phase) {
    let attempt = |assignment, reports| attempt(&host, Arc::clone(&backups), assignment, reports);
    driver::drive(&host.calls, &id, phase, attempt).await;
}

async fn attempt(
    host: &VolumeHost,
    backups: Arc<Backups>,
    assignment: Assignment,
    reports: ReportSender,
) -> Result<StepResult, StepError> {
    let Assignment { operation, repository } = assignment;
    let layout = host.layout();
    let work = layout.open_work(&operation.id).await?;
    let step = Step { host: host.clone(), operation, repository, layout, work, reports, backups };
    node_steps::run(&step).await
}
