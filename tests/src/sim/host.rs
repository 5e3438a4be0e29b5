//! Simulated host: an in-memory disk, simulated containers, and a node daemon that can be stopped,
//! killed and started.

use std::{net::Ipv4Addr, sync::Arc};

use ipnet::Ipv4Net;
use quorate_agent::runtime::{
    Container, Role, RunState, Runtime as _,
    simulated::{Behaviour, Config as RuntimeConfig, Simulated},
};
use quorate_mesh::ClusterKey;
use quorate_node::{
    local::LocalNode,
    membership::cluster_secrets::SecretSealer,
    node::{Node, NodeDeps},
    peer::raft_transport::RaftNetwork,
    server::Services,
};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{ids::NodeId, random::Random as _};
use quorate_raft::{Config, MemoryEngine, Storage, Store, Timing};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    clock::{SimClock, SimEnvironment, SimRandom},
    network::SimLinks,
};

/// Number of CPUs of a simulated host.
const CPUS: u32 = 4;
/// Memory of a simulated host, in bytes.
const MEMORY: u64 = 8 << 30;

/// A simulated host.
pub struct Host {
    id: NodeId,
    name: String,
    pod_range: Ipv4Net,
    disk: MemoryEngine,
    runtime: Arc<Simulated>,
    incarnation: u64,
    running: Option<RunningDaemon>,
}

/// A running daemon.
struct RunningDaemon {
    node: Node,
    store: Store,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Host {
    pub(super) fn new(id: NodeId, name: &str, pod_range: Ipv4Net, clock: &Arc<SimClock>) -> Self {
        Self {
            id,
            name: name.to_owned(),
            pod_range,
            disk: MemoryEngine::new(),
            runtime: runtime(name, pod_range, clock),
            incarnation: 0,
            running: None,
        }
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
        containers.retain(|container| {
            matches!((&container.role, &container.state), (Role::Container { .. }, RunState::Running { .. }))
        });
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
    /// If the host is off.
    #[must_use]
    pub fn services(&self) -> &Services {
        &self.running().node.services
    }

    /// Returns the host's store.
    ///
    /// # Panics
    /// If the host is off.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.running().store
    }

    /// Returns the host's latest snapshot.
    ///
    /// # Panics
    /// If the host is off.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.running().node.snapshots.borrow())
    }

    /// Returns the latest snapshot overlaid with local pod state, as DNS and service routing use
    /// it.
    ///
    /// # Panics
    /// If the host is off.
    #[must_use]
    pub fn overlay_snapshot(&self) -> Arc<Snapshot> {
        self.running().node.overlay.clone().latest()
    }

    /// Returns the number of voters in this host's view of the membership.
    ///
    /// # Panics
    /// If the host is off.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.store().status().borrow().members.iter().filter(|member| member.voter).count()
    }

    fn running(&self) -> &RunningDaemon {
        self.running.as_ref().expect("the host is off")
    }

    /// Sets how containers of an image behave from their next start, and whether the running ones
    /// are healthy.
    pub(super) fn set_behaviour(&self, image: &str, behaviour: &Behaviour) {
        self.runtime.set_behaviour(image, behaviour.clone());
    }

    pub(super) async fn start(&mut self, world: &SimEnvironment) {
        let SimEnvironment { settings, network, clock, random, checker } = world;
        self.incarnation += 1;
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let node_random: Arc<SimRandom> = Arc::new(SimRandom::new(random.number()));
        let links =
            Arc::new(SimLinks { own: self.id, network: Arc::clone(network), tasks: tasks.clone(), off: stop.clone() });
        let store = Store::open(
            Config::new(settings.cluster_id, self.id, Timing::SIMULATED),
            Storage::Memory(self.disk.clone()),
            Arc::new(RaftNetwork::new(Arc::clone(&links) as _)),
            Arc::clone(&node_random) as _,
            tasks.clone(),
            stop.clone(),
        )
        .await
        .expect("failed to open the store");
        let number = self.pod_range.network().octets()[2];
        let parts = NodeDeps {
            local: LocalNode {
                node: self.id,
                name: self.name.clone(),
                incarnation: self.incarnation,
                addresses: vec![([10, 99, 0, number], 7443).into()],
                // A fixed version makes runs identical across builds.
                version: "0.2.0",
            },
            settings: settings.clone(),
            sealer: SecretSealer::new(ClusterKey::from_bytes([7; 32]), Arc::clone(&node_random) as _),
            store: store.clone(),
            links,
            runtime: Arc::new(Arc::clone(&self.runtime)),
            simulated: true,
            // A fixed core count makes runs identical across machines.
            parallel_starts: quorate_agent::Config::parallel_starts(CPUS as usize),
            verify_incremental: true,
            dns: None,
            pod_network: None,
            clock: Arc::clone(clock) as _,
            random: node_random,
        };
        let node = Node::start(parts, &tasks, &stop).expect("failed to start the node");
        tasks.spawn(Arc::clone(checker).watch(self.name.clone(), node.snapshots.clone()));
        network.attach(self.id, node.services.clone(), tasks.clone(), stop.clone());
        self.running = Some(RunningDaemon { node, store, tasks, stop });
    }

    /// Stops the daemon. Containers keep running.
    pub(super) async fn stop(&mut self) {
        if let Some(RunningDaemon { node, store, tasks, stop }) = self.running.take() {
            stop.cancel();
            drop((node, store));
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

fn runtime(name: &str, pod_range: Ipv4Net, clock: &Arc<SimClock>) -> Arc<Simulated> {
    let config = RuntimeConfig { node: name.to_owned(), pod_range, cpus: CPUS, memory: MEMORY };
    Arc::new(Simulated::new(config, Arc::clone(clock) as _))
}
