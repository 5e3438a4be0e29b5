//! The leader's task that runs its steps of volume operations: opening, checking and pruning repositories, and
//! backups of the site.
//!
//! Steps of different namespaces run concurrently, and those of one namespace in turn.
//!
//! Invariant: pruning starts only while no other operation uses the namespace's repository.

mod context;
mod pruning;
pub mod queries;
mod steps;
mod verification;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use quorate_apiserver::ObjectStore;
use quorate_objects::{
    kinds::VOLUMEOPERATIONS,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{clock::Clock, random::Random, rpc::volume::Phase};
use quorate_storage::volume_operation::{Actor, Operation};
use quorate_task::{Pass, Runner};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::Instrument as _;

use self::context::LeaderStep;
use super::{
    calls::{Assignment, VolumeCalls},
    site::SiteSources,
    step::driver,
};

/// Maximum number of restics that open repositories at once, and again of those that prune or check one.
const MAX_CONCURRENT: usize = 4;

/// The dependencies of the task.
pub struct RepositoryManager {
    /// The client from [`VolumeCalls::for_leader`].
    pub calls: VolumeCalls,
    /// The cluster's objects.
    pub objects: Arc<dyn ObjectStore>,
    /// This node's snapshots, which announce the steps.
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The cluster's clock.
    pub clock: Arc<dyn Clock>,
    /// The source of request IDs.
    pub random: Arc<dyn Random>,
    /// The sources of site backups.
    pub site: SiteSources,
}

/// What the steps of one term share.
struct Shared {
    manager: RepositoryManager,
    pass: Pass,
    /// Pruning can take long, and a check of all data even longer, so each has permits of its own.
    opening: Semaphore,
    pruning: Semaphore,
    checking: Semaphore,
}

struct Running {
    phase: Phase,
    _task: AbortOnDropHandle<()>,
}

/// Starts the task that runs the leader's steps. Its end cancels them.
pub fn spawn(name: &'static str, manager: RepositoryManager, runner: &Runner) {
    #[expect(clippy::disallowed_methods, reason = "it supervises steps, which have their operation's deadline")]
    runner.spawn_server(name, |pass| supervise(manager, pass));
}

async fn supervise(manager: RepositoryManager, pass: Pass) {
    let mut snapshots = manager.snapshots.clone();
    let [opening, pruning, checking] = std::array::from_fn(|_| Semaphore::new(MAX_CONCURRENT));
    let shared = Arc::new(Shared { manager, pass, opening, pruning, checking });
    let tracker = TaskTracker::new();
    let mut running = BTreeMap::<String, Running>::new();
    let mut turns = BTreeMap::<Option<String>, Arc<Mutex<()>>>::new();
    let mut seen: Vec<Arc<Stored>> = Vec::new();
    loop {
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        let records: Vec<Arc<Stored>> = snapshot.list(&VOLUMEOPERATIONS).cloned().collect();
        // Most snapshots change no operation, and need not be parsed.
        if !records.iter().map(Arc::as_ptr).eq(seen.iter().map(Arc::as_ptr)) {
            let due = due_steps(&snapshot);
            running.retain(|id, step| due.get(id).is_some_and(|operation| operation.phase == step.phase));
            for (id, operation) in due {
                running.entry(id).or_insert_with(|| {
                    let phase = operation.phase;
                    let turn = Arc::clone(turns.entry(operation.namespace).or_default());
                    let span = tracing::info_span!("volume_step", operation = %operation.id, ?phase);
                    let step = Box::pin(drive(Arc::clone(&shared), turn, operation.id, phase)).instrument(span);
                    Running { phase, _task: AbortOnDropHandle::new(tracker.spawn(step)) }
                });
            }
            seen = records;
        }
        drop(snapshot);
        if snapshots.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the operations whose step falls to the leader and has no outcome, by their ID.
fn due_steps(snapshot: &Snapshot) -> BTreeMap<String, Operation> {
    let operations = Operation::readable(snapshot).map(|(_, operation)| operation);
    let due = operations.filter(|operation| operation.actor() == Some(Actor::Leader) && operation.outcome.is_none());
    due.map(|operation| (operation.id.clone(), operation)).collect()
}

async fn drive(shared: Arc<Shared>, turn: Arc<Mutex<()>>, id: String, phase: Phase) {
    let attempt = |assignment: Assignment, reports| {
        steps::run(LeaderStep { shared: &shared, turn: &turn, operation: assignment.operation, reports })
    };
    driver::drive(&shared.manager.calls, &id, phase, attempt).await;
}
