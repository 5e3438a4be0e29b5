//! Cluster status, peer health tracking and log purging.
//!
//! Invariant: a status is published only if it differs from the previous one. Heartbeats alone do
//! not change it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use openraft::{ServerState, async_runtime::watch::WatchReceiver, type_config::alias::WatchReceiverOf};
use parking_lot::Mutex;
use quorate_proto::{ids::NodeId, kv::txn::Revision};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    config::LogLimits,
    consensus::{
        leader_contact::LeaderContact,
        log_store::LogStore,
        runtime::TimeScaler,
        sync_latency::PeerLatencies,
        type_config::{Raft, TypeConfig},
    },
    fault::{Fault, Fence},
    membership::Health,
    snapshot::log_retention::SnapshotTransfers,
    storage::{
        Engine,
        disk_space::{DiskSpace, FLOOR, LimitingDisk, PeerDiskSpace},
    },
    watch::Progress,
};

pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// A healthy follower lags by at most this many entries, or by the entries written within
/// [`LAG_WINDOW`] if that is more. Under load, that many are always in flight.
const MAX_LAG: u64 = 250;

/// The time without progress after which a follower that lags is not healthy. An SD card can take seconds.
const MAX_STALL: Duration = Duration::from_secs(10);
const LAG_WINDOW: Duration = Duration::from_secs(1);

/// Bytes of applied log to retain, as a multiple of the snapshot threshold. This is 64 MiB with the
/// default limits.
const LOG_RETENTION_FACTOR: u64 = 8;

/// Maximum bytes of log retained for a follower, unless the snapshot being sent is larger and the
/// disk has space. The limit exists because opening a store reads and verifies the entire log.
const MAX_RETAINED_LOG_BYTES: u64 = 512 << 20;

/// Minimum interval between refreshes for apply and replication progress. Under load, progress
/// changes thousands of times a second, and each change would wake every subscriber.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The leader known to this node. `None` after a few seconds without contact. This node is
    /// reported only while `leading` is true.
    pub leader: Option<NodeId>,
    /// Whether this node is the leader and a quorum has confirmed that recently. False on a
    /// partitioned leader.
    pub leading: bool,
    /// The Raft term.
    pub term: u64,
    /// The latest revision applied on this node. Under frequent writes it may be some milliseconds
    /// old.
    pub revision: Revision,
    /// A hash over all changes up to that revision, equal on all nodes.
    pub hash: u32,
    /// All members, by id.
    pub members: Vec<Member>,
    /// Whether a voter change is in progress (joint consensus).
    pub changing: bool,
    /// The fault that stopped the store from participating in the Raft group, if any.
    pub fault: Option<Fault>,
    /// This node's disk space level.
    pub disk_space: DiskSpace,
}

/// A member of the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// The member's node ID.
    pub id: NodeId,
    /// Whether the member is a voter.
    pub voter: bool,
}

/// Background task that publishes the status, tracks peer health and purges the log.
pub(crate) struct StatusTracker {
    pub(crate) node: NodeId,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) scaler: Arc<TimeScaler>,
    pub(crate) limits: LogLimits,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) progress: watch::Receiver<Progress>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) health: Arc<Mutex<PeerHealthTracker>>,
    pub(crate) fence: Fence,
    pub(crate) leader_contact: Arc<LeaderContact>,
    pub(crate) disk_space: watch::Receiver<DiskSpace>,
    pub(crate) peer_space: Arc<PeerDiskSpace>,
    /// Publishes the disk that limits writes.
    pub(crate) limiting_disk: watch::Sender<LimitingDisk>,
    /// Whether the status names a leader. Unlike the status, it does not change with every write.
    pub(crate) has_leader: watch::Sender<bool>,
    /// Outgoing snapshot transfers.
    pub(crate) transfers: Arc<SnapshotTransfers>,
}

/// Health and last contact of each peer. Empty unless this node is the leader.
#[derive(Debug, Default)]
pub(crate) struct PeerHealthTracker {
    peers: BTreeMap<NodeId, PeerProgress>,
    recent_writes: RecentWrites,
}

/// Recent samples of this node's last log index, oldest first: one at least [`LAG_WINDOW`] old, and
/// all later ones.
#[derive(Debug, Default)]
struct RecentWrites(VecDeque<(Instant, u64)>);

#[derive(Debug, Clone, Copy)]
struct PeerProgress {
    last_contact: Instant,
    /// Whether the last contact was recent. A new leader assumes so for a while for peers that it
    /// has not reached yet.
    reachable: bool,
    healthy_since: Option<Instant>,
    /// The time at which the peer was last healthy, or at which this node became leader.
    last_healthy: Instant,
    lag: u64,
    /// The peer's last log index, and the time since which it has lagged without progress.
    matched: u64,
    stuck_since: Instant,
}

impl StatusTracker {
    /// Runs until the store stops.
    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        let (mut metrics, mut raised, mut disk_space) =
            (self.raft.metrics(), self.fence.subscribe(), self.disk_space.clone());
        let mut peer_space = self.peer_space.subscribe();
        // Leadership and membership change rarely, and are published immediately.
        let mut server = self.raft.server_metrics();
        'running: loop {
            let seen = metrics.borrow_watched().clone();
            let expires_at = self.refresh(&seen);
            self.snapshot_and_purge(&seen).await;
            let unconfirmed = is_unconfirmed(&seen, self.node);
            let (next_refresh, mut refresh_due) = (Instant::now() + REFRESH_INTERVAL, false);
            loop {
                let lapse = async {
                    match expires_at {
                        Some(at) => sleep_until(at).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    changed = server.changed() => if changed.is_err() { break 'running } else { break },
                    changed = disk_space.changed() => if changed.is_err() { break 'running } else { break },
                    changed = peer_space.changed() => if changed.is_err() { break 'running } else { break },
                    _ = raised.wait_for(Option::is_some) => break 'running,
                    () = self.leader_contact.wait_for_new_contact() => break,
                    () = wait_until_confirmed(self.raft.metrics(), self.node), if unconfirmed => break,
                    () = lapse => break,
                    changed = metrics.changed(), if refresh_due => if changed.is_err() { break 'running } else { break },
                    changed = self.progress.changed(), if refresh_due => if changed.is_err() { break 'running } else { break },
                    () = sleep_until(next_refresh), if !refresh_due => refresh_due = true,
                }
            }
        }
        // Either openraft has stopped and its final metrics contain the cause, or the store was
        // fenced and openraft must be stopped.
        if self.fence.fault().is_some() {
            self.refresh(&metrics.borrow_watched().clone());
            if let Err(error) = self.raft.shutdown().await {
                tracing::debug!(%error, "Raft had already stopped");
            }
        }
        let seen = metrics.borrow_watched().clone();
        self.refresh(&seen);
        // If openraft panicked, its metrics contain no cause.
        self.status.send_if_modified(|status| {
            let silent = status.fault.is_none();
            status
                .fault
                .get_or_insert_with(|| Fault::RaftStopped("the Raft task crashed; see the log for details".to_owned()));
            silent
        });
    }

    /// Publishes the status if it changed. Returns the time at which the current leader expires
    /// without further contact. If this node is the leader, that means contact from a quorum.
    fn refresh(&self, metrics: &Metrics) -> Option<Instant> {
        let progress = *self.progress.borrow();
        let expires_at = leadership_expiry(metrics, self.node, self.scaler.timing().election_max);
        let ended = metrics.running_state.as_ref().err().map(|error| Fault::RaftStopped(error.to_string()));
        let fault = self.fence.fault().or(ended);
        let leading =
            fault.is_none() && metrics.state == ServerState::Leader && expires_at.is_none_or(|at| at > Instant::now());
        // The time until which another node counts as leader, based on its last contact.
        // The status of a store with a fault is final, so it must name no leader.
        let other = metrics.current_leader.filter(|leader| *leader != self.node && fault.is_none());
        let trusted = other.and_then(|leader| self.leader_contact.valid_until(leader));
        let leader = if leading { Some(self.node) } else { other.filter(|_| trusted.is_some()) };
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let member = |(id, _): (&NodeId, &_)| Member { id: *id, voter: voters.contains(id) };
        let status = Status {
            leader,
            leading,
            term: metrics.current_term,
            revision: progress.revision,
            hash: progress.hash,
            members: membership.nodes().map(member).collect(),
            changing: membership.get_joint_config().len() > 1,
            fault,
            disk_space: *self.disk_space.borrow(),
        };
        if metrics.heartbeat.is_none() {
            self.peer_space.clear();
        }
        let limiting_disk = {
            let own = LimitingDisk { node: self.node, disk_space: status.disk_space };
            let mut health = self.health.lock();
            health.update(metrics, self.node, self.scaler.timing().heartbeat);
            LimitingDisk::find(membership.get_joint_config(), own, |voter| match voter == self.node {
                true => Some(own.disk_space),
                false => health.peers.get(&voter).filter(|seen| seen.reachable).map(|_| self.peer_space.get(voter)),
            })
        };
        self.limiting_disk.send_if_modified(|before| std::mem::replace(before, limiting_disk) != limiting_disk);
        let has_leader = status.leader.is_some();
        if has_leader && self.status.borrow().leader != status.leader {
            crate::metrics::LEADER_CHANGES.inc();
        }
        self.has_leader.send_if_modified(|before| std::mem::replace(before, has_leader) != has_leader);
        self.status.send_if_modified(|before| {
            let changed = *before != status;
            *before = status;
            changed
        });
        trusted.or(expires_at.filter(|_| leading))
    }

    /// Triggers a snapshot, which flushes the state, once the log has grown enough. Then purges
    /// surplus log entries up to that snapshot.
    async fn snapshot_and_purge(&self, metrics: &Metrics) {
        let disk_space = *self.disk_space.borrow();
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let flushed = metrics.snapshot.map(|id| id.index);
        let since = applied.saturating_sub(flushed.unwrap_or(0));
        let due = self.log.growth() >= self.limits.bytes || since >= self.limits.entries;
        // A snapshot frees more than it writes, but is not started on an almost completely full
        // disk.
        let full = matches!(disk_space, DiskSpace::None { free } if free < FLOOR);
        if due && since > 0 && !full {
            self.log.reset_growth();
            if let Err(error) = self.raft.trigger().snapshot().await {
                tracing::debug!(%error, "skipping snapshot: the store is stopping");
            }
        }
        // Purging needs almost no disk space, so it runs at every level.
        let sent = self.transfers.needs_log().map(|state| state.min(self.engine.free_space().unwrap_or_default() / 2));
        let (entries, bytes) = log_retention(self.limits, sent, disk_space);
        let Some(upto) = flushed.and_then(|flushed| self.log.purge_target(flushed, entries, bytes)) else { return };
        self.log.record_purge_request(upto);
        if let Err(error) = self.raft.trigger().purge_log(upto).await {
            tracing::debug!(%error, "skipping log purge: the store is stopping");
        }
    }
}

/// Returns the maximum entries and bytes of applied log to retain.
///
/// The log is retained for briefly absent followers, and less of it when disk space is low. During
/// a snapshot transfer the limit rises to [`MAX_RETAINED_LOG_BYTES`] or `sent` bytes, whichever is
/// more. Otherwise the follower would miss entries, need another snapshot, and never catch up under
/// heavy writes.
fn log_retention(limits: LogLimits, sent: Option<u64>, disk_space: DiskSpace) -> (u64, u64) {
    match sent {
        Some(bytes) => (u64::MAX, bytes.max(MAX_RETAINED_LOG_BYTES)),
        None if disk_space.shortage().is_some() => (limits.retained_entries, limits.bytes),
        None => (limits.retained_entries, limits.bytes.saturating_mul(LOG_RETENTION_FACTOR)),
    }
}

/// Returns the time at which this node's leadership expires. `None` if it is the only voter or is
/// not the leader.
fn leadership_expiry(metrics: &Metrics, node: NodeId, lease: Duration) -> Option<Instant> {
    let alone = metrics.membership_config.voter_ids().all(|voter| voter == node);
    if metrics.state != ServerState::Leader || alone {
        return None;
    }
    Some(metrics.last_quorum_acked.map_or_else(Instant::now, |at| at.real() + lease))
}

/// Returns whether this node was just elected and has not been confirmed by a quorum. It accepts no
/// writes until then.
pub(crate) fn is_unconfirmed(metrics: &Metrics, node: NodeId) -> bool {
    metrics.last_quorum_acked.is_none() && leadership_expiry(metrics, node, Duration::ZERO).is_some()
}

/// Waits until [`is_unconfirmed`] returns false.
pub(crate) async fn wait_until_confirmed(mut metrics: MetricsReceiver, node: NodeId) {
    loop {
        let waits = is_unconfirmed(&metrics.borrow_watched(), node);
        if !waits || metrics.changed().await.is_err() {
            return;
        }
    }
}

impl RecentWrites {
    /// Records the last log index and returns the lag, in entries, that a healthy follower may
    /// have.
    fn record(&mut self, now: Instant, last: u64) -> u64 {
        self.0.push_back((now, last));
        while self.0.get(1).is_some_and(|(at, _)| *at + LAG_WINDOW <= now) {
            self.0.pop_front();
        }
        let written = self.0.front().map_or(0, |(_, before)| last.saturating_sub(*before));
        written.max(MAX_LAG)
    }
}

impl PeerHealthTracker {
    fn update(&mut self, metrics: &Metrics, node: NodeId, heartbeat: Duration) {
        let (Some(heartbeats), Some(replication)) = (&metrics.heartbeat, &metrics.replication) else {
            *self = Self::default();
            return;
        };
        let now = Instant::now();
        let last = metrics.last_log_index.unwrap_or(0);
        let max_lag = self.recent_writes.record(now, last);
        let peers = metrics.membership_config.nodes().map(|(peer, _)| *peer).filter(|peer| *peer != node);
        let mut next = BTreeMap::new();
        for peer in peers {
            let before = self.peers.get(&peer);
            let acked = heartbeats.get(&peer).copied().flatten().map(|at| at.real());
            // A new leader does not know the previous leader's contact times, so it counts from the
            // start of its own leadership.
            let last_contact = acked.or(before.map(|seen| seen.last_contact)).unwrap_or(now);
            let matched = replication.get(&peer).copied().flatten().map_or(0, |id| id.index);
            let lag = last.saturating_sub(matched);
            let stuck_since =
                before.filter(|seen| seen.lag > 0 && seen.matched == matched).map_or(now, |seen| seen.stuck_since);
            let reachable = now.duration_since(last_contact) <= heartbeat * 10;
            // A follower whose disk hangs still answers heartbeats, and lags little in a quiet cluster.
            let is_stalled = lag > 0 && now.duration_since(stuck_since) >= MAX_STALL;
            let healthy_since = reachable && acked.is_some() && lag <= max_lag && !is_stalled;
            let healthy_since = healthy_since.then(|| before.and_then(|seen| seen.healthy_since).unwrap_or(now));
            let last_healthy = before.filter(|_| healthy_since.is_none()).map_or(now, |seen| seen.last_healthy);
            next.insert(
                peer,
                PeerProgress { last_contact, reachable, healthy_since, last_healthy, lag, matched, stuck_since },
            );
        }
        self.peers = next;
    }

    /// Returns the health of each peer, as input for the membership planner.
    pub(crate) fn report(
        &self,
        peer_latencies: &PeerLatencies,
        peer_space: &PeerDiskSpace,
    ) -> BTreeMap<NodeId, Health> {
        let now = Instant::now();
        let health = |(peer, seen): (&NodeId, &PeerProgress)| {
            let health = Health {
                healthy_for: seen.healthy_since.map(|since| now.duration_since(since)),
                unhealthy_for: now.duration_since(seen.last_healthy),
                silent_for: now.duration_since(seen.last_contact),
                lag: seen.lag,
                delay: peer_latencies.get(*peer),
                disk_space: peer_space.get(*peer),
            };
            (*peer, health)
        };
        self.peers.iter().map(health).collect()
    }

    /// Returns the peers that lag and have made no progress for `time`. A peer that is merely slow
    /// still makes progress.
    pub(crate) fn stuck(&self, time: Duration) -> Vec<NodeId> {
        let now = Instant::now();
        let stuck = self.peers.iter().filter(|(_, seen)| seen.lag > 0 && now.duration_since(seen.stuck_since) >= time);
        stuck.map(|(peer, _)| *peer).collect()
    }
}

/// openraft's receiver of its metrics.
pub(crate) type MetricsReceiver = WatchReceiverOf<TypeConfig, Metrics>;

#[cfg(test)]
mod tests {
    use openraft::{Instant as _, type_config::alias::InstantOf};

    use super::*;
    use crate::record::{LogId, Membership, StoredMembership};

    const LEADER: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    #[test]
    fn log_retention_depends_on_disk_space_and_transfers() {
        let limits = LogLimits::default();
        let low = DiskSpace::Low { free: 0 };
        assert_eq!(log_retention(limits, None, DiskSpace::Enough), (5_000, 64 << 20));
        assert_eq!(log_retention(limits, None, low), (5_000, 8 << 20));
        assert_eq!(
            [DiskSpace::Enough, low].map(|disk_space| log_retention(limits, Some(0), disk_space)),
            [(u64::MAX, MAX_RETAINED_LOG_BYTES); 2]
        );
        let large = 3 * MAX_RETAINED_LOG_BYTES;
        assert_eq!(
            log_retention(limits, Some(large), DiskSpace::Enough),
            (u64::MAX, large),
            "a large transfer needs more log"
        );
    }

    /// Builds the metrics of a two-node leader whose log ends at `last` and whose follower's log
    /// ends at `matched`.
    fn metrics(last: u64, matched: u64) -> Metrics {
        let both = BTreeSet::from([LEADER, PEER]);
        let membership = Membership { voters: vec![both.clone()], members: both };
        let matched = LogId { term: 1, node: LEADER, index: matched };
        Metrics {
            last_log_index: Some(last),
            heartbeat: Some(BTreeMap::from([(PEER, Some(InstantOf::<TypeConfig>::now().into()))])),
            replication: Some(BTreeMap::from([(PEER, Some(matched.into()))])),
            membership_config: Arc::new(StoredMembership { log: None, membership }.into_openraft().unwrap()),
            ..Metrics::new_initial(LEADER)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn follower_is_healthy_within_one_second_of_writes() {
        let mut log = PeerHealthTracker::default();
        let mut healthy = async |last, matched| {
            tokio::time::advance(REFRESH_INTERVAL).await;
            log.update(&metrics(last, matched), LEADER, Duration::from_millis(250));
            log.report(&PeerLatencies::default(), &PeerDiskSpace::default())[&PEER].healthy_for.is_some()
        };
        assert!(healthy(0, 0).await);
        // 10,000 entries per second, some of which are always in flight.
        for step in 1..=20 {
            assert!(healthy(step * 1000, step * 1000 - 900).await, "after {step} steps");
        }
        assert!(!healthy(21_000, 21_000 - 10_001).await, "the follower lacks entries older than one second");
        // Writes stop.
        for _ in 0..11 {
            healthy(21_000, 20_000).await;
        }
        assert_eq!([healthy(21_000, 20_749).await, healthy(21_000, 20_750).await], [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn follower_that_answers_but_stores_nothing_is_not_healthy() {
        let mut log = PeerHealthTracker::default();
        let mut healthy = async |seconds, matched| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            log.update(&metrics(8, matched), LEADER, Duration::from_millis(250));
            log.report(&PeerLatencies::default(), &PeerDiskSpace::default())[&PEER].healthy_for.is_some()
        };
        assert_eq!([healthy(0, 7).await, healthy(9, 7).await, healthy(1, 7).await], [true, true, false]);
        assert_eq!([healthy(1, 8).await, healthy(600, 8).await], [true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn follower_is_stuck_only_without_progress() {
        let mut log = PeerHealthTracker::default();
        let mut stuck = async |seconds, last, matched| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            log.update(&metrics(last, matched), LEADER, Duration::from_millis(250));
            log.stuck(Duration::from_secs(60))
        };
        assert_eq!(stuck(0, 0, 0).await, []);
        for minute in 1..=10 {
            assert_eq!(stuck(60, minute * 100_000, minute * 1000).await, [], "the follower is slow but makes progress");
        }
        assert_eq!(stuck(59, 2_000_000, 10_000).await, []);
        assert_eq!(stuck(1, 2_000_000, 10_000).await, [PEER]);
        assert_eq!(stuck(600, 2_000_000, 2_000_000).await, [], "the follower has caught up");
        assert_eq!(stuck(600, 2_000_001, 2_000_000).await, [], "the entry was just written");
    }
}
