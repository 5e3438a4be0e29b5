//! Batched forwarding of proposals to the leader.
//!
//! One message per proposal would cost both nodes a stream each, and a fixed batching delay would
//! add latency. A proposal is therefore sent immediately while few messages are in flight.
//! Otherwise it is sent with all other queued proposals as soon as one of those messages completes.
//!
//! Invariant: every queued proposal gets a result. If its message gets no response, the result is
//! that the outcome is unknown.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_proto::{codec::cap, ids::NodeId, kv::txn::MAX_TXN};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::call_leader;
use crate::{
    consensus::type_config::Raft,
    transport::{
        Network, NetworkError,
        rpc::{RpcRequest, RpcResponse},
    },
};

/// Capacity of the proposal queue. A full queue applies backpressure to callers.
pub(super) const QUEUE_CAPACITY: usize = 1024;

/// Maximum number of messages in flight.
const MAX_IN_FLIGHT: usize = 4;

/// Limits on the proposals and bytes in one message. The last proposal may exceed the byte limit,
/// and still fits in a frame.
const MAX_BATCH_PROPOSALS: usize = 512;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Maximum number of proposals per message that may return a page, so that all responses fit in one
/// frame.
const MAX_BATCH_PAGES: usize = 2;

// A page exceeds the usual page size only if it is a single row, so the largest row bounds it.
const _: () = assert!(MAX_BATCH_PAGES * (MAX_TXN + (64 << 10)) <= cap::APPEND);

/// The leader's response to a proposal, or the transport error.
pub(super) type ProposalResult = Result<RpcResponse, NetworkError>;

/// A proposal queued for forwarding.
pub(super) struct ForwardedProposal {
    pub(super) leader: NodeId,
    pub(super) command: Bytes,
    /// Whether the command reads. If so, its response can be as large as a page.
    pub(super) reads: bool,
    pub(super) reply: oneshot::Sender<ProposalResult>,
}

/// Task that sends queued proposals to the leader.
pub(super) struct Forwarder {
    pub(super) queue: mpsc::Receiver<ForwardedProposal>,
    pub(super) network: Arc<dyn Network>,
    /// Used to detect a leader change.
    pub(super) raft: Raft,
    /// Timeout for one message.
    pub(super) timeout: Duration,
}

impl Forwarder {
    /// Runs until the store stops.
    pub(super) async fn run(mut self, shutdown: CancellationToken) {
        let mut in_flight = FuturesUnordered::new();
        let mut queued = Vec::new();
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some(()) = in_flight.next() => {}
                count = self.queue.recv_many(&mut queued, MAX_BATCH_PROPOSALS), if in_flight.len() < MAX_IN_FLIGHT => {
                    if count == 0 {
                        return;
                    }
                    for message in split_into_messages(std::mem::take(&mut queued)) {
                        in_flight.push(self.send(message));
                    }
                }
            }
        }
    }

    fn send(&self, message: Vec<ForwardedProposal>) -> impl Future<Output = ()> + use<> {
        let (network, raft) = (Arc::clone(&self.network), self.raft.clone());
        let until = Instant::now() + self.timeout;
        async move {
            let Some(leader) = message.first().map(|proposal| proposal.leader) else { return };
            let (commands, waiting): (Vec<_>, Vec<_>) =
                message.into_iter().map(|proposal| (proposal.command, proposal.reply)).unzip();
            let responses =
                match call_leader(&*network, &raft, leader, &RpcRequest::ProposeBatch(commands), until).await {
                    Ok(RpcResponse::Outcomes(responses)) if responses.len() == waiting.len() => {
                        responses.into_iter().map(|result| Ok(RpcResponse::from(result))).collect()
                    }
                    Ok(RpcResponse::Rejected(refused)) => vec![Ok(RpcResponse::Rejected(refused)); waiting.len()],
                    Ok(_) => vec![Err(NetworkError::Failed("unexpected response".to_owned())); waiting.len()],
                    Err(error) => vec![Err(error); waiting.len()],
                };
            for (reply, response) in waiting.into_iter().zip(responses) {
                // The caller may have stopped waiting.
                drop(reply.send(response));
            }
        }
    }
}

/// Splits queued proposals into messages, each for one leader and within the byte and page limits.
fn split_into_messages(queued: Vec<ForwardedProposal>) -> Vec<Vec<ForwardedProposal>> {
    let mut messages: Vec<Vec<ForwardedProposal>> = Vec::new();
    let (mut bytes, mut pages) = (0, 0);
    for proposal in queued {
        let (size, page) = (proposal.command.len(), usize::from(proposal.reads));
        let fits = bytes < MAX_BATCH_BYTES && pages + page <= MAX_BATCH_PAGES;
        match messages.last_mut() {
            Some(message) if fits && message.first().is_some_and(|first| first.leader == proposal.leader) => {
                (bytes, pages) = (bytes + size, pages + page);
                message.push(proposal);
            }
            _ => {
                (bytes, pages) = (size, page);
                messages.push(vec![proposal]);
            }
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(leader: u128, size: usize) -> ForwardedProposal {
        ForwardedProposal {
            leader: NodeId(leader),
            command: vec![0; size].into(),
            reads: false,
            reply: oneshot::channel().0,
        }
    }

    #[test]
    fn responses_to_one_message_fit_in_a_frame() {
        let reads = [true, false, true, false, true, true, true];
        let queued = reads.map(|reads| ForwardedProposal { reads, ..proposal(1, 10) });
        let sizes: Vec<usize> = split_into_messages(queued.into()).iter().map(Vec::len).collect();
        assert_eq!(sizes, [4, 2, 1]);
    }

    #[test]
    fn messages_split_by_leader_and_size() {
        let half = MAX_BATCH_BYTES / 2;
        let queued = [(1, 10), (1, 10), (2, half), (2, half), (2, 10)].map(|(to, size)| proposal(to, size));
        let sizes: Vec<Vec<(u128, usize)>> = split_into_messages(queued.into())
            .iter()
            .map(|message| message.iter().map(|proposal| (proposal.leader.0, proposal.command.len())).collect())
            .collect();
        assert_eq!(sizes, [vec![(1, 10), (1, 10)], vec![(2, half), (2, half)], vec![(2, 10)]]);
    }
}
