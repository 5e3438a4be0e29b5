//! Rows in memory, on two planes: what there is, and what of it a power cut would leave. It can be as slow, as full and as broken as a
//! disk.
//!
//! Invariant: log and state of what a power cut leaves are each as they were at some moment, whichever was the later one.

use std::{
    io,
    ops::ControlFlow,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use imbl::OrdMap;

use super::{Batch, Each, Engine, Op, Row, View};
use crate::{
    snapshot::SnapshotFile,
    storage::columns::{self, Column},
};

type Rows = OrdMap<(Column, Bytes), Bytes>;

/// All rows. Clones share them.
#[derive(Clone, Default)]
struct Plane {
    log: Rows,
    state: Rows,
}

/// A store's rows in memory, for the simulator. Clones are the same storage.
#[derive(Clone, Default)]
pub struct Memory(Arc<Mutex<Planes>>);

struct Planes {
    present: Plane,
    /// The log as of the last sync, the state as of when it was settled.
    durable: Plane,
    /// What the batches since the last sync made of all, one by one: the disk may have log or state by itself.
    unsynced: Vec<Plane>,
    /// Whether the next sync is of the state, too: some of it went with the log.
    both: bool,
    snapshot: Option<SnapshotFile>,
    free: u64,
    broken: Option<io::ErrorKind>,
    syncs: u64,
    trouble: Trouble,
}

impl Default for Planes {
    fn default() -> Self {
        Self {
            present: Plane::default(),
            durable: Plane::default(),
            unsynced: Vec::new(),
            both: false,
            snapshot: None,
            free: u64::MAX,
            broken: None,
            syncs: 0,
            trouble: Trouble::default(),
        }
    }
}

/// What is wrong with a simulated disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Trouble {
    /// How long a sync takes.
    pub delay: Duration,
    /// The next sync fails, and nobody knows what it left on the disk.
    pub sync_fails: bool,
    /// There is no room: whatever would be written is refused.
    pub full: bool,
    /// Nothing can be read.
    pub unreadable: bool,
}

impl Memory {
    /// Empty storage.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// What a power cut leaves: a new storage with all that is durable. Whoever still writes to the old one writes to no avail.
    #[must_use]
    pub fn crash(&self) -> Self {
        self.crash_keeping(0, 0)
    }

    /// What a power cut leaves if so many of the batches since the last sync had reached the disk all the same, the oldest first: of the log,
    /// and of the state.
    #[must_use]
    pub fn crash_keeping(&self, log: usize, state: usize) -> Self {
        let planes = self.planes();
        let kept = |batches: usize| {
            let kept = batches.checked_sub(1).and_then(|last| planes.unsynced.get(last).or(planes.unsynced.last()));
            kept.unwrap_or(&planes.durable)
        };
        let durable = Plane { log: kept(log).log.clone(), state: kept(state).state.clone() };
        let (snapshot, free) = (planes.snapshot.clone(), planes.free);
        let planes = Planes { present: durable.clone(), durable, snapshot, free, ..Planes::default() };
        Self(Arc::new(Mutex::new(planes)))
    }

    /// How many batches there were since the last sync.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.planes().unsynced.len()
    }

    /// From now on the disk is like this.
    pub fn set_trouble(&self, trouble: Trouble) {
        self.planes().trouble = trouble;
    }

    /// How much room this storage says it has left, in bytes. As much as can be said, unless it is told.
    pub fn set_free(&self, bytes: u64) {
        self.planes().free = bytes;
    }

    /// Makes every sync fail from now on; what was written since the last one is in doubt.
    pub fn break_syncs(&self, how: io::ErrorKind) {
        self.planes().broken = Some(how);
    }

    /// How often a sync was tried.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.planes().syncs
    }

    pub(crate) fn keep(&self, snapshot: Option<SnapshotFile>) {
        self.planes().snapshot = snapshot;
    }

    pub(crate) fn kept(&self) -> Option<SnapshotFile> {
        self.planes().snapshot.clone()
    }

    fn planes(&self) -> MutexGuard<'_, Planes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Engine for Memory {
    fn view(&self, look: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()> {
        let plane = {
            let planes = self.planes();
            if planes.trouble.unreadable {
                return Err(io::Error::other("the simulated disk cannot be read"));
            }
            planes.present.clone()
        };
        look(&plane)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        let mut planes = self.planes();
        planes.both |= batch.ops.iter().any(|op| op.column().is_state());
        planes.change(batch)
    }

    fn apply(&self, batch: Batch) -> io::Result<()> {
        self.planes().change(batch)
    }

    fn is_busy(&self) -> io::Result<bool> {
        Ok(!self.delay().is_zero())
    }

    fn sync(&self) -> io::Result<()> {
        let mut planes = self.planes();
        planes.flush()?;
        planes.unsynced.clear();
        planes.durable.log = planes.present.log.clone();
        if std::mem::take(&mut planes.both) {
            planes.durable.state = planes.present.state.clone();
        }
        Ok(())
    }

    fn settle(&self) -> io::Result<()> {
        let mut planes = self.planes();
        planes.room()?;
        planes.flush()?;
        let state = planes.present.state.clone();
        // The disk does not go back to an older one.
        planes.unsynced.iter_mut().for_each(|plane| plane.state = state.clone());
        planes.durable.state = state;
        Ok(())
    }

    fn trim(&self) -> io::Result<()> {
        Ok(())
    }

    fn reclaim(&self, _: Column) -> io::Result<()> {
        Ok(())
    }

    fn delay(&self) -> Duration {
        self.planes().trouble.delay
    }

    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, meta: Batch) -> io::Result<()> {
        let mut planes = self.planes();
        planes.room()?;
        let mut next = planes.present.clone();
        next.state = next.state.into_iter().filter(|((column, _), _)| !Column::STATE.contains(column)).collect();
        for row in rows {
            let Row { column, key, value } = row?;
            next.state.insert((column, Bytes::from(key)), value);
        }
        meta.ops.into_iter().for_each(|op| next.change(op));
        planes.durable = next.clone();
        planes.present = next;
        planes.unsynced.clear();
        planes.both = false;
        Ok(())
    }

    fn free(&self) -> io::Result<u64> {
        Ok(self.planes().free)
    }

    fn close(&self) {}

    fn closed(&self) -> bool {
        true
    }
}

impl Planes {
    fn room(&self) -> io::Result<()> {
        if self.trouble.full {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full"));
        }
        Ok(())
    }

    fn change(&mut self, batch: Batch) -> io::Result<()> {
        self.room()?;
        batch.ops.into_iter().for_each(|op| self.present.change(op));
        self.unsynced.push(self.present.clone());
        Ok(())
    }

    /// Waits for the disk.
    fn flush(&mut self) -> io::Result<()> {
        self.syncs += 1;
        if let Some(how) = self.broken {
            return Err(how.into());
        }
        if self.trouble.sync_fails {
            return Err(io::Error::other("the simulated disk failed to sync"));
        }
        Ok(())
    }
}

impl Plane {
    const fn rows(&self, column: Column) -> &Rows {
        if column.is_state() { &self.state } else { &self.log }
    }

    fn change(&mut self, op: Op) {
        let rows = if op.column().is_state() { &mut self.state } else { &mut self.log };
        match op {
            Op::Put(column, key, value) => {
                rows.insert((column, Bytes::from(key)), value);
            }
            Op::Delete(column, key) => {
                rows.remove(&(column, Bytes::from(key)));
            }
            Op::DeleteRange(column, from, to) => {
                let range = (column, Bytes::from(from))..(column, Bytes::from(to));
                let keys: Vec<_> = rows.range(range).map(|(key, _)| key.clone()).collect();
                for key in keys {
                    rows.remove(&key);
                }
            }
        }
    }
}

impl View for Plane {
    fn get(&self, column: Column, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.rows(column).get(&(column, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>, each: &mut Each<'_>) -> io::Result<()> {
        for ((at, key), value) in self.rows(column).range((column, Bytes::copy_from_slice(from))..) {
            if *at != column || to.is_some_and(|to| key.as_ref() >= to) {
                break;
            }
            if each(key, value)? == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }

    fn version(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let mut found = None;
        self.scan(Column::History, key, None, &mut |at, row| {
            if columns::version_prefix(at) == columns::version_prefix(key) {
                found = Some(Bytes::copy_from_slice(row));
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    fn sweep(&self, column: Column, each: &mut Each<'_>) -> io::Result<()> {
        self.scan(column, &[], None, each)
    }
}
