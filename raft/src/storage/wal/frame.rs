//! How changes of the log are written: a frame for each batch.
//!
//! A frame is `crc32 | length of the body | number | body`, filled up with zeros to a multiple of eight bytes; the checksum is of all behind it,
//! and of the file's salt. The body has the changes, each `kind | column | length of the key (2) | length of the rest (4) | key | rest`. All
//! numbers are big endian.
//!
//! Invariant: nothing that was in a file before it was used again passes for a frame, nor does anything that a user writes: both lack the salt.

use std::{io, ops::Range};

use crate::{
    record,
    storage::{Op, columns::Column},
};

/// Bytes before the body.
pub(crate) const HEADER: usize = 16;

/// Frames begin at multiples of so many bytes.
const ALIGNED: usize = 8;

/// Bytes before the key of a change.
const CHANGE: usize = 8;

const PUT: u8 = 0;
const CUT: u8 = 1;

/// A change, as it is written.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// A row, and where in the body its value begins.
    Put { column: Column, key: &'a [u8], value: &'a [u8], at: usize },
    /// All rows from a key on, up to another, which stays.
    Cut { column: Column, from: &'a [u8], to: &'a [u8] },
}

/// The body that says what a batch changes.
///
/// # Errors
/// If the log has no such change, or it is too large.
pub(crate) fn body(ops: &[Op]) -> io::Result<Vec<u8>> {
    let size = |op: &Op| match op {
        Op::Put(_, key, value) => CHANGE + key.len() + value.len(),
        Op::Delete(_, key) => CHANGE + key.len(),
        Op::DeleteRange(_, from, to) => CHANGE + from.len() + to.len(),
    };
    let mut body = Vec::with_capacity(ops.iter().map(size).sum());
    for op in ops {
        let (kind, key, rest): (_, _, &[u8]) = match op {
            Op::Put(_, key, value) => (PUT, key, value),
            Op::DeleteRange(_, from, to) => (CUT, from, to),
            Op::Delete(..) => return Err(io::Error::other("no single row of the log is deleted")),
        };
        body.extend([kind, op.column().number()]);
        body.extend(u16::try_from(key.len()).map_err(io::Error::other)?.to_be_bytes());
        body.extend(u32::try_from(rest.len()).map_err(io::Error::other)?.to_be_bytes());
        body.extend_from_slice(key);
        body.extend_from_slice(rest);
    }
    Ok(body)
}

/// The changes of a body, in their order.
pub(crate) fn changes(body: &[u8]) -> impl Iterator<Item = io::Result<Change<'_>>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = body.get(at..).filter(|rest| !rest.is_empty())?;
        let read = change(rest, at);
        at = read.as_ref().map_or(body.len(), |(_, size)| at + size);
        Some(read.map(|(change, _)| change))
    })
}

/// The change at the beginning of some bytes, which are `at` of the body, and its size.
fn change(bytes: &[u8], at: usize) -> io::Result<(Change<'_>, usize)> {
    let short = || record::damaged("a change of the log is cut short".to_owned());
    let (&[kind, column, k1, k0, r3, r2, r1, r0], bytes) = bytes.split_first_chunk::<CHANGE>().ok_or_else(short)?;
    let (key, rest) = (usize::from(u16::from_be_bytes([k1, k0])), u32::from_be_bytes([r3, r2, r1, r0]) as usize);
    let (key, bytes) = bytes.split_at_checked(key).ok_or_else(short)?;
    let rest = bytes.get(..rest).ok_or_else(short)?;
    let unknown = |what: &str| io::Error::new(io::ErrorKind::Unsupported, format!("the log has an unknown {what}"));
    let column = Column::from_number(column).ok_or_else(|| unknown("column"))?;
    let size = CHANGE + key.len() + rest.len();
    match kind {
        PUT => Ok((Change::Put { column, key, value: rest, at: at + CHANGE + key.len() }, size)),
        CUT => Ok((Change::Cut { column, from: key, to: rest }, size)),
        _ => Err(unknown("change")),
    }
}

/// Adds a frame to others.
pub(crate) fn write(frames: &mut Vec<u8>, salt: u64, number: u64, body: &[u8]) -> io::Result<()> {
    let start = frames.len();
    frames.extend([0; 4]);
    frames.extend(u32::try_from(body.len()).map_err(io::Error::other)?.to_be_bytes());
    frames.extend(number.to_be_bytes());
    frames.extend_from_slice(body);
    frames.resize(frames.len().next_multiple_of(ALIGNED), 0);
    let crc = checksum(&frames[start..], salt);
    frames[start..start + 4].copy_from_slice(&crc.to_be_bytes());
    Ok(())
}

/// The body of the frame that some bytes begin with, if it has this number, and how many bytes the frame takes.
pub(crate) fn read(bytes: &[u8], salt: u64, number: u64) -> Option<(&[u8], usize)> {
    let (found, body, frame) = split(bytes)?;
    (found == number && is_intact(frame, salt)).then_some((body, frame.len()))
}

/// The number of the frame that some bytes begin with, intact or not.
pub(crate) fn number(bytes: &[u8]) -> Option<u64> {
    let [_, _, _, _, _, _, _, _, number @ ..] = *bytes.first_chunk::<HEADER>()?;
    Some(u64::from_be_bytes(number))
}

/// The number of the first intact frame in some bytes that comes after this one.
pub(crate) fn later(bytes: &[u8], salt: u64, number: u64) -> Option<u64> {
    (0..bytes.len()).step_by(ALIGNED).find_map(|at| {
        let (found, _, frame) = split(&bytes[at..])?;
        // Each of them takes a few bytes at least.
        let possible = found > number && found - number <= (at / HEADER) as u64;
        (possible && is_intact(frame, salt)).then_some(found)
    })
}

/// The bodies of frames that were just written, and where they begin.
pub(crate) fn bodies(bytes: &[u8], frames: Range<usize>) -> impl Iterator<Item = (usize, &[u8])> {
    let mut at = frames.start;
    std::iter::from_fn(move || {
        let (_, body, frame) = split(&bytes[at..frames.end])?;
        let start = at + HEADER;
        at += frame.len();
        Some((start, body))
    })
}

/// The number and the body of what may be a frame, and all of it.
fn split(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<HEADER>()?;
    let [_, _, _, _, l3, l2, l1, l0, number @ ..] = *header;
    let body = rest.get(..u32::from_be_bytes([l3, l2, l1, l0]) as usize)?;
    let frame = bytes.get(..(HEADER + body.len()).next_multiple_of(ALIGNED))?;
    Some((u64::from_be_bytes(number), body, frame))
}

fn is_intact(frame: &[u8], salt: u64) -> bool {
    frame[..4] == checksum(frame, salt).to_be_bytes()
}

/// The checksum of a frame: of all that is behind it.
fn checksum(frame: &[u8], salt: u64) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_be_bytes());
    hasher.update(&frame[4..]);
    hasher.finalize()
}
