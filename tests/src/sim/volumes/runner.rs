//! The tasks that run the steps of a simulated node or of the leader. They end with their daemon, or with its term.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, VOLUMEOPERATIONS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_operations::{
    calls::VolumeCalls,
    simulation::{self, VolumeModel},
};
use quorate_proto::{
    ids::NodeId,
    random::Random as _,
    rpc::volume::{BackupSnapshot, Phase},
};
use quorate_storage::{
    backup_target::{BackupTarget, repository::BackupRepository},
    volume_operation::{Action, Actor, Operation, StepOutcome},
};
use tokio::{sync::watch, time::sleep};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::{NAMESPACE, Volumes, modelled_volume, steps::Step};

/// The shortest time before the effect of a step, and again between that and its report.
const MIN_DELAY: Duration = Duration::from_millis(50);
/// The milliseconds by which each of those may be longer.
const DELAY_SPREAD: u64 = 600;

/// The model that the daemon of one host sees.
pub(super) struct HostVolumes {
    pub(super) volumes: Arc<Volumes>,
    pub(super) host: String,
}

impl VolumeModel for HostVolumes {
    fn open_target(&self, target: &BackupTarget) -> BackupRepository {
        BackupRepository { target: target.id.clone(), ..BackupRepository::default() }
    }

    fn backups(&self, namespace: &str) -> Vec<BackupSnapshot> {
        assert_eq!(namespace, NAMESPACE, "the model has one repository");
        self.volumes.state.lock().repository.list()
    }

    fn run_steps(
        &self,
        calls: VolumeCalls,
        own: Option<NodeId>,
        snapshots: watch::Receiver<Arc<Snapshot>>,
    ) -> BoxFuture<'static, ()> {
        let (volumes, host) = (Arc::clone(&self.volumes), self.host.clone());
        Box::pin(Arc::new(Runner { volumes, host, is_leader: own.is_none(), calls, snapshots }).run())
    }
}

struct Runner {
    volumes: Arc<Volumes>,
    host: String,
    is_leader: bool,
    calls: VolumeCalls,
    snapshots: watch::Receiver<Arc<Snapshot>>,
}

struct RunningStep {
    phase: Phase,
    _task: AbortOnDropHandle<()>,
}

impl Runner {
    async fn run(self: Arc<Self>) {
        let mut snapshots = self.snapshots.clone();
        let tracker = TaskTracker::new();
        let mut running: BTreeMap<String, RunningStep> = BTreeMap::new();
        let mut seen: Arc<Snapshot> = Arc::default();
        loop {
            let snapshot = Arc::clone(&snapshots.borrow_and_update());
            if self.is_leader {
                self.volumes.update(|state| state.observe(&snapshot));
            }
            let has_changed = snapshot.changes_since(&seen).any(|change| VOLUMEOPERATIONS.matches_key(change.key));
            if has_changed {
                let due = self.due_steps(&snapshot);
                running.retain(|id, step| due.get(id) == Some(&step.phase));
                for (id, phase) in due {
                    running.entry(id.clone()).or_insert_with(|| {
                        let step = Box::pin(Arc::clone(&self).drive(id, phase));
                        RunningStep { phase, _task: AbortOnDropHandle::new(tracker.spawn(step)) }
                    });
                }
            }
            seen = snapshot;
            if snapshots.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the phases of this actor's steps that have no outcome, by the ID of their operation.
    fn due_steps(&self, snapshot: &Snapshot) -> BTreeMap<String, Phase> {
        let mut due = BTreeMap::new();
        for (_, operation) in Operation::readable(snapshot) {
            let is_own = match operation.actor() {
                Some(Actor::Leader) => self.is_leader,
                Some(Actor::Node(node)) => !self.is_leader && node.name == self.host,
                None => false,
            };
            if is_own && operation.outcome.is_none() {
                due.insert(operation.id, operation.phase);
            }
        }
        due
    }

    async fn drive(self: Arc<Self>, id: String, phase: Phase) {
        let runner = &*self;
        simulation::drive(&runner.calls, &id, phase, |operation| runner.attempt(operation)).await;
    }

    async fn attempt(&self, operation: Operation) -> Option<StepOutcome> {
        sleep(self.delay()).await;
        let mut snapshots = self.snapshots.clone();
        let can_proceed = snapshots.wait_for(|snapshot| !self.must_wait(snapshot, &operation)).await.is_ok();
        let installs_copy = matches!(
            (&operation.action, operation.phase),
            (Action::Move { .. }, Phase::Finishing) | (Action::Clone { .. }, Phase::Copying)
        );
        if !can_proceed || installs_copy && !simulation::is_current(&self.calls, &operation.id, operation.phase).await {
            return None;
        }
        let outcome = self.take_effect(&operation);
        sleep(self.delay()).await;
        Some(outcome)
    }

    fn take_effect(&self, operation: &Operation) -> StepOutcome {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let step = Step { host: &self.host, operation, snapshot: &snapshot, now: self.volumes.now() };
        self.volumes.update(|state| state.run_step(&step))
    }

    /// Returns whether a step waits for pods to stop, or for other operations to finish with the repository.
    fn must_wait(&self, snapshot: &Snapshot, operation: &Operation) -> bool {
        match operation.phase {
            Phase::Stopping => {
                let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(NAMESPACE), &modelled_volume(operation).claim);
                let mut pods = claim.into_iter().flat_map(|claim| snapshot.pods_using_claim(&claim.object));
                // A real node asks its agent, which also knows of a container that is still starting.
                let is_stopping = |pod: &Object| pod.is_terminating() && pod.as_pod().node_name() == Some(&self.host);
                pods.any(|pod| pod.object.as_pod().status().phase() == Some("Running") || is_stopping(&pod.object))
            }
            Phase::Pruning => Operation::readable(snapshot).any(|(_, other)| {
                let is_active = matches!(other.phase, Phase::Opening | Phase::Copying);
                is_active && other.uses_repository() && other.namespace == operation.namespace
            }),
            _ => false,
        }
    }

    fn delay(&self) -> Duration {
        MIN_DELAY + Duration::from_millis(self.volumes.state.lock().random.number() % DELAY_SPREAD)
    }
}
