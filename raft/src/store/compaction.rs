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
    limits::backoff::Backoff,
};
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError, either_changed, wait_until};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{Inner, PROPOSE_TIMEOUT, propose::background_failure};
use crate::{
    Status,
    config::Retention,
    consensus::snapshot_builder::{self, SnapshotBuilder},
    mvcc, record,
    storage::{
        Engine,
        columns::Column,
        disk_space::{DiskSpace, FLOOR, LimitingDisk},
        with_view,
    },
    watch::Progress,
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

/// Proposes compactions while this node is the leader.
pub(super) struct AutoCompaction {
    inner: Arc<Inner>,
    status: watch::Receiver<Status>,
    progress: watch::Receiver<Progress>,
    limiting_disk: watch::Receiver<LimitingDisk>,
    timeline: RevisionTimeline,
    history_size: HistorySize,
    low_space: LowSpacePolicy,
}

impl AutoCompaction {
    pub(super) fn new(inner: &Arc<Inner>, retention: Retention) -> Self {
        Self {
            inner: Arc::clone(inner),
            status: inner.status.clone(),
            progress: inner.feed.progress(),
            limiting_disk: inner.limiting_disk.clone(),
            timeline: RevisionTimeline::new(retention),
            history_size: HistorySize::new(retention.bytes),
            low_space: LowSpacePolicy::new(retention.time),
        }
    }

    fn due(&mut self, now: Instant) -> NextCompaction {
        let seen = *self.progress.borrow_and_update();
        self.timeline.record(now, seen.revision);
        let outdated = self.inner.feed.outdated();
        let target = self.history_size.compaction_target(outdated, seen.revision);
        match target.filter(|upto| *upto > seen.compacted) {
            _ if self.inner.is_low_on_space() => self.low_space.due(now, seen.revision, seen.compacted, outdated),
            Some(upto) => NextCompaction::Now(upto),
            None => self.timeline.due(now, seen.revision, seen.compacted),
        }
    }
}

impl Task for AutoCompaction {
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::select! {
            changed = either_changed(&mut self.status, &mut self.limiting_disk) => changed,
            changed = self.progress.changed() => {
                // Under load, progress changes thousands of times a second.
                sleep(POLL_INTERVAL).await;
                Ok(changed?)
            }
        }
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        self.limiting_disk.mark_unchanged();
        let (is_leading, now) = (self.status.borrow_and_update().leading, Instant::now());
        let revision = match self.due(now) {
            NextCompaction::Now(revision) if is_leading => revision,
            NextCompaction::At(at) => return Ok(Next::After(at.saturating_duration_since(now))),
            NextCompaction::Now(_) | NextCompaction::Never => return Ok(Next::OnWork),
        };
        let inner = &self.inner;
        let request = RequestId(u128::from(inner.random.number()) << 64 | u128::from(inner.random.number()));
        let command = record::encode(&Command::Compact { request, revision }).map_err(TaskError::new)?;
        match timeout(PROPOSE_TIMEOUT, inner.submit(command)).await {
            Ok(super::ProposalAttempt::Done(outcome)) => tracing::debug!(?outcome, "compacted"),
            attempt => {
                match background_failure(attempt) {
                    Some(error) => pass.failed(format!("failed to compact the history: {error}")),
                    None => pass.inconclusive(),
                }
                inner.wait_before_retry().await;
            }
        }
        // A successful compaction changes the progress, which is earlier.
        Ok(Next::After(RETRY_DELAY))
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

/// Physically removes compacted rows. Reads and watches do not depend on it.
pub(super) struct PhysicalCompaction {
    inner: Arc<Inner>,
    compactions: watch::Receiver<Revision>,
    cursor: CompactionCursor,
    /// The compaction whose rows are being removed.
    begun: Option<Revision>,
    completed: Revision,
}

impl PhysicalCompaction {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        let (compactions, cursor) = (inner.feed.compacted(), CompactionCursor::default());
        Self { inner: Arc::clone(inner), compactions, cursor, begun: None, completed: Revision(0) }
    }
}

impl Task for PhysicalCompaction {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    /// A step waits while a snapshot is built.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);

    async fn start(&mut self) -> Next {
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.compactions, |compacted| self.begun.is_none() && *compacted > self.completed).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let begun = *self.begun.get_or_insert(*self.compactions.borrow());
        match self.cursor.step(&*self.inner.engine, &self.inner.snapshot_builder).await {
            Ok(true) => Ok(Next::After(STEP_INTERVAL)),
            Ok(false) => {
                self.completed = begun;
                self.begun = None;
                Ok(Next::OnWork)
            }
            // The store is fenced, which is permanent and reported elsewhere.
            Err(_) if self.inner.fence.fault().is_some() => Ok(Next::Done),
            Err(error) => Err(TaskError::new(error)),
        }
    }
}

/// Reclaims the space of purged log entries and deleted state while the disk is low on space.
pub(super) struct SpaceReclamation {
    inner: Arc<Inner>,
    disk_space: watch::Receiver<DiskSpace>,
    defrag: DefragSchedule,
    is_defrag_failing: bool,
    /// Whether the wait has seen a shortage, which may have ended since.
    was_short: bool,
}

impl SpaceReclamation {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        let (disk_space, defrag) = (inner.disk_space.clone(), DefragSchedule::new(Instant::now(), 0));
        Self { inner: Arc::clone(inner), disk_space, defrag, is_defrag_failing: false, was_short: false }
    }

    async fn reclaim(&mut self, pass: &Pass) {
        let (inner, engine) = (&self.inner, Arc::clone(&self.inner.engine));
        // Deleting log files needs no disk space.
        if let Err(error) = inner.snapshot_builder.run_blocking(move || engine.reclaim(Column::RaftLog)).await {
            pass.failed(format!("failed to delete unused log files: {error}"));
        }
        if self.defrag.is_due(Instant::now(), inner.feed.outdated()) {
            let reclaimed = inner.reclaim().await;
            self.is_defrag_failing = reclaimed.is_err();
            let written = reclaimed.unwrap_or_else(|error| {
                pass.failed(format!("failed to reclaim disk space of deleted data: {error}"));
                0
            });
            self.defrag.record_attempt(Instant::now(), written);
        }
    }
}

impl Task for SpaceReclamation {
    /// Defragmentation rewrites the whole state.
    const STALL_TIMEOUT: Duration = Duration::from_hours(1);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.disk_space, |disk_space| disk_space.shortage().is_some()).await?;
        // The log is purged at the same time, possibly more than once.
        sleep(LOW_SPACE_POLL_INTERVAL).await;
        self.was_short = true;
        Ok(())
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        if std::mem::take(&mut self.was_short) {
            self.reclaim(pass).await;
        }
        if self.disk_space.borrow().shortage().is_none() {
            self.defrag = DefragSchedule::new(Instant::now(), self.inner.feed.outdated());
            self.is_defrag_failing = false;
            pass.succeeded();
        } else if self.is_defrag_failing {
            // Most passes do not defragment.
            pass.inconclusive();
        }
        Ok(Next::OnWork)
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
