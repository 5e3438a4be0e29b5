//! The identity of a store's history, and the comparison of two histories (pure).
//!
//! A quorum that boots older copies of its disks uses terms and log indexes a second time, so a log ID
//! does not identify an entry. A leader therefore commits a random ID before its first command, also
//! when it resumes its term after a restart. The state keeps the list of these leaderships.
//!
//! Invariant: two stores that have an entry with the same index and leadership have the same commands up
//! to it. A history without a leadership, or from before the oldest one that is kept, is not judged.

use std::{io, sync::Arc};

use bytes::Bytes;
use quorate_proto::{clock::Timestamp, ids::NodeId, kv::txn::Revision};
use serde::{Deserialize, Serialize};

use crate::record::{self, Body, Entry, LogId};

/// Number of leaderships that the state keeps. An election adds one, and its first command another.
const MAX_LEADERSHIPS: usize = 2048;

/// The first byte of the log entry that announces a leadership. No command's envelope starts with it.
const ANNOUNCEMENT_TAG: u8 = 0xfe;

/// The contents of the log entry with which a leadership begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announcement {
    /// A random number.
    pub(crate) id: u64,
    /// The leader's clock, as a Unix timestamp.
    pub(crate) time: i64,
}

/// A run of entries that have one leader and follow one announcement. A new leader's first entries precede its
/// own announcement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    announcement: Announcement,
    /// The first of the entries.
    first: LogId,
}

/// The latest leaderships, oldest first. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leaderships(Arc<[Leadership]>);

/// The last entry that a store has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) entry: LogId,
    /// The ID of the entry's leadership.
    pub(crate) leadership: u64,
}

/// What a store has applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) applied: Option<LogId>,
    pub(crate) revision: Revision,
    pub(crate) leaderships: Leaderships,
}

/// Two nodes that have each committed something that the other lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fork {
    /// The branch that was started later, on an older copy of the data.
    pub reverted: Branch,
    /// The branch that the older copy lacked.
    pub original: Branch,
}

/// One side of a [`Fork`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    /// A node that holds it.
    pub node: NodeId,
    /// Its newest revision.
    pub revision: Revision,
    /// The time since which it has been written, at the latest. `None` if it has no leadership.
    pub since: Option<Timestamp>,
}

impl Announcement {
    /// Encodes the payload of the log entry.
    pub(crate) fn encode(self) -> io::Result<Bytes> {
        Ok([&[ANNOUNCEMENT_TAG], &record::encode(&self)?[..]].concat().into())
    }

    /// Decodes the payload of a log entry, unless it is a command.
    pub(crate) fn decode(payload: &[u8]) -> io::Result<Option<Self>> {
        payload.strip_prefix(&[ANNOUNCEMENT_TAG]).map(record::decode).transpose()
    }
}

impl Leadership {
    fn has_leader_of(&self, entry: LogId) -> bool {
        (self.first.term, self.first.node) == (entry.term, entry.node)
    }
}

impl Leaderships {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the leadership that an entry begins, if any. Returns whether the entry is an announcement.
    pub(crate) fn apply(&mut self, entry: &Entry) -> io::Result<bool> {
        let announced = match &entry.body {
            Body::Command(payload) => Announcement::decode(payload)?,
            Body::Blank | Body::Membership(_) => None,
        };
        let deposed = self.0.last().filter(|last| !last.has_leader_of(entry.id));
        if let Some(announcement) = announced.or(deposed.map(|last| last.announcement)) {
            let kept = &self.0[self.0.len().saturating_sub(MAX_LEADERSHIPS - 1)..];
            self.0 = kept.iter().copied().chain([Leadership { announcement, first: entry.id }]).collect();
        }
        Ok(announced.is_some())
    }

    /// Returns whether the entry at the index of `head` has its leadership. The caller knows that there is one.
    pub(crate) fn agree_with(&self, head: Head) -> bool {
        match self.0.iter().rfind(|leadership| leadership.first.index <= head.entry.index) {
            Some(leadership) => leadership.announcement.id == head.leadership && leadership.has_leader_of(head.entry),
            None => self.0.len() == MAX_LEADERSHIPS,
        }
    }
}

impl History {
    /// Returns the last applied entry, unless it has no leadership.
    pub(crate) fn head(&self) -> Option<Head> {
        Some(Head { entry: self.applied?, leadership: self.leaderships.0.last()?.announcement.id })
    }

    /// Returns whether this history begins with all of the other one.
    fn extends(&self, other: &Self) -> bool {
        let Some(head) = other.head() else { return true };
        self.applied.is_some_and(|applied| applied.index >= head.entry.index) && self.leaderships.agree_with(head)
    }

    /// Returns the first announcement that the other history lacks, after the last one that both have.
    fn departure_from(&self, other: &Self) -> Option<Announcement> {
        let is_shared =
            |own: &&Leadership| other.leaderships.0.iter().any(|theirs| theirs.announcement == own.announcement);
        let own = self.leaderships.0.iter().rev().take_while(|leadership| !is_shared(leadership));
        own.last().map(|leadership| leadership.announcement)
    }
}

impl Fork {
    /// Compares the histories of two nodes. Returns `None` if one is merely behind the other.
    pub(crate) fn between(one: (NodeId, &History), other: (NodeId, &History)) -> Option<Self> {
        if one.1.extends(other.1) || other.1.extends(one.1) {
            return None;
        }
        // A branch without a leadership of its own has continued a shared one, and so is the original. The
        // node's ID makes both sides name the same branch if the times are equal.
        let mut branches = [(one, other.1), (other, one.1)].map(|((node, history), rival)| {
            let departure = history.departure_from(rival);
            let first = departure.or(history.leaderships.0.last().map(|shared| shared.announcement));
            let since = first.and_then(|announcement| Timestamp::from_second(announcement.time).ok());
            (departure.is_some(), Branch { node, revision: history.revision, since })
        });
        branches.sort_by_key(|(has_departed, branch)| (*has_departed, branch.since, branch.node));
        let [(_, original), (_, reverted)] = branches;
        Some(Self { reverted, original })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a history that has applied `last`, from leaderships as index and ID. An ID is also its time.
    fn history(announced: &[(u64, u64)], last: u64) -> History {
        let id = |index| LogId { term: 1, node: NodeId(1), index };
        let mut leaderships = Leaderships::default();
        for (index, number) in announced {
            let payload = Announcement { id: *number, time: number.cast_signed() }.encode().unwrap();
            assert!(leaderships.apply(&Entry { id: id(*index), body: Body::Command(payload) }).unwrap());
        }
        History { applied: Some(id(last)), revision: Revision(last), leaderships }
    }

    /// Returns the node that holds the older copy, if the histories of nodes 1 and 2 have forked.
    fn reverted(one: &History, other: &History) -> Option<NodeId> {
        let fork = Fork::between((NodeId(1), one), (NodeId(2), other));
        assert_eq!(fork, Fork::between((NodeId(2), other), (NodeId(1), one)));
        fork.map(|fork| fork.reverted.node)
    }

    #[test]
    fn stored_bytes_are_stable() {
        assert_eq!(Announcement { id: 9, time: 4 }.encode().unwrap(), [0xfe, 1, 9, 8][..]);
        assert_eq!(record::encode(&history(&[(2, 9)], 3).leaderships).unwrap(), [1, 1, 9, 18, 1, 1, 2][..]);
    }

    #[test]
    fn node_that_is_behind_is_no_fork() {
        let ahead = history(&[(2, 10), (50, 20)], 90);
        for behind in [history(&[], 1), history(&[(2, 10)], 49), history(&[(2, 10), (50, 20)], 90)] {
            assert_eq!(reverted(&ahead, &behind), None, "{behind:?}");
        }
    }

    #[test]
    fn later_branch_is_the_older_copy_whatever_its_length() {
        let original = history(&[(2, 10), (50, 20)], 90);
        for last in [31, 90, 200] {
            assert_eq!(reverted(&original, &history(&[(2, 10), (30, 99)], last)), Some(NodeId(2)));
        }
        assert_eq!(reverted(&history(&[(2, 10), (30, 5)], 40), &history(&[(2, 10)], 35)), Some(NodeId(1)));
    }

    #[test]
    fn command_in_the_place_of_another_leaders_first_entry_is_a_fork() {
        let mut elected = history(&[(2, 10)], 7);
        let blank = Entry { id: LogId { term: 2, node: NodeId(2), index: 8 }, body: Body::Blank };
        assert!(!elected.leaderships.apply(&blank).unwrap());
        elected.applied = Some(LogId { index: 9, ..blank.id });
        assert_eq!(reverted(&history(&[(2, 10)], 7), &elected), None);
        assert!(reverted(&history(&[(2, 10)], 8), &elected).is_some());
    }

    #[test]
    fn history_before_the_oldest_kept_leadership_is_not_judged() {
        let many: Vec<_> = (1..=MAX_LEADERSHIPS as u64 + 5).map(|number| (number * 10, number)).collect();
        let long = history(&many, 30_000);
        assert_eq!(long.leaderships.0.len(), MAX_LEADERSHIPS);
        assert_eq!(reverted(&long, &history(&many[..1], 15)), None);
        assert!(reverted(&long, &history(&[(100, 7777)], 105)).is_some());
    }
}
