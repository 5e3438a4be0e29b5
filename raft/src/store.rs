//! The store: what the rest of Quorate sees of agreement.
//!
//! Invariant: whatever is asked of a store that has stopped is answered with `Stopped`, never left waiting.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use openraft::{
    EmptyNode, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ForwardToLeader, InitializeError, RaftError},
};
use quorate_proto::{
    codec::cap,
    ids::{ClusterId, NodeId},
    kv::txn::Revision,
    random::Random,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    lease::expiry::Beats,
    open::{OpenError, Opened, Storage},
};
use crate::{
    config::{self, Config, Timing},
    consensus::{
        leader_contact::Heard,
        log_store::Kept,
        runtime::Pacer,
        state_machine::{State, progress},
        sync_latency::{Delay, Delays},
        type_config::{Runtime, TypeConfig},
    },
    integrity::{
        ack_history::Promises,
        fault::{Fault, Fence},
        scrub,
    },
    mvcc::{self, Present},
    snapshot::{builder::Images, receiver::Inbound},
    status::{HealthLog, Keeper, MetricsReceiver, Status},
    storage::{
        Engine,
        disk_space::{self, Room, Rooms, Tightest, ballast::Ballast},
        look,
    },
    transport::{
        Network, NetworkError, Urgency,
        client::Peers,
        rpc::{self, Answer, Request},
    },
    watch::Feed,
};

mod backup;
mod command;
mod compaction;
mod disk_quota;
mod forward;
mod hash_check;
mod latency_monitor;
pub(crate) mod lease;
mod membership;
pub(crate) mod open;
mod proposal_batch;
mod propose;
mod read;
mod read_index;
mod replay;
mod rollback_check;

pub use command::CommandError;
#[cfg(test)]
pub(crate) use command::LEASES;
pub use compaction::Retention;
#[cfg(test)]
pub(crate) use compaction::Sweep;
pub(crate) use disk_quota::lacking;
use forward::Forwarder;
pub use membership::StepError;
pub use proposal_batch::GIVEN_UP;
pub use propose::ProposeError;
pub(crate) use propose::Tried;
pub use read::ReadError;

pub(crate) type Raft = openraft::Raft<TypeConfig, State>;

/// A proposal is given up after this time; whether it was done is then unknown.
const PROPOSE: Duration = Duration::from_secs(10);

/// Between two tries to reach a leader.
const RETRY: Duration = Duration::from_millis(25);

/// A replicated, versioned key-value store. Clones are the same store.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    cluster: ClusterId,
    node: NodeId,
    /// How fast elections are, and what that goes by.
    pacer: Arc<Pacer>,
    pacing: Mutex<latency_monitor::Pacing>,
    /// Whether the engine waits for a disk.
    blocking: bool,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) feed: Arc<Feed>,
    /// What keys hold, as far as it is in memory.
    present: Arc<Present>,
    network: Arc<dyn Network>,
    pub(crate) raft: Raft,
    pub(crate) metrics: MetricsReceiver,
    pub(crate) images: Images,
    pub(crate) inbound: Mutex<Inbound>,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) shutdown: CancellationToken,
    status: watch::Receiver<Status>,
    health: Arc<Mutex<HealthLog>>,
    /// Who is to be in the next piece of the log.
    gathering: proposal_batch::Gathering,
    forwards: mpsc::Sender<forward::Proposal>,
    /// Counts who waits for a proposal; closed when no more may come.
    proposing: TaskTracker,
    reads: mpsc::Sender<read_index::Waiting>,
    beats: Mutex<Beats>,
    /// How long the others take to have entries on their disks, and how long this node does.
    delays: Arc<Delays>,
    own_delay: Arc<Delay>,
    /// What all nodes have promised each other, what this one has of it, and whom it has asked.
    pub(crate) promises: Arc<Promises>,
    kept: Kept,
    greeted: watch::Sender<rollback_check::Greeted>,
    pub(crate) fence: Fence,
    pub(crate) heard: Arc<Heard>,
    pub(crate) room: watch::Receiver<Room>,
    /// How much room the others have, and which disk decides how much may be written.
    rooms: Arc<Rooms>,
    tightest: watch::Receiver<Tightest>,
    /// The file that says that a process uses the directory.
    running: Option<PathBuf>,
}

impl Store {
    /// Opens a store and takes part in agreement. A new store waits until it is initialized, or added by a leader.
    ///
    /// Returns when the storage is open, which may take minutes after a power cut. All tasks are spawned on `tasks` and end at `shutdown`;
    /// openraft's own end with [`Store::shutdown`].
    ///
    /// # Errors
    /// If the storage cannot be used, is another store's, or has lost something: see [`OpenError`].
    pub async fn open(
        config: Config,
        storage: Storage,
        network: Arc<dyn Network>,
        random: Arc<dyn Random>,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) -> Result<Self, OpenError> {
        // Stopping the store must not stop whoever opened it.
        let shutdown = shutdown.child_token();
        let settings = Arc::new(config::openraft(&config).map_err(OpenError::Timing)?);
        let Opened { engine, vault, log, writer, meta, fence, running, killed, blocking } =
            open::open_on_thread(config.clone(), storage).await?;
        if blocking {
            // Syncs wait for the disk: on a thread of their own they hold up nothing else.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            let runtime = runtime.map_err(|error| OpenError::Raft(error.to_string()))?;
            let thread = std::thread::Builder::new().name("raft-log".to_owned());
            thread.spawn(move || runtime.block_on(writer)).map_err(|error| OpenError::Raft(error.to_string()))?;
        } else {
            tasks.spawn(writer);
        }
        let leases = look(&*engine, |view| mvcc::leases(view));
        let leases = leases.map_err(|error| OpenError::Raft(error.to_string()))?;
        let feed = Arc::new(Feed::new(progress(&meta), leases.into_iter().collect()));
        let (rooms, room) = watch::channel(Room::Enough);
        let images = Images::new(Arc::clone(&engine), vault.clone(), tasks.clone(), log.purged(), &meta);
        let images = images.with(room.clone());
        let state = State::new(Arc::clone(&engine), images.clone(), Arc::clone(&feed), log.synced(), meta);
        let present = state.present();
        let delays = Arc::new(Delays::default());
        let promises = Arc::new(Promises::default());
        let others = Arc::new(Rooms::default());
        let sending = Arc::default();
        let peers = Peers {
            node: config.node,
            network: Arc::clone(&network),
            delays: Arc::clone(&delays),
            promises: Arc::clone(&promises),
            rooms: Arc::clone(&others),
            sending: Arc::clone(&sending),
            committed: log.committed(),
        };
        let starting = Raft::new(config.node, settings, peers, log.clone(), state);
        let pacer = Arc::new(Pacer::new(config.timing));
        let raft = Runtime::scope(random.number(), Arc::clone(&pacer), starting).await?;
        if blocking {
            let (engine, vault, shutdown) = (Arc::clone(&engine), vault.clone(), shutdown.clone());
            tasks.spawn(scrub::keep(engine, vault, killed, tasks.clone(), shutdown));
        }
        let ballast = Ballast::new(running.as_deref().and_then(Path::parent), config.ballast);
        tasks.spawn(disk_space::keep(Arc::clone(&engine), ballast, rooms, shutdown.clone()));
        let (decides, tightest) = watch::channel(Tightest { node: config.node, room: Room::Enough });
        let health = Arc::new(Mutex::new(HealthLog::default()));
        let heard = Arc::new(Heard::new(Arc::clone(&pacer)));
        let (own_delay, kept, leases) = (log.delay(), log.kept(), feed.leases());
        let (sender, status) = watch::channel(Status::default());
        let keeper = Keeper {
            node: config.node,
            engine: Arc::clone(&engine),
            pacer: Arc::clone(&pacer),
            limits: config.log,
            raft: raft.clone(),
            log,
            progress: feed.progress(),
            status: sender,
            health: Arc::clone(&health),
            fence: fence.clone(),
            heard: Arc::clone(&heard),
            room: room.clone(),
            rooms: Arc::clone(&others),
            tightest: decides,
            sending,
        };
        tasks.spawn(keeper.run(shutdown.clone()));
        let (forwards, queue) = mpsc::channel(forward::QUEUE);
        let forwarder = Forwarder { queue, network: Arc::clone(&network), raft: raft.clone(), patience: PROPOSE };
        tasks.spawn(forwarder.run(shutdown.clone()));
        let (reads, waiting) = mpsc::channel(read_index::QUEUE);
        let (gathering, groups) = proposal_batch::Gathering::new();
        let metrics = raft.metrics();
        let inner = Inner {
            cluster: config.cluster,
            node: config.node,
            pacer,
            pacing: Mutex::new(latency_monitor::Pacing::new()),
            blocking,
            engine,
            feed,
            present,
            network,
            raft,
            metrics,
            images,
            inbound: Mutex::new(Inbound::new(vault)),
            random,
            shutdown: shutdown.clone(),
            status,
            health,
            gathering,
            forwards,
            proposing: TaskTracker::new(),
            reads,
            beats: Mutex::new(Beats::new(leases)),
            delays,
            own_delay,
            promises,
            kept,
            greeted: watch::Sender::default(),
            fence,
            heard,
            room,
            rooms: others,
            tightest,
            running,
        };
        let inner = Arc::new(inner);
        tasks.spawn(proposal_batch::run(Arc::clone(&inner), groups, tasks.clone()));
        tasks.spawn(rollback_check::keep(Arc::clone(&inner)));
        tasks.spawn(latency_monitor::keep(Arc::clone(&inner)));
        tasks.spawn(lease::keep(Arc::clone(&inner)));
        tasks.spawn(hash_check::keep(Arc::clone(&inner)));
        tasks.spawn(compaction::sweep(Arc::clone(&inner)));
        tasks.spawn(compaction::shorten(Arc::clone(&inner)));
        tasks.spawn(compaction::retain(Arc::clone(&inner), config.retention));
        let store = Self { inner };
        tasks.spawn(read_index::run(store.clone(), waiting, shutdown));
        Ok(store)
    }

    /// Begins a cluster with this node as its only voter: on exactly one node, once. Returns when its first entry is applied. On a store
    /// that was initialized before it does nothing but wait.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] if it does not come to lead in time, [`ProposeError::Stopped`] if the store has stopped.
    pub async fn initialize(&self) -> Result<(), ProposeError> {
        match self.inner.raft.initialize(BTreeMap::from([(self.inner.node, EmptyNode {})])).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(_) => return Err(ProposeError::Stopped),
        }
        let mut progress = self.inner.feed.progress();
        // The first entry is the membership, the second the leader's own: with it, the store can change.
        let applied = progress.wait_for(|progress| progress.applied.is_some_and(|id| id.index >= 1));
        match timeout(self.inner.timing().patience() + PROPOSE, applied).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::NoLeader),
        }
    }

    /// The cluster as this node sees it, whenever that changes.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.clone()
    }

    /// Heartbeats and elections, as they are now: they follow what disks and links are measured to take.
    #[must_use]
    pub fn timing(&self) -> Timing {
        self.inner.timing()
    }

    /// Stops taking part: hands leadership over if it can, lets proposals end that have begun, stops openraft, closes all files. Other clones of the
    /// store answer `Stopped`.
    pub async fn shutdown(&self) {
        if let Some(heir) = self.heir().await
            && let Err(error) = self.transfer(heir).await
        {
            tracing::info!(%error, "stops without having handed leadership over");
        }
        // Whoever waits learns from the next leader what became of it, if there is one; whoever comes now asks another node.
        self.inner.proposing.close();
        drop(timeout(self.inner.timing().heartbeat, self.inner.proposing.wait()).await);
        self.inner.shutdown.cancel();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "agreement did not stop in good order");
        }
        self.inner.engine.close();
        while !self.inner.engine.closed() {
            sleep(Duration::from_millis(5)).await;
        }
        // A store that was fenced is not whole: whoever opens it next looks at all of it.
        if let (Some(running), None) = (&self.inner.running, self.inner.fence.fault())
            && let Err(error) = std::fs::remove_file(running)
        {
            tracing::debug!(%error, path = %running.display(), "the next start checks the whole store");
        }
    }

    /// Why this store takes no part any more, if it was fenced. [`Status::fault`] follows, and knows of more.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.inner.fence.fault()
    }

    /// Takes no part any more, because of this: nothing is read, written, voted or answered from now on. See [`Status::fault`].
    pub fn fence(&self, fault: Fault) {
        self.inner.fence.raise(fault);
    }
}

impl Inner {
    fn timing(&self) -> Timing {
        self.pacer.timing()
    }

    /// For calls of openraft that spawn tasks or wait by themselves: they need this store's seed and pace.
    pub(crate) fn scoped<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        Runtime::scope(self.random.number(), Arc::clone(&self.pacer), call)
    }

    fn revision(&self) -> Revision {
        self.feed.reached().revision
    }

    /// How many requests have been answered, as far as this node knows.
    fn answered(&self) -> u64 {
        self.feed.reached().answered
    }

    /// Whether an id is this node's.
    pub(crate) fn is_this(&self, node: NodeId) -> bool {
        node == self.node
    }

    fn is_leader(&self) -> bool {
        self.metrics.borrow_watched().state == ServerState::Leader
    }

    /// All members but this node.
    fn others(&self) -> Vec<NodeId> {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        members.nodes().map(|(node, _)| *node).filter(|node| *node != self.node).collect()
    }

    /// The leader that a refusal names, unless that is this node.
    fn other(&self, forward: &ForwardToLeader<TypeConfig>) -> Option<NodeId> {
        forward.leader_id.filter(|leader| *leader != self.node)
    }

    /// Asks the leader, until another one is known.
    async fn ask(&self, leader: NodeId, request: &Request, until: Instant) -> Result<Answer, NetworkError> {
        ask(&*self.network, &self.raft, leader, request, until).await
    }

    /// A moment before the next try: until the leader changes, or a little while.
    async fn pause(&self) {
        let mut status = self.status.clone();
        status.mark_unchanged();
        let changed = async {
            // Nobody tells the status of a store that is stopping: that is no change, and no reason to try at once for ever.
            if status.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        // Whichever comes first: both mean the same.
        drop(timeout(RETRY, changed).await);
    }

    /// Waits until another node leads than `before`, which may be so already; but no longer than this.
    async fn successor(&self, before: Option<NodeId>, at_most: Duration) {
        let another = async {
            // A store that is stopping hears of no other: that is no reason to try at once for ever.
            if !another_leads(&self.raft, before).await {
                std::future::pending::<()>().await;
            }
        };
        drop(timeout(at_most, another).await);
    }
}

/// Waits until openraft knows of a leader other than `than`. `false`: it has stopped, and will know of none.
async fn another_leads(raft: &Raft, than: Option<NodeId>) -> bool {
    // What changes seldom, and as soon as a new leader is heard.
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

/// Asks the leader, until another one is known: a leader that died would not answer before the deadline.
async fn ask(
    network: &dyn Network,
    raft: &Raft,
    leader: NodeId,
    request: &Request,
    until: Instant,
) -> Result<Answer, NetworkError> {
    let failed = |error: &dyn std::error::Error| NetworkError::Failed(error.to_string());
    let request = rpc::encode(request).map_err(|error| failed(&error))?;
    debug_assert!(request.len() <= cap::APPEND, "encoding has checked it");
    let deadline = until.saturating_duration_since(Instant::now());
    let answer = tokio::select! {
        answer = network.call(leader, request, Urgency::Normal, deadline) => answer?,
        _ = another_leads(raft, Some(leader)) => return Err(NetworkError::Failed("another node leads by now".to_owned())),
    };
    rpc::decode(&answer).map_err(|error| failed(&error))
}
