//! Node assembly: builds the subsystems and wires them together. The daemon supplies real
//! dependencies, and the simulator supplies simulated ones.
//!
//! Invariant: the agent does not start until the local snapshot contains this node's Node object
//! with its current ID. An empty store, or one that is still catching up and shows old state, is
//! therefore never read as an instruction to stop all pods.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use quorate_agent::{Agent, EndpointDrain, ImagePeers, LocalEndpoint, NetworkGate, Reporter, Runtime};
use quorate_apiserver::{Api, ApiSettings, Caller};
use quorate_dns::{Responder, Settings as DnsSettings};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::Clock, error::chain, ids::NodeId, kv::txn::Revision, random::Random, rpc::cluster_status::MemberState,
};
use quorate_raft::Store;
use thiserror::Error;
use tokio::sync::{OnceCell, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    backend::{
        cluster::NodeClusterBackend,
        images::{self, ImageService},
        kv::{KvBackend, frame_cache::FrameCache},
        objects::RaftObjectStore,
    },
    cache::{self, SnapshotPublisher, Snapshots, agent_view, local_overlay::LocalOverlay},
    cluster_config::ClusterSettings,
    leader::{LeaderTasks, heartbeats::NodeHeartbeats, pending_reasons::PendingReasons, voters::VoterPlanner},
    local::{
        LocalNode,
        endpoint_drain::{DrainCoordinator, RouteProgress},
        heartbeat,
        network::{NetworkSetup, NetworkStatus, PolicyGate, first_of_each_family},
        revocation,
        service_sync::ServiceSync,
        status_reporter::{self, ApiReporter},
    },
    membership::{cluster_secrets::SecretSealer, member_state, registration, token_key::ClusterTokenKey},
    metrics::{MetricsReader, reports::NodeReports},
    peer::{PeerTransport, proxy_tunnel::LinkTunnel},
    reconcile_loop::Trigger,
    server::{Services, memory_limit::RequestReceiver, pod_streams::PodStreams, watch_limit::WatchLimiter},
    task::{self, OnChange},
};

/// Dependencies of a [`Node`].
pub struct NodeDeps {
    /// The local node's identity.
    pub local: LocalNode,
    /// Cluster-wide settings.
    pub settings: ClusterSettings,
    /// Seals and opens secrets.
    pub sealer: SecretSealer,
    /// The Raft store.
    pub store: Store,
    /// Transport to other nodes.
    pub links: Arc<dyn PeerTransport>,
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Whether the runtime is simulated.
    pub simulated: bool,
    /// Maximum number of concurrent container starts.
    pub parallel_starts: usize,
    /// Whether to check every incremental pass against a full one, and panic on a difference. Only
    /// the simulator can afford this.
    pub verify_incremental: bool,
    /// The DNS responder and its settings. `None` in a single-process simulated cluster.
    pub dns: Option<(Responder, Arc<DnsSettings>)>,
    /// The pod network. `None` for simulated pods.
    pub pod_network: Option<NetworkSetup>,
    /// Time source.
    pub clock: Arc<dyn Clock>,
    /// Source of IDs, names and secrets.
    pub random: Arc<dyn Random>,
}

/// A node startup error.
#[derive(Debug, Error)]
pub enum StartError {
    /// The store's contents cannot be loaded.
    #[error("failed to load this node's store")]
    Replica(#[from] cache::CacheError),
    /// The proxy cannot listen.
    #[error("failed to start the service proxy")]
    Proxy(#[source] io::Error),
}

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    /// Serves incoming streams.
    pub services: Services,
    /// The latest object snapshot.
    pub snapshots: Snapshots,
    /// The state from which DNS records and routes are derived.
    pub overlay: LocalOverlay,
    /// The object store, used to admit joining nodes.
    pub objects: RaftObjectStore,
    /// This node's membership state.
    pub member_state: watch::Receiver<MemberState>,
    /// Set to `true` when all reachable peers reject this node as a non-member.
    pub rejected: watch::Sender<bool>,
    /// The agent, which starts once this node is registered.
    pub agent: Arc<OnceCell<Agent>>,
}

impl Node {
    /// Builds and starts the subsystems. They stop when `shutdown` is cancelled, after which
    /// `tasks` drains.
    ///
    /// # Errors
    /// Fails if the store's contents cannot be loaded, or the proxy cannot listen.
    pub fn start(deps: NodeDeps, tasks: &TaskTracker, shutdown: &CancellationToken) -> Result<Self, StartError> {
        let NodeDeps { local, settings, sealer, store, links, runtime, .. } = &deps;
        let first = cache::load(store)?;
        let (revision_tx, reached) = watch::channel(first.revision());
        let (sender, snapshots) = watch::channel(Arc::new(first));
        let watches = cache::watch_router::WatchRouter::default();
        let publisher = SnapshotPublisher { snapshots: sender, revision: revision_tx, watches: watches.clone() };
        let (cache_store, cache_shutdown) = (store.clone(), shutdown.clone());
        task::spawn(tasks, "object_cache", async move {
            if let Err(error) = cache::run(cache_store, publisher, cache_shutdown.clone()).await {
                // The downstream watches close, which stops everything that acts on the snapshots.
                tracing::error!(error = %chain(&error), "object cache failed; shutting down");
                cache_shutdown.cancel();
            }
        });

        let (sender, member_state) = watch::channel(MemberState::Member);
        let (rejected, rejections) = watch::channel(false);
        task::spawn(
            tasks,
            "member_state",
            member_state::run(local.node, snapshots.clone(), rejections, sender, shutdown.clone()),
        );
        let (clock, random) = (Arc::clone(&deps.clock), Arc::clone(&deps.random));
        let planner = VoterPlanner::new(store.clone(), snapshots.clone(), Arc::clone(links), clock, random);

        let trigger = Trigger::new();
        let timing_source = store.clone();
        let heartbeats =
            Arc::new(NodeHeartbeats::new(move || heartbeat::lost_after(timing_source.timing()), trigger.clone()));
        let objects = RaftObjectStore::new(store.clone(), snapshots.clone(), reached, watches);
        let agent = Arc::new(OnceCell::new());
        let metrics = MetricsReader {
            local: local.clone(),
            agent: Arc::clone(&agent),
            snapshots: snapshots.clone(),
            links: Arc::clone(links),
        };
        let reports = NodeReports::new(metrics.clone(), store.clone(), Arc::clone(&deps.clock));
        let reasons = Arc::new(PendingReasons::default());
        let images = ImageService::new(
            images::ImageServiceDeps {
                local_id: local.node,
                name: local.name.clone(),
                objects: objects.clone(),
                snapshots: snapshots.clone(),
                links: Arc::clone(links),
                agent: Arc::clone(&agent),
                clock: Arc::clone(&deps.clock),
                random: Arc::clone(&deps.random),
            },
            tasks,
            shutdown,
        );
        let cluster_backend = NodeClusterBackend {
            cluster: settings.cluster_id,
            own: local.node,
            name: local.name.clone(),
            addresses: local.addresses.clone(),
            simulated: deps.simulated,
            objects: objects.clone(),
            store: store.clone(),
            snapshots: snapshots.clone(),
            heartbeats: Arc::clone(&heartbeats),
            links: Arc::clone(links),
            sealer: sealer.clone(),
            planner: planner.clone(),
            member_state: member_state.clone(),
            agent: Arc::clone(&agent),
            metrics: metrics.clone(),
            reports: reports.clone(),
            reasons: Arc::clone(&reasons),
            images: images.clone(),
            clock: Arc::clone(&deps.clock),
            random: Arc::clone(&deps.random),
        };
        let api = Api::new(
            Arc::new(objects.clone()),
            Arc::new(cluster_backend),
            Arc::new(KvBackend::new(store.clone())),
            Arc::clone(&deps.clock),
            Arc::clone(&deps.random),
            ApiSettings {
                build_id: crate::version::version().split_once('+').map_or("", |(_, build_id)| build_id),
                cluster: settings.cluster_id,
                service_range: (settings.service_range.network(), settings.service_range.prefix_len()),
            },
        );
        let revocation = revocation::run(Arc::clone(api.access()), snapshots.clone(), shutdown.clone());
        task::spawn(tasks, "revocation", revocation);
        let reporter: Arc<dyn Reporter> = Arc::new(ApiReporter::new(
            api.clone(),
            Caller::Node { id: local.node, name: Some(local.name.clone()) },
            Arc::clone(&deps.random),
        ));

        let (leader_contact, previous_leader) = watch::channel(None);
        let leader_tasks = LeaderTasks {
            api: api.clone(),
            store: store.clone(),
            objects: Arc::new(objects.clone()),
            snapshots: snapshots.clone(),
            heartbeats: Arc::clone(&heartbeats),
            previous_leader,
            trigger,
            metrics,
            reasons,
            token_key: Arc::new(ClusterTokenKey::new(sealer.clone(), snapshots.clone())),
            planner,
            verify_incremental: deps.verify_incremental,
            clock: Arc::clone(&deps.clock),
            random: Arc::clone(&deps.random),
        };
        task::spawn(tasks, "leader", leader_tasks.run(shutdown.clone()));

        let (data_plane, proxy, network) = match &deps.pod_network {
            Some(setup) => {
                let streams = LinkTunnel::new(Arc::clone(links), snapshots.clone());
                let started = setup.start(local, streams, Arc::clone(&deps.random), tasks, shutdown);
                let (data_plane, proxy, status) = started.map_err(StartError::Proxy)?;
                (Some(data_plane), Some(proxy), Some(status))
            }
            None => (None, None, None),
        };
        let (enforced, enforced_rx) = watch::channel(Default::default());
        let gate = |status| Arc::new(PolicyGate { snapshots: snapshots.clone(), enforced: enforced_rx, status }) as _;
        let network_gate = network.clone().map(gate);
        let (route, revision) = watch::channel(Revision(0));
        let routed = RouteProgress { revision, proxy: proxy.clone() };
        let pods = PodStreams {
            api: api.clone(),
            name: local.name.clone(),
            agent: Arc::clone(&agent),
            links: Arc::clone(links),
            snapshots: snapshots.clone(),
        };
        let services = Services {
            api,
            links: Arc::clone(links),
            pods,
            store: store.clone(),
            proxy,
            snapshots: snapshots.clone(),
            route_progress: routed.clone(),
            images: images.clone(),
            reports,
            heartbeats: Arc::clone(&heartbeats),
            clock: Arc::clone(&deps.clock),
            receiver: RequestReceiver::default(),
            watch_limiter: WatchLimiter::new(crate::server::watch_limit::MAX_WATCHES),
            frames: FrameCache::default(),
        };

        let (clock, name) = (Arc::clone(&deps.clock), local.name.clone());
        let record_heartbeat = move || heartbeats.record_heartbeat(&name, clock.now());
        let clock = Arc::clone(&deps.clock);
        let on_leader_response = move |leader| {
            leader_contact.send_replace(Some((leader, clock.now())));
        };
        let heartbeat_task = heartbeat::run(
            store.clone(),
            Arc::clone(links),
            local.node,
            local.incarnation,
            record_heartbeat,
            on_leader_response,
            shutdown.clone(),
        );
        task::spawn(tasks, "heartbeat", heartbeat_task);

        let (presence, local_endpoints) = watch::channel(Vec::new());
        let overlay = LocalOverlay::new(snapshots.clone(), local_endpoints);
        match deps.dns.clone() {
            Some((responder, settings)) => {
                let (node, clock) = (local.name.clone(), Arc::clone(&deps.clock));
                let dns_address = deps.settings.dns_address();
                let service_sync =
                    ServiceSync { node, responder, settings, dns_address, data_plane, routed: route, enforced, clock };
                let registered = wait_until_registered(local.node, snapshots.clone());
                task::spawn(tasks, "service_sync", service_sync.run(overlay.clone(), registered, shutdown.clone()));
            }
            // Without DNS and routes, the routed revision is simply the snapshot's revision.
            None => task::spawn(tasks, "route_progress", publish_revisions(snapshots.clone(), route, shutdown.clone())),
        }
        let (drain_coordinator, drain_handle) =
            DrainCoordinator::new(local.node, routed, Arc::clone(links), snapshots.clone());
        task::spawn(tasks, "endpoint_drain", drain_coordinator.run(shutdown.clone()));

        let (sender, agent_snapshots) = watch::channel(Arc::clone(&snapshots.borrow()));
        task::spawn(
            tasks,
            "agent_view",
            agent_view::run(local.name.clone(), snapshots.clone(), member_state.clone(), sender, shutdown.clone()),
        );
        let (runtime, withdrawal, peers) = (Arc::clone(runtime), Arc::new(drain_handle), Arc::new(images));
        let agent_task = AgentTask {
            runtime,
            reporter,
            withdrawal,
            peers,
            agent: Arc::clone(&agent),
            agent_snapshots,
            presence,
            network,
            network_gate,
            tasks: tasks.clone(),
        };
        task::spawn(tasks, "node_status", agent_task.run(deps, snapshots.clone(), shutdown.clone()));
        Ok(Self { services, snapshots, overlay, objects, member_state, rejected, agent })
    }
}

impl NodeDeps {
    fn agent_config(&self) -> quorate_agent::Config {
        let dual_stack = self.pod_network.as_ref().map(|setup| setup.network.dual_stack).unwrap_or_default();
        let (host_address, host) = match first_of_each_family(&self.local.addresses)[..] {
            [IpAddr::V4(ipv4), IpAddr::V6(ipv6)] if dual_stack.is_enabled() => (ipv4, Some(ipv6)),
            [IpAddr::V4(ipv4), ..] => (ipv4, None),
            [IpAddr::V6(ipv6), ..] => (Ipv4Addr::LOCALHOST, Some(ipv6)),
            [] => (Ipv4Addr::LOCALHOST, None),
        };
        quorate_agent::Config {
            cluster: self.settings.cluster_id,
            node: self.local.name.clone(),
            host_address,
            ipv6: quorate_agent::Ipv6Config { host, dual_stack },
            dns: self.settings.dns_address(),
            zone: self.settings.zone.clone(),
            drain: quorate_agent::Config::DRAIN_TIMEOUT,
            parallel_starts: self.parallel_starts,
        }
    }
}

/// Dependencies of the agent task.
struct AgentTask {
    runtime: Arc<dyn Runtime>,
    reporter: Arc<dyn Reporter>,
    withdrawal: Arc<dyn EndpointDrain>,
    peers: Arc<dyn ImagePeers>,
    agent: Arc<OnceCell<Agent>>,
    /// The agent's view of the cluster state.
    agent_snapshots: Snapshots,
    /// Channel on which the agent publishes the state of its pods.
    presence: watch::Sender<Vec<LocalEndpoint>>,
    network: Option<NetworkStatus>,
    network_gate: Option<Arc<dyn NetworkGate>>,
    tasks: TaskTracker,
}

impl AgentTask {
    /// Waits until this node is registered, then runs the agent and reports the node's status.
    async fn run(self, deps: NodeDeps, snapshots: Snapshots, shutdown: CancellationToken) {
        let registered = wait_until_registered(deps.local.node, self.agent_snapshots.clone());
        if shutdown.run_until_cancelled(registered).await != Some(true) {
            return;
        }
        let for_agent = quorate_agent::AgentDependencies {
            config: deps.agent_config(),
            runtime: self.runtime,
            snapshots: self.agent_snapshots,
            reporter: Arc::clone(&self.reporter),
            withdrawal: self.withdrawal,
            network_gate: self.network_gate,
            peers: self.peers,
            token_key: Arc::new(ClusterTokenKey::new(deps.sealer.clone(), snapshots.clone())),
            presence: self.presence,
            verify_incremental: deps.verify_incremental,
            clock: Arc::clone(&deps.clock),
            random: Arc::clone(&deps.random),
        };
        let agent = Agent::start(for_agent, &self.tasks, &shutdown);
        let agent = self.agent.get_or_init(async || agent).await;
        let (own, reporter, clock) = (&deps.local, &*self.reporter, &*deps.clock);
        status_reporter::sync_node_status(own, snapshots, agent, self.network, reporter, clock, &shutdown).await;
    }
}

/// Publishes the revision of each new snapshot.
async fn publish_revisions(mut snapshots: Snapshots, revision: watch::Sender<Revision>, shutdown: CancellationToken) {
    let mut passes = OnChange::new(&shutdown);
    while passes.next_pass(snapshots.changed()).await {
        revision.send_replace(snapshots.borrow_and_update().revision());
    }
}

/// Waits until a snapshot contains this node's Node object. Returns `false` if the channel closes
/// first. Matches by ID, because the name may still belong to this node's identity from before a
/// data loss, or to another machine.
async fn wait_until_registered(own: NodeId, mut snapshots: Snapshots) -> bool {
    let has_own = |snapshot: &Arc<Snapshot>| registration::name_of(snapshot, own).is_some();
    snapshots.wait_for(has_own).await.is_ok()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_objects::{kinds::NODES, object::Object};
    use quorate_proto::{ids::ClusterId, kv::txn::Txn};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn registration_is_matched_by_id_not_by_name() {
        let shown = |id| {
            let spec = json!({"providerID": registration::provider_id(ClusterId(7), NodeId(id))});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": spec});
            let document = Object::from_value(node).unwrap().to_document();
            let mut snapshot = Snapshot::default();
            snapshot.commit(&Txn::new().create(NODES.key(None, "n2").unwrap(), document)).unwrap();
            Arc::new(snapshot)
        };
        let (sender, snapshots) = watch::channel(shown(2));
        assert_eq!(wait_until_registered(NodeId(9), snapshots.clone()).now_or_never(), None);
        sender.send_replace(shown(9));
        assert!(wait_until_registered(NodeId(9), snapshots).await);
    }
}
