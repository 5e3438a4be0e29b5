//! Batched ReadIndex for linearizable reads.
//!
//! A read may use any ReadIndex request that was sent after the read arrived. All reads that arrive
//! while requests are in flight therefore share the next request.
//!
//! Invariant: a read is released only after this node has applied everything that was committed
//! when such a request reached the leader.

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_proto::kv::txn::Revision;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{
    Inner, Store,
    read::{CATCH_UP_TIMEOUT, ReadError},
};
use crate::{
    record::LogId,
    testing::mutants::{self, Mutant},
    transport::rpc::{RpcRejection, RpcRequest, RpcResponse},
};

/// Capacity of the read queue. A full queue applies backpressure to readers.
pub(super) const QUEUE_CAPACITY: usize = 1024;

/// Maximum number of ReadIndex requests in flight.
const MAX_IN_FLIGHT: usize = 2;

/// The error shared by all reads of a failed ReadIndex request.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReadIndexError {
    NoQuorum,
    /// This node did not catch up in time. Contains its current revision.
    Behind(Revision),
    Stopped,
}

/// A read that is waiting for a read index.
pub(super) type PendingRead = oneshot::Sender<Result<(), ReadIndexError>>;

impl From<ReadIndexError> for ReadError {
    fn from(error: ReadIndexError) -> Self {
        match error {
            ReadIndexError::NoQuorum => Self::NoQuorum,
            ReadIndexError::Behind(at) => Self::Behind { at, wanted: None },
            ReadIndexError::Stopped => Self::Stopped,
        }
    }
}

impl Inner {
    /// Waits until the local state can serve a linearizable read that starts now.
    pub(super) async fn linearize(&self) -> Result<(), ReadIndexError> {
        let (released, wait) = oneshot::channel();
        self.reads.send(released).await.map_err(|_| ReadIndexError::Stopped)?;
        wait.await.unwrap_or(Err(ReadIndexError::Stopped))
    }
}

/// Sends ReadIndex requests for batches of waiting reads, until the store stops.
pub(super) async fn run(store: Store, mut queue: mpsc::Receiver<PendingRead>, shutdown: CancellationToken) {
    let mut in_flight = FuturesUnordered::new();
    let mut waiting = Vec::new();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            Some(()) = in_flight.next() => {}
            count = queue.recv_many(&mut waiting, QUEUE_CAPACITY), if in_flight.len() < MAX_IN_FLIGHT => {
                if count == 0 {
                    return;
                }
                in_flight.push(release(&store, std::mem::take(&mut waiting)));
            }
        }
    }
}

async fn release(store: &Store, waiting: Vec<PendingRead>) {
    let released = match fetch_read_index(store).await {
        Ok(id) => wait_until_applied(store, id).await,
        Err(error) => Err(error),
    };
    for read in waiting {
        // The reader may have stopped waiting.
        read.send(released).unwrap_or_default();
    }
}

/// Returns the entry that must be applied before a read is served.
async fn fetch_read_index(store: &Store) -> Result<LogId, ReadIndexError> {
    let inner = &store.inner;
    let deadline = Instant::now() + inner.timing().leader_wait_timeout();
    loop {
        let leader = match timeout_at(deadline, inner.read_index()).await {
            Ok(Ok(id)) => return Ok(id),
            Ok(Err(RpcRejection::NotLeader(leader))) => leader,
            Ok(Err(RpcRejection::Stopped)) => return Err(ReadIndexError::Stopped),
            Ok(Err(_)) | Err(_) => None,
        };
        if let Some(leader) = leader
            && let Ok(RpcResponse::ReadAt(id)) = inner.call_leader(leader, &RpcRequest::ReadIndex, deadline).await
        {
            return Ok(id);
        }
        if Instant::now() >= deadline {
            return Err(ReadIndexError::NoQuorum);
        }
        inner.wait_before_retry().await;
    }
}

pub(super) async fn wait_until_applied(store: &Store, id: LogId) -> Result<(), ReadIndexError> {
    let mut progress = store.inner.feed.progress();
    let applied = progress.wait_for(|progress| {
        progress.applied.is_some_and(|applied| applied.index >= id.index) || mutants::is(Mutant::ReadTooSoon)
    });
    match timeout(CATCH_UP_TIMEOUT, applied).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(ReadIndexError::Stopped),
        Err(_) => Err(ReadIndexError::Behind(store.inner.revision())),
    }
}
