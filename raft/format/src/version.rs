//! The format version of the state rows. `raft/src/storage/format.rs` says when to increment it.

use std::io;

use bytes::Bytes;

use crate::record;

/// The format of the state rows. Up to 3, it was the same number as the database format.
pub const STATE: u32 = 3;

/// The key of the row that holds the format.
pub const ROW: &[u8] = b"format";

/// Checks, from its `sm_meta` rows, that a Raft snapshot or backup is readable. One without a
/// format row has one of the first formats.
///
/// # Errors
/// `Unsupported` if a newer version wrote it.
pub fn check_snapshot(meta: &[(Vec<u8>, Bytes)]) -> io::Result<()> {
    read(meta.iter().find(|(name, _)| name == ROW).map(|(_, row)| row), STATE).map(drop)
}

/// Decodes a format row and rejects formats above `newest`.
pub fn read(row: Option<&Bytes>, newest: u32) -> io::Result<u32> {
    let found: u32 = row.map(|row| record::decode(row)).transpose()?.unwrap_or(1);
    if found <= newest {
        return Ok(found);
    }
    let what = format!("data format {found} is not supported: this version of quorate reads formats up to {newest}");
    Err(io::Error::new(io::ErrorKind::Unsupported, what))
}
