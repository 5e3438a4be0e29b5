//! Rollback check: detects at startup that this node runs on an older copy of its disk.
//!
//! Before it votes or acknowledges anything, a node requests from the other members what it has
//! acknowledged in the past.
//!
//! ```text
//! start ─► query all members ─► less than was acknowledged? fence
//!                            └► participate: vote, acknowledge, campaign
//! ```
//!
//! A member that was unreachable at startup is queried before its first request is served. The
//! leader knows what followers have acknowledged, but no node would know what the leader has on its
//! own disk. The leader therefore broadcasts its own state together with the rest of its history,
//! which also restores the history of a restarted node.
//!
//! Invariant: no wait exceeds the minimum election timeout of the slowest timing profile, and an
//! idle cluster broadcasts nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use quorate_proto::ids::NodeId;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Inner, RETRY_DELAY, Store};
use crate::{
    config::Timing,
    fault::Fault,
    integrity::ack_history::AckedState,
    membership::is_majority,
    record::LogId,
    testing::mutants::{self, Mutant},
    transport::{
        MessagePriority,
        rpc::{self, RpcRequest, RpcResponse},
    },
    watch::Progress,
};

/// Maximum wait for other members at startup, when the node has not yet measured its network
/// latency.
pub(super) const STARTUP_TIMEOUT: Duration = Timing::EDGE.election_min;

/// The peers that this node has queried since it started.
#[derive(Debug, Default)]
pub(crate) struct RollbackCheck {
    nodes: BTreeSet<NodeId>,
    /// Whether the startup check has finished, because all members responded or it timed out.
    finished: bool,
}

/// Runs the startup check and enables elections. Then broadcasts the acknowledgement history after writes.
/// Neither fails: a member may be down, and a rollback fences the store.
pub(super) struct AckBroadcast {
    inner: Arc<Inner>,
    progress: watch::Receiver<Progress>,
    has_written: bool,
}

impl AckBroadcast {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        Self { inner: Arc::clone(inner), progress: inner.feed.progress(), has_written: false }
    }
}

impl Task for AckBroadcast {
    async fn start(&mut self) -> Next {
        self.inner.query_all_members().await;
        // A fenced node finishes the check too, so that the requests that wait for it are rejected.
        self.inner.rollback_check.send_modify(|check| check.finished = true);
        if self.inner.fence.fault().is_some() {
            return Next::Done;
        }
        self.inner.raft.runtime_config().elect(true);
        self.progress.mark_unchanged();
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.progress.changed().await?;
        self.has_written = true;
        // Under load, progress changes thousands of times a second.
        sleep(self.inner.scaler.fastest.heartbeat).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        if self.has_written {
            self.inner.broadcast_ack_history().await;
        }
        Ok(Next::OnWork)
    }
}

impl Store {
    /// Returns the index of the last durable log entry. See [`Fault::Outdated`].
    #[must_use]
    pub fn last_durable_index(&self) -> u64 {
        self.inner.acked_state().last_index()
    }
}

impl Inner {
    /// Returns whether this node may vote for `to` and acknowledge its entries. Waits for the
    /// rollback check.
    pub(crate) async fn may_acknowledge(&self, to: NodeId) -> bool {
        let checked = async {
            // The store owns the sender, so this cannot fail.
            drop(self.rollback_check.subscribe().wait_for(|check| check.finished).await);
            let known = self.rollback_check.borrow().nodes.contains(&to);
            if known {
                return self.shares_history_with(to).await;
            }
            self.exchange_ack_history(to, self.timing().election_min).await
        };
        self.shutdown.run_until_cancelled(checked).await == Some(true) && self.fence.fault().is_none()
    }

    /// Queries all members. Waits for the minimum election timeout, or for twice the time that a
    /// quorum took if that is longer.
    async fn query_all_members(&self) {
        // A new store has acknowledged nothing and knows no members.
        if self.acked_state() == AckedState::default() {
            return;
        }
        let began = Instant::now();
        // openraft publishes the membership shortly after it starts.
        let mut metrics = self.metrics.clone();
        let known = metrics.wait_until(|metrics| metrics.membership_config.log_id().is_some());
        drop(timeout(self.timing().election_min, known).await);
        let enough = async {
            // Without a quorum the node could not make progress anyway.
            let mut check = self.rollback_check.subscribe();
            let has_quorum =
                timeout(STARTUP_TIMEOUT, check.wait_for(|check| self.is_quorum(&check.nodes))).await.is_ok();
            if has_quorum {
                sleep_until(began + self.timing().election_min.max(began.elapsed() * 2).min(STARTUP_TIMEOUT)).await;
            }
        };
        tokio::select! {
            biased;
            _ = join_all(self.other_members().into_iter().map(|node| self.query_member(node))) => {}
            () = enough => tracing::info!("joining the Raft group before all members responded to the rollback check"),
        }
    }

    /// Returns whether these nodes and this one form a quorum.
    fn is_quorum(&self, others: &BTreeSet<NodeId>) -> bool {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        is_quorum(members.membership().get_joint_config(), |voter| voter == self.node || others.contains(&voter))
    }

    /// Queries a member until it responds.
    async fn query_member(&self, node: NodeId) {
        let began = Instant::now();
        // The timeout grows with the elapsed time, because the member may have high latency.
        while !self.exchange_ack_history(node, self.timing().election_min.max(began.elapsed())).await {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Broadcasts this node's durable state to all other members, if it is the leader.
    async fn broadcast_ack_history(&self) {
        let own = {
            let metrics = self.metrics.borrow_watched();
            let durable = metrics.replication.as_ref().and_then(|durable| durable.get(&self.node).copied().flatten());
            (metrics.state == ServerState::Leader)
                .then(|| AckedState::new(Some(metrics.vote.into()), durable.map(LogId::from)))
        };
        if let Some(own) = own {
            self.ack_history.record(self.node, own);
            join_all(
                self.other_members()
                    .into_iter()
                    .map(|node| self.exchange_ack_history(node, self.timing().election_min)),
            )
            .await;
        }
    }

    /// Exchanges acknowledgement histories with a peer. Returns whether the peer responded.
    async fn exchange_ack_history(&self, node: NodeId, rpc_timeout: Duration) -> bool {
        // What a node has acknowledged in one history says nothing about its state in another.
        if timeout(rpc_timeout, self.shares_history_with(node)).await != Ok(true) {
            return false;
        }
        let Ok(request) = rpc::encode(&RpcRequest::AckHistory(self.ack_history.all())) else { return false };
        let Ok(response) = self.network.call(node, request, MessagePriority::Urgent, rpc_timeout).await else {
            return false;
        };
        let Ok(RpcResponse::AckHistory(history)) = rpc::decode(&response) else { return false };
        self.merge_ack_history(history);
        if !self.rollback_check.borrow().nodes.contains(&node) {
            self.rollback_check.send_modify(|check| {
                check.nodes.insert(node);
            });
        }
        true
    }

    /// Merges a peer's history. Fences the store if it has less than it once acknowledged, which
    /// means that its files were rolled back.
    pub(crate) fn merge_ack_history(&self, history: BTreeMap<NodeId, AckedState>) {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        let is_member = |node: NodeId| node == self.node || members.get_node(&node).is_some();
        self.ack_history.merge(history, is_member);
        // Read the history first, because the local state can advance between the two reads.
        let promised = self.ack_history.get(self.node);
        let own = self.acked_state();
        if promised > own && !mutants::is(Mutant::OlderCopyTrusted) {
            // If only the vote is behind, a twin of this copy must still not qualify.
            let required_index = promised.last_index().max(own.last_index().saturating_add(1));
            let (own, promised) = (own.to_string(), promised.to_string());
            self.fence.raise(Fault::Outdated { own, promised, required_index });
        }
    }

    /// Returns this node's durable vote and last entry.
    fn acked_state(&self) -> AckedState {
        (self.durable_state)().with_entry(self.feed.current_progress().applied)
    }
}

/// Returns whether a majority of each voter set is present. There are two sets during joint
/// consensus.
fn is_quorum(voters: &[BTreeSet<NodeId>], is_present: impl Fn(NodeId) -> bool) -> bool {
    !voters.is_empty() && voters.iter().all(|set| is_majority(set, &is_present))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_config_needs_majority_of_both_sets() {
        let voters = [&[1, 2, 3][..], &[1, 2, 3, 4, 5]].map(|set| set.iter().copied().map(NodeId).collect());
        let are_enough = |there: &[u128]| is_quorum(&voters, |voter| there.contains(&voter.0));
        assert!(are_enough(&[1, 2, 4]));
        assert!(!are_enough(&[1, 4, 5]) && !are_enough(&[1, 2]));
    }
}
