//! Write buffer that coalesces small state changes before passing them to the engine.
//!
//! Writing a proposal's rows to the database is most of the leader's work after the commit, and the
//! client would wait for it. Correctness does not depend on it: the entry is durable, and the state
//! is not until it is persisted. Rows are therefore buffered until enough accumulate or the state
//! is read. Nothing is buffered while the engine is busy, because readers would then block on the
//! flush.
//!
//! Invariant: buffering is not observable. Every operation that reads, persists or otherwise
//! changes the state flushes the buffer first. If the flush fails, the fence is raised before any
//! reader sees the state without those rows.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};

use super::{Batch, Engine, Op, Row, View};
use crate::{fault::Fence, storage::columns::Column};

/// The buffer is flushed at this size in bytes, which is about thirty small writes.
const CAPACITY: usize = 16 << 10;

/// An engine with a buffer of pending state changes.
pub(crate) struct BufferedEngine {
    engine: Arc<dyn Engine>,
    /// Raised when a flush fails, because the caller that triggered the flush may only be a reader.
    fence: Fence,
    /// `None` after close. The lock is held during a flush.
    buffer: Mutex<Option<Batch>>,
}

impl BufferedEngine {
    pub(crate) fn new(engine: Arc<dyn Engine>, fence: Fence) -> Self {
        Self { engine, fence, buffer: Mutex::new(Some(Batch::default())) }
    }

    /// Locks the buffer. Fails if the fence is raised, because another thread's flush may just have
    /// failed.
    fn buffer(&self) -> io::Result<MutexGuard<'_, Option<Batch>>> {
        let buffer = self.buffer.lock();
        self.fence.check().map(|()| buffer)
    }

    /// Passes all buffered changes to the engine.
    fn flush(&self) -> io::Result<()> {
        self.drain(self.buffer()?.as_mut())
    }

    fn drain(&self, buffer: Option<&mut Batch>) -> io::Result<()> {
        match buffer.filter(|buffer| !buffer.ops.is_empty()) {
            Some(buffer) => self.fence.guard_write(self.engine.apply(coalesce_meta(std::mem::take(buffer)))),
            None => Ok(()),
        }
    }
}

/// Retains only the last value of each `sm_meta` row. These rows make up most of a small batch and
/// repeat in every one.
fn coalesce_meta(mut batch: Batch) -> Batch {
    let mut later = BTreeSet::new();
    batch.ops.reverse();
    batch.ops.retain(|op| match op {
        Op::Put(Column::StateMeta, key, value) if !later.insert(key.clone()) => {
            batch.size -= key.len() + value.len();
            false
        }
        _ => true,
    });
    batch.ops.reverse();
    batch
}

impl Engine for BufferedEngine {
    fn view(&self, visit: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()> {
        self.flush()?;
        self.engine.view(visit)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        // Log writes do not wait for the state.
        if batch.ops.iter().any(|op| op.column().is_state()) {
            self.flush()?;
        }
        self.engine.write(batch)
    }

    fn apply(&self, batch: Batch) -> io::Result<()> {
        if batch.size < CAPACITY
            && let Some(buffer) = &mut *self.buffer()?
            && !(buffer.ops.is_empty() && self.engine.is_busy()?)
        {
            buffer.append(batch);
            return if buffer.size < CAPACITY { Ok(()) } else { self.drain(Some(buffer)) };
        }
        // Bypass the buffer, so that readers do not wait for this write.
        self.flush()?;
        self.engine.apply(batch)
    }

    fn is_busy(&self) -> io::Result<bool> {
        self.engine.is_busy()
    }

    fn sync(&self) -> io::Result<()> {
        self.engine.sync()
    }

    fn persist_state(&self) -> io::Result<()> {
        self.flush()?;
        self.engine.persist_state()
    }

    fn trim(&self) -> io::Result<()> {
        self.engine.trim()
    }

    fn reclaim(&self, column: Column) -> io::Result<()> {
        // The log must be able to free space even when there is none for the state.
        if column.is_state() {
            self.flush()?;
        }
        self.engine.reclaim(column)
    }

    fn release_cache(&self) {
        self.engine.release_cache();
    }

    fn seal_log(&self) -> io::Result<()> {
        self.engine.seal_log()
    }

    fn delete_sealed_log(&self) -> io::Result<bool> {
        self.engine.delete_sealed_log()
    }

    fn erase_deleted_rows(&self) -> io::Result<()> {
        self.flush()?;
        self.engine.erase_deleted_rows()
    }

    fn delay(&self) -> Duration {
        self.engine.delay()
    }

    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, meta: Batch) -> io::Result<()> {
        self.flush()?;
        self.engine.replace(rows, meta)
    }

    fn free_space(&self) -> io::Result<u64> {
        self.engine.free_space()
    }

    fn close(&self) {
        // Flush even when fenced, because the fence may have been raised for a reason other than
        // the disk.
        let drained = self.drain(self.buffer.lock().take().as_mut());
        if let Err(error) = drained {
            tracing::debug!(%error, "failed to flush the write buffer: the last entries will be reapplied at the next start");
        }
        self.engine.close();
    }

    fn is_closed(&self) -> bool {
        self.engine.is_closed()
    }
}

#[cfg(test)]
mod tests;
