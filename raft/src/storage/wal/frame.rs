//! WAL frame format: one frame per batch.
//!
//! A frame is `crc32 | body length | number | body`, zero-padded to a multiple of eight bytes. The
//! checksum covers the segment's salt and everything after the checksum. The body is a sequence of
//! changes, each `kind | column | key length (2) | rest length (4) | key | rest`. All numbers are
//! big-endian.
//!
//! Invariant: neither stale data in a recycled file nor user data can pass as a frame, because both
//! lack the salt.

use std::{io, ops::Range};

use crate::{
    record,
    storage::{Op, columns::Column},
};

/// Size of the frame header.
pub(crate) const HEADER: usize = 16;

/// Frames start at multiples of this many bytes.
const ALIGNMENT: usize = 8;

/// Size of a change's header, which precedes its key.
const CHANGE_HEADER: usize = 8;

const PUT: u8 = 0;
const DELETE_RANGE: u8 = 1;

/// A decoded change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// A row, with the offset of its value in the body.
    Put { column: Column, key: &'a [u8], value: &'a [u8], at: usize },
    /// Deletion of the rows in `from..to`.
    DeleteRange { column: Column, from: &'a [u8], to: &'a [u8] },
}

/// Encodes a batch as a frame body.
///
/// # Errors
/// Fails if an operation is too large or not supported by the WAL.
pub(crate) fn encode_body(ops: &[Op]) -> io::Result<Vec<u8>> {
    let size = |op: &Op| match op {
        Op::Put(_, key, value) => CHANGE_HEADER + key.len() + value.len(),
        Op::Delete(_, key) => CHANGE_HEADER + key.len(),
        Op::DeleteRange(_, from, to) => CHANGE_HEADER + from.len() + to.len(),
    };
    let mut body = Vec::with_capacity(ops.iter().map(size).sum());
    for op in ops {
        let (kind, key, rest): (_, _, &[u8]) = match op {
            Op::Put(_, key, value) => (PUT, key, value),
            Op::DeleteRange(_, from, to) => (DELETE_RANGE, from, to),
            Op::Delete(..) => return Err(io::Error::other("the WAL does not support single-row deletes")),
        };
        body.extend([kind, op.column().number()]);
        body.extend(u16::try_from(key.len()).map_err(io::Error::other)?.to_be_bytes());
        body.extend(u32::try_from(rest.len()).map_err(io::Error::other)?.to_be_bytes());
        body.extend_from_slice(key);
        body.extend_from_slice(rest);
    }
    Ok(body)
}

/// Iterates over the changes of a body in order.
pub(crate) fn changes(body: &[u8]) -> impl Iterator<Item = io::Result<Change<'_>>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = body.get(at..).filter(|rest| !rest.is_empty())?;
        let read = decode_change(rest, at);
        at = read.as_ref().map_or(body.len(), |(_, size)| at + size);
        Some(read.map(|(change, _)| change))
    })
}

/// Decodes the change at the start of `bytes`, which lie at offset `at` of the body. Returns it
/// with its size.
fn decode_change(bytes: &[u8], at: usize) -> io::Result<(Change<'_>, usize)> {
    let short = || record::corruption_error("truncated change in a WAL frame".to_owned());
    let (&[kind, column, k1, k0, r3, r2, r1, r0], bytes) =
        bytes.split_first_chunk::<CHANGE_HEADER>().ok_or_else(short)?;
    let (key, rest) = (usize::from(u16::from_be_bytes([k1, k0])), u32::from_be_bytes([r3, r2, r1, r0]) as usize);
    let (key, bytes) = bytes.split_at_checked(key).ok_or_else(short)?;
    let rest = bytes.get(..rest).ok_or_else(short)?;
    let unknown = |what: &str| io::Error::new(io::ErrorKind::Unsupported, format!("unknown {what} in a WAL frame"));
    let column = Column::from_number(column).ok_or_else(|| unknown("column"))?;
    let size = CHANGE_HEADER + key.len() + rest.len();
    match kind {
        PUT => Ok((Change::Put { column, key, value: rest, at: at + CHANGE_HEADER + key.len() }, size)),
        DELETE_RANGE => Ok((Change::DeleteRange { column, from: key, to: rest }, size)),
        _ => Err(unknown("change")),
    }
}

/// Appends a frame to `frames`.
pub(crate) fn write(frames: &mut Vec<u8>, salt: u64, number: u64, body: &[u8]) -> io::Result<()> {
    let start = frames.len();
    frames.extend([0; 4]);
    frames.extend(u32::try_from(body.len()).map_err(io::Error::other)?.to_be_bytes());
    frames.extend(number.to_be_bytes());
    frames.extend_from_slice(body);
    frames.resize(frames.len().next_multiple_of(ALIGNMENT), 0);
    let crc = checksum(&frames[start..], salt);
    frames[start..start + 4].copy_from_slice(&crc.to_be_bytes());
    Ok(())
}

/// Returns the body and total size of the frame at the start of `bytes`, if it is intact and has
/// the given number.
pub(crate) fn read(bytes: &[u8], salt: u64, number: u64) -> Option<(&[u8], usize)> {
    let (found, body, frame) = split(bytes)?;
    (found == number && is_intact(frame, salt)).then_some((body, frame.len()))
}

/// Returns the number of the frame at the start of `bytes`, without verifying it.
pub(crate) fn number(bytes: &[u8]) -> Option<u64> {
    let [_, _, _, _, _, _, _, _, number @ ..] = *bytes.first_chunk::<HEADER>()?;
    Some(u64::from_be_bytes(number))
}

/// Returns the number of the first intact frame in `bytes` that is later than `number`.
pub(crate) fn find_later(bytes: &[u8], salt: u64, number: u64) -> Option<u64> {
    (0..bytes.len()).step_by(ALIGNMENT).find_map(|at| {
        let (found, _, frame) = split(&bytes[at..])?;
        // Each frame in between takes at least a header.
        let possible = found > number && found - number <= (at / HEADER) as u64;
        (possible && is_intact(frame, salt)).then_some(found)
    })
}

/// Iterates over the offsets and bodies of frames that were just encoded.
pub(crate) fn bodies(bytes: &[u8], frames: Range<usize>) -> impl Iterator<Item = (usize, &[u8])> {
    let mut at = frames.start;
    std::iter::from_fn(move || {
        let (_, body, frame) = split(&bytes[at..frames.end])?;
        let start = at + HEADER;
        at += frame.len();
        Some((start, body))
    })
}

/// Splits a candidate frame into its number, its body and the whole frame.
fn split(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<HEADER>()?;
    let [_, _, _, _, l3, l2, l1, l0, number @ ..] = *header;
    let body = rest.get(..u32::from_be_bytes([l3, l2, l1, l0]) as usize)?;
    let frame = bytes.get(..(HEADER + body.len()).next_multiple_of(ALIGNMENT))?;
    Some((u64::from_be_bytes(number), body, frame))
}

fn is_intact(frame: &[u8], salt: u64) -> bool {
    frame[..4] == checksum(frame, salt).to_be_bytes()
}

/// Computes a frame's checksum over the salt and everything after the checksum field.
fn checksum(frame: &[u8], salt: u64) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_be_bytes());
    hasher.update(&frame[4..]);
    hasher.finalize()
}
