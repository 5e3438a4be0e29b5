//! What every node says of itself, looked at all the time: Raft's promises as far as a status shows them.
//!
//! Invariant: a leader comes after all before it, by term and then by id; one state for a revision, and another for the next; within one life of a
//! node, terms and revisions only grow.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _},
};

use quorate_proto::{ids::NodeId, kv::txn::Revision};
use quorate_raft::Status;

use super::check::Meanwhile;

/// Elections within so many ticks count as at the same time: a status is a little late.
const SAME: u64 = 10;

/// What was seen so far.
#[derive(Default)]
pub(super) struct Observed {
    /// When each was first seen to lead.
    leaders: BTreeMap<(u64, NodeId), u64>,
    states: BTreeMap<Revision, (u32, NodeId)>,
    last: BTreeMap<NodeId, (u64, Status)>,
    /// When each node was last looked at.
    looked: BTreeMap<NodeId, u64>,
    pub(super) meanwhile: Meanwhile,
    pub(super) trace: DefaultHasher,
    pub(super) wrong: Vec<String>,
    /// How often another node came to lead.
    pub(super) elections: usize,
}

impl Observed {
    /// Looks at a node in one of its lives.
    pub(super) fn look(&mut self, tick: u64, node: NodeId, incarnation: u64, status: &Status) {
        let looked = self.looked.insert(node, tick).unwrap_or_default();
        let before = self.last.get(&node).filter(|(life, _)| *life == incarnation).map(|(_, status)| status);
        if before == Some(status) {
            return;
        }
        let went_back = before.is_some_and(|before| status.term < before.term || status.revision < before.revision);
        // The hash is over all changes, so there is another one with each.
        let unchanged = before.is_some_and(|before| status.revision > before.revision && status.hash == before.hash);
        (tick, node, status.term, status.revision, status.hash, status.leading).hash(&mut self.trace);
        let mut say = |what: String| self.wrong.push(format!("tick {tick}: {node}: {what}"));
        if went_back {
            say(format!("went back to term {}, revision {}", status.term, status.revision));
        }
        if unchanged {
            say(format!("has at revision {} the hash of an older one", status.revision));
        }
        if status.leading && before.is_none_or(|before| !before.leading) {
            self.meanwhile.leading.push(tick);
        }
        // Several may be elected in one term; openraft orders them by id.
        let leads = (status.term, node);
        if status.leader == Some(node) && !self.leaders.contains_key(&leads) {
            let later = self.leaders.iter().find(|(other, since)| **other > leads && **since + SAME < tick);
            if let Some(((term, other), _)) = later {
                say(format!("came to lead in term {} after {other} in term {term}", status.term));
            }
            self.leaders.insert(leads, tick);
            self.meanwhile.led.push((looked, tick));
            self.elections += 1;
        }
        let (hash, by) = *self.states.entry(status.revision).or_insert((status.hash, node));
        if hash != status.hash {
            say(format!("revision {} is not what {by} has", status.revision));
        }
        self.last.insert(node, (incarnation, status.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is said of two nodes, the first of which is looked at twice.
    fn said(revisions: [u64; 3], hashes: [u32; 3]) -> String {
        let mut observed = Observed::default();
        for (tick, (revision, hash)) in (1..).zip(revisions.into_iter().zip(hashes)) {
            let status = Status { revision: Revision(revision), hash, ..Status::default() };
            observed.look(tick, NodeId(u128::from(tick / 3)), 1, &status);
        }
        observed.wrong.join("\n")
    }

    #[test]
    fn a_state_that_goes_back_or_is_not_what_its_hash_says_is_noticed() {
        assert_eq!(said([1, 2, 2], [7, 8, 8]), "");
        assert!(said([2, 1, 1], [8, 7, 7]).contains("went back to term 0, revision 1"));
        assert!(said([1, 2, 2], [7, 7, 7]).contains("has at revision 2 the hash of an older one"));
        assert!(said([1, 2, 2], [7, 8, 9]).contains("revision 2 is not what "));
    }
}
