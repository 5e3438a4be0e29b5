//! What the leader's tasks share, and their start and end with the leadership.

mod api_services;
mod certificate_signer;
mod controllers;
mod ingress_certificates;
mod keys;
pub mod notifications;
mod pod_admission;
mod rebalance;
mod scheduling;
mod standby_images;
mod tenant_writes;
mod token_secrets;
mod upgrade;
pub mod volumes;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_apiserver::{Api, AutoscalerClient, ClusterBackend, ObjectStore};
use quorate_control::{Decision, ReconcileContext};
use quorate_distribution::ImageService;
use quorate_keys::sealer::SecretSealer;
use quorate_membership::registration;
use quorate_metrics::MetricsReader;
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
};
use quorate_raft::{Status, Store};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, wait_until};
use quorate_upgrade::service::UpgradeService;
use tokio::sync::watch;

use crate::{
    autoscaler_metrics::AutoscalerMetrics,
    heartbeats::NodeHeartbeats,
    pending_reasons::{DecisionSource, PendingReasons},
    trigger::Trigger,
    voters::VoterPlanner,
};

/// Delay before reconciling again after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Maximum number of proposals in flight. Concurrent proposals share fsyncs.
const MAX_IN_FLIGHT: usize = 64;

/// The leader's tasks and their dependencies.
#[derive(Clone)]
pub struct LeaderTasks {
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
    pub images: ImageService,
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

/// Starts and stops the leader's tasks. Each change of role is a pass.
struct Leadership {
    leader: Arc<LeaderTasks>,
    status: watch::Receiver<Status>,
    runner: Runner,
    is_leading: bool,
    /// The tasks of the current term.
    term: Option<Runner>,
}

impl Task for Leadership {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.status, |status| status.leading != self.is_leading).await?;
        self.is_leading = !self.is_leading;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        if self.is_leading {
            self.leader.begin_term(self.term.insert(self.runner.subgroup()));
        } else if self.term.is_some() {
            self.stop().await;
            tracing::info!("lost leadership");
        }
        Ok(Next::OnWork)
    }

    async fn stop(&mut self) {
        let Some(term) = &self.term else { return };
        term.stop().await;
        self.term = None;
        self.leader.reasons.clear();
        quorate_metrics::leader::clear();
    }
}

impl LeaderTasks {
    /// Starts the task that runs the leader's tasks whenever this node is the leader.
    pub fn spawn(self, runner: &Runner) {
        let (status, leader) = (self.store.status(), Arc::new(self));
        runner.spawn("leader", Leadership { leader, status, runner: runner.clone(), is_leading: false, term: None });
    }

    fn begin_term(self: &Arc<Self>, term: &Runner) {
        if !self.is_witness {
            // Safe mode needs these too: an operator must hear of it, and may upgrade to end it.
            term.spawn("keys", keys::KeyMaintenance(Arc::clone(self)));
            term.spawn("notifications", notifications::ProblemNotifier::new(self));
            // The task fails if the leader cannot take its next step of an [upgrade](upgrades.md).
            // Manual: problems/tasks
            term.spawn("upgrade_planner", upgrade::UpgradePlanner::new(self));
            self.spawn_controllers_after_safe_mode(term);
        }
        term.spawn("voters", self.planner.clone());
    }

    fn spawn_controllers_after_safe_mode(self: &Arc<Self>, term: &Runner) {
        if !quorate_backstop::is_paused(Component::Controllers) {
            return self.spawn_controllers(term);
        }
        let (leader, later) = (Arc::clone(self), term.clone());
        term.tracker.spawn(term.shutdown.clone().run_until_cancelled_owned(async move {
            quorate_backstop::resumed(Component::Controllers).await;
            leader.spawn_controllers(&later);
        }));
    }

    fn spawn_controllers(self: &Arc<Self>, term: &Runner) {
        let (recommendations, recommended) = watch::channel(Arc::default());
        let sampler = AutoscalerMetrics {
            client: AutoscalerClient::new(self.api.clone(), Arc::clone(&self.random)),
            tasks: term.tracker.clone(),
            metrics: self.metrics.clone(),
            snapshots: self.snapshots.clone(),
            recommended: recommendations,
            trigger: self.trigger.clone(),
            clock: Arc::clone(&self.clock),
        };
        term.spawn("autoscaler_metrics", sampler.into_task());
        term.spawn("controllers", controllers::Controllers::new(self, recommended, term));
        term.spawn("api_services", api_services::ApiServiceChecks(Arc::clone(self)));
        term.spawn("certificate_signer", certificate_signer::CertificateSigner::new(self));
        term.spawn("scheduler", scheduling::Scheduling::new(self));
        term.spawn("rebalance", rebalance::Rebalancer(Arc::clone(self)));
        // The task fails if a [standby copy](images.md#standby-copies) keeps failing.
        // Manual: problems/tasks
        term.spawn("standby_images", standby_images::StandbyCopier::new(self));
        ingress_certificates::spawn(self, term);
        term.spawn("token_secrets", token_secrets::TokenFiller::new(self));
        volumes::spawn(self, term);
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

    /// Waits until the local snapshot contains everything committed before this term.
    async fn catch_up(&self) {
        while let Err(error) = self.objects.snapshot(ReadConsistency::Linearizable).await {
            tracing::debug!(because = error.because, "leadership not confirmed yet");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn reconcile_context(&self) -> ReconcileContext<'_> {
        // The time may step at the moment at which it is confirmed, so read the quality first.
        let is_wall_confirmed = self.clock.quality() == TimeQuality::Confirmed;
        ReconcileContext { now: self.clock.now(), wall: self.clock.wall(), is_wall_confirmed, random: &*self.random }
    }

    /// Proposes a decision's operations. Returns when to reconcile again even if nothing changes.
    async fn apply_decision(&self, source: DecisionSource, decision: Decision) -> Result<Option<Instant>, ApiError> {
        let Decision { operations, wake_at, reasons } = decision;
        self.reasons.record(source, reasons);
        self.commit(operations).await?;
        Ok(wake_at)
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
