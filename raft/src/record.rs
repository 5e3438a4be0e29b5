//! What this crate stores and sends about agreement, in types of its own, and their conversions from and to openraft's.
//!
//! Each is kept inside an envelope of `proto::wire`, behind its version byte.
//!
//! Invariant: fields and variants are only ever added at the end, as new variants; a value survives the way there and back unchanged.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;
use openraft::EmptyNode;
use quorate_proto::{
    codec::{self, WireError, cap},
    ids::NodeId,
    kv::txn::Command,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::consensus::type_config::{self, Payload, Proposal};

/// Stands where an envelope has its version, and is none: a number follows, and then the envelope.
const NUMBERED: u8 = 0xff;

/// Where an entry is in the log, and who wrote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) index: u64,
}

/// A vote: for whom, in which term, and whether a majority gave it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) committed: bool,
}

/// Who votes, and who belongs to the cluster at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// One set, or two while voters change.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    pub(crate) members: BTreeSet<NodeId>,
}

/// A membership and the entry that brought it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredMembership {
    pub(crate) log: Option<LogId>,
    pub(crate) membership: Membership,
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) id: LogId,
    pub(crate) body: Body,
}

/// What an entry carries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Body {
    /// A new leader's first entry.
    Blank,
    /// The envelope of a `proto::txn::Command`, perhaps behind what [`since`] says of it.
    Command(Bytes),
    /// A change of membership.
    Membership(Membership),
}

impl From<type_config::LogId> for LogId {
    fn from(id: type_config::LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<LogId> for type_config::LogId {
    fn from(id: LogId) -> Self {
        Self::new(type_config::LeaderId { term: id.term, node_id: id.node }, id.index)
    }
}

impl From<type_config::Vote> for Vote {
    fn from(vote: type_config::Vote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<Vote> for type_config::Vote {
    fn from(vote: Vote) -> Self {
        Self { leader_id: type_config::LeaderId { term: vote.term, node_id: vote.node }, committed: vote.committed }
    }
}

impl From<&type_config::Membership> for Membership {
    fn from(membership: &type_config::Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(node, _)| *node).collect(),
        }
    }
}

impl Membership {
    pub(crate) fn restore(self) -> io::Result<type_config::Membership> {
        let nodes: BTreeMap<NodeId, EmptyNode> = self.members.into_iter().map(|node| (node, EmptyNode {})).collect();
        type_config::Membership::new(self.voters, nodes)
            .map_err(|error| damaged(format!("a membership that cannot be: {error}")))
    }
}

impl From<&type_config::StoredMembership> for StoredMembership {
    fn from(stored: &type_config::StoredMembership) -> Self {
        Self { log: stored.log_id().map(LogId::from), membership: stored.membership().into() }
    }
}

impl StoredMembership {
    pub(crate) fn restore(self) -> io::Result<type_config::StoredMembership> {
        Ok(type_config::StoredMembership::new(self.log.map(type_config::LogId::from), self.membership.restore()?))
    }
}

impl From<&type_config::Entry> for Entry {
    fn from(entry: &type_config::Entry) -> Self {
        let body = match &entry.payload {
            Payload::Blank => Body::Blank,
            Payload::Normal(Proposal(command)) => Body::Command(command.clone()),
            Payload::Membership(membership) => Body::Membership(membership.into()),
        };
        Self { id: entry.log_id.into(), body }
    }
}

impl Entry {
    pub(crate) fn restore(self) -> io::Result<type_config::Entry> {
        let payload = match self.body {
            Body::Blank => Payload::Blank,
            Body::Command(command) => Payload::Normal(Proposal(command)),
            Body::Membership(membership) => Payload::Membership(membership.restore()?),
        };
        Ok(type_config::Entry { log_id: self.id.into(), payload })
    }
}

/// Writes a row: its envelope.
pub(crate) fn encode<T: Serialize>(value: &T) -> io::Result<Bytes> {
    codec::encode(value, cap::APPEND).map_err(io::Error::other)
}

/// Reads a row. One of a version that is not known here is `Unsupported`; whatever else cannot be read is damaged.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    codec::decode(bytes, cap::APPEND).map_err(|error| match error {
        WireError::Version(_) => io::Error::new(io::ErrorKind::Unsupported, error),
        _ => damaged(error.to_string()),
    })
}

/// Puts a number before an envelope: `ff | number (big endian) | envelope`.
pub(crate) fn numbered(number: u64, envelope: &[u8]) -> Bytes {
    [&mark(number)[..], envelope].concat().into()
}

/// Writes a row behind a number, as [`numbered`] puts it there.
pub(crate) fn encode_numbered<T: Serialize>(number: u64, value: &T) -> io::Result<Bytes> {
    codec::encode_behind(value, cap::APPEND, |_| mark(number)).map_err(io::Error::other)
}

/// What stands before an envelope with a number.
fn mark(number: u64) -> [u8; 9] {
    let mut mark = [NUMBERED; 9];
    mark[1..].copy_from_slice(&number.to_be_bytes());
    mark
}

/// The number before an envelope, if there is one, and the envelope.
pub(crate) fn number(bytes: &[u8]) -> (Option<u64>, &[u8]) {
    match bytes.split_first_chunk::<9>() {
        Some(([NUMBERED, number @ ..], envelope)) => (Some(u64::from_be_bytes(*number)), envelope),
        _ => (None, bytes),
    }
}

/// Adds to the envelope of a command how many requests had been answered when it was tried first.
pub(crate) fn since(answered: u64, command: &[u8]) -> Bytes {
    numbered(answered, command)
}

/// Reads a command of the log, and how many requests had been answered when it was tried first, if it says so. Its checksum has held, so
/// one that is not understood was written by a newer version.
pub(crate) fn command(bytes: &[u8]) -> io::Result<(Option<u64>, Command)> {
    let (since, envelope) = number(bytes);
    let command = codec::decode(envelope, cap::APPEND);
    Ok((since, command.map_err(|error| io::Error::new(io::ErrorKind::Unsupported, error))?))
}

/// Writes a row behind a checksum: `crc32 (big endian) | envelope`.
pub(crate) fn seal<T: Serialize>(value: &T) -> io::Result<Bytes> {
    let checksum = |envelope: &[u8]| crc32fast::hash(envelope).to_be_bytes();
    codec::encode_behind(value, cap::APPEND, checksum).map_err(io::Error::other)
}

/// Reads a row behind a checksum.
pub(crate) fn unseal<T: DeserializeOwned>(row: &[u8]) -> io::Result<T> {
    match row.split_first_chunk::<4>() {
        Some((crc, body)) if crc32fast::hash(body) == u32::from_be_bytes(*crc) => decode(body),
        Some(_) => Err(damaged("its checksum does not fit".to_owned())),
        None => Err(damaged("it is too short for a checksum".to_owned())),
    }
}

/// Stored bytes that are not what was written.
pub(crate) fn damaged(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use quorate_proto::{ids::RequestId, kv::txn::Revision};

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, node: NodeId(7), index }
    }

    #[test]
    fn an_entry_survives_the_way_to_disk_and_back() {
        let membership =
            Membership { voters: vec![[NodeId(1)].into(), [NodeId(2)].into()], members: [NodeId(1), NodeId(2)].into() };
        for body in [Body::Blank, Body::Command(Bytes::from_static(b"x")), Body::Membership(membership)] {
            let entry = Entry { id: id(3, 9), body };
            let read: Entry = unseal(&seal(&entry).unwrap()).unwrap();
            assert_eq!(Entry::from(&read.clone().restore().unwrap()), entry);
            assert_eq!(read, entry);
        }
    }

    #[test]
    fn a_flipped_bit_is_noticed_wherever_it_is() {
        let row = seal(&Entry { id: id(1, 2), body: Body::Command(Bytes::from_static(b"hello")) }).unwrap();
        for bit in 0..row.len() * 8 {
            let mut torn = row.to_vec();
            torn[bit / 8] ^= 1 << (bit % 8);
            assert!(unseal::<Entry>(&torn).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_command_says_when_it_was_tried_first_or_nothing_as_once_all_did() {
        let command = Command::Compact { request: RequestId(7), revision: Revision(5) };
        let plain = encode(&command).unwrap();
        let told = since(300, &plain);
        assert_eq!((&plain[..], &told[..]), (&[1, 2, 7, 5][..], &[255, 0, 0, 0, 0, 0, 0, 1, 44, 1, 2, 7, 5][..]));
        assert_eq!(super::command(&plain).unwrap(), (None, command.clone()));
        assert_eq!(super::command(&told).unwrap(), (Some(300), command));
        assert_eq!(super::command(&since(1, &told)).unwrap_err().kind(), io::ErrorKind::Unsupported, "once is enough");
    }

    #[test]
    fn log_ids_compare_as_raft_compares_them() {
        assert!(id(2, 1) > id(1, 9) && id(1, 2) > id(1, 1));
    }
}
