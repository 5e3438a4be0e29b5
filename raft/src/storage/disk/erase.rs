//! Removal of deleted rows from RocksDB's SST files by a forced compaction.
//!
//! A manual compaction reports no errors, retains the rows that an open snapshot can read, and
//! leaves its input files on disk while an iterator uses them. This module therefore waits for
//! older snapshots first, and checks afterwards that the old files are gone.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io,
    path::Path,
    sync::atomic::Ordering,
    thread,
    time::Duration,
};

use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};

use super::{OpenDatabase, closed_error, family, free_space};
use crate::storage::{columns::Column, disk_space::FLOOR, rocksdb_error::io_error};

/// The interval and the number of polls for a reader to finish, which add up to 30 s.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLLS: u32 = 1500;

/// The sequence number of the oldest open snapshot, or 0 if there is none.
const OLDEST_SNAPSHOT_SEQUENCE: &str = "rocksdb.oldest-snapshot-sequence";

impl OpenDatabase {
    /// Rewrites all SST files of the state. `directory` is the database's.
    pub(super) fn erase_deleted_rows(&self, directory: &Path) -> io::Result<()> {
        let sequence = self.db.latest_sequence_number();
        self.poll("a backup or a scrub is still reading the old state", || {
            let oldest = self.db.property_int_value(OLDEST_SNAPSHOT_SEQUENCE).map_err(io_error)?;
            Ok(oldest.is_some_and(|oldest| oldest == 0 || oldest >= sequence))
        })?;
        // Release the lock before compacting, or a snapshot install would block.
        let generation = *self.generation();
        // Flushing every column also makes RocksDB's own WAL files obsolete.
        let columns: Vec<_> = Column::ALL.into_iter().filter(|column| !Column::LOG.contains(column)).collect();
        self.flush(&columns, generation)?;
        let mut inputs = BTreeSet::new();
        for column in Column::STATE {
            inputs.extend(self.rewrite_column(column, generation, directory)?);
        }
        // Files that are not live are obsolete, or are the output of a running flush or compaction.
        let mut suspects = table_files(directory)?;
        self.poll("RocksDB has not replaced its old SST files", || {
            let (live, present) = (self.db.live_files().map_err(io_error)?, table_files(directory)?);
            let live: BTreeSet<_> = live.iter().map(file_name).collect();
            suspects.retain(|file| present.contains(file) && (inputs.contains(file) || !live.contains(file)));
            Ok(suspects.is_empty())
        })?;
        File::open(directory)?.sync_all()
    }

    /// Compacts all levels of a column. Returns the names of the files that it had before.
    fn rewrite_column(&self, column: Column, generation: u64, directory: &Path) -> io::Result<Vec<OsString>> {
        let (name, mut files) = (family(column, generation), self.db.live_files().map_err(io_error)?);
        files.retain(|file| file.column_family_name == name);
        // A compaction that runs out of space stops the database.
        let needed: u64 = files.iter().map(|file| file.size as u64).sum();
        let free = free_space(directory)?.saturating_sub(FLOOR);
        if needed > free {
            let because = format!("rewriting {name} needs {} MiB, but {} MiB are free", needed >> 20, free >> 20);
            return Err(io::Error::new(io::ErrorKind::StorageFull, because));
        }
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        self.db.compact_range_cf_opt(&self.family(column, generation)?, None::<&[u8]>, None::<&[u8]>, &options);
        Ok(files.iter().map(file_name).collect())
    }

    /// Blocks until `is_done` returns `true`. Fails with the message `obstacle` after a timeout.
    #[expect(clippy::disallowed_methods, reason = "RocksDB has no notification for these conditions")]
    fn poll(&self, obstacle: &str, mut is_done: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
        for _ in 0..MAX_POLLS {
            if self.closing.load(Ordering::Relaxed) {
                return Err(closed_error());
            }
            if is_done()? {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, obstacle))
    }
}

fn file_name(file: &LiveFile) -> OsString {
    file.name.trim_start_matches('/').into()
}

/// Lists the SST files in a directory.
fn table_files(directory: &Path) -> io::Result<BTreeSet<OsString>> {
    let mut names = fs::read_dir(directory)?.map(|file| Ok(file?.file_name())).collect::<io::Result<BTreeSet<_>>>()?;
    names.retain(|name| Path::new(name).extension().is_some_and(|extension| extension == "sst"));
    Ok(names)
}
