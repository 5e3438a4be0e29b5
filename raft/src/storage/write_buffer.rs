//! An engine that is given small changes of the state together, and later than they were applied.
//!
//! To put the rows of one write into the database is most of what a leader has left to do once that write is agreed on, and its writer would
//! wait for it. Nothing depends on that: the entry is durable, and the state is not until it is settled. So the rows wait here until there are
//! some more, or until somebody looks. Nothing waits for an engine that is busy: whoever reads would have to wait for that, too.
//!
//! Invariant: nobody can tell. Whatever reads the state, settles it or changes it in another way comes after all that waits; and if that cannot be
//! written, the fence is raised before anybody sees the state without it.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::{Batch, Engine, Op, Row, View};
use crate::{integrity::fault::Fence, storage::columns::Column};

/// Less than so many bytes wait: those of some thirty small writes.
const CAPACITY: usize = 16 << 10;

/// An engine, and what it has not been given yet.
pub(crate) struct Buffered {
    engine: Arc<dyn Engine>,
    /// Is raised when what waits cannot be written: whoever meets that may only have wanted to read.
    fence: Fence,
    /// None once it is closed. Locked while it is written.
    buffer: Mutex<Option<Batch>>,
}

impl Buffered {
    pub(crate) fn new(engine: Arc<dyn Engine>, fence: Fence) -> Self {
        Self { engine, fence, buffer: Mutex::new(Some(Batch::default())) }
    }

    /// What waits, unless the state lacks what could not be written: another may have found that out a moment ago.
    fn buffer(&self) -> io::Result<MutexGuard<'_, Option<Batch>>> {
        let buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        self.fence.check().map(|()| buffer)
    }

    /// Has the engine come as far as all that was applied.
    fn flush(&self) -> io::Result<()> {
        self.drain(self.buffer()?.as_mut())
    }

    fn drain(&self, buffer: Option<&mut Batch>) -> io::Result<()> {
        match buffer.filter(|buffer| !buffer.ops.is_empty()) {
            Some(buffer) => self.fence.written(self.engine.apply(condensed(std::mem::take(buffer)))),
            None => Ok(()),
        }
    }
}

/// The same, with only the last value of each row of `sm_meta`: those are most rows of a small batch, and the same in each.
fn condensed(mut batch: Batch) -> Batch {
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

impl Engine for Buffered {
    fn view(&self, look: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()> {
        self.flush()?;
        self.engine.view(look)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        // The log does not wait for the state.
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
        // Past the buffer, so that whoever reads does not wait for it.
        self.flush()?;
        self.engine.apply(batch)
    }

    fn is_busy(&self) -> io::Result<bool> {
        self.engine.is_busy()
    }

    fn sync(&self) -> io::Result<()> {
        self.engine.sync()
    }

    fn settle(&self) -> io::Result<()> {
        self.flush()?;
        self.engine.settle()
    }

    fn trim(&self) -> io::Result<()> {
        self.engine.trim()
    }

    fn reclaim(&self, column: Column) -> io::Result<()> {
        // The log gives room back also where there is none for the state.
        if column.is_state() {
            self.flush()?;
        }
        self.engine.reclaim(column)
    }

    fn delay(&self) -> Duration {
        self.engine.delay()
    }

    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, meta: Batch) -> io::Result<()> {
        self.flush()?;
        self.engine.replace(rows, meta)
    }

    fn free(&self) -> io::Result<u64> {
        self.engine.free()
    }

    fn close(&self) {
        // Also behind a fence, which may be up for another reason than the disk.
        let drained = self.drain(self.buffer.lock().unwrap_or_else(PoisonError::into_inner).take().as_mut());
        if let Err(error) = drained {
            tracing::debug!(%error, "the last entries are applied again at the next start");
        }
        self.engine.close();
    }

    fn closed(&self) -> bool {
        self.engine.closed()
    }
}

#[cfg(test)]
mod tests;
