//! Test fixtures: a single node with real subsystems, an in-memory store, simulated containers and
//! no peers, and a QUIC endpoint for clients.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_keys::{sealer::SecretSealer, testing::CLUSTER};
use quorate_mesh::{ClusterKey, Handler, Handlers, Identity, LinkClass, Mesh, join::JoinAdmission};
use quorate_objects::object::Object;
use quorate_options::voters::MAX_VOTERS;
use quorate_peer::{ConnectionClass, LinkError, PeerTransport, Reader, StreamPriority, Writer};
use quorate_proto::{
    clock::Clock,
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Txn},
    random::Random,
    rpc::{OutputFormat, Request, Selection, handshake::Epoch},
};
use quorate_raft::{Config, MemoryEngine, Storage, Store, Timing};
use quorate_runtime::simulated::{Config as RuntimeConfig, Simulated};
use quorate_state::{cluster_config::ClusterSettings, faults::NodeFaults, local_node::LocalNode};
use quorate_task::TaskRegistry;
use serde_json::{Value, json};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    node::{Node, NodeDeps, Replica},
    peer::raft_transport::RaftNetwork,
    server::quic::StreamAcceptor,
};

struct NoPeers;

#[async_trait]
impl PeerTransport for NoPeers {
    async fn open(
        &self,
        to: NodeId,
        _lane: ConnectionClass,
        _turn: StreamPriority,
    ) -> Result<(Writer, Reader), LinkError> {
        Err(LinkError::Unreachable { to, because: "the test node has no peers".to_owned() })
    }
}

/// A single-node cluster. It stops on drop.
pub(crate) struct SingleNode {
    pub(crate) node: Node,
    pub(crate) task_registry: TaskRegistry,
    pub(crate) shutdown: CancellationToken,
}

impl SingleNode {
    pub(crate) async fn start() -> Self {
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let random: Arc<dyn Random> = Arc::new(SystemRandom);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
        let id = NodeId(1);
        let links: Arc<dyn PeerTransport> = Arc::new(NoPeers);
        let store = Store::open(
            Config::new(CLUSTER, id, Timing::SIMULATED),
            Storage::Memory(MemoryEngine::new()),
            Arc::new(RaftNetwork::new(Arc::clone(&links))),
            Arc::clone(&random),
            tasks.clone(),
            shutdown.clone(),
        );
        let store = store.await.unwrap();
        store.initialize().await.unwrap();
        let pod_range = "10.214.1.0/24".parse().unwrap();
        let runtime = RuntimeConfig { node: "n1".to_owned(), pod_range, cpus: 1, memory: 1 << 30 };
        let sealer = SecretSealer::new(ClusterKey::from_bytes([7; 32]), Arc::clone(&random));
        let replica = Replica { store, sealer, is_witness: false, backups: None };
        let task_registry = TaskRegistry::new(Arc::clone(&clock));
        let parts = NodeDeps {
            local: LocalNode {
                node: id,
                name: "n1".to_owned(),
                incarnation: 1,
                addresses: vec![([10, 99, 0, 1], 7443).into()],
                version: "0.1.0",
            },
            settings: ClusterSettings {
                cluster_id: CLUSTER,
                service_range: "10.213.0.0/16".parse().unwrap(),
                pod_range: "10.214.0.0/16".parse().unwrap(),
                ipv6: None,
                zone: "cluster.local".to_owned(),
                max_voters: MAX_VOTERS,
            },
            links,
            runtime: Arc::new(Arc::new(Simulated::new(runtime, Arc::clone(&clock)))),
            docker_writers: None,
            simulated: true,
            parallel_starts: 1,
            kubelet_dir: None,
            data_dir: None,
            operation_host: Arc::new(crate::projects::ChildProcess),
            verify_incremental: true,
            allowed_unsafe_sysctls: Vec::new(),
            dns: None,
            pod_network: None,
            upgrades: None,
            faults: NodeFaults::default(),
            replica_machine: None,
            #[cfg(feature = "simulation")]
            volume_model: None,
            leases: Arc::default(),
            machine_shutdown: quorate_operations::replicated::MachineShutdown::default(),
            kubelet_port: tokio::sync::watch::Sender::new(None),
            task_registry: task_registry.clone(),
            clock,
            random,
        };
        Self { node: Node::start(parts, replica, &tasks, &shutdown).unwrap(), task_registry, shutdown }
    }

    /// Writes an object directly to the store and waits until it appears in the snapshot.
    pub(crate) async fn put(&self, object: Value) {
        let object = Object::from_value(object).unwrap();
        let kind = quorate_objects::kinds::Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        let txn = Txn::new().put(key.clone(), object.to_document());
        self.node.services.store.propose(SystemRandom.request_id(), txn).await.unwrap();
        within(self.node.snapshots.clone().wait_for(|snapshot| snapshot.get(&key).is_some())).await.unwrap();
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// Starts a mesh endpoint for a single-node cluster, which runs until `stop` is cancelled.
/// `handler` serves all streams, and `gate` admits joining machines.
pub(crate) fn start_mesh(
    identity: Identity,
    handler: Arc<dyn Handler>,
    gate: Option<Arc<dyn JoinAdmission>>,
    clock: Arc<dyn Clock>,
    stop: &CancellationToken,
) -> Mesh {
    let config = quorate_mesh::Config {
        listen: ([127, 0, 0, 1], 0).into(),
        addresses: Vec::new(),
        identity,
        incarnation: 1,
        epoch: Epoch::default(),
        build: "test".to_owned(),
        link: LinkClass::Lan,
        segmentation_offload: true,
        task_registry: TaskRegistry::default(),
    };
    let (peer, data) = (Arc::clone(&handler), Arc::clone(&handler));
    let handlers = Handlers { peer, data, client: handler, doq: None, packets: None, admission: gate };
    let (members, random) = (Arc::new(|_: NodeId| true), Arc::new(SystemRandom));
    Mesh::start(config, handlers, members, clock, random, TaskTracker::new(), stop.clone()).unwrap()
}

/// Returns a handler whose streams wait forever.
pub(crate) fn pending_handler() -> Arc<dyn Handler> {
    Arc::new(StreamAcceptor::new(Arc::default()))
}

/// Awaits a future with a deadline that is generous even on a slow machine.
pub(crate) async fn within<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), what).await.expect("timed out after 30 s")
}

/// Polls until `condition` holds.
pub(crate) async fn wait_until(condition: impl Fn() -> bool) {
    within(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Returns a request that watches all namespaces. Its first response, the table header, arrives
/// immediately.
pub(crate) fn watch() -> Request {
    Request::Watch(Selection {
        kind: "namespaces".to_owned(),
        namespace: None,
        labels: String::new(),
        fields: String::new(),
        format: OutputFormat::Table,
        read: ReadConsistency::Stale,
    })
}

/// Returns a Namespace manifest, for triggering a watch event.
pub(crate) fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "uid": format!("uid-{name}")}})
}
