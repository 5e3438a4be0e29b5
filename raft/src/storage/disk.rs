//! Rows on disk: the log in files of its own, and all others in one RocksDB.
//!
//! The state reaches the disk when memory tables are flushed, of all columns at once, so it is of one moment. What is still in memory when the
//! database is closed is flushed then. Its write-ahead log has only what is written once in a while: whose store this is, and which state is
//! the present one.
//!
//! Where a batch is about both, what it does to the log goes with its rows, too, and is done from there if a crash came between.
//!
//! A Raft snapshot is installed into column families of a new generation; one synced batch then makes it the present one.
//!
//! Once the disk had no room for what the database flushes or merges, it does neither any more, however much room there is later. Whoever writes or
//! settles is told so, and opens it again.
//!
//! Invariant: state columns of any generation but the one `sm_meta` names are garbage: they are dropped after a flip, and at open.

use std::{
    borrow::Cow,
    fs, io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DBAccess,
    DBCompressionType, DBPath, DBRawIteratorWithThreadMode, DBRecoveryMode, DBWithThreadMode,
    DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, FlushOptions, MultiThreaded, Options, ReadOptions, SliceTransform,
    SnapshotWithThreadMode, WriteBatch, WriteOptions, properties,
};

use super::{Batch, Each, Engine, Op, Row, View};
use crate::{
    integrity::fault::Fault,
    record,
    storage::{
        columns::{self, Column},
        wal::{Journal, Rows},
    },
};

pub(super) type Db = DBWithThreadMode<MultiThreaded>;

/// Where `sm_meta` keeps which generation of the state is the present one, as a number without an envelope. Binaries up to format 4 read this first,
/// and take it for one of a newer version: else they would miss a column, and give up a store that is whole.
const GENERATION: &[u8] = b"generation";

/// Where `raft_meta` keeps what the last batch that was about state and log did to the log: the number of its frame, and what is in it.
const LOG: &[u8] = b"log";

/// Rows of a snapshot are written in batches of this many bytes.
const INSTALL_BATCH: usize = 1 << 20;

/// What RocksDB writes before the operations of a batch, and before the key and the value of each at most, in bytes.
const HEADER: usize = 12;
const OPERATION: usize = 16;

/// Columns of which nobody looks up a row while others are written.
const SELDOM_READ: [Column; 2] = [Column::Revisions, Column::Dedup];

/// Columns that grow with every write.
const GROWING: [Column; 3] = [Column::History, Column::Revisions, Column::Dedup];

/// So many of their tables are merged at once, and not four: each merge writes all that it finds anew. There are no more of them than files may
/// be open; and whoever looks up a key that is not in memory asks the filter of each.
const MERGED_TOGETHER: i32 = 24;

/// A store's rows on disk.
pub(crate) struct Disk {
    directory: PathBuf,
    open: RwLock<Option<Arc<Open>>>,
    held: Weak<()>,
}

struct Open {
    db: Db,
    journal: Journal,
    cache: Cache,
    /// Locked for writing while a snapshot becomes the state, and for reading by whoever is busy with one state.
    generation: RwLock<u64>,
    /// Whoever still reads is to end: the database is there until then.
    closing: AtomicBool,
    /// Dropped last, when the database is closed: whoever drops it may be another thread than the one that waits for that.
    held: Arc<()>,
}

/// Whether a store's directory holds a database.
pub(crate) fn exists(directory: &Path) -> bool {
    database(directory).join("CURRENT").exists()
}

/// Where in a store's directory the database is.
pub(crate) fn database(directory: &Path) -> PathBuf {
    directory.join("db")
}

/// Where in a store's directory the log is.
pub(crate) fn log(directory: &Path) -> PathBuf {
    directory.join("log")
}

/// How many bytes are left for more on the disk of a directory.
pub(crate) fn free(directory: &Path) -> io::Result<u64> {
    let disk = statvfs(directory)?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// Removes a directory with all that is in it, if it is there.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl Disk {
    /// Opens what is in a store's directory, or makes it.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let cache = Cache::new_lru_cache(8 << 20);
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
        // Left to itself, RocksDB mends what a full disk did to it. It flushes for that, and has to wait for whoever is writing, who waits until
        // something is flushed: neither ever ends. It leaves that where a family names the directory of its files. This one has none, and names the
        // one where all are.
        let directories = [DBPath::new(&database, u64::MAX).map_err(io_error)?];
        let families = names.iter().map(|name| {
            let mut options = family_options(name, &cache);
            if name == DEFAULT_COLUMN_FAMILY_NAME {
                options.set_cf_paths(&directories);
            }
            ColumnFamilyDescriptor::new(name, options)
        });
        let db = Db::open_cf_descriptors(&options, &database, families).map_err(io_error)?;
        let journal = log(directory);
        crate::storage::wal::migrate::log_out_of(&db, &journal)?;
        let open = Open {
            db,
            journal: Journal::open(&journal)?,
            cache,
            generation: RwLock::new(0),
            closing: AtomicBool::new(false),
            held: Arc::default(),
        };
        open.find(&names)?;
        open.finish()?;
        let held = Arc::downgrade(&open.held);
        Ok(Self { directory: directory.to_owned(), held, open: RwLock::new(Some(Arc::new(open))) })
    }

    fn get(&self) -> io::Result<Arc<Open>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.clone().ok_or_else(closed)
    }
}

impl Open {
    /// Finds the present generation, and drops what an interrupted install left behind.
    fn find(&self, names: &[String]) -> io::Result<()> {
        let meta = self.family(Column::StateMeta, 0)?;
        let (generation, is_older) = match self.db.get_cf(&meta, GENERATION).map_err(io_error)? {
            Some(row) => match record::number(&row) {
                (Some(generation), _) => (generation, false),
                (None, row) => (record::decode(row)?, true),
            },
            None => (0, true),
        };
        let written = self.db.get_cf(&meta, b"applied").map_err(io_error)?.is_some();
        for column in Column::STATE {
            let name = family(column, generation);
            if !names.contains(&name) {
                if written {
                    return Err(record::damaged(format!("column family {name} is missing")));
                }
                self.db.create_cf(&name, &family_options(&name, &self.cache)).map_err(io_error)?;
            }
        }
        if is_older {
            // Older binaries are told before the column goes that they would miss.
            self.db.put_cf_opt(&meta, GENERATION, record::numbered(generation, &[]), &synced()).map_err(io_error)?;
        }
        for name in names {
            // With the one that is no longer kept.
            let mut columns = Column::STATE.iter().chain(&[Column::Current]);
            let state = columns.any(|column| name.split('@').next() == Some(column.name()));
            if state && !Column::STATE.iter().any(|column| *name == family(*column, generation)) {
                self.db.drop_cf(name).map_err(io_error)?;
            }
        }
        *self.generation.write().unwrap_or_else(PoisonError::into_inner) = generation;
        Ok(())
    }

    /// Does to the log what a batch said that was about the state, too.
    fn finish(&self) -> io::Result<()> {
        let meta = self.family(Column::RaftMeta, 0)?;
        if let Some(row) = self.db.get_cf(&meta, LOG).map_err(io_error)? {
            let (number, body) = record::number(&row);
            let number = number.ok_or_else(|| record::damaged("a row of raft_meta".to_owned()))?;
            self.journal.carry_out(number, body)?;
        }
        self.journal.sync()
    }

    fn generation(&self) -> RwLockReadGuard<'_, u64> {
        self.generation.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn family(&self, column: Column, generation: u64) -> io::Result<Arc<BoundColumnFamily<'_>>> {
        let name = match generation {
            1.. if Column::STATE.contains(&column) => Cow::Owned(family(column, generation)),
            _ => Cow::Borrowed(column.name()),
        };
        self.db.cf_handle(&name).ok_or_else(|| record::damaged(format!("column family {name} is missing")))
    }

    /// Writes a batch, whatever it is about. It is durable on return, unless it is about the log alone.
    fn write(&self, mut batch: Batch, generation: u64) -> io::Result<()> {
        let is_log = |op: &Op| Column::LOG.contains(&op.column());
        if batch.ops.iter().all(is_log) {
            return self.journal.write(&batch.ops);
        }
        let log: Vec<Op> = batch.ops.extract_if(.., |op| is_log(op)).collect();
        if log.is_empty() {
            return self.put(batch, generation, &synced());
        }
        let (number, body) = self.journal.plan(&log)?;
        batch.put(Column::RaftMeta, LOG.to_vec(), record::numbered(number, &body));
        self.put(batch, generation, &synced())?;
        self.journal.carry_out(number, &body)?;
        self.journal.sync()
    }

    /// Writes to the database alone.
    fn put(&self, batch: Batch, generation: u64, how: &WriteOptions) -> io::Result<()> {
        // Most batches write to two or five of them: each that is looked for takes a lock and a search.
        let mut families: [Option<Arc<BoundColumnFamily<'_>>>; Column::NUMBERS] = Default::default();
        let mut writes = WriteBatch::with_capacity_bytes(HEADER + batch.size + batch.ops.len() * OPERATION);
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
        self.db.write_opt(writes, how).map_err(io_error)
    }

    /// Flushes columns, all of them as of one moment.
    fn flush(&self, columns: &[Column], generation: u64) -> io::Result<()> {
        let families: Vec<_> =
            columns.iter().map(|column| self.family(*column, generation)).collect::<io::Result<_>>()?;
        self.db.flush_cfs_opt(&families.iter().collect::<Vec<_>>(), &FlushOptions::default()).map_err(io_error)
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the store is closed")
}

/// On the disk when it returns.
pub(super) fn synced() -> WriteOptions {
    let mut how = WriteOptions::default();
    how.set_sync(true);
    how
}

/// Past the write-ahead log.
fn unlogged() -> WriteOptions {
    let mut how = WriteOptions::default();
    how.disable_wal(true);
    how
}

impl Engine for Disk {
    fn view(&self, look: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()> {
        let open = self.get()?;
        let view = {
            let generation = open.generation();
            let mut families: [_; Column::NUMBERS] = Default::default();
            for column in Column::ALL.into_iter().filter(|column| !Column::LOG.contains(column)) {
                families[usize::from(column.number())] = Some(open.family(column, *generation)?);
            }
            let log = open.journal.rows();
            DiskView { snapshot: open.db.snapshot(), families, log, closing: &open.closing }
        };
        look(&view)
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
        // Writes are stopped only behind a flush that has not ended, or after they were slowed down for merges.
        Ok(is_any(properties::NUM_RUNNING_FLUSHES)? || is_any(properties::ACTUAL_DELAYED_WRITE_RATE)?)
    }

    fn sync(&self) -> io::Result<()> {
        self.get()?.journal.sync()
    }

    fn settle(&self) -> io::Result<()> {
        let open = self.get()?;
        let generation = open.generation();
        let state: Vec<Column> = Column::ALL.into_iter().filter(|column| column.is_state()).collect();
        open.flush(&state, *generation)
    }

    fn trim(&self) -> io::Result<()> {
        self.get()?.journal.trim()
    }

    fn reclaim(&self, column: Column) -> io::Result<()> {
        let open = self.get()?;
        if Column::LOG.contains(&column) {
            return open.journal.shrink();
        }
        // Not held meanwhile: whoever reads or writes would wait.
        let generation = *open.generation();
        open.db.compact_range_cf(&open.family(column, generation)?, None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    fn delay(&self) -> Duration {
        Duration::ZERO
    }

    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, mut meta: Batch) -> io::Result<()> {
        let open = self.get()?;
        let present = *open.generation();
        let next = present + 1;
        for column in Column::STATE {
            let name = family(column, next);
            // Left by an install that failed before, in this same process.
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
        // Without `sm_meta`, which is still the present state's.
        open.flush(&Column::STATE, next)?;
        meta.put(Column::StateMeta, GENERATION.to_vec(), record::numbered(next, &[]));
        {
            let mut generation = open.generation.write().unwrap_or_else(PoisonError::into_inner);
            // The log is left to its writer: a disk tells each error once, and that one has to hear it.
            open.write(meta, next)?;
            *generation = next;
        }
        for column in Column::STATE {
            open.db.drop_cf(&family(column, present)).map_err(io_error)?;
        }
        Ok(())
    }

    fn free(&self) -> io::Result<u64> {
        free(&self.directory)
    }

    fn close(&self) {
        let open = self.open.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(open) = open {
            open.closing.store(true, Ordering::Relaxed);
            open.db.cancel_all_background_work(true);
        }
    }

    fn closed(&self) -> bool {
        self.held.strong_count() == 0
    }
}

struct DiskView<'a> {
    snapshot: SnapshotWithThreadMode<'a, Db>,
    /// By the numbers of the columns; none for those of the log.
    families: [Option<Arc<BoundColumnFamily<'a>>>; Column::NUMBERS],
    log: Rows,
    closing: &'a AtomicBool,
}

impl View for DiskView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.family(column) {
            Some(family) => Ok(self.snapshot.get_cf(family, key).map_err(io_error)?.map(Bytes::from)),
            None => self.log.get(column, key),
        }
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut Each<'_>) -> io::Result<()> {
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

    fn sweep(&self, column: Column, each: &mut Each<'_>) -> io::Result<()> {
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
        each: &mut Each<'_>,
    ) -> io::Result<()> {
        // Else a table may be passed over that has none of the first key's versions.
        options.set_total_order_seek(true);
        rows(self.snapshot.raw_iterator_cf_opt(family, options), from, &mut |key, value| {
            if self.closing.load(Ordering::Relaxed) {
                return Err(closed());
            }
            each(key, value)
        })
    }
}

/// Shows the rows of a column family from a key on.
pub(super) fn rows<D: DBAccess>(
    mut rows: DBRawIteratorWithThreadMode<'_, D>,
    from: &[u8],
    each: &mut Each<'_>,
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

/// What holds for the whole database: nothing is lost without notice, an idle node writes nothing, memory is small.
fn database_options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // The default mode takes any damage for the end of the log, and silently drops all that follows.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_recycle_log_file_num(0);
    // Flushing pages before the sync that orders them would break the prefix.
    options.set_wal_bytes_per_sync(0);
    options.set_paranoid_checks(true);
    options.set_use_fsync(false);
    // The state is in no write-ahead log: its columns reach the disk together.
    options.set_atomic_flush(true);
    options.set_manual_wal_flush(false);
    options.set_max_total_wal_size(64 << 20);
    options.set_max_manifest_file_size(16 << 20);
    options.set_db_write_buffer_size(48 << 20);
    options.set_max_open_files(128);
    options.set_max_background_jobs(2);
    options.set_bytes_per_sync(1 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_skip_stats_update_on_db_open(true);
    options.set_keep_log_file_num(3);
    options.set_max_log_file_size(4 << 20);
    options
}

fn family_options(name: &str, cache: &Cache) -> Options {
    // Those of the state may have their generation behind it.
    let column = name.split('@').next();
    let is_one_of = |columns: &[Column]| columns.iter().any(|one| column == Some(one.name()));
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // The cache keeps nothing that is larger than a sixteenth of it: a large table's index in one block would be read for every row.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    if is_one_of(&SELDOM_READ) {
        // Each is compressed and listed by itself: larger ones cost each merge less, and who reads a single row more.
        blocks.set_block_size(16 << 10);
    }
    let mut options = Options::default();
    // This one is read from a place on, for which a filter is of no use: it would take 30 KB of the cache for each new table.
    if !is_one_of(&[Column::Revisions]) {
        blocks.set_bloom_filter(10.0, false);
        blocks.set_partition_filters(true);
        blocks.set_optimize_filters_for_memory(true);
        blocks.set_whole_key_filtering(!is_one_of(&[Column::History]));
    }
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::Lz4);
    if is_one_of(&[Column::History]) {
        // Whoever looks for the newest version of a key knows the key, and not the revision.
        options.set_prefix_extractor(SliceTransform::create("key", columns::version_prefix, None));
        // A key that is read is seldom among those that were written last: 80 KiB say so, and spare looking for it there.
        options.set_memtable_prefix_bloom_ratio(0.005);
    }
    if is_one_of(&GROWING) {
        options.set_level_zero_file_num_compaction_trigger(MERGED_TOGETHER);
        // Whoever writes waits for a merge that is behind by as many tables as with the defaults.
        options.set_level_zero_slowdown_writes_trigger(MERGED_TOGETHER + 16);
        options.set_level_zero_stop_writes_trigger(MERGED_TOGETHER + 32);
    }
    if is_one_of(&SELDOM_READ) {
        // Whoever looks a row up here knows that it is there. So the largest table has no filter, which is 10 bits for each row of every merge.
        options.set_optimize_filters_for_hits(true);
    }
    // One that is full has all flushed: none is, before the log is cut.
    options.set_write_buffer_size(16 << 20);
    options.set_max_write_buffer_number(2);
    // Nothing is compacted only because time has passed: an idle node writes nothing.
    options.set_periodic_compaction_seconds(0);
    options.set_ttl(0);
    options
}

pub(super) fn io_error(error: rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        // Whoever writes is told the second when memory is full, too: nothing was flushed any more.
        ErrorKind::IOError | ErrorKind::Incomplete if Fault::tells_of_no_room(error.as_ref()) => {
            io::ErrorKind::StorageFull
        }
        // RocksDB deletes its own files only when it needs them no more: one that it misses was lost.
        ErrorKind::IOError if error.to_string().contains("No such file") => io::ErrorKind::InvalidData,
        ErrorKind::ShutdownInProgress => io::ErrorKind::NotConnected,
        ErrorKind::TryAgain => io::ErrorKind::WouldBlock,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Revision;
    use rocksdb::{
        WaitForCompactOptions,
        perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats},
    };

    use super::*;
    use crate::storage::look;

    #[test]
    fn a_row_of_a_large_table_is_found_again_without_reading_the_tables_index() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::open(directory.path()).unwrap();
        let key = |number: u32| format!("{}{number:04}", "k".repeat(500)).into_bytes();
        // Twice, so that they are merged: what is known of a table that was only flushed stays in memory.
        for _ in 0..2 {
            let mut batch = Batch::default();
            (0..1300).for_each(|number| batch.put(Column::History, key(number), Bytes::from(vec![0; 4096])));
            disk.apply(batch).unwrap();
            disk.settle().unwrap();
        }
        let open = disk.get().unwrap();
        open.db.compact_range_cf(&open.family(Column::History, 0).unwrap(), None::<&[u8]>, None::<&[u8]>);
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counted = PerfContext::default();
        let [first, again] = [(); 2].map(|()| {
            counted.reset();
            assert!(look(&disk, |view| view.get(Column::History, &key(700))).unwrap().is_some());
            counted.metric(PerfMetric::BlockReadCount)
        });
        assert!(first > 0 && again == 0, "{first} blocks were read at first, then {again}");
    }

    #[test]
    fn that_a_key_was_never_written_is_known_without_reading_what_others_hold() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::open(directory.path()).unwrap();
        let key = |number: u32| columns::history_key(&format!("/{number:04}"), Revision(7));
        let mut batch = Batch::default();
        (0..2000).step_by(2).for_each(|number| batch.put(Column::History, key(number), Bytes::from(vec![0; 500])));
        disk.apply(batch).unwrap();
        disk.settle().unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counted = PerfContext::default();
        let mut read = 0;
        for number in 0..2000 {
            counted.reset();
            let found = look(&disk, |view| view.version(&key(number))).unwrap();
            assert_eq!(found.is_some(), number % 2 == 0);
            // The first one reads the filter.
            read += u64::from(number > 1 && found.is_none() && counted.metric(PerfMetric::BlockReadCount) > 0);
        }
        assert!(read < 50, "for {read} of 1,000 keys");
    }

    #[test]
    fn tables_that_grow_with_every_write_are_merged_seldom() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::open(directory.path()).unwrap();
        for place in 0..20_u64 {
            let mut batch = Batch::default();
            for column in Column::STATE {
                // Tables that have nothing in common would be moved, and not be merged.
                batch.put(column, b"a".to_vec(), Bytes::new());
                batch.put(column, place.to_be_bytes().to_vec(), Bytes::new());
            }
            disk.apply(batch).unwrap();
            disk.settle().unwrap();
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
