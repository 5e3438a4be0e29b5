//! Ordered rows in columns, on disk or in memory: all that log and state machine need of a storage engine.
//!
//! What is *written* is the log: entries, votes. What is *applied* is in no log of its own: it comes from entries that are durable already, so it
//! is applied again to whatever state a crash leaves.
//!
//! Invariant: a batch is there whole or not at all. What was written survives a crash in its order (a later batch never without an earlier
//! one), and all of it that was written before a returned `sync`. The state that survives is the one of some moment since the last returned
//! `settle`, whatever survives of the log.

use std::{io, ops::ControlFlow, time::Duration};

use bytes::Bytes;

use self::columns::Column;

pub(crate) mod columns;
mod disk;
pub(crate) mod disk_space;
mod fenced;
pub(crate) mod format;
mod memory;
pub(crate) mod wal;
mod write_buffer;

pub(crate) use disk::{Disk, database, exists, free, log, remove};
pub(crate) use fenced::Guarded;
pub use memory::{Memory, Trouble};
#[cfg(any(test, feature = "fuzz"))]
pub(crate) use write_buffer::Buffered;

/// One change of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Op {
    Put(Column, Vec<u8>, Bytes),
    Delete(Column, Vec<u8>),
    /// From the first key, up to the second, which stays.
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

/// Changes that are written together.
#[derive(Debug, Clone, Default)]
pub(crate) struct Batch {
    pub(crate) ops: Vec<Op>,
    /// Bytes of keys and values.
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

/// A row of the state, as a snapshot carries it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) column: Column,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Bytes,
}

/// What a scan calls for each row; `Break` ends the scan.
pub(crate) type Each<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<ControlFlow<()>> + 'a;

/// One consistent state of all columns.
pub(crate) trait View {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// The rows from `from` up to `to` (which is left out; `None`: to the end), in order.
    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut Each<'_>) -> io::Result<()>;
    /// The newest version of a user's key that is no newer than the one whose key in `kv_hist` this is: found at once, however many there are.
    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// All rows, in order, each read from where it is kept and checked there; what is cached stays so.
    fn sweep(&self, column: Column, each: &mut Each<'_>) -> io::Result<()>;
}

/// A storage engine.
pub(crate) trait Engine: Send + Sync + 'static {
    /// Shows one consistent state. The view sees nothing that is written after it began.
    fn view(&self, look: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()>;

    /// Writes a batch; it is seen at once, and durable after the next [`Engine::sync`]. It may change the state only while all that was
    /// applied is settled: a crash would keep the one and lose the other.
    fn write(&self, batch: Batch) -> io::Result<()>;

    /// Changes the state; it is seen at once, and durable after the next [`Engine::settle`].
    fn apply(&self, batch: Batch) -> io::Result<()>;

    /// Whether [`Engine::apply`] may have to wait before long, because the disk is still busy with what was applied before.
    fn is_busy(&self) -> io::Result<bool>;

    /// Makes everything written before durable. An error is final: what reached the disk is not known, so it is never tried again.
    fn sync(&self) -> io::Result<()>;

    /// Makes the state durable as it is.
    fn settle(&self) -> io::Result<()>;

    /// Lets go of what was deleted from the log, once that is durable.
    fn trim(&self) -> io::Result<()>;

    /// Has no disk keep what was deleted from a column. What is left of the state there is written anew for that: it takes as much room once more
    /// until then, and the next [`Engine::settle`] says if there was none. The log takes none.
    fn reclaim(&self, column: Column) -> io::Result<()>;

    /// How long the disk takes for the next sync, where that is simulated; a real one takes its time in [`Engine::sync`].
    fn delay(&self) -> Duration;

    /// Replaces all columns of the state by these rows, and writes `meta`: both or neither, whatever happens. Durable on return.
    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, meta: Batch) -> io::Result<()>;

    /// How much room is left for more, in bytes.
    fn free(&self) -> io::Result<u64>;

    /// Lets go of files and threads. Whatever comes after is refused.
    fn close(&self);

    /// Whether all files are closed.
    fn closed(&self) -> bool;
}

/// Looks at one consistent state and returns what was found.
pub(crate) fn look<T>(engine: &dyn Engine, mut find: impl FnMut(&dyn View) -> io::Result<T>) -> io::Result<T> {
    let mut found = None;
    engine.view(&mut |view| {
        found = Some(find(view)?);
        Ok(())
    })?;
    found.ok_or_else(|| io::Error::other("the engine showed nothing"))
}

/// The same, but only if `find` has a question to the view; it begins anew then, so it must change nothing.
pub(crate) fn look_if_asked<T>(engine: &dyn Engine, find: impl Fn(&dyn View) -> io::Result<T>) -> io::Result<T> {
    // Whatever else is wrong shows again, and where a fence sees it.
    find(&Blind).or_else(|_| look(engine, find))
}

/// A view that refuses every question, and costs nothing.
struct Blind;

impl View for Blind {
    fn get(&self, _: Column, _: &[u8]) -> io::Result<Option<Bytes>> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn scan(&self, _: Column, _: &[u8], _: Option<&[u8]>, _: &mut Each<'_>) -> io::Result<()> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn version(&self, _: &[u8]) -> io::Result<Option<Bytes>> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn sweep(&self, _: Column, _: &mut Each<'_>) -> io::Result<()> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

#[cfg(test)]
mod tests;
