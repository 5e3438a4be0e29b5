//! Proposal batching on the leader (group commit).
//!
//! Most of a write's cost is per batch: appending, syncing, replicating and applying. Only a few
//! batches are therefore in flight at a time, and proposals that arrive in the meantime share the
//! next one. A lone proposal is written immediately, without a task switch.
//!
//! Invariant: every caller receives either the outcome of its proposal or a report that the outcome
//! is unknown.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Semaphore, SemaphorePermit, mpsc, oneshot},
    time::timeout,
};
use tokio_util::task::TaskTracker;

use super::{Inner, ProposalAttempt};

/// Log filter directive for the daemon. It suppresses the warning that openraft logs when a write
/// completes after its caller stopped waiting, which any caller may do.
pub const OPENRAFT_LOG_FILTER: &str = "openraft::raft::responder=error";

/// Capacity of the queue, in groups. A full queue applies backpressure to callers.
const QUEUE_CAPACITY: usize = 1024;

/// Maximum number of batches in flight.
const MAX_IN_FLIGHT: usize = 2;

/// Size at which a batch accepts no more groups.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Maximum time for which uncommitted batches can delay the next one.
const PERMIT_TIMEOUT: Duration = Duration::from_millis(100);

/// Commands that were submitted together, and the channel for their results.
pub(super) struct CommandGroup {
    commands: Vec<Bytes>,
    reply: oneshot::Sender<Vec<ProposalAttempt>>,
}

impl CommandGroup {
    fn bytes(&self) -> usize {
        self.commands.iter().map(Bytes::len).sum()
    }
}

/// Shared state of the proposal batcher.
pub(super) struct ProposalBatcher {
    queue: mpsc::Sender<CommandGroup>,
    /// One permit per batch in flight.
    permits: Arc<Semaphore>,
    /// Whether the last batch had several groups. If so, the next proposals are queued for batching
    /// too.
    contended: AtomicBool,
}

impl ProposalBatcher {
    /// Creates the batcher and the receiver to pass to [`run`].
    pub(super) fn new() -> (Self, mpsc::Receiver<CommandGroup>) {
        let (queue, groups) = mpsc::channel(QUEUE_CAPACITY);
        (Self { queue, permits: Arc::new(Semaphore::new(MAX_IN_FLIGHT)), contended: AtomicBool::new(false) }, groups)
    }

    /// Returns a permit to write without queueing, if there is no contention.
    fn try_fast_path(&self) -> Option<SemaphorePermit<'_>> {
        let quiet = !self.contended.load(Ordering::Relaxed) && self.permits.available_permits() == MAX_IN_FLIGHT;
        quiet.then(|| self.permits.try_acquire().ok()).flatten()
    }
}

impl Inner {
    /// Proposes a command on this node.
    pub(crate) async fn submit(&self, command: Bytes) -> ProposalAttempt {
        if let Some(leader) = self.remote_leader() {
            return ProposalAttempt::NotLeader(Some(leader));
        }
        if let Some((node, free)) = self.space_shortage_for(&command) {
            return ProposalAttempt::DiskFull { node, free };
        }
        self.enqueue(vec![command]).await.pop().unwrap_or(ProposalAttempt::Unknown)
    }

    /// Proposes several commands on this node and returns their results in order.
    pub(crate) async fn submit_all(&self, commands: Vec<Bytes>) -> Vec<ProposalAttempt> {
        if self.is_low_on_space() {
            // While disk space is low, each command is checked separately.
            let mut attempts = Vec::with_capacity(commands.len());
            for command in commands {
                attempts.push(self.submit(command).await);
            }
            return attempts;
        }
        self.enqueue(commands).await
    }

    async fn enqueue(&self, commands: Vec<Bytes>) -> Vec<ProposalAttempt> {
        if !self.shutdown.is_cancelled()
            && let Some(_permit) = self.batcher.try_fast_path()
        {
            // Box the future, so that it does not enlarge the futures of callers that queue.
            let written = Box::pin(self.write_admitted(commands));
            return self.shutdown.run_until_cancelled(written).await.unwrap_or_default();
        }
        let count = commands.len();
        let (reply, response) = oneshot::channel();
        if self.batcher.queue.send(CommandGroup { commands, reply }).await.is_err() {
            return std::iter::repeat_with(|| ProposalAttempt::Stopped).take(count).collect();
        }
        response.await.unwrap_or_default()
    }
}

/// Batches and proposes queued commands until the store stops.
pub(super) async fn run(inner: Arc<Inner>, mut queue: mpsc::Receiver<CommandGroup>, tasks: TaskTracker) {
    let shutdown = inner.shutdown.clone();
    while let Some(Some(first)) = shutdown.run_until_cancelled(queue.recv()).await {
        let permit = timeout(PERMIT_TIMEOUT, Arc::clone(&inner.batcher.permits).acquire_owned()).await;
        let mut bytes = first.bytes();
        let mut groups = vec![first];
        while bytes < MAX_BATCH_BYTES
            && let Ok(group) = queue.try_recv()
        {
            bytes += group.bytes();
            groups.push(group);
        }
        inner.batcher.contended.store(groups.len() > 1, Ordering::Relaxed);
        let (inner, shutdown) = (Arc::clone(&inner), shutdown.clone());
        let batch = async move {
            let (mut commands, mut waiting) = (Vec::new(), Vec::with_capacity(groups.len()));
            for group in groups {
                waiting.push((group.commands.len(), group.reply));
                commands.extend(group.commands);
            }
            let mut attempts = inner.write_admitted(commands).await.into_iter();
            // Let the next batch start before the results are delivered.
            drop(permit);
            for (count, reply) in waiting {
                // The caller may have stopped waiting.
                drop(reply.send(attempts.by_ref().take(count).collect()));
            }
        };
        // A stopped store never completes an uncommitted batch, so cancel it on shutdown.
        tasks.spawn(async move { shutdown.run_until_cancelled(batch).await });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_path_is_taken_only_without_contention() {
        let (batcher, _groups) = ProposalBatcher::new();
        let permit = batcher.try_fast_path();
        assert!(permit.is_some());
        assert!(batcher.try_fast_path().is_none(), "another batch is in flight");
        drop(permit);
        batcher.contended.store(true, Ordering::Relaxed);
        assert!(batcher.try_fast_path().is_none(), "the last batch had several groups");
        batcher.contended.store(false, Ordering::Relaxed);
        assert!(batcher.try_fast_path().is_some());
    }
}
