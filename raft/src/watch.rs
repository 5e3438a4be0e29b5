//! Watches: every change, in order, from any revision that is still kept.
//!
//! A watch pulls: it knows the last revision it delivered and reads on from there, from the newest changes in memory or else from the
//! store. So a slow watch costs nothing and loses nothing; if it falls behind what is kept, it ends and says where to begin again.
//!
//! Invariant: a revision is delivered whole, once, and only after all before it.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use quorate_proto::kv::{
    lease::LeaseId,
    txn::{Change, Revision},
    watch::{Event, Update, WatchFrom, WatchSpec},
};
use thiserror::Error;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    integrity::state_hash::Hashes,
    mvcc::{self, Applied, LeaseRow, RECENT, Replay},
    record::LogId,
    recovery::force_new_cluster::LEAP,
    storage::{Engine, look},
    testing::mutants::{self, Mutant},
};

mod range;
mod shared_update;

use self::shared_update::Revised;
pub use range::{Delivered, RangeWatch};
pub use shared_update::SharedUpdate;

/// A watch takes about so many bytes at a time: one that is not read any more keeps no more than these from being forgotten.
const PIECE: usize = 128 << 10;

/// How far this node's state has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    pub(crate) applied: Option<LogId>,
    pub(crate) revision: Revision,
    pub(crate) hash: u32,
    /// The oldest revision that can be read.
    pub(crate) compacted: Revision,
    /// How many requests have been answered.
    pub(crate) answered: u64,
}

/// Why a watch ended.
#[derive(Debug, Error)]
pub enum WatchError {
    /// What it wants is no longer kept. Read the present state, and watch from its revision.
    #[error("revisions up to {oldest} are compacted")]
    Compacted {
        /// The oldest revision to watch from.
        oldest: Revision,
    },
    /// It is to begin after a revision that nobody can have seen here: it would be told nothing, for ever.
    #[error("revision {asked} is yet to come, and too far ahead: the store is at {at}")]
    FutureRevision {
        /// Which.
        asked: Revision,
        /// The newest.
        at: Revision,
    },
    /// The store was shut down.
    #[error("the store has stopped")]
    Stopped,
    /// The store cannot be read.
    #[error("the store cannot be read")]
    Storage(#[source] io::Error),
}

/// Where the state machine tells what it applied.
pub(crate) struct Feed {
    recent: Mutex<Recent>,
    leases: watch::Sender<Leases>,
    hashes: Mutex<Hashes>,
    outdated: AtomicU64,
    /// Shared by each watch that wants to know what was there before.
    previous: Arc<()>,
    progress: watch::Sender<Progress>,
    /// What of the progress changes seldom, so that not every write wakes who waits for that.
    compacted: watch::Sender<Revision>,
}

/// All leases there are.
pub(crate) type Leases = BTreeMap<LeaseId, LeaseRow>;

#[derive(Default)]
struct Recent {
    revisions: VecDeque<Arc<Revised>>,
    bytes: usize,
    /// Up to this revision, they may lack what was there before.
    untold: Revision,
}

impl Feed {
    pub(crate) fn new(progress: Progress, leases: Leases) -> Self {
        Self {
            recent: Mutex::default(),
            leases: watch::Sender::new(leases),
            hashes: Mutex::new(Hashes::found(progress.revision, progress.hash)),
            outdated: AtomicU64::new(0),
            previous: Arc::default(),
            progress: watch::Sender::new(progress),
            compacted: watch::Sender::new(progress.compacted),
        }
    }

    /// How far the state has come; a change of it wakes whoever waits.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// How far it has come now.
    pub(crate) fn reached(&self) -> Progress {
        *self.progress.borrow()
    }

    /// The oldest revision that can be read; only a change of that wakes whoever waits.
    pub(crate) fn compacted(&self) -> watch::Receiver<Revision> {
        self.compacted.subscribe()
    }

    /// All leases there are, no older than the progress that was seen before.
    pub(crate) fn leases(&self) -> watch::Receiver<Leases> {
        self.leases.subscribe()
    }

    /// Whether a watch wants to know what was there before. One that begins later reads in the store what it was not told.
    pub(crate) fn wants_previous(&self) -> bool {
        Arc::strong_count(&self.previous) > 1
    }

    /// Adds what was applied. It is in the store already.
    pub(crate) fn publish(&self, applied: Applied, progress: Progress) {
        {
            let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
            if applied.left_out {
                // There must be no gap.
                *recent = Recent::default();
            }
            recent.untold = recent.untold.max(applied.untold);
            for update in applied.updates {
                let revised = Revised::new(update);
                recent.bytes += revised.weight();
                recent.revisions.push_back(Arc::new(revised));
            }
            while recent.bytes > RECENT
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
        self.hashes().add(applied.hashes);
        self.outdated.fetch_add(applied.outdated, Ordering::Relaxed);
        self.tell(progress);
    }

    /// Forgets what was told: the state was replaced.
    pub(crate) fn reset(&self, progress: Progress, leases: Leases) {
        if !mutants::is(Mutant::GapAfterSnapshot) {
            *self.recent.lock().unwrap_or_else(PoisonError::into_inner) = Recent::default();
        }
        self.leases.send_replace(leases);
        *self.hashes() = Hashes::found(progress.revision, progress.hash);
        self.tell(progress);
    }

    fn tell(&self, progress: Progress) {
        self.progress.send_replace(progress);
        let compacted = progress.compacted;
        self.compacted.send_if_modified(|before| std::mem::replace(before, compacted) != compacted);
    }

    /// Bytes of values that were replaced or deleted since the store was opened.
    pub(crate) fn outdated(&self) -> u64 {
        self.outdated.load(Ordering::Relaxed)
    }

    /// The newest revision, and the hash of the state then.
    pub(crate) fn newest_hash(&self) -> Option<(Revision, u32)> {
        self.hashes().newest()
    }

    /// The hash of the state at a revision, if it is not too long ago.
    pub(crate) fn hash_at(&self, revision: Revision) -> Option<u32> {
        self.hashes().at(revision)
    }

    fn hashes(&self) -> MutexGuard<'_, Hashes> {
        self.hashes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What comes after a revision, if it is in memory, with what was there before if that is wanted: about so many bytes, and at least one
    /// revision.
    fn recent(&self, after: Revision, piece: usize, previous: bool) -> Option<VecDeque<Arc<Revised>>> {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if previous && after < recent.untold {
            return None;
        }
        let oldest = recent.revisions.front()?.revision();
        let skip = after.0.checked_add(u64::from(!mutants::is(Mutant::DuplicateEvent)))?.checked_sub(oldest.0)?;
        let newer = recent.revisions.iter().skip(usize::try_from(skip).ok()?);
        let mut bytes = 0;
        let found: VecDeque<_> = newer
            .take_while(|revised| {
                let more = bytes == 0 || bytes < piece;
                bytes += revised.weight();
                more
            })
            .cloned()
            .collect();
        Some(found).filter(|found| !found.is_empty())
    }
}

/// Reads on, revision by revision.
struct Cursor {
    feed: Arc<Feed>,
    engine: Arc<dyn Engine>,
    progress: watch::Receiver<Progress>,
    stopped: CancellationToken,
    /// Who wants to know what was there before, if that is wanted.
    previous: Option<WatchSpec>,
    /// Has the state machine tell it from the next entries on, so that a compaction does not take it away first.
    _wanted: Option<Arc<()>>,
    delivered: Revision,
    ready: VecDeque<Arc<Revised>>,
}

impl Cursor {
    fn new(
        feed: Arc<Feed>,
        engine: Arc<dyn Engine>,
        stopped: CancellationToken,
        from: WatchFrom,
        previous: Option<WatchSpec>,
    ) -> Result<Self, WatchError> {
        let wanted = previous.is_some().then(|| Arc::clone(&feed.previous));
        let meta = look(&*engine, |view| mvcc::Meta::load(view)).map_err(WatchError::Storage)?;
        let from = match from {
            // Not as far as was told: what has just been applied may be compacted already.
            WatchFrom::Now => meta.revision,
            WatchFrom::After(revision) => revision,
        };
        let from = if mutants::is(Mutant::CompactionUnsaid) { from.max(meta.compacted) } else { from };
        if from < meta.compacted {
            let oldest = if mutants::is(Mutant::CompactionOverstated) { meta.revision } else { meta.compacted };
            return Err(WatchError::Compacted { oldest });
        }
        // One that begins a little later waits, as in etcd. Who has seen a revision so far ahead saw it on another survivor that went on by mistake.
        if from.0.saturating_sub(meta.revision.0) > LEAP {
            return Err(WatchError::FutureRevision { asked: from, at: meta.revision });
        }
        let progress = feed.progress();
        let from = if mutants::is(Mutant::EventsEarly) { from.min(meta.revision) } else { from };
        Ok(Self { feed, engine, progress, stopped, previous, _wanted: wanted, delivered: from, ready: VecDeque::new() })
    }

    async fn next(&mut self) -> Result<Arc<Revised>, WatchError> {
        loop {
            if let Some(revised) = self.ready.pop_front() {
                self.delivered = revised.revision();
                return Ok(revised);
            }
            self.fill(PIECE).await?;
        }
    }

    /// Waits until something is ready, and takes about so many bytes of it.
    async fn fill(&mut self, piece: usize) -> Result<(), WatchError> {
        let delivered = self.delivered;
        tokio::select! {
            biased;
            () = self.stopped.cancelled() => return Err(WatchError::Stopped),
            behind = self.progress.wait_for(|progress| progress.revision > delivered) => {
                behind.map_err(|_| WatchError::Stopped)?;
            }
        }
        // In one piece: it would else be told the first one again and again, and no simulated time would pass.
        let again = mutants::is(Mutant::WatchGoesBack).then(|| (self.progress.borrow().compacted, usize::MAX));
        let (after, piece) = again.unwrap_or((delivered, piece));
        self.ready = match self.feed.recent(delivered, piece, self.previous.is_some()) {
            Some(recent) => recent,
            None if mutants::is(Mutant::WatchStarves) => std::future::pending().await,
            None => match look(&*self.engine, |view| mvcc::replay(view, after, piece, self.previous.as_ref())) {
                Ok(Replay::Updates(updates)) => {
                    updates.into_iter().map(|update| Arc::new(Revised::new(update))).collect()
                }
                Ok(Replay::Compacted(oldest)) => return Err(WatchError::Compacted { oldest }),
                Err(error) => return Err(WatchError::Storage(error)),
            },
        };
        if self.ready.is_empty() {
            return Err(WatchError::Storage(crate::record::damaged(format!("no revision after {delivered}"))));
        }
        Ok(())
    }
}

/// Delivers changes. It can be dropped and begun again, here or on another node, from the last revision it delivered.
pub struct Watch(Cursor);

/// What has happened since a watch was last asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gathered {
    /// What each revision did; those that did nothing to be told of are left out.
    pub revisions: Vec<Arc<[Change]>>,
    /// Everything up to this revision was told.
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

    /// The changes of the next revision, in the order of its transaction; at least one. Waits until there is one.
    ///
    /// May be dropped while it waits: nothing is lost.
    ///
    /// # Errors
    /// See [`WatchError`]; afterwards the watch is of no more use.
    pub async fn next(&mut self) -> Result<Arc<[Change]>, WatchError> {
        self.0.next().await.map(|revised| revised.changes())
    }

    /// As [`Watch::next`], of the next revision that changed a key that does not begin with `prefix`; but one at or behind `from`
    /// is told in any case, so that whoever watches learns how far the store is.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn next_outside(&mut self, prefix: &str, from: Revision) -> Result<Arc<[Change]>, WatchError> {
        loop {
            let revised = self.0.next().await?;
            if let Some(changes) = revised.changes_outside(prefix) {
                return Ok(changes);
            }
            if revised.revision() >= from {
                return Ok(revised.changes());
            }
        }
    }

    /// The changes, of keys that do not begin with `prefix`, of all that has happened by now. Waits until something has, whatever it is.
    ///
    /// May be dropped while it waits: nothing is lost.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn gather_outside(&mut self, prefix: &str) -> Result<Gathered, WatchError> {
        if self.0.ready.is_empty() {
            // It is taken in at once.
            self.0.fill(RECENT).await?;
        }
        let mut revisions = Vec::new();
        while let Some(revised) = self.0.ready.pop_front() {
            self.0.delivered = revised.revision();
            revisions.extend(revised.changes_outside(prefix));
        }
        Ok(Gathered { revisions, upto: self.0.delivered })
    }

    /// The last revision that was delivered: where another watch may go on.
    #[must_use]
    pub const fn delivered(&self) -> Revision {
        self.0.delivered
    }
}

/// What an update weighs in memory, in bytes.
fn weight(update: &Update) -> usize {
    update.events.iter().map(Event::weight).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_proto::kv::{key::Key, query::Row, txn::Document};

    use super::*;

    /// A revision that writes one document.
    fn revised(revision: u64) -> Arc<Revised> {
        let (key, revision) = (Key::new("", "pods", Some("default"), "web").unwrap(), Revision(revision));
        let document = Some(Document(Bytes::from(vec![b'x'; 10_000])));
        let now = Row { key: key.clone(), created: revision, modified: revision, version: 1, lease: None, document };
        Arc::new(Revised::new(Update { revision, events: vec![Event { key, now: Some(now), before: None }] }))
    }

    #[test]
    fn a_watch_takes_what_is_new_in_pieces_and_leaves_nothing_out() {
        let feed = Feed::new(Progress::default(), Leases::new());
        feed.recent.lock().unwrap().revisions.extend((1..=100).map(revised));
        let mut told = Vec::new();
        while let Some(piece) = feed.recent(Revision(told.len() as u64), PIECE, false) {
            let bytes: usize = piece.iter().map(|revised| revised.weight()).sum();
            assert!(bytes < PIECE + 11_000, "{bytes} bytes are kept for a watch that may never be read");
            told.extend(piece.iter().map(|revised| revised.revision().0));
        }
        assert_eq!(told, (1..=100).collect::<Vec<_>>());
        assert_eq!(feed.recent(Revision(99), 0, false).unwrap().len(), 1, "one revision is told however large it is");
    }

    #[test]
    fn who_waits_for_a_compaction_is_woken_by_no_write() {
        let feed = Feed::new(Progress::default(), Leases::new());
        let compacted = feed.compacted();
        let written = Progress { revision: Revision(7), ..Progress::default() };
        feed.tell(written);
        assert!(!compacted.has_changed().unwrap());
        feed.tell(Progress { compacted: Revision(5), ..written });
        assert!(compacted.has_changed().unwrap());
    }
}
