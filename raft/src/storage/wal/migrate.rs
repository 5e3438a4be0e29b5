//! Migration of the Raft log from a RocksDB column family (formats 1 to 3) to the WAL.
//!
//! Invariant: the WAL directory appears atomically, by a rename. Once it exists it is
//! authoritative, whatever the database contains.

use std::{
    fs::{self, File},
    io,
    ops::ControlFlow,
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use rocksdb::BoundColumnFamily;

use super::Wal;
use crate::{
    record,
    storage::{
        Batch, Op,
        columns::{self, Column},
        disk::{Db, remove, synced, visit_rows},
        format,
        rocksdb_error::io_error,
    },
};

/// The log's metadata rows, which these formats stored in `raft_meta`.
const LOG_META_ROWS: [&[u8]; 3] = [b"vote", b"purged", b"committed"];

/// Approximate size of the batches in which entries are copied, in bytes.
const BATCH_SIZE: usize = 1 << 20;

/// Moves the log to its own directory, if it is still in the database.
///
/// # Errors
/// Fails if the log cannot be read or written. No data is lost in that case.
pub(crate) fn migrate_log(db: &Db, directory: &Path) -> io::Result<()> {
    let (Some(log), Some(meta)) = (db.cf_handle(Column::RaftLog.name()), db.cf_handle(Column::RaftMeta.name())) else {
        return Ok(());
    };
    // The column family may be an empty one that an older binary created before it rejected the
    // database.
    if !directory.exists() {
        let staging = directory.with_extension("draft");
        remove(&staging)?;
        // If the disk is too full for the copy, an older binary can still use the store.
        write(db, &log, &meta, &staging).inspect_err(|_| drop(remove(&staging)))?;
        write_format(db, &meta)?;
        fs::rename(&staging, directory)?;
        File::open(directory.join(".."))?.sync_all()?;
    }
    drop(log);
    db.drop_cf(Column::RaftLog.name()).map_err(io_error)?;
    LOG_META_ROWS.iter().try_for_each(|name| db.delete_cf(&meta, name).map_err(io_error))
}

/// Durably copies the database's log to a WAL in `directory`.
fn write(
    db: &Db,
    log: &Arc<BoundColumnFamily<'_>>,
    meta: &Arc<BoundColumnFamily<'_>>,
    directory: &Path,
) -> io::Result<()> {
    let get = |name: &[u8]| db.get_cf(meta, name).map_err(io_error);
    let wal = Wal::open(directory)?;
    let mut chunk = Batch::default();
    for name in LOG_META_ROWS {
        if let Some(row) = get(name)? {
            chunk.put(Column::LogMeta, name.to_vec(), row.into());
        }
    }
    let purged: Option<record::LogId> = get(b"purged")?.map(|row| record::decode(&row)).transpose()?;
    let first = purged.map_or(0, |purged| purged.index + 1);
    visit_rows(db.raw_iterator_cf(log), &columns::log_key(first), &mut |key, value| {
        chunk.put(Column::RaftLog, key.to_vec(), Bytes::copy_from_slice(value));
        if chunk.size >= BATCH_SIZE {
            wal.write(&std::mem::take(&mut chunk).ops)?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    wal.write(&chunk.ops)?;
    wal.sync()
}

/// Marks the database with the current format. An older binary would otherwise treat a database
/// without a log as empty.
fn write_format(db: &Db, meta: &Arc<BoundColumnFamily<'_>>) -> io::Result<()> {
    let mut batch = Batch::default();
    format::write_version(&mut batch)?;
    for op in batch.ops {
        if let Op::Put(_, key, value) = op {
            db.put_cf_opt(meta, key, value, &synced()).map_err(io_error)?;
        }
    }
    Ok(())
}
