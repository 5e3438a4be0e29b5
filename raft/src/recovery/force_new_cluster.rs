//! Force-new-cluster: makes a node the only member of a Raft group that starts from existing state.
//!
//! openraft has no such operation, so this module writes the rows that such a group would have
//! produced: all entries up to a given one are applied and purged, and the membership at that entry
//! is this node.
//!
//! The state may lack revisions that clients have seen. If those were reused, a resumed watch would
//! miss events, and a compare could succeed against a value that the client never read. The
//! revision is therefore bumped far ahead, and all earlier history is compacted. The size of the
//! bump depends on the node ID, so two members that are mistakenly recovered independently do not
//! use each other's revisions.
//!
//! Invariant: the rows are written in the same batch as the state they describe, or before that
//! state becomes visible.

use std::io;

use bytes::Bytes;
use quorate_proto::{ids::NodeId, kv::txn::Revision};

use crate::{
    mvcc::{MIN_REVISION_BUMP, Meta},
    record::{self, LogId, Membership, StoredMembership, Vote},
    storage::{
        Batch,
        columns::{self, Column},
    },
};

/// The `sm_meta` rows that describe the Raft group instead of the key-value state.
pub(crate) const MEMBERSHIP_ROWS: [&[u8]; 3] = [b"applied", b"membership", b"leaderships"];

/// The `sm_meta` rows that hold the current and the compacted revision.
const REVISION_ROWS: [&[u8]; 2] = [b"rev", b"compacted_rev"];

/// The node-specific part of the bump is a multiple of 2³², which leaves the zone serial unchanged.
/// At 1,000 revisions per second, a recovered member needs fifty days to reach the next slot.
const BUMP_SLOT_SIZE: u64 = 1 << 32;

/// Number of bump slots. With more, a hundred recoveries could push revisions to 2⁵³, where JSON
/// numbers lose precision.
const BUMP_SLOTS: u128 = 1 << 14;

/// Adds the rows that mark all entries up to `last` as applied and make `node` the only member.
pub(crate) fn force_single_member(batch: &mut Batch, node: NodeId, last: LogId, vote: Vote) -> io::Result<()> {
    let mut put = |column, name: &[u8], row: Bytes| batch.put(column, name.to_vec(), row);
    put(Column::LogMeta, b"vote", record::encode(&vote)?);
    put(Column::LogMeta, b"purged", record::encode(&last)?);
    put(Column::LogMeta, b"committed", record::encode(&last)?);
    let membership = Membership { voters: vec![[node].into()], members: [node].into() };
    let membership = StoredMembership { log: Some(last), membership };
    put_meta_rows(batch, &Meta { applied: Some(last), membership, ..Meta::default() }, &MEMBERSHIP_ROWS)?;
    batch.delete_range(Column::RaftLog, columns::log_key(0), columns::log_key(u64::MAX));
    Ok(())
}

/// Returns the revision bump for `node`. Node IDs are random, so two nodes rarely share a slot.
pub(crate) const fn revision_bump(node: NodeId) -> u64 {
    MIN_REVISION_BUMP + (node.0 % BUMP_SLOTS) as u64 * BUMP_SLOT_SIZE
}

/// Adds the rows that advance the revision on `node` past any that clients may have seen. No key
/// changes.
///
/// # Errors
/// Fails if the revision would overflow, which means that `newest` is corrupt.
pub(crate) fn bump_revision(batch: &mut Batch, node: NodeId, newest: Revision) -> io::Result<()> {
    let later = newest.0.checked_add(revision_bump(node)).map(Revision);
    let revision = later.ok_or_else(|| record::corruption_error(format!("revision {newest} is implausibly high")))?;
    put_meta_rows(batch, &Meta { revision, compacted: revision, ..Meta::default() }, &REVISION_ROWS)
}

/// Adds the `sm_meta` rows with the given names.
fn put_meta_rows(batch: &mut Batch, meta: &Meta, names: &[&[u8]]) -> io::Result<()> {
    for (name, row) in meta.rows()?.into_iter().filter(|(name, _)| names.contains(&name.as_slice())) {
        batch.put(Column::StateMeta, name, row);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bumps_are_far_apart_and_advance_zone_serial_equally() {
        let nodes = [0, 1, 2, 0x7d3f_a90c, BUMP_SLOTS - 1].map(NodeId);
        for (index, node) in nodes.into_iter().enumerate() {
            let bump = revision_bump(node);
            assert_eq!(u64::from(bump as u32), MIN_REVISION_BUMP, "{node}");
            for other in &nodes[..index] {
                assert!(bump.abs_diff(revision_bump(*other)) >= BUMP_SLOT_SIZE, "{node} and {other}");
            }
        }
    }

    #[test]
    fn repeated_recoveries_do_not_exhaust_revisions() {
        let longest = revision_bump(NodeId(u128::MAX));
        assert!(100 * longest < 1 << 53, "revisions must stay exact as JSON numbers");
        assert!(10_000 * longest < i64::MAX as u64 / 10, "revisions must fit the i64 of etcd clients");
        let mut batch = Batch::default();
        assert!(bump_revision(&mut batch, NodeId(1), Revision(u64::MAX - MIN_REVISION_BUMP)).is_err());
        assert!(batch.ops.is_empty());
    }
}
