//! What nodes have promised each other, as those remember it who were told: who has less than it promised runs on an older copy of its files.
//!
//! A promise is a vote, and the last entry that was acknowledged under it. Over all runs of a node it only grows: votes do, and while a
//! vote stands, nothing of what was acknowledged under it leaves the log. (What is cut off because another one leads goes under a newer
//! vote.) So a node that has less has lost something, and a healthy one never has less, however it was killed.
//!
//! Invariant: all of this is in memory, and nothing is ever written for it.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_proto::ids::NodeId;
use serde::{Deserialize, Serialize};

use crate::record::{LogId, Vote};

/// What others may count on. Greater ones came later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub(crate) struct Promise {
    /// The term and the node that it voted for.
    vote: Option<(u64, NodeId)>,
    /// The last entry that is on its disk.
    last: Option<LogId>,
}

impl Promise {
    pub(crate) fn new(vote: Option<Vote>, last: Option<LogId>) -> Self {
        Self { vote: vote.map(|vote| (vote.term, vote.node)), last }
    }

    /// The same, if the disk has an entry besides: a state may be there without its log.
    pub(crate) fn with(self, entry: Option<LogId>) -> Self {
        Self { last: self.last.max(entry), ..self }
    }
}

impl fmt::Display for Promise {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vote {
            None => formatter.write_str("no vote")?,
            Some((term, node)) => write!(formatter, "a vote for {node} in term {term}")?,
        }
        match self.last {
            None => Ok(()),
            Some(last) => write!(formatter, " and entry {} of term {}", last.index, last.term),
        }
    }
}

/// The promises of all nodes, as far as this one was told.
#[derive(Debug, Default)]
pub(crate) struct Promises(Mutex<BTreeMap<NodeId, Promise>>);

impl Promises {
    /// A node has promised this, now or before.
    pub(crate) fn note(&self, node: NodeId, promise: Promise) {
        let mut promises = self.promises();
        let known = promises.entry(node).or_default();
        *known = promise.max(*known);
    }

    /// What a node has promised, as far as that is known here.
    pub(crate) fn of(&self, node: NodeId) -> Promise {
        self.promises().get(&node).copied().unwrap_or_default()
    }

    /// All of them.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Promise> {
        self.promises().clone()
    }

    /// Takes over what another node remembers. Nodes that do not belong to the cluster are forgotten: they have gone for good.
    pub(crate) fn learn(&self, told: BTreeMap<NodeId, Promise>, belongs: impl Fn(NodeId) -> bool) {
        for (node, promise) in told.into_iter().filter(|(node, _)| belongs(*node)) {
            self.note(node, promise);
        }
        self.promises().retain(|node, _| belongs(*node));
    }

    fn promises(&self) -> MutexGuard<'_, BTreeMap<NodeId, Promise>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promise(term: u64, last: Option<(u64, u64)>) -> Promise {
        let last = last.map(|(term, index)| LogId { term, node: NodeId(1), index });
        Promise::new(Some(Vote { term, node: NodeId(1), committed: false }), last)
    }

    #[test]
    fn what_is_remembered_of_a_node_never_grows_less() {
        let promises = Promises::default();
        let node = NodeId(7);
        assert_eq!(promises.of(node), Promise::default());
        for promise in [promise(2, Some((2, 9))), promise(2, Some((2, 3))), promise(1, Some((1, 50)))] {
            promises.note(node, promise);
            assert_eq!(promises.of(node), self::promise(2, Some((2, 9))));
        }
    }

    #[test]
    fn what_others_remember_is_taken_over_but_for_nodes_that_have_gone() {
        let [older, newer] = [promise(1, None), promise(2, None)];
        let (here, gone) = (Promises::default(), NodeId(9));
        here.note(NodeId(1), newer);
        here.note(gone, older);
        here.learn([(NodeId(1), older), (NodeId(2), newer), (gone, newer)].into(), |node| node != gone);
        assert_eq!(here.all(), [(NodeId(1), newer), (NodeId(2), newer)].into());
    }

    #[test]
    fn entries_that_another_leader_cut_off_were_promised_under_an_older_vote() {
        let (acknowledged, cut_off) = (promise(2, Some((2, 9))), promise(3, Some((1, 4))));
        assert!(cut_off > acknowledged, "it has lost nothing");
        assert!(promise(2, Some((2, 8))) < acknowledged, "it has lost an entry");
        assert!(promise(1, Some((2, 9))) < acknowledged, "it has lost its vote");
    }

    #[test]
    fn a_promise_is_told_in_words() {
        assert_eq!(Promise::default().to_string(), "no vote");
        let told = promise(2, Some((1, 9))).to_string();
        assert_eq!(told, format!("a vote for {} in term 2 and entry 9 of term 1", NodeId(1)));
    }
}
