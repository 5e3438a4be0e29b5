//! Tests for broken replication pipes and invalid entries.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{Sink, stream};
use quorate_proto::{ids::ClusterId, testing::ConstantRandom};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::*;
use crate::{Config, MemoryEngine, MessagePriority, Network, NetworkError, Storage, Timing};

/// Fake network whose peers have an empty acknowledgement history.
struct EmptyHistoryNetwork;

#[async_trait]
impl Network for EmptyHistoryNetwork {
    async fn call(&self, _: NodeId, _: Bytes, _: MessagePriority, _: Duration) -> Result<Bytes, NetworkError> {
        Ok(rpc::encode(&RpcResponse::AckHistory([].into())).unwrap())
    }

    async fn open(&self, _: NodeId) -> Result<Pipe, NetworkError> {
        Err(NetworkError::TimedOut)
    }
}

/// Sink that fails once and panics on reuse. The `Sink` contract forbids reuse, and `sink_map_err`
/// relies on that.
struct FailingSink {
    broken: bool,
}

impl FailingSink {
    fn fail(&mut self) -> Poll<Result<(), NetworkError>> {
        assert!(!self.broken, "a failed sink was used again");
        self.broken = true;
        Poll::Ready(Err(NetworkError::Failed("reset".to_owned())))
    }
}

impl Sink<Bytes> for FailingSink {
    type Error = NetworkError;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), NetworkError>> {
        self.get_mut().fail()
    }

    fn start_send(self: Pin<&mut Self>, _: Bytes) -> Result<(), NetworkError> {
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), NetworkError>> {
        self.get_mut().fail()
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), NetworkError>> {
        self.get_mut().fail()
    }
}

#[tokio::test]
async fn failed_response_sink_ends_only_its_pipe() {
    let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
    let config = Config::new(ClusterId(7), NodeId(1), Timing::CAREFUL);
    let storage = Storage::Memory(MemoryEngine::default());
    let opened = Store::open(
        config,
        storage,
        Arc::new(EmptyHistoryNetwork),
        Arc::new(ConstantRandom(0)),
        tasks.clone(),
        shutdown.clone(),
    )
    .await;
    let store = opened.unwrap();
    let vote = record::Vote { term: 1, node: NodeId(2), committed: true };
    let heartbeat = AppendRequest { vote, previous: None, entries: Vec::new(), committed: None };
    let received = stream::iter([Ok(rpc::encode(&heartbeat).unwrap())]);
    store.accept(NodeId(2), Pipe { send: Box::pin(FailingSink { broken: false }), receive: Box::pin(received) }).await;
    store.shutdown().await;
}

#[test]
fn non_contiguous_entries_are_rejected() {
    let id = |index| record::LogId { term: 1, node: NodeId(1), index };
    let entry = |index| record::Entry { id: id(index), body: record::Body::Blank };
    let vote = record::Vote { term: 1, node: NodeId(1), committed: true };
    let sent = |previous: Option<u64>, entries: &[u64]| AppendRequest {
        vote,
        previous: previous.map(id),
        entries: entries.iter().copied().map(entry).collect(),
        committed: None,
    };
    for contiguous in [sent(None, &[0, 1]), sent(Some(246), &[247, 248]), sent(Some(246), &[])] {
        assert!(to_append_entries(contiguous).is_ok());
    }
    for torn in [sent(None, &[1]), sent(Some(246), &[250]), sent(Some(246), &[247, 249]), sent(Some(246), &[246])] {
        assert!(to_append_entries(torn.clone()).is_err(), "{torn:?}");
    }
}
