//! Raft RPC server: handles requests from other nodes.
//!
//! The mesh authenticates callers. A node's membership may be stale, so it must accept a leader
//! that it does not know and vote for a candidate that is ahead of it. It rejects such a caller
//! only if its own membership is newer.
//!
//! Invariant: every request is decoded within its size limit and validated before it reaches the
//! log, so every proposal is a complete command.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, SinkExt, StreamExt, future::BoxFuture, stream};
use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse},
};
use quorate_proto::{ids::NodeId, kv::txn::CommandOutcome};
use tokio::time::timeout;

use super::{ProposalAttempt, Store, disk_quota::follower_shortage, lease::expiry::LeaseLookup};
use crate::{
    consensus::type_config::{self, LogId, TypeConfig},
    integrity::ack_history::AckedState,
    record,
    snapshot::PartialSnapshot,
    storage::disk_space::RESERVE,
    testing::mutants::{self, Mutant},
    transport::{
        FrameSink, Pipe,
        rpc::{self, AppendRequest, AppendResult, Ballot, RpcRejection, RpcRequest, RpcResponse},
        snapshot_receiver::InstallFuture,
    },
};

mod flow_control;

/// Timeout for a forwarded proposal. The forwarding node has given up by then.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

impl Store {
    /// Handles a request from another node. This is the server side of
    /// [`Network::call`](crate::Network::call).
    ///
    /// `from` is the caller's authenticated ID. Requests larger than
    /// `quorate_proto::codec::cap::APPEND` bytes are rejected.
    pub fn handle_rpc(&self, from: NodeId, request: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move {
            let decoded = rpc::decode(&request);
            // The decoded request owns its data, so free the buffer now.
            drop(request);
            let response = match decoded {
                _ if self.inner.fence.fault().is_some() => RpcResponse::Rejected(RpcRejection::Stopped),
                Ok(request) => self.dispatch(from, request).await,
                Err(error) => RpcResponse::Rejected(RpcRejection::Malformed(error.to_string())),
            };
            rpc::encode(&response).unwrap_or_else(|error| {
                // The caller fails to decode an empty response, and treats the outcome as unknown.
                tracing::warn!(%error, peer = %from, "failed to encode a Raft response");
                Bytes::new()
            })
        })
    }

    /// Serves a replication pipe from another node until either side closes it. This is the server
    /// side of [`Network::open`](crate::Network::open).
    pub fn accept(&self, from: NodeId, pipe: Pipe) -> BoxFuture<'_, ()> {
        Box::pin(self.serve_pipe(from, pipe))
    }

    async fn serve_pipe(&self, from: NodeId, pipe: Pipe) {
        let Pipe { mut send, mut receive } = pipe;
        if !self.inner.may_acknowledge(from).await {
            return reject_pipe(send, RpcRejection::Stopped).await;
        }
        // A pipe belongs to one vote. A leader that resumes its term on an older copy has the same vote, but
        // opens a new pipe, so an earlier comparison does not count.
        let Some(Ok(first)) = self.inner.shutdown.run_until_cancelled(receive.next()).await.flatten() else { return };
        let vote = rpc::decode::<AppendRequest>(&first).map(|append| append.vote);
        if let Ok(vote) = vote
            && !self.inner.compare_history(from, Some(vote)).await
        {
            return reject_pipe(send, RpcRejection::Stopped).await;
        }
        let receive = Box::pin(stream::iter([Ok(first)]).chain(receive));
        tracing::debug!(%from, "replication stream opened");
        let (receive, mut window) = flow_control::with_window(receive);
        let disk_space = self.inner.disk_space.clone();
        let full = Arc::new(OnceLock::new());
        let full_flag = Arc::clone(&full);
        // An invalid frame ends the pipe like a transport error, and the leader restarts
        // replication.
        let requests = receive
            .map(move |frame| {
                let append: AppendRequest = rpc::decode(&frame.ok()?).ok()?;
                if let Some(free) = follower_shortage(*disk_space.borrow(), &append.entries) {
                    full_flag.get_or_init(|| free);
                    return None;
                }
                to_append_entries(append).ok()
            })
            .take_while(|request| std::future::ready(request.is_some()))
            .filter_map(std::future::ready);
        let serve = async move {
            let mut responses = std::pin::pin!(self.inner.raft.stream_append(Box::pin(requests)));
            while let Some(response) = responses.next().await {
                window.acknowledge();
                let response = match response {
                    Ok(result) => self.record_append(from, &result),
                    Err(_) => AppendResult::Rejected(RpcRejection::Stopped),
                };
                let Ok(frame) = rpc::encode(&response) else { break };
                if let Err(error) = send.send(frame).await {
                    // A failed sink must not be used again, not even to close it. Dropping it ends
                    // the stream.
                    tracing::debug!(%from, %error, "replication stream failed");
                    return;
                }
                if !matches!(response, AppendResult::Upto(_)) {
                    break;
                }
            }
            if let Some(free) = full.get() {
                // A node with a full disk remains a member, because heartbeats use separate calls.
                // The leader retries later.
                return reject_pipe(send, RpcRejection::DiskFull(*free)).await;
            }
            // The peer sees the end of the stream either way.
            let closed = send.close().await;
            tracing::debug!(%from, ?closed, "replication stream closed");
        };
        self.inner.scoped(self.inner.shutdown.run_until_cancelled(serve)).await;
    }

    async fn dispatch(&self, from: NodeId, request: RpcRequest) -> RpcResponse {
        let raft = &self.inner.raft;
        let changes_acked_state = matches!(
            request,
            RpcRequest::Append(_)
                | RpcRequest::Heartbeat(_)
                | RpcRequest::Vote(_)
                | RpcRequest::PreVote(_)
                | RpcRequest::Transfer { .. }
                | RpcRequest::Install { .. }
        );
        if changes_acked_state && !self.inner.may_acknowledge(from).await {
            return RpcResponse::Rejected(RpcRejection::Stopped);
        }
        let is_admitted = match &request {
            RpcRequest::Append(append) | RpcRequest::Heartbeat(append) => {
                self.inner.may_follow(from, append.vote).await
            }
            RpcRequest::Install { vote, .. } => self.inner.compare_history(from, Some(*vote)).await,
            // A member that has no vote would otherwise take this leader's index for one of its own history.
            RpcRequest::AckHistory(_)
            | RpcRequest::Propose(_)
            | RpcRequest::ProposeBatch(_)
            | RpcRequest::ReadIndex
            | RpcRequest::Lease { .. } => self.inner.shares_history_with(from).await,
            _ => true,
        };
        if !is_admitted {
            return RpcResponse::Rejected(RpcRejection::Stopped);
        }
        match request {
            RpcRequest::FindHead(head) => self.inner.find_head(head),
            RpcRequest::ReportFork(history) => {
                self.inner.record_fork(from, &history);
                RpcResponse::ForkRecorded
            }
            RpcRequest::Append(append) => match self.handle_append(from, append).await {
                Ok(appended) => RpcResponse::Appended(appended),
                Err(rejection) => RpcResponse::Rejected(rejection),
            },
            RpcRequest::Heartbeat(append) => match self.handle_append(from, append).await {
                Ok(appended) => RpcResponse::Heartbeat { appended, disk_space: self.inner.disk_space() },
                Err(rejection) => RpcResponse::Rejected(rejection),
            },
            RpcRequest::Vote(ballot) if self.is_removed_candidate(from, &ballot) => {
                RpcResponse::Rejected(RpcRejection::NotMember)
            }
            RpcRequest::PreVote(ballot) if self.is_removed_candidate(from, &ballot) => {
                RpcResponse::Rejected(RpcRejection::NotMember)
            }
            RpcRequest::Vote(ballot) => {
                // A candidate has voted for itself.
                self.inner.ack_history.record(from, AckedState::new(Some(ballot.vote), None));
                let mut request = to_vote_request(&ballot);
                let own_vote = self.inner.metrics.borrow_watched().vote;
                request.leadership_transfer_from = ballot.is_transfer_from(own_vote.into()).then_some(own_vote);
                vote_response(raft.vote(request).await)
            }
            RpcRequest::PreVote(ballot) => vote_response(raft.pre_vote(to_vote_request(&ballot)).await),
            RpcRequest::Transfer { from, to, last } => {
                let request = TransferLeaderRequest::new(from.into(), to, last.map(LogId::from));
                match self.inner.scoped(raft.handle_transfer_leader(request)).await {
                    Ok(handed) => RpcResponse::Transferred(handed.is_ok()),
                    Err(_) => RpcResponse::Rejected(RpcRejection::Stopped),
                }
            }
            // The response to the installation was lost, or another leader already sent this
            // snapshot.
            RpcRequest::Snapshot(ref id) if self.covers_snapshot(id) => {
                RpcResponse::Installed(self.inner.metrics.borrow_watched().vote.into())
            }
            RpcRequest::Snapshot(_) | RpcRequest::Block { .. }
                if let Some(free) = self.inner.disk_space().shortage() =>
            {
                self.inner.snapshot_receiver.lock().clear();
                RpcResponse::Rejected(RpcRejection::DiskFull(free))
            }
            RpcRequest::Snapshot(ref id) | RpcRequest::Install { snapshot: ref id, .. }
                if let Some(free) = self.snapshot_space_shortage(id) =>
            {
                RpcResponse::Rejected(RpcRejection::DiskFull(free))
            }
            RpcRequest::Snapshot(id) => self.with_snapshot_receiver(|receiver| receiver.announce(id)),
            RpcRequest::Block { snapshot, index, crc, bytes } => {
                self.with_snapshot_receiver(|receiver| receiver.receive_block(&snapshot, index, crc, bytes))
            }
            RpcRequest::Install { snapshot, vote } => self.handle_install(&snapshot, vote).await,
            RpcRequest::Propose(_)
            | RpcRequest::ProposeBatch(_)
            | RpcRequest::ReadIndex
            | RpcRequest::Lease { .. }
            | RpcRequest::Hash(_)
                if !self.is_member(from) =>
            {
                RpcResponse::Rejected(RpcRejection::NotMember)
            }
            RpcRequest::AckHistory(history) => {
                self.inner.merge_ack_history(history);
                RpcResponse::AckHistory(self.inner.ack_history.all())
            }
            RpcRequest::Timing(report) => {
                self.inner.record_timing_report(from, report);
                RpcResponse::Timing(self.inner.timing_report())
            }
            RpcRequest::Propose(command) => self.handle_propose(command).await,
            RpcRequest::ProposeBatch(commands) => self.handle_propose_batch(commands).await,
            RpcRequest::Lease { lease, keep_alive } => match self.query_lease(lease, keep_alive).await {
                LeaseLookup::Alive(left) => RpcResponse::Lease(Some(left)),
                LeaseLookup::NoLease => RpcResponse::Lease(None),
                LeaseLookup::NotLeading => RpcResponse::Rejected(RpcRejection::NotLeader(None)),
            },
            RpcRequest::Hash(revision) => RpcResponse::Hash(self.inner.hash_at(revision).await),
            RpcRequest::ReadIndex => match self.inner.read_index().await {
                Ok(id) => RpcResponse::ReadAt(id),
                Err(rejection) => RpcResponse::Rejected(rejection),
            },
        }
    }

    /// Handles `AppendEntries`. A request without entries is a heartbeat.
    async fn handle_append(&self, from: NodeId, append: AppendRequest) -> Result<AppendResult, RpcRejection> {
        if let Some(free) = follower_shortage(self.inner.disk_space(), &append.entries) {
            return Err(RpcRejection::DiskFull(free));
        }
        let request = to_append_entries(append).map_err(|_| RpcRejection::Malformed("invalid log entry".to_owned()))?;
        let result = self.inner.raft.append_entries(request).await.map_err(|_| RpcRejection::Stopped)?;
        Ok(self.record_append(from, &result))
    }

    /// Records contact with the leader, unless the sender was deposed, and returns the wire result.
    fn record_append(&self, from: NodeId, result: &Result<Option<LogId>, AppendError<TypeConfig>>) -> AppendResult {
        let response = match *result {
            Ok(upto) => AppendResult::Upto(upto.map(record::LogId::from)),
            // The wire format has no hint, so the leader finds the matching entry by bisection.
            Err(AppendError::Conflict { log_id, hint: _ }) => AppendResult::Conflict(Some(log_id.into())),
            Err(AppendError::HigherVote(vote)) => return AppendResult::HigherVote(vote.into()),
        };
        self.inner.leader_contact.record(from);
        response
    }

    async fn handle_propose(&self, command: Bytes) -> RpcResponse {
        match self.validate_proposal(&command) {
            Err(rejection) => RpcResponse::Rejected(rejection),
            Ok(()) => {
                let attempt = timeout(FORWARD_TIMEOUT, self.inner.submit(command)).await;
                RpcResponse::from(self.to_rpc_result(attempt.unwrap_or(ProposalAttempt::Unknown)))
            }
        }
    }

    async fn handle_propose_batch(&self, commands: Vec<Bytes>) -> RpcResponse {
        let rejections: Vec<Option<RpcRejection>> =
            commands.iter().map(|command| self.validate_proposal(command).err()).collect();
        let valid = commands.into_iter().zip(&rejections).filter(|(_, error)| error.is_none());
        let valid: Vec<Bytes> = valid.map(|(command, _)| command).collect();
        // If the batch times out, every outcome is reported as unknown, including those of applied
        // commands.
        let attempt = timeout(FORWARD_TIMEOUT, self.inner.submit_all(valid)).await.unwrap_or_default();
        let mut attempt = attempt.into_iter();
        let responses = rejections.into_iter().map(|error| match error {
            Some(rejection) => Err(rejection),
            None => self.to_rpc_result(attempt.next().unwrap_or(ProposalAttempt::Unknown)),
        });
        RpcResponse::Outcomes(responses.collect())
    }

    fn to_rpc_result(&self, attempt: ProposalAttempt) -> Result<CommandOutcome, RpcRejection> {
        match attempt {
            ProposalAttempt::Done(outcome) => Ok(outcome),
            ProposalAttempt::NotLeader(leader) => Err(RpcRejection::NotLeader(leader)),
            ProposalAttempt::Unknown => Err(RpcRejection::Unknown),
            ProposalAttempt::Stopped => Err(RpcRejection::Stopped),
            ProposalAttempt::DiskFull { node, free } if self.inner.is_local(node) => Err(RpcRejection::DiskFull(free)),
            ProposalAttempt::DiskFull { node, free } => Err(RpcRejection::PeerDiskFull(node, free)),
            ProposalAttempt::DedupExpired(completed) => Err(RpcRejection::DedupExpired(completed)),
            ProposalAttempt::Rejected { because, .. } => Err(RpcRejection::Malformed(because)),
        }
    }

    fn with_snapshot_receiver(
        &self,
        arrive: impl FnOnce(&mut crate::transport::snapshot_receiver::SnapshotReceiver) -> std::io::Result<u64>,
    ) -> RpcResponse {
        let mut receiver = self.inner.snapshot_receiver.lock();
        match arrive(&mut receiver) {
            Ok(blocks) => RpcResponse::BlocksReceived(blocks),
            Err(error) => {
                receiver.log_rejection(&error);
                RpcResponse::Rejected(RpcRejection::Malformed(error.to_string()))
            }
        }
    }

    /// Returns the free bytes if the snapshot would not fit without using the reserve.
    fn snapshot_space_shortage(&self, id: &rpc::SnapshotId) -> Option<u64> {
        // If free space cannot be queried, a shortage surfaces as a write error.
        let free = self.inner.engine.free_space().ok()?;
        let mut receiver = self.inner.snapshot_receiver.lock();
        let needs = receiver.space_needed(id);
        (free.saturating_sub(RESERVE) < needs).then(|| {
            let because = format!("waiting for {} MiB of free disk space in addition to the reserve", needs >> 20);
            receiver.log_rejection(&std::io::Error::new(std::io::ErrorKind::StorageFull, because));
            free
        })
    }

    /// Installs a fully received snapshot. A repeated request waits for the same installation.
    async fn handle_install(&self, id: &rpc::SnapshotId, vote: record::Vote) -> RpcResponse {
        let begun = self.inner.snapshot_receiver.lock().install(id, vote, |draft| self.start_install(draft, vote));
        let (by, installing) = match begun {
            Ok(begun) => begun,
            Err(error) => return self.with_snapshot_receiver(|_| Err(error)),
        };
        let installed = installing.await;
        self.inner.snapshot_receiver.lock().finish_install(id);
        match installed {
            // Another leader started this installation, and it may have been rejected because of
            // that leader's vote. A retry reveals whether the state covers the snapshot.
            Ok(_) if by != vote => RpcResponse::Rejected(RpcRejection::Unknown),
            Ok(vote) => RpcResponse::Installed(vote),
            Err(RpcRejection::Malformed(because)) => {
                self.with_snapshot_receiver(|_| Err(std::io::Error::other(because)))
            }
            Err(rejection) => RpcResponse::Rejected(rejection),
        }
    }

    fn start_install(&self, draft: PartialSnapshot, vote: record::Vote) -> InstallFuture {
        let (snapshot_builder, raft) = (self.inner.snapshot_builder.clone(), self.inner.raft.clone());
        let installing = async move {
            let snapshot = snapshot_builder
                .save_received(draft)
                .await
                .map_err(|error| RpcRejection::Malformed(error.to_string()))?;
            let installed = raft.install_full_snapshot(vote.into(), snapshot).await;
            installed.map(|response| record::Vote::from(response.vote)).map_err(|_| RpcRejection::Stopped)
        };
        installing.boxed().shared()
    }

    /// Returns whether the applied state already covers the snapshot.
    fn covers_snapshot(&self, id: &rpc::SnapshotId) -> bool {
        id.last.is_some() && id.last <= self.inner.feed.current_progress().applied
    }

    /// Returns whether the candidate was removed by a membership change that is newer than its log.
    fn is_removed_candidate(&self, candidate: NodeId, ballot: &Ballot) -> bool {
        let membership = Arc::clone(&self.inner.metrics.borrow_watched().membership_config);
        membership.get_node(&candidate).is_none() && membership.log_id().map(record::LogId::from) > ballot.last
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.inner.metrics.borrow_watched().membership_config.get_node(&node).is_some()
    }

    /// Validates that a proposal is a complete command within the limits.
    fn validate_proposal(&self, command: &Bytes) -> Result<(), RpcRejection> {
        let checked = record::decode_command(command).map_err(|error| error.to_string());
        let checked =
            checked.and_then(|(_, command)| self.inner.check_limits(&command).map_err(|error| error.to_string()));
        checked.map_err(RpcRejection::Malformed)
    }
}

/// Sends a rejection and closes the pipe.
async fn reject_pipe(mut send: FrameSink, rejection: RpcRejection) {
    // A failed sink must not be used again, not even to close it.
    if let Ok(frame) = rpc::encode(&AppendResult::Rejected(rejection))
        && send.send(frame).await.is_ok()
    {
        drop(send.close().await);
    }
}

fn to_append_entries(append: AppendRequest) -> std::io::Result<AppendEntriesRequest<TypeConfig>> {
    if !append.is_contiguous() {
        return Err(record::corruption_error("log entries are not contiguous".to_owned()));
    }
    let append = append.without_later_commit();
    Ok(AppendEntriesRequest {
        vote: append.vote.into(),
        prev_log_id: append.previous.map(LogId::from),
        entries: append.entries.into_iter().map(record::Entry::into_openraft).collect::<std::io::Result<_>>()?,
        leader_commit: append.committed.map(LogId::from),
    })
}

fn to_vote_request(ballot: &Ballot) -> VoteRequest<TypeConfig> {
    let longest = record::LogId { term: u64::MAX, node: ballot.vote.node, index: u64::MAX };
    let last = if mutants::is(Mutant::VoteForShorterLog) { Some(longest) } else { ballot.last };
    let last = last.filter(|_| !mutants::is(Mutant::VoteWithheld));
    VoteRequest::new(type_config::Vote::from(ballot.vote), last.map(LogId::from))
}

fn vote_response<E>(response: Result<VoteResponse<TypeConfig>, E>) -> RpcResponse {
    match response {
        Ok(response) => RpcResponse::Voted {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(record::LogId::from),
        },
        Err(_) => RpcResponse::Rejected(RpcRejection::Stopped),
    }
}

#[cfg(test)]
mod tests;
