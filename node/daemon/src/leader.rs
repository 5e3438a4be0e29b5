//! Leader tasks: the controllers, the scheduler, metrics collection and voter planning.
//!
//! All of them stop when the node loses leadership. A decision from an earlier term fails its
//! transaction's compares.
//!
//! Invariant: no decision is made until leadership is confirmed and the local snapshot has caught
//! up.

mod api_services;
mod autoscaler_metrics;
mod binding_window;
mod certificate_signer;
pub(crate) mod heartbeats;
mod ingress_certificates;
mod keys;
pub mod notifications;
pub(crate) mod pending_reasons;
mod pod_admission;
mod rebalance;
pub(crate) mod standby_images;
mod tenant_writes;
mod token_secrets;
mod upgrade;
pub(crate) mod volumes;
pub mod voters;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_apiserver::{Api, AutoscalerClient, ClusterBackend, ObjectStore};
use quorate_control::{
    ClusterState, ControllerManager, Decision, HeldProposal, ReadinessTracker, Recommendations, ReconcileContext,
    Scheduler, Settings,
};
use quorate_objects::{backstop::Component, kinds::Kind, snapshot::Snapshot};
use quorate_offload::offload_if;
use quorate_proto::{
    clock::{Clock, Instant, TimeQuality},
    error::ApiError,
    ids::NodeId,
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Revision, Txn},
    },
    random::Random,
    task_health::{TaskHandle, TaskRegistry},
};
use quorate_raft::{Status, Store};
use quorate_upgrade::service::UpgradeService;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    autoscaler_metrics::AutoscalerMetrics,
    binding_window::BindingWindow,
    heartbeats::NodeHeartbeats,
    pending_reasons::{DecisionSource, PendingReasons},
    pod_admission::PodAdmission,
    voters::VoterPlanner,
};
use crate::{
    backstop,
    cache::Snapshots,
    keys::sealer::SecretSealer,
    membership::registration,
    metrics::{self, MetricsReader},
    reconcile_loop::{self, Trigger},
    task::Spawner,
};

/// Delay before reconciling again after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A reachable follower that lags and makes no progress for this long counts as stuck.
const STUCK_THRESHOLD: Duration = Duration::from_secs(60);

/// Maximum number of proposals in flight. Concurrent proposals share fsyncs.
const MAX_IN_FLIGHT: usize = 64;

/// The leader's tasks and their dependencies.
#[derive(Clone)]
pub(crate) struct LeaderTasks {
    /// The Raft store.
    pub store: Store,
    /// This node's object view of the store.
    pub objects: Arc<dyn ObjectStore>,
    /// The API server, which calls webhooks and aggregated API servers.
    pub api: Api,
    /// Lists the problems, and connects to the receivers of notifications.
    pub cluster: Arc<dyn ClusterBackend>,
    /// The latest object snapshot.
    pub snapshots: Snapshots,
    /// Node heartbeats.
    pub heartbeats: Arc<NodeHeartbeats>,
    /// The previous leader, and when it last responded to this node.
    pub previous_leader: watch::Receiver<Option<(NodeId, Instant)>>,
    /// Fires on changes that no snapshot shows: a node resumes its heartbeats, or new pod metrics
    /// arrive.
    pub trigger: Trigger,
    /// Reads container resource usage.
    pub metrics: MetricsReader,
    /// Makes nodes fetch images.
    pub images: Arc<dyn standby_images::ImageFetcher>,
    /// The reasons why objects are pending.
    pub reasons: Arc<PendingReasons>,
    /// Signs the tokens in Secrets.
    pub token_key: Arc<dyn quorate_objects::identity::token::TokenKey>,
    /// The cluster's keys.
    pub sealer: SecretSealer,
    /// Whether this node is a witness, which only hands leadership on.
    pub is_witness: bool,
    /// Plans the voter set.
    pub planner: VoterPlanner,
    /// Asks nodes for the progress of an upgrade.
    pub upgrades: UpgradeService,
    /// The dependencies of the tasks for volumes.
    pub volumes: volumes::VolumeDeps,
    /// Whether to check every incremental pass against a full one.
    pub verify_incremental: bool,
    /// Holds the health of the tasks.
    pub task_registry: TaskRegistry,
    /// Time source.
    pub clock: Arc<dyn Clock>,
    /// Source of generated names and UIDs.
    pub random: Arc<dyn Random>,
}

/// Runs `find_work` if an object of one of `kinds` differs between two snapshots.
fn if_changed<Work: Default>(
    seen: &Snapshot,
    snapshot: &Snapshot,
    kinds: &[&Kind],
    find_work: impl FnOnce() -> Work,
) -> Work {
    offload_if(snapshot.differs_widely_from(seen), || {
        let is_due = snapshot.changes_since(seen).any(|change| kinds.iter().any(|kind| kind.matches_key(change.key)));
        if is_due { find_work() } else { Work::default() }
    })
}

impl LeaderTasks {
    /// Runs the leader tasks whenever this node is the leader, until `shutdown` is cancelled.
    pub(crate) async fn run(self, task: TaskHandle, shutdown: CancellationToken) {
        let mut status = self.store.status();
        loop {
            // Each change of role is a pass, which ends when the leader tasks have stopped or started.
            task.succeeded();
            if !wait_for_role(&mut status, true, &shutdown).await {
                return;
            }
            let end = shutdown.child_token();
            let tasks = TaskTracker::new();
            let spawner = Spawner::new(&tasks, &self.task_registry);
            if !self.is_witness {
                self.spawn_maintenance(&spawner, &end);
                self.spawn_controllers_after_safe_mode(&spawner, &end);
            }
            spawner.spawn("voters", |task| self.planner.clone().run(task, end.clone()));
            tasks.close();
            task.succeeded();
            let lost = wait_for_role(&mut status, false, &shutdown).await;
            end.cancel();
            tasks.wait().await;
            self.reasons.clear();
            metrics::leader::clear();
            if !lost {
                return;
            }
            tracing::info!("lost leadership");
        }
    }

    /// Spawns the tasks that safe mode needs too: an operator must hear of it, and may upgrade to end it.
    fn spawn_maintenance(&self, spawner: &Spawner, end: &CancellationToken) {
        spawner.spawn("keys", |task| keys::run(self.clone(), task, end.clone()));
        spawner.spawn("notifications", |task| notifications::run(self.clone(), task, end.clone()));
        spawner.spawn("upgrade_planner", |task| upgrade::run(self.clone(), task, end.clone()));
    }

    fn spawn_controllers_after_safe_mode(&self, spawner: &Spawner, end: &CancellationToken) {
        if !backstop::is_paused(Component::Controllers) {
            return self.spawn_controllers(spawner, end);
        }
        let (leader, later, end) = (self.clone(), spawner.clone(), end.clone());
        spawner.tracker.spawn(async move {
            if end.run_until_cancelled(backstop::resumed(Component::Controllers)).await.is_some() {
                leader.spawn_controllers(&later, &end);
            }
        });
    }

    fn spawn_controllers(&self, spawner: &Spawner, end: &CancellationToken) {
        let (recommendations_tx, recommended) = watch::channel(Arc::default());
        let sampler = self.metrics_task(recommendations_tx, spawner.tracker.clone());
        spawner.spawn_until("autoscaler_metrics", end, |task| Arc::new(sampler).run(task));
        let admission = PodAdmission::new(spawner.tracker.clone(), end.clone());
        spawner.spawn("controllers", |task| self.clone().run_controllers(recommended, admission, task, end.clone()));
        spawner.spawn("api_services", |task| api_services::run(self.clone(), task, end.clone()));
        spawner.spawn("certificate_signer", |task| certificate_signer::run(self.clone(), task, end.clone()));
        spawner.spawn("scheduler", |task| self.clone().run_scheduler(task, end.clone()));
        spawner.spawn("rebalance", |task| rebalance::run(self.clone(), task, end.clone()));
        spawner.spawn_until("standby_images", end, |task| standby_images::run(self.clone(), task));
        spawner.spawn("ingress_certificates", |task| ingress_certificates::run(self.clone(), task, end.clone()));
        spawner.spawn_until("token_secrets", end, |task| token_secrets::run(self.clone(), task));
        volumes::spawn(self, spawner, end);
    }

    fn metrics_task(&self, recommended: watch::Sender<Arc<Recommendations>>, tasks: TaskTracker) -> AutoscalerMetrics {
        AutoscalerMetrics {
            client: AutoscalerClient::new(self.api.clone(), Arc::clone(&self.random)),
            tasks,
            metrics: self.metrics.clone(),
            snapshots: self.snapshots.clone(),
            recommended,
            trigger: self.trigger.clone(),
            clock: Arc::clone(&self.clock),
        }
    }

    async fn run_controllers(
        self,
        recommended: watch::Receiver<Arc<Recommendations>>,
        mut admission: PodAdmission,
        task: TaskHandle,
        end: CancellationToken,
    ) {
        let since = self.clock.now();
        if !self.confirm_leadership(&end).await {
            return;
        }
        tracing::info!("became leader");
        self.create_missing_objects().await;
        let (snapshots, triggers, clock) = (self.snapshots.clone(), self.trigger.subscribe(), Arc::clone(&self.clock));
        let leading = Arc::new(self);
        let (mut manager, mut readiness) = (ControllerManager::default(), ReadinessTracker::default());
        let mut observations = leading.trigger.subscribe();
        let pass = move |snapshot: Arc<Snapshot>| {
            if observations.borrow_and_update().has_changed() {
                manager.observations_changed();
            }
            let (leading, recommended) = (Arc::clone(&leading), Arc::clone(&recommended.borrow()));
            admission.release_finished(&mut manager, leading.clock.now());
            let (decision, held) = leading.reconcile(&mut manager, &snapshot, &recommended, &mut readiness, since);
            held.into_iter().for_each(|proposal| admission.start(&leading, proposal));
            let task = task.clone();
            async move { leading.apply_decision(DecisionSource::Controllers, decision, &task).await }
        };
        reconcile_loop::run(snapshots, triggers, clock, end, pass).await;
    }

    async fn run_scheduler(self, task: TaskHandle, end: CancellationToken) {
        if !self.confirm_leadership(&end).await {
            return;
        }
        let (snapshots, clock) = (self.snapshots.clone(), Arc::clone(&self.clock));
        let idle_trigger = Trigger::new();
        let leading = Arc::new(self);
        let (mut scheduler, mut window) = (Scheduler::default(), BindingWindow::default());
        let ends = end.clone();
        let pass = move |snapshot: Arc<Snapshot>| {
            let (leading, end) = (Arc::clone(&leading), ends.clone());
            let task = task.clone();
            let context = leading.reconcile_context();
            let paused_until = window.full_until(&snapshot, context.now);
            let decision = paused_until.is_none().then(|| {
                let decision = offload_if(scheduler.has_work(&snapshot), || scheduler.reconcile(&snapshot, &context));
                metrics::leader::SCHEDULER.record(&decision, context.now, &*leading.clock);
                window.record(&decision.operations, context.now);
                decision
            });
            async move {
                let Some(decision) = decision else { return paused_until };
                let idle = decision.operations.is_empty();
                let wake_at = leading.apply_decision(DecisionSource::Scheduler, decision, &task).await;
                if idle {
                    return wake_at;
                }
                // Catch up regardless of the outcome. Otherwise, capacity that was just allocated
                // could appear free.
                leading.catch_up(&end).await.ok().and(wake_at)
            }
        };
        reconcile_loop::run(snapshots, idle_trigger.subscribe(), clock, end, pass).await;
    }

    /// Creates the built-in objects that a cluster from an earlier version lacks.
    async fn create_missing_objects(&self) {
        let Ok(snapshot) = self.objects.snapshot(ReadConsistency::Stale).await else { return };
        let context = registration::CreationContext { wall: self.clock.wall(), random: &*self.random };
        if let Ok(txn) = registration::create_missing_classes(&snapshot, &context)
            && !txn.writes.is_empty()
            && let Err(error) = self.propose(txn).await
        {
            tracing::warn!(because = error.because, "failed to create the missing built-in classes");
        }
    }

    /// Waits until this node may act as leader. Returns `false` if the term ends first.
    async fn confirm_leadership(&self, end: &CancellationToken) -> bool {
        let caught_up = self.catch_up(end).await;
        if let Err(error) = &caught_up {
            tracing::warn!(
                because = error.because,
                "failed to start leader tasks; retrying when leadership is confirmed"
            );
        }
        caught_up.is_ok()
    }

    /// Waits until the local snapshot contains everything committed before this term.
    async fn catch_up(&self, end: &CancellationToken) -> Result<(), ApiError> {
        loop {
            match self.objects.snapshot(ReadConsistency::Linearizable).await {
                Ok(_) => return Ok(()),
                Err(error) if end.is_cancelled() => return Err(error),
                Err(error) => tracing::debug!(because = error.because, "leadership not confirmed yet"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn reconcile_context(&self) -> ReconcileContext<'_> {
        // The time may step at the moment at which it is confirmed, so read the quality first.
        let is_wall_confirmed = self.clock.quality() == TimeQuality::Confirmed;
        ReconcileContext { now: self.clock.now(), wall: self.clock.wall(), is_wall_confirmed, random: &*self.random }
    }

    fn reconcile(
        &self,
        manager: &mut ControllerManager,
        snapshot: &Arc<Snapshot>,
        recommendations: &Recommendations,
        ready: &mut ReadinessTracker,
        since: Instant,
    ) -> (Decision, Vec<HeldProposal>) {
        let (context, is_far_behind) = (self.reconcile_context(), ready.is_far_behind(snapshot));
        offload_if(is_far_behind, || ready.observe(snapshot, context.now, context.wall));
        let (last_heartbeat, returned, last) =
            (self.heartbeats.last(), self.heartbeats.returned(), *self.previous_leader.borrow());
        let last = last.and_then(|(leader, at)| Some((registration::name_of(snapshot, leader)?, at)));
        let has_had_time =
            |name: &String| returned.get(name).is_none_or(|at| self.clock.now().since(*at) >= STUCK_THRESHOLD);
        let stuck = self.store.stuck(STUCK_THRESHOLD).into_iter();
        let stuck = stuck.filter_map(|node| registration::name_of(snapshot, node)).filter(has_had_time).collect();
        let state = ClusterState {
            objects: snapshot,
            last_heartbeat: &last_heartbeat,
            reconnected_at: &returned,
            stuck: &stuck,
            leading_since: since,
            previous_leader: last.as_ref().map(|(leader, at)| (leader.as_str(), *at)),
            settings: &Settings { unknown_after: self.heartbeats.unknown_after(), ..Settings::default() },
            recommendations,
            ready,
            pod_denial: None,
        };
        let has_work = offload_if(is_far_behind, || manager.enqueue(&state, &context));
        if self.verify_incremental {
            assert_eq!(manager.missed_updates(&state, &context), [""; 0], "a full pass would decide differently");
        }
        let reviewer = self.api.pod_reviewer(Arc::clone(snapshot));
        let (decision, held) =
            offload_if(has_work, || manager.reconcile(&state, &context, |txn| reviewer.selects(txn)));
        metrics::leader::CONTROLLERS.record(&decision, context.now, &*self.clock);
        (decision, held)
    }

    /// Proposes a decision's operations. Returns when to reconcile again even if nothing changes.
    async fn apply_decision(&self, source: DecisionSource, decision: Decision, task: &TaskHandle) -> Option<Instant> {
        let Decision { operations, wake_at, reasons } = decision;
        self.reasons.record(source, reasons);
        self.finish_pass(operations, task).await.or(wake_at)
    }

    /// Proposes the transactions of a pass, and reports its outcome. Returns when to retry if it failed.
    async fn finish_pass(&self, operations: Vec<Txn>, task: &TaskHandle) -> Option<Instant> {
        match self.commit(operations).await {
            Ok(()) => {
                task.succeeded();
                None
            }
            Err(error) => {
                task.failed(error.because);
                Some(self.clock.now() + RETRY_DELAY)
            }
        }
    }

    /// Proposes independent transactions. Succeeds if each was applied or found stale.
    async fn commit(&self, operations: Vec<Txn>) -> Result<(), ApiError> {
        if operations.is_empty() {
            return Ok(());
        }
        let proposals = stream::iter(operations).map(|txn| self.propose(txn)).buffer_unordered(MAX_IN_FLIGHT);
        // Wait for all outcomes first, so that one failure does not abandon the other proposals.
        let outcomes: Vec<Result<Revision, ApiError>> = proposals.collect().await;
        let mut latest = Revision(0);
        for outcome in outcomes {
            latest = latest.max(outcome?);
        }
        // A pass on an older snapshot would only repeat the transactions that were just applied.
        if let Err(error) = self.objects.snapshot(ReadConsistency::AtLeast(latest)).await {
            tracing::debug!(because = error.because, "the object cache lags behind the applied decision");
        }
        Ok(())
    }

    /// Proposes one transaction. Returns the revision that it wrote, or zero if it was stale. That is
    /// not a failure, because the conflicting change wakes the loop again.
    async fn propose(&self, txn: Txn) -> Result<Revision, ApiError> {
        match self.objects.propose(self.random.request_id(), txn).await {
            Ok(Outcome::Applied(revision)) => Ok(revision),
            Ok(Outcome::Stale(key)) => {
                tracing::debug!(%key, "decision was stale");
                Ok(Revision(0))
            }
            Err(error) => {
                tracing::debug!(because = error.because, "failed to propose decision");
                Err(error)
            }
        }
    }
}

/// Waits until this node's leadership state equals `leading`. Returns `false` on shutdown.
async fn wait_for_role(status: &mut watch::Receiver<Status>, leading: bool, shutdown: &CancellationToken) -> bool {
    let change = status.wait_for(|status| status.leading == leading);
    matches!(shutdown.run_until_cancelled(change).await, Some(Ok(_)))
}
