//! Raft's invariants, held against all disks of a cluster again and again.
//!
//! - *Log matching*: two logs that have an entry in common are equal before it, as far as both still have that. It is enough that an entry
//!   has one content and follows on one other, wherever it is.
//! - *One leader at a time*: whoever leads has the votes of a majority on their disks. openraft may elect several in one term, each with a
//!   greater id than the one before; so a vote is a term and an id.
//! - *Leader completeness*: whoever comes to lead has all that was committed before.
//! - *Votes only grow*, also over restarts: else a node could vote twice.
//! - *No state is ahead of its log*, unless it was received whole: what a node has applied it must be able to give to others.
//! - *Everything in its order*: the log is let go of only up to where the state is settled, that only up to where it is applied, and nothing
//!   is taken for committed that is not in the log. While a node lives, none of these goes back.
//! - *One membership for an applied entry*, whether a node came there by its log or was sent the state.
//!
//! That only what is committed is applied shows on no single disk, since a node notes how far its log is committed a little later: for that
//! there is [`Applied`](super::Applied).
//!
//! Invariant: an entry is read once for each life of a node, so that looking often costs little.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry as Place},
    io,
    ops::ControlFlow,
};

use quorate_proto::ids::NodeId;

use super::{entry, has, purged};
use crate::{
    mvcc::Meta,
    record::{self, Body, Entry, LogId, StoredMembership, Vote},
    storage::{
        Memory, View,
        columns::{self, Column},
        look,
    },
};

/// What the disks of a cluster have shown so far.
#[derive(Debug, Default)]
pub struct Invariants {
    /// Every entry that was on any disk.
    entries: BTreeMap<LogId, Known>,
    disks: BTreeMap<NodeId, Disk>,
    /// The last entry that any node had applied when the disks were last looked at.
    committed: Option<LogId>,
    /// Who has led, by their votes.
    led: BTreeSet<Ballot>,
    /// How far each node had come, and in which of its lives.
    reached: BTreeMap<NodeId, (u64, Reach)>,
    /// By the last entry that was applied, who belongs to the cluster then.
    members: BTreeMap<LogId, StoredMembership>,
}

/// How far a node has come: as [`STEPS`] names it.
type Reach = [Option<LogId>; 4];

/// The first three are in this order, each at most as far as the next one.
const STEPS: [&str; 4] = ["let go of", "settled", "applied", "noted as committed"];

/// A term, and who was voted for in it.
type Ballot = (u64, NodeId);

#[derive(Debug, PartialEq, Eq)]
struct Known {
    previous: Option<LogId>,
    /// The entry whole, behind its checksum.
    checksum: u32,
    /// Who votes from this entry on, if it says so.
    voters: Option<Vec<BTreeSet<NodeId>>>,
}

/// A disk as it was last seen.
#[derive(Debug, Clone, Copy, Default)]
struct Disk {
    life: u64,
    vote: Option<Vote>,
    last: Option<LogId>,
}

impl Disk {
    fn ballot(&self) -> Option<Ballot> {
        self.vote.map(|vote| (vote.term, vote.node))
    }
}

impl Invariants {
    /// Looks at all disks, each with its node and a number that differs between the lives of that node; what is wrong, in words.
    pub fn look<'d>(&mut self, disks: impl Iterator<Item = (NodeId, u64, &'d Memory)>) -> Vec<String> {
        let mut wrong = Vec::new();
        let (before, mut leaders) = (self.committed, Vec::new());
        for (node, life, disk) in disks {
            let durable = disk.crash();
            if let Err(error) = look(&durable, |view| self.read(node, life, view, &mut wrong)) {
                wrong.push(format!("the disk of {node} cannot be read: {error}"));
            }
            if let Some(id) = ahead(disk).unwrap_or_default() {
                wrong.push(format!("the state of {node} has {}, and its log has not", name(id)));
            }
            // A disk that cannot be read at the moment says nothing of what was applied.
            if let Ok(meta) = look(disk, |view| Meta::load(view)) {
                self.committed = self.committed.max(meta.applied);
                if let Err(error) = look(&durable, |view| self.advanced(node, life, view, &meta, &mut wrong)) {
                    wrong.push(format!("the disk of {node} cannot be read: {error}"));
                }
            }
            let vote = self.disks.get(&node).and_then(|disk| disk.vote);
            if let Some(vote) = vote.filter(|vote| vote.node == node && vote.committed)
                && self.led.insert((vote.term, node))
            {
                leaders.push(((vote.term, node), durable));
            }
        }
        for (leader, disk) in leaders {
            wrong.extend(self.lacks_votes(leader));
            // What was committed since was perhaps committed by those who came after it.
            let before = before.filter(|id| (id.term, id.node) < leader);
            if let Some(id) = before.filter(|id| !look(&disk, |view| has(view, *id)).unwrap_or(false)) {
                wrong.push(format!(
                    "{} came to lead in term {} without {}, which is committed",
                    leader.1,
                    leader.0,
                    name(id)
                ));
            }
        }
        wrong
    }

    /// Reads what is new on a disk.
    fn read(&mut self, node: NodeId, life: u64, view: &dyn View, wrong: &mut Vec<String>) -> io::Result<()> {
        let vote = view.get(Column::LogMeta, b"vote")?.map(|row| record::decode(&row)).transpose()?;
        let before = self.disks.get(&node).copied().unwrap_or_default();
        let mut disk = Disk { life, vote, last: purged(view)? };
        if disk.ballot() < before.ballot() {
            wrong.push(format!("{node} has gone back from the vote {:?} to {:?}", before.ballot(), disk.ballot()));
        }
        // All before an entry is as it was for as long as that entry is there, unless the log was opened anew.
        if let Some(last) = before.last.filter(|last| before.life == life && Some(*last) > disk.last)
            && entry(view, last.index)?.is_some_and(|entry| entry.id == last)
        {
            disk.last = Some(last);
        }
        let from = disk.last.map_or(0, |last| last.index + 1);
        view.scan(Column::RaftLog, &columns::log_key(from), None, &mut |_, row| {
            let Entry { id, body } = record::unseal(row)?;
            let voters = if let Body::Membership(membership) = body { Some(membership.voters) } else { None };
            let known = Known { previous: disk.last, checksum: crc32fast::hash(row), voters };
            match self.entries.entry(id) {
                Place::Vacant(place) => {
                    place.insert(known);
                }
                Place::Occupied(place) if *place.get() == known => {}
                Place::Occupied(place) => {
                    let what = if known.previous == place.get().previous {
                        "has another content"
                    } else {
                        "follows on another entry"
                    };
                    wrong.push(format!("{} {what} on the disk of {node} than on another", name(id)));
                }
            }
            disk.last = Some(id);
            Ok(ControlFlow::Continue(()))
        })?;
        self.disks.insert(node, disk);
        Ok(())
    }

    /// Looks at how far a node has come, and with whom: what a power cut would leave of it, and what it has applied.
    fn advanced(
        &mut self,
        node: NodeId,
        life: u64,
        view: &dyn View,
        meta: &Meta,
        wrong: &mut Vec<String>,
    ) -> io::Result<()> {
        let committed = view.get(Column::LogMeta, b"committed")?.map(|row| record::decode(&row)).transpose()?;
        let reach: Reach = [purged(view)?, Meta::load(view)?.applied, meta.applied, committed];
        for (step, far) in reach[..3].windows(2).enumerate().filter(|(_, far)| far[0] > far[1]) {
            let [done, before] = [STEPS[step], STEPS[step + 1]];
            wrong.push(format!("{node} has {done} {}, and {before} only {}", upto(far[0]), upto(far[1])));
        }
        let last = self.disks.get(&node).and_then(|disk| disk.last);
        if committed > last {
            wrong.push(format!(
                "{node} has noted {} as committed, and its log ends with {}",
                upto(committed),
                upto(last)
            ));
        }
        if let Some((_, before)) = self.reached.insert(node, (life, reach)).filter(|(lived, _)| *lived == life) {
            for ((done, before), now) in STEPS.iter().zip(before).zip(reach).filter(|((_, before), now)| before > now) {
                wrong.push(format!("{node} had {done} {}, and has gone back to {}", upto(before), upto(now)));
            }
        }
        if let Some(applied) = meta.applied {
            let known = self.members.entry(applied).or_insert_with(|| meta.membership.clone());
            if *known != meta.membership {
                let (theirs, own) = (&known.membership, &meta.membership.membership);
                wrong.push(format!(
                    "as of {}, the members are {own:?} on {node} and {theirs:?} elsewhere",
                    name(applied)
                ));
            }
        }
        Ok(())
    }

    /// What is wrong with the votes that made a node lead, if anything is.
    fn lacks_votes(&self, leader: Ballot) -> Option<String> {
        let voted = |voter: &&NodeId| self.disks.get(*voter).is_some_and(|disk| disk.ballot() >= Some(leader));
        let lacking = self.electors(leader)?.iter().find(|set| set.iter().filter(voted).count() <= set.len() / 2)?;
        let (votes, voters) = (lacking.iter().filter(voted).count(), lacking.len());
        Some(format!("{} came to lead in term {} by the votes of {votes} of {voters} voters", leader.1, leader.0))
    }

    /// Who had to vote for a node that leads: the voters as of the last entry that it did not write itself. `None` if no disk has shown
    /// that entry.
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

/// The last entry that a state has, if the log has not come so far and the state was not received whole: a disk may have all at once of what
/// was not yet made durable.
fn ahead(disk: &Memory) -> io::Result<Option<LogId>> {
    let index = |id: Option<LogId>| id.map(|id| id.index);
    let (applied, last) = look(&disk.crash_keeping(0, usize::MAX), |view| {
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
    let received = disk.kept().map(|snapshot| snapshot.read()).transpose()?;
    Ok(applied.filter(|_| received.is_none_or(|(header, _)| header.last < applied)))
}

fn upto(id: Option<LogId>) -> String {
    id.map_or_else(|| "nothing".to_owned(), name)
}

fn name(id: LogId) -> String {
    format!("entry {} of {} in term {}", id.index, id.node, id.term)
}

#[cfg(test)]
mod tests;
