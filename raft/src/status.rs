//! What a store knows of its cluster, for whoever waits for it to change.
//!
//! Invariant: a status is sent only when it differs from the one before; heartbeats alone change nothing.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use openraft::{ServerState, async_runtime::watch::WatchReceiver, type_config::alias::WatchReceiverOf};
use quorate_proto::{ids::NodeId, kv::txn::Revision};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    config::LogLimits,
    consensus::{leader_contact::Heard, log_store::Log, runtime::Pacer, sync_latency::Delays, type_config::TypeConfig},
    integrity::fault::{Fault, Fence},
    membership::Health,
    snapshot::log_retention::Sending,
    storage::{
        Engine,
        disk_space::{FLOOR, Room, Rooms, Tightest},
    },
    store::Raft,
    watch::Progress,
};

pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// A healthy node's log is behind by no more entries than this, or than were written within [`WITHIN`]: under load, so many are always on
/// their way.
const MAX_LAG: u64 = 250;
const WITHIN: Duration = Duration::from_secs(1);

/// Of the log that the state has, so many times as many bytes stay as are worth a cut: 64 MiB, with the usual limits.
const KEPT: u64 = 8;

/// More than so many bytes of log do not stay whoever may need them, unless the state that is sent is larger, and the disk has room for that: all
/// of the log is read and checked when a store is opened.
const LONGEST: u64 = 512 << 20;

/// How far the state and the peers have come is looked at this often at most: under load it changes thousands of times a second, and
/// whoever waits for the status would be woken each time.
const REST: Duration = Duration::from_millis(100);

/// The cluster as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The leader, as far as this node knows. One that was not heard for some seconds is none, and this node is one only while it is `leading`.
    pub leader: Option<NodeId>,
    /// Whether this node leads, and a majority has confirmed it lately. A leader that is cut off does not lead.
    pub leading: bool,
    /// The Raft term.
    pub term: u64,
    /// The newest revision this node has applied, as of some milliseconds ago while it changes often.
    pub revision: Revision,
    /// A hash over all changes up to that revision, equal on all nodes.
    pub hash: u32,
    /// All members, by id.
    pub members: Vec<Member>,
    /// Whether the voters are being changed.
    pub changing: bool,
    /// Why the store takes no part any more, if it does not.
    pub fault: Option<Fault>,
    /// How much room this node's disk has.
    pub room: Room,
}

/// A member of the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Whether it votes.
    pub voter: bool,
}

/// Keeps the status, remembers since when peers are healthy, and has the log cut.
pub(crate) struct Keeper {
    pub(crate) node: NodeId,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) pacer: Arc<Pacer>,
    pub(crate) limits: LogLimits,
    pub(crate) raft: Raft,
    pub(crate) log: Log,
    pub(crate) progress: watch::Receiver<Progress>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) health: Arc<Mutex<HealthLog>>,
    pub(crate) fence: Fence,
    pub(crate) heard: Arc<Heard>,
    pub(crate) room: watch::Receiver<Room>,
    pub(crate) rooms: Arc<Rooms>,
    /// Is told which disk decides how much may be written.
    pub(crate) tightest: watch::Sender<Tightest>,
    /// Who is sent the state.
    pub(crate) sending: Arc<Sending>,
}

/// Since when peers are healthy, and when they were last heard. Empty on a node that does not lead.
#[derive(Debug, Default)]
pub(crate) struct HealthLog {
    peers: BTreeMap<NodeId, Seen>,
    lately: Lately,
}

/// Where this node's log ended of late, oldest first: once at least [`WITHIN`] ago, and then since.
#[derive(Debug, Default)]
struct Lately(VecDeque<(Instant, u64)>);

#[derive(Debug, Clone, Copy)]
struct Seen {
    heard: Instant,
    /// Whether that was lately; of one that a new leader has yet to hear, it is believed for a while.
    near: bool,
    healthy: Option<Instant>,
    /// When it last was, or this node began to lead.
    well: Instant,
    lag: u64,
    /// Where its log ends, and since when it ends there and lacks something.
    has: u64,
    stuck: Instant,
}

impl Keeper {
    /// Runs until the store stops.
    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        let (mut metrics, mut raised, mut room) = (self.raft.metrics(), self.fence.raised(), self.room.clone());
        let mut rooms = self.rooms.told();
        // Who leads and who belongs to the cluster: what changes seldom, and is told at once.
        let mut server = self.raft.server_metrics();
        'running: loop {
            let seen = metrics.borrow_watched().clone();
            let lapses = self.refresh(&seen);
            self.housekeep(&seen).await;
            let unconfirmed = is_unconfirmed(&seen, self.node);
            let (rest, mut rested) = (Instant::now() + REST, false);
            loop {
                let lapse = async {
                    match lapses {
                        Some(at) => sleep_until(at).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    changed = server.changed() => if changed.is_err() { break 'running } else { break },
                    changed = room.changed() => if changed.is_err() { break 'running } else { break },
                    changed = rooms.changed() => if changed.is_err() { break 'running } else { break },
                    _ = raised.wait_for(Option::is_some) => break 'running,
                    () = self.heard.news() => break,
                    () = confirmed(self.raft.metrics(), self.node), if unconfirmed => break,
                    () = lapse => break,
                    changed = metrics.changed(), if rested => if changed.is_err() { break 'running } else { break },
                    changed = self.progress.changed(), if rested => if changed.is_err() { break 'running } else { break },
                    () = sleep_until(rest), if !rested => rested = true,
                }
            }
        }
        // openraft has ended by itself, and its last word says why; or it is to end.
        if self.fence.fault().is_some() {
            self.refresh(&metrics.borrow_watched().clone());
            if let Err(error) = self.raft.shutdown().await {
                tracing::debug!(%error, "agreement had ended already");
            }
        }
        let seen = metrics.borrow_watched().clone();
        self.refresh(&seen);
        // One that broke down has none.
        self.status.send_if_modified(|status| {
            let silent = status.fault.is_none();
            status.fault.get_or_insert_with(|| Fault::Ended("it broke down; the log says where".to_owned()));
            silent
        });
    }

    /// Sends the status if it changed; when whoever leads counts no more, unless something is heard before: of a majority if it is this node.
    fn refresh(&self, metrics: &Metrics) -> Option<Instant> {
        let progress = *self.progress.borrow();
        let lapses = lapses(metrics, self.node, self.pacer.timing().election_max);
        let ended = metrics.running_state.as_ref().err().map(|error| Fault::Ended(error.to_string()));
        let fault = self.fence.fault().or(ended);
        let leading =
            fault.is_none() && metrics.state == ServerState::Leader && lapses.is_none_or(|at| at > Instant::now());
        // How long another one counts that led when it was last heard.
        let other = metrics.current_leader.filter(|leader| *leader != self.node);
        let trusted = other.and_then(|leader| self.heard.until(leader));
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
            room: *self.room.borrow(),
        };
        if metrics.heartbeat.is_none() {
            self.rooms.forget();
        }
        let tightest = {
            let own = Tightest { node: self.node, room: status.room };
            let mut health = self.health.lock().unwrap_or_else(PoisonError::into_inner);
            health.note(metrics, self.node, self.pacer.timing().heartbeat);
            Tightest::of(membership.get_joint_config(), own, |voter| match voter == self.node {
                true => Some(own.room),
                false => health.peers.get(&voter).filter(|seen| seen.near).map(|_| self.rooms.of(voter)),
            })
        };
        self.tightest.send_if_modified(|before| std::mem::replace(before, tightest) != tightest);
        self.status.send_if_modified(|before| {
            let changed = *before != status;
            *before = status;
            changed
        });
        trusted.or(lapses.filter(|_| leading))
    }

    /// Has the state settled when the log has grown enough, and lets go of what is too much of the log up to there.
    async fn housekeep(&self, metrics: &Metrics) {
        let room = *self.room.borrow();
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let settled = metrics.snapshot.map(|id| id.index);
        let since = applied.saturating_sub(settled.unwrap_or(0));
        let due = self.log.growth() >= self.limits.bytes || since >= self.limits.entries;
        // What that writes is less than what it frees; on a disk that is full to the last, it is not begun.
        let full = matches!(room, Room::None { free } if free < FLOOR);
        if due && since > 0 && !full {
            self.log.restart_growth();
            if let Err(error) = self.raft.trigger().snapshot().await {
                tracing::debug!(%error, "no snapshot: the store stops");
            }
        }
        // That takes next to no room, however little there is.
        let sent = self.sending.needs_log().map(|state| state.min(self.engine.free().unwrap_or_default() / 2));
        let (entries, bytes) = stays(self.limits, sent, room);
        if let Some(upto) = settled.and_then(|settled| self.log.surplus(settled, entries, bytes))
            && let Err(error) = self.raft.trigger().purge_log(upto).await
        {
            tracing::debug!(%error, "the log is not cut: the store stops");
        }
    }
}

/// How many entries and how many bytes of the log stay that the state has, at most: for nodes that were away for a moment, and so fewer on a disk
/// that is short of room. While a node is sent the state, what comes after that stays, [`LONGEST`] or as many bytes as are worth it for who is `sent`
/// that: else it would lack the log, be sent the next state, and never catch up for as long as much is written.
fn stays(limits: LogLimits, sent: Option<u64>, room: Room) -> (u64, u64) {
    match sent {
        Some(bytes) => (u64::MAX, bytes.max(LONGEST)),
        None if room.short().is_some() => (limits.keep, limits.bytes),
        None => (limits.keep, limits.bytes.saturating_mul(KEPT)),
    }
}

/// When leadership lapses; `None`: never, since there is no other voter, or this node does not lead.
fn lapses(metrics: &Metrics, node: NodeId, lease: Duration) -> Option<Instant> {
    let alone = metrics.membership_config.voter_ids().all(|voter| voter == node);
    if metrics.state != ServerState::Leader || alone {
        return None;
    }
    Some(metrics.last_quorum_acked.map_or_else(Instant::now, |at| at.real() + lease))
}

/// Whether this node was elected a moment ago, and no majority has confirmed it yet: before that it takes no writes.
pub(crate) fn is_unconfirmed(metrics: &Metrics, node: NodeId) -> bool {
    metrics.last_quorum_acked.is_none() && lapses(metrics, node, Duration::ZERO).is_some()
}

/// Waits until that is not so any more.
pub(crate) async fn confirmed(mut metrics: MetricsReceiver, node: NodeId) {
    loop {
        let waits = is_unconfirmed(&metrics.borrow_watched(), node);
        if !waits || metrics.changed().await.is_err() {
            return;
        }
    }
}

impl Lately {
    /// Takes note of where the log ends; by how many entries that of a healthy node may be behind it.
    fn note(&mut self, now: Instant, last: u64) -> u64 {
        self.0.push_back((now, last));
        while self.0.get(1).is_some_and(|(at, _)| *at + WITHIN <= now) {
            self.0.pop_front();
        }
        let written = self.0.front().map_or(0, |(_, before)| last.saturating_sub(*before));
        written.max(MAX_LAG)
    }
}

impl HealthLog {
    fn note(&mut self, metrics: &Metrics, node: NodeId, heartbeat: Duration) {
        let (Some(heartbeats), Some(replication)) = (&metrics.heartbeat, &metrics.replication) else {
            *self = Self::default();
            return;
        };
        let now = Instant::now();
        let last = metrics.last_log_index.unwrap_or(0);
        let most = self.lately.note(now, last);
        let peers = metrics.membership_config.nodes().map(|(peer, _)| *peer).filter(|peer| *peer != node);
        let mut next = BTreeMap::new();
        for peer in peers {
            let before = self.peers.get(&peer);
            let acked = heartbeats.get(&peer).copied().flatten().map(|at| at.real());
            // A new leader cannot know what the last one heard: it counts from its own first moment.
            let heard = acked.or(before.map(|seen| seen.heard)).unwrap_or(now);
            let has = replication.get(&peer).copied().flatten().map_or(0, |id| id.index);
            let lag = last.saturating_sub(has);
            let stuck = before.filter(|seen| seen.lag > 0 && seen.has == has).map_or(now, |seen| seen.stuck);
            let near = now.duration_since(heard) <= heartbeat * 10;
            let healthy = near && acked.is_some() && lag <= most;
            let healthy = healthy.then(|| before.and_then(|seen| seen.healthy).unwrap_or(now));
            let well = before.filter(|_| healthy.is_none()).map_or(now, |seen| seen.well);
            next.insert(peer, Seen { heard, near, healthy, well, lag, has, stuck });
        }
        self.peers = next;
    }

    /// What the planner is told.
    pub(crate) fn report(&self, delays: &Delays, rooms: &Rooms) -> BTreeMap<NodeId, Health> {
        let now = Instant::now();
        let health = |(peer, seen): (&NodeId, &Seen)| {
            let health = Health {
                healthy_for: seen.healthy.map(|since| now.duration_since(since)),
                unhealthy_for: now.duration_since(seen.well),
                silent_for: now.duration_since(seen.heard),
                lag: seen.lag,
                delay: delays.of(*peer),
                room: rooms.of(*peer),
            };
            (*peer, health)
        };
        self.peers.iter().map(health).collect()
    }

    /// Who lacks something and has taken in nothing for so long. One that is only slow takes in something all the time.
    pub(crate) fn stuck(&self, time: Duration) -> Vec<NodeId> {
        let now = Instant::now();
        let stuck = self.peers.iter().filter(|(_, seen)| seen.lag > 0 && now.duration_since(seen.stuck) >= time);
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
    fn little_of_a_log_stays_where_there_is_no_room_and_much_while_somebody_needs_it() {
        let limits = LogLimits::default();
        let low = Room::Low { free: 0 };
        assert_eq!(stays(limits, None, Room::Enough), (5_000, 64 << 20));
        assert_eq!(stays(limits, None, low), (5_000, 8 << 20));
        assert_eq!([Room::Enough, low].map(|room| stays(limits, Some(0), room)), [(u64::MAX, LONGEST); 2]);
        let large = 3 * LONGEST;
        assert_eq!(stays(limits, Some(large), Room::Enough), (u64::MAX, large), "over a slow link it takes long");
    }

    /// What the leader of two knows, whose log ends at `last`, and the other's at `has`.
    fn metrics(last: u64, has: u64) -> Metrics {
        let both = BTreeSet::from([LEADER, PEER]);
        let membership = Membership { voters: vec![both.clone()], members: both };
        let has = LogId { term: 1, node: LEADER, index: has };
        Metrics {
            last_log_index: Some(last),
            heartbeat: Some(BTreeMap::from([(PEER, Some(InstantOf::<TypeConfig>::now().into()))])),
            replication: Some(BTreeMap::from([(PEER, Some(has.into()))])),
            membership_config: Arc::new(StoredMembership { log: None, membership }.restore().unwrap()),
            ..Metrics::new_initial(LEADER)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_healthy_as_long_as_its_log_is_behind_by_no_more_than_is_written_in_a_second() {
        let mut log = HealthLog::default();
        let mut healthy = async |last, has| {
            tokio::time::advance(REST).await;
            log.note(&metrics(last, has), LEADER, Duration::from_millis(250));
            log.report(&Delays::default(), &Rooms::default())[&PEER].healthy_for.is_some()
        };
        assert!(healthy(0, 0).await);
        // Ten thousand a second, of which some are always on their way.
        for step in 1..=20 {
            assert!(healthy(step * 1000, step * 1000 - 900).await, "after {step} steps");
        }
        assert!(!healthy(21_000, 21_000 - 10_001).await, "what was written more than a second ago");
        // Nothing more is written.
        for _ in 0..11 {
            healthy(21_000, 20_000).await;
        }
        assert_eq!([healthy(21_000, 20_749).await, healthy(21_000, 20_750).await], [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_stuck_that_takes_in_nothing_and_not_one_that_is_only_slow() {
        let mut log = HealthLog::default();
        let mut stuck = async |seconds, last, has| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            log.note(&metrics(last, has), LEADER, Duration::from_millis(250));
            log.stuck(Duration::from_secs(60))
        };
        assert_eq!(stuck(0, 0, 0).await, []);
        for minute in 1..=10 {
            assert_eq!(stuck(60, minute * 100_000, minute * 1000).await, [], "it falls ever further behind");
        }
        assert_eq!(stuck(59, 2_000_000, 10_000).await, []);
        assert_eq!(stuck(1, 2_000_000, 10_000).await, [PEER]);
        assert_eq!(stuck(600, 2_000_000, 2_000_000).await, [], "it lacks nothing");
        assert_eq!(stuck(600, 2_000_001, 2_000_000).await, [], "that was written a moment ago");
    }
}
