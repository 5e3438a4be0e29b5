//! Worker assembly: a node that runs pods without a store, an API server or the cluster's keys.
//!
//! Its snapshots come from a member's filtered view instead of the log, so the agent, DNS and the
//! data plane above them are those of a member.

pub(crate) mod local_copy;
mod member_client;
mod subscription;
mod view_store;

use std::sync::Arc;

use quorate_agent::Agent;
use quorate_membership::member_state;
use quorate_metrics::{reports::NodeReports, volume_usage};
use quorate_operations::calls::VolumeCalls;
use quorate_peer::Upstream;
use quorate_proto::{
    ids::NodeId,
    kv::{key::Key, txn::Document},
    rpc::cluster_status::MemberState,
};
use quorate_state::snapshots::Snapshots;
use quorate_task::Runner;
use quorate_upgrade::{installer::Installer, service::UpgradeService};
use tokio::sync::{OnceCell, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use self::local_copy::LocalStorage;
use self::{local_copy::LocalCopy, member_client::MemberClient, subscription::Subscription, view_store::ViewStore};
use crate::{
    cache::local_overlay::LocalOverlay,
    freshness::{FreshnessCheck, StateSource},
    node::{NodeDeps, StartError, pod_host::PodHost},
    server::worker_services::WorkerServices,
};

/// The dependencies of a [`Worker`] beyond those of every node.
pub struct WorkerDeps {
    /// The members to try until the worker has a view.
    pub seeds: Vec<NodeId>,
    /// Holds the local copy. Without it, the worker runs no pod until it has reached a member.
    pub storage: Option<Arc<dyn LocalStorage>>,
    /// Selects the shared objects to keep. `None` keeps all.
    pub filter: Option<ViewFilter>,
}

/// Decides whether a worker keeps an object that its own pods do not need. Load generators use it to
/// run many workers on one machine.
pub type ViewFilter = fn(&Key, &Document) -> bool;

/// A running worker. Cheap to clone.
#[derive(Clone)]
pub struct Worker {
    /// Serves incoming streams.
    pub services: WorkerServices,
    /// The worker's view of the cluster.
    pub snapshots: Snapshots,
    /// The state from which DNS records and routes are derived.
    pub overlay: LocalOverlay,
    /// The member that serves the view.
    pub upstream: Upstream,
    /// This node's membership state.
    pub member_state: watch::Receiver<MemberState>,
    /// Set to `true` when all reachable peers reject this node.
    pub rejected: watch::Sender<bool>,
    /// The agent, which starts once the view contains this node.
    pub agent: Arc<OnceCell<Agent>>,
}

impl Worker {
    /// Builds and starts the subsystems. They stop when `shutdown` is cancelled, after which `tasks`
    /// drains.
    ///
    /// # Errors
    /// Fails if the proxy cannot listen.
    pub fn start(
        deps: NodeDeps,
        WorkerDeps { seeds, storage, filter }: WorkerDeps,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Result<Self, StartError> {
        let (own, links) = (deps.local.node, Arc::clone(&deps.links));
        let runner = &Runner::new(tasks, &deps.task_registry, shutdown);
        let copy = LocalCopy::load(storage.clone());
        let (views, snapshots) = watch::channel(Arc::new(copy.snapshot().clone()));
        let (member, upstream) = watch::channel(None);
        let (member_state, rejected) = member_state::spawn(own, snapshots.clone(), runner);
        let client = MemberClient::new(
            Arc::clone(&links),
            upstream.clone(),
            snapshots.clone(),
            storage,
            Arc::clone(&deps.clock),
        );
        let client = Arc::new(client);
        let host =
            PodHost::new(&deps, snapshots.clone(), upstream.clone(), Arc::new(ViewStore(snapshots.clone())), runner);
        let (agent, images, metrics) = (Arc::clone(&host.agent), host.images.clone(), host.metrics.clone());
        let reports = NodeReports::new(metrics.clone(), None, runner.registry.clone(), Arc::clone(&deps.clock));
        let (local, cluster, simulated) = (deps.local.clone(), deps.settings.cluster_id, deps.simulated);
        let upgrades = UpgradeService::new(local.node, local.version, Arc::clone(&links), deps.upgrades.clone(), None);
        let self_test = host.self_test.clone();
        let outcomes = deps.pod_network.is_some().then(|| self_test.settled());
        if let Some(installer) = Installer::new(&upgrades, cluster, snapshots.clone(), upstream.clone(), outcomes, None)
        {
            installer.spawn(runner);
        }
        if let Some(data_dir) = &deps.data_dir {
            volume_usage::spawn(&reports, data_dir, Arc::clone(&client) as _, &deps.faults, runner);
        }
        let network = deps.pod_network.as_ref();
        FreshnessCheck::spawn(StateSource::Subscription, upstream.clone(), network, deps.faults.clone(), runner);
        let (volume_host, leases) = (Arc::clone(&host.volume_host), Arc::clone(&deps.leases));
        let calls = VolumeCalls::for_worker(Arc::clone(&links), upstream.clone());
        let (overlay, routes) =
            host.start(deps, member_state.clone(), (Arc::clone(&client) as _, client), calls, None)?;
        let subscription = Subscription {
            own,
            seeds,
            links: Arc::clone(&links),
            copy,
            filter,
            views,
            member,
            routes: routes.clone(),
            saved_at: tokio::time::Instant::now(),
            backoff: subscription::BACKOFF,
        };
        runner.spawn("subscription", subscription);
        let limited = crate::server::limited_api::LimitedApi {
            local,
            cluster,
            simulated,
            snapshots: snapshots.clone(),
            upstream: upstream.clone(),
            member_state: member_state.clone(),
            links,
            self_test,
            task_registry: runner.registry.clone(),
        };
        let services = WorkerServices {
            limited,
            agent: Arc::clone(&agent),
            images,
            upgrades,
            metrics,
            reports,
            volume_host,
            leases,
            proxy: routes.proxy,
        };
        Ok(Self { services, snapshots, overlay, upstream, member_state, rejected, agent })
    }
}
