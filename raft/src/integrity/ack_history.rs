//! Acknowledgement history of peers, used to detect a node whose disk was rolled back.
//!
//! A node's acknowledged state is its vote and the last entry that it acknowledged under that vote.
//! It increases monotonically across restarts: votes only increase, and entries acknowledged under
//! a vote stay in the log while that vote is current. (A new leader truncates entries only under a
//! newer vote.) A node whose state is lower than its peers remember has therefore lost data and
//! runs on an older copy of its files. A crash alone never causes this.
//!
//! Invariant: the history is held only in memory and causes no disk writes.

use std::{collections::BTreeMap, fmt};

use parking_lot::Mutex;
use quorate_proto::ids::NodeId;
use serde::{Deserialize, Serialize};

use crate::record::{LogId, Vote};

/// The vote and log position that a node has acknowledged to its peers. Later states compare
/// greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub(crate) struct AckedState {
    /// The term and the node that it voted for.
    vote: Option<(u64, NodeId)>,
    /// The last entry persisted on the node's disk.
    last: Option<LogId>,
}

impl AckedState {
    pub(crate) fn new(vote: Option<Vote>, last: Option<LogId>) -> Self {
        Self { vote: vote.map(|vote| (vote.term, vote.node)), last }
    }

    /// Raises the last entry to `entry`. The state machine may be ahead of the log.
    pub(crate) fn with_entry(self, entry: Option<LogId>) -> Self {
        Self { last: self.last.max(entry), ..self }
    }

    /// Returns whether this state's vote belongs to an earlier term than `term`.
    pub(crate) fn precedes_term(self, term: u64) -> bool {
        self.vote.is_none_or(|(own, _)| own < term)
    }

    /// Returns whether this state's vote belongs to a later term than `term`.
    pub(crate) fn follows_term(self, term: u64) -> bool {
        self.vote.is_some_and(|(own, _)| own > term)
    }

    /// Returns the index of the last entry, or 0 if there is none.
    pub(crate) fn last_index(self) -> u64 {
        self.last.map_or(0, |last| last.index)
    }
}

impl fmt::Display for AckedState {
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

/// The highest acknowledged state that this node has seen for each node.
#[derive(Debug, Default)]
pub(crate) struct AckHistory(Mutex<BTreeMap<NodeId, AckedState>>);

impl AckHistory {
    /// Records an acknowledged state, unless a higher one is already known.
    pub(crate) fn record(&self, node: NodeId, promise: AckedState) {
        let mut promises = self.0.lock();
        let known = promises.entry(node).or_default();
        *known = promise.max(*known);
    }

    /// Returns the highest known acknowledged state of a node.
    pub(crate) fn get(&self, node: NodeId) -> AckedState {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }

    /// Returns the acknowledged states of all nodes.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, AckedState> {
        self.0.lock().clone()
    }

    /// Merges another node's history. Drops nodes that are not members, because they have left
    /// permanently.
    pub(crate) fn merge(&self, remote: BTreeMap<NodeId, AckedState>, is_member: impl Fn(NodeId) -> bool) {
        for (node, promise) in remote.into_iter().filter(|(node, _)| is_member(*node)) {
            self.record(node, promise);
        }
        self.0.lock().retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promise(term: u64, last: Option<(u64, u64)>) -> AckedState {
        let last = last.map(|(term, index)| LogId { term, node: NodeId(1), index });
        AckedState::new(Some(Vote { term, node: NodeId(1), committed: false }), last)
    }

    #[test]
    fn acked_state_never_decreases() {
        let promises = AckHistory::default();
        let node = NodeId(7);
        assert_eq!(promises.get(node), AckedState::default());
        for promise in [promise(2, Some((2, 9))), promise(2, Some((2, 3))), promise(1, Some((1, 50)))] {
            promises.record(node, promise);
            assert_eq!(promises.get(node), self::promise(2, Some((2, 9))));
        }
    }

    #[test]
    fn merge_takes_newer_states_and_drops_non_members() {
        let [older, newer] = [promise(1, None), promise(2, None)];
        let (here, gone) = (AckHistory::default(), NodeId(9));
        here.record(NodeId(1), newer);
        here.record(gone, older);
        here.merge([(NodeId(1), older), (NodeId(2), newer), (gone, newer)].into(), |node| node != gone);
        assert_eq!(here.all(), [(NodeId(1), newer), (NodeId(2), newer)].into());
    }

    #[test]
    fn truncation_under_newer_vote_is_not_data_loss() {
        let (acknowledged, cut_off) = (promise(2, Some((2, 9))), promise(3, Some((1, 4))));
        assert!(cut_off > acknowledged, "no data was lost");
        assert!(promise(2, Some((2, 8))) < acknowledged, "an entry was lost");
        assert!(promise(1, Some((2, 9))) < acknowledged, "the vote was lost");
    }

    #[test]
    fn acked_state_displays_vote_and_entry() {
        assert_eq!(AckedState::default().to_string(), "no vote");
        let remote = promise(2, Some((1, 9))).to_string();
        assert_eq!(remote, format!("a vote for {} in term 2 and entry 9 of term 1", NodeId(1)));
    }
}
