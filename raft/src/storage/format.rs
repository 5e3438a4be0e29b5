//! Which format the files of a store have, so that an older binary does not misread what a newer one wrote.
//!
//! The database says it in a row of its own; the mark in the version byte of its envelope. Raft snapshots and backups have the rows of the
//! state alone, and say the format of those: during a rolling upgrade, older nodes can then still be sent the state.
//!
//! Invariant: a number is raised with every change after which an older binary would read something wrong, and never otherwise.

use std::io;

use bytes::Bytes;

use crate::{
    record,
    storage::{Batch, View, columns::Column},
};

/// The format of a database that is written here.
pub(crate) const FORMAT: u32 = 5;

/// The format of the rows of the state. It was counted with that of the database up to 3.
pub(crate) const STATE: u32 = 3;

/// The name of the row that says it.
pub(crate) const ROW: &[u8] = b"format";

/// Adds the format to the first batch of a database that is new, or of an older one.
pub(crate) fn claim(batch: &mut Batch) -> io::Result<()> {
    batch.put(Column::RaftMeta, ROW.to_vec(), record::encode(&FORMAT)?);
    Ok(())
}

/// Checks that a database can be read here; whether it is of an older format, which it is no longer as soon as anything is written. One that
/// says nothing is of the first format.
///
/// # Errors
/// `Unsupported` if it was written by a newer version.
pub(crate) fn check(view: &dyn View) -> io::Result<bool> {
    let row: Option<Bytes> = view.get(Column::RaftMeta, ROW)?;
    Ok(read(row.as_ref(), FORMAT)? < FORMAT)
}

/// What a Raft snapshot or a backup that is written here says of its rows, among those of `sm_meta`.
pub(crate) fn row() -> io::Result<(Vec<u8>, Bytes)> {
    Ok((ROW.to_vec(), record::encode(&STATE)?))
}

/// Checks that the rows of a Raft snapshot or a backup can be read here, by what it has of `sm_meta`. One that says nothing is of the first
/// formats.
///
/// # Errors
/// `Unsupported` if it was written by a newer version.
pub(crate) fn check_snapshot(meta: &[(Vec<u8>, Bytes)]) -> io::Result<()> {
    read(meta.iter().find(|(name, _)| name == ROW).map(|(_, row)| row), STATE).map(drop)
}

/// Reads a format, if it is at most the newest that is known here.
fn read(row: Option<&Bytes>, newest: u32) -> io::Result<u32> {
    let found: u32 = row.map(|row| record::decode(row)).transpose()?.unwrap_or(1);
    if found <= newest {
        return Ok(found);
    }
    let what = format!("its format is {found}, and this version of quorate reads formats up to {newest}");
    Err(io::Error::new(io::ErrorKind::Unsupported, what))
}
