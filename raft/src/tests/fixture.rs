//! Test fixture: several stores in one process, on a network that can be partitioned and healed.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, stream};
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_proto::{
    ids::{ClusterId, NodeId, RequestId},
    kv::{
        key::Key,
        txn::{Change, Document, Outcome, Revision, Txn},
    },
    testing::SeededRandom,
};
use tempfile::TempDir;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::{
    sync::{CancellationToken, PollSender},
    task::TaskTracker,
};

use crate::{
    Config, MemoryEngine, MessagePriority, Network, NetworkError, OpenError, Pipe, ProposeError, Storage, Store,
    Timing, Watch,
    integrity::scrub,
    membership::{self, Policy, RegisteredNode},
    mvcc::Meta,
    storage::with_view,
};

pub(super) const CLUSTER: ClusterId = ClusterId(7);

/// Generous enough for a heavily loaded machine. Only a failing test waits this long.
const DEADLINE: Duration = Duration::from_secs(60);

/// The network between the stores of a test.
#[derive(Default)]
pub(super) struct Switch {
    stores: Mutex<BTreeMap<NodeId, Store>>,
    cut: Mutex<BTreeSet<NodeId>>,
    /// Nodes whose outbound messages are lost on arrival.
    muted: Mutex<BTreeSet<NodeId>>,
    pub(super) snapshot_blocks: AtomicU64,
    /// Transfer time of one snapshot block in milliseconds.
    pub(super) block_delay_millis: AtomicU64,
    /// Number of forwarded proposal and read calls.
    pub(super) forwarded_calls: AtomicU64,
    /// Number of frames delivered through pipes, in both directions.
    pub(super) frames: AtomicU64,
    /// One-way latency of all messages to and from each node.
    latencies: Mutex<BTreeMap<NodeId, Duration>>,
    /// Number of calls to `kill_pipes`.
    pipe_generation: AtomicU64,
}

impl Switch {
    /// Makes all open pipes drop their frames silently. New pipes and calls are unaffected.
    pub(super) fn kill_pipes(&self) {
        self.pipe_generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Drops all messages from a node, including those in flight. It still receives messages.
    pub(super) fn mute(&self, node: u64) {
        self.muted.lock().insert(NodeId::from(node));
    }

    /// Sleeps for the one-way latency between two nodes, or forever if the sender is muted.
    async fn delay(&self, from: NodeId, to: NodeId) {
        let latency = [from, to].map(|node| self.latencies.lock().get(&node).copied());
        if let Some(latency) = latency.into_iter().flatten().max() {
            sleep(latency).await;
        }
        if self.muted.lock().contains(&from) {
            std::future::pending::<()>().await;
        }
    }

    fn reach(&self, from: NodeId, to: NodeId) -> Result<Store, NetworkError> {
        let cut = self.cut.lock();
        if cut.contains(&from) || cut.contains(&to) {
            return Err(NetworkError::Unreachable("the link is partitioned".to_owned()));
        }
        let store = self.stores.lock().get(&to).cloned();
        store.ok_or_else(|| NetworkError::Unreachable("the node is not running".to_owned()))
    }
}

struct Port {
    node: NodeId,
    switch: Arc<Switch>,
    tasks: TaskTracker,
}

#[async_trait]
impl Network for Port {
    async fn call(
        &self,
        to: NodeId,
        request: Bytes,
        urgency: MessagePriority,
        deadline: Duration,
    ) -> Result<Bytes, NetworkError> {
        let store = self.switch.reach(self.node, to)?;
        match urgency {
            MessagePriority::Bulk => self.switch.snapshot_blocks.fetch_add(1, Ordering::Relaxed),
            MessagePriority::Normal => self.switch.forwarded_calls.fetch_add(1, Ordering::Relaxed),
            MessagePriority::Urgent => 0,
        };
        let latency = self.switch.block_delay_millis.load(Ordering::Relaxed);
        if urgency == MessagePriority::Bulk && latency > 0 {
            sleep(Duration::from_millis(latency)).await;
        }
        let round_trip = async {
            self.switch.delay(self.node, to).await;
            let response = store.handle_rpc(self.node, request).await;
            self.switch.delay(to, self.node).await;
            response
        };
        let response = timeout(deadline, round_trip).await.map_err(|_| NetworkError::TimedOut)?;
        drop(store);
        self.switch.reach(self.node, to).map(|_| response)
    }

    async fn open(&self, to: NodeId) -> Result<Pipe, NetworkError> {
        let store = self.switch.reach(self.node, to)?;
        let (ours, theirs) = pipes(&self.switch, self.node, to);
        let from = self.node;
        self.tasks.spawn(async move { store.accept(from, theirs).await });
        Ok(ours)
    }
}

fn pipes(switch: &Arc<Switch>, a: NodeId, b: NodeId) -> (Pipe, Pipe) {
    let generation = switch.pipe_generation.load(Ordering::Relaxed);
    let direction = |from, to| {
        let (sender, receiver) = mpsc::channel::<Bytes>(4);
        let send = PollSender::new(sender).sink_map_err(|_| NetworkError::Failed("the pipe is broken".to_owned()));
        let switch = Arc::clone(switch);
        let receive = stream::unfold((receiver, switch), move |(mut receiver, switch)| async move {
            let frame = receiver.recv().await?;
            if switch.pipe_generation.load(Ordering::Relaxed) > generation {
                std::future::pending::<()>().await;
            }
            switch.delay(from, to).await;
            switch.frames.fetch_add(1, Ordering::Relaxed);
            let frame = switch.reach(a, b).map(|_| frame);
            Some((frame, (receiver, switch)))
        });
        (send, receive)
    };
    let ((to_b, at_b), (to_a, at_a)) = (direction(a, b), direction(b, a));
    (Pipe { send: Box::pin(to_b), receive: at_a.boxed() }, Pipe { send: Box::pin(to_a), receive: at_b.boxed() })
}

/// The storage backend of a test's stores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StorageKind {
    Disk,
    Memory,
}

struct RunningStore {
    store: Store,
    tasks: TaskTracker,
}

/// A set of stores on one test network.
pub(super) struct Cluster {
    kind: StorageKind,
    directory: TempDir,
    memories: BTreeMap<u64, MemoryEngine>,
    running: BTreeMap<u64, RunningStore>,
    pub(super) switch: Arc<Switch>,
    pub(super) limits: crate::LogLimits,
    pub(super) timing: Timing,
    /// Added to the seed of each store that starts.
    pub(super) seed: u64,
    requests: AtomicU64,
}

impl Cluster {
    /// Creates a cluster without stores.
    pub(super) fn empty(kind: StorageKind) -> Self {
        Self {
            kind,
            directory: tempfile::tempdir().unwrap(),
            memories: BTreeMap::new(),
            running: BTreeMap::new(),
            switch: Arc::default(),
            limits: crate::LogLimits::default(),
            timing: Timing::CAREFUL,
            seed: 0,
            requests: AtomicU64::new(1),
        }
    }

    /// Starts a cluster with one voter. The log limits also apply to nodes that are added later.
    pub(super) async fn single_node(kind: StorageKind, limits: crate::LogLimits) -> Self {
        let mut cluster = Self { limits, ..Self::empty(kind) };
        cluster.start(1).await;
        cluster.store(1).initialize().await.unwrap();
        cluster
    }

    /// Starts a cluster with three voters.
    pub(super) async fn three_nodes(kind: StorageKind) -> Self {
        let mut cluster = Self::single_node(kind, crate::LogLimits::default()).await;
        cluster.start(2).await;
        cluster.start(3).await;
        cluster.converge_voters(3).await;
        cluster
    }

    pub(super) fn path(&self, node: u64) -> std::path::PathBuf {
        self.directory.path().join(node.to_string())
    }

    pub(super) async fn start(&mut self, node: u64) -> &Store {
        let storage = match self.kind {
            StorageKind::Disk => Storage::Disk(self.path(node)),
            StorageKind::Memory => Storage::Memory(self.memories.entry(node).or_default().clone()),
        };
        let tasks = TaskTracker::new();
        let port = Port { node: NodeId::from(node), switch: Arc::clone(&self.switch), tasks: tasks.clone() };
        let mut config = Config::new(CLUSTER, NodeId::from(node), self.timing);
        config.log = self.limits;
        let opened = Store::open(
            config,
            storage,
            Arc::new(port),
            Arc::new(SeededRandom::new(self.seed + node)),
            tasks.clone(),
            CancellationToken::new(),
        )
        .await;
        let store = opened.unwrap();
        self.switch.stores.lock().insert(NodeId::from(node), store.clone());
        self.running.insert(node, RunningStore { store, tasks });
        self.store(node)
    }

    /// Returns a handle to the storage of an in-memory store.
    pub(super) fn disk(&self, node: u64) -> MemoryEngine {
        self.memories[&node].clone()
    }

    /// Replaces the storage of an in-memory store, with effect from its next start.
    pub(super) fn replace_disk(&mut self, node: u64, disk: MemoryEngine) {
        self.memories.insert(node, disk);
    }

    pub(super) fn store(&self, node: u64) -> &Store {
        &self.running[&node].store
    }

    /// Shuts a store down cleanly.
    pub(super) async fn stop(&mut self, node: u64) {
        let running = self.running.remove(&node).unwrap();
        running.store.shutdown().await;
        self.switch.stores.lock().remove(&NodeId::from(node));
        running.tasks.close();
        drop(running.store);
        running.tasks.wait().await;
    }

    /// Returns the storage of an in-memory store.
    pub(super) fn memory(&self, node: u64) -> &MemoryEngine {
        &self.memories[&node]
    }

    /// Partitions a store from all others.
    pub(super) fn isolate(&self, node: u64) {
        self.switch.cut.lock().insert(NodeId::from(node));
    }

    /// Sets the round-trip time to a store.
    pub(super) fn set_round_trip(&self, node: u64, round_trip: Duration) {
        self.switch.latencies.lock().insert(NodeId::from(node), round_trip / 2);
    }

    pub(super) fn heal(&self) {
        self.switch.cut.lock().clear();
    }

    /// Waits for a leader among the nodes that are not isolated, and returns it.
    pub(super) async fn leader(&self) -> u64 {
        wait_until("a leader is elected", || async {
            let cut = self.switch.cut.lock().clone();
            let mut nodes = self.running.iter().filter(|(node, _)| !cut.contains(&NodeId::from(**node)));
            nodes.find(|(_, running)| running.store.status().borrow().leading).map(|(node, _)| *node)
        })
        .await
    }

    pub(super) async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self.running.keys().find(|node| **node != leader).unwrap()
    }

    /// Runs the membership planner until there are `voters` voters and no step remains.
    pub(super) async fn converge_voters(&self, voters: usize) {
        wait_until("the membership has converged", || async {
            let registered = RegisteredNode { may_vote: true, may_lead: true, zone: String::new() };
            let registered = self.running.keys().map(|node| (NodeId::from(*node), registered.clone())).collect();
            let policy = Policy { promote_after: Duration::ZERO, ..Policy::default() };
            let store = self.store(self.leader().await);
            let view = store.view(registered, policy)?;
            let step = membership::plan(&view).step.map(|(step, _)| step);
            if let Some(step) = step {
                // A rejected step is planned again.
                drop(store.step(&view, step).await);
                return None;
            }
            (view.voters.len() == 1 && view.voters[0].len() == voters).then_some(())
        })
        .await;
    }

    /// Writes a key and returns the revision of the write.
    pub(super) async fn put(&self, node: u64, name: &str) -> Revision {
        match self.propose(node, Txn::new().put(key(name), document(name))).await.unwrap() {
            Outcome::Applied(revision) => revision,
            stale => panic!("{stale:?}"),
        }
    }

    /// Proposes a transaction with a fresh request ID.
    pub(super) async fn propose(&self, node: u64, txn: Txn) -> Result<Outcome, ProposeError> {
        let request = RequestId(u128::from(self.requests.fetch_add(1, Ordering::Relaxed)));
        self.store(node).propose(request, txn).await
    }

    /// Writes to the first node until most of its log is purged.
    pub(super) async fn write_until_purged(&self) {
        let text = "x".repeat(100_000);
        wait_until("most of the log is purged", || async {
            self.propose(1, Txn::new().put(key("large"), document(&text))).await.unwrap();
            let purged = self.store(1).inner.metrics.borrow_watched().purged?;
            (purged.index > 50).then_some(())
        })
        .await;
    }

    /// Waits until a node has applied a revision.
    pub(super) async fn wait_for_revision(&self, node: u64, revision: Revision) {
        let mut status = self.store(node).status();
        timeout(DEADLINE, status.wait_for(|status| status.revision >= revision)).await.unwrap().unwrap();
    }

    pub(super) fn names(&self, node: u64) -> Vec<String> {
        let (_, rows) = self.store(node).rows("/").unwrap();
        rows.into_iter().map(|(key, _)| key.name().to_owned()).collect()
    }
}

/// Opens a standalone store on disk and returns the result.
pub(super) async fn open_alone(path: &Path, cluster: ClusterId, node: u64) -> Result<Store, OpenError> {
    let config = Config::new(cluster, NodeId::from(node), Timing::CAREFUL);
    open_with(config, Storage::Disk(path.to_owned())).await
}

/// Opens a standalone store with the given configuration.
pub(super) async fn open_with(config: Config, storage: Storage) -> Result<Store, OpenError> {
    let (node, seed) = (config.node, config.node.0 as u64);
    let port = Port { node, switch: Arc::default(), tasks: TaskTracker::new() };
    Store::open(
        config,
        storage,
        Arc::new(port),
        Arc::new(SeededRandom::new(seed)),
        TaskTracker::new(),
        CancellationToken::new(),
    )
    .await
}

/// Verifies the entire state and returns its stored key count.
pub(super) fn verified_key_count(store: &Store) -> Option<u64> {
    let read = with_view(&*store.inner.engine, |view| {
        scrub::verify_state(view, &mut |_| Ok(()))?;
        Ok(Meta::load(view)?.keys)
    });
    read.unwrap()
}

/// Polls `check` until it returns a value. Panics after [`DEADLINE`].
pub(super) async fn wait_until<T, F: Future<Output = Option<T>>>(what: &str, mut check: impl FnMut() -> F) -> T {
    let waiting = async {
        loop {
            if let Some(found) = check().await {
                return found;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"))
}

/// Copies a directory.
pub(crate) fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

pub(super) fn key(name: &str) -> Key {
    Key::new("", "configmaps", Some("default"), name).unwrap()
}

pub(super) fn document(text: &str) -> Document {
    Document(Bytes::from(format!("\"{text}\"")))
}

/// Collects the changes of a watch through revision `upto`.
pub(super) async fn changes(watch: &mut Watch, upto: Revision) -> Vec<Change> {
    let mut seen = Vec::new();
    while watch.delivered() < upto {
        let changes = timeout(DEADLINE, watch.next()).await.expect("a change is missing").unwrap();
        seen.extend(changes.iter().cloned());
    }
    seen
}
