//! MVCC compaction: the background tasks that enforce [`Retention`] and reclaim space on a nearly
//! full disk.
//!
//! The leader decides when to compact. Every node then removes the compacted rows locally in small
//! steps (physical compaction). An idle store compacts nothing.
//!
//! Invariant: the leader compacts revisions that are both older than [`Retention::time`] and more
//! than [`Retention::revisions`] behind, and any history beyond [`Retention::bytes`]. While the
//! limiting disk is low on space, it compacts all but the last few seconds if that frees enough.

use std::{collections::VecDeque, io, sync::Arc, time::Duration};

use quorate_proto::{
    ids::RequestId,
    kv::txn::{Command, Revision},
    task_health::TaskHandle,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Inner, PROPOSE_TIMEOUT, propose::background_failure};
use crate::{
    config::Retention,
    consensus::snapshot_builder::{self, SnapshotBuilder},
    mvcc, record,
    storage::{Engine, columns::Column, disk_space::FLOOR, with_view},
};

mod defrag;
mod history_size;
mod low_space;

use self::{defrag::DefragSchedule, history_size::HistorySize, low_space::LowSpacePolicy};

/// Operations examined per step of physical compaction. A pause after each step gives reads and
/// writes priority.
const STEP_OPERATIONS: usize = 256;
pub(super) const STEP_INTERVAL: Duration = Duration::from_millis(2);

/// Delay before a failed step is retried.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Minimum interval between checks for new revisions.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Interval between checks for reclaimable data while disk space is low.
const LOW_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum bytes of replaced or deleted values that are worth reclaiming.
const MIN_RECLAIM_BYTES: u64 = 4 << 20;

/// Approximate write times of revisions.
#[derive(Debug)]
pub(crate) struct RevisionTimeline {
    retention: Retention,
    /// Samples of the latest revision, oldest first, at least a thirtieth of the retention time
    /// apart.
    samples: VecDeque<(Instant, Revision)>,
}

/// The next compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextCompaction {
    /// Compact now, at this revision.
    Now(Revision),
    /// Check again at this time.
    At(Instant),
    /// Nothing is due until there are more writes.
    Never,
}

impl RevisionTimeline {
    pub(crate) const fn new(retention: Retention) -> Self {
        Self { retention, samples: VecDeque::new() }
    }

    /// Records the latest revision.
    pub(crate) fn record(&mut self, now: Instant, revision: Revision) {
        let skip =
            self.samples.back().is_some_and(|(at, seen)| *seen == revision || now < *at + self.sample_interval());
        if !skip {
            self.samples.push_back((now, revision));
        }
    }

    /// Returns the minimum interval between samples.
    fn sample_interval(&self) -> Duration {
        self.retention.time / 30
    }

    /// Returns the next compaction for a store that is at `revision` and compacted at `compacted`.
    pub(crate) fn due(&mut self, now: Instant, revision: Revision, compacted: Revision) -> NextCompaction {
        let count_limit = Revision(revision.0.saturating_sub(self.retention.revisions));
        // A compaction costs a log entry, so it must cover a substantial part of the history.
        let min_step = (self.retention.revisions / 10).max(1);
        while self.samples.get(1).is_some_and(|(at, _)| *at + self.retention.time <= now) {
            self.samples.pop_front();
        }
        let Some((at, old)) = self.samples.front().copied() else { return NextCompaction::Never };
        let candidate = old.min(count_limit);
        if at + self.retention.time <= now && candidate.0 >= compacted.0 + min_step {
            return NextCompaction::Now(candidate);
        }
        if count_limit.0 < compacted.0 + min_step {
            return NextCompaction::Never;
        }
        let next = self.samples.iter().map(|(at, _)| *at + self.retention.time).find(|at| *at > now);
        // A revision that came too soon after the last sample is sampled later, even if no write
        // follows it.
        let next_sample =
            self.samples.back().filter(|(_, seen)| *seen != revision).map(|(at, _)| *at + self.sample_interval());
        next.into_iter().chain(next_sample).min().map_or(NextCompaction::Never, NextCompaction::At)
    }
}

/// Proposes compactions while this node is the leader. Runs until the store stops.
pub(super) async fn run_auto_compaction(inner: Arc<Inner>, retention: Retention, task: TaskHandle) {
    let (mut status, mut progress, mut limiting_disk) =
        (inner.status.clone(), inner.feed.progress(), inner.limiting_disk.clone());
    let (mut timeline, mut history_size, mut low_space) =
        (RevisionTimeline::new(retention), HistorySize::new(retention.bytes), LowSpacePolicy::new(retention.time));
    // Writes wake this loop, so it reports being idle only at the start and after a compaction.
    let mut should_report_idle = true;
    loop {
        status.mark_unchanged();
        limiting_disk.mark_unchanged();
        let seen = *progress.borrow_and_update();
        let now = Instant::now();
        timeline.record(now, seen.revision);
        let outdated = inner.feed.outdated();
        let over_limit = history_size.compaction_target(outdated, seen.revision).filter(|upto| *upto > seen.compacted);
        let due = match over_limit {
            _ if inner.is_low_on_space() => low_space.due(now, seen.revision, seen.compacted, outdated),
            Some(upto) => NextCompaction::Now(upto),
            None => timeline.due(now, seen.revision, seen.compacted),
        };
        let leading = status.borrow().leading;
        if let (NextCompaction::Now(revision), true) = (due, leading) {
            should_report_idle = true;
            let request = RequestId(u128::from(inner.random.number()) << 64 | u128::from(inner.random.number()));
            let Ok(command) = record::encode(&Command::Compact { request, revision }) else { return };
            let attempt = timeout(PROPOSE_TIMEOUT, inner.submit(command));
            match inner.shutdown.run_until_cancelled(attempt).await {
                None => return,
                Some(Ok(super::ProposalAttempt::Done(outcome))) => {
                    tracing::debug!(?outcome, "compacted");
                    task.succeeded();
                }
                Some(attempt) => {
                    if let Some(error) = background_failure(attempt) {
                        task.failed(format!("failed to compact the history: {error}"));
                    }
                    // Retry after the next change.
                    inner.wait_before_retry().await;
                }
            }
        } else if should_report_idle {
            should_report_idle = false;
            task.succeeded();
        }
        let wake = async {
            match due {
                NextCompaction::At(at) => sleep_until(at).await,
                // A successful compaction changes the progress, which wakes this task earlier.
                NextCompaction::Now(_) if leading => sleep(RETRY_DELAY).await,
                NextCompaction::Now(_) | NextCompaction::Never => std::future::pending().await,
            }
        };
        tokio::select! {
            () = inner.shutdown.cancelled() => return,
            changed = status.changed() => if changed.is_err() { return },
            changed = limiting_disk.changed() => if changed.is_err() { return },
            changed = progress.changed() => {
                // Under load, progress changes thousands of times a second, so rate-limit the
                // checks.
                if changed.is_err() || inner.shutdown.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_none() {
                    return;
                }
            }
            () = wake => {}
        }
    }
}

/// Cursor for the physical compaction of a state.
#[derive(Debug, Default)]
pub(crate) struct CompactionCursor {
    /// Number of snapshots installed so far, which identifies the state.
    installed: u64,
    /// Start key of the next step.
    next: Vec<u8>,
}

impl CompactionCursor {
    /// Runs one step. Returns false if there was nothing left to remove.
    ///
    /// The cursor restarts after a snapshot installation, because the new state may contain more
    /// history. If some of it were skipped, deleted keys would reappear in historical reads.
    pub(crate) async fn step(&mut self, engine: &dyn Engine, snapshot_builder: &SnapshotBuilder) -> io::Result<bool> {
        let installed = snapshot_builder.installed().await;
        if self.installed != *installed {
            *self = Self { installed: *installed, next: Vec::new() };
        }
        let Some(step) = with_view(engine, |view| mvcc::compaction_step(view, &self.next, STEP_OPERATIONS))? else {
            return Ok(false);
        };
        engine.apply(step.batch)?;
        self.next = step.next;
        Ok(true)
    }
}

/// Physically removes compacted rows. Runs until the store stops.
pub(super) async fn run_physical_compaction(inner: Arc<Inner>, task: TaskHandle) {
    let (mut compactions, mut cursor, mut completed) =
        (inner.feed.compacted(), CompactionCursor::default(), Revision(0));
    loop {
        let wait = compactions.wait_for(|compacted| *compacted > completed);
        let compacted = match inner.shutdown.run_until_cancelled(wait).await {
            Some(Ok(compacted)) => *compacted,
            Some(Err(_)) | None => return,
        };
        loop {
            let step = cursor.step(&*inner.engine, &inner.snapshot_builder);
            let delay = match inner.shutdown.run_until_cancelled(step).await {
                None => return,
                Some(Ok(true)) => STEP_INTERVAL,
                Some(Ok(false)) => break,
                // The store is fenced, which is permanent and reported elsewhere.
                Some(Err(_)) if inner.fence.fault().is_some() => return,
                Some(Err(error)) => {
                    // Reads and watches do not depend on physical compaction.
                    tracing::warn!(%error, "physical compaction failed; will retry");
                    task.failed(error);
                    RETRY_DELAY
                }
            };
            if inner.shutdown.run_until_cancelled(sleep(delay)).await.is_none() {
                return;
            }
        }
        completed = compacted;
        task.succeeded();
    }
}

/// Reclaims the space of purged log entries and deleted state while the disk is low on space. Runs
/// until the store stops.
pub(super) async fn run_space_reclamation(inner: Arc<Inner>, task: TaskHandle) {
    let mut disk_space = inner.disk_space.clone();
    let mut defrag = DefragSchedule::new(Instant::now(), 0);
    // Most passes do not defragment, and they must not clear the failure of one that did.
    let mut is_defrag_failing = false;
    loop {
        if disk_space.borrow().shortage().is_none() {
            defrag = DefragSchedule::new(Instant::now(), inner.feed.outdated());
            is_defrag_failing = false;
            task.succeeded();
        }
        let short = async {
            let short = disk_space.wait_for(|disk_space| disk_space.shortage().is_some()).await.is_ok();
            // The log is purged at the same time, possibly more than once.
            sleep(LOW_SPACE_POLL_INTERVAL).await;
            short
        };
        if inner.shutdown.run_until_cancelled(short).await != Some(true) {
            return;
        }
        let engine = Arc::clone(&inner.engine);
        // Deleting log files needs no disk space.
        let deleted = inner.snapshot_builder.run_blocking(move || engine.reclaim(Column::RaftLog)).await;
        if let Err(error) = &deleted {
            tracing::debug!(%error, "failed to delete unused log files");
            task.failed(format!("failed to delete unused log files: {error}"));
        }
        if defrag.is_due(Instant::now(), inner.feed.outdated()) {
            let reclaimed = inner.reclaim().await;
            is_defrag_failing = reclaimed.is_err();
            let written = reclaimed.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to reclaim disk space of deleted data");
                task.failed(format!("failed to reclaim disk space of deleted data: {error}"));
                0
            });
            defrag.record_attempt(Instant::now(), written);
        }
        if deleted.is_ok() && !is_defrag_failing {
            task.succeeded();
        }
    }
}

impl Inner {
    /// Defragments the state to reclaim the space of deleted rows. RocksDB does so on its own only
    /// under further writes, which are blocked now. Returns an upper bound on the bytes written.
    async fn reclaim(&self) -> io::Result<u64> {
        let engine = Arc::clone(&self.engine);
        let reclaim = move || {
            let mut written = 0;
            for column in Column::STATE {
                let disk_space = engine.free_space()?.saturating_sub(FLOOR);
                let live_bytes =
                    with_view(&*engine, |view| snapshot_builder::estimate_size(view, &[column], disk_space))?;
                if live_bytes > disk_space {
                    let because =
                        format!("rewriting the live data needs more than the available {} MiB", disk_space >> 20);
                    return Err(io::Error::new(io::ErrorKind::StorageFull, because));
                }
                engine.reclaim(column)?;
                written += live_bytes;
            }
            // After running out of space during a compaction, RocksDB starts no more of them, and
            // reports that only on this flush. The live data fits by now, so the store is reopened
            // and then reclaims the rest.
            engine.persist_state()?;
            Ok(written)
        };
        self.snapshot_builder.run_blocking(reclaim).await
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
    async fn compacts_revisions_beyond_both_age_and_count() {
        let (mut timeline, start) = (RevisionTimeline::new(RETENTION), Instant::now());
        timeline.record(start, Revision(5000));
        assert_eq!(
            timeline.due(start, Revision(5000), Revision(0)),
            NextCompaction::At(after(start, 300)),
            "beyond the count, but too recent"
        );
        timeline.record(after(start, 200), Revision(5500));
        assert_eq!(timeline.due(after(start, 299), Revision(5500), Revision(0)), NextCompaction::At(after(start, 300)));
        assert_eq!(timeline.due(after(start, 300), Revision(5500), Revision(0)), NextCompaction::Now(Revision(4500)));
        assert_eq!(
            timeline.due(after(start, 300), Revision(9000), Revision(0)),
            NextCompaction::Now(Revision(5000)),
            "old enough"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn newest_revisions_are_retained_regardless_of_age() {
        let (mut timeline, start) = (RevisionTimeline::new(RETENTION), Instant::now());
        timeline.record(start, Revision(900));
        assert_eq!(timeline.due(after(start, 100_000), Revision(900), Revision(0)), NextCompaction::Never);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_store_compacts_only_once() {
        let (mut timeline, start) = (RevisionTimeline::new(RETENTION), Instant::now());
        timeline.record(start, Revision(5000));
        let due = timeline.due(after(start, 300), Revision(5000), Revision(0));
        assert_eq!(due, NextCompaction::Now(Revision(4000)));
        assert_eq!(timeline.due(after(start, 300), Revision(5000), Revision(4000)), NextCompaction::Never);
        assert_eq!(timeline.due(after(start, 100_000), Revision(5000), Revision(4000)), NextCompaction::Never);
    }

    #[tokio::test(start_paused = true)]
    async fn end_of_burst_is_compacted_without_further_writes() {
        let (mut timeline, start) = (RevisionTimeline::new(RETENTION), Instant::now());
        timeline.record(start, Revision(0));
        let mut due = |seconds| {
            timeline.record(after(start, seconds), Revision(5000));
            timeline.due(after(start, seconds), Revision(5000), Revision(0))
        };
        assert_eq!(due(1), NextCompaction::At(after(start, 10)), "too soon for another sample");
        assert_eq!([due(10), due(300)], [300, 310].map(|seconds| NextCompaction::At(after(start, seconds))));
        assert_eq!(due(310), NextCompaction::Now(Revision(4000)));
    }

    #[tokio::test(start_paused = true)]
    async fn sample_count_is_bounded_under_load() {
        let (mut timeline, start) = (RevisionTimeline::new(RETENTION), Instant::now());
        for second in 0..10_000 {
            timeline.record(after(start, second), Revision(second * 100));
            timeline.due(after(start, second), Revision(second * 100), Revision(0));
            assert!(timeline.samples.len() <= 33);
        }
    }
}
