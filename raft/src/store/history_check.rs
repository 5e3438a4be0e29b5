//! History check: keeps a node from mixing its history with another one.
//!
//! A node follows a leader only if that leader's log contains what the node has applied. Two nodes
//! whose histories have forked exchange neither votes nor entries, and neither can make the other
//! count as outdated or diverged. Both keep their stores, and report the fork until a person has chosen.
//!
//! Only agreement is remembered, so a node whose newer disk returns is accepted again. A reverted node
//! has restarted and remembers nothing, so at least one side of a fork always checks.

use std::{collections::BTreeMap, io, ops::ControlFlow, sync::atomic::Ordering, time::Duration};

use futures_util::StreamExt as _;
use openraft::{async_runtime::watch::WatchReceiver as _, raft::WriteOption};
use parking_lot::Mutex;
use quorate_proto::ids::NodeId;
use tokio::time::Instant;

use super::{Inner, Store};
use crate::{
    consensus::type_config::Proposal,
    history::{Announcement, Fork, Head, History, Leaderships},
    mvcc::Meta,
    record::{self, Entry, LogId, Vote},
    storage::{
        View,
        columns::{self, Column},
        with_view,
    },
    transport::{
        MessagePriority,
        rpc::{self, RpcRejection, RpcRequest, RpcResponse},
    },
};

/// The time for which the fork with a node that only its own history has as a member outlasts its last request.
const STRANGER_TIMEOUT: Duration = Duration::from_mins(1);

/// What this node knows about its peers' histories, and about its own leadership.
#[derive(Default)]
pub(super) struct HistoryCheck {
    peers: Mutex<BTreeMap<NodeId, Relation>>,
    /// Locked while an announcement is committed, so that no command overtakes it.
    own: tokio::sync::Mutex<OwnLeadership>,
}

/// The votes under which this process has led.
#[derive(Default)]
struct OwnLeadership {
    /// The last vote under which this process has searched its log for an earlier announcement.
    searched: Option<Vote>,
    /// The last vote under which this process has committed its own announcement.
    announced: Option<Vote>,
}

/// The result of the last comparison with a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Relation {
    /// One of the two histories continues the other. This node may follow the peer under this vote.
    Shared {
        leads_with: Option<Vote>,
    },
    Forked {
        fork: Fork,
        compared: Instant,
    },
}

impl Store {
    /// Lets the store write log entries that the previous version of Quorate cannot read. Call it once every member has
    /// this version for good. A store that already has such entries enables itself.
    pub fn enable_new_state(&self) {
        self.inner.writes_new_state.store(true, Ordering::Relaxed);
    }

    /// Returns the forks between this node's history and those of other members, of either history.
    #[must_use]
    pub fn forks(&self) -> Vec<Fork> {
        let members = self.inner.other_members();
        let peers = self.inner.history_check.peers.lock();
        let forks = peers.iter().filter_map(|(peer, relation)| match relation {
            Relation::Forked { fork, compared } => {
                (members.contains(peer) || compared.elapsed() < STRANGER_TIMEOUT).then(|| fork.clone())
            }
            Relation::Shared { .. } => None,
        });
        forks.collect()
    }
}

impl Inner {
    /// Commits the announcement of this leadership, unless that is done. Returns whether commands may follow.
    pub(super) async fn announce_leadership(&self) -> bool {
        let mut own = self.history_check.own.lock().await;
        let vote = Some(Vote::from(self.metrics.borrow_watched().vote));
        // After a restart, commands can arrive before the store is enabled. They must not count as those of the
        // previous leadership.
        if !self.writes_new_state.load(Ordering::Relaxed) && own.searched != vote {
            // A failed read has fenced the store, which reports it.
            let Ok(has_announcement) = with_view(&*self.engine, |view| has_announcement(view)) else { return false };
            self.writes_new_state.fetch_or(has_announcement, Ordering::Relaxed);
            own.searched = vote;
        }
        if !self.writes_new_state.load(Ordering::Relaxed) || own.announced == vote {
            return true;
        }
        let time = self.clock.as_ref().map_or(0, |clock| clock.wall().as_second());
        let Ok(payload) = Announcement { id: self.random.number(), time }.encode() else { return false };
        let Ok(mut written) = self.raft.client_write_many([Proposal(payload)], WriteOption::default()).await else {
            return false;
        };
        let is_committed = matches!(written.next().await, Some(Ok(Ok(_))));
        if is_committed {
            own.announced = vote;
        }
        is_committed
    }

    /// Returns whether a peer is known, or now found, to share this node's history.
    pub(super) async fn shares_history_with(&self, peer: NodeId) -> bool {
        let is_known = matches!(self.history_check.peers.lock().get(&peer), Some(Relation::Shared { .. }));
        is_known || self.compare_history(peer, None).await
    }

    /// Returns whether this node may accept messages from `leader` under `vote`.
    pub(super) async fn may_follow(&self, leader: NodeId, vote: Vote) -> bool {
        let accepted = Relation::Shared { leads_with: Some(vote) };
        let is_known = self.history_check.peers.lock().get(&leader) == Some(&accepted);
        is_known || self.compare_history(leader, Some(vote)).await
    }

    /// Compares the histories anew. Returns `false` if they have forked or cannot be compared, or if the peer
    /// leads with `vote` although it lacks what this node has applied.
    pub(super) async fn compare_history(&self, peer: NodeId, vote: Option<Vote>) -> bool {
        // A failed read has fenced the store, which reports it.
        let Ok(own) = self.history() else { return false };
        if let Some(head) = own.head() {
            let theirs = match self.call_peer(peer, &RpcRequest::FindHead(head)).await {
                Some(RpcResponse::HeadFound) => None,
                Some(RpcResponse::HeadMissing(theirs)) => Some(theirs),
                // The previous version of Quorate has no leaderships, and so only an older copy still runs that
                // version.
                Some(RpcResponse::Rejected(RpcRejection::Malformed(_))) => return vote.is_none(),
                _ => return false,
            };
            if let Some(theirs) = theirs {
                if self.record_fork(peer, &theirs) {
                    // The peer may have no reason to ask. If this fails, the next comparison repeats it.
                    self.call_peer(peer, &RpcRequest::ReportFork(own)).await;
                    return false;
                }
                // A leader that was deposed before the entry is merely behind, and Raft tells it so.
                if let Some(vote) = vote.filter(|vote| (vote.term, vote.node) >= (head.entry.term, head.entry.node)) {
                    return self.depose(vote).await;
                }
            }
        }
        let mut peers = self.history_check.peers.lock();
        if vote.is_some() || !matches!(peers.get(&peer), Some(Relation::Shared { .. })) {
            peers.insert(peer, Relation::Shared { leads_with: vote });
        }
        true
    }

    /// Ends the term of a leader that lacks what this node has applied. It has resumed that term on an older copy,
    /// and would serve old data for as long as it writes nothing. Returns whether Raft now rejects `vote` by itself.
    async fn depose(&self, vote: Vote) -> bool {
        if (self.durable_state)().follows_term(vote.term) {
            return true;
        }
        // This fails only once the store has stopped.
        drop(self.scoped(self.raft.trigger().elect(false)).await);
        false
    }

    /// Records the fork between a peer's history and this node's. Returns whether there is one.
    pub(super) fn record_fork(&self, peer: NodeId, theirs: &History) -> bool {
        let Ok(own) = self.history() else { return false };
        let Some(fork) = Fork::between((self.node, &own), (peer, theirs)) else { return false };
        let relation = Relation::Forked { fork: fork.clone(), compared: Instant::now() };
        let before = self.history_check.peers.lock().insert(peer, relation);
        if !matches!(before, Some(Relation::Forked { .. })) {
            tracing::error!(%peer, ?fork, "a member has another history, and is ignored: see `quorate problems`");
        }
        true
    }

    /// Answers [`RpcRequest::FindHead`].
    pub(super) fn find_head(&self, head: Head) -> RpcResponse {
        let found = with_view(&*self.engine, |view| {
            let history = Meta::load(view)?.history();
            Ok(if contains(view, &history, head)? { RpcResponse::HeadFound } else { RpcResponse::HeadMissing(history) })
        });
        // A failed read has fenced the store, which reports it.
        found.unwrap_or(RpcResponse::Rejected(RpcRejection::Stopped))
    }

    fn history(&self) -> io::Result<History> {
        with_view(&*self.engine, |view| Ok(Meta::load(view)?.history()))
    }

    async fn call_peer(&self, peer: NodeId, request: &RpcRequest) -> Option<RpcResponse> {
        let request = rpc::encode(request).ok()?;
        let response =
            self.network.call(peer, request, MessagePriority::Urgent, super::rollback_check::STARTUP_TIMEOUT);
        rpc::decode(&response.await.ok()?).ok()
    }
}

/// The result of reading a log up to some index.
struct LogPrefix {
    /// The leaderships of the state, and of the entries that it has not applied.
    leaderships: Leaderships,
    /// The last entry that was read, or else applied.
    last: Option<LogId>,
}

/// Reads the entries up to `index` that the state has not applied.
fn read_up_to(view: &dyn View, history: &History, index: u64) -> io::Result<LogPrefix> {
    let first_unapplied = history.applied.map_or(0, |applied| applied.index + 1);
    let mut prefix = LogPrefix { leaderships: history.leaderships.clone(), last: history.applied };
    if index < first_unapplied {
        return Ok(prefix);
    }
    let (from, to) = (columns::log_key(first_unapplied), columns::log_key(index.saturating_add(1)));
    view.scan(Column::RaftLog, &from, Some(&to), &mut |_, row| {
        let entry: Entry = record::decode_checksummed(row)?;
        prefix.leaderships.apply(&entry)?;
        prefix.last = Some(entry.id);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(prefix)
}

/// Returns whether a store has an entry, in its state or in the rest of its log.
fn contains(view: &dyn View, history: &History, head: Head) -> io::Result<bool> {
    let prefix = read_up_to(view, history, head.entry.index)?;
    Ok(prefix.last.is_some_and(|last| last.index >= head.entry.index) && prefix.leaderships.agree_with(head))
}

fn has_announcement(view: &dyn View) -> io::Result<bool> {
    Ok(!read_up_to(view, &Meta::load(view)?.history(), u64::MAX)?.leaderships.is_empty())
}
