//! State hashes of recent revisions, and divergence detection by comparing them across members
//! (pure).
//!
//! Invariant: a node counts as diverged only if a majority of all members agree on a different
//! hash.

use std::collections::{BTreeMap, VecDeque};

use quorate_proto::kv::txn::Revision;

/// Number of revisions whose hashes are retained, which exceeds the lag between connected nodes.
const HASHES_RETAINED: usize = 4096;

/// The hashes of the most recent revisions, contiguous and oldest first.
#[derive(Debug)]
pub(crate) struct HashHistory(VecDeque<(Revision, u32)>);

impl HashHistory {
    /// Starts a history at the loaded state. Earlier hashes are unknown.
    pub(crate) fn starting_at(revision: Revision, hash: u32) -> Self {
        Self(VecDeque::from([(revision, hash)]))
    }

    /// Appends the hashes of the following revisions.
    pub(crate) fn add(&mut self, newer: impl IntoIterator<Item = (Revision, u32)>) {
        self.0.extend(newer);
        let old = self.0.len().saturating_sub(HASHES_RETAINED);
        self.0.drain(..old);
    }

    /// Returns the newest revision and its hash.
    pub(crate) fn newest(&self) -> Option<(Revision, u32)> {
        self.0.back().copied()
    }

    /// Returns the hash at a revision, if it is retained.
    pub(crate) fn at(&self, revision: Revision) -> Option<u32> {
        let (oldest, _) = self.0.front()?;
        let offset = usize::try_from(revision.0.checked_sub(oldest.0)?).ok()?;
        self.0.get(offset).map(|(_, hash)| *hash)
    }
}

/// The result of a hash comparison for the local node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashVerdict {
    /// Too few members responded.
    Unknown,
    /// A majority has this node's hash, and no member reported another.
    Consistent,
    /// A majority agrees on a different hash, so this node has diverged.
    Diverged {
        /// The majority's hash.
        agreed: u32,
    },
    /// A majority has this node's hash, and another member has diverged.
    PeerDiverged,
    /// The hashes differ, but none has a majority.
    Split,
}

/// Compares this node's hash at a revision with those of the members that responded. `members` is
/// the size of the cluster.
pub(crate) fn compare_hashes(own: u32, others: &[u32], members: usize) -> HashVerdict {
    let majority = members / 2 + 1;
    let mut counts: BTreeMap<u32, usize> = BTreeMap::from([(own, 1)]);
    for hash in others {
        *counts.entry(*hash).or_default() += 1;
    }
    match counts.iter().find(|(_, count)| **count >= majority) {
        Some((hash, _)) if *hash != own => HashVerdict::Diverged { agreed: *hash },
        Some(_) if counts.len() > 1 => HashVerdict::PeerDiverged,
        Some(_) => HashVerdict::Consistent,
        None if counts.len() > 1 => HashVerdict::Split,
        None => HashVerdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_diverges_only_against_a_majority() {
        assert_eq!(compare_hashes(1, &[1, 1], 3), HashVerdict::Consistent);
        assert_eq!(compare_hashes(1, &[1], 3), HashVerdict::Consistent, "one member does not respond");
        assert_eq!(compare_hashes(1, &[], 3), HashVerdict::Unknown);
        assert_eq!(compare_hashes(1, &[2, 2], 3), HashVerdict::Diverged { agreed: 2 });
        assert_eq!(
            compare_hashes(2, &[2, 1], 3),
            HashVerdict::PeerDiverged,
            "another member has diverged and detects that itself"
        );
        assert_eq!(compare_hashes(1, &[2], 2), HashVerdict::Split, "with two members, either may have diverged");
        assert_eq!(compare_hashes(1, &[2, 3], 3), HashVerdict::Split);
        assert_eq!(compare_hashes(1, &[2, 2], 5), HashVerdict::Split, "two of five are not a majority");
        assert_eq!(compare_hashes(1, &[], 1), HashVerdict::Consistent);
    }

    #[test]
    fn history_retains_only_recent_revisions() {
        let mut hashes = HashHistory::starting_at(Revision(7), 70);
        hashes.add((8..=9).map(|revision| (Revision(revision), revision as u32 * 10)));
        assert_eq!([6, 7, 9, 10].map(|revision| hashes.at(Revision(revision))), [None, Some(70), Some(90), None]);
        hashes.add((10..=20_000).map(|revision| (Revision(revision), 1)));
        assert_eq!(hashes.newest(), Some((Revision(20_000), 1)));
        assert_eq!(hashes.at(Revision(9)), None);
        assert_eq!(hashes.0.len(), HASHES_RETAINED);
    }
}
