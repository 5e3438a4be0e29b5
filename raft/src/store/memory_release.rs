//! Releases the memory that writes have left in the store's caches and memtables.
//!
//! All of them are bounded, but together they hold several times the memory of an idle node. The caches
//! of keys and blocks are emptied after every interval, because they would otherwise fill, over hours,
//! with rows that are never read again. That costs one read for each row that is in use. The buffered
//! revisions and the memtables pay while writes continue, so only a calm store releases them.
//!
//! Invariant: a store without new revisions does nothing here after two intervals.

use std::{sync::Arc, time::Duration};

use quorate_proto::kv::txn::Revision;
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};
use tokio::{sync::watch, time::sleep};

use super::Inner;
use crate::watch::Progress;

/// The period over which writes are counted.
const INTERVAL: Duration = Duration::from_secs(60);

/// A store is calm if it writes less than this in an interval, in bytes. That leaves room for a few
/// operators that renew their Leases.
const CALM_BYTES: u64 = 256 << 10;

/// A calm store flushes its memtables once they hold this many bytes. Each flush adds files that a
/// compaction must merge, so smaller ones would wear a memory card for little gain.
const FLUSH_BYTES: u64 = 1 << 20;

/// The memory to release at the end of an interval, besides the caches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Release {
    Nothing,
    Revisions,
    RevisionsAndMemtables,
}

/// The bytes that the store had written, in total, at two earlier times.
#[derive(Debug, Default)]
struct WriteHistory {
    at_last_interval: u64,
    at_last_flush: u64,
}

impl WriteHistory {
    fn end_interval(&mut self, written: u64) -> Release {
        let in_interval = written - std::mem::replace(&mut self.at_last_interval, written);
        if in_interval >= CALM_BYTES {
            return Release::Nothing;
        }
        if written - self.at_last_flush < FLUSH_BYTES {
            return Release::Revisions;
        }
        self.at_last_flush = written;
        Release::RevisionsAndMemtables
    }
}

/// The task that releases memory after each interval with writes.
pub(super) struct MemoryReleaser {
    inner: Arc<Inner>,
    progress: watch::Receiver<Progress>,
    history: WriteHistory,
    /// The revision at the end of the last interval. Every watch that keeps up has read it by now.
    settled: Revision,
    /// Nothing is cached for the revisions up to this one.
    released: Revision,
}

impl MemoryReleaser {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        Self {
            inner: Arc::clone(inner),
            progress: inner.feed.progress(),
            history: WriteHistory::default(),
            settled: Revision(0),
            released: Revision(0),
        }
    }
}

impl Task for MemoryReleaser {
    async fn start(&mut self) -> Next {
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.progress, |progress| progress.revision > self.released).await?;
        sleep(INTERVAL).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let settled = std::mem::replace(&mut self.settled, self.inner.feed.current_progress().revision);
        self.inner.key_cache.release();
        self.inner.engine.release_cache();
        let release = self.history.end_interval(self.inner.feed.written());
        if release == Release::Nothing {
            return Ok(Next::OnWork);
        }
        self.inner.feed.release_revisions(settled);
        self.released = settled;
        // A flush that runs out of space stops the store.
        let has_space = self.inner.disk_space.borrow().shortage().is_none();
        if release == Release::RevisionsAndMemtables
            && has_space
            && let Err(error) = self.inner.raft.trigger().snapshot().await
        {
            tracing::debug!(%error, "skipping the flush: the store is stopping");
        }
        Ok(Next::OnWork)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_flushed_once_it_has_ended() {
        let mut history = WriteHistory::default();
        let totals = [FLUSH_BYTES, 3 * FLUSH_BYTES, 3 * FLUSH_BYTES + 10, 3 * FLUSH_BYTES + 20];
        assert_eq!(
            totals.map(|written| history.end_interval(written)),
            [Release::Nothing, Release::Nothing, Release::RevisionsAndMemtables, Release::Revisions]
        );
    }

    #[test]
    fn trickle_is_flushed_only_in_large_pieces() {
        let mut history = WriteHistory::default();
        let releases = (1..=64).map(|minute| history.end_interval(minute * FLUSH_BYTES / 32));
        assert_eq!(releases.filter(|release| *release == Release::RevisionsAndMemtables).count(), 2);
    }
}
