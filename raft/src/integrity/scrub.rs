//! Reads everything a store keeps, and compares what must agree: damage that nobody happens to read is found before it spreads.
//!
//! The running hash covers what was applied, not what became of it on the disk. So the history (`kv_hist`) is compared with the order of its
//! revisions (`kv_rev`), and with how many keys there are: rows that were lost whole, which no checksum sees, leave a difference.
//!
//! Invariant: a scrub changes nothing; what it reads does not push anything out of the caches.

use std::{io, ops::ControlFlow, sync::Arc, time::Duration};

use quorate_proto::kv::txn::Revision;
use tokio::{runtime::Handle, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    integrity::fault::is_damage,
    mvcc::{self, Count, Current, Meta},
    record,
    snapshot::{MAX_BYTES, SnapshotFile, Vault},
    storage::{
        Engine, View,
        columns::{self, Column},
        look,
    },
};

/// How often everything is read.
const EVERY: Duration = Duration::from_secs(24 * 3600);

/// The log says so of a state that has come to so many bytes: one that is twice as large is sent to nobody.
const LARGE: u64 = MAX_BYTES / 2;

/// After so many bytes a scrub lets others go first: it reads at most 20 MiB a second.
const STEP: usize = 1 << 20;
const PAUSE: Duration = Duration::from_millis(50);

/// Whoever waits until all is read is told how far that has come each time after so many bytes: some seconds on a slow disk.
const TOLD: usize = 256 << 20;

/// Rows, however many: two sums are equal if their rows are, and hardly otherwise. The order does not matter.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Sum {
    rows: u64,
    hashes: u64,
}

impl Sum {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&(key.len() as u64).to_be_bytes());
        hasher.update(key);
        hasher.update(value);
        self.rows += 1;
        self.hashes = self.hashes.wrapping_add(u64::from(hasher.finalize()));
    }
}

/// What is called with the bytes of each row that was read: it may wait, or end the scrub by an error.
pub(crate) type Pace<'a> = dyn FnMut(usize) -> io::Result<()> + 'a;

/// Reads everything once a day; what it finds raises the fence. After a process was killed it begins at once, with all but the state: that was
/// read before the store was opened.
pub(crate) async fn keep(
    engine: Arc<dyn Engine>,
    vault: Vault,
    mut killed: bool,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) {
    let mut pause = if killed { Duration::ZERO } else { EVERY };
    while shutdown.run_until_cancelled(sleep(pause)).await.is_some() {
        pause = EVERY;
        let with_state = !std::mem::take(&mut killed);
        let (engine, vault, shutdown) = (Arc::clone(&engine), vault.clone(), shutdown.clone());
        let read = tasks.spawn_blocking(move || all(&*engine, &vault, with_state, &mut gently(shutdown))).await;
        match read {
            Ok(Ok(())) => tracing::info!("everything that is kept was read, and is whole"),
            Ok(Err(error)) => tracing::warn!(%error, "what is kept was not read to its end"),
            Err(error) => tracing::warn!(%error, "the scrub ended"),
        }
    }
}

/// Checks everything, or all but the state.
///
/// # Errors
/// If something is damaged or missing, or the pace ends it.
fn all(engine: &dyn Engine, vault: &Vault, with_state: bool, pace: &mut Pace<'_>) -> io::Result<()> {
    let mut size = 0;
    look(engine, |view| {
        if with_state {
            state(view, &mut |bytes| {
                size += bytes as u64;
                pace(bytes)
            })?;
        }
        rest(view, pace)
    })?;
    if let Some(alarm) = too_large(size) {
        tracing::warn!("{alarm}");
    }
    match vault.current()?.map_or(Ok(()), |kept| snapshot(&kept, pace)) {
        // It was removed, and said so. All that is kept is whole.
        Err(error) if is_damage(&error) => Ok(()),
        read => read,
    }
}

/// What is to be said of a state of so many bytes, if anything.
fn too_large(size: u64) -> Option<String> {
    let [has, most] = [size, MAX_BYTES].map(|bytes| bytes >> 30);
    (size >= LARGE).then(|| {
        format!(
            "the state has {has} GiB: with {most} GiB, no node gets it any more that is new or was away for long; delete what is not needed"
        )
    })
}

/// A pace that leaves the disk to others most of the time, and ends with the store.
fn gently(shutdown: CancellationToken) -> impl FnMut(usize) -> io::Result<()> {
    let mut read = 0;
    move |bytes| {
        read += bytes;
        if read >= STEP {
            read = 0;
            Handle::current().block_on(shutdown.run_until_cancelled(sleep(PAUSE)));
        }
        if shutdown.is_cancelled() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }
}

/// A pace that holds up nothing, and tells now and then how many bytes were read.
pub(crate) fn telling(mut tell: impl FnMut(usize)) -> impl FnMut(usize) -> io::Result<()> {
    let (mut read, mut next) = (0, TOLD);
    move |bytes| {
        read += bytes;
        if read >= next {
            tell(read);
            next = read + TOLD;
        }
        Ok(())
    }
}

/// Checks the state: every row of it, and that its columns agree. How many keys there are, if that can be said.
///
/// # Errors
/// If something is damaged or missing, or the pace ends it.
pub(crate) fn state(view: &dyn View, pace: &mut Pace<'_>) -> io::Result<Option<u64>> {
    let meta = Meta::load(view)?;
    let (mut versions, mut count) = (Sum::default(), Count::default());
    let mut before: Vec<u8> = Vec::new();
    view.sweep(Column::History, &mut |key, row| {
        let version = columns::version_of(key);
        let version = version.and_then(|(name, revision)| Some((columns::unescape(name)?, revision)));
        let (name, revision) = version.ok_or_else(|| record::damaged("a key of kv_hist".to_owned()))?;
        let version: Option<Current> = record::decode(row)?;
        count.version();
        if revision > meta.compacted {
            versions.add(&name, &revision_row(revision, version.is_none()));
        }
        // Whoever is sent the state is sent the newest version twice.
        let times = if name == before { 1 } else { 2 };
        before = name;
        pace(times * (key.len() + row.len()))?;
        Ok(ControlFlow::Continue(()))
    })?;

    let mut operations = Sum::default();
    view.sweep(Column::Revisions, &mut |key, row| {
        let (revision, _) = columns::revision_of(key).ok_or_else(|| record::damaged("a key of kv_rev".to_owned()))?;
        let (name, deleted, before) = mvcc::operation(row)?;
        count.operation(deleted, before);
        if revision > meta.compacted {
            operations.add(name.as_str().as_bytes(), &revision_row(revision, deleted));
        }
        pace(key.len() + row.len())?;
        Ok(ControlFlow::Continue(()))
    })?;
    if operations != versions {
        return Err(record::damaged(format!(
            "the revisions have {} operations, the history {} versions, or other ones",
            operations.rows, versions.rows
        )));
    }
    // What is older than the last compaction may be in the history alone.
    meta.keys.map_or(Ok(()), |keys| count.check(keys))?;
    Ok(count.keys())
}

/// Reads every row of the columns that [`state`] does not.
///
/// # Errors
/// If something is damaged, or the pace ends it.
pub(crate) fn rest(view: &dyn View, pace: &mut Pace<'_>) -> io::Result<()> {
    for column in Column::ALL {
        if matches!(column, Column::History | Column::Revisions) {
            continue;
        }
        view.sweep(column, &mut |key, row| {
            if column == Column::RaftLog {
                record::unseal::<record::Entry>(row)?;
            }
            pace(key.len() + row.len())?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}

/// Reads every block of a snapshot.
///
/// # Errors
/// If something is damaged, or the pace ends it.
pub(crate) fn snapshot(snapshot: &SnapshotFile, pace: &mut Pace<'_>) -> io::Result<()> {
    for index in 0..snapshot.blocks() {
        pace(snapshot.block(index)?.len())?;
    }
    snapshot.verify().map(drop)
}

fn revision_row(revision: Revision, deleted: bool) -> [u8; 9] {
    let mut row = [u8::from(deleted); 9];
    row[..8].copy_from_slice(&revision.0.to_be_bytes());
    row
}

#[cfg(test)]
mod tests;
