//! Watches: deliver every change in order, from any revision that has not been compacted.
//!
//! Watches are pull-based. Each remembers the last revision that it delivered and continues from
//! there, using the in-memory buffer of recent changes or else the MVCC history. A slow watch
//! therefore costs nothing and misses nothing. If it falls behind the compaction point, it ends and
//! reports the revision to restart from.
//!
//! Invariant: each revision is delivered atomically, exactly once and in order.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use quorate_proto::kv::{
    lease::LeaseId,
    txn::{Change, Revision},
    watch::{Event, Update, WatchFrom, WatchSpec},
};
use thiserror::Error;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    integrity::state_hash::HashHistory,
    mvcc::{self, ApplyResult, LeaseRow, MAX_RECENT_BYTES, MIN_REVISION_BUMP, Replay},
    record::LogId,
    storage::{Engine, with_view},
    testing::mutants::{self, Mutant},
};

mod range;
mod shared_update;

use self::shared_update::SharedRevision;
pub use range::{RangeWatch, RangeWatchEvent};
pub use shared_update::SharedUpdate;

/// Approximate bytes that a watch fetches at a time. An abandoned watch pins no more memory than
/// this.
const FETCH_BYTES: usize = 128 << 10;

/// The apply progress of this node's state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    pub(crate) applied: Option<LogId>,
    pub(crate) revision: Revision,
    pub(crate) hash: u32,
    /// The oldest readable revision.
    pub(crate) compacted: Revision,
    /// The number of completed requests.
    pub(crate) completed_requests: u64,
}

/// An error that ends a watch.
#[derive(Debug, Error)]
pub enum WatchError {
    /// The requested revision has been compacted. Relist, and watch from the revision of the list.
    #[error("revisions up to {oldest} are compacted")]
    Compacted {
        /// The oldest revision to watch from.
        oldest: Revision,
    },
    /// The start revision is too far ahead to come from this store, so the watch would never
    /// deliver anything.
    #[error("revision {asked} is too far in the future: the store is at {at}")]
    FutureRevision {
        /// The requested revision.
        asked: Revision,
        /// The latest revision.
        at: Revision,
    },
    /// The store was shut down.
    #[error("the store has stopped")]
    Stopped,
    /// Reading from storage failed.
    #[error("failed to read the store")]
    Storage(#[source] io::Error),
}

/// Publishes the changes that the state machine has applied to watches and other subscribers.
pub(crate) struct Feed {
    recent: Mutex<RecentRevisions>,
    leases: watch::Sender<Leases>,
    hashes: Mutex<HashHistory>,
    outdated: AtomicU64,
    written: AtomicU64,
    /// Cloned by each watch that wants previous values, so its reference count shows whether any
    /// does.
    previous: Arc<()>,
    progress: watch::Sender<Progress>,
    /// A separate channel for the compaction revision, so that writes do not wake its subscribers.
    compacted: watch::Sender<Revision>,
}

/// All leases, by ID.
pub(crate) type Leases = BTreeMap<LeaseId, LeaseRow>;

#[derive(Default)]
struct RecentRevisions {
    revisions: VecDeque<Arc<SharedRevision>>,
    bytes: usize,
    /// Buffered revisions up to this one may lack previous values.
    without_previous: Revision,
}

impl Feed {
    pub(crate) fn new(progress: Progress, leases: Leases) -> Self {
        Self {
            recent: Mutex::default(),
            leases: watch::Sender::new(leases),
            hashes: Mutex::new(HashHistory::starting_at(progress.revision, progress.hash)),
            outdated: AtomicU64::new(0),
            written: AtomicU64::new(0),
            previous: Arc::default(),
            progress: watch::Sender::new(progress),
            compacted: watch::Sender::new(progress.compacted),
        }
    }

    /// Subscribes to the apply progress.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Returns the current apply progress.
    pub(crate) fn current_progress(&self) -> Progress {
        *self.progress.borrow()
    }

    /// Subscribes to the oldest readable revision. Only a compaction wakes the subscriber.
    pub(crate) fn compacted(&self) -> watch::Receiver<Revision> {
        self.compacted.subscribe()
    }

    /// Subscribes to the leases. They are at least as recent as any progress observed earlier.
    pub(crate) fn leases(&self) -> watch::Receiver<Leases> {
        self.leases.subscribe()
    }

    /// Returns whether any watch wants previous values. A watch that starts later reads the missing
    /// ones from the store.
    pub(crate) fn wants_previous(&self) -> bool {
        Arc::strong_count(&self.previous) > 1
    }

    /// Publishes a batch that has already been written to the store.
    pub(crate) fn publish(&self, applied: ApplyResult, progress: Progress) {
        {
            let mut recent = self.recent.lock();
            if applied.overflowed {
                // The buffer must not have gaps.
                *recent = RecentRevisions::default();
                self.written.fetch_add(MAX_RECENT_BYTES as u64, Ordering::Relaxed);
            }
            recent.without_previous = recent.without_previous.max(applied.previous_omitted_until);
            for update in applied.updates {
                let shared = SharedRevision::new(update);
                recent.bytes += shared.weight();
                self.written.fetch_add(shared.weight() as u64, Ordering::Relaxed);
                recent.revisions.push_back(Arc::new(shared));
            }
            while recent.bytes > MAX_RECENT_BYTES
                && let Some(oldest) = recent.revisions.pop_front()
            {
                recent.bytes -= oldest.weight();
            }
        }
        if !applied.leases.is_empty() {
            self.leases.send_modify(|leases| {
                for (lease, row) in applied.leases {
                    match row {
                        Some(row) => leases.insert(lease, row),
                        None => leases.remove(&lease),
                    };
                }
            });
        }
        self.hashes.lock().add(applied.hashes);
        self.outdated.fetch_add(applied.superseded_bytes, Ordering::Relaxed);
        self.send_progress(progress);
    }

    /// Clears the buffer after a snapshot has replaced the state.
    pub(crate) fn reset(&self, progress: Progress, leases: Leases) {
        if !mutants::is(Mutant::GapAfterSnapshot) {
            *self.recent.lock() = RecentRevisions::default();
        }
        self.leases.send_replace(leases);
        *self.hashes.lock() = HashHistory::starting_at(progress.revision, progress.hash);
        self.send_progress(progress);
    }

    fn send_progress(&self, progress: Progress) {
        self.progress.send_replace(progress);
        let compacted = progress.compacted;
        self.compacted.send_if_modified(|before| std::mem::replace(before, compacted) != compacted);
    }

    /// Returns the bytes of values that were replaced or deleted since the store was opened.
    pub(crate) fn outdated(&self) -> u64 {
        self.outdated.load(Ordering::Relaxed)
    }

    /// Returns the approximate bytes of all changes since the store was opened.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Drops the buffered revisions up to `upto`. A watch that still needs them reads the MVCC history.
    pub(crate) fn release_revisions(&self, upto: Revision) {
        let mut recent = self.recent.lock();
        while let Some(oldest) = recent.revisions.pop_front_if(|oldest| oldest.revision() <= upto) {
            recent.bytes -= oldest.weight();
        }
        recent.revisions.shrink_to_fit();
    }

    /// Returns the latest revision and the state hash at that revision.
    pub(crate) fn newest_hash(&self) -> Option<(Revision, u32)> {
        self.hashes.lock().newest()
    }

    /// Returns the state hash at a revision, if it is recent enough.
    pub(crate) fn hash_at(&self, revision: Revision) -> Option<u32> {
        self.hashes.lock().at(revision)
    }

    /// Returns about `max_bytes` of revisions after `after`, and at least one revision. Returns
    /// `None` if they are not buffered, or lack the previous values that `previous` requests.
    fn recent(&self, after: Revision, max_bytes: usize, previous: bool) -> Option<VecDeque<Arc<SharedRevision>>> {
        let recent = self.recent.lock();
        if previous && after < recent.without_previous {
            return None;
        }
        let oldest = recent.revisions.front()?.revision();
        let skip = after.0.checked_add(u64::from(!mutants::is(Mutant::DuplicateEvent)))?.checked_sub(oldest.0)?;
        let newer = recent.revisions.iter().skip(usize::try_from(skip).ok()?);
        let mut bytes = 0;
        let found: VecDeque<_> = newer
            .take_while(|shared| {
                let more = bytes == 0 || bytes < max_bytes;
                bytes += shared.weight();
                more
            })
            .cloned()
            .collect();
        Some(found).filter(|found| !found.is_empty())
    }
}

/// Iterates over revisions in order.
struct Cursor {
    feed: Arc<Feed>,
    engine: Arc<dyn Engine>,
    progress: watch::Receiver<Progress>,
    stopped: CancellationToken,
    /// The watch's spec, if it wants previous values.
    previous: Option<WatchSpec>,
    /// Makes the state machine publish previous values from the next entries on, so that a
    /// compaction cannot remove them first.
    _previous_guard: Option<Arc<()>>,
    delivered: Revision,
    ready: VecDeque<Arc<SharedRevision>>,
}

impl Cursor {
    fn new(
        feed: Arc<Feed>,
        engine: Arc<dyn Engine>,
        stopped: CancellationToken,
        from: WatchFrom,
        previous: Option<WatchSpec>,
    ) -> Result<Self, WatchError> {
        let previous_guard = previous.is_some().then(|| Arc::clone(&feed.previous));
        let meta = with_view(&*engine, |view| mvcc::Meta::load(view)).map_err(WatchError::Storage)?;
        let from = match from {
            // Use the stored revision, not the published one, which may already be compacted.
            WatchFrom::Now => meta.revision,
            WatchFrom::After(revision) => revision,
        };
        let from = if mutants::is(Mutant::CompactionUnsaid) { from.max(meta.compacted) } else { from };
        if from < meta.compacted {
            let oldest = if mutants::is(Mutant::CompactionOverstated) { meta.revision } else { meta.compacted };
            return Err(WatchError::Compacted { oldest });
        }
        // A watch that starts slightly ahead waits, as in etcd. A revision this far ahead comes
        // from another survivor that was recovered by mistake.
        if from.0.saturating_sub(meta.revision.0) > MIN_REVISION_BUMP {
            return Err(WatchError::FutureRevision { asked: from, at: meta.revision });
        }
        let progress = feed.progress();
        let from = if mutants::is(Mutant::EventsEarly) { from.min(meta.revision) } else { from };
        Ok(Self {
            feed,
            engine,
            progress,
            stopped,
            previous,
            _previous_guard: previous_guard,
            delivered: from,
            ready: VecDeque::new(),
        })
    }

    async fn next(&mut self) -> Result<Arc<SharedRevision>, WatchError> {
        loop {
            if let Some(shared) = self.ready.pop_front() {
                self.delivered = shared.revision();
                return Ok(shared);
            }
            self.fill(FETCH_BYTES).await?;
        }
    }

    /// Waits for new revisions and fetches about `max_bytes` of them.
    async fn fill(&mut self, max_bytes: usize) -> Result<(), WatchError> {
        let delivered = self.delivered;
        tokio::select! {
            biased;
            () = self.stopped.cancelled() => return Err(WatchError::Stopped),
            behind = self.progress.wait_for(|progress| progress.revision > delivered) => {
                behind.map_err(|_| WatchError::Stopped)?;
            }
        }
        // The mutant fetches everything at once. Otherwise it would repeat the first revision
        // forever, and simulated time would not advance.
        let again = mutants::is(Mutant::WatchGoesBack).then(|| (self.progress.borrow().compacted, usize::MAX));
        let (after, max_bytes) = again.unwrap_or((delivered, max_bytes));
        self.ready = match self.feed.recent(delivered, max_bytes, self.previous.is_some()) {
            Some(recent) => recent,
            None if mutants::is(Mutant::WatchStarves) => std::future::pending().await,
            None => match with_view(&*self.engine, |view| mvcc::replay(view, after, max_bytes, self.previous.as_ref()))
            {
                Ok(Replay::Updates(updates)) => {
                    updates.into_iter().map(|update| Arc::new(SharedRevision::new(update))).collect()
                }
                Ok(Replay::Compacted(oldest)) => return Err(WatchError::Compacted { oldest }),
                Err(error) => return Err(WatchError::Storage(error)),
            },
        };
        if self.ready.is_empty() {
            return Err(WatchError::Storage(crate::record::corruption_error(format!("no revision after {delivered}"))));
        }
        Ok(())
    }
}

/// A stream of changes. It can be dropped and resumed from its last delivered revision, on any
/// node.
pub struct Watch(Cursor);

/// The changes since a watch was last polled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeBatch {
    /// The changes of each revision. Revisions without matching changes are omitted.
    pub revisions: Vec<Arc<[Change]>>,
    /// The last revision that the batch covers.
    pub upto: Revision,
}

impl Watch {
    pub(crate) fn new(
        feed: Arc<Feed>,
        engine: Arc<dyn Engine>,
        stopped: CancellationToken,
        from: Revision,
    ) -> Result<Self, WatchError> {
        Cursor::new(feed, engine, stopped, WatchFrom::After(from), None).map(Self)
    }

    /// Waits for the next revision and returns its changes in transaction order. There is at least
    /// one.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    /// See [`WatchError`]. The watch is unusable after an error.
    pub async fn next(&mut self) -> Result<Arc<[Change]>, WatchError> {
        self.0.next().await.map(|shared| shared.changes())
    }

    /// Skips all revisions up to `revision`, which the caller knows to be irrelevant.
    pub fn skip_to(&mut self, revision: Revision) {
        let skipped = self.0.ready.partition_point(|shared| shared.revision() <= revision);
        self.0.ready.drain(..skipped);
        self.0.delivered = self.0.delivered.max(revision);
    }

    /// Like [`Watch::next`], but skips revisions that change only keys under `prefix`. Revisions
    /// from `from` on are always returned, so that the caller learns the store's progress.
    ///
    /// # Errors
    /// See [`Watch::next`].
    pub async fn next_outside(&mut self, prefix: &str, from: Revision) -> Result<Arc<[Change]>, WatchError> {
        loop {
            let shared = self.0.next().await?;
            if let Some(changes) = shared.changes_outside(prefix) {
                return Ok(changes);
            }
            if shared.revision() >= from {
                return Ok(shared.changes());
            }
        }
    }

    /// Waits for any new revision, then returns all pending changes to keys that do not start with
    /// `prefix`.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    /// See [`Watch::next`].
    pub async fn next_batch_outside(&mut self, prefix: &str) -> Result<ChangeBatch, WatchError> {
        if self.0.ready.is_empty() {
            // The batch is consumed immediately, so it can be as large as the buffer.
            self.0.fill(MAX_RECENT_BYTES).await?;
        }
        let mut revisions = Vec::new();
        while let Some(shared) = self.0.ready.pop_front() {
            self.0.delivered = shared.revision();
            revisions.extend(shared.changes_outside(prefix));
        }
        Ok(ChangeBatch { revisions, upto: self.0.delivered })
    }

    /// Returns the last delivered revision, from which another watch can resume.
    #[must_use]
    pub const fn delivered(&self) -> Revision {
        self.0.delivered
    }
}

/// Returns the memory size of an update in bytes.
fn weight(update: &Update) -> usize {
    update.events.iter().map(Event::weight).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_proto::kv::{key::Key, query::Row, txn::Document};

    use super::*;

    /// Builds a revision that writes one document.
    fn shared_revision(revision: u64) -> Arc<SharedRevision> {
        let (key, revision) = (Key::new("", "pods", Some("default"), "web").unwrap(), Revision(revision));
        let document = Some(Document(Bytes::from(vec![b'x'; 10_000])));
        let now = Row { key: key.clone(), created: revision, modified: revision, version: 1, lease: None, document };
        Arc::new(SharedRevision::new(Update { revision, events: vec![Event { key, now: Some(now), before: None }] }))
    }

    #[test]
    fn buffer_is_fetched_in_bounded_chunks_without_gaps() {
        let feed = Feed::new(Progress::default(), Leases::new());
        feed.recent.lock().revisions.extend((1..=100).map(shared_revision));
        let mut delivered = Vec::new();
        while let Some(max_bytes) = feed.recent(Revision(delivered.len() as u64), FETCH_BYTES, false) {
            let bytes: usize = max_bytes.iter().map(|shared| shared.weight()).sum();
            assert!(bytes < FETCH_BYTES + 11_000, "{bytes} bytes are pinned by a watch that may never be read");
            delivered.extend(max_bytes.iter().map(|shared| shared.revision().0));
        }
        assert_eq!(delivered, (1..=100).collect::<Vec<_>>());
        assert_eq!(
            feed.recent(Revision(99), 0, false).unwrap().len(),
            1,
            "at least one revision is returned regardless of its size"
        );
    }

    #[test]
    fn writes_do_not_wake_compaction_subscribers() {
        let feed = Feed::new(Progress::default(), Leases::new());
        let compacted = feed.compacted();
        let written = Progress { revision: Revision(7), ..Progress::default() };
        feed.send_progress(written);
        assert!(!compacted.has_changed().unwrap());
        feed.send_progress(Progress { compacted: Revision(5), ..written });
        assert!(compacted.has_changed().unwrap());
    }
}
