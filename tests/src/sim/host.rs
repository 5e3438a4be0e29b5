//! Simulated host: an in-memory disk, simulated containers, and a node daemon that can be stopped,
//! killed and started.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use ipnet::Ipv4Net;
use quorate_keys::sealer::SecretSealer;
use quorate_mesh::ClusterKey;
use quorate_node::{
    node::{Node, NodeDeps, Replica},
    peer::raft_transport::RaftNetwork,
    server::Services,
    worker::{Worker, WorkerDeps},
};
use quorate_objects::{node_role::NodeRole, snapshot::Snapshot};
use quorate_operations::replicated::MachineShutdown;
use quorate_proto::{ids::NodeId, random::Random as _};
use quorate_raft::{Config, MemoryEngine, Storage, Store, Timing};
use quorate_runtime::{
    Container, Role, RunState, Runtime as _,
    simulated::{Behaviour, Config as RuntimeConfig, Simulated},
};
use quorate_state::{faults::NodeFaults, local_node::LocalNode};
use quorate_task::TaskRegistry;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    INITIAL_KEY,
    clock::{SimClock, SimEnvironment, SimRandom},
    credentials::CredentialManager,
    local_storage::MemoryStorage,
    network::{SimLinks, StreamServer},
    replication::Daemon,
};

/// Number of CPUs of a simulated host.
const CPUS: u32 = 4;
/// Memory of a simulated host, in bytes.
const MEMORY: u64 = 8 << 30;

/// A simulated host.
pub struct Host {
    id: NodeId,
    name: String,
    role: NodeRole,
    pod_range: Ipv4Net,
    /// The store of a member or witness.
    disk: MemoryEngine,
    /// The key file, which survives a power loss.
    key: watch::Sender<ClusterKey>,
    /// The local copy of a worker.
    local_storage: Arc<MemoryStorage>,
    /// The members that a worker knows from its join.
    seeds: Vec<NodeId>,
    runtime: Arc<Simulated>,
    incarnation: u64,
    running: Option<RunningDaemon>,
}

/// A running daemon.
struct RunningDaemon {
    node: RunningNode,
    tasks: TaskTracker,
    stop: CancellationToken,
}

enum RunningNode {
    /// A member or a witness.
    Replica(Box<Node>, SecretSealer),
    Worker(Box<Worker>),
}

impl RunningNode {
    fn snapshots(&self) -> &watch::Receiver<Arc<Snapshot>> {
        match self {
            Self::Replica(node, _) => &node.snapshots,
            Self::Worker(worker) => &worker.snapshots,
        }
    }

    fn server(&self) -> StreamServer {
        match self {
            Self::Replica(node, _) => StreamServer::Replica(Arc::new(node.services.clone())),
            Self::Worker(worker) => StreamServer::Worker(Arc::new(worker.services.clone())),
        }
    }
}

impl Host {
    pub(super) fn new(id: NodeId, name: &str, role: NodeRole, pod_range: Ipv4Net, clock: &Arc<SimClock>) -> Self {
        let host = Self {
            id,
            name: name.to_owned(),
            role,
            pod_range,
            disk: MemoryEngine::new(),
            key: watch::Sender::new(ClusterKey::from_bytes(INITIAL_KEY)),
            local_storage: Arc::default(),
            seeds: Vec::new(),
            runtime: runtime(name, pod_range, clock),
            incarnation: 0,
            running: None,
        };
        host.store_key(&ClusterKey::from_bytes(INITIAL_KEY));
        host
    }

    /// Stores the key that a grant contains: the cluster key for a member, and a derived key otherwise.
    pub(super) fn store_key(&self, cluster_key: &ClusterKey) {
        self.key.send_replace(match self.role {
            NodeRole::Member => cluster_key.clone(),
            NodeRole::Worker | NodeRole::Witness => cluster_key.derive(&format!("node-key/{}", self.id)),
        });
    }

    pub(super) fn set_seeds(&mut self, seeds: Vec<NodeId>) {
        self.seeds = seeds;
    }

    /// Returns the node's role.
    #[must_use]
    pub const fn role(&self) -> NodeRole {
        self.role
    }

    /// Returns whether a worker has ever written `text` to its local storage.
    #[must_use]
    pub fn has_ever_stored(&self, text: &str) -> bool {
        self.local_storage.has_ever_contained(text)
    }

    /// Returns the UIDs of the pods that have a running container.
    #[must_use]
    pub fn running_pods(&self) -> BTreeSet<String> {
        self.runtime.all_containers().into_iter().filter(is_running).map(|container| container.pod.uid).collect()
    }

    /// Returns the node ID.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the host's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the container runtime.
    #[must_use]
    pub fn runtime(&self) -> &Arc<Simulated> {
        &self.runtime
    }

    /// Returns the running containers, excluding pod sandboxes.
    pub(super) async fn containers(&self) -> Vec<Container> {
        let mut containers = self.runtime.list().await.expect("failed to list containers");
        containers.retain(is_running);
        containers
    }

    /// Returns the UID of the pod that has `address`, if any.
    pub(super) async fn pod_at(&self, address: Ipv4Addr) -> Option<String> {
        let containers = self.runtime.list().await.expect("failed to list containers");
        containers.into_iter().find(|container| container.address == Some(address)).map(|container| container.pod.uid)
    }

    /// Returns whether the daemon is running.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the daemon's request handlers.
    ///
    /// # Panics
    /// If the host is off or is a worker.
    #[must_use]
    pub fn services(&self) -> &Services {
        &self.replica().0.services
    }

    /// Returns the host's store.
    ///
    /// # Panics
    /// If the host is off or is a worker.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.services().store
    }

    pub(super) fn sealer(&self) -> &SecretSealer {
        self.replica().1
    }

    pub(super) fn is_leading(&self) -> bool {
        self.role != NodeRole::Worker && self.store().status().borrow().leading
    }

    /// Returns the member that a worker follows, or the leader that a replica knows.
    pub(super) fn upstream(&self) -> Option<NodeId> {
        match &self.running().node {
            RunningNode::Replica(node, _) => *node.upstream.borrow(),
            RunningNode::Worker(worker) => *worker.upstream.borrow(),
        }
    }

    /// Returns the host's latest snapshot.
    ///
    /// # Panics
    /// If the host is off.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.running().node.snapshots().borrow())
    }

    /// Returns the latest snapshot overlaid with local pod state, as DNS and service routing use
    /// it.
    ///
    /// # Panics
    /// If the host is off.
    #[must_use]
    pub fn overlay_snapshot(&self) -> Arc<Snapshot> {
        match &self.running().node {
            RunningNode::Replica(node, _) => node.overlay.clone().latest(),
            RunningNode::Worker(worker) => worker.overlay.clone().latest(),
        }
    }

    /// Returns the number of voters in this host's view of the membership.
    ///
    /// # Panics
    /// If the host is off or is a worker.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.store().status().borrow().members.iter().filter(|member| member.voter).count()
    }

    fn running(&self) -> &RunningDaemon {
        self.running.as_ref().expect("the host is off")
    }

    fn replica(&self) -> (&Node, &SecretSealer) {
        match &self.running().node {
            RunningNode::Replica(node, sealer) => (node, sealer),
            RunningNode::Worker(_) => panic!("{} is a worker, which has neither a store nor an API", self.name),
        }
    }

    /// Sets how containers of an image behave from their next start, and whether the running ones
    /// are healthy.
    pub(super) fn set_behaviour(&self, image: &str, behaviour: &Behaviour) {
        self.runtime.set_behaviour(image, behaviour.clone());
    }

    pub(super) async fn start(&mut self, world: &SimEnvironment) {
        let SimEnvironment { settings, network, clock, random, has_keys, replication, volumes, operations, .. } = world;
        self.incarnation += 1;
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let node_random: Arc<SimRandom> = Arc::new(SimRandom::new(random.number()));
        let (own, role) = (self.id, self.role);
        let links =
            Arc::new(SimLinks { own, role, network: Arc::clone(network), tasks: tasks.clone(), off: stop.clone() });
        let number = self.pod_range.network().octets()[2];
        let deps = NodeDeps {
            local: LocalNode {
                node: self.id,
                name: self.name.clone(),
                incarnation: self.incarnation,
                addresses: vec![([10, 99, 0, number], 7443).into()],
                // A fixed version makes runs identical across builds. Undoing restores and deleting backups need 0.4.
                version: if volumes.is_some() { "0.4.0" } else { "0.3.0" },
            },
            settings: settings.clone(),
            links,
            runtime: Arc::new(Arc::clone(&self.runtime)),
            docker_writers: None,
            simulated: true,
            // A fixed core count makes runs identical across machines.
            parallel_starts: quorate_agent::Config::parallel_starts(CPUS as usize),
            kubelet_dir: None,
            data_dir: None,
            replica_machine: replication.as_ref().and_then(|replication| replication.machine(&self.name)),
            volume_model: volumes.as_ref().map(|volumes| volumes.model(&self.name)),
            operation_host: Arc::clone(operations) as _,
            leases: Arc::default(),
            machine_shutdown: MachineShutdown::default(),
            verify_incremental: world.checks_revisions,
            allowed_unsafe_sysctls: Vec::new(),
            dns: None,
            pod_network: None,
            upgrades: None,
            task_registry: TaskRegistry::new(Arc::clone(clock) as _),
            faults: NodeFaults::default(),
            kubelet_port: watch::Sender::new(None),
            clock: Arc::clone(clock) as _,
            random: node_random,
        };
        let node = match role {
            NodeRole::Worker => {
                let storage = Some(Arc::clone(&self.local_storage) as _);
                let worker =
                    Worker::start(deps, WorkerDeps { seeds: self.seeds.clone(), storage, filter: None }, &tasks, &stop);
                RunningNode::Worker(Box::new(worker.expect("failed to start the worker")))
            }
            NodeRole::Member | NodeRole::Witness => Box::pin(self.start_replica(deps, *has_keys, &tasks, &stop)).await,
        };
        if world.checks_revisions {
            tasks.spawn(Arc::clone(&world.checker).watch(self.name.clone(), role, *has_keys, node.snapshots().clone()));
        }
        network.attach(own, node.server(), tasks.clone(), stop.clone());
        if let Some(replication) = replication {
            let gateway = self.pod_range.hosts().next().expect("a pod CIDR has addresses");
            let daemon = Daemon { id: own, snapshots: node.snapshots().clone() };
            replication.daemon_started(&self.name, gateway, &self.runtime, daemon);
        }
        self.running = Some(RunningDaemon { node, tasks, stop });
    }

    async fn start_replica(
        &self,
        deps: NodeDeps,
        has_keys: bool,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> RunningNode {
        let random = Arc::clone(&deps.random);
        let store = Store::open(
            Config::new(deps.settings.cluster_id, self.id, Timing::SIMULATED),
            Storage::Memory(self.disk.clone()),
            Arc::new(RaftNetwork::new(Arc::clone(&deps.links))),
            Arc::clone(&random),
            tasks.clone(),
            stop.clone(),
        )
        .await
        .expect("failed to open the store");
        let sealer = SecretSealer::new(self.key.borrow().clone(), Arc::clone(&random));
        let is_witness = self.role == NodeRole::Witness;
        let replica = Replica { store: store.clone(), sealer: sealer.clone(), is_witness, backups: None };
        let node = Node::start(deps, replica, tasks, stop).expect("failed to start the node");
        if has_keys && !is_witness {
            let manager =
                CredentialManager { own: self.id, store, sealer: sealer.clone(), key_file: self.key.clone(), random };
            tasks.spawn(stop.clone().run_until_cancelled_owned(manager.run(node.snapshots.clone())));
        }
        RunningNode::Replica(Box::new(node), sealer)
    }

    /// Stops the daemon. Containers keep running.
    pub(super) async fn stop(&mut self) {
        if let Some(RunningDaemon { node, tasks, stop }) = self.running.take() {
            stop.cancel();
            drop(node);
            tasks.close();
            tasks.wait().await;
        }
    }

    /// Cuts the power. Containers and unsynced disk writes are lost.
    pub(super) async fn kill(&mut self) {
        let synced = self.disk.crash();
        self.stop().await;
        self.disk = synced;
        self.runtime = Arc::new(self.runtime.after_power_loss());
    }
}

/// Returns whether a container is running and is not a pod sandbox.
fn is_running(container: &Container) -> bool {
    matches!((&container.role, &container.state), (Role::Container { .. }, RunState::Running { .. }))
}

fn runtime(name: &str, pod_range: Ipv4Net, clock: &Arc<SimClock>) -> Arc<Simulated> {
    let config = RuntimeConfig { node: name.to_owned(), pod_range, cpus: CPUS, memory: MEMORY };
    Arc::new(Simulated::new(config, Arc::clone(clock) as _))
}
