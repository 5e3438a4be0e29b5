//! Stored and wire representations of Raft records.
//!
//! Each record is wrapped in a `quorate_proto::codec` envelope, which starts with a version byte.
//! `raft/src/consensus/record_conversion.rs` converts records to and from openraft's types.
//!
//! Invariant: the formats are extended only by appending new variants, and every value round-trips
//! unchanged.

use std::{collections::BTreeSet, io};

use bytes::Bytes;
use quorate_proto::{
    codec::{self, cap},
    ids::NodeId,
    kv::txn::Command,
};
pub(crate) use quorate_store_format::record::{corruption_error, decode, encode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Tag in place of an envelope's version byte. It is not a valid version, and is followed by a
/// number and then the envelope.
const NUMBER_TAG: u8 = 0xff;

/// The position of a log entry, and the leader that wrote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) index: u64,
}

/// A vote: the term, the candidate, and whether a quorum granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) committed: bool,
}

/// The voters and members of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// One set, or two during joint consensus.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    pub(crate) members: BTreeSet<NodeId>,
}

/// A membership and the ID of the log entry that introduced it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredMembership {
    pub(crate) log: Option<LogId>,
    pub(crate) membership: Membership,
}

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) id: LogId,
    pub(crate) body: Body,
}

/// The payload of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Body {
    /// A new leader's first entry.
    Blank,
    /// The envelope of a `quorate_proto::kv::txn::Command`, optionally with the prefix added by
    /// [`with_dedup_position`].
    Command(Bytes),
    /// A membership change.
    Membership(Membership),
}

/// Prefixes an envelope with a number: `ff | number (big endian) | envelope`.
pub(crate) fn with_number(number: u64, envelope: &[u8]) -> Bytes {
    [&number_prefix(number)[..], envelope].concat().into()
}

/// Encodes a row with a number prefix, in the format of [`with_number`].
pub(crate) fn encode_numbered<T: Serialize>(number: u64, value: &T) -> io::Result<Bytes> {
    codec::encode_with_prefix(value, cap::APPEND, |_| number_prefix(number)).map_err(io::Error::other)
}

/// Returns the prefix that encodes `number`.
fn number_prefix(number: u64) -> [u8; 9] {
    let mut mark = [NUMBER_TAG; 9];
    mark[1..].copy_from_slice(&number.to_be_bytes());
    mark
}

/// Splits bytes into the optional number prefix and the envelope.
pub(crate) fn split_number(bytes: &[u8]) -> (Option<u64>, &[u8]) {
    match bytes.split_first_chunk::<9>() {
        Some(([NUMBER_TAG, number @ ..], envelope)) => (Some(u64::from_be_bytes(*number)), envelope),
        _ => (None, bytes),
    }
}

/// Prefixes a command's envelope with the number of requests that had completed at its first
/// attempt.
pub(crate) fn with_dedup_position(completed: u64, command: &[u8]) -> Bytes {
    with_number(completed, command)
}

/// Decodes a logged command and, if present, the number of requests that had completed at its first
/// attempt. The checksum has already been verified, so an undecodable command was written by a
/// newer version.
pub(crate) fn decode_command(bytes: &[u8]) -> io::Result<(Option<u64>, Command)> {
    let (since, envelope) = split_number(bytes);
    let command = codec::decode(envelope, cap::APPEND);
    Ok((since, command.map_err(|error| io::Error::new(io::ErrorKind::Unsupported, error))?))
}

/// Encodes a row with a checksum: `crc32 (big endian) | envelope`.
pub(crate) fn encode_checksummed<T: Serialize>(value: &T) -> io::Result<Bytes> {
    let checksum = |envelope: &[u8]| crc32fast::hash(envelope).to_be_bytes();
    codec::encode_with_prefix(value, cap::APPEND, checksum).map_err(io::Error::other)
}

/// Verifies the checksum of a row and decodes it.
pub(crate) fn decode_checksummed<T: DeserializeOwned>(row: &[u8]) -> io::Result<T> {
    match row.split_first_chunk::<4>() {
        Some((crc, body)) if crc32fast::hash(body) == u32::from_be_bytes(*crc) => decode(body),
        Some(_) => Err(corruption_error("checksum mismatch".to_owned())),
        None => Err(corruption_error("record is too short to contain a checksum".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{ids::RequestId, kv::txn::Revision};

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, node: NodeId(7), index }
    }

    #[test]
    fn entry_round_trips_through_encoding() {
        let membership =
            Membership { voters: vec![[NodeId(1)].into(), [NodeId(2)].into()], members: [NodeId(1), NodeId(2)].into() };
        for body in [Body::Blank, Body::Command(Bytes::from_static(b"x")), Body::Membership(membership)] {
            let entry = Entry { id: id(3, 9), body };
            let read: Entry = decode_checksummed(&encode_checksummed(&entry).unwrap()).unwrap();
            assert_eq!(Entry::from(&read.clone().into_openraft().unwrap()), entry);
            assert_eq!(read, entry);
        }
    }

    #[test]
    fn checksum_detects_every_single_bit_flip() {
        let row =
            encode_checksummed(&Entry { id: id(1, 2), body: Body::Command(Bytes::from_static(b"hello")) }).unwrap();
        for bit in 0..row.len() * 8 {
            let mut torn = row.to_vec();
            torn[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_checksummed::<Entry>(&torn).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn command_decodes_with_or_without_dedup_position() {
        let command = Command::Compact { request: RequestId(7), revision: Revision(5) };
        let plain = encode(&command).unwrap();
        let prefixed = with_dedup_position(300, &plain);
        assert_eq!((&plain[..], &prefixed[..]), (&[1, 2, 7, 5][..], &[255, 0, 0, 0, 0, 0, 0, 1, 44, 1, 2, 7, 5][..]));
        assert_eq!(super::decode_command(&plain).unwrap(), (None, command.clone()));
        assert_eq!(super::decode_command(&prefixed).unwrap(), (Some(300), command));
        assert_eq!(
            super::decode_command(&with_dedup_position(1, &prefixed)).unwrap_err().kind(),
            io::ErrorKind::Unsupported,
            "only one prefix is allowed"
        );
    }

    #[test]
    fn log_ids_order_by_term_then_index() {
        assert!(id(2, 1) > id(1, 9) && id(1, 2) > id(1, 1));
    }
}
