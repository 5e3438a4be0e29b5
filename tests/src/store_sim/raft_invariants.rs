//! Raft safety checks on the status that each node reports at every tick.
//!
//! Invariant: leaders are ordered by term and then by node ID. All nodes have the same state hash
//! at a revision, and the hash changes with the revision. Terms and revisions never decrease within
//! one incarnation.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _},
};

use quorate_proto::{ids::NodeId, kv::txn::Revision};
use quorate_raft::Status;

use super::check::Timeline;

/// Elections within this many ticks count as concurrent, because a status lags slightly.
const CONCURRENT_ELECTION_TICKS: u64 = 10;

/// Checks node statuses against those observed earlier.
#[derive(Default)]
pub(super) struct StatusObserver {
    /// The tick at which each `(term, node)` was first seen leading.
    leaders: BTreeMap<(u64, NodeId), u64>,
    states: BTreeMap<Revision, (u32, NodeId)>,
    last: BTreeMap<NodeId, (u64, Status)>,
    /// The tick at which each node was last observed.
    last_observed: BTreeMap<NodeId, u64>,
    pub(super) timeline: Timeline,
    pub(super) trace: DefaultHasher,
    pub(super) violations: Vec<String>,
    /// Number of elections observed.
    pub(super) elections: usize,
}

impl StatusObserver {
    /// Checks the status of one incarnation of a node.
    pub(super) fn observe(&mut self, tick: u64, node: NodeId, incarnation: u64, status: &Status) {
        let previous_tick = self.last_observed.insert(node, tick).unwrap_or_default();
        let before = self.last.get(&node).filter(|(started, _)| *started == incarnation).map(|(_, status)| status);
        if before == Some(status) {
            return;
        }
        let went_back = before.is_some_and(|before| status.term < before.term || status.revision < before.revision);
        // The hash covers all changes, so it must differ at every revision.
        let unchanged = before.is_some_and(|before| status.revision > before.revision && status.hash == before.hash);
        (tick, node, status.term, status.revision, status.hash, status.leading).hash(&mut self.trace);
        let mut report = |message: String| self.violations.push(format!("tick {tick}: {node}: {message}"));
        if went_back {
            report(format!("went back to term {}, revision {}", status.term, status.revision));
        }
        if unchanged {
            report(format!("has the hash of an older revision at revision {}", status.revision));
        }
        if status.leading && before.is_none_or(|before| !before.leading) {
            self.timeline.leading.push(tick);
        }
        // Several nodes can be elected in one term. openraft orders them by ID.
        let leader_id = (status.term, node);
        if status.leader == Some(node) && !self.leaders.contains_key(&leader_id) {
            let later = self
                .leaders
                .iter()
                .find(|(other, since)| **other > leader_id && **since + CONCURRENT_ELECTION_TICKS < tick);
            if let Some(((term, other), _)) = later {
                report(format!("became leader in term {} after {other} in term {term}", status.term));
            }
            self.leaders.insert(leader_id, tick);
            self.timeline.elections.push((previous_tick, tick));
            self.elections += 1;
        }
        let (hash, first_node) = *self.states.entry(status.revision).or_insert((status.hash, node));
        if hash != status.hash {
            report(format!("state at revision {} differs from that on {first_node}", status.revision));
        }
        self.last.insert(node, (incarnation, status.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes one node twice and another node once, and returns the violations.
    fn violations_for(revisions: [u64; 3], hashes: [u32; 3]) -> String {
        let mut observed = StatusObserver::default();
        for (tick, (revision, hash)) in (1..).zip(revisions.into_iter().zip(hashes)) {
            let status = Status { revision: Revision(revision), hash, ..Status::default() };
            observed.observe(tick, NodeId(u128::from(tick / 3)), 1, &status);
        }
        observed.violations.join("\n")
    }

    #[test]
    fn regression_or_hash_mismatch_is_detected() {
        assert_eq!(violations_for([1, 2, 2], [7, 8, 8]), "");
        assert!(violations_for([2, 1, 1], [8, 7, 7]).contains("went back to term 0, revision 1"));
        assert!(violations_for([1, 2, 2], [7, 7, 7]).contains("has the hash of an older revision at revision 2"));
        assert!(violations_for([1, 2, 2], [7, 8, 9]).contains("state at revision 2 differs from that on "));
    }
}
