//! The format version of the state rows. `raft/src/storage/format.rs` says when to increment it.

use std::io;

use bytes::Bytes;
use thiserror::Error;

use crate::record;

/// The format of the state rows.
pub const STATE: u32 = 3;

/// The key of the row that holds the format.
pub const ROW: &[u8] = b"format";

/// A format that only development builds have written. It is the cause of an `Unsupported` error.
#[derive(Debug, Error)]
#[error("data format {0} predates release 0.1.0")]
pub struct UnreleasedFormat(pub u32);

impl From<UnreleasedFormat> for io::Error {
    fn from(error: UnreleasedFormat) -> Self {
        Self::new(io::ErrorKind::Unsupported, error)
    }
}

/// Checks the format that the `sm_meta` rows of a Raft snapshot or backup state.
///
/// # Errors
/// Fails like [`check`].
pub fn check_snapshot(meta: &[(Vec<u8>, Bytes)]) -> io::Result<()> {
    meta.iter().filter(|(name, _)| name == ROW).try_for_each(|(_, row)| check(row, STATE))
}

/// Checks that a format row holds the format `supported`.
///
/// # Errors
/// `Unsupported` if a newer version or a development build wrote it.
pub fn check(row: &[u8], supported: u32) -> io::Result<()> {
    let found: u32 = record::decode(row)?;
    if found < supported {
        return Err(UnreleasedFormat(found).into());
    }
    if found > supported {
        let what =
            format!("data format {found} is not supported: this version of quorate reads formats up to {supported}");
        return Err(io::Error::new(io::ErrorKind::Unsupported, what));
    }
    Ok(())
}
