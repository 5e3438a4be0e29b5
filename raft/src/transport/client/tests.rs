//! Tests of the replication pipe: batching, wakeups and invalid requests.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context, Poll, Wake, Waker},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt as _, sink};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{
    pipe::{BATCH_DELAY, COMMIT_NOTIFY_DELAY, LARGE_BATCH},
    *,
};
use crate::transport::Pipe;

/// Fake network with one pipe. It counts sent frames and yields the responses that the test
/// supplies.
struct FakeNetwork(Mutex<Option<UnboundedReceiver<Bytes>>>, Arc<AtomicUsize>);

#[async_trait]
impl Network for FakeNetwork {
    async fn call(&self, _: NodeId, _: Bytes, _: MessagePriority, _: Duration) -> Result<Bytes, NetworkError> {
        Err(NetworkError::TimedOut)
    }

    async fn open(&self, _: NodeId) -> Result<Pipe, NetworkError> {
        let mut responses = self.0.lock().take().unwrap();
        let send = sink::unfold(Arc::clone(&self.1), async |sent, _: Bytes| {
            sent.fetch_add(1, Ordering::Relaxed);
            Ok::<_, NetworkError>(sent)
        });
        let receive = stream::poll_fn(move |context| responses.poll_recv(context)).map(Ok::<_, NetworkError>);
        Ok(Pipe { send: Box::pin(send), receive: Box::pin(receive) })
    }
}

/// Counts how often a task is woken.
#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn id(index: u64) -> record::LogId {
    record::LogId { term: 1, node: NodeId(1), index }
}

/// Builds a request with one entry, and its acknowledgement.
fn exchange(index: u64) -> (AppendEntriesRequest<TypeConfig>, Bytes) {
    let entry = record::Entry { id: id(index), body: record::Body::Blank };
    let request = AppendEntriesRequest {
        vote: record::Vote { term: 1, node: NodeId(1), committed: true }.into(),
        prev_log_id: index.checked_sub(1).map(|previous| id(previous).into()),
        entries: vec![entry.into_openraft().unwrap()],
        leader_commit: None,
    };
    (request, rpc::encode(&AppendResult::Upto(Some(id(index)))).unwrap())
}

/// Builds the client of a leader whose log is committed through index `committed`.
fn peer(acknowledgements: UnboundedReceiver<Bytes>, sent: Arc<AtomicUsize>, committed: u64) -> PeerClient {
    let peers = PeerClientFactory {
        node: NodeId(1),
        network: Arc::new(FakeNetwork(Mutex::new(Some(acknowledgements)), sent)),
        peer_latencies: Arc::default(),
        ack_history: Arc::default(),
        peer_space: Arc::default(),
        transfers: Arc::default(),
        durable_state: Arc::new(AckedState::default),
        committed: Arc::new(move || Some(id(committed))),
        overdue_purge: Arc::new(|| None),
    };
    peers.client(NodeId(2), false)
}

#[tokio::test(start_paused = true)]
async fn entries_are_batched_only_for_followers_outside_quorum() {
    let (acknowledge, acknowledgements) = unbounded_channel();
    let (append, mut requests) = unbounded_channel();
    let sent = Arc::new(AtomicUsize::new(0));
    let mut peer = peer(acknowledgements, Arc::clone(&sent), 1);
    let requests = stream::poll_fn(move |context| requests.poll_recv(context));
    let mut responses = peer.stream_append(requests, RPCOption::new(Duration::from_secs(30))).await.unwrap();
    let write = |index, committed| {
        let leader_commit = Some(id(committed).into());
        append.send(AppendEntriesRequest { leader_commit, ..exchange(index).0 }).unwrap();
    };
    let mut sent = || {
        while responses.next().now_or_never().is_some() {}
        sent.load(Ordering::Relaxed)
    };
    append.send(exchange(0).0).unwrap();
    assert_eq!(sent(), 1);
    write(1, 0);
    write(2, 1);
    assert_eq!(sent(), 2, "the quorum committed an entry that this follower has not acknowledged");

    (0..2).for_each(|index| acknowledge.send(exchange(index).1).unwrap());
    assert_eq!(sent(), 2);
    tokio::time::advance(BATCH_DELAY).await;
    write(3, 1);
    assert_eq!(sent(), 4, "the follower is needed for quorum");

    write(4, 9);
    write(5, 9);
    assert_eq!(sent(), 6, "the follower is catching up");

    let next = 6 + LARGE_BATCH as u64;
    let entries = (6..next).flat_map(|index| exchange(index).0.entries).collect();
    append.send(AppendEntriesRequest { entries, leader_commit: Some(id(6).into()), ..exchange(6).0 }).unwrap();
    write(next, 6);
    assert_eq!(sent(), 7);
    tokio::time::advance(COMMIT_NOTIFY_DELAY).await;
    assert_eq!(sent(), 8, "a large batch shortens the delay");

    write(next + 1, 6);
    assert_eq!(sent(), 8);
    acknowledge.send(exchange(next).1).unwrap();
    assert_eq!(sent(), 9, "the follower was faster than the others, so its delay ends");
}

#[tokio::test]
async fn replication_task_wakes_once_per_entry_and_per_ack() {
    let (acknowledge, acknowledgements) = unbounded_channel();
    let (append, mut requests) = unbounded_channel();
    let mut peer = peer(acknowledgements, Arc::default(), 0);
    let requests = stream::poll_fn(move |context| requests.poll_recv(context));
    let mut responses = peer.stream_append(requests, RPCOption::new(Duration::from_secs(30))).await.unwrap();
    let woken = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&woken));
    // Poll as an executor would, until the stream is pending and no further wakeup has
    // occurred.
    let mut drain_responses = || {
        let (mut count, mut seen) = (0, None);
        while seen != Some(woken.0.load(Ordering::Relaxed)) {
            seen = Some(woken.0.load(Ordering::Relaxed));
            while let Poll::Ready(response) = responses.poll_next_unpin(&mut Context::from_waker(&waker)) {
                response.unwrap().unwrap().unwrap();
                count += 1;
            }
        }
        count
    };
    assert_eq!(drain_responses(), 0);
    let mut wakes = Vec::new();
    for index in 0..4 {
        let before = woken.0.load(Ordering::Relaxed);
        let (request, acknowledgement) = exchange(index);
        append.send(request).unwrap();
        assert_eq!(drain_responses(), 0);
        acknowledge.send(acknowledgement).unwrap();
        assert_eq!(drain_responses(), 1);
        wakes.push(woken.0.load(Ordering::Relaxed) - before);
    }
    // The first request also opens the pipe.
    assert_eq!(wakes[1..], [2, 2, 2]);
}

#[test]
fn commit_index_of_later_leader_is_removed() {
    let is_kept = |term, node| {
        let leader_commit = Some(record::LogId { term, node: NodeId(node), index: 7 }.into());
        let append = to_wire_append(&AppendEntriesRequest { leader_commit, ..exchange(3).0 });
        append.without_later_commit().committed.is_some()
    };
    assert_eq!([is_kept(0, 9), is_kept(1, 1), is_kept(1, 2), is_kept(3, 1)], [true, true, false, false]);
}
