//! Fenced engine: a failure raises the fence, and a raised fence rejects all reads and writes.
//!
//! Invariant: after the first failed write or corrupt read, the inner engine is not read or written
//! again.

use std::{io, sync::Arc, time::Duration};

use super::{Batch, Engine, Row, View};
use crate::{fault::Fence, storage::columns::Column};

/// An engine wrapped with a fence.
pub(crate) struct FencedEngine {
    engine: Arc<dyn Engine>,
    fence: Fence,
}

impl FencedEngine {
    pub(crate) fn new(engine: Arc<dyn Engine>, fence: Fence) -> Self {
        Self { engine, fence }
    }
}

impl Engine for FencedEngine {
    fn view(&self, visit: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()> {
        self.fence.check()?;
        self.fence.guard_read(self.engine.view(visit))
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.fence.check()?;
        self.fence.guard_write(self.engine.write(batch))
    }

    fn apply(&self, batch: Batch) -> io::Result<()> {
        self.fence.check()?;
        self.fence.guard_write(self.engine.apply(batch))
    }

    fn is_busy(&self) -> io::Result<bool> {
        self.engine.is_busy()
    }

    fn sync(&self) -> io::Result<()> {
        self.fence.check()?;
        self.fence.guard_write(self.engine.sync())
    }

    fn persist_state(&self) -> io::Result<()> {
        self.fence.check()?;
        self.fence.guard_write(self.engine.persist_state())
    }

    fn trim(&self) -> io::Result<()> {
        self.fence.check()?;
        self.fence.guard_write(self.engine.trim())
    }

    fn reclaim(&self, column: Column) -> io::Result<()> {
        self.fence.check()?;
        // A failure here loses nothing, because reclaiming writes no new data.
        self.engine.reclaim(column)
    }

    fn release_cache(&self) {
        self.engine.release_cache();
    }

    fn seal_log(&self) -> io::Result<()> {
        self.fence.check()?;
        self.engine.seal_log()
    }

    fn delete_sealed_log(&self) -> io::Result<bool> {
        self.fence.check()?;
        self.engine.delete_sealed_log()
    }

    fn erase_deleted_rows(&self) -> io::Result<()> {
        // Only the flush writes new data, so only its failure raises the fence.
        self.persist_state()?;
        self.engine.erase_deleted_rows()
    }

    fn delay(&self) -> Duration {
        self.engine.delay()
    }

    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, meta: Batch) -> io::Result<()> {
        self.fence.check()?;
        self.fence.guard_write(self.engine.replace(rows, meta))
    }

    fn free_space(&self) -> io::Result<u64> {
        self.engine.free_space()
    }

    fn close(&self) {
        self.engine.close();
    }

    fn is_closed(&self) -> bool {
        self.engine.is_closed()
    }
}
