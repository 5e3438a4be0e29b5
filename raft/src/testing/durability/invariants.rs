//! Raft safety invariants, checked repeatedly against all disks of a cluster.
//!
//! - *Log matching*: two logs that share an entry are identical before it, as far as both retain
//!   it. It suffices to check that an entry has the same content and predecessor on every disk.
//! - *Election safety*: a leader's vote is durable on a majority. openraft may elect several
//!   leaders in one term, each with a greater ID than the last, so a vote is a (term, ID) pair.
//! - *Leader completeness*: a new leader has every entry committed before its election.
//! - *Monotonic votes*, also across restarts. Otherwise a node could vote twice.
//! - *The state is never ahead of the log*, unless it came from a snapshot. A node must be able to
//!   replicate what it has applied.
//! - *Ordered progress*: purged ≤ persisted ≤ applied, and the commit index lies within the log.
//!   None of these decreases during an incarnation.
//! - *One membership per applied entry*, whether the node got there by log replay or by snapshot.
//!
//! A single disk cannot show that only committed entries are applied, because a node records its
//! commit index with a delay. [`AppliedEntry`](super::AppliedEntry) checks that.
//!
//! Each entry is read once per incarnation of a node, so frequent checks are cheap.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    io,
    ops::ControlFlow,
};

use quorate_proto::ids::NodeId;

use super::{contains_entry, entry, purged};
use crate::{
    mvcc::Meta,
    record::{self, Body, Entry, LogId, StoredMembership, Vote},
    snapshot::SnapshotStore,
    storage::{
        MemoryEngine, View,
        columns::{self, Column},
        with_view,
    },
};

/// Invariant checker, with the history observed on a cluster's disks so far.
#[derive(Debug, Default)]
pub struct Invariants {
    /// Every entry seen on any disk.
    entries: BTreeMap<LogId, SeenEntry>,
    disks: BTreeMap<NodeId, DiskState>,
    /// The highest entry that any node had applied at the previous check.
    committed: Option<LogId>,
    /// The ballots of all leaders seen so far.
    leaders: BTreeSet<Ballot>,
    /// Each node's incarnation and its progress in that incarnation.
    progress: BTreeMap<NodeId, (u64, LogProgress)>,
    /// The cluster membership as of each applied entry.
    members: BTreeMap<LogId, StoredMembership>,
}

/// A node's log positions, in the order of [`STEPS`].
type LogProgress = [Option<LogId>; 4];

/// Names of the positions. Each of the first three is at most as high as the next.
const STEPS: [&str; 4] = ["purged", "persisted", "applied", "marked as committed"];

/// A term and the candidate that was voted for in it.
type Ballot = (u64, NodeId);

#[derive(Debug, PartialEq, Eq)]
struct SeenEntry {
    previous: Option<LogId>,
    /// Checksum of the complete stored entry.
    checksum: u32,
    /// The new voters, if this is a membership entry.
    voters: Option<Vec<BTreeSet<NodeId>>>,
}

/// The state of a disk at the previous check.
#[derive(Debug, Clone, Copy, Default)]
struct DiskState {
    incarnation: u64,
    vote: Option<Vote>,
    last: Option<LogId>,
}

impl DiskState {
    fn ballot(&self) -> Option<Ballot> {
        self.vote.map(|vote| (vote.term, vote.node))
    }
}

impl Invariants {
    /// Checks all disks, each given with its node ID and incarnation. Returns a description of each
    /// violation.
    pub fn check<'d>(&mut self, disks: impl Iterator<Item = (NodeId, u64, &'d MemoryEngine)>) -> Vec<String> {
        let mut violations = Vec::new();
        let (before, mut leaders) = (self.committed, Vec::new());
        for (node, incarnation, disk) in disks {
            let durable = disk.crash();
            if let Err(error) = with_view(&durable, |view| self.check_log(node, incarnation, view, &mut violations)) {
                violations.push(format!("failed to read the disk of {node}: {error}"));
            }
            if let Some(id) = applied_beyond_log(disk).unwrap_or_default() {
                violations
                    .push(format!("the state of {node} has {}, which is missing from its log", describe_entry(id)));
            }
            // A temporarily unreadable disk gives no information about applied entries.
            if let Ok(meta) = with_view(disk, |view| Meta::load(view)) {
                self.committed = self.committed.max(meta.applied);
                if let Err(error) =
                    with_view(&durable, |view| self.check_progress(node, incarnation, view, &meta, &mut violations))
                {
                    violations.push(format!("failed to read the disk of {node}: {error}"));
                }
            }
            let vote = self.disks.get(&node).and_then(|disk| disk.vote);
            if let Some(vote) = vote.filter(|vote| vote.node == node && vote.committed)
                && self.leaders.insert((vote.term, node))
            {
                leaders.push(((vote.term, node), durable));
            }
        }
        for (leader, disk) in leaders {
            violations.extend(self.check_votes(leader));
            // Later entries may have been committed by this leader's successors.
            let before = before.filter(|id| (id.term, id.node) < leader);
            if let Some(id) = before.filter(|id| !with_view(&disk, |view| contains_entry(view, *id)).unwrap_or(false)) {
                violations.push(format!(
                    "{} became leader in term {} without {}, which is committed",
                    leader.1,
                    leader.0,
                    describe_entry(id)
                ));
            }
        }
        violations
    }

    /// Reads and checks the vote and the new entries on a disk.
    fn check_log(
        &mut self,
        node: NodeId,
        incarnation: u64,
        view: &dyn View,
        violations: &mut Vec<String>,
    ) -> io::Result<()> {
        let vote = view.get(Column::LogMeta, b"vote")?.map(|row| record::decode(&row)).transpose()?;
        let before = self.disks.get(&node).copied().unwrap_or_default();
        let mut disk = DiskState { incarnation, vote, last: purged(view)? };
        if disk.ballot() < before.ballot() {
            violations.push(format!("the vote of {node} regressed from {:?} to {:?}", before.ballot(), disk.ballot()));
        }
        // The log before an entry is unchanged while that entry exists, unless the log was
        // reopened.
        if let Some(last) = before.last.filter(|last| before.incarnation == incarnation && Some(*last) > disk.last)
            && entry(view, last.index)?.is_some_and(|entry| entry.id == last)
        {
            disk.last = Some(last);
        }
        let from = disk.last.map_or(0, |last| last.index + 1);
        view.scan(Column::RaftLog, &columns::log_key(from), None, &mut |_, row| {
            let Entry { id, body } = record::decode_checksummed(row)?;
            let voters = if let Body::Membership(membership) = body { Some(membership.voters) } else { None };
            let known = SeenEntry { previous: disk.last, checksum: crc32fast::hash(row), voters };
            match self.entries.entry(id) {
                btree_map::Entry::Vacant(slot) => {
                    slot.insert(known);
                }
                btree_map::Entry::Occupied(slot) if *slot.get() == known => {}
                btree_map::Entry::Occupied(slot) => {
                    let what = if known.previous == slot.get().previous {
                        "has different content"
                    } else {
                        "has a different predecessor"
                    };
                    violations.push(format!("{} {what} on the disk of {node} than on another", describe_entry(id)));
                }
            }
            disk.last = Some(id);
            Ok(ControlFlow::Continue(()))
        })?;
        self.disks.insert(node, disk);
        Ok(())
    }

    /// Checks a node's progress and membership, from its durable state (`view`) and its applied
    /// state (`meta`).
    fn check_progress(
        &mut self,
        node: NodeId,
        incarnation: u64,
        view: &dyn View,
        meta: &Meta,
        violations: &mut Vec<String>,
    ) -> io::Result<()> {
        let committed = view.get(Column::LogMeta, b"committed")?.map(|row| record::decode(&row)).transpose()?;
        let positions: LogProgress = [purged(view)?, Meta::load(view)?.applied, meta.applied, committed];
        for (step, far) in positions[..3].windows(2).enumerate().filter(|(_, far)| far[0] > far[1]) {
            let [done, before] = [STEPS[step], STEPS[step + 1]];
            violations.push(format!(
                "{node} has {done} {}, but {before} only {}",
                describe_position(far[0]),
                describe_position(far[1])
            ));
        }
        let last = self.disks.get(&node).and_then(|disk| disk.last);
        if committed > last {
            violations.push(format!(
                "{node} has marked {} as committed, but its log ends at {}",
                describe_position(committed),
                describe_position(last)
            ));
        }
        if let Some((_, before)) =
            self.progress.insert(node, (incarnation, positions)).filter(|(lived, _)| *lived == incarnation)
        {
            for ((done, before), now) in
                STEPS.iter().zip(before).zip(positions).filter(|((_, before), now)| before > now)
            {
                violations.push(format!(
                    "{node} had {done} {}, and has regressed to {}",
                    describe_position(before),
                    describe_position(now)
                ));
            }
        }
        if let Some(applied) = meta.applied {
            let known = self.members.entry(applied).or_insert_with(|| meta.membership.clone());
            if *known != meta.membership {
                let (theirs, own) = (&known.membership, &meta.membership.membership);
                violations.push(format!(
                    "as of {}, the members are {own:?} on {node} and {theirs:?} elsewhere",
                    describe_entry(applied)
                ));
            }
        }
        Ok(())
    }

    /// Returns a violation if a leader lacks the votes of a majority.
    fn check_votes(&self, leader: Ballot) -> Option<String> {
        let voted = |voter: &&NodeId| self.disks.get(*voter).is_some_and(|disk| disk.ballot() >= Some(leader));
        let lacking = self.electors(leader)?.iter().find(|set| set.iter().filter(voted).count() <= set.len() / 2)?;
        let (votes, voters) = (lacking.iter().filter(voted).count(), lacking.len());
        Some(format!("{} became leader in term {} with the votes of {votes} of {voters} voters", leader.1, leader.0))
    }

    /// Returns the voters that elected a leader: those as of the last entry that it did not write
    /// itself. Returns `None` if that entry was not seen on any disk.
    fn electors(&self, leader: Ballot) -> Option<&[BTreeSet<NodeId>]> {
        let mut next = self.disks.get(&leader.1)?.last;
        while let Some(id) = next {
            let known = self.entries.get(&id)?;
            match &known.voters {
                Some(voters) if (id.term, id.node) < leader => return Some(voters),
                _ => next = known.previous,
            }
        }
        None
    }
}

/// Returns the last applied entry if it is beyond the log and did not come from a snapshot. The
/// check assumes the worst crash, which retains all unsynced state and no unsynced log.
fn applied_beyond_log(disk: &MemoryEngine) -> io::Result<Option<LogId>> {
    let index = |id: Option<LogId>| id.map(|id| id.index);
    let (applied, last) = with_view(&disk.crash_keeping(0, usize::MAX), |view| {
        let mut last = index(purged(view)?);
        let applied = Meta::load(view)?.applied;
        let from = columns::log_key(index(applied).unwrap_or_default());
        view.scan(Column::RaftLog, &from, None, &mut |key, _| {
            last = last.max(columns::log_index(key));
            Ok(ControlFlow::Break(()))
        })?;
        Ok((applied, last))
    })?;
    if index(applied) <= last {
        return Ok(None);
    }
    let received = SnapshotStore::memory(disk.clone()).current()?.map(|snapshot| snapshot.read()).transpose()?;
    Ok(applied.filter(|_| received.is_none_or(|(header, _)| header.last < applied)))
}

fn describe_position(id: Option<LogId>) -> String {
    id.map_or_else(|| "nothing".to_owned(), describe_entry)
}

fn describe_entry(id: LogId) -> String {
    format!("entry {} of {} in term {}", id.index, id.node, id.term)
}

#[cfg(test)]
mod tests;
