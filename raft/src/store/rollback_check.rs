//! Asks the other members what this node has promised, before it promises anything again; and tells them, while it leads, what it keeps.
//!
//! ```text
//! start ─► ask all members ─► less than was promised? fenced
//!                          └► take part: vote, acknowledge, stand for election
//! ```
//!
//! Whoever was not reached then is asked before it is answered for the first time. Entries that a follower acknowledged are known to the
//! leader; those that the leader has on its own disk nobody would know of, so it tells them, and with them all else that it knows: that
//! way a node that is started again learns what it had known.
//!
//! Invariant: nobody waits for longer than the shortest election takes at the slowest pace; in a cluster in which nothing is written, nothing is told.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use quorate_proto::ids::NodeId;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Inner, RETRY};
use crate::{
    config::Timing,
    integrity::{ack_history::Promise, fault::Fault},
    membership::is_majority,
    record::LogId,
    testing::mutants::{self, Mutant},
    transport::{
        Urgency,
        rpc::{self, Answer, Refused, Request},
    },
};

/// For so long at most a node that starts waits for the others: how slow its links are, it does not know yet.
const FARTHEST: Duration = Timing::EDGE.election_min;

/// Whom this node has asked since it was started.
#[derive(Debug, Default)]
pub(crate) struct Greeted {
    nodes: BTreeSet<NodeId>,
    /// All were, or there was no time to wait for them.
    all: bool,
}

/// Greets all, lets the store take part, and tells what it keeps until it stops.
pub(super) async fn keep(inner: Arc<Inner>) {
    if inner.shutdown.run_until_cancelled(inner.greet_all()).await.is_none() || inner.fence.fault().is_some() {
        return;
    }
    inner.raft.runtime_config().elect(true);
    inner.greeted.send_modify(|greeted| greeted.all = true);
    let mut progress = inner.feed.progress();
    loop {
        let next = async {
            let moved = progress.changed().await.is_ok();
            // Under load it changes thousands of times a second.
            sleep(inner.pacer.quickest.heartbeat).await;
            if moved {
                inner.tell().await;
            }
            moved
        };
        if inner.shutdown.run_until_cancelled(next).await != Some(true) {
            return;
        }
    }
}

impl Inner {
    /// Whether this node may vote and acknowledge entries when this other one asks for it. Waits until that is known.
    pub(crate) async fn may_promise(&self, to: NodeId) -> bool {
        let asked = async {
            // Its sender is this store's.
            drop(self.greeted.subscribe().wait_for(|greeted| greeted.all).await);
            let known = self.greeted.borrow().nodes.contains(&to);
            known || self.exchange(to, self.timing().election_min).await
        };
        self.shutdown.run_until_cancelled(asked).await == Some(true) && self.fence.fault().is_none()
    }

    /// Asks all members what they remember: for as long as the shortest election takes, or twice as long as a majority does.
    async fn greet_all(&self) {
        // A new store has promised nothing, and knows nobody.
        if self.promise() == Promise::default() {
            return;
        }
        let began = Instant::now();
        // openraft says who belongs to the cluster a moment after its start.
        let mut metrics = self.metrics.clone();
        let known = metrics.wait_until(|metrics| metrics.membership_config.log_id().is_some());
        drop(timeout(self.timing().election_min, known).await);
        let enough = async {
            // Without a majority there is nothing to take part in.
            let mut greeted = self.greeted.subscribe();
            let answered = timeout(FARTHEST, greeted.wait_for(|greeted| self.is_quorum(&greeted.nodes))).await.is_ok();
            if answered {
                sleep_until(began + self.timing().election_min.max(began.elapsed() * 2).min(FARTHEST)).await;
            }
        };
        tokio::select! {
            biased;
            _ = join_all(self.others().into_iter().map(|node| self.greet(node))) => {}
            () = enough => tracing::info!("takes part without having heard all others"),
        }
    }

    /// Whether these nodes and this one could agree on something.
    fn is_quorum(&self, others: &BTreeSet<NodeId>) -> bool {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        is_quorum(members.membership().get_joint_config(), |voter| voter == self.node || others.contains(&voter))
    }

    /// Asks a member until it answers.
    async fn greet(&self, node: NodeId) {
        let began = Instant::now();
        // Each time for as long as all times before: it may be far away.
        while !self.exchange(node, self.timing().election_min.max(began.elapsed())).await {
            sleep(RETRY).await;
        }
    }

    /// Tells all others what this node has on its disk, if it leads.
    async fn tell(&self) {
        let own = {
            let metrics = self.metrics.borrow_watched();
            let durable = metrics.replication.as_ref().and_then(|durable| durable.get(&self.node).copied().flatten());
            (metrics.state == ServerState::Leader)
                .then(|| Promise::new(Some(metrics.vote.into()), durable.map(LogId::from)))
        };
        if let Some(own) = own {
            self.promises.note(self.node, own);
            join_all(self.others().into_iter().map(|node| self.exchange(node, self.timing().election_min))).await;
        }
    }

    /// Tells another node all promises that are known here, and learns those that are known there. Whether it answered.
    async fn exchange(&self, node: NodeId, patience: Duration) -> bool {
        let Ok(request) = rpc::encode(&Request::Promises(self.promises.all())) else { return false };
        let Ok(answer) = self.network.call(node, request, Urgency::Urgent, patience).await else {
            return false;
        };
        match rpc::decode(&answer) {
            Ok(Answer::Promises(told)) => self.learn(told),
            // An older version remembers nothing.
            Ok(Answer::Refused(Refused::Malformed(_))) => {}
            _ => return false,
        }
        if !self.greeted.borrow().nodes.contains(&node) {
            self.greeted.send_modify(|greeted| {
                greeted.nodes.insert(node);
            });
        }
        true
    }

    /// Remembers what another node remembers. If it is more of this one than this one has, its files are an older copy.
    pub(crate) fn learn(&self, told: BTreeMap<NodeId, Promise>) {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        let belongs = |node: NodeId| node == self.node || members.get_node(&node).is_some();
        self.promises.learn(told, belongs);
        // In this order: this node goes on meanwhile.
        let promised = self.promises.of(self.node);
        let own = self.promise();
        if promised > own && !mutants::is(Mutant::OlderCopyTrusted) {
            self.fence.raise(Fault::Outdated { own: own.to_string(), promised: promised.to_string() });
        }
    }

    /// What this node has of what it promised.
    fn promise(&self) -> Promise {
        (self.kept)().with(self.feed.reached().applied)
    }
}

/// Whether most of the voters are there: of both sets while they change.
fn is_quorum(voters: &[BTreeSet<NodeId>], is_there: impl Fn(NodeId) -> bool) -> bool {
    !voters.is_empty() && voters.iter().all(|set| is_majority(set, &is_there))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn while_voters_change_most_of_those_before_and_most_of_those_after_are_waited_for() {
        let voters = [&[1, 2, 3][..], &[1, 2, 3, 4, 5]].map(|set| set.iter().copied().map(NodeId).collect());
        let are_enough = |there: &[u128]| is_quorum(&voters, |voter| there.contains(&voter.0));
        assert!(are_enough(&[1, 2, 4]));
        assert!(!are_enough(&[1, 4, 5]) && !are_enough(&[1, 2]));
    }
}
