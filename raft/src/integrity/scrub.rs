//! Background scrub: reads all stored data to detect latent corruption before it spreads.
//!
//! The running hash covers the changes that were applied, not what is on disk now. The scrub
//! therefore cross-checks the MVCC history (`kv_hist`) against the revision index (`kv_rev`) and
//! the key count. This detects missing rows, which no checksum can.
//!
//! Invariant: a scrub modifies nothing and evicts nothing from the caches.

use std::{io, ops::ControlFlow, sync::Arc, time::Duration};

use quorate_proto::{kv::txn::Revision, limits::backoff::Backoff};
use quorate_task::{Next, Pass, PassResult, Runner, Task, TaskError};
use tokio::{runtime::Handle, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    fault::is_corruption,
    mvcc::{self, KeyCounter, KeyVersion, Meta},
    record,
    snapshot::{MAX_BYTES, SnapshotFile, SnapshotStore},
    storage::{
        Engine, View,
        columns::{self, Column},
        with_view,
    },
};

/// Interval between scrubs.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// State size in bytes at which a warning is logged. A state twice as large cannot be sent as a
/// snapshot.
const SIZE_WARNING_BYTES: u64 = MAX_BYTES / 2;

/// Bytes read between pauses. This limits a scrub to 20 MiB/s.
const THROTTLE_BYTES: usize = 1 << 20;
const THROTTLE_DELAY: Duration = Duration::from_millis(50);

/// Bytes read between progress reports, which is a few seconds on a slow disk.
const PROGRESS_BYTES: usize = 256 << 20;

/// Order-independent checksum of a set of rows. Different sets are unlikely to collide.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct RowChecksum {
    rows: u64,
    hashes: u64,
}

impl RowChecksum {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&(key.len() as u64).to_be_bytes());
        hasher.update(key);
        hasher.update(value);
        self.rows += 1;
        self.hashes = self.hashes.wrapping_add(u64::from(hasher.finalize()));
    }
}

/// Callback that receives the size of each row read. It may block, or abort the scrub by returning
/// an error.
pub(crate) type Throttle<'a> = dyn FnMut(usize) -> io::Result<()> + 'a;

/// Scrubs the store once a day, and fences it if corruption is found.
pub(crate) struct Scrub {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) snapshots: SnapshotStore,
    /// Whether the next scrub is due at once. It then skips the state, which was verified when the store was opened.
    pub(crate) follows_unclean_shutdown: bool,
    pub(crate) runner: Runner,
}

impl Task for Scrub {
    /// The reads are throttled.
    const STALL_TIMEOUT: Duration = Duration::from_hours(6);
    const RETRY: Backoff = Backoff::fixed(SCRUB_INTERVAL);

    async fn start(&mut self) -> Next {
        if self.follows_unclean_shutdown { Next::Now } else { Next::After(SCRUB_INTERVAL) }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let with_state = !std::mem::take(&mut self.follows_unclean_shutdown);
        let (engine, snapshots) = (Arc::clone(&self.engine), self.snapshots.clone());
        let shutdown = self.runner.shutdown.clone();
        let verify = move || verify_all(&*engine, &snapshots, with_state, &mut rate_limited(shutdown));
        let verified = self.runner.tracker.spawn_blocking(verify).await.map_err(|error| {
            // The text of a panic may quote stored data, so it goes only to the log.
            tracing::warn!(%error, "scrub task failed");
            TaskError::new("the scrub ended unexpectedly; see the daemon's log")
        })?;
        verified.map_err(|error| format!("failed to verify the stored data: {error}"))?;
        tracing::info!("scrub completed without finding corruption");
        Ok(Next::After(SCRUB_INTERVAL))
    }
}

/// Verifies all stored data. The state is skipped unless `with_state` is set.
///
/// # Errors
/// Fails if data is corrupt or missing, or if `throttle` aborts the scrub.
fn verify_all(
    engine: &dyn Engine,
    snapshots: &SnapshotStore,
    with_state: bool,
    throttle: &mut Throttle<'_>,
) -> io::Result<()> {
    let mut size = 0;
    with_view(engine, |view| {
        if with_state {
            verify_state(view, &mut |bytes| {
                size += bytes as u64;
                throttle(bytes)
            })?;
        }
        verify_other_columns(view, throttle)
    })?;
    if let Some(alarm) = size_warning(size) {
        tracing::warn!("{alarm}");
    }
    match snapshots.current()?.map_or(Ok(()), |file| verify_snapshot(&file, throttle)) {
        // The corrupt snapshot has been removed and logged. The remaining data is intact.
        Err(error) if is_corruption(&error) => Ok(()),
        read => read,
    }
}

/// Returns a warning if a state of `size` bytes approaches the snapshot size limit.
fn size_warning(size: u64) -> Option<String> {
    let [has, most] = [size, MAX_BYTES].map(|bytes| bytes >> 30);
    (size >= SIZE_WARNING_BYTES).then(|| {
        format!(
            "the store holds {has} GiB: at {most} GiB, new or long-absent nodes can no longer receive a snapshot; \
             delete unneeded data"
        )
    })
}

/// Returns a throttle that leaves the disk idle most of the time and aborts on shutdown.
fn rate_limited(shutdown: CancellationToken) -> impl FnMut(usize) -> io::Result<()> {
    let mut read = 0;
    move |bytes| {
        read += bytes;
        if read >= THROTTLE_BYTES {
            read = 0;
            Handle::current().block_on(shutdown.run_until_cancelled(sleep(THROTTLE_DELAY)));
        }
        if shutdown.is_cancelled() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }
}

/// Returns a throttle that never blocks and periodically reports the number of bytes read.
pub(crate) fn with_progress(mut report: impl FnMut(usize)) -> impl FnMut(usize) -> io::Result<()> {
    let (mut read, mut next) = (0, PROGRESS_BYTES);
    move |bytes| {
        read += bytes;
        if read >= next {
            report(read);
            next = read + PROGRESS_BYTES;
        }
        Ok(())
    }
}

/// Verifies every row of the state and the consistency of its column families. Returns the key
/// count, if it can be determined.
///
/// # Errors
/// Fails if data is corrupt or missing, or if `throttle` aborts the scrub.
pub(crate) fn verify_state(view: &dyn View, throttle: &mut Throttle<'_>) -> io::Result<u64> {
    let meta = Meta::load(view)?;
    let (mut versions, mut count) = (RowChecksum::default(), KeyCounter::default());
    let mut before: Vec<u8> = Vec::new();
    view.scan_verified(Column::History, &mut |key, row| {
        let version = columns::parse_version_key(key);
        let version = version.and_then(|(name, revision)| Some((columns::unescape(name)?, revision)));
        let (name, revision) = version.ok_or_else(|| record::corruption_error("invalid key in kv_hist".to_owned()))?;
        let version: Option<KeyVersion> = record::decode(row)?;
        count.add_version();
        if revision > meta.compacted {
            versions.add(&name, &revision_row(revision, version.is_none()));
        }
        // A snapshot contains the latest version of each key twice.
        let times = if name == before { 1 } else { 2 };
        before = name;
        throttle(times * (key.len() + row.len()))?;
        Ok(ControlFlow::Continue(()))
    })?;

    let mut operations = RowChecksum::default();
    view.scan_verified(Column::Revisions, &mut |key, row| {
        let (revision, _) = columns::parse_revision_key(key)
            .ok_or_else(|| record::corruption_error("invalid key in kv_rev".to_owned()))?;
        let (name, deleted, before) = mvcc::decode_operation(row)?;
        count.add_operation(deleted, before);
        if revision > meta.compacted {
            operations.add(name.as_str().as_bytes(), &revision_row(revision, deleted));
        }
        throttle(key.len() + row.len())?;
        Ok(ControlFlow::Continue(()))
    })?;
    if operations != versions {
        return Err(record::corruption_error(format!(
            "revision index does not match history: {} operations, {} versions",
            operations.rows, versions.rows
        )));
    }
    // Versions older than the last compaction may exist only in the history.
    meta.keys.map_or(Ok(()), |keys| count.check(keys))?;
    Ok(count.keys())
}

/// Reads every row of the column families that [`verify_state`] does not cover.
///
/// # Errors
/// Fails if data is corrupt, or if `throttle` aborts the scrub.
pub(crate) fn verify_other_columns(view: &dyn View, throttle: &mut Throttle<'_>) -> io::Result<()> {
    for column in Column::ALL {
        if matches!(column, Column::History | Column::Revisions) {
            continue;
        }
        view.scan_verified(column, &mut |key, row| {
            if column == Column::RaftLog {
                record::decode_checksummed::<record::Entry>(row)?;
            }
            throttle(key.len() + row.len())?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}

/// Verifies every block of a snapshot.
///
/// # Errors
/// Fails if data is corrupt, or if `throttle` aborts the scrub.
pub(crate) fn verify_snapshot(snapshot: &SnapshotFile, throttle: &mut Throttle<'_>) -> io::Result<()> {
    for index in 0..snapshot.blocks() {
        throttle(snapshot.block(index)?.len())?;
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
