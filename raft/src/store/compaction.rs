//! Compaction: how much of the past is kept, the tasks that see to it, and how a disk that is short of room gets back what
//! was deleted.
//!
//! Invariant: the leader lets go of what is both older than [`Retention::time`] and further back than [`Retention::revisions`], and of what is
//! more than [`Retention::bytes`]; while a disk is short of room that decides what is written, of all but the last seconds if that is worth it.
//! What that frees, every node sweeps away for itself, a little at a time. A store in which nothing is written compacts nothing.

use std::{collections::VecDeque, io, sync::Arc, time::Duration};

use quorate_proto::{
    ids::RequestId,
    kv::txn::{Command, Revision},
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Inner, PROPOSE};
use crate::{
    mvcc, record,
    snapshot::builder::{self, Images},
    storage::{Engine, columns::Column, disk_space::FLOOR, look},
};

mod defrag;
mod history_size;
mod low_space;

use self::{defrag::Anew, history_size::Excess, low_space::Brief};

/// A step of a sweep looks at so many operations, and is followed by a rest: whoever reads and writes goes first.
const STEP: usize = 256;
const REST: Duration = Duration::from_millis(2);

/// A step that failed is tried again after this time.
const AGAIN: Duration = Duration::from_secs(10);

/// How often it is looked at what was written, at most.
const LOOK: Duration = Duration::from_millis(100);

/// How often it is looked at what was deleted, while a disk is short of room.
const SHORT: Duration = Duration::from_secs(1);

/// So many bytes that were replaced or deleted are worth it to have them back.
const WORTH: u64 = 4 << 20;

/// How much of the past is kept: so many revisions or those of so long, whichever is more, unless that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// For how long a revision can be read and watched after the next one was written.
    pub time: Duration,
    /// So many of the newest revisions can be, however old they are.
    pub revisions: u64,
    /// What was replaced or deleted takes about so many bytes at most. Else one large key that is written again and again would fill the disk.
    pub bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self { time: Duration::from_secs(300), revisions: 10_000, bytes: 1 << 30 }
    }
}

/// When revisions were written, roughly.
#[derive(Debug)]
pub(crate) struct Past {
    retention: Retention,
    /// The newest revision at a moment, oldest first; a thirtieth of the retention apart at least.
    seen: VecDeque<(Instant, Revision)>,
}

/// What is to be done about the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// Compact at this revision.
    Now(Revision),
    /// Nothing before then.
    At(Instant),
    /// Nothing, unless something is written.
    Never,
}

impl Past {
    pub(crate) const fn new(retention: Retention) -> Self {
        Self { retention, seen: VecDeque::new() }
    }

    /// Takes note of the newest revision.
    pub(crate) fn note(&mut self, now: Instant, revision: Revision) {
        let again = self.seen.back().is_some_and(|(at, seen)| *seen == revision || now < *at + self.apart());
        if !again {
            self.seen.push_back((now, revision));
        }
    }

    /// How long after one moment the next one is noted.
    fn apart(&self) -> Duration {
        self.retention.time / 30
    }

    /// What is to be done, when the store is at `revision` and has been compacted at `compacted`.
    pub(crate) fn due(&mut self, now: Instant, revision: Revision, compacted: Revision) -> Due {
        let far = Revision(revision.0.saturating_sub(self.retention.revisions));
        // A log entry is worth it only for a good piece of the past.
        let piece = (self.retention.revisions / 10).max(1);
        while self.seen.get(1).is_some_and(|(at, _)| *at + self.retention.time <= now) {
            self.seen.pop_front();
        }
        let Some((at, old)) = self.seen.front().copied() else { return Due::Never };
        let candidate = old.min(far);
        if at + self.retention.time <= now && candidate.0 >= compacted.0 + piece {
            return Due::Now(candidate);
        }
        if far.0 < compacted.0 + piece {
            return Due::Never;
        }
        let next = self.seen.iter().map(|(at, _)| *at + self.retention.time).find(|at| *at > now);
        // What came too soon after the last moment is noted later, also if nothing follows it.
        let unnoted = self.seen.back().filter(|(_, seen)| *seen != revision).map(|(at, _)| *at + self.apart());
        next.into_iter().chain(unnoted).min().map_or(Due::Never, Due::At)
    }
}

/// Compacts for as long as this node leads. Runs until the store stops.
pub(super) async fn retain(inner: Arc<Inner>, retention: Retention) {
    let (mut status, mut progress, mut tightest) =
        (inner.status.clone(), inner.feed.progress(), inner.tightest.clone());
    let (mut past, mut excess, mut brief) =
        (Past::new(retention), Excess::new(retention.bytes), Brief::new(retention.time));
    loop {
        status.mark_unchanged();
        tightest.mark_unchanged();
        let seen = *progress.borrow_and_update();
        let now = Instant::now();
        past.note(now, seen.revision);
        let outdated = inner.feed.outdated();
        let too_much = excess.upto(outdated, seen.revision).filter(|upto| *upto > seen.compacted);
        let due = match too_much {
            _ if inner.is_short() => brief.due(now, seen.revision, seen.compacted, outdated),
            Some(upto) => Due::Now(upto),
            None => past.due(now, seen.revision, seen.compacted),
        };
        let leading = status.borrow().leading;
        if let (Due::Now(revision), true) = (due, leading) {
            let request = RequestId(u128::from(inner.random.number()) << 64 | u128::from(inner.random.number()));
            let Ok(command) = record::encode(&Command::Compact { request, revision }) else { return };
            let tried = timeout(PROPOSE, inner.submit(command));
            match inner.shutdown.run_until_cancelled(tried).await {
                None => return,
                Some(Ok(super::Tried::Done(outcome))) => tracing::debug!(?outcome, "compacted"),
                // It is tried again when something changes.
                Some(_) => inner.pause().await,
            }
        }
        let wake = async {
            match due {
                Due::At(at) => sleep_until(at).await,
                // If it was done, the store has changed by now.
                Due::Now(_) if leading => sleep(AGAIN).await,
                Due::Now(_) | Due::Never => std::future::pending().await,
            }
        };
        tokio::select! {
            () = inner.shutdown.cancelled() => return,
            changed = status.changed() => if changed.is_err() { return },
            changed = tightest.changed() => if changed.is_err() { return },
            changed = progress.changed() => {
                // Under load it changes thousands of times a second, which is of no interest here.
                if changed.is_err() || inner.shutdown.run_until_cancelled(sleep(LOOK)).await.is_none() {
                    return;
                }
            }
            () = wake => {}
        }
    }
}

/// How far the past of a state was swept away.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// Which state it is: so many were installed before.
    installed: u64,
    /// Where the next step begins.
    next: Vec<u8>,
}

impl Sweep {
    /// Takes a step; whether there was one to take.
    ///
    /// A state that was installed since the last one may have more of the past. If some of that stayed between what is swept, keys that were
    /// deleted would be there again for who reads the past.
    pub(crate) async fn step(&mut self, engine: &dyn Engine, images: &Images) -> io::Result<bool> {
        let installed = images.installed().await;
        if self.installed != *installed {
            *self = Self { installed: *installed, next: Vec::new() };
        }
        let Some(step) = look(engine, |view| mvcc::sweep(view, &self.next, STEP))? else { return Ok(false) };
        engine.apply(step.batch)?;
        self.next = step.next;
        Ok(true)
    }
}

/// Sweeps away what was compacted. Runs until the store stops.
pub(super) async fn sweep(inner: Arc<Inner>) {
    let (mut told, mut sweep, mut swept) = (inner.feed.compacted(), Sweep::default(), Revision(0));
    loop {
        let wait = told.wait_for(|compacted| *compacted > swept);
        let compacted = match inner.shutdown.run_until_cancelled(wait).await {
            Some(Ok(compacted)) => *compacted,
            Some(Err(_)) | None => return,
        };
        loop {
            let step = sweep.step(&*inner.engine, &inner.images);
            let rest = match inner.shutdown.run_until_cancelled(step).await {
                None => return,
                Some(Ok(true)) => REST,
                Some(Ok(false)) => break,
                // It stays so, and says why by itself.
                Some(Err(_)) if inner.fence.fault().is_some() => return,
                Some(Err(error)) => {
                    // Reads and watches do not depend on it.
                    tracing::warn!(%error, "what was compacted is not swept away yet");
                    AGAIN
                }
            };
            if inner.shutdown.run_until_cancelled(sleep(rest)).await.is_none() {
                return;
            }
        }
        swept = compacted;
    }
}

/// Gives a disk that is short of room back what the log has let go of, and what was deleted from the state. Runs until the store stops.
pub(super) async fn shorten(inner: Arc<Inner>) {
    let mut room = inner.room.clone();
    let mut anew = Anew::new(Instant::now(), 0);
    loop {
        if room.borrow().short().is_none() {
            anew = Anew::new(Instant::now(), inner.feed.outdated());
        }
        let short = async {
            let short = room.wait_for(|room| room.short().is_some()).await.is_ok();
            // The log is cut now, too, and may be again.
            sleep(SHORT).await;
            short
        };
        if inner.shutdown.run_until_cancelled(short).await != Some(true) {
            return;
        }
        let engine = Arc::clone(&inner.engine);
        // That takes no room, however little there is.
        if let Err(error) = inner.images.wait(move || engine.reclaim(Column::RaftLog)).await {
            tracing::debug!(%error, "the log keeps files that it has no use for");
        }
        if anew.is_due(Instant::now(), inner.feed.outdated()) {
            let written = inner.reclaim().await;
            anew.tried(Instant::now(), written);
        }
    }
}

impl Inner {
    /// Gives a disk that is short of room back what was deleted from the state: RocksDB does so by itself only as more is written, and now nothing
    /// is. How many bytes were written for that, at most.
    async fn reclaim(&self) -> u64 {
        let engine = Arc::clone(&self.engine);
        let reclaim = move || {
            let mut written = 0;
            for column in Column::STATE {
                let room = engine.free()?.saturating_sub(FLOOR);
                let stays = look(&*engine, |view| builder::size(view, &[column], room))?;
                if stays > room {
                    let because =
                        format!("what stays is written anew for that, which takes more than {} MiB", room >> 20);
                    return Err(io::Error::new(io::ErrorKind::StorageFull, because));
                }
                engine.reclaim(column)?;
                written += stays;
            }
            // A database that once had no room for a merge begins none any more, and says so only here. By now there is room for what stays: the
            // store is opened again, and then gives back the rest.
            engine.settle()?;
            Ok(written)
        };
        self.images.wait(reclaim).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "the disk keeps what was deleted for now");
            0
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: Retention = Retention { time: Duration::from_secs(300), revisions: 1000, bytes: u64::MAX };

    fn after(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_both_old_and_far_back_is_let_go_of() {
        let (mut past, start) = (Past::new(RETENTION), Instant::now());
        past.note(start, Revision(5000));
        assert_eq!(past.due(start, Revision(5000), Revision(0)), Due::At(after(start, 300)), "far back, but new");
        past.note(after(start, 200), Revision(5500));
        assert_eq!(past.due(after(start, 299), Revision(5500), Revision(0)), Due::At(after(start, 300)));
        assert_eq!(past.due(after(start, 300), Revision(5500), Revision(0)), Due::Now(Revision(4500)));
        assert_eq!(past.due(after(start, 300), Revision(9000), Revision(0)), Due::Now(Revision(5000)), "old enough");
    }

    #[tokio::test(start_paused = true)]
    async fn the_newest_revisions_are_kept_however_old_they_are() {
        let (mut past, start) = (Past::new(RETENTION), Instant::now());
        past.note(start, Revision(900));
        assert_eq!(past.due(after(start, 100_000), Revision(900), Revision(0)), Due::Never);
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_in_which_nothing_is_written_compacts_once_and_then_nothing_more() {
        let (mut past, start) = (Past::new(RETENTION), Instant::now());
        past.note(start, Revision(5000));
        let due = past.due(after(start, 300), Revision(5000), Revision(0));
        assert_eq!(due, Due::Now(Revision(4000)));
        assert_eq!(past.due(after(start, 300), Revision(5000), Revision(4000)), Due::Never);
        assert_eq!(past.due(after(start, 100_000), Revision(5000), Revision(4000)), Due::Never);
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_burst_is_let_go_of_although_nothing_follows_it() {
        let (mut past, start) = (Past::new(RETENTION), Instant::now());
        past.note(start, Revision(0));
        let mut due = |seconds| {
            past.note(after(start, seconds), Revision(5000));
            past.due(after(start, seconds), Revision(5000), Revision(0))
        };
        assert_eq!(due(1), Due::At(after(start, 10)), "it is too soon to note it");
        assert_eq!([due(10), due(300)], [300, 310].map(|seconds| Due::At(after(start, seconds))));
        assert_eq!(due(310), Due::Now(Revision(4000)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_store_remembers_no_more_moments_than_it_needs() {
        let (mut past, start) = (Past::new(RETENTION), Instant::now());
        for second in 0..10_000 {
            past.note(after(start, second), Revision(second * 100));
            past.due(after(start, second), Revision(second * 100), Revision(0));
            assert!(past.seen.len() <= 33);
        }
    }
}
