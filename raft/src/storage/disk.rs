//! On-disk storage engine: the Raft log in its own WAL, and everything else in one RocksDB
//! database.
//!
//! The state reaches the disk by an atomic flush of all memtables, so it is always consistent.
//! Closing the database also flushes. RocksDB's own WAL holds only rare writes: the store's
//! identity and the current state generation.
//!
//! A batch that changes both the state and the log stores its log operations with its rows. They
//! are redone from there if a crash occurs between the two writes.
//!
//! A Raft snapshot is installed into the column families of a new generation. One synced batch then
//! makes that generation current.
//!
//! After a flush or compaction fails for lack of space, RocksDB runs neither again, even if space
//! is freed. `write` and `persist_state` return that error, and the caller reopens the database.
//!
//! Invariant: state columns of any generation other than the one in `sm_meta` are garbage. They are
//! dropped after a switch and on open.

use std::{
    borrow::Cow,
    fs, io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use parking_lot::{RwLock, RwLockReadGuard};
use rocksdb::{
    BoundColumnFamily, Cache, ColumnFamilyDescriptor, DBAccess, DBPath, DBRawIteratorWithThreadMode, DBWithThreadMode,
    DEFAULT_COLUMN_FAMILY_NAME, FlushOptions, MultiThreaded, ReadOptions, SnapshotWithThreadMode, WriteBatch,
    WriteOptions, properties,
};

use self::options::{database_options, family_options};
use super::{Batch, Engine, Op, Row, RowVisitor, View};
use crate::{
    record,
    storage::{
        columns::Column,
        format,
        rocksdb_error::io_error,
        wal::{Wal, WalIndex},
    },
};

mod erase;
mod options;

type Db = DBWithThreadMode<MultiThreaded>;

/// The `sm_meta` key of the current state generation, stored as a bare number without a record
/// envelope.
const GENERATION_KEY: &[u8] = b"generation";

/// The `raft_meta` key of the redo record for the last batch that changed both state and log: the
/// WAL frame's number and body.
const LOG_REDO_KEY: &[u8] = b"log";

/// Capacity of the cache of blocks that were read from files.
const BLOCK_CACHE_BYTES: usize = 8 << 20;

/// Batch size for writing a snapshot's rows, in bytes.
const INSTALL_BATCH: usize = 1 << 20;

/// RocksDB's overhead per write batch, and its maximum overhead per operation, in bytes.
const BATCH_OVERHEAD: usize = 12;
const OP_OVERHEAD: usize = 16;

/// The on-disk storage engine.
pub(crate) struct DiskEngine {
    directory: PathBuf,
    open: RwLock<Option<Arc<OpenDatabase>>>,
    alive: Weak<()>,
}

struct OpenDatabase {
    db: Db,
    wal: Wal,
    cache: Cache,
    /// Write-locked while a snapshot becomes the current state, and read-locked by operations on
    /// one generation.
    generation: RwLock<u64>,
    /// Makes running scans abort, because the database stays open until they finish.
    closing: AtomicBool,
    /// Dropped last, after the database has closed. The thread that drops it may differ from the
    /// one that waits for the close.
    alive: Arc<()>,
}

/// Returns `true` if a store directory contains a database.
pub(crate) fn exists(directory: &Path) -> bool {
    database(directory).join("CURRENT").exists()
}

/// Returns the database path within a store directory.
pub(crate) fn database(directory: &Path) -> PathBuf {
    directory.join("db")
}

/// Returns the WAL path within a store directory.
pub(crate) fn log(directory: &Path) -> PathBuf {
    directory.join("log")
}

/// Returns the available bytes on the file system that holds `directory`.
pub(crate) fn free_space(directory: &Path) -> io::Result<u64> {
    let disk = statvfs(directory)?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// Removes a directory recursively, if it exists.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl DiskEngine {
    /// Opens the store in `directory`, creating it if necessary.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
        let options = database_options();
        let (fresh, database) = (!exists(directory), database(directory));
        let mut names = if fresh { Vec::new() } else { Db::list_cf(&options, &database).map_err(io_error)? };
        if fresh {
            names.extend(Column::STATE.map(|column| family(column, 0)));
        }
        let always = [DEFAULT_COLUMN_FAMILY_NAME, Column::RaftMeta.name(), Column::StateMeta.name()];
        names.extend(always.map(str::to_owned));
        names.sort();
        names.dedup();
        // RocksDB's automatic recovery from a full disk can deadlock: its flush waits for a writer
        // that is waiting for a flush. RocksDB disables that recovery if a column family sets
        // `cf_paths`. The default family has no files, so it sets the common directory.
        let directories = [DBPath::new(&database, u64::MAX).map_err(io_error)?];
        let families = names.iter().map(|name| {
            let mut options = family_options(name, &cache);
            if name == DEFAULT_COLUMN_FAMILY_NAME {
                options.set_cf_paths(&directories);
            }
            ColumnFamilyDescriptor::new(name, options)
        });
        let db = Db::open_cf_descriptors(&options, &database, families).map_err(io_error)?;
        // This precedes every write, and the creation of a log that another format may keep elsewhere.
        check_format(&db)?;
        let open = OpenDatabase {
            db,
            wal: Wal::open(&log(directory))?,
            cache,
            generation: RwLock::new(0),
            closing: AtomicBool::new(false),
            alive: Arc::default(),
        };
        open.load_generation(&names)?;
        open.redo_log_ops()?;
        let alive = Arc::downgrade(&open.alive);
        Ok(Self { directory: directory.to_owned(), alive, open: RwLock::new(Some(Arc::new(open))) })
    }

    fn get(&self) -> io::Result<Arc<OpenDatabase>> {
        let open = self.open.read();
        open.clone().ok_or_else(closed_error)
    }
}

impl OpenDatabase {
    /// Loads the current generation and drops the leftovers of an interrupted snapshot install.
    fn load_generation(&self, names: &[String]) -> io::Result<()> {
        let meta = self.family(Column::StateMeta, 0)?;
        let generation = match self.db.get_cf(&meta, GENERATION_KEY).map_err(io_error)? {
            Some(row) => {
                let (generation, _) = record::split_number(&row);
                generation.ok_or_else(|| record::corruption_error("invalid state generation in sm_meta".to_owned()))?
            }
            None => 0,
        };
        let written = self.db.get_cf(&meta, b"applied").map_err(io_error)?.is_some();
        for column in Column::STATE {
            let name = family(column, generation);
            if !names.contains(&name) {
                if written {
                    return Err(record::corruption_error(format!("column family {name} is missing")));
                }
                self.db.create_cf(&name, &family_options(&name, &self.cache)).map_err(io_error)?;
            }
        }
        for name in names {
            let state = Column::STATE.iter().any(|column| name.split('@').next() == Some(column.name()));
            if state && !Column::STATE.iter().any(|column| *name == family(*column, generation)) {
                self.db.drop_cf(name).map_err(io_error)?;
            }
        }
        *self.generation.write() = generation;
        Ok(())
    }

    /// Redoes the log operations of the last batch that changed both state and log.
    fn redo_log_ops(&self) -> io::Result<()> {
        let meta = self.family(Column::RaftMeta, 0)?;
        if let Some(row) = self.db.get_cf(&meta, LOG_REDO_KEY).map_err(io_error)? {
            let (number, body) = record::split_number(&row);
            let number =
                number.ok_or_else(|| record::corruption_error("invalid log redo record in raft_meta".to_owned()))?;
            self.wal.append_prepared(number, body)?;
        }
        self.wal.sync()
    }

    fn generation(&self) -> RwLockReadGuard<'_, u64> {
        self.generation.read()
    }

    fn family(&self, column: Column, generation: u64) -> io::Result<Arc<BoundColumnFamily<'_>>> {
        let name = match generation {
            1.. if Column::STATE.contains(&column) => Cow::Owned(family(column, generation)),
            _ => Cow::Borrowed(column.name()),
        };
        self.db.cf_handle(&name).ok_or_else(|| record::corruption_error(format!("column family {name} is missing")))
    }

    /// Writes a batch to any columns. It is durable on return, unless it changes only the log.
    fn write(&self, mut batch: Batch, generation: u64) -> io::Result<()> {
        let is_log = |op: &Op| Column::LOG.contains(&op.column());
        if batch.ops.iter().all(is_log) {
            return self.wal.write(&batch.ops);
        }
        let log: Vec<Op> = batch.ops.extract_if(.., |op| is_log(op)).collect();
        if log.is_empty() {
            return self.put(batch, generation, &synced());
        }
        let (number, body) = self.wal.prepare_frame(&log)?;
        batch.put(Column::RaftMeta, LOG_REDO_KEY.to_vec(), record::with_number(number, &body));
        self.put(batch, generation, &synced())?;
        self.wal.append_prepared(number, &body)?;
        self.wal.sync()
    }

    /// Writes to RocksDB only.
    fn put(&self, batch: Batch, generation: u64, write_options: &WriteOptions) -> io::Result<()> {
        // Cache the handles: most batches write to two or five families, and each lookup takes a
        // lock and a search.
        let mut families: [Option<Arc<BoundColumnFamily<'_>>>; Column::NUMBERS] = Default::default();
        let mut writes = WriteBatch::with_capacity_bytes(BATCH_OVERHEAD + batch.size + batch.ops.len() * OP_OVERHEAD);
        for op in batch.ops {
            let column = op.column();
            let family = match &mut families[usize::from(column.number())] {
                Some(family) => family,
                none => none.insert(self.family(column, generation)?),
            };
            match op {
                Op::Put(_, key, value) => writes.put_cf(family, key, value),
                Op::Delete(_, key) => writes.delete_cf(family, key),
                Op::DeleteRange(_, from, to) => writes.delete_range_cf(family, from, to),
            }
        }
        self.db.write_opt(writes, write_options).map_err(io_error)
    }

    /// Flushes the columns atomically.
    fn flush(&self, columns: &[Column], generation: u64) -> io::Result<()> {
        let families: Vec<_> =
            columns.iter().map(|column| self.family(*column, generation)).collect::<io::Result<_>>()?;
        self.db.flush_cfs_opt(&families.iter().collect::<Vec<_>>(), &FlushOptions::default()).map_err(io_error)
    }
}

/// Checks the format of a database, unless it is new. Its first write stores its owner and its format.
fn check_format(db: &Db) -> io::Result<()> {
    let Some(meta) = db.cf_handle(Column::RaftMeta.name()) else { return Ok(()) };
    if db.get_cf(&meta, b"node_id").map_err(io_error)?.is_none() {
        return Ok(());
    }
    format::check(db.get_cf(&meta, format::ROW).map_err(io_error)?.as_deref())
}

fn closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the store is closed")
}

/// Options for a write that is durable on return.
fn synced() -> WriteOptions {
    let mut write_options = WriteOptions::default();
    write_options.set_sync(true);
    write_options
}

/// Options for a write that bypasses RocksDB's WAL.
fn unlogged() -> WriteOptions {
    let mut write_options = WriteOptions::default();
    write_options.disable_wal(true);
    write_options
}

impl Engine for DiskEngine {
    fn view(&self, visit: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()> {
        let open = self.get()?;
        let view = {
            let generation = open.generation();
            let mut families: [_; Column::NUMBERS] = Default::default();
            for column in Column::ALL.into_iter().filter(|column| !Column::LOG.contains(column)) {
                families[usize::from(column.number())] = Some(open.family(column, *generation)?);
            }
            let log = open.wal.index();
            DiskView { snapshot: open.db.snapshot(), families, log, closing: &open.closing }
        };
        visit(&view)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        let open = self.get()?;
        let generation = open.generation();
        open.write(batch, *generation)
    }

    fn apply(&self, batch: Batch) -> io::Result<()> {
        let open = self.get()?;
        let generation = open.generation();
        open.put(batch, *generation, &unlogged())
    }

    fn is_busy(&self) -> io::Result<bool> {
        let open = self.get()?;
        let is_any = |what| open.db.property_int_value(what).map(|count| count != Some(0)).map_err(io_error);
        // RocksDB stalls writes only behind an unfinished flush, or after delaying them for
        // compaction.
        Ok(is_any(properties::NUM_RUNNING_FLUSHES)? || is_any(properties::ACTUAL_DELAYED_WRITE_RATE)?)
    }

    fn sync(&self) -> io::Result<()> {
        self.get()?.wal.sync()
    }

    fn persist_state(&self) -> io::Result<()> {
        let open = self.get()?;
        let generation = open.generation();
        let state: Vec<Column> = Column::ALL.into_iter().filter(|column| column.is_state()).collect();
        open.flush(&state, *generation)
    }

    fn trim(&self) -> io::Result<()> {
        self.get()?.wal.trim()
    }

    fn reclaim(&self, column: Column) -> io::Result<()> {
        let open = self.get()?;
        if Column::LOG.contains(&column) {
            return open.wal.shrink();
        }
        // Release the lock before compacting, or readers and writers would block.
        let generation = *open.generation();
        open.db.compact_range_cf(&open.family(column, generation)?, None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    fn release_cache(&self) {
        // A closed store has no cache.
        let Ok(open) = self.get() else { return };
        let mut cache = open.cache.clone();
        cache.set_capacity(0);
        cache.set_capacity(BLOCK_CACHE_BYTES);
    }

    fn seal_log(&self) -> io::Result<()> {
        self.get()?.wal.seal()
    }

    fn delete_sealed_log(&self) -> io::Result<bool> {
        self.get()?.wal.delete_sealed()
    }

    fn erase_deleted_rows(&self) -> io::Result<()> {
        self.get()?.erase_deleted_rows(&database(&self.directory))
    }

    fn delay(&self) -> Duration {
        Duration::ZERO
    }

    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, mut meta: Batch) -> io::Result<()> {
        let open = self.get()?;
        let current = *open.generation();
        let next = current + 1;
        for column in Column::STATE {
            let name = family(column, next);
            // Left over from an earlier failed install in this process.
            if open.db.cf_handle(&name).is_some() {
                open.db.drop_cf(&name).map_err(io_error)?;
            }
            open.db.create_cf(&name, &family_options(&name, &open.cache)).map_err(io_error)?;
        }
        let mut batch = Batch::default();
        for row in rows {
            let Row { column, key, value } = row?;
            batch.put(column, key, value);
            if batch.size >= INSTALL_BATCH {
                open.put(std::mem::take(&mut batch), next, &unlogged())?;
            }
        }
        open.put(batch, next, &unlogged())?;
        // Exclude `sm_meta`, which still belongs to the current generation.
        open.flush(&Column::STATE, next)?;
        meta.put(Column::StateMeta, GENERATION_KEY.to_vec(), record::with_number(next, &[]));
        {
            let mut generation = open.generation.write();
            // Leave syncing the log to its writer. The kernel reports each I/O error only once, and
            // the writer must see it.
            open.write(meta, next)?;
            *generation = next;
        }
        for column in Column::STATE {
            open.db.drop_cf(&family(column, current)).map_err(io_error)?;
        }
        Ok(())
    }

    fn free_space(&self) -> io::Result<u64> {
        free_space(&self.directory)
    }

    fn close(&self) {
        let open = self.open.write().take();
        if let Some(open) = open {
            open.closing.store(true, Ordering::Relaxed);
            open.db.cancel_all_background_work(true);
        }
    }

    fn is_closed(&self) -> bool {
        self.alive.strong_count() == 0
    }
}

struct DiskView<'a> {
    snapshot: SnapshotWithThreadMode<'a, Db>,
    /// Indexed by column number. `None` for the log columns.
    families: [Option<Arc<BoundColumnFamily<'a>>>; Column::NUMBERS],
    log: WalIndex,
    closing: &'a AtomicBool,
}

impl View for DiskView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.family(column) {
            Some(family) => Ok(self.snapshot.get_cf(family, key).map_err(io_error)?.map(Bytes::from)),
            None => self.log.get(column, key),
        }
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut RowVisitor<'_>) -> io::Result<()> {
        let Some(family) = self.family(column) else { return self.log.scan(column, from, to, each) };
        let mut options = ReadOptions::default();
        if let Some(to) = to {
            options.set_iterate_upper_bound(to);
        }
        self.rows(family, from, options, each)
    }

    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(family) = self.family(Column::History) else { return Ok(None) };
        let mut options = ReadOptions::default();
        options.set_prefix_same_as_start(true);
        let mut rows = self.snapshot.raw_iterator_cf_opt(family, options);
        rows.seek(key);
        let found = rows.value().map(Bytes::copy_from_slice);
        rows.status().map_err(io_error)?;
        Ok(found)
    }

    fn scan_verified(&self, column: Column, each: &mut RowVisitor<'_>) -> io::Result<()> {
        let Some(family) = self.family(column) else { return self.log.scan(column, &[], None, each) };
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_verify_checksums(true);
        self.rows(family, &[], options, each)
    }
}

impl DiskView<'_> {
    fn family(&self, column: Column) -> Option<&Arc<BoundColumnFamily<'_>>> {
        self.families[usize::from(column.number())].as_ref()
    }

    fn rows(
        &self,
        family: &Arc<BoundColumnFamily<'_>>,
        from: &[u8],
        mut options: ReadOptions,
        each: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        // With a prefix seek, RocksDB could skip a file that has no version of the first key.
        options.set_total_order_seek(true);
        visit_rows(self.snapshot.raw_iterator_cf_opt(family, options), from, &mut |key, value| {
            if self.closing.load(Ordering::Relaxed) {
                return Err(closed_error());
            }
            each(key, value)
        })
    }
}

/// Visits the rows of a column family, starting at `from`.
fn visit_rows<D: DBAccess>(
    mut rows: DBRawIteratorWithThreadMode<'_, D>,
    from: &[u8],
    each: &mut RowVisitor<'_>,
) -> io::Result<()> {
    rows.seek(from);
    while let (Some(key), Some(value)) = (rows.key(), rows.value()) {
        if each(key, value)? == ControlFlow::Break(()) {
            return Ok(());
        }
        rows.next();
    }
    rows.status().map_err(io_error)
}

fn family(column: Column, generation: u64) -> String {
    match generation {
        0 => column.name().to_owned(),
        _ => format!("{}@{generation}", column.name()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Revision;
    use rocksdb::{
        WaitForCompactOptions,
        perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats},
    };

    use super::{options::GROWING, *};
    use crate::storage::{columns, with_view};

    #[test]
    fn index_of_large_table_stays_cached() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskEngine::open(directory.path()).unwrap();
        let key = |number: u32| format!("{}{number:04}", "k".repeat(500)).into_bytes();
        // Write twice to force a real compaction. The metadata of a file that was only flushed
        // stays in memory.
        for _ in 0..2 {
            let mut batch = Batch::default();
            (0..1300).for_each(|number| batch.put(Column::History, key(number), Bytes::from(vec![0; 4096])));
            disk.apply(batch).unwrap();
            disk.persist_state().unwrap();
        }
        let open = disk.get().unwrap();
        open.db.compact_range_cf(&open.family(Column::History, 0).unwrap(), None::<&[u8]>, None::<&[u8]>);
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut perf = PerfContext::default();
        let [first, again] = [(); 2].map(|()| {
            perf.reset();
            assert!(with_view(&disk, |view| view.get(Column::History, &key(700))).unwrap().is_some());
            perf.metric(PerfMetric::BlockReadCount)
        });
        assert!(first > 0 && again == 0, "{first} blocks read by the first lookup, {again} by the second");
    }

    #[test]
    fn bloom_filter_avoids_reads_for_absent_keys() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskEngine::open(directory.path()).unwrap();
        let key = |number: u32| columns::history_key(&format!("/{number:04}"), Revision(7));
        let mut batch = Batch::default();
        (0..2000).step_by(2).for_each(|number| batch.put(Column::History, key(number), Bytes::from(vec![0; 500])));
        disk.apply(batch).unwrap();
        disk.persist_state().unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut perf = PerfContext::default();
        let mut read = 0;
        for number in 0..2000 {
            perf.reset();
            let found = with_view(&disk, |view| view.version(&key(number))).unwrap();
            assert_eq!(found.is_some(), number % 2 == 0);
            // The first lookup loads the filter.
            read += u64::from(number > 1 && found.is_none() && perf.metric(PerfMetric::BlockReadCount) > 0);
        }
        assert!(read < 50, "for {read} of 1,000 keys");
    }

    #[test]
    fn growing_columns_are_compacted_rarely() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskEngine::open(directory.path()).unwrap();
        for round in 0..20_u64 {
            let mut batch = Batch::default();
            for column in Column::STATE {
                // Files that do not overlap would be moved instead of compacted.
                batch.put(column, b"a".to_vec(), Bytes::new());
                batch.put(column, round.to_be_bytes().to_vec(), Bytes::new());
            }
            disk.apply(batch).unwrap();
            disk.persist_state().unwrap();
        }
        let open = disk.get().unwrap();
        open.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
        for column in Column::STATE {
            let family = open.family(column, 0).unwrap();
            let tables = open.db.property_int_value_cf(&family, properties::num_files_at_level(0)).unwrap();
            assert_eq!(tables == Some(20), GROWING.contains(&column), "{column:?}: {tables:?}");
        }
    }
}
