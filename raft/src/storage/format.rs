//! On-disk format versions, which stop an older binary from misreading a newer one's data.
//!
//! The database stores its format in a dedicated row, and the high-water mark in its envelope's
//! version byte. Raft snapshots and backups contain only state rows and record the format of those,
//! so older nodes can still receive snapshots during a rolling upgrade.
//!
//! Increment a version for every change that an older binary would misread, and for no other
//! change. Until an upgrade is finalised, a node refuses to open its store with a newer format than
//! the previous version reads: see `docs/decisions/0026-installed-program-launches-upgrades.md`.

use std::io;

use bytes::Bytes;
use quorate_store_format::version;
pub(crate) use quorate_store_format::version::{ROW, STATE, UnreleasedFormat, check_snapshot};

use crate::{
    record,
    storage::{Batch, columns::Column},
};

/// The database format that this binary writes.
pub const FORMAT: u32 = 5;

/// Adds the format row to the first batch written to a new database.
pub(crate) fn write_version(batch: &mut Batch) -> io::Result<()> {
    batch.put(Column::RaftMeta, ROW.to_vec(), record::encode(&FORMAT)?);
    Ok(())
}

/// Checks the format row of a database that has been written to.
///
/// # Errors
/// `Unsupported` if it has another format.
pub(crate) fn check(row: Option<&[u8]>) -> io::Result<()> {
    match row {
        Some(row) => version::check(row, FORMAT),
        // The first format had no such row.
        None => Err(UnreleasedFormat(1).into()),
    }
}

/// Returns the format row that a Raft snapshot or backup includes with its `sm_meta` rows.
pub(crate) fn row() -> io::Result<(Vec<u8>, Bytes)> {
    Ok((ROW.to_vec(), record::encode(&STATE)?))
}
