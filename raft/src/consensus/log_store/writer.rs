//! The one writer of the log: jobs go in, one batch and one sync come out for all that have gathered.
//!
//! The sync itself is the window in which jobs gather, so there is no timer. On disk the loop has a thread of its own, in memory it is a
//! task; the loop is the same. After a disk was slow, what has gathered may be much: it goes in several batches then, each with its sync, as a
//! batch is in memory twice more while it is written.
//!
//! Invariant: jobs take effect in the order in which they were queued, and nobody is told that something is durable before it is. The
//! first error ends the writer: what a failed sync left on the disk is not known, so it is never tried again.

use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use openraft::storage::IOFlushed;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};

use super::{Reach, TAIL, Tail, high_water_mark::Mark};
use crate::{
    consensus::{sync_latency::Delay, type_config::TypeConfig},
    record::{self, LogId, Vote},
    storage::{
        Batch, Engine,
        columns::{self, Column},
    },
    testing::mutants::{self, Mutant},
};

/// Jobs that may wait; beyond that, whoever queues waits too.
pub(super) const QUEUE: usize = 1024;

/// A batch takes no more jobs once it has so many bytes.
const BATCH: usize = 4 << 20;

/// While the log moves, it is noted this often how far it has come, in the mark, and how far it is committed: after a power cut both are at
/// most so old. A log at rest is noted once more, and then nothing is written.
const NOTE_EVERY: Duration = Duration::from_secs(1);

/// What the writer is asked to do.
pub(super) enum Job {
    /// Entries to be written, the last of them, and whom to tell.
    Append { rows: Vec<(u64, Bytes)>, last: LogId, done: IOFlushed<TypeConfig> },
    /// A vote; whoever saved it waits.
    Vote { vote: Vote, done: oneshot::Sender<io::Result<()>> },
    /// Cuts off all that follows an entry; `None`: everything.
    Truncate { after: Option<LogId> },
    /// Removes everything up to an entry.
    Purge { upto: LogId },
}

pub(super) struct Writer {
    pub(super) jobs: mpsc::Receiver<Job>,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) mark: Option<Mark>,
    pub(super) tail: Arc<Mutex<Tail>>,
    /// How long writing takes.
    pub(super) delay: Arc<Delay>,
    /// Up to where the log is durable.
    pub(super) synced: watch::Sender<Reach>,
    /// Since when something has not been noted.
    pub(super) moved: Option<Instant>,
}

impl Writer {
    /// Writes until all who could queue a job are gone, or until the first error.
    pub(super) async fn run(mut self) {
        if let Err(error) = self.serve().await {
            tracing::error!(%error, "the log cannot be written: this node cannot go on");
            self.jobs.close();
            let mut refused = Vec::new();
            while let Ok(job) = self.jobs.try_recv() {
                refused.push(job);
            }
            tell(refused, &Err(error));
        }
    }

    async fn serve(&mut self) -> io::Result<()> {
        let mut jobs = Vec::new();
        loop {
            let due = self.note()?;
            let queued = self.jobs.recv_many(&mut jobs, QUEUE);
            let more = match due {
                Some(due) => timeout(due, queued).await.map_or(true, |count| count > 0),
                None => queued.await > 0,
            };
            if !jobs.is_empty() {
                if entries(&jobs) > 1 {
                    // Whoever waits for this core may have more: then it goes with the same sync. Where nobody waits,
                    // no time passes. One entry goes at once: what comes later gathers while it is synced.
                    std::thread::yield_now();
                    while jobs.len() < QUEUE
                        && let Ok(job) = self.jobs.try_recv()
                    {
                        jobs.push(job);
                    }
                }
                self.commit(std::mem::take(&mut jobs)).await?;
            }
            if !more {
                return self.mark.as_mut().map_or(Ok(()), Mark::sync);
            }
        }
    }

    /// Notes what is due. How long until something is, if anything will be.
    fn note(&mut self) -> io::Result<Option<Duration>> {
        let Some(moved) = self.moved else { return Ok(None) };
        let left = NOTE_EVERY.saturating_sub(moved.elapsed());
        if !left.is_zero() {
            return Ok(Some(left));
        }
        let synced = *self.synced.borrow();
        // The disk may hang here, too; but how long a note takes says nothing about entries.
        self.delay.begin();
        if let Some(committed) = self.committed(synced) {
            let mut batch = Batch::default();
            batch.put(Column::LogMeta, b"committed".to_vec(), record::encode(&committed)?);
            self.engine.write(batch)?;
            self.engine.sync()?;
        }
        self.mark.as_mut().map_or(Ok(()), Mark::sync)?;
        self.delay.forget();
        let more = {
            let mut tail = self.tail();
            let more = tail.reach(tail.committed) < synced;
            if !more {
                tail.rest(synced);
            }
            more
        };
        self.moved = more.then(Instant::now);
        Ok(more.then_some(NOTE_EVERY))
    }

    /// How far the log is committed, if that is not noted yet and the entry is written: a note about one that is not could be about another
    /// after a crash.
    fn committed(&self, written: Reach) -> Option<LogId> {
        let mut tail = self.tail();
        let is_written = tail.reach(tail.unsaved) <= written;
        tail.unsaved.take_if(|_| is_written)
    }

    async fn commit(&mut self, mut jobs: Vec<Job>) -> io::Result<()> {
        self.moved.get_or_insert_with(Instant::now);
        let mut result = Ok(());
        while result.is_ok() && !jobs.is_empty() {
            let later = jobs.split_off(fitting(&jobs));
            let persisted = self.persist(&jobs).await;
            let all_entries = jobs.iter().all(|job| matches!(job, Job::Append { .. }));
            let jobs = std::mem::replace(&mut jobs, later);
            match persisted {
                // The mark may say less than the log: nobody waits for it who only waits for entries.
                Ok(last) if all_entries => {
                    tell(jobs, &Ok(()));
                    result = self.raise(&[], last);
                }
                persisted => {
                    result = persisted.and_then(|last| self.raise(&jobs, last));
                    tell(jobs, &result);
                }
            }
        }
        // Of those that are left, none was written.
        tell(jobs, &result);
        result
    }

    /// One batch, one sync. Returns the last log id, if it moved.
    async fn persist(&mut self, jobs: &[Job]) -> io::Result<Option<Option<LogId>>> {
        let (last, written) = self.write(jobs)?;
        if !mutants::is(Mutant::AcknowledgedUnsynced) {
            let delay = self.engine.delay();
            if !delay.is_zero() {
                sleep(delay).await;
            }
            self.engine.sync()?;
            self.delay.end();
        }
        self.synced.send_if_modified(|before| std::mem::replace(before, written) != written);
        Ok(last)
    }

    /// Writes one batch. Returns the last log id, if it moves, and up to where the log is written then.
    fn write(&mut self, jobs: &[Job]) -> io::Result<(Option<Option<LogId>>, Reach)> {
        let mut batch = Batch::default();
        let mut last = None;
        let mut written = *self.synced.borrow();
        for job in jobs {
            match job {
                Job::Append { rows, last: id, .. } => {
                    for (index, row) in rows {
                        batch.put(Column::RaftLog, columns::log_key(*index), row.clone());
                    }
                    last = Some(Some(*id));
                    written.next = id.index + 1;
                }
                Job::Vote { vote, .. } => {
                    batch.put(Column::LogMeta, b"vote".to_vec(), record::encode(vote)?);
                }
                Job::Truncate { after } => {
                    self.lower(*after)?;
                    let from = after.map_or(0, |id| id.index + 1);
                    written = Reach { cuts: written.cuts + 1, next: from };
                    if !mutants::is(Mutant::TruncationForgotten) {
                        batch.delete_range(Column::RaftLog, columns::log_key(from), columns::log_key(u64::MAX));
                    }
                    last = Some(*after);
                }
                Job::Purge { upto } => {
                    let marked = self.mark.as_ref().and_then(|mark| mark.level().last);
                    if marked.is_some_and(|last| last.index <= upto.index) {
                        // Nothing is left of a log that a snapshot takes the place of, and its last entry may have been of a newer term.
                        self.lower(Some(*upto))?;
                    }
                    batch.put(Column::LogMeta, b"purged".to_vec(), record::encode(upto)?);
                    batch.delete_range(Column::RaftLog, columns::log_key(0), columns::log_key(upto.index + 1));
                }
            }
        }
        if let Some(committed) = self.committed(written) {
            batch.put(Column::LogMeta, b"committed".to_vec(), record::encode(&committed)?);
        }
        self.delay.begin();
        self.engine.write(batch)?;
        Ok((last, written))
    }

    /// Lowers the mark durably, if it says more: before the log does no longer.
    fn lower(&mut self, last: Option<LogId>) -> io::Result<()> {
        match &mut self.mark {
            Some(mark) if mark.level().last > last => {
                mark.set_last(last)?;
                mark.sync()
            }
            _ => Ok(()),
        }
    }

    /// After the sync: the mark, and what of the tail need no longer be kept.
    fn raise(&mut self, jobs: &[Job], last: Option<Option<LogId>>) -> io::Result<()> {
        if let Some(mark) = &mut self.mark {
            for job in jobs {
                if let Job::Vote { vote, .. } = job {
                    mark.set_vote(*vote)?;
                }
            }
            if let Some(last) = last {
                mark.set_last(last)?;
            }
            // What was purged need not be in the log, but the state has it: a store that ends before that has lost something too.
            let purged =
                jobs.iter().filter_map(|job| if let Job::Purge { upto } = job { Some(*upto) } else { None }).max();
            if let Some(purged) = purged
                && mark.level().last.is_none_or(|last| last.index <= purged.index)
            {
                mark.set_last(Some(purged))?;
            }
        }
        if jobs.iter().any(|job| matches!(job, Job::Purge { .. })) {
            self.engine.trim()?;
        }
        let synced = *self.synced.borrow();
        self.tail().written(synced, TAIL);
        Ok(())
    }

    fn tail(&self) -> std::sync::MutexGuard<'_, Tail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How many entries are to be written.
fn entries(jobs: &[Job]) -> usize {
    jobs.iter().map(|job| if let Job::Append { rows, .. } = job { rows.len() } else { 0 }).sum()
}

/// How many of the jobs go into the next batch: the first one does, whatever its size.
fn fitting(jobs: &[Job]) -> usize {
    let mut bytes = 0;
    let fits = |job: &&Job| {
        let fits = bytes < BATCH;
        if let Job::Append { rows, .. } = job {
            bytes += rows.iter().map(|(_, row)| row.len()).sum::<usize>();
        }
        fits
    };
    jobs.iter().take_while(fits).count()
}

/// Tells those who wait what became of their jobs, in order.
fn tell(jobs: Vec<Job>, result: &io::Result<()>) {
    for job in jobs {
        let told = match result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        match job {
            Job::Append { done, .. } => done.io_completed(told),
            // Whoever saved the vote may be gone; then nobody acts on it.
            Job::Vote { done, .. } => drop(done.send(told)),
            Job::Truncate { .. } | Job::Purge { .. } => {}
        }
    }
}
