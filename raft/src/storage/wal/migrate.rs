//! Takes the log out of a database of the first three formats, which had it as a column family.
//!
//! Invariant: the directory of the log appears whole, by a rename. Once it is there it is the log, whatever the database has.

use std::{
    fs::{self, File},
    io,
    ops::ControlFlow,
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use rocksdb::BoundColumnFamily;

use super::Journal;
use crate::{
    record,
    storage::{
        Batch, Op,
        columns::{self, Column},
        disk::{Db, io_error, remove, rows, synced},
        format,
    },
};

/// What was known about the log, which stood among other rows.
const KNOWN: [&[u8]; 3] = [b"vote", b"purged", b"committed"];

/// Entries are moved in pieces of about so many bytes.
const PIECE: usize = 1 << 20;

/// Moves the log into a directory of its own, if it is still in the database.
///
/// # Errors
/// If it cannot be read or written. Nothing is lost then.
pub(crate) fn log_out_of(db: &Db, directory: &Path) -> io::Result<()> {
    let (Some(log), Some(meta)) = (db.cf_handle(Column::RaftLog.name()), db.cf_handle(Column::RaftMeta.name())) else {
        return Ok(());
    };
    // An older binary makes an empty one where there is none, and only then sees that the database is not for it.
    if !directory.exists() {
        let draft = directory.with_extension("draft");
        remove(&draft)?;
        // If there is no room for it, an older binary can go on.
        write(db, &log, &meta, &draft).inspect_err(|_| drop(remove(&draft)))?;
        claim(db, &meta)?;
        fs::rename(&draft, directory)?;
        File::open(directory.join(".."))?.sync_all()?;
    }
    drop(log);
    db.drop_cf(Column::RaftLog.name()).map_err(io_error)?;
    KNOWN.iter().try_for_each(|name| db.delete_cf(&meta, name).map_err(io_error))
}

/// Writes the log of a database into a directory, durably.
fn write(
    db: &Db,
    log: &Arc<BoundColumnFamily<'_>>,
    meta: &Arc<BoundColumnFamily<'_>>,
    directory: &Path,
) -> io::Result<()> {
    let get = |name: &[u8]| db.get_cf(meta, name).map_err(io_error);
    let journal = Journal::open(directory)?;
    let mut piece = Batch::default();
    for name in KNOWN {
        if let Some(row) = get(name)? {
            piece.put(Column::LogMeta, name.to_vec(), row.into());
        }
    }
    let purged: Option<record::LogId> = get(b"purged")?.map(|row| record::decode(&row)).transpose()?;
    let first = purged.map_or(0, |purged| purged.index + 1);
    rows(db.raw_iterator_cf(log), &columns::log_key(first), &mut |key, value| {
        piece.put(Column::RaftLog, key.to_vec(), Bytes::copy_from_slice(value));
        if piece.size >= PIECE {
            journal.write(&std::mem::take(&mut piece).ops)?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    journal.write(&piece.ops)?;
    journal.sync()
}

/// Writes that the database is of the present format: an older binary would take one without its log for an empty one.
fn claim(db: &Db, meta: &Arc<BoundColumnFamily<'_>>) -> io::Result<()> {
    let mut batch = Batch::default();
    format::claim(&mut batch)?;
    for op in batch.ops {
        if let Op::Put(_, key, value) = op {
            db.put_cf_opt(meta, key, value, &synced()).map_err(io_error)?;
        }
    }
    Ok(())
}
