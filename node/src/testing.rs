//! A node of one for tests: real parts on a disk in memory, simulated containers, nobody else to reach. And a port for who wants to reach one.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_agent::runtime::simulated::{Config as RuntimeConfig, Simulated};
use quorate_mesh::{ClusterKey, Handler, Handlers, Identity, LinkClass, Mesh, join::Admission};
use quorate_objects::object::Object;
use quorate_proto::{
    clock::Clock,
    ids::{ClusterId, NodeId},
    kv::{query::Read, txn::Txn},
    random::Random,
    rpc::{Request, Selection, Shape, handshake::Epoch},
};
use quorate_raft::{Config, Memory, Storage, Store, Timing};
use serde_json::{Value, json};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    clock::{SystemClock, SystemRandom},
    cluster_config::{ClusterSettings, MAX_VOTERS},
    membership::cluster_secrets::Vault,
    node::{Node, Own, Parts},
    peer::{Lane, LinkError, Links, Reader, Turn, Writer, mesh::Reception, raft_transport::RaftNetwork},
};

/// The node's cluster.
pub(crate) const CLUSTER: ClusterId = ClusterId(1);

struct Nobody;

#[async_trait]
impl Links for Nobody {
    async fn open(&self, to: NodeId, _lane: Lane, _turn: Turn) -> Result<(Writer, Reader), LinkError> {
        Err(LinkError::Unreachable { to, because: "there is nobody else".to_owned() })
    }
}

/// A node that leads itself; stops when it is dropped.
pub(crate) struct Alone {
    pub(crate) node: Node,
    pub(crate) shutdown: CancellationToken,
}

impl Alone {
    pub(crate) async fn start() -> Self {
        let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
        let random: Arc<dyn Random> = Arc::new(SystemRandom);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
        let id = NodeId(1);
        let links: Arc<dyn Links> = Arc::new(Nobody);
        let store = Store::open(
            Config::new(CLUSTER, id, Timing::SIMULATED),
            Storage::Memory(Memory::new()),
            Arc::new(RaftNetwork::new(Arc::clone(&links))),
            Arc::clone(&random),
            tasks.clone(),
            shutdown.clone(),
        );
        let store = store.await.unwrap();
        store.initialize().await.unwrap();
        let pod_range = "10.214.1.0/24".parse().unwrap();
        let runtime = RuntimeConfig { node: "n1".to_owned(), pod_range, cpus: 1, memory: 1 << 30 };
        let parts = Parts {
            own: Own {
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
                zone: "cluster.local".to_owned(),
                max_voters: MAX_VOTERS,
            },
            vault: Vault::new(ClusterKey::from_bytes([7; 32]), Arc::clone(&random)),
            store,
            links,
            runtime: Arc::new(Arc::new(Simulated::new(runtime, Arc::clone(&clock)))),
            simulated: true,
            cores: 1,
            names: None,
            carries: None,
            clock,
            random,
        };
        Self { node: Node::start(parts, &tasks, &shutdown).unwrap(), shutdown }
    }

    /// Puts an object of the cluster's own into the store, and waits until this node knows it.
    pub(crate) async fn put(&self, object: Value) {
        let object = Object::from_value(object).unwrap();
        let kind = quorate_objects::kinds::Kind::of(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        let txn = Txn::new().put(key.clone(), object.to_document());
        self.node.services.store.propose(SystemRandom.request_id(), txn).await.unwrap();
        within(self.node.snapshots.clone().wait_for(|snapshot| snapshot.get(&key).is_some())).await.unwrap();
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// A port at which a node answers that is alone in its cluster, until it is told to stop: one handler has all streams, and a gate lets machines join.
pub(crate) fn answering(
    identity: Identity,
    handler: Arc<dyn Handler>,
    gate: Option<Arc<dyn Admission>>,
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
    };
    let (peer, data) = (Arc::clone(&handler), Arc::clone(&handler));
    let handlers = Handlers { peer, data, client: handler, doq: None, admission: gate };
    let (members, random) = (Arc::new(|_: NodeId| true), Arc::new(SystemRandom));
    Mesh::start(config, handlers, members, clock, random, TaskTracker::new(), stop.clone()).unwrap()
}

/// Who serves nobody: streams wait.
pub(crate) fn nobody() -> Arc<dyn Handler> {
    Arc::new(Reception::new(Arc::default()))
}

/// A deadline for what must come, however slow the machine.
pub(crate) async fn within<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), what).await.expect("it did not come within 30 s")
}

/// Waits until something is so.
pub(crate) async fn until(so: impl Fn() -> bool) {
    within(async {
        while !so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// A watch of all namespaces; its first answer, the headings of a table, comes at once.
pub(crate) fn watch() -> Request {
    Request::Watch(Selection {
        kind: "namespaces".to_owned(),
        namespace: None,
        labels: String::new(),
        fields: String::new(),
        shape: Shape::Table,
        read: Read::Stale,
    })
}

/// A namespace, for a watch to tell.
pub(crate) fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "uid": format!("uid-{name}")}})
}
