//! Node assembly: builds the subsystems and wires them together. The daemon supplies real
//! dependencies, and the simulator supplies simulated ones.

pub(crate) mod pod_host;

use std::{io, sync::Arc};

use quorate_agent::{Agent, LocalTokenSigner, Reporter};
use quorate_apiserver::{Api, ApiSettings, Caller, ClusterBackend};
use quorate_dns::{Responder, Settings as DnsSettings};
use quorate_keys::{sealer::SecretSealer, token_key::ClusterTokenKey};
use quorate_leader::{
    LeaderTasks, heartbeats::NodeHeartbeats, notifications::quorum_loss, pending_reasons::PendingReasons,
    trigger::Trigger, volumes::VolumeDeps, voters::VoterPlanner,
};
use quorate_membership::member_state;
use quorate_metrics::{reports::NodeReports, volume_usage};
use quorate_objects::pod::sysctl::SysctlPattern;
use quorate_operations::{
    calls::{VolumeCalls, service::CallService},
    replicated::{Machine, MachineShutdown},
    standby::Leases,
};
use quorate_peer::{PeerTransport, Upstream};
use quorate_proto::{clock::Clock, ids::NodeId, random::Random, rpc::cluster_status::MemberState};
use quorate_raft::Store;
use quorate_recovery::upgrade_backup;
use quorate_runtime::{Runtime, host::volume::volumes_dir};
use quorate_state::{
    cluster_config::ClusterSettings, data_dir, faults::NodeFaults, local_node::LocalNode, snapshots::Snapshots,
};
use quorate_task::{Runner, TaskRegistry};
use quorate_upgrade::{UpgradeSettings, installer::Installer, service::UpgradeService};
use quorate_worker_sync::hub::WorkerHub;
use thiserror::Error;
use tokio::sync::{OnceCell, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::pod_host::PodHost;
use crate::{
    backend::{
        cluster::NodeClusterBackend,
        kv::{KvBackend, frame_cache::FrameCache},
        node_loss::LossPredictor,
        objects::RaftObjectStore,
        problem_cache::ProblemCache,
        volumes::NodeVolumeBackend,
    },
    cache::{self, ObjectCache, SnapshotPublisher, local_overlay::LocalOverlay},
    freshness::{FreshnessCheck, StateSource},
    local::{
        docker_writers::DockerWriters,
        heartbeat::{self, HeartbeatSender},
        network::NetworkSetup,
        node_status, revocation,
        status_reporter::{AgentlessStatus, ApiReporter},
        store_gate::StoreGate,
        volume_writes::VolumeWrites,
    },
    problems::HEARTBEAT_TASK,
    projects::{self, OperationHost},
    server::{Services, pod_streams::PodStreams, request_limits::WatchLimiter},
    sources,
};

/// The dependencies that only members and witnesses have.
pub struct Replica {
    /// The Raft store.
    pub store: Store,
    /// Seals and opens secrets. A witness's key opens none.
    pub sealer: SecretSealer,
    /// Whether the node is a witness.
    pub is_witness: bool,
    /// The directory of scheduled backups, if this node writes them.
    pub backups: Option<std::path::PathBuf>,
}

/// The dependencies of every node.
pub struct NodeDeps {
    /// The local node's identity.
    pub local: LocalNode,
    /// Cluster-wide settings.
    pub settings: ClusterSettings,
    /// Transport to other nodes.
    pub links: Arc<dyn PeerTransport>,
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Finds Docker's containers that write to the host paths of pods. `None` for simulated pods.
    pub docker_writers: Option<DockerWriters>,
    /// Whether the runtime is simulated.
    pub simulated: bool,
    /// Maximum number of concurrent container starts.
    pub parallel_starts: usize,
    /// The kubelet directory, if the daemon holds it. Without it, the node has no plugins.
    pub kubelet_dir: Option<std::path::PathBuf>,
    /// The absolute path of the data directory, which holds the volumes. `None` if the runtime is simulated.
    pub data_dir: Option<std::path::PathBuf>,
    /// The machine that keeps copies of replicated volumes. `None` if the node keeps none.
    pub replica_machine: Option<Arc<dyn Machine>>,
    /// Stands in for the volumes and the backup target of a node without a data directory.
    #[cfg(feature = "simulation")]
    pub volume_model: Option<Arc<dyn quorate_operations::simulation::VolumeModel>>,
    /// Runs the steps of the operations on Compose projects.
    pub operation_host: Arc<dyn OperationHost>,
    /// Has the replicated volumes released when the machine shuts down.
    pub machine_shutdown: MachineShutdown,
    /// Gets the node's part in automatic failovers once the agent has started, unless the node is simulated.
    pub leases: Arc<OnceCell<Leases>>,
    /// Whether to check every incremental pass against a full one, and panic on a difference. Only
    /// the simulator can afford this.
    pub verify_incremental: bool,
    /// The unsafe sysctls that pods on this node may set.
    pub allowed_unsafe_sysctls: Vec<SysctlPattern>,
    /// The DNS responder and its settings. `None` in a single-process simulated cluster.
    pub dns: Option<(Responder, Arc<DnsSettings>)>,
    /// The pod network. `None` for simulated pods.
    pub pod_network: Option<NetworkSetup>,
    /// The installation that `quorate upgrade` changes. `None` for a node without a data directory.
    pub upgrades: Option<UpgradeSettings>,
    /// Receives the health of the node's background tasks.
    pub task_registry: TaskRegistry,
    /// The faults that the node reports in its status.
    pub faults: NodeFaults,
    /// The port of the kubelet API, which the node reports in its status.
    pub kubelet_port: watch::Sender<Option<u16>>,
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
    Replica(#[from] quorate_state::snapshots::CacheError),
    /// The proxy cannot listen.
    #[error("failed to start the service proxy")]
    Proxy(#[source] io::Error),
}

/// A running member or witness. Cheap to clone.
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
    /// The leader.
    pub upstream: Upstream,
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
    pub fn start(
        deps: NodeDeps,
        replica: Replica,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Result<Self, StartError> {
        let Replica { store, sealer, is_witness, backups } = replica;
        let runner = &Runner::new(tasks, &deps.task_registry, shutdown);
        let (snapshots, objects) = start_cache(&store, &sealer, runner)?;
        let upstream = watch_leader(&store, runner);
        let runs_sources = !is_witness && !deps.simulated;
        let operation_host = (!is_witness).then(|| Arc::clone(&deps.operation_host));
        let NodeDeps { local, settings, links, clock, random, .. } = &deps;
        let (member_state, rejected) = member_state::spawn(local.node, snapshots.clone(), runner);
        let planner = VoterPlanner::new(
            store.clone(),
            snapshots.clone(),
            Arc::clone(links),
            Arc::clone(clock),
            Arc::clone(random),
        );
        let (trigger, timing_source) = (Trigger::default(), store.clone());
        let heartbeats =
            Arc::new(NodeHeartbeats::new(move || heartbeat::lost_after(timing_source.timing()), trigger.clone()));
        let host = PodHost::new(&deps, snapshots.clone(), upstream.clone(), Arc::new(objects.clone()), runner);
        let (agent, images) = (Arc::clone(&host.agent), host.images.clone());
        let reports =
            NodeReports::new(host.metrics.clone(), Some(store.clone()), runner.registry.clone(), Arc::clone(clock));
        let (volume_host, leases) = (Arc::clone(&host.volume_host), Arc::clone(&deps.leases));
        let (own, standbys) = (local.node, host.metrics.standbys.clone());
        runner.spawn_on_change("sole_voter", store.status(), move |status| {
            let status = status.borrow_and_update();
            let mut voters = status.members.iter().filter(|member| member.voter);
            standbys.set_needed_for_quorum(voters.clone().count() < 3 && voters.any(|voter| voter.id == own));
        });
        let volume_calls = CallService::new(Arc::new(objects.clone()), Arc::clone(clock), Arc::clone(random));
        let reasons = Arc::new(PendingReasons::default());
        let upgrades = UpgradeService::new(
            local.node,
            local.version,
            Arc::clone(links),
            deps.upgrades.clone(),
            Some(Arc::new(objects.clone())),
        );
        let self_test = host.self_test.clone();
        let outcomes = (deps.pod_network.is_some() && !is_witness).then(|| self_test.settled());
        let data = backups.as_deref().and_then(std::path::Path::parent);
        let save_backup = data.map(|data| upgrade_backup::saver(data, &store, &sealer, clock));
        if let Some(installer) =
            Installer::new(&upgrades, settings.cluster_id, snapshots.clone(), upstream.clone(), outcomes, save_backup)
        {
            installer.spawn(runner);
        }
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
            backups,
            planner: planner.clone(),
            member_state: member_state.clone(),
            agent: Arc::clone(&agent),
            metrics: host.metrics.clone(),
            reports: reports.clone(),
            reasons: Arc::clone(&reasons),
            problem_cache: ProblemCache::default(),
            loss_predictor: LossPredictor::default(),
            faults: deps.faults.clone(),
            volumes: NodeVolumeBackend {
                data_dir: deps.data_dir.clone(),
                #[cfg(feature = "simulation")]
                model: deps.volume_model.clone(),
                reports: reports.clone(),
                random: Arc::clone(random),
            },
            images: images.clone(),
            upgrades: upgrades.clone(),
            task_registry: runner.registry.clone(),
            clock: Arc::clone(clock),
            random: Arc::clone(random),
        };
        let cluster_backend: Arc<dyn ClusterBackend> = Arc::new(cluster_backend);
        let api = Api::new(
            Arc::new(objects.clone()),
            Arc::clone(&cluster_backend),
            Arc::new(KvBackend::new(store.clone())),
            Arc::clone(clock),
            Arc::clone(random),
            ApiSettings {
                build_id: quorate_host::version::version().split_once('+').map_or("", |(_, build_id)| build_id),
                cluster: settings.cluster_id,
                service_range: (settings.service_range.network(), settings.service_range.prefix_len()),
            },
        );
        runner.spawn(
            "revocation",
            revocation::Revocation { access: Arc::clone(api.access()), snapshots: snapshots.clone() },
        );
        let reporter: Arc<dyn Reporter> = Arc::new(ApiReporter::new(
            api.clone(),
            Caller::Node { id: local.node, name: Some(local.name.clone()) },
            Arc::clone(random),
        ));

        let token_key = Arc::new(ClusterTokenKey::new(sealer.clone(), snapshots.clone()));
        let tokens = Arc::new(LocalTokenSigner {
            key: Arc::clone(&token_key) as _,
            clock: Arc::clone(clock),
            random: Arc::clone(random),
        });
        let (leader_contact, previous_leader) = watch::channel(None);
        let leader_tasks = LeaderTasks {
            api: api.clone(),
            cluster: cluster_backend,
            store: store.clone(),
            objects: Arc::new(objects.clone()),
            snapshots: snapshots.clone(),
            heartbeats: Arc::clone(&heartbeats),
            previous_leader,
            trigger,
            metrics: host.metrics.clone(),
            images: images.clone(),
            reasons,
            token_key,
            sealer,
            is_witness,
            planner,
            upgrades: upgrades.clone(),
            volumes: VolumeDeps {
                calls: VolumeCalls::for_leader(volume_calls.clone()),
                images: Arc::new(images.clone()),
                data_dir: deps.data_dir.clone(),
                #[cfg(feature = "simulation")]
                model: deps.volume_model.clone(),
            },
            verify_incremental: deps.verify_incremental,
            clock: Arc::clone(clock),
            random: Arc::clone(random),
        };
        // A witness cannot decrypt the settings.
        if !is_witness {
            runner.spawn("quorum_notifications", quorum_loss::QuorumNotifier::new(leader_tasks.clone()));
        }
        leader_tasks.spawn(runner);

        let (beats, name) = (Arc::clone(&heartbeats), local.name.clone());
        let sender = HeartbeatSender {
            status: store.status(),
            links: Arc::clone(links),
            local: local.clone(),
            record_local: Box::new(move |now| beats.record_heartbeat(&name, now)),
            leader_contact,
            clock: Arc::clone(clock),
        };
        runner.spawn(HEARTBEAT_TASK, sender);
        runner.spawn("store_gate", StoreGate { store: store.clone(), snapshots: snapshots.clone() });
        let faults = deps.faults.clone();
        let source = StateSource::Replica { store: store.clone(), objects: objects.clone() };
        FreshnessCheck::spawn(source, upstream.clone(), deps.pod_network.as_ref(), faults.clone(), runner);

        let pods = PodStreams {
            api: api.clone(),
            name: local.name.clone(),
            agent: Arc::clone(&agent),
            links: Arc::clone(links),
            snapshots: snapshots.clone(),
        };
        let random = Arc::clone(random);
        let (own, links, clock, workers) = (local.node, Arc::clone(links), Arc::clone(clock), WorkerHub::default());
        let (overlay, route_progress) = if is_witness {
            let status =
                AgentlessStatus::new(deps.status_sender(snapshots.clone(), reporter), node_status::witness_patch);
            runner.spawn("node_status", status);
            host.start_without_pods()
        } else {
            if let Some(data_dir) = &deps.data_dir {
                volume_usage::spawn(&reports, data_dir, Arc::clone(&reporter), &deps.faults, runner);
                let volumes = volumes_dir(&data_dir::pods_dir(data_dir));
                let writes = VolumeWrites::new(volumes, store.clone(), snapshots.clone(), Arc::clone(&deps.random));
                // The task fails if a member cannot watch its local volumes for the [rollback
                // check](recovery.md#copied-data-directory), for example for lack of inotify instances.
                // Manual: problems/tasks
                runner.spawn("volume_writes", writes);
            }
            let calls = VolumeCalls::for_member(volume_calls.clone(), own);
            host.start(deps, member_state.clone(), (reporter, Arc::clone(&tokens) as _), calls, Some(workers.clone()))?
        };
        let services = Services {
            api,
            links,
            pods,
            store,
            proxy: route_progress.proxy.clone(),
            snapshots: snapshots.clone(),
            objects: objects.clone(),
            route_progress,
            images,
            upgrades,
            reports,
            heartbeats,
            workers,
            tokens,
            volume_calls: (!is_witness).then_some(volume_calls),
            volume_host,
            leases,
            self_test,
            faults,
            tunnels: Arc::default(),
            clock,
            watch_limiter: WatchLimiter::default(),
            frames: FrameCache::default(),
        };
        services.spawn_worker_hub(own, upstream.clone(), runner);
        if let Some(host) = operation_host {
            projects::spawn(services.clone(), host, Arc::clone(&random), runner);
        }
        if runs_sources {
            sources::spawn(services.clone(), random, runner);
        }
        Ok(Self { services, snapshots, overlay, objects, upstream, member_state, rejected, agent })
    }
}

/// Loads the store's objects, and keeps them current.
fn start_cache(
    store: &Store,
    sealer: &SecretSealer,
    runner: &Runner,
) -> Result<(Snapshots, RaftObjectStore), StartError> {
    let mut cache = ObjectCache::new(store.clone(), sealer.clone());
    let first = cache.load()?;
    let (revision, reached) = watch::channel(first.revision());
    let (sender, snapshots) = watch::channel(Arc::new(first));
    let watches = cache::watch_router::WatchRouter::default();
    let publisher = SnapshotPublisher { snapshots: sender, revision, watches: watches.clone() };
    runner.spawn("object_cache", cache::CacheTask { cache, publisher, shutdown: runner.shutdown.clone() });
    Ok((snapshots.clone(), RaftObjectStore::new(store.clone(), snapshots, reached, watches, sealer.clone())))
}

/// Returns a channel that changes only when the leader does.
fn watch_leader(store: &Store, runner: &Runner) -> Upstream {
    let (sender, leader) = watch::channel::<Option<NodeId>>(None);
    runner.spawn_on_change("leader_watch", store.status(), move |status| {
        let leader = status.borrow_and_update().leader;
        sender.send_if_modified(|known| std::mem::replace(known, leader) != leader);
    });
    leader
}
