//! Snapshots as openraft knows them: that the state has all up to an entry, so that the log before it may go.
//!
//! The state is on the disk already, and a node that starts again goes on from it. A file of it is written only when a node that needs more
//! of the log than is left asks for one, and serves all who ask until the log no longer goes on from it. It is as large as the state: where
//! the disk has no room for it beside the reserve, that node waits.
//!
//! Invariant: the file that is written for a snapshot has at least what was announced of it, and the log goes on from there. Nothing that
//! goes wrong with a file ends the store: it is only for others.

use std::{
    fmt, io,
    ops::ControlFlow,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use openraft::RaftSnapshotBuilder;
use tokio::{
    sync::{MutexGuard, watch},
    time::Instant,
};
use tokio_util::task::TaskTracker;

use crate::{
    consensus::{
        log_store::Purged,
        type_config::{self, Snapshot, SnapshotMeta, TypeConfig},
    },
    mvcc::{self, Meta},
    record::{LogId, StoredMembership},
    snapshot::{Draft, Header, MAX_BYTES, ROW_HEADER, SnapshotFile, Vault, Writer},
    storage::{
        Engine, View,
        columns::Column,
        disk_space::{RESERVE, Room},
        format, look,
    },
};

/// How large a file would be is found out by reading the whole state: not more often than this, while there is no room for it.
const MEASURE: Duration = Duration::from_secs(60);

/// What there is of a snapshot.
#[derive(Debug, Clone)]
pub(crate) enum Image {
    /// A file.
    Written(SnapshotFile),
    /// Nothing yet: a file with all up to this entry is written once it is asked for.
    Due(Images, Option<LogId>),
}

impl Image {
    /// The file.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) async fn file(&self) -> io::Result<SnapshotFile> {
        match self {
            Self::Written(file) => Ok(file.clone()),
            Self::Due(images, last) => images.write(*last).await,
        }
    }
}

/// The snapshots of a store. Clones are the same.
#[derive(Clone)]
pub(crate) struct Images {
    engine: Arc<dyn Engine>,
    vault: Vault,
    tasks: TaskTracker,
    purged: Purged,
    settled: Arc<Mutex<Settled>>,
    /// Held while a file is written: whoever else asks gets the same. While there is no room for one: how large it would be, in bytes, and
    /// when that was found out.
    writing: Arc<tokio::sync::Mutex<Option<(u64, Instant)>>>,
    /// How many states were installed since the store was opened.
    installed: Arc<tokio::sync::Mutex<u64>>,
    room: watch::Receiver<Room>,
}

/// What of the state is on the disk, whatever happens.
#[derive(Debug, Clone)]
struct Settled {
    last: Option<LogId>,
    membership: StoredMembership,
}

impl From<&Meta> for Settled {
    fn from(meta: &Meta) -> Self {
        Self { last: meta.applied, membership: meta.membership.clone() }
    }
}

impl Images {
    /// The snapshots of a state that is settled.
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        vault: Vault,
        tasks: TaskTracker,
        purged: Purged,
        settled: &Meta,
    ) -> Self {
        let settled = Arc::new(Mutex::new(Settled::from(settled)));
        let (_, room) = watch::channel(Room::Enough);
        Self { engine, vault, tasks, purged, settled, writing: Arc::default(), installed: Arc::default(), room }
    }

    /// The same on a disk with so much room: while that is short, no file is written, whatever was given up to make some.
    pub(crate) fn with(self, room: watch::Receiver<Room>) -> Self {
        Self { room, ..self }
    }

    /// Another state is settled. One that was looked at before a newer one was installed says nothing any more.
    pub(crate) fn note(&self, settled: &Meta) {
        let mut known = self.settled.lock().unwrap_or_else(PoisonError::into_inner);
        if settled.applied >= known.last {
            *known = Settled::from(settled);
        }
    }

    /// How many states were installed. While this is held, none takes the place of the present one.
    pub(crate) async fn installed(&self) -> MutexGuard<'_, u64> {
        self.installed.lock().await
    }

    /// The newest snapshot; none of a state that is empty.
    pub(crate) fn current(&self) -> io::Result<Option<Snapshot>> {
        match self.kept() {
            Ok(Some((header, file))) => {
                return Ok(Some(Snapshot { meta: announce(&header)?, snapshot: Image::Written(file) }));
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "the file of the last Raft snapshot is of no use"),
        }
        let due = self.due()?;
        Ok(Some(due).filter(|due| due.meta.last_log_id.is_some()))
    }

    fn due(&self) -> io::Result<Snapshot> {
        let Settled { last, membership } = self.settled.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Ok(Snapshot { meta: meta(last, membership)?, snapshot: Image::Due(self.clone(), last) })
    }

    /// The file that is kept, if the log goes on from it.
    fn kept(&self) -> io::Result<Option<(Header, SnapshotFile)>> {
        let Some(file) = self.vault.current()? else { return Ok(None) };
        let (header, _) = file.read()?;
        Ok(Some((header, file)).filter(|(header, _)| header.last >= (self.purged)()))
    }

    async fn write(&self, last: Option<LogId>) -> io::Result<SnapshotFile> {
        let mut lacking = self.writing.lock().await;
        // What is wrong with the one that is kept was said when it was looked for.
        if let Ok(Some((header, file))) = self.kept()
            && header.last >= last
        {
            return Ok(file);
        }
        let short = self.room.borrow().short().is_some();
        let free = if short { 0 } else { self.engine.free()?.saturating_sub(RESERVE) };
        let known = lacking.filter(|(_, measured)| measured.elapsed() < MEASURE);
        // None is larger than what others take.
        if free < MAX_BYTES {
            let size = match known {
                Some((size, _)) => size,
                None => {
                    let engine = Arc::clone(&self.engine);
                    self.wait(move || look(&*engine, whole)).await?
                }
            };
            if free < size {
                let because =
                    format!("it would take {} MiB, and {} are free beside the reserve", size >> 20, free >> 20);
                if lacking.is_none() {
                    tracing::warn!(
                        because,
                        "no Raft snapshot is written: a node that needs one waits for room on this disk"
                    );
                }
                *lacking = known.or(Some((size, Instant::now())));
                return Err(io::Error::new(io::ErrorKind::StorageFull, because));
            }
        }
        *lacking = None;
        let (engine, vault) = (Arc::clone(&self.engine), self.vault.clone());
        let written = self.wait(move || write(&*engine, &vault)).await;
        written.inspect_err(|error| {
            if error.kind() == io::ErrorKind::FileTooLarge {
                tracing::error!(%error, "the state is too large to be sent: a node that needs all of it waits until it is smaller");
            }
        })
    }

    /// Keeps a file that has arrived whole.
    ///
    /// # Errors
    /// If it is damaged, or cannot be kept.
    pub(crate) async fn keep(&self, draft: Draft) -> io::Result<Snapshot> {
        let vault = self.vault.clone();
        let file = self.wait(move || vault.keep(draft)).await?;
        Ok(Snapshot { meta: announce(&file.read()?.0)?, snapshot: Image::Written(file) })
    }

    /// Makes the state durable, so that the log up to it may go.
    fn settle(&self) -> io::Result<()> {
        // Before, not after: more than this may be on the disk, never less.
        let meta = look(&*self.engine, |view| Meta::load(view))?;
        self.engine.settle()?;
        self.note(&meta);
        let discarded = self.kept().and_then(|kept| if kept.is_none() { self.vault.discard() } else { Ok(()) });
        if let Err(error) = discarded {
            tracing::warn!(%error, "the file of an older Raft snapshot is still there");
        }
        Ok(())
    }

    /// Does what waits for the disk where it holds up nobody.
    pub(crate) async fn wait<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if !self.vault.waits() {
            // In memory nothing does, and a simulated run must not leave its thread.
            return work();
        }
        self.tasks.spawn_blocking(work).await.map_err(|_| io::Error::other("the store stops"))?
    }
}

impl fmt::Debug for Images {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Images").field("settled", &self.settled).finish_non_exhaustive()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Images {
    type SnapshotData = Image;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let images = self.clone();
        self.wait(move || images.settle()).await?;
        self.due()
    }
}

/// How large a file of the state would be, in bytes, but for a little.
fn whole(view: &dyn View) -> io::Result<u64> {
    let mut bytes = size(view, &Column::STATE, u64::MAX)?;
    mvcc::each_present(view, &mut |key, row| {
        bytes += (ROW_HEADER + key.as_str().len() + row.value.len()) as u64;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(bytes)
}

/// How large the rows of columns are, in bytes, but for a little. What is larger than `most` is not looked at to its end.
pub(crate) fn size(view: &dyn View, columns: &[Column], most: u64) -> io::Result<u64> {
    let mut bytes = 0;
    for column in columns {
        view.scan(*column, &[], None, &mut |key, value| {
            bytes += (ROW_HEADER + key.len() + value.len()) as u64;
            Ok(if bytes > most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    Ok(bytes)
}

/// Writes one consistent state into a file: rows, applied entry and membership of the same moment.
fn write(engine: &dyn Engine, vault: &Vault) -> io::Result<SnapshotFile> {
    let draft = look(engine, |view| {
        let meta = Meta::load(view)?;
        let mut rows = meta.rows()?;
        rows.push(format::row()?);
        let header = Header { last: meta.applied, membership: meta.membership, meta: rows };
        let mut writer = Writer::new(vault.draft()?, &header)?;
        writer.state(view)?;
        writer.finish()
    })?;
    vault.keep(draft)
}

/// What openraft is told about a file.
pub(crate) fn announce(header: &Header) -> io::Result<SnapshotMeta> {
    meta(header.last, header.membership.clone())
}

fn meta(last: Option<LogId>, membership: StoredMembership) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta { last_log_id: last.map(type_config::LogId::from), last_membership: membership.restore()? })
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::NodeId;

    use super::*;
    use crate::storage::Memory;

    #[test]
    fn what_was_settled_before_a_newer_state_was_installed_does_not_hide_that() {
        let memory = Memory::new();
        let at = |index| Meta { applied: Some(LogId { term: 1, node: NodeId(1), index }), ..Meta::default() };
        let vault = Vault::memory(memory.clone());
        let images = Images::new(Arc::new(memory), vault, TaskTracker::new(), Arc::new(|| None), &at(5));
        images.note(&at(100));
        images.note(&at(7));
        assert_eq!(images.current().unwrap().unwrap().meta.last_log_id, at(100).applied.map(type_config::LogId::from));
    }
}
