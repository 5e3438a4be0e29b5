//! What is still written while disks are nearly full.
//!
//! Whoever is short of room must be able to make some, and that takes small writes too: an object that is to be deleted is marked first,
//! and its pods report that they are gone. So what exists may change a little, and may go; nothing new comes, and nothing grows. Nodes
//! that are still shorter of room take only what makes some.
//!
//! Invariant: what the leader refuses here was not proposed.

use std::io;

use bytes::Bytes;
use quorate_proto::{
    ids::NodeId,
    kv::{
        conditional_txn::{Branch, Operation},
        key::Key,
        txn::{Command, Txn, Write},
    },
};

use super::{Inner, Tried};
use crate::{
    mvcc,
    record::{self, Body},
    storage::{
        disk_space::{BOTTOM, FULL, Room, Tightest},
        look,
    },
};

/// A document may grow by so many bytes while room is low: a mark that it is to be deleted, a status.
const GROWTH: usize = 1024;

impl Inner {
    /// How much room the disk has.
    pub(crate) fn room(&self) -> Room {
        *self.room.borrow()
    }

    /// Whether a disk that decides how much is written is short of room.
    pub(super) fn is_short(&self) -> bool {
        self.tightest.borrow().room.short().is_some()
    }

    /// Whose disk has too little room for a command, and how many bytes are free there; if this node leads.
    pub(super) fn no_room_for(&self, command: &Bytes) -> Option<(NodeId, u64)> {
        let Tightest { node, room } = *self.tightest.borrow();
        let room = if node == self.node { self.room() } else { room };
        let free = room.short().filter(|_| self.is_leader())?;
        let size = |key: &Key| {
            let row = look(&*self.engine, |view| mvcc::present(view, key))?;
            Ok(row.map(|row| row.value.len()))
        };
        // A store that cannot be read has a fault, and says so elsewhere.
        let fits = wanted(command).is_some_and(|puts| takes(room, &puts, size).unwrap_or_default());
        (!fits).then_some((node, free))
    }

    /// Writes commands that have waited, but for those that there is no room for any more. What each came to, in their order.
    pub(super) async fn write_fitting(&self, commands: Vec<Bytes>) -> Vec<Tried> {
        if !self.is_short() {
            return self.write_all(commands).await;
        }
        let full: Vec<_> = commands.iter().map(|command| self.no_room_for(command)).collect();
        let fitting = commands.into_iter().zip(&full).filter(|(_, full)| full.is_none());
        let fitting: Vec<_> = fitting.map(|(command, _)| command).collect();
        let written = if fitting.is_empty() { Vec::new() } else { self.write_all(fitting).await };
        let mut written = written.into_iter();
        let tried = full.into_iter().map(|full| match full {
            Some((node, free)) => Tried::Full { node, free },
            None => written.next().unwrap_or(Tried::Stopped),
        });
        tried.collect()
    }
}

/// How many bytes are free, if those are too few for entries that a leader sends.
pub(crate) fn lacking(room: Room, entries: &[record::Entry]) -> Option<u64> {
    let Room::None { free } = room else { return None };
    let makes_room = |entry: &record::Entry| match &entry.body {
        Body::Blank | Body::Membership(_) => true,
        Body::Command(command) => wanted(command).is_some_and(|puts| puts.is_empty()),
    };
    let takes = free >= FULL || (free >= BOTTOM && entries.iter().all(makes_room));
    (!takes && !entries.is_empty()).then_some(free)
}

/// The keys a command puts, and the sizes of their documents; `None` if it makes something else that is new.
fn wanted(command: &[u8]) -> Option<Vec<(Key, usize)>> {
    match record::command(command) {
        Ok((_, Command::Apply { txn, .. })) => Some(puts(&txn)),
        Ok((_, Command::Branch { branch, .. })) => Some(branch_puts(&branch)),
        Ok((_, Command::Grant { .. })) => None,
        // These make room; and what cannot be read here is refused by whoever knows why.
        Ok((_, Command::Compact { .. } | Command::Revoke { .. })) | Err(_) => Some(Vec::new()),
    }
}

/// The keys a transaction puts, and the sizes of their documents.
fn puts(txn: &Txn) -> Vec<(Key, usize)> {
    let put = |write: &Write| match write {
        Write::Put(key, document) => Some((key.clone(), document.0.len())),
        Write::Delete(_) => None,
    };
    txn.writes.iter().filter_map(put).collect()
}

/// The same of one that chooses, whatever it chooses.
fn branch_puts(branch: &Branch) -> Vec<(Key, usize)> {
    let put = |operation: &Operation| match operation {
        Operation::Put { key, document, .. } => vec![(key.clone(), document.0.len())],
        Operation::Branch(within) => branch_puts(within),
        Operation::Delete { .. } | Operation::Query(_) => Vec::new(),
    };
    branch.then.iter().chain(&branch.otherwise).flat_map(put).collect()
}

/// Whether documents may be put, or nothing, which makes room; `size` tells how large a document is now.
fn takes(room: Room, puts: &[(Key, usize)], size: impl Fn(&Key) -> io::Result<Option<usize>>) -> io::Result<bool> {
    if matches!(room, Room::None { free } if free < BOTTOM) {
        return Ok(false);
    }
    for (key, length) in puts {
        let fits = match room {
            Room::Enough => true,
            Room::Low { .. } => size(key)?.is_some_and(|size| *length <= size + GROWTH),
            Room::None { .. } => false,
        };
        if !fits {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use quorate_proto::{
        ids::RequestId,
        kv::{
            lease::LeaseId,
            txn::{Document, Revision},
        },
    };

    use super::*;

    #[test]
    fn what_is_there_may_change_a_little_and_go_but_nothing_new_comes() {
        let key = |name| Key::new("", "pods", Some("default"), name).unwrap();
        let put = |name, bytes| Txn::new().put(key(name), Document(Bytes::from(vec![b'x'; bytes])));
        let size = |known: &Key| Ok((known.name() == "web").then_some(100));
        let free = BOTTOM;
        let takes = |txn: &Txn| {
            [Room::Enough, Room::Low { free }, Room::None { free }].map(|room| takes(room, &puts(txn), size).unwrap())
        };
        assert_eq!(takes(&put("db", 1)), [true, false, false], "a new one");
        assert_eq!(takes(&put("web", 100 + GROWTH)), [true, true, false], "a change");
        assert_eq!(takes(&put("web", 101 + GROWTH)), [true, false, false], "growth");
        assert_eq!(takes(&Txn::new().delete(key("web"))), [true, true, true]);
        assert_eq!(takes(&put("web", 1).put(key("db"), Document(Bytes::new()))), [true, false, false], "as a whole");
        assert!(!super::takes(Room::None { free: BOTTOM - 1 }, &[], size).unwrap(), "the end");
    }

    #[test]
    fn who_is_full_takes_entries_that_make_room_and_a_new_leaders_first_one() {
        let command = |command: Command| Body::Command(record::since(0, &record::encode(&command).unwrap()));
        let (request, lease) = (RequestId(1), LeaseId::new(1).unwrap());
        let key = Key::new("", "pods", Some("default"), "web").unwrap();
        let apply = |txn| command(Command::Apply { request, txn });
        let makes_room = [
            Body::Blank,
            apply(Txn::new().delete(key.clone())),
            command(Command::Revoke { request, lease, granted: None }),
            command(Command::Compact { request, revision: Revision(1) }),
        ];
        let takes_room = [
            apply(Txn::new().put(key, Document(Bytes::new()))),
            command(Command::Grant { request, lease, ttl_seconds: 9 }),
        ];
        let id = record::LogId { term: 1, node: NodeId(1), index: 0 };
        let entries =
            |bodies: &[Body]| bodies.iter().map(|body| record::Entry { id, body: body.clone() }).collect::<Vec<_>>();
        let lacks = |free, bodies: &[Body]| lacking(Room::None { free }, &entries(bodies)).is_some();
        assert!(!lacks(BOTTOM, &makes_room) && lacks(BOTTOM - 1, &makes_room));
        assert!(!lacks(FULL, &takes_room), "the leader may not know yet");
        assert_eq!(
            [lacks(FULL - 1, &takes_room[..1]), lacks(FULL - 1, &takes_room[1..]), lacks(0, &[])],
            [true, true, false]
        );
        assert_eq!(lacking(Room::Low { free: BOTTOM }, &entries(&takes_room)), None);
    }
}
