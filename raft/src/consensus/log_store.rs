//! Raft log store: the implementation of openraft's log storage traits.
//!
//! Entries are readable from an in-memory tail as soon as `append` returns. The writer makes them
//! durable and reports that later.
//!
//! Invariant: entries from [`Tail::start`] on are in the tail, and earlier ones are in the engine.

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, ControlFlow, RangeBounds},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::ids::NodeId;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    consensus::{
        sync_latency::LocalLatency,
        type_config::{self, Entry, TypeConfig},
    },
    integrity::ack_history::AckedState,
    record::{self, LogId, Vote},
    storage::{
        Engine, View,
        columns::{self, Column},
        with_view,
    },
    testing::mutants::{self, Mutant},
};

pub(crate) mod high_water_mark;
mod purge_requests;
mod size_index;
mod writer;

use self::{
    high_water_mark::HighWaterMark,
    purge_requests::PurgeRequests,
    size_index::{SizeIndex, entry_size},
};
use writer::{Job, LogWriter};

/// Durable entries stay cached for replication and apply until they exceed this many bytes or the
/// log is idle.
const TAIL_CACHE_SIZE: usize = 4 << 20;

/// Approximate size of one read, in bytes. A read returns at least one entry.
const READ_CHUNK_SIZE: usize = 1 << 20;

/// The Raft log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    /// The local node's ID, if the log is on a real disk.
    node: Option<NodeId>,
    engine: Arc<dyn Engine>,
    jobs: mpsc::Sender<Job>,
    tail: Arc<Mutex<Tail>>,
    latency: Arc<LocalLatency>,
    durable_end: watch::Receiver<LogEnd>,
}

/// The end of the log, ordered by time even across truncations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LogEnd {
    /// Number of truncations so far.
    truncations: u64,
    /// Index of the next entry.
    next: u64,
}

/// Waits for entries to become durable. Unlike a [`LogStore`] clone, it does not keep the writer
/// alive.
pub(crate) struct SyncWaiter {
    tail: Arc<Mutex<Tail>>,
    durable_end: watch::Receiver<LogEnd>,
}

/// The cached end of the log, and the metadata of the whole log.
#[derive(Debug, Default)]
struct Tail {
    vote: Option<Vote>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// Number of times the log was truncated.
    truncations: u64,
    committed: Option<LogId>,
    /// A commit index that is not saved yet. It is written with the next batch that includes its
    /// entry, and does not trigger a write of its own while appends continue.
    unsaved_commit: Option<LogId>,
    /// The index of the first entry of the log.
    first: u64,
    entries: VecDeque<Entry>,
    /// The index of the first entry in memory, or of the next one to come.
    start: u64,
    bytes: usize,
    /// Bytes appended since the last snapshot was requested.
    grown: u64,
    purge_requests: PurgeRequests,
    /// Entry sizes for the whole log.
    sizes: SizeIndex,
}

/// The log state loaded at startup.
pub(crate) struct LoadedLogState {
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) committed: Option<LogId>,
}

/// Returned by [`LogStore::acked_state_reader`].
pub(crate) type AckedStateReader = Arc<dyn Fn() -> AckedState + Send + Sync>;

/// Returned by [`LogStore::purged`].
pub(crate) type PurgedReader = Arc<dyn Fn() -> Option<LogId> + Send + Sync>;

/// Returned by [`LogStore::overdue_purge`].
pub(crate) type OverduePurgeReader = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// Returned by [`LogStore::committed`].
pub(crate) type CommittedReader = Arc<dyn Fn() -> Option<LogId> + Send + Sync>;

/// Returned by [`LogStore::flusher`].
pub(crate) type LogFlusher = Box<dyn Fn() + Send + Sync>;

/// The writer loop that [`LogStore::open`] returns. It must run where blocking is acceptable.
pub(crate) type WriterLoop = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

impl LogStore {
    /// Loads and verifies the log. Nothing is written until the returned loop runs.
    ///
    /// # Errors
    /// Fails if an entry is corrupt or missing.
    pub(crate) fn open(engine: Arc<dyn Engine>, mark: Option<HighWaterMark>) -> io::Result<(Self, WriterLoop)> {
        let tail = with_view(&*engine, |view| load(view))?;
        let (synced, durable_end) = watch::channel(tail.end_after(tail.last));
        let tail = Arc::new(Mutex::new(tail));
        let (jobs, queued) = mpsc::channel(writer::QUEUE_CAPACITY);
        let latency = Arc::new(LocalLatency::default());
        let node = mark.as_ref().map(|mark| mark.contents().node);
        let (engine_too, tail_too, delay_too) = (Arc::clone(&engine), Arc::clone(&tail), Arc::clone(&latency));
        let writer = LogWriter {
            jobs: queued,
            engine: engine_too,
            mark,
            tail: tail_too,
            latency: delay_too,
            synced,
            dirty_since: None,
        };
        Ok((Self { node, engine, jobs, tail, latency, durable_end }, Box::pin(writer.run())))
    }

    /// Returns a handle for waiting until entries are durable.
    pub(crate) fn sync_waiter(&self) -> SyncWaiter {
        SyncWaiter { tail: Arc::clone(&self.tail), durable_end: self.durable_end.clone() }
    }

    /// Returns the vote, the log's bounds and the known commit index, as loaded.
    pub(crate) fn loaded_state(&self) -> LoadedLogState {
        let tail = self.tail();
        LoadedLogState { vote: tail.vote, purged: tail.purged, last: tail.last, committed: tail.committed }
    }

    /// Returns a function that reads the log's current vote and last log ID. Unlike a clone of the
    /// log, it does not keep the writer alive.
    pub(crate) fn acked_state_reader(&self) -> AckedStateReader {
        let tail = Arc::clone(&self.tail);
        Arc::new(move || {
            let tail = tail.lock();
            AckedState::new(tail.vote, tail.last.max(tail.purged))
        })
    }

    /// Returns a function that reads the last purged log ID, without keeping the writer alive.
    pub(crate) fn purged(&self) -> PurgedReader {
        let tail = Arc::clone(&self.tail);
        Arc::new(move || tail.lock().purged)
    }

    /// Records that openraft is asked to purge the log up to the index `upto`.
    pub(crate) fn record_purge_request(&self, upto: u64) {
        self.tail().purge_requests.record(upto);
    }

    /// Returns a function that reads the index of a purge that had still not happened when the next
    /// one was requested. It does not keep the writer alive.
    pub(crate) fn overdue_purge(&self) -> OverduePurgeReader {
        let tail = Arc::clone(&self.tail);
        Arc::new(move || {
            let tail = tail.lock();
            let purged = tail.purged.map(|id| id.index);
            tail.purge_requests.overdue(purged)
        })
    }

    /// Returns a function that reads the last known committed log ID, without keeping the writer
    /// alive.
    pub(crate) fn committed(&self) -> CommittedReader {
        let tail = Arc::clone(&self.tail);
        Arc::new(move || tail.lock().committed)
    }

    /// Returns a function that makes the writer write and sync a batch, even an empty one. It does
    /// not keep the writer alive.
    pub(crate) fn flusher(&self) -> LogFlusher {
        let jobs = self.jobs.downgrade();
        Box::new(move || {
            if let Some(jobs) = jobs.upgrade() {
                // A full queue causes a write anyway.
                drop(jobs.try_send(Job::Flush));
            }
        })
    }

    /// Reads one chunk of the entries in `from..to`. The result is empty only if the range has no
    /// entries.
    ///
    /// # Errors
    /// Fails if the entries cannot be read.
    pub(crate) fn read_chunk(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.read(from, to, READ_CHUNK_SIZE)
    }

    /// Returns the tracker of this node's sync latency.
    pub(crate) fn latency(&self) -> Arc<LocalLatency> {
        Arc::clone(&self.latency)
    }

    /// Returns the bytes appended since [`LogStore::reset_growth`].
    pub(crate) fn growth(&self) -> u64 {
        self.tail().grown
    }

    /// Resets the growth counter.
    pub(crate) fn reset_growth(&self) {
        self.tail().grown = 0;
    }

    /// Returns the index up to which to purge, so that at most `entries` entries and `bytes` bytes
    /// remain up to `persisted`. Returns `None` if no purge is needed.
    pub(crate) fn purge_target(&self, persisted: u64, entries: u64, bytes: u64) -> Option<u64> {
        let tail = self.tail();
        let upto = persisted.checked_sub(entries).max(tail.sizes.purge_target(persisted, bytes));
        upto.filter(|upto| tail.purged.is_none_or(|purged| purged.index < *upto))
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock()
    }

    async fn queue(&self, job: Job) -> io::Result<()> {
        // The rejected job holds a callback, so it cannot be included in the error.
        self.jobs.send(job).await.map_err(|_| io::Error::other("the log writer has stopped"))
    }

    /// Reads the entries in `from..to`, up to `limit` bytes. Returns at least one entry if the
    /// range has any.
    fn read(&self, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let (from, below, cached, truncations) = {
            let tail = self.tail();
            let from = from.max(tail.first);
            let to = to.min(tail.last.map_or(0, |id| id.index + 1));
            let cached = if to > tail.start { tail.copy(from.max(tail.start), to, limit) } else { Vec::new() };
            (from, to.min(tail.start), cached, tail.truncations)
        };
        if from >= below {
            return Ok(cached);
        }
        let (mut entries, full) = with_view(&*self.engine, |view| scan(view, from, below, limit))?;
        if !full {
            if entries.len() as u64 != below - from {
                let tail = self.tail();
                if tail.truncations > truncations {
                    // A replication task may briefly keep reading after a new leader has truncated
                    // these entries.
                    return Ok(entries);
                }
                if tail.first <= from {
                    return Err(record::corruption_error(format!(
                        "log entries between {from} and {below} are missing"
                    )));
                }
            }
            entries.extend(cached);
        }
        Ok(entries)
    }
}

impl SyncWaiter {
    /// Waits until the current entry at `index` and all earlier ones are durable.
    ///
    /// # Errors
    /// Fails if the writer has stopped.
    pub(crate) async fn wait(&mut self, index: u64) -> io::Result<()> {
        self.wait_for_end(index + 1).await
    }

    /// Waits until all truncations so far are durable.
    ///
    /// # Errors
    /// Fails if the writer has stopped.
    pub(crate) async fn wait_for_truncation(&mut self) -> io::Result<()> {
        self.wait_for_end(0).await
    }

    async fn wait_for_end(&mut self, next: u64) -> io::Result<()> {
        // Comparing log IDs would be wrong: the durable entry at this index may be a newer one that
        // was truncated in favour of this one.
        let truncations = self.tail.lock().truncations;
        let target = LogEnd { truncations, next };
        let synced = self.durable_end.wait_for(|durable_end| *durable_end >= target).await;
        synced.map(drop).map_err(|_| io::Error::other("the log writer has stopped"))
    }

    /// Returns a waiter that treats every entry as durable, for tests that apply without appending.
    #[cfg(test)]
    pub(crate) fn all_durable() -> Self {
        let (_, durable_end) = watch::channel(LogEnd { truncations: u64::MAX, next: u64::MAX });
        Self { tail: Arc::default(), durable_end }
    }
}

impl Tail {
    /// Returns the log end that follows the entry `last`.
    fn end_after(&self, last: Option<LogId>) -> LogEnd {
        LogEnd { truncations: self.truncations, next: last.map_or(0, |id| id.index + 1) }
    }

    fn copy(&self, from: u64, to: u64, limit: usize) -> Vec<Entry> {
        let skip = usize::try_from(from - self.start).unwrap_or(usize::MAX);
        let mut size = 0;
        let mut entries = Vec::new();
        for entry in self.entries.iter().skip(skip).take_while(|entry| entry.log_id.index < to) {
            if size > 0 && size + entry_size(entry) > limit {
                break;
            }
            size += entry_size(entry);
            entries.push(entry.clone());
        }
        entries
    }

    fn push(&mut self, entry: Entry, id: LogId) {
        if self.entries.is_empty() {
            self.start = id.index;
        }
        if self.last.is_none() {
            self.first = id.index;
        }
        let weight = entry_size(&entry);
        self.bytes += weight;
        self.grown += weight as u64;
        self.sizes.push(id.index, weight as u64);
        self.last = Some(id);
        self.entries.push_back(entry);
    }

    /// Evicts entries that the engine has, oldest first, until at most `left` bytes remain.
    fn evict_written(&mut self, upto: LogEnd, left: usize) {
        // After a truncation, the engine may still hold the older entries at these indexes.
        while self.truncations == upto.truncations && self.bytes > left {
            match self.entries.front() {
                Some(entry) if entry.log_id.index < upto.next => self.evict_front(),
                _ => break,
            }
        }
    }

    /// Evicts all written entries and frees their memory when the log is idle. Lagging followers
    /// read from the engine.
    fn release_memory(&mut self, written: LogEnd) {
        self.evict_written(written, 0);
        self.entries.shrink_to_fit();
    }

    fn evict_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry_size(&entry);
            self.start = entry.log_id.index + 1;
        }
    }

    fn truncate(&mut self, after: Option<LogId>) {
        let next = after.map_or(0, |id| id.index + 1);
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.log_id.index >= next) {
            self.bytes -= entry_size(&entry);
        }
        self.sizes.truncate(next);
        self.start = self.start.min(next);
        self.last = after;
        self.truncations += 1;
    }

    fn purge(&mut self, upto: LogId) {
        while self.entries.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
            self.evict_front();
        }
        self.sizes.purge(upto.index);
        self.purged = self.purged.max(Some(upto));
        self.first = self.first.max(upto.index + 1);
        if self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = Some(upto);
            self.start = upto.index + 1;
        }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.read(from, to, READ_CHUNK_SIZE)
    }

    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        let log = self.clone();
        let chunks = stream::unfold(from, move |from| {
            let chunk = if from < to { log.read(from, to, READ_CHUNK_SIZE) } else { Ok(Vec::new()) };
            let (items, next): (Vec<io::Result<Entry>>, u64) = match chunk {
                Ok(entries) => {
                    let next = entries.last().map_or(to, |entry| entry.log_id.index + 1);
                    (entries.into_iter().map(Ok).collect(), next)
                }
                Err(error) => (vec![Err(error)], to),
            };
            std::future::ready(if items.is_empty() { None } else { Some((stream::iter(items), next)) })
        });
        Box::pin(chunks.flatten())
    }

    async fn read_vote(&mut self) -> io::Result<Option<type_config::Vote>> {
        Ok(self.tail().vote.map(type_config::Vote::from))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.tail();
        let last_purged_log_id = tail.purged.map(type_config::LogId::from);
        Ok(LogState { last_purged_log_id, last_log_id: tail.last.max(tail.purged).map(type_config::LogId::from) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &type_config::Vote) -> io::Result<()> {
        let vote = Vote::from(*vote);
        let (done, saved) = oneshot::channel();
        self.queue(Job::Vote { vote, done }).await?;
        saved.await.map_err(|_| io::Error::other("the log writer has stopped"))??;
        self.tail().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<type_config::LogId>) -> io::Result<()> {
        let mut tail = self.tail();
        tail.committed = committed.map(LogId::from);
        tail.unsaved_commit = tail.committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<type_config::LogId>> {
        Ok(self.tail().committed.map(type_config::LogId::from))
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut rows: Vec<(u64, Bytes)> = Vec::new();
        let last = {
            let mut tail = self.tail();
            for entry in entries {
                let row = record::Entry::from(&entry);
                rows.push((row.id.index, record::encode_checksummed(&row)?));
                tail.push(entry, row.id);
            }
            tail.last
        };
        match last {
            Some(last) if !rows.is_empty() => {
                let awaited = rows.len() == 1 && self.node.is_some_and(|node| node != last.node);
                self.queue(Job::Append { rows, last, done }).await?;
                if awaited {
                    // The leader is waiting for this sync, and without a free core the writer is
                    // waiting for this thread. The remaining work here can overlap with the disk
                    // I/O.
                    std::thread::yield_now();
                }
                Ok(())
            }
            _ => {
                done.io_completed(Ok(()));
                Ok(())
            }
        }
    }

    async fn truncate_after(&mut self, after: Option<type_config::LogId>) -> io::Result<()> {
        let after = after.map(LogId::from);
        if self.tail().last <= after {
            return Ok(());
        }
        self.tail().truncate(after);
        self.queue(Job::Truncate { after }).await
    }

    async fn purge(&mut self, upto: type_config::LogId) -> io::Result<()> {
        let upto = LogId::from(upto);
        self.tail().purge(upto);
        self.queue(Job::Purge { upto }).await
    }
}

/// Reads the last purged log ID.
pub(crate) fn purged(view: &dyn View) -> io::Result<Option<LogId>> {
    view.get(Column::LogMeta, b"purged")?.map(|row| record::decode(&row)).transpose()
}

/// Loads the log's metadata and verifies that no entry is corrupt or missing.
fn load(view: &dyn View) -> io::Result<Tail> {
    let vote = view.get(Column::LogMeta, b"vote")?.map(|row| record::decode(&row)).transpose()?;
    let vote = vote.filter(|_| !mutants::is(Mutant::VoteForgotten));
    let purged = purged(view)?;
    let committed: Option<LogId> =
        view.get(Column::LogMeta, b"committed")?.map(|row| record::decode(&row)).transpose()?;
    let mut last = purged;
    let mut reached = committed <= purged;
    let (mut grown, mut sizes) = (0, SizeIndex::default());
    let first = purged.map_or(0, |id| id.index + 1);
    view.scan(Column::RaftLog, &columns::log_key(first), None, &mut |key, row| {
        let index =
            columns::log_index(key).ok_or_else(|| record::corruption_error("invalid raft_log key".to_owned()))?;
        let entry: record::Entry = record::decode_checksummed(row)
            .map_err(|error| record::corruption_error(format!("log entry {index} is corrupt: {error}")))?;
        let expected = last.map_or(0, |last| last.index + 1);
        if index != expected || entry.id.index != index {
            return Err(record::corruption_error(format!("log entry {expected} is missing")));
        }
        if last > Some(entry.id) {
            return Err(record::corruption_error(format!("log entry {index} has a lower log ID than its predecessor")));
        }
        last = Some(entry.id);
        reached |= last == committed;
        grown += row.len() as u64;
        sizes.push(index, row.len() as u64);
        Ok(ControlFlow::Continue(()))
    })?;
    let start = last.map_or(0, |last| last.index + 1);
    // Older versions could save the commit index before its entry, so the entry at that index may
    // be a different one.
    let committed = committed.filter(|_| reached);
    Ok(Tail { vote, purged, last, committed, first, start, grown, sizes, ..Tail::default() })
}

/// Reads entries from the engine. Also returns whether the size limit was reached.
fn scan(view: &dyn View, from: u64, to: u64, limit: usize) -> io::Result<(Vec<Entry>, bool)> {
    let mut entries = Vec::new();
    let mut size = 0;
    let mut full = false;
    view.scan(Column::RaftLog, &columns::log_key(from), Some(&columns::log_key(to)), &mut |_, row| {
        if size > 0 && size + row.len() > limit {
            full = true;
            return Ok(ControlFlow::Break(()));
        }
        size += row.len();
        entries.push(record::decode_checksummed::<record::Entry>(row)?.into_openraft()?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((entries, full || size >= limit))
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(from) => from.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(to) => to.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

#[cfg(test)]
mod tests;
