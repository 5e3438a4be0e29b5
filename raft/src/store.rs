//! The replicated key-value store: the public interface to Raft consensus.
//!
//! Invariant: every call to a stopped store returns `Stopped` instead of hanging.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::{
    EmptyNode, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ForwardToLeader, InitializeError, RaftError},
};
use parking_lot::Mutex;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    ids::{ClusterId, NodeId},
    kv::txn::Revision,
    random::Random,
};
use quorate_task::Runner;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::lease::expiry::LeaseExpiry;
use crate::{
    config::{self, Config, Timing},
    consensus::{
        leader_contact::LeaderContact,
        log_store::{AckedStateReader, LogFlusher},
        runtime::TimeScaler,
        snapshot_builder::SnapshotBuilder,
        state_machine::{StateMachine, progress},
        sync_latency::{LocalLatency, PeerLatencies},
        type_config::{Raft, Runtime, TypeConfig},
    },
    fault::{Fault, Fence},
    integrity::{ack_history::AckHistory, scrub::Scrub},
    membership::RegisteredNode,
    mvcc::{self, KeyCache},
    open::{self, OpenError, OpenedStorage, Storage},
    status::{MetricsReceiver, PeerHealthTracker, Status, StatusTracker},
    storage::{
        Engine,
        disk_space::{DiskSpace, LimitingDisk, PeerDiskSpace, SpaceMonitor, ballast::Ballast},
        with_view,
    },
    transport::{
        MessagePriority, Network, NetworkError,
        client::PeerClientFactory,
        rpc::{self, RpcRequest, RpcResponse},
        snapshot_receiver::SnapshotReceiver,
    },
    watch::Feed,
};

mod backup;
mod command;
mod compaction;
mod disk_quota;
mod erase;
mod forward;
mod hash_check;
mod history_check;
mod latency_monitor;
mod lease;
mod membership;
mod memory_release;
mod metrics;
mod proposal_batch;
mod propose;
mod read;
mod read_index;
mod rollback_check;
mod rpc_server;
mod snapshot_cleanup;

pub use command::CommandError;
#[cfg(test)]
pub(crate) use command::MAX_LEASES;
#[cfg(test)]
pub(crate) use compaction::CompactionCursor;
pub use erase::EraseError;
use forward::Forwarder;
pub use membership::StepError;
pub use proposal_batch::OPENRAFT_LOG_FILTER;
use propose::ProposalAttempt;
pub use propose::ProposeError;
pub use read::ReadError;

/// Timeout for a proposal. After it, the outcome is unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between attempts to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// A replicated, versioned key-value store. Clones share the same store.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    cluster: ClusterId,
    node: NodeId,
    /// The current timing profile, and the measurements that determine it.
    scaler: Arc<TimeScaler>,
    latency_monitor: Mutex<latency_monitor::LatencyMonitor>,
    /// Whether the engine blocks on disk I/O.
    blocking: bool,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) feed: Arc<Feed>,
    /// Cache of current key values.
    pub(crate) key_cache: Arc<KeyCache>,
    network: Arc<dyn Network>,
    pub(crate) raft: Raft,
    pub(crate) metrics: MetricsReceiver,
    pub(crate) snapshot_builder: SnapshotBuilder,
    snapshot_receiver: Mutex<SnapshotReceiver>,
    random: Arc<dyn Random>,
    shutdown: CancellationToken,
    status: watch::Receiver<Status>,
    has_leader: watch::Receiver<bool>,
    health: Arc<Mutex<PeerHealthTracker>>,
    /// The nodes in the membership planner's last input.
    registered: Mutex<BTreeMap<NodeId, RegisteredNode>>,
    /// Held while history is erased.
    erasing: tokio::sync::Mutex<()>,
    log_flusher: LogFlusher,
    /// Proposals waiting for the next log batch.
    batcher: proposal_batch::ProposalBatcher,
    forwards: mpsc::Sender<forward::ForwardedProposal>,
    /// Tracks proposals in flight. Closed when the store accepts no more.
    proposing: TaskTracker,
    reads: mpsc::Sender<read_index::PendingRead>,
    lease_expiry: Mutex<LeaseExpiry>,
    /// The time that peers and this node take to persist entries.
    peer_latencies: Arc<PeerLatencies>,
    local_latency: Arc<LocalLatency>,
    /// The acknowledgement history of all nodes, this node's own durable state, and the progress of
    /// the rollback check.
    ack_history: Arc<AckHistory>,
    durable_state: AckedStateReader,
    rollback_check: watch::Sender<rollback_check::RollbackCheck>,
    history_check: history_check::HistoryCheck,
    /// See [`Store::enable_new_state`].
    writes_new_state: AtomicBool,
    clock: Option<Arc<dyn Clock>>,
    fence: Fence,
    leader_contact: Arc<LeaderContact>,
    disk_space: watch::Receiver<DiskSpace>,
    /// The disk space of peers, and the disk that limits writes.
    peer_space: Arc<PeerDiskSpace>,
    limiting_disk: watch::Receiver<LimitingDisk>,
    /// Path of the marker file that shows that a process uses the directory.
    running: Option<PathBuf>,
}

impl Store {
    /// Opens a store and starts participating in consensus. A new store is idle until it is
    /// initialized or a leader adds it.
    ///
    /// Returns once the storage is open, which can take minutes after a power failure. Background
    /// tasks are spawned on `tasks` and stop when `shutdown` is cancelled. openraft's own tasks
    /// stop in [`Store::shutdown`].
    ///
    /// # Errors
    /// Fails if the storage is unusable, belongs to another store or has lost data. See
    /// [`OpenError`].
    pub fn open(
        config: Config,
        storage: Storage,
        network: Arc<dyn Network>,
        random: Arc<dyn Random>,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::start(config, storage, network, random, tasks, shutdown))
    }

    #[expect(clippy::disallowed_methods, reason = "these servers take requests, each of which has its own deadline")]
    async fn start(
        config: Config,
        storage: Storage,
        network: Arc<dyn Network>,
        random: Arc<dyn Random>,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) -> Result<Self, OpenError> {
        // Stopping the store must not cancel the caller's token.
        let shutdown = shutdown.child_token();
        let settings = Arc::new(config::openraft(&config).map_err(OpenError::Timing)?);
        let OpenedStorage { engine, snapshots, log, writer, meta, fence, running, unclean_shutdown, blocking } =
            open::open_on_thread(config.clone(), storage).await?;
        if blocking {
            // Syncs block on the disk, so the writer gets its own thread.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            let runtime = runtime.map_err(|error| OpenError::Raft(error.to_string()))?;
            let thread = std::thread::Builder::new().name("raft-log".to_owned());
            thread.spawn(move || runtime.block_on(writer)).map_err(|error| OpenError::Raft(error.to_string()))?;
        } else {
            tasks.spawn(writer);
        }
        let leases = with_view(&*engine, |view| mvcc::leases(view));
        let leases = leases.map_err(|error| OpenError::from_startup(&error, &fence))?;
        let feed = Arc::new(Feed::new(progress(&meta), leases.into_iter().collect()));
        let (space_sender, disk_space) = watch::channel(DiskSpace::Enough);
        let snapshot_builder =
            SnapshotBuilder::new(Arc::clone(&engine), snapshots.clone(), tasks.clone(), log.purged(), &meta);
        let snapshot_builder = snapshot_builder.with_disk_space(disk_space.clone());
        let state = StateMachine::new(
            Arc::clone(&engine),
            snapshot_builder.clone(),
            Arc::clone(&feed),
            log.sync_waiter(),
            meta,
        );
        let key_cache = state.key_cache();
        let peer_latencies = Arc::new(PeerLatencies::default());
        let ack_history = Arc::new(AckHistory::default());
        let peer_space = Arc::new(PeerDiskSpace::default());
        let transfers = Arc::default();
        let peers = PeerClientFactory {
            node: config.node,
            network: Arc::clone(&network),
            peer_latencies: Arc::clone(&peer_latencies),
            ack_history: Arc::clone(&ack_history),
            peer_space: Arc::clone(&peer_space),
            transfers: Arc::clone(&transfers),
            durable_state: log.acked_state_reader(),
            committed: log.committed(),
            overdue_purge: log.overdue_purge(),
        };
        let starting = Raft::new(config.node, settings, peers, log.clone(), state);
        let scaler = Arc::new(TimeScaler::new(config.timing));
        let raft = Runtime::scope(random.number(), Arc::clone(&scaler), starting).await;
        let raft = raft.map_err(|error| OpenError::from_startup(&error, &fence))?;
        let runner = Runner::new(&tasks, &config.task_registry, &shutdown);
        if blocking {
            let scrub = Scrub {
                engine: Arc::clone(&engine),
                snapshots: snapshots.clone(),
                follows_unclean_shutdown: unclean_shutdown,
                runner: runner.clone(),
            };
            // The task fails if the daily check of all stored data does not complete.
            // Manual: problems/tasks
            runner.spawn("store_scrub", scrub);
        }
        let ballast = Ballast::new(running.as_deref().and_then(Path::parent), config.ballast);
        runner
            .spawn("store_disk_space", SpaceMonitor { engine: Arc::clone(&engine), ballast, disk_space: space_sender });
        let (limiting_sender, limiting_disk) =
            watch::channel(LimitingDisk { node: config.node, disk_space: DiskSpace::Enough });
        let health = Arc::new(Mutex::new(PeerHealthTracker::default()));
        let leader_contact = Arc::new(LeaderContact::new(Arc::clone(&scaler)));
        let (local_latency, durable_state, leases) = (log.latency(), log.acked_state_reader(), feed.leases());
        let log_flusher = log.flusher();
        let (sender, status) = watch::channel(Status::default());
        let (leader_sender, has_leader) = watch::channel(false);
        let tracker = StatusTracker {
            node: config.node,
            engine: Arc::clone(&engine),
            scaler: Arc::clone(&scaler),
            limits: config.log,
            raft: raft.clone(),
            log,
            progress: feed.progress(),
            status: sender,
            has_leader: leader_sender,
            health: Arc::clone(&health),
            fence: fence.clone(),
            leader_contact: Arc::clone(&leader_contact),
            disk_space: disk_space.clone(),
            peer_space: Arc::clone(&peer_space),
            limiting_disk: limiting_sender,
            transfers,
        };
        let track = tracker.run(shutdown.clone());
        runner.spawn_server("store_status", |_| track);
        let (forwards, queue) = mpsc::channel(forward::QUEUE_CAPACITY);
        let forwarder =
            Forwarder { queue, network: Arc::clone(&network), raft: raft.clone(), timeout: PROPOSE_TIMEOUT };
        let forward = forwarder.run(shutdown.clone());
        runner.spawn_server("store_forwarding", |_| forward);
        let (reads, waiting) = mpsc::channel(read_index::QUEUE_CAPACITY);
        let (batcher, groups) = proposal_batch::ProposalBatcher::new();
        let metrics = raft.metrics();
        let inner = Inner {
            cluster: config.cluster,
            node: config.node,
            scaler,
            latency_monitor: Mutex::new(latency_monitor::LatencyMonitor::new()),
            blocking,
            engine,
            feed,
            key_cache,
            network,
            raft,
            metrics,
            snapshot_builder,
            snapshot_receiver: Mutex::new(SnapshotReceiver::new(snapshots)),
            random,
            shutdown: shutdown.clone(),
            status,
            health,
            registered: Mutex::default(),
            erasing: tokio::sync::Mutex::default(),
            log_flusher,
            batcher,
            forwards,
            proposing: TaskTracker::new(),
            reads,
            lease_expiry: Mutex::new(LeaseExpiry::new(leases)),
            peer_latencies,
            local_latency,
            ack_history,
            durable_state,
            rollback_check: watch::Sender::default(),
            history_check: history_check::HistoryCheck::default(),
            writes_new_state: AtomicBool::new(false),
            clock: config.clock,
            fence,
            leader_contact,
            disk_space,
            peer_space,
            limiting_disk,
            has_leader,
            running,
        };
        let inner = Arc::new(inner);
        let propose = proposal_batch::run(Arc::clone(&inner), groups, tasks.clone());
        runner.spawn_server("store_proposals", |_| propose);
        runner.spawn("store_rollback_check", rollback_check::AckBroadcast::new(&inner));
        runner.spawn_server("store_latency", {
            let inner = Arc::clone(&inner);
            |_| latency_monitor::run(inner)
        });
        // The task fails if the write with which the leader expires a lease is rejected or times out.
        // Manual: problems/tasks
        runner.spawn("store_lease_expiry", lease::Revoker::new(&inner));
        // The task fails if the write with which the leader records a lease's remaining time is rejected or times out.
        // Manual: problems/tasks
        runner.spawn("store_lease_checkpoint", lease::Checkpointer::new(&inner));
        runner.spawn("store_hash_check", hash_check::HashCheck::new(&inner));
        runner.spawn("store_memory_release", memory_release::MemoryReleaser::new(&inner));
        runner.spawn("store_snapshot_cleanup", snapshot_cleanup::SnapshotCleanup::new(&inner));
        runner.spawn("store_compaction", compaction::PhysicalCompaction::new(&inner));
        // The task fails if the disk is nearly full, and the space of deleted data cannot be freed.
        // Manual: problems/tasks
        runner.spawn("store_space_reclamation", compaction::SpaceReclamation::new(&inner));
        // The task fails if the write with which the leader compacts the history is rejected or times out.
        // Manual: problems/tasks
        runner.spawn("store_auto_compaction", compaction::AutoCompaction::new(&inner, config.retention));
        let store = Self { inner };
        let read = read_index::run(store.clone(), waiting, shutdown);
        runner.spawn_server("store_reads", |_| read);
        Ok(store)
    }

    /// Bootstraps a cluster with this node as its only voter. Call it once, on exactly one node.
    /// Returns when the leader's first entry is applied. On an initialized store it only waits.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] if the node does not become leader in time, and
    /// [`ProposeError::Stopped`] if the store has stopped.
    pub fn initialize(&self) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            match self.inner.raft.initialize(BTreeMap::from([(self.inner.node, EmptyNode {})])).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(_) => return Err(ProposeError::Stopped),
            }
            let mut progress = self.inner.feed.progress();
            // Entry 0 is the membership and entry 1 is the leader's blank entry. Once that is applied,
            // the store accepts writes.
            let applied = progress.wait_for(|progress| progress.applied.is_some_and(|id| id.index >= 1));
            match timeout(self.inner.timing().leader_wait_timeout() + PROPOSE_TIMEOUT, applied).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(ProposeError::Stopped),
                Err(_) => Err(ProposeError::NoLeader),
            }
        })
    }

    /// Subscribes to this node's view of the cluster.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.clone()
    }

    /// Returns the current heartbeat and election timing, which adapts to measured disk and network
    /// latency.
    #[must_use]
    pub fn timing(&self) -> Timing {
        self.inner.timing()
    }

    /// Shuts down gracefully: completes a voter change and transfers leadership if possible, drains
    /// proposals in flight, stops openraft and closes all files. Other clones of the store then return
    /// `Stopped`.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop_gracefully())
    }

    async fn stop_gracefully(&self) {
        if let Err(error) = self.finish_voter_change().await {
            tracing::warn!(%error, "stopping during a voter change; the cluster may need this node to elect a leader");
        }
        if let Some(target) = self.transfer_target().await
            && let Err(error) = self.transfer(target).await
        {
            tracing::info!(%error, "stopping without a leadership transfer");
        }
        // Proposals in flight get their outcome from the next leader, if there is one. New callers
        // must use another node.
        self.inner.proposing.close();
        drop(timeout(self.inner.timing().heartbeat, self.inner.proposing.wait()).await);
        self.inner.shutdown.cancel();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        self.inner.engine.close();
        while !self.inner.engine.is_closed() {
            sleep(Duration::from_millis(5)).await;
        }
        // A fenced store may be corrupt. Leave the marker, so that the next start verifies
        // everything.
        if let (Some(running), None) = (&self.inner.running, self.inner.fence.fault())
            && let Err(error) = std::fs::remove_file(running)
        {
            tracing::debug!(%error, path = %running.display(), "failed to remove the running marker; the next start verifies the entire store");
        }
    }

    /// Returns the fault if the store has been fenced. [`Status::fault`] is updated slightly later
    /// and covers more causes.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.inner.fence.fault()
    }

    /// Fences the store because of `fault`. From now on it does not read, write, vote or respond.
    /// See [`Status::fault`].
    pub fn fence(&self, fault: Fault) {
        self.inner.fence.raise(fault);
    }
}

impl Inner {
    fn timing(&self) -> Timing {
        self.scaler.timing()
    }

    /// Runs an openraft call with this store's RNG seed and time scale. Required for calls that
    /// spawn tasks or sleep.
    pub(crate) fn scoped<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        Runtime::scope(self.random.number(), Arc::clone(&self.scaler), call)
    }

    fn revision(&self) -> Revision {
        self.feed.current_progress().revision
    }

    /// Returns the number of completed requests that this node has applied.
    fn completed_requests(&self) -> u64 {
        self.feed.current_progress().completed_requests
    }

    /// Returns whether `node` is this node.
    pub(crate) fn is_local(&self, node: NodeId) -> bool {
        node == self.node
    }

    fn is_leader(&self) -> bool {
        self.metrics.borrow_watched().state == ServerState::Leader
    }

    /// Returns all members except this node.
    fn other_members(&self) -> Vec<NodeId> {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        members.nodes().map(|(node, _)| *node).filter(|node| *node != self.node).collect()
    }

    /// Returns the leader named in a redirect, unless it is this node.
    fn redirect_target(&self, forward: &ForwardToLeader<TypeConfig>) -> Option<NodeId> {
        forward.leader_id.filter(|leader| *leader != self.node)
    }

    /// Sends a request to the leader. Aborts if another leader is elected.
    async fn call_leader(
        &self,
        leader: NodeId,
        request: &RpcRequest,
        until: Instant,
    ) -> Result<RpcResponse, NetworkError> {
        call_leader(&*self.network, &self.raft, leader, request, until).await
    }

    /// Waits before a retry, until the status changes or [`RETRY_DELAY`] elapses.
    async fn wait_before_retry(&self) {
        let mut status = self.status.clone();
        status.mark_unchanged();
        let changed = async {
            // The status channel closes while the store stops. Treating that as a change would
            // cause a busy loop.
            if status.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        // A change and a timeout both lead to a retry.
        drop(timeout(RETRY_DELAY, changed).await);
    }

    /// Waits up to `at_most` for a leader other than `before`. Returns immediately if there already
    /// is one.
    async fn wait_for_new_leader(&self, before: Option<NodeId>, at_most: Duration) {
        let another = async {
            // A stopping store learns of no new leader. Returning immediately would cause a busy
            // loop.
            if !leader_changed(&self.raft, before).await {
                std::future::pending::<()>().await;
            }
        };
        drop(timeout(at_most, another).await);
    }
}

/// Waits until openraft knows of a leader other than `than`. Returns false if openraft has stopped.
async fn leader_changed(raft: &Raft, than: Option<NodeId>) -> bool {
    // Server metrics change rarely, but are updated as soon as a new leader makes contact.
    let mut metrics = raft.server_metrics();
    loop {
        let leader = metrics.borrow_watched().current_leader;
        if leader.is_some() && leader != than {
            return true;
        }
        if metrics.changed().await.is_err() {
            return false;
        }
    }
}

/// Sends a request to the leader. Aborts if another leader is elected, because a dead leader would
/// block the call until its deadline.
async fn call_leader(
    network: &dyn Network,
    raft: &Raft,
    leader: NodeId,
    request: &RpcRequest,
    until: Instant,
) -> Result<RpcResponse, NetworkError> {
    let failed = |error: &dyn std::error::Error| NetworkError::Failed(error.to_string());
    let request = rpc::encode(request).map_err(|error| failed(&error))?;
    debug_assert!(request.len() <= cap::APPEND, "encode enforces the size limit");
    let deadline = until.saturating_duration_since(Instant::now());
    let response = tokio::select! {
        response = network.call(leader, request, MessagePriority::Normal, deadline) => response?,
        _ = leader_changed(raft, Some(leader)) => return Err(NetworkError::Failed("leader changed".to_owned())),
    };
    rpc::decode(&response).map_err(|error| failed(&error))
}
