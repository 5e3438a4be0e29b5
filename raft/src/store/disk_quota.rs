//! Write admission while disks are nearly full.
//!
//! Users must be able to free space, and that needs small writes too: an object is marked for
//! deletion first, and its pods report that they have terminated. Existing keys may therefore
//! change slightly or be deleted, but new keys and larger growth are rejected. Nodes with even less
//! space accept only writes that free space.
//!
//! Invariant: a command that the leader rejects here was never proposed.

use std::io;

use bytes::Bytes;
use quorate_proto::{
    ids::NodeId,
    kv::{
        conditional_txn::{ConditionalTxn, Operation},
        key::Key,
        txn::{Command, Txn, Write},
    },
};

use super::{Inner, ProposalAttempt};
use crate::{
    mvcc,
    record::{self, Body},
    storage::{
        disk_space::{DiskSpace, FOLLOWER_LIMIT, HARD_LIMIT, LimitingDisk},
        with_view,
    },
};

/// Bytes by which a document may grow while disk space is low. This allows for a deletion timestamp
/// or a status.
const MAX_GROWTH: usize = 1024;

impl Inner {
    /// Returns this node's disk space level.
    pub(crate) fn disk_space(&self) -> DiskSpace {
        *self.disk_space.borrow()
    }

    /// Returns whether the disk that limits writes is low on space.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.limiting_disk.borrow().disk_space.shortage().is_some()
    }

    /// On the leader, returns the node whose disk has too little space for a command, and its free
    /// bytes.
    pub(super) fn space_shortage_for(&self, command: &Bytes) -> Option<(NodeId, u64)> {
        let LimitingDisk { node, disk_space } = *self.limiting_disk.borrow();
        let disk_space = if node == self.node { self.disk_space() } else { disk_space };
        let free = disk_space.shortage().filter(|_| self.is_leader())?;
        let size = |key: &Key| {
            let row = with_view(&*self.engine, |view| mvcc::current_version(view, key))?;
            Ok(row.map(|row| row.value.len()))
        };
        // A read error fences the store and is reported there.
        let fits = command_puts(command).is_some_and(|puts| admits(disk_space, &puts, size).unwrap_or_default());
        (!fits).then_some((node, free))
    }

    /// Writes queued commands, except those that no longer fit on disk. Returns their results in
    /// order.
    pub(super) async fn write_admitted(&self, commands: Vec<Bytes>) -> Vec<ProposalAttempt> {
        if !self.is_low_on_space() {
            return self.write_all(commands).await;
        }
        let full: Vec<_> = commands.iter().map(|command| self.space_shortage_for(command)).collect();
        let fitting = commands.into_iter().zip(&full).filter(|(_, full)| full.is_none());
        let fitting: Vec<_> = fitting.map(|(command, _)| command).collect();
        let written = if fitting.is_empty() { Vec::new() } else { self.write_all(fitting).await };
        let mut written = written.into_iter();
        let attempts = full.into_iter().map(|full| match full {
            Some((node, free)) => ProposalAttempt::DiskFull { node, free },
            None => written.next().unwrap_or(ProposalAttempt::Stopped),
        });
        attempts.collect()
    }
}

/// Returns the free bytes if this follower has too little space for the given entries.
pub(crate) fn follower_shortage(disk_space: DiskSpace, entries: &[record::Entry]) -> Option<u64> {
    let DiskSpace::None { free } = disk_space else { return None };
    let frees_space = |entry: &record::Entry| match &entry.body {
        Body::Blank | Body::Membership(_) => true,
        Body::Command(command) => command_puts(command).is_some_and(|puts| puts.is_empty()),
    };
    let accepted = free >= FOLLOWER_LIMIT || (free >= HARD_LIMIT && entries.iter().all(frees_space));
    (!accepted && !entries.is_empty()).then_some(free)
}

/// Returns the keys that a command puts and the sizes of their documents, or `None` if it creates a
/// lease.
fn command_puts(command: &[u8]) -> Option<Vec<(Key, usize)>> {
    match record::decode_command(command) {
        Ok((_, Command::Apply { txn, .. })) => Some(puts(&txn)),
        Ok((_, Command::Conditional { branch, .. })) => Some(branch_puts(&branch)),
        Ok((_, Command::Grant { .. })) => None,
        // Without it, an overdue lease could not be renewed.
        Ok((_, Command::Checkpoint { .. })) => Some(Vec::new()),
        // These commands free space. An undecodable command is rejected elsewhere with a better
        // error.
        Ok((_, Command::Compact { .. } | Command::Revoke { .. })) | Err(_) => Some(Vec::new()),
    }
}

/// Returns the keys that a transaction puts and the sizes of their documents.
fn puts(txn: &Txn) -> Vec<(Key, usize)> {
    let put = |write: &Write| match write {
        Write::Put(key, document) => Some((key.clone(), document.0.len())),
        Write::Delete(_) => None,
    };
    txn.writes.iter().filter_map(put).collect()
}

/// Returns the puts of both branches of a conditional transaction.
fn branch_puts(branch: &ConditionalTxn) -> Vec<(Key, usize)> {
    let put = |operation: &Operation| match operation {
        Operation::Put { key, document, .. } => vec![(key.clone(), document.0.len())],
        Operation::Nested(within) => branch_puts(within),
        Operation::Delete { .. } | Operation::Query(_) => Vec::new(),
    };
    branch.then.iter().chain(&branch.otherwise).flat_map(put).collect()
}

/// Returns whether the puts are allowed at this disk space level. An empty list means that the
/// command frees space. `size` returns the current size of a document.
fn admits(
    disk_space: DiskSpace,
    puts: &[(Key, usize)],
    size: impl Fn(&Key) -> io::Result<Option<usize>>,
) -> io::Result<bool> {
    if matches!(disk_space, DiskSpace::None { free } if free < HARD_LIMIT) {
        return Ok(false);
    }
    for (key, length) in puts {
        let fits = match disk_space {
            DiskSpace::Enough => true,
            DiskSpace::Low { .. } => size(key)?.is_some_and(|size| *length <= size + MAX_GROWTH),
            DiskSpace::None { .. } => false,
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
    fn low_space_allows_small_updates_and_deletes_only() {
        let key = |name| Key::new("", "pods", Some("default"), name).unwrap();
        let put = |name, bytes| Txn::new().put(key(name), Document(Bytes::from(vec![b'x'; bytes])));
        let size = |known: &Key| Ok((known.name() == "web").then_some(100));
        let free = HARD_LIMIT;
        let accepted = |txn: &Txn| {
            [DiskSpace::Enough, DiskSpace::Low { free }, DiskSpace::None { free }]
                .map(|disk_space| admits(disk_space, &puts(txn), size).unwrap())
        };
        assert_eq!(accepted(&put("db", 1)), [true, false, false], "a new key");
        assert_eq!(accepted(&put("web", 100 + MAX_GROWTH)), [true, true, false], "a small update");
        assert_eq!(accepted(&put("web", 101 + MAX_GROWTH)), [true, false, false], "growth");
        assert_eq!(accepted(&Txn::new().delete(key("web"))), [true, true, true]);
        assert_eq!(
            accepted(&put("web", 1).put(key("db"), Document(Bytes::new()))),
            [true, false, false],
            "the transaction is rejected as a whole"
        );
        assert!(!super::admits(DiskSpace::None { free: HARD_LIMIT - 1 }, &[], size).unwrap(), "below the hard limit");
    }

    #[test]
    fn full_follower_accepts_blank_and_space_freeing_entries() {
        let command =
            |command: Command| Body::Command(record::with_dedup_position(0, &record::encode(&command).unwrap()));
        let (request, lease) = (RequestId(1), LeaseId::new(1).unwrap());
        let key = Key::new("", "pods", Some("default"), "web").unwrap();
        let apply = |txn| command(Command::Apply { request, txn });
        let frees_space = [
            Body::Blank,
            apply(Txn::new().delete(key.clone())),
            command(Command::Revoke { request, lease, granted: None }),
            command(Command::Compact { request, revision: Revision(1) }),
        ];
        let needs_space = [
            apply(Txn::new().put(key, Document(Bytes::new()))),
            command(Command::Grant { request, lease, ttl_seconds: 9 }),
        ];
        let id = record::LogId { term: 1, node: NodeId(1), index: 0 };
        let entries =
            |bodies: &[Body]| bodies.iter().map(|body| record::Entry { id, body: body.clone() }).collect::<Vec<_>>();
        let rejects = |free, bodies: &[Body]| follower_shortage(DiskSpace::None { free }, &entries(bodies)).is_some();
        assert!(!rejects(HARD_LIMIT, &frees_space) && rejects(HARD_LIMIT - 1, &frees_space));
        assert!(!rejects(FOLLOWER_LIMIT, &needs_space), "the leader may not know of the shortage yet");
        assert_eq!(
            [
                rejects(FOLLOWER_LIMIT - 1, &needs_space[..1]),
                rejects(FOLLOWER_LIMIT - 1, &needs_space[1..]),
                rejects(0, &[])
            ],
            [true, true, false]
        );
        assert_eq!(follower_shortage(DiskSpace::Low { free: HARD_LIMIT }, &entries(&needs_space)), None);
    }
}
