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
use quorate_store_format::version::read;
pub(crate) use quorate_store_format::version::{ROW, STATE, check_snapshot};

use crate::{
    record,
    storage::{Batch, View, columns::Column},
};

/// The database format that this binary writes.
pub const FORMAT: u32 = 5;

/// Adds the format row to the first batch written to a new or older database.
pub(crate) fn write_version(batch: &mut Batch) -> io::Result<()> {
    batch.put(Column::RaftMeta, ROW.to_vec(), record::encode(&FORMAT)?);
    Ok(())
}

/// Checks that the database is readable. Returns `true` if it has an older format, which the first
/// write upgrades. A database without a format row has format 1.
///
/// # Errors
/// `Unsupported` if a newer version wrote it.
pub(crate) fn check(view: &dyn View) -> io::Result<bool> {
    let row: Option<Bytes> = view.get(Column::RaftMeta, ROW)?;
    Ok(read(row.as_ref(), FORMAT)? < FORMAT)
}

/// Returns the format row that a Raft snapshot or backup includes with its `sm_meta` rows.
pub(crate) fn row() -> io::Result<(Vec<u8>, Bytes)> {
    Ok((ROW.to_vec(), record::encode(&STATE)?))
}
