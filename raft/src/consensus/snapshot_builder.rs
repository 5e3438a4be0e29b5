//! Lazy Raft snapshot builder. To openraft, a snapshot only certifies that the state is durable up
//! to an entry, so that the log before it can be purged.
//!
//! The state is already on disk, and a restarting node resumes from it. A snapshot file is written
//! only when a follower needs purged entries, and it serves all followers until none needs it
//! or the log no longer continues from it. The file is as large as the state. If it does not fit on the disk in addition
//! to the reserve, the follower waits.
//!
//! Invariant: a snapshot's file covers at least the announced entry, and the log continues from
//! there. A snapshot file error never stops the store, because only other nodes need the file.

use std::{fmt, io, ops::ControlFlow, sync::Arc, time::Duration};

use openraft::RaftSnapshotBuilder;
use parking_lot::Mutex;
use tokio::{
    sync::{MutexGuard, Notify, watch},
    time::Instant,
};
use tokio_util::task::TaskTracker;

use crate::{
    consensus::{
        log_store::PurgedReader,
        type_config::{self, Snapshot, SnapshotMeta, TypeConfig},
    },
    mvcc::{self, Meta},
    record::{LogId, StoredMembership},
    snapshot::{Header, MAX_BYTES, PartialSnapshot, ROW_HEADER, SnapshotFile, SnapshotStore, SnapshotWriter},
    storage::{
        Engine, View,
        columns::Column,
        disk_space::{DiskSpace, RESERVE},
        format, with_view,
    },
};

/// Minimum interval between size estimates while the disk is too full for a snapshot. An estimate
/// scans the whole state.
const SIZE_ESTIMATE_INTERVAL: Duration = Duration::from_secs(60);

/// A snapshot whose file may not exist yet.
#[derive(Debug, Clone)]
pub(crate) enum LazySnapshot {
    /// The file exists.
    Written(SnapshotFile),
    /// A file that covers this entry is written on first use.
    Pending(SnapshotBuilder, Option<LogId>),
}

impl LazySnapshot {
    /// Returns the file, writing it first if necessary.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) async fn file(&self) -> io::Result<SnapshotFile> {
        match self {
            Self::Written(file) => Ok(file.clone()),
            Self::Pending(builder, last) => builder.write(*last).await,
        }
    }
}

/// Builds and tracks a store's snapshots. Clones share state.
#[derive(Clone)]
pub(crate) struct SnapshotBuilder {
    engine: Arc<dyn Engine>,
    files: SnapshotStore,
    tasks: TaskTracker,
    purged: PurgedReader,
    persisted: Arc<Mutex<PersistedState>>,
    /// Held while a file is written, so that concurrent requests share it. While space is lacking,
    /// holds the estimated size in bytes and the time of the estimate.
    writing: Arc<tokio::sync::Mutex<Option<(u64, Instant)>>>,
    /// Number of snapshots installed since the store was opened.
    installed: Arc<tokio::sync::Mutex<u64>>,
    disk_space: watch::Receiver<DiskSpace>,
    /// Notified when a file has been written or received.
    pub(crate) saved: Arc<Notify>,
}

/// The position up to which the state is durable.
#[derive(Debug, Clone)]
struct PersistedState {
    last: Option<LogId>,
    membership: StoredMembership,
}

impl From<&Meta> for PersistedState {
    fn from(meta: &Meta) -> Self {
        Self { last: meta.applied, membership: meta.membership.clone() }
    }
}

impl SnapshotBuilder {
    /// Creates a builder for a state that is already persisted.
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        files: SnapshotStore,
        tasks: TaskTracker,
        purged: PurgedReader,
        persisted: &Meta,
    ) -> Self {
        let persisted = Arc::new(Mutex::new(PersistedState::from(persisted)));
        let (_, disk_space) = watch::channel(DiskSpace::Enough);
        Self {
            engine,
            files,
            tasks,
            purged,
            persisted,
            writing: Arc::default(),
            installed: Arc::default(),
            disk_space,
            saved: Arc::default(),
        }
    }

    /// Sets the disk space monitor. No file is written while space is low, even if emergency
    /// measures have freed some.
    pub(crate) fn with_disk_space(self, disk_space: watch::Receiver<DiskSpace>) -> Self {
        Self { disk_space, ..self }
    }

    /// Records a newly persisted state. A state read before a newer snapshot was installed is
    /// ignored.
    pub(crate) fn record_persisted(&self, persisted: &Meta) {
        let mut known = self.persisted.lock();
        if persisted.applied >= known.last {
            *known = PersistedState::from(persisted);
        }
    }

    /// Locks the count of installed snapshots. No snapshot replaces the state while the guard is
    /// held.
    pub(crate) async fn installed(&self) -> MutexGuard<'_, u64> {
        self.installed.lock().await
    }

    /// Returns the newest snapshot, or `None` if the state is empty.
    pub(crate) fn current(&self) -> io::Result<Option<Snapshot>> {
        match self.usable_file() {
            Ok(Some((header, file))) => {
                return Ok(Some(Snapshot { meta: snapshot_meta(&header)?, snapshot: LazySnapshot::Written(file) }));
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "the last Raft snapshot file is unusable"),
        }
        let pending = self.pending_snapshot()?;
        Ok(Some(pending).filter(|pending| pending.meta.last_log_id.is_some()))
    }

    fn pending_snapshot(&self) -> io::Result<Snapshot> {
        let PersistedState { last, membership } = self.persisted.lock().clone();
        Ok(Snapshot { meta: meta(last, membership)?, snapshot: LazySnapshot::Pending(self.clone(), last) })
    }

    /// Returns the stored file, if the log continues from it.
    pub(crate) fn usable_file(&self) -> io::Result<Option<(Header, SnapshotFile)>> {
        let Some(file) = self.files.current()? else { return Ok(None) };
        let (header, _) = file.read()?;
        Ok(Some((header, file)).filter(|(header, _)| header.last >= (self.purged)()))
    }

    async fn write(&self, last: Option<LogId>) -> io::Result<SnapshotFile> {
        let mut shortfall = self.writing.lock().await;
        // `current` has already logged any error with the stored file.
        if let Ok(Some((header, file))) = self.usable_file()
            && header.last >= last
        {
            return Ok(file);
        }
        let short = self.disk_space.borrow().shortage().is_some();
        let free = if short { 0 } else { self.engine.free_space()?.saturating_sub(RESERVE) };
        let known = shortfall.filter(|(_, measured)| measured.elapsed() < SIZE_ESTIMATE_INTERVAL);
        // No snapshot exceeds the size that receivers accept.
        if free < MAX_BYTES {
            let size = match known {
                Some((size, _)) => size,
                None => {
                    let engine = Arc::clone(&self.engine);
                    self.run_blocking(move || with_view(&*engine, estimate_snapshot_size)).await?
                }
            };
            if free < size {
                let because = format!(
                    "the snapshot needs {} MiB, but only {} MiB are free beyond the reserve",
                    size >> 20,
                    free >> 20
                );
                if shortfall.is_none() {
                    tracing::warn!(
                        because,
                        "not enough disk space to write a Raft snapshot: followers that need one must wait"
                    );
                }
                *shortfall = known.or(Some((size, Instant::now())));
                return Err(io::Error::new(io::ErrorKind::StorageFull, because));
            }
        }
        *shortfall = None;
        let (engine, files) = (Arc::clone(&self.engine), self.files.clone());
        let written = self.run_blocking(move || write(&*engine, &files)).await;
        self.saved.notify_one();
        written.inspect_err(|error| {
            if error.kind() == io::ErrorKind::FileTooLarge {
                tracing::error!(%error, "the state is too large for a Raft snapshot: followers that need one must wait until it shrinks");
            }
        })
    }

    /// Stores a completely received snapshot file.
    ///
    /// # Errors
    /// Fails if the file is corrupt or cannot be stored.
    pub(crate) async fn save_received(&self, draft: PartialSnapshot) -> io::Result<Snapshot> {
        let files = self.files.clone();
        let file = self.run_blocking(move || files.save(draft)).await?;
        self.saved.notify_one();
        Ok(Snapshot { meta: snapshot_meta(&file.read()?.0)?, snapshot: LazySnapshot::Written(file) })
    }

    /// Deletes the snapshot file, after waiting for one that is being written. The next follower
    /// that needs a snapshot gets a new one.
    pub(crate) async fn discard_file(&self) -> io::Result<()> {
        let _writing = self.writing.lock().await;
        let files = self.files.clone();
        self.run_blocking(move || files.discard()).await
    }

    /// Makes the state durable, so that the log up to it can be purged.
    fn persist_state(&self) -> io::Result<()> {
        // Read the position before persisting, so that the disk holds at least this much.
        let meta = with_view(&*self.engine, |view| Meta::load(view))?;
        self.engine.persist_state()?;
        self.record_persisted(&meta);
        let discarded = self.usable_file().and_then(|file| if file.is_none() { self.files.discard() } else { Ok(()) });
        if let Err(error) = discarded {
            tracing::warn!(%error, "failed to remove an old Raft snapshot file");
        }
        Ok(())
    }

    /// Runs blocking disk work off the async runtime.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if !self.files.is_blocking() {
            // In-memory storage never blocks, and a simulation must stay on its thread.
            return work();
        }
        self.tasks.spawn_blocking(work).await.map_err(|_| io::Error::other("the store is shutting down"))?
    }
}

impl fmt::Debug for SnapshotBuilder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("SnapshotBuilder").field("persisted", &self.persisted).finish_non_exhaustive()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = LazySnapshot;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let builder = self.clone();
        self.run_blocking(move || builder.persist_state()).await?;
        self.pending_snapshot()
    }
}

/// Estimates the size of a snapshot file, in bytes.
fn estimate_snapshot_size(view: &dyn View) -> io::Result<u64> {
    let mut bytes = estimate_size(view, &Column::STATE, u64::MAX)?;
    mvcc::for_each_current(view, &mut |key, row| {
        bytes += (ROW_HEADER + key.as_str().len() + row.value.len()) as u64;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(bytes)
}

/// Estimates the size of the columns' rows, in bytes. The scan of a column stops once the total
/// exceeds `limit`.
pub(crate) fn estimate_size(view: &dyn View, columns: &[Column], limit: u64) -> io::Result<u64> {
    let mut bytes = 0;
    for column in columns {
        view.scan(*column, &[], None, &mut |key, value| {
            bytes += (ROW_HEADER + key.len() + value.len()) as u64;
            Ok(if bytes > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    Ok(bytes)
}

/// Writes a snapshot file whose rows, applied entry and membership come from one consistent view.
fn write(engine: &dyn Engine, files: &SnapshotStore) -> io::Result<SnapshotFile> {
    let draft = with_view(engine, |view| {
        let meta = Meta::load(view)?;
        let mut rows = meta.rows()?;
        rows.push(format::row()?);
        let header = Header { last: meta.applied, membership: meta.membership, meta: rows };
        let mut writer = SnapshotWriter::new(files.begin()?, &header)?;
        writer.write_state(view)?;
        writer.finish()
    })?;
    files.save(draft)
}

/// Builds openraft's snapshot metadata from a file header.
pub(crate) fn snapshot_meta(header: &Header) -> io::Result<SnapshotMeta> {
    meta(header.last, header.membership.clone())
}

fn meta(last: Option<LogId>, membership: StoredMembership) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta { last_log_id: last.map(type_config::LogId::from), last_membership: membership.into_openraft()? })
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::NodeId;

    use super::*;
    use crate::storage::MemoryEngine;

    #[test]
    fn stale_persisted_state_does_not_hide_installed_one() {
        let memory = MemoryEngine::new();
        let at = |index| Meta { applied: Some(LogId { term: 1, node: NodeId(1), index }), ..Meta::default() };
        let files = SnapshotStore::memory(memory.clone());
        let builder = SnapshotBuilder::new(Arc::new(memory), files, TaskTracker::new(), Arc::new(|| None), &at(5));
        builder.record_persisted(&at(100));
        builder.record_persisted(&at(7));
        assert_eq!(builder.current().unwrap().unwrap().meta.last_log_id, at(100).applied.map(type_config::LogId::from));
    }
}
