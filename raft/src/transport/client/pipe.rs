//! The leader's end of a replication pipe: sends log entries and receives their acknowledgements.
//!
//! Entries for a follower that is not needed for quorum are batched. openraft waits indefinitely for
//! acknowledgements, so this module times out stalled pipes.

use std::{
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{SinkExt, Stream, StreamExt, future::BoxFuture, stream};
use openraft::{OptionalSend, network::RPCTypes, raft::AppendEntriesRequest};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use super::{Acknowledgement, AppendResults, PeerClient, RpcError, to_wire_append, transport_error};
use crate::{
    consensus::{
        sync_latency::{InFlightTracker, STALL_THRESHOLD},
        type_config::{TypeConfig, Vote},
    },
    record::LogId,
    transport::{
        FrameSink, FrameStream, NetworkError,
        rpc::{self, AppendRequest},
    },
};

/// Delay before a commit-only message is sent, in case entries follow that can carry the commit
/// index. A message costs both sides about the same regardless of its size, and that cost delays
/// the next write.
pub(super) const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(1);

/// Time for which entries are batched for a follower that is not needed for quorum. Under sustained
/// writes, reads and watches on that follower lag by this much. If the faster follower stalls, one
/// write is delayed by this much.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(4);

/// Number of entries that amortises the cost of a message. After such a batch, the next waits only
/// for [`COMMIT_NOTIFY_DELAY`].
pub(super) const LARGE_BATCH: usize = 32;

/// Sends the requests of `input` through a pipe and yields the responses.
///
/// The pipe is opened only when the first request arrives. openraft's backoff waits inside `input`,
/// so opening earlier would busy-loop against an unreachable peer.
pub(super) async fn replicate<S>(
    client: &PeerClient,
    mut input: S,
    open_timeout: Duration,
) -> Result<AppendResults<'_>, RpcError>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty())) };
    let state = Arc::new(PipeState {
        client,
        vote: first.vote,
        open_timeout,
        in_flight: InFlightTracker::new(STALL_THRESHOLD),
        is_all_sent: AtomicBool::new(false),
        first_unacked: AtomicU64::new(0),
        needed_for_quorum: Notify::new(),
    });
    let opening = timeout(open_timeout, client.network.open(client.target));
    let opened = opening.await.unwrap_or(Err(NetworkError::TimedOut));
    let pipe = opened.map_err(|error| state.failure(&error))?;

    let requests = stream::once(ready(first)).chain(input).fuse();
    let sending = send_requests(Arc::clone(&state), requests, pipe.send);
    // The sending half yields only its error. Results come from the receiving half.
    let send_failure = stream::once(sending).filter_map(|sent| ready(sent.err().map(Err)));

    let acknowledgements = stream::try_unfold(AckReceiver::new(state, pipe.receive), |mut receiver| async move {
        let acknowledgement = receiver.next().await?;
        Ok(acknowledgement.map(|acknowledgement| (acknowledgement, receiver)))
    });
    Ok(Box::pin(stream::select(acknowledgements, Box::pin(send_failure))))
}

/// The state that both halves of a pipe share.
struct PipeState<'a> {
    client: &'a PeerClient,
    /// The leader's vote, which is the same in all requests of a pipe.
    vote: Vote,
    open_timeout: Duration,
    in_flight: InFlightTracker,
    /// Whether openraft's requests have ended, after which the peer may close the pipe.
    is_all_sent: AtomicBool,
    /// Index of the first unacknowledged entry.
    first_unacked: AtomicU64,
    /// Ends the batching delay when this follower acknowledges an uncommitted entry. Another
    /// follower was slower and will batch instead. If both batched, writes would be delayed.
    needed_for_quorum: Notify,
}

impl PipeState<'_> {
    fn failure(&self, error: &NetworkError) -> RpcError {
        self.client.network_error(error, RPCTypes::AppendEntries, self.open_timeout)
    }

    /// Records that the follower has accepted all entries through `upto`.
    fn record_accepted(&self, upto: Option<LogId>) -> Result<(), RpcError> {
        self.client.record_ack(self.vote, upto);
        let last_index = upto.map(|id| id.index);
        self.first_unacked.store(last_index.map_or(0, |index| index + 1), Ordering::Relaxed);
        if upto > (self.client.committed)() {
            self.needed_for_quorum.notify_waiters();
        }
        // openraft postpones a purge while any pipe needs the entries, so a follower that keeps
        // lagging would fill the leader's disk. After a failure, openraft purges the log and sends
        // that follower a snapshot.
        if last_index < (self.client.overdue_purge)() {
            let cause = "the follower lags by more than the retained log".to_owned();
            return Err(self.failure(&NetworkError::Failed(cause)));
        }
        Ok(())
    }
}

/// Sends all `requests` and closes the sink.
async fn send_requests(
    state: Arc<PipeState<'_>>,
    mut requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    mut sink: FrameSink,
) -> Result<(), RpcError> {
    // The end of the current delay. Commit-only requests that follow each other share one.
    let mut delayed_until = None;
    let mut next = requests.next().await;
    while let Some(request) = next {
        let append = to_wire_append(&request);
        let is_commit_only = append.entries.is_empty();
        let outside_quorum = is_outside_quorum(&append, state.first_unacked.load(Ordering::Relaxed));
        if is_commit_only {
            let until = *delayed_until.get_or_insert_with(|| Instant::now() + COMMIT_NOTIFY_DELAY);
            if outside_quorum {
                sleep_until(until).await;
            }
            // Any later request carries the commit index too, and replaces this one.
            if let Ok(Some(later)) = timeout_at(until, requests.next()).await {
                next = Some(later);
                continue;
            }
        }
        delayed_until = None;
        let frame = rpc::encode(&append).map_err(|error| transport_error(&error))?;
        state.in_flight.send();
        sink.send(frame).await.map_err(|error| state.failure(&error))?;
        if outside_quorum && !is_commit_only {
            // openraft batches all entries written in the meantime into the next request.
            let delay = if append.entries.len() < LARGE_BATCH { BATCH_DELAY } else { COMMIT_NOTIFY_DELAY };
            let until = Instant::now() + delay;
            let has_expired = timeout_at(until, state.needed_for_quorum.notified()).await.is_err();
            // A commit-only request need not wait again after a whole delay.
            delayed_until = has_expired.then_some(until);
        }
        next = requests.next().await;
    }
    state.is_all_sent.store(true, Ordering::Relaxed);
    sink.close().await.map_err(|error| state.failure(&error))
}

/// Returns whether the follower is not needed for quorum: the entry at `first_unacked` was
/// committed without its acknowledgement. Returns false while the follower is catching up and has
/// not been sent all committed entries.
fn is_outside_quorum(append: &AppendRequest, first_unacked: u64) -> bool {
    let sent = append.last();
    append.committed.zip(sent).is_some_and(|(committed, sent)| (first_unacked..=sent.index).contains(&committed.index))
}

/// The receiving half of a pipe.
struct AckReceiver<'a> {
    state: Arc<PipeState<'a>>,
    frames: FrameStream,
    /// Completes when a request has stayed unacknowledged for too long. One future per response
    /// would cost an extra wakeup and a timer for each request.
    stalled: BoxFuture<'a, ()>,
}

impl<'a> AckReceiver<'a> {
    fn new(state: Arc<PipeState<'a>>, frames: FrameStream) -> Self {
        let watched = Arc::clone(&state);
        let stalled = Box::pin(async move { watched.in_flight.overdue().await });
        Self { state, frames, stalled }
    }

    /// Returns the next acknowledgement, or `None` at the regular end of the pipe.
    async fn next(&mut self) -> Result<Option<Acknowledgement>, RpcError> {
        let frame = self.next_frame().await.map_err(|error| self.state.failure(&error))?;
        let Some(frame) = frame else { return Ok(None) };
        let client = self.state.client;
        if let Some(latency) = self.state.in_flight.acknowledge() {
            client.peer_latencies.record(client.target, latency);
        }
        let result = rpc::decode(&frame).map_err(|error| transport_error(&error))?;
        let acknowledgement = client.to_acknowledgement(result)?;
        if let Ok(upto) = &acknowledgement {
            self.state.record_accepted(upto.map(LogId::from))?;
        }
        Ok(Some(acknowledgement))
    }

    async fn next_frame(&mut self) -> Result<Option<Bytes>, NetworkError> {
        let frame = tokio::select! {
            frame = self.frames.next() => frame.transpose()?,
            () = &mut self.stalled => return Err(NetworkError::TimedOut),
        };
        if frame.is_none() && !self.state.is_all_sent.load(Ordering::Relaxed) {
            // Further requests would be dropped without an error.
            return Err(NetworkError::Failed("the peer closed the replication stream".to_owned()));
        }
        Ok(frame)
    }
}
