//! The write path: proposes a transaction locally or on the leader, and retries while that is safe.
//!
//! Invariant: a proposal that returns an outcome was committed exactly once. One that fails with
//! any error other than `Unknown` had no effect.

use std::io;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture};
use openraft::{
    async_runtime::watch::WatchReceiver as _,
    errors::ClientWriteError,
    raft::{WriteOption, WriteResult},
};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, CommandOutcome, MAX_OPERATIONS, MAX_TXN, Outcome, Txn},
};
use thiserror::Error;
use tokio::{
    sync::oneshot,
    time::{Instant, error::Elapsed, timeout, timeout_at},
};

use super::{Inner, PROPOSE_TIMEOUT, RETRY_DELAY, Store, forward};
use crate::{
    consensus::type_config::{Proposal, Reply, TypeConfig},
    record,
    status::{is_unconfirmed, wait_until_confirmed},
    storage::disk_space::RESERVE,
    testing::mutants::{self, Mutant},
    transport::{
        NetworkError,
        rpc::{RpcRejection, RpcResponse},
    },
};

/// An error from proposing a command.
#[derive(Debug, Error)]
pub enum ProposeError {
    /// There is a leader, but it is unreachable or cannot reach a quorum. Nothing was changed.
    #[error("no quorum: too few nodes can reach each other; nothing was changed")]
    NoQuorum,
    /// There is no leader. Nothing was changed.
    #[error("no leader was elected in time; nothing was changed")]
    NoLeader,
    /// The command may have been applied, or may still be. A retry is safe only with the same
    /// request ID, and only until 65,536 other requests have completed.
    #[error("outcome unknown: the change may or may not have been applied")]
    Unknown,
    /// The transaction exceeds a limit.
    #[error("transaction has {found} {what}, exceeding the limit of {limit}")]
    TooLarge {
        /// `operations` or `bytes`.
        what: &'static str,
        /// The actual amount.
        found: usize,
        /// The allowed maximum.
        limit: usize,
    },
    /// The store was shut down or has failed.
    #[error("the store has stopped")]
    Stopped,
    /// The leader's disk, or a disk that is needed for quorum, has too little space. Nothing was
    /// changed.
    #[error("the disk of node {node} has only {} MiB free, below the reserve of {} MiB", free >> 20, RESERVE >> 20)]
    DiskFull {
        /// The node that owns the disk.
        node: NodeId,
        /// Free bytes on that disk.
        free: u64,
    },
    /// The leader runs an older version that cannot decode the command, or the command exceeds a
    /// limit that only the leader can check. Nothing was changed.
    #[error("the leader, node {node}, rejected the request: {because}")]
    Rejected {
        /// The leader.
        node: NodeId,
        /// The reason that the leader gave.
        because: String,
    },
}

/// The result of one attempt to propose a command.
pub(crate) enum ProposalAttempt {
    Done(CommandOutcome),
    /// Not applied. Contains the likely leader, if known.
    NotLeader(Option<NodeId>),
    Unknown,
    Stopped,
    /// Not applied, because the disk of `node` has only `free` bytes left.
    DiskFull {
        node: NodeId,
        free: u64,
    },
    /// This attempt was not applied, but an earlier one may have been and has left the
    /// deduplication window. Contains the current number of completed requests.
    DedupExpired(u64),
    /// Not applied, because the leader rejected it.
    Rejected {
        node: NodeId,
        because: String,
    },
}

/// Returns the error that a background task reports for an attempt with a timeout. A lost leadership
/// and a shutdown are expected, so they have none.
pub(super) fn background_failure(attempt: Result<ProposalAttempt, Elapsed>) -> Option<ProposeError> {
    match attempt {
        Ok(ProposalAttempt::DiskFull { node, free }) => Some(ProposeError::DiskFull { node, free }),
        Ok(ProposalAttempt::Rejected { node, because }) => Some(ProposeError::Rejected { node, because }),
        Ok(_) => None,
        Err(_) => Some(ProposeError::Unknown),
    }
}

/// Checks a transaction against the limits.
pub(crate) fn check_txn_limits(txn: &Txn) -> Result<(), ProposeError> {
    let check = |what, found, limit| {
        if found > limit { Err(ProposeError::TooLarge { what, found, limit }) } else { Ok(()) }
    };
    check("operations", txn.max_list_len(), MAX_OPERATIONS)?;
    check("bytes", txn.size(), MAX_TXN)
}

impl Store {
    /// Proposes a transaction, forwarding it to the leader if necessary, and waits for its outcome.
    /// Retries while that is safe.
    ///
    /// If the future is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn propose(&self, request: RequestId, txn: Txn) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Box::pin(async move {
            check_txn_limits(&txn)?;
            let found = txn.size();
            let command = self
                .inner
                .encode_with_dedup_position(&Command::Apply { request, txn })
                .map_err(|_| ProposeError::TooLarge { what: "bytes", found, limit: MAX_TXN })?;
            match self.submit_with_retries(command, false).await? {
                CommandOutcome::Applied(revision) => Ok(Outcome::Applied(revision)),
                CommandOutcome::Stale(key) => Ok(Outcome::Stale(key)),
                // The request ID belongs to a different command, so the outcome of this one is unknown.
                _ => Err(ProposeError::Unknown),
            }
        })
    }

    /// Commits a command locally or through the leader, with retries.
    ///
    /// `encoded` carries the deduplication position of the first attempt, so a retry is rejected if
    /// that attempt may have been applied and has left the deduplication window. `reads` specifies
    /// whether the response may contain a page.
    pub(crate) async fn submit_with_retries(
        &self,
        mut encoded: Bytes,
        reads: bool,
    ) -> Result<CommandOutcome, ProposeError> {
        if self.inner.proposing.is_closed() {
            return Err(ProposeError::Stopped);
        }
        let _in_flight = self.inner.proposing.token();
        let began = Instant::now();
        let (leader_deadline, deadline) = (
            began + self.inner.timing().leader_wait_timeout(),
            began + PROPOSE_TIMEOUT.max(self.inner.timing().leader_wait_timeout()),
        );
        let mut unknown = false;
        let mut has_leader = false;
        loop {
            let before = self.inner.leader();
            let mut attempt = timeout_at(deadline, self.inner.submit(encoded.clone())).await;
            if let Ok(ProposalAttempt::NotLeader(Some(leader))) = attempt {
                has_leader = true;
                attempt = timeout_at(deadline, self.inner.forward(leader, &encoded, reads)).await;
            }
            match attempt {
                Ok(ProposalAttempt::Done(outcome)) => return Ok(outcome),
                Ok(ProposalAttempt::Stopped) => {
                    return Err(if unknown { ProposeError::Unknown } else { ProposeError::Stopped });
                }
                Ok(ProposalAttempt::DiskFull { .. } | ProposalAttempt::Rejected { .. }) if unknown => {
                    return Err(ProposeError::Unknown);
                }
                Ok(ProposalAttempt::DiskFull { node, free }) => return Err(ProposeError::DiskFull { node, free }),
                Ok(ProposalAttempt::Rejected { node, because }) => {
                    return Err(ProposeError::Rejected { node, because });
                }
                // No earlier attempt can have been applied. This node is just far behind.
                Ok(ProposalAttempt::DedupExpired(completed)) if !unknown => {
                    encoded = record::with_dedup_position(completed, record::split_number(&encoded).1);
                    continue;
                }
                Ok(ProposalAttempt::DedupExpired(_)) | Err(_) => return Err(ProposeError::Unknown),
                Ok(ProposalAttempt::Unknown) => unknown = true,
                Ok(ProposalAttempt::NotLeader(_)) => {}
            }
            // The request ID makes a retry idempotent, even if the first attempt was applied.
            if Instant::now() >= if unknown { deadline } else { leader_deadline } {
                return Err(match (unknown, has_leader || self.inner.is_leader()) {
                    (true, _) => ProposeError::Unknown,
                    (false, true) => ProposeError::NoQuorum,
                    (false, false) => ProposeError::NoLeader,
                });
            }
            self.inner.wait_for_new_leader(before, RETRY_DELAY).await;
        }
    }
}

impl Inner {
    /// Encodes a command together with the current number of completed requests.
    pub(super) fn encode_with_dedup_position(&self, command: &Command) -> io::Result<Bytes> {
        record::encode_numbered(self.completed_requests(), command)
    }

    /// Returns the leader known to this node, which may be itself.
    fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow_watched().current_leader
    }

    /// Returns the leader, if it is known and is another node.
    pub(super) fn remote_leader(&self) -> Option<NodeId> {
        self.leader().filter(|leader| *leader != self.node)
    }

    /// Appends commands to the log as one batch, if this node is the leader, and returns their
    /// results in order.
    pub(super) async fn write_all(&self, commands: Vec<Bytes>) -> Vec<ProposalAttempt> {
        if is_unconfirmed(&self.metrics.borrow_watched(), self.node) {
            // An unconfirmed leader would reject the commands. Waiting for confirmation is faster
            // than the caller's retry.
            drop(timeout(self.timing().heartbeat, wait_until_confirmed(self.metrics.clone(), self.node)).await);
        }
        let count = commands.len();
        if !self.announce_leadership().await {
            // None of the commands has been written.
            return std::iter::repeat_with(|| ProposalAttempt::NotLeader(self.remote_leader())).take(count).collect();
        }
        let proposals = commands.into_iter().map(Proposal);
        let Ok(written) = self.raft.client_write_many(proposals, WriteOption::default()).await else {
            return std::iter::repeat_with(|| ProposalAttempt::Stopped).take(count).collect();
        };
        // The stream ends early if the store stops. The commands may already be in this log and in
        // the next leader's.
        let attempt = |result: WriteResult<TypeConfig>| self.to_attempt(result.map(|response| response.response));
        let written: Vec<ProposalAttempt> =
            written.map(|result| result.map_or(ProposalAttempt::Unknown, attempt)).collect().await;
        written.into_iter().chain(std::iter::repeat_with(|| ProposalAttempt::Unknown)).take(count).collect()
    }

    fn to_attempt(&self, result: Result<Reply, ClientWriteError<TypeConfig>>) -> ProposalAttempt {
        match result {
            // Only commands are proposed here, so an empty reply means that deduplication has
            // expired.
            Ok(reply) => {
                reply.0.map_or_else(|| ProposalAttempt::DedupExpired(self.completed_requests()), ProposalAttempt::Done)
            }
            // During a transfer the error names the target, which is not the leader yet. Use the
            // actual leader.
            Err(ClientWriteError::ForwardToLeader(_)) => ProposalAttempt::NotLeader(self.remote_leader()),
            Err(_) => ProposalAttempt::Unknown,
        }
    }

    /// Forwards a proposal to the leader. It is never forwarded a second time.
    async fn forward(&self, leader: NodeId, command: &Bytes, reads: bool) -> ProposalAttempt {
        let (reply, response) = oneshot::channel();
        let proposal = forward::ForwardedProposal { leader, command: command.clone(), reads, reply };
        if self.forwards.send(proposal).await.is_err() {
            return ProposalAttempt::Stopped;
        }
        match response.await {
            Ok(Ok(RpcResponse::Outcome(outcome))) => ProposalAttempt::Done(outcome),
            Ok(Ok(RpcResponse::Rejected(RpcRejection::DiskFull(free)))) => {
                ProposalAttempt::DiskFull { node: leader, free }
            }
            Ok(Ok(RpcResponse::Rejected(RpcRejection::PeerDiskFull(node, free)))) => {
                ProposalAttempt::DiskFull { node, free }
            }
            Ok(Ok(RpcResponse::Rejected(RpcRejection::DedupExpired(completed)))) => {
                ProposalAttempt::DedupExpired(completed)
            }
            Ok(Ok(RpcResponse::Rejected(RpcRejection::Malformed(because)))) => {
                ProposalAttempt::Rejected { node: leader, because }
            }
            Ok(Ok(RpcResponse::Rejected(RpcRejection::NotLeader(_) | RpcRejection::NotMember))) => {
                ProposalAttempt::NotLeader(None)
            }
            Ok(Err(NetworkError::Unreachable(_))) => ProposalAttempt::NotLeader(None),
            Ok(_) | Err(_) if mutants::is(Mutant::UnknownSaidNotDone) => ProposalAttempt::NotLeader(None),
            Ok(_) | Err(_) => ProposalAttempt::Unknown,
        }
    }
}
