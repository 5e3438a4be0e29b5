//! What makes a node the only member of its group, whatever was before: a group begins from a state that is there already.
//!
//! openraft has no such step. The rows say what such a group would have come to by itself: all entries up to one are in the state and no
//! longer in the log, and the membership as of that entry is this node.
//!
//! The state may lack what its clients have seen. If it used those revisions again, a watch that goes on from one would miss what is new, and a
//! compare with one might hold for what nobody has looked at. So it goes on much later, and all before is compacted. How much later depends on
//! the node: where two survivors of one group went on by mistake, neither has revisions that clients of the other have seen.
//!
//! Invariant: the rows are written in one batch with the state they speak of, or before anybody sees it.

use std::io;

use bytes::Bytes;
use quorate_proto::{ids::NodeId, kv::txn::Revision};

use crate::{
    mvcc::Meta,
    record::{self, LogId, Membership, StoredMembership, Vote},
    storage::{
        Batch,
        columns::{self, Column},
    },
};

/// The rows of `sm_meta` that belong to the members, not to the state.
pub(crate) const OF_MEMBERS: [&[u8]; 2] = [b"applied", b"membership"];

/// The rows of `sm_meta` that say how far a state has come, and from where on it can be read.
const OF_REVISIONS: [&[u8]; 2] = [b"rev", b"compacted_rev"];

/// At least so many revisions are left out: those of eleven days, at a thousand a second. They are less than half of 2³²: the zone's serial number
/// is a revision's lower half, and with more it would seem to go back.
pub(crate) const LEAP: u64 = 1_000_000_000;

/// What is left out besides is a multiple of this, 2³², of which the serial number has nothing: it takes a survivor fifty days, at a thousand
/// revisions a second, to come to where the next one went on.
const APART: u64 = 1 << 32;

/// There are so many places to go on at. With more, a hundred recoveries could bring revisions to 2⁵³, where numbers in JSON are no longer exact.
const PLACES: u128 = 1 << 14;

/// Adds the rows: the state holds all up to `last`, and `node` alone goes on from there.
pub(crate) fn rows(batch: &mut Batch, node: NodeId, last: LogId, vote: Vote) -> io::Result<()> {
    let mut put = |column, name: &[u8], row: Bytes| batch.put(column, name.to_vec(), row);
    put(Column::LogMeta, b"vote", record::encode(&vote)?);
    put(Column::LogMeta, b"purged", record::encode(&last)?);
    put(Column::LogMeta, b"committed", record::encode(&last)?);
    let membership = Membership { voters: vec![[node].into()], members: [node].into() };
    let membership = StoredMembership { log: Some(last), membership };
    some(batch, &Meta { applied: Some(last), membership, ..Meta::default() }, &OF_MEMBERS)?;
    batch.delete_range(Column::RaftLog, columns::log_key(0), columns::log_key(u64::MAX));
    Ok(())
}

/// How many revisions are left out where `node` goes on alone. Its id is random, so two nodes seldom have the same place.
pub(crate) const fn leap_of(node: NodeId) -> u64 {
    LEAP + (node.0 % PLACES) as u64 * APART
}

/// Adds the rows by which a state that has come to a revision goes on, on `node`, after all that its clients may have seen. No key changes.
///
/// # Errors
/// If no revision is so late: the newest is none that was ever come to.
pub(crate) fn leap(batch: &mut Batch, node: NodeId, newest: Revision) -> io::Result<()> {
    let later = newest.0.checked_add(leap_of(node)).map(Revision);
    let revision = later.ok_or_else(|| record::damaged(format!("no state comes to revision {newest}")))?;
    some(batch, &Meta { revision, compacted: revision, ..Meta::default() }, &OF_REVISIONS)
}

/// Adds some of the rows of `sm_meta`, by their names.
fn some(batch: &mut Batch, meta: &Meta, names: &[&[u8]]) -> io::Result<()> {
    for (name, row) in meta.rows()?.into_iter().filter(|(name, _)| names.contains(&name.as_slice())) {
        batch.put(Column::StateMeta, name, row);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survivors_go_on_far_from_each_other_and_the_serial_number_of_the_zone_goes_on_by_as_much_on_each() {
        let nodes = [0, 1, 2, 0x7d3f_a90c, PLACES - 1].map(NodeId);
        for (index, node) in nodes.into_iter().enumerate() {
            let leap = leap_of(node);
            assert_eq!(u64::from(leap as u32), LEAP, "{node}");
            for other in &nodes[..index] {
                assert!(leap.abs_diff(leap_of(*other)) >= APART, "{node} and {other}");
            }
        }
    }

    #[test]
    fn revisions_do_not_come_to_their_end_however_often_a_cluster_is_recovered() {
        let longest = leap_of(NodeId(u128::MAX));
        assert!(100 * longest < 1 << 53, "JSON has other numbers than were meant");
        assert!(10_000 * longest < i64::MAX as u64 / 10, "etcd's clients know no later ones");
        let mut batch = Batch::default();
        assert!(leap(&mut batch, NodeId(1), Revision(u64::MAX - LEAP)).is_err());
        assert!(batch.ops.is_empty());
    }
}
