//! Storage engine interface: ordered rows in columns, on disk or in memory, for the log store and
//! the state machine.
//!
//! `write` is for the log: entries and votes. `apply` is for the state and bypasses the WAL. State
//! changes come from entries that are already durable, so they are replayed onto whatever state a
//! crash leaves.
//!
//! Invariant: batches are atomic. After a crash, the written batches that survive form a prefix
//! that includes everything before the last successful `sync`. The surviving state is a consistent
//! one from some point since the last successful `persist_state`, independently of the log.

use std::{io, ops::ControlFlow, time::Duration};

use bytes::Bytes;
pub(crate) use quorate_store_format::rows::Row;

use self::columns::Column;

pub(crate) mod columns;
mod disk;
pub(crate) mod disk_space;
mod fenced;
pub(crate) mod format;
mod memory;
mod rocksdb_error;
pub(crate) mod wal;
mod write_buffer;

pub(crate) use disk::{DiskEngine, database, exists, free_space, log, remove};
pub(crate) use fenced::FencedEngine;
pub use memory::{DiskFault, MemoryEngine};
pub(crate) use write_buffer::BufferedEngine;

/// One change of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Op {
    Put(Column, Vec<u8>, Bytes),
    Delete(Column, Vec<u8>),
    /// Deletes the half-open range from the first key to the second.
    DeleteRange(Column, Vec<u8>, Vec<u8>),
}

impl Op {
    /// The column it changes.
    pub(crate) const fn column(&self) -> Column {
        match self {
            Self::Put(column, ..) | Self::Delete(column, _) | Self::DeleteRange(column, ..) => *column,
        }
    }
}

/// A set of changes that is written atomically.
#[derive(Debug, Clone, Default)]
pub(crate) struct Batch {
    pub(crate) ops: Vec<Op>,
    /// Total size of the keys and values, in bytes.
    pub(crate) size: usize,
}

impl Batch {
    pub(crate) fn put(&mut self, column: Column, key: Vec<u8>, value: Bytes) {
        self.size += key.len() + value.len();
        self.ops.push(Op::Put(column, key, value));
    }

    pub(crate) fn delete(&mut self, column: Column, key: Vec<u8>) {
        self.size += key.len();
        self.ops.push(Op::Delete(column, key));
    }

    pub(crate) fn delete_range(&mut self, column: Column, from: Vec<u8>, to: Vec<u8>) {
        self.size += from.len() + to.len();
        self.ops.push(Op::DeleteRange(column, from, to));
    }

    fn append(&mut self, later: Self) {
        self.size += later.size;
        self.ops.extend(later.ops);
    }
}

/// Callback for each row of a scan. `Break` ends the scan.
pub(crate) type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<ControlFlow<()>> + 'a;

/// A consistent snapshot of all columns.
pub(crate) trait View {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// Visits the rows in `from..to` in order. `None` scans to the end.
    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut RowVisitor<'_>) -> io::Result<()>;
    /// Returns the newest version of a user key at or before the given `kv_hist` key. This takes a
    /// single seek, however many versions exist.
    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// Visits all rows in order, reading them from storage and verifying checksums, without
    /// changing the cache.
    fn scan_verified(&self, column: Column, each: &mut RowVisitor<'_>) -> io::Result<()>;
}

/// A storage engine.
pub(crate) trait Engine: Send + Sync + 'static {
    /// Calls `visit` with a consistent view, which does not see later writes.
    fn view(&self, visit: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()>;

    /// Writes a batch. It is visible immediately, and durable after the next [`Engine::sync`]. It
    /// may change the state only if all applied changes are persisted, because a crash could
    /// otherwise retain this batch and lose those.
    fn write(&self, batch: Batch) -> io::Result<()>;

    /// Changes the state. The change is visible immediately, and durable after the next
    /// [`Engine::persist_state`].
    fn apply(&self, batch: Batch) -> io::Result<()>;

    /// Returns `true` if [`Engine::apply`] may soon block, because the disk is still processing
    /// earlier changes.
    fn is_busy(&self) -> io::Result<bool>;

    /// Makes all previous writes durable. An error is fatal and never retried, because the data
    /// that reached the disk is unknown.
    fn sync(&self) -> io::Result<()>;

    /// Makes the current state durable.
    fn persist_state(&self) -> io::Result<()>;

    /// Releases the storage of purged log entries, once the purge is durable.
    fn trim(&self) -> io::Result<()>;

    /// Frees the disk space of rows deleted from a column. For a state column this rewrites the
    /// remaining rows, which temporarily needs as much space again. The next
    /// [`Engine::persist_state`] reports if that space was lacking. The log needs no extra space.
    fn reclaim(&self, column: Column) -> io::Result<()>;

    /// Frees the cached blocks that no read is using. The default is for engines without a cache.
    fn release_cache(&self) {}

    /// Seals the log's files: they are no longer appended to or recycled. The next write starts a
    /// new file. The default is for engines without files.
    fn seal_log(&self) -> io::Result<()> {
        Ok(())
    }

    /// Deletes the sealed log files whose entries are all purged. Returns `true` if none remains.
    fn delete_sealed_log(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Persists the state so that no file holds a row that has been deleted or overwritten. Waits
    /// for a limited time for older views, and temporarily needs as much space again as a column.
    fn erase_deleted_rows(&self) -> io::Result<()> {
        self.persist_state()
    }

    /// Returns the simulated latency of the next sync. A real disk spends that time in
    /// [`Engine::sync`].
    fn delay(&self) -> Duration;

    /// Atomically replaces all state columns with `rows` and writes `meta`. Durable on return.
    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, meta: Batch) -> io::Result<()>;

    /// Returns the free disk space in bytes.
    fn free_space(&self) -> io::Result<u64>;

    /// Releases files and threads. All later calls fail.
    fn close(&self);

    /// Returns `true` once all files are closed.
    fn is_closed(&self) -> bool;
}

/// Runs `find` on a consistent view and returns its result.
pub(crate) fn with_view<T>(engine: &dyn Engine, mut find: impl FnMut(&dyn View) -> io::Result<T>) -> io::Result<T> {
    let mut found = None;
    engine.view(&mut |view| {
        found = Some(find(view)?);
        Ok(())
    })?;
    found.ok_or_else(|| io::Error::other("the storage engine provided no view"))
}

/// Like [`with_view`], but opens a view only if `find` reads from it. `find` then runs a second
/// time, so it must have no side effects.
pub(crate) fn with_lazy_view<T>(engine: &dyn Engine, find: impl Fn(&dyn View) -> io::Result<T>) -> io::Result<T> {
    // Any other error recurs in the second run, where the fence sees it.
    find(&NullView).or_else(|_| with_view(engine, find))
}

/// A zero-cost view that fails every read.
struct NullView;

impl View for NullView {
    fn get(&self, _: Column, _: &[u8]) -> io::Result<Option<Bytes>> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn scan(&self, _: Column, _: &[u8], _: Option<&[u8]>, _: &mut RowVisitor<'_>) -> io::Result<()> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn version(&self, _: &[u8]) -> io::Result<Option<Bytes>> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn scan_verified(&self, _: Column, _: &mut RowVisitor<'_>) -> io::Result<()> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

#[cfg(test)]
mod tests;
