//! Raft RPC client: implements openraft's network traits over [`Network`].
//!
//! Log entries are pipelined through a long-lived [`pipe`]. Heartbeats and votes use separate short
//! calls, so a replication backlog cannot delay them.
//!
//! Invariant: a delivery failure is always reported as an error, never as a grant.

mod pipe;

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures_util::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{self, RPCError, ReplicationClosed, StreamingError},
    network::{RPCOption, RPCTypes, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};
use quorate_proto::ids::NodeId;

use crate::{
    consensus::{
        log_store::{AckedStateReader, CommittedReader, OverduePurgeReader},
        snapshot_builder::LazySnapshot,
        sync_latency::PeerLatencies,
        type_config::{self, LogId, Runtime, Snapshot, TypeConfig},
    },
    integrity::ack_history::{AckHistory, AckedState},
    record,
    snapshot::{SnapshotFile, log_retention::SnapshotTransfers},
    storage::disk_space::PeerDiskSpace,
    testing::mutants::{self, Mutant},
    transport::{
        MessagePriority, Network, NetworkError,
        rpc::{self, AppendRequest, AppendResult, Ballot, RpcRejection, RpcRequest, RpcResponse, SnapshotId},
    },
};

type RpcError = RPCError<TypeConfig>;

/// A follower's response to an append: its last accepted entry, or why it refused.
type Acknowledgement = openraft::raft::AppendResult<TypeConfig>;

/// Timeout for the acknowledgement of one snapshot block. It aborts the transfer, and the next
/// transfer resumes it.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for installing a snapshot. If installation takes longer, the request is repeated without
/// resending any blocks.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Factory for per-peer RPC clients.
pub(crate) struct PeerClientFactory {
    pub(crate) node: NodeId,
    pub(crate) network: Arc<dyn Network>,
    /// Records acknowledgement latencies.
    pub(crate) peer_latencies: Arc<PeerLatencies>,
    /// Records the votes and acknowledgements of peers.
    pub(crate) ack_history: Arc<AckHistory>,
    /// Records the free disk space of peers.
    pub(crate) peer_space: Arc<PeerDiskSpace>,
    /// Tracks snapshot transfers in flight.
    pub(crate) transfers: Arc<SnapshotTransfers>,
    /// Returns this node's durable vote.
    pub(crate) durable_state: AckedStateReader,
    /// Returns the committed log ID, which shows whether a quorum was reached without a given
    /// acknowledgement.
    pub(crate) committed: CommittedReader,
    /// Returns the index of a purge that a lagging follower holds up.
    pub(crate) overdue_purge: OverduePurgeReader,
}

/// RPC client for one peer.
pub(crate) struct PeerClient {
    node: NodeId,
    target: NodeId,
    network: Arc<dyn Network>,
    peer_latencies: Arc<PeerLatencies>,
    ack_history: Arc<AckHistory>,
    peer_space: Arc<PeerDiskSpace>,
    transfers: Arc<SnapshotTransfers>,
    durable_state: AckedStateReader,
    committed: CommittedReader,
    overdue_purge: OverduePurgeReader,
    /// Whether this client sends only heartbeats.
    heartbeats_only: bool,
}

impl PeerClientFactory {
    fn client(&self, target: NodeId, heartbeats_only: bool) -> PeerClient {
        PeerClient {
            node: self.node,
            target,
            network: Arc::clone(&self.network),
            peer_latencies: Arc::clone(&self.peer_latencies),
            ack_history: Arc::clone(&self.ack_history),
            peer_space: Arc::clone(&self.peer_space),
            transfers: Arc::clone(&self.transfers),
            durable_state: Arc::clone(&self.durable_state),
            committed: Arc::clone(&self.committed),
            overdue_purge: Arc::clone(&self.overdue_purge),
            heartbeats_only,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> PeerClient {
        self.client(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _: &EmptyNode) -> PeerClient {
        self.client(target, true)
    }
}

impl PeerClient {
    /// Sends a request and converts a rejection into an error.
    async fn call(
        &self,
        request: &RpcRequest,
        urgency: MessagePriority,
        kind: RPCTypes,
        deadline: Duration,
    ) -> Result<RpcResponse, RpcError> {
        match self.call_raw(request, urgency, kind, deadline).await? {
            RpcResponse::Rejected(refused) => Err(rejection_error(&refused)),
            response => Ok(response),
        }
    }

    async fn call_raw(
        &self,
        request: &RpcRequest,
        urgency: MessagePriority,
        kind: RPCTypes,
        deadline: Duration,
    ) -> Result<RpcResponse, RpcError> {
        let request = rpc::encode(request).map_err(|error| transport_error(&error))?;
        let response = self.network.call(self.target, request, urgency, deadline).await;
        let response = response.map_err(|error| self.network_error(&error, kind, deadline))?;
        rpc::decode(&response).map_err(|error| transport_error(&error))
    }

    /// Sends a heartbeat and records the free disk space that the peer reports.
    async fn send_heartbeat(&self, append: AppendRequest, deadline: Duration) -> Result<RpcResponse, RpcError> {
        let beat = RpcRequest::Heartbeat(append);
        match self.call_raw(&beat, MessagePriority::Urgent, RPCTypes::AppendEntries, deadline).await? {
            RpcResponse::Heartbeat { appended, disk_space } => {
                self.peer_space.record(self.target, disk_space);
                Ok(RpcResponse::Appended(appended))
            }
            RpcResponse::Rejected(refused) => Err(rejection_error(&refused)),
            response => Ok(response),
        }
    }

    fn network_error(&self, error: &NetworkError, action: RPCTypes, timeout: Duration) -> RpcError {
        match error {
            NetworkError::Unreachable(_) => RPCError::Unreachable(errors::Unreachable::new(error)),
            NetworkError::Failed(_) => transport_error(error),
            NetworkError::TimedOut => {
                RPCError::Timeout(errors::Timeout { action, id: self.node, target: self.target, timeout })
            }
        }
    }

    /// Records that the peer has acknowledged all entries through `upto`, and therefore the
    /// sender's vote.
    fn record_ack(&self, vote: type_config::Vote, upto: Option<record::LogId>) {
        self.ack_history.record(self.target, AckedState::new(Some(vote.into()), upto));
    }

    /// Converts the vote with which the peer has responded.
    ///
    /// An older copy of a node can be told of its own later candidacy. openraft would adopt that vote and yet go on
    /// with the present campaign or leadership, and panic. As the peer's candidacy, the vote ends both.
    fn reported_vote(&self, vote: record::Vote) -> type_config::Vote {
        let is_forgotten = vote.node == self.node && (self.durable_state)().precedes_term(vote.term);
        if is_forgotten { record::Vote { term: vote.term, node: self.target, committed: false } } else { vote }.into()
    }

    fn to_acknowledgement(&self, result: AppendResult) -> Result<Acknowledgement, RpcError> {
        match result {
            AppendResult::Upto(upto) => Ok(Ok(upto.map(LogId::from))),
            AppendResult::Conflict(Some(id)) => Ok(Err(AppendError::Conflict { log_id: id.into(), hint: None })),
            AppendResult::HigherVote(vote) => Ok(Err(AppendError::HigherVote(self.reported_vote(vote)))),
            AppendResult::Conflict(None) => {
                Err(RPCError::Network(errors::NetworkError::from_string("conflict response without a log ID")))
            }
            AppendResult::Rejected(refused) => Err(rejection_error(&refused)),
        }
    }

    async fn request_vote(
        &self,
        request: &RpcRequest,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        match self.call(request, MessagePriority::Urgent, RPCTypes::Vote, Runtime::scaled(option.soft_ttl())).await? {
            RpcResponse::Voted { vote, granted, last } => {
                if matches!(request, RpcRequest::Vote(_)) {
                    // The peer has persisted the vote that it returns, whether or not it granted the request.
                    self.record_ack(vote.into(), None);
                }
                Ok(VoteResponse::new(self.reported_vote(vote), last.map(LogId::from), granted))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    async fn send_snapshot(&self, vote: type_config::Vote, image: LazySnapshot) -> Result<type_config::Vote, RpcError> {
        // Do not write a snapshot file for a peer that is out of disk space or unreachable. Any
        // request works as the reachability probe.
        if let Some(free) = self.peer_space.get(self.target).shortage() {
            return Err(rejection_error(&RpcRejection::DiskFull(free)));
        }
        let probe = RpcRequest::AckHistory(self.ack_history.all());
        let response = self.call_raw(&probe, MessagePriority::Urgent, RPCTypes::InstallSnapshot, BLOCK_TIMEOUT).await?;
        if let RpcResponse::Rejected(stopped @ RpcRejection::Stopped) = response {
            return Err(rejection_error(&stopped));
        }
        let mut transfer = self.transfers.begin();
        // If the file cannot be written now, an immediate retry would fail too, so back off.
        let back_off = |error: io::Error| -> RpcError { RPCError::Unreachable(errors::Unreachable::new(&error)) };
        let file = image.file().await.map_err(back_off)?;
        let id = snapshot_id(&file).map_err(|error| transport_error(&error))?;
        transfer.set_size(id.blocks);
        let send = async |request: RpcRequest, deadline: Duration| {
            self.call(&request, MessagePriority::Bulk, RPCTypes::InstallSnapshot, deadline).await
        };
        let mut response = send(RpcRequest::Snapshot(id.clone()), BLOCK_TIMEOUT).await?;
        loop {
            match response {
                RpcResponse::BlocksReceived(index) if index < id.blocks => {
                    transfer.arrived = index > 0;
                    let bytes = file.block(index).map_err(|error| transport_error(&error))?;
                    let block = RpcRequest::Block { snapshot: id.clone(), index, crc: crc32fast::hash(&bytes), bytes };
                    response = send(block, BLOCK_TIMEOUT).await?;
                }
                RpcResponse::BlocksReceived(_) => {
                    transfer.arrived = true;
                    let install = RpcRequest::Install { snapshot: id.clone(), vote: vote.into() };
                    response = send(install, INSTALL_TIMEOUT).await?;
                }
                RpcResponse::Installed(vote) => {
                    transfer.arrived = true;
                    return Ok(self.reported_vote(vote));
                }
                other => return Err(unexpected_response(&other)),
            }
        }
    }
}

type AppendResults<'s> = BoxStream<'s, Result<Acknowledgement, RpcError>>;

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = LazySnapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<Acknowledgement, RpcError> {
        let append = to_wire_append(&request);
        // Requests on this path carry no entries. Entries go through the pipe.
        let response = self.send_heartbeat(append, Runtime::scaled(option.hard_ttl())).await?;
        if let RpcResponse::Appended(AppendResult::Upto(upto)) = &response {
            self.record_ack(request.vote, *upto);
        }
        match response {
            RpcResponse::Appended(result) => self.to_acknowledgement(result),
            other => Err(unexpected_response(&other)),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats_only {
            return stream_append_sequential(self, input, option);
        }
        let responses = stream::once(async move {
            let responses = pipe::replicate(self, input, Runtime::scaled(option.soft_ttl())).await;
            responses.unwrap_or_else(|error| Box::pin(stream::once(std::future::ready(Err(error)))))
        });
        Box::pin(std::future::ready(Ok(Box::pin(responses.flatten()) as AppendResults<'s>)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(&RpcRequest::Vote(to_wire_vote(&request)), &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(&RpcRequest::PreVote(to_wire_vote(&request)), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: type_config::Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut cancel = pin!(cancel);
        let sent = tokio::select! {
            closed = &mut cancel => return Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot.snapshot) => sent,
        };
        Ok(SnapshotResponse::new(sent?))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let from = record::Vote::from(*request.from_leader());
        let last = request.last_log_id().map(|id| record::LogId::from(*id));
        let request = RpcRequest::Transfer { from, to: *request.to_node_id(), last };
        let deadline = Runtime::scaled(option.soft_ttl());
        match self.call(&request, MessagePriority::Urgent, RPCTypes::TransferLeader, deadline).await? {
            RpcResponse::Transferred(true) => Ok(Ok(())),
            other => Err(unexpected_response(&other)),
        }
    }
}

/// Returns the unique ID of a snapshot file. The file may be newer than the announced snapshot, so
/// the log ID is read from the file.
fn snapshot_id(file: &SnapshotFile) -> io::Result<SnapshotId> {
    Ok(SnapshotId { last: file.read()?.0.last, digest: file.digest()?, blocks: file.blocks() })
}

fn to_wire_append(request: &AppendEntriesRequest<TypeConfig>) -> AppendRequest {
    let sent = request.entries.last().filter(|_| mutants::is(Mutant::CommittedTooSoon)).map(|entry| entry.log_id);
    AppendRequest {
        vote: request.vote.into(),
        previous: request.prev_log_id.map(record::LogId::from),
        entries: request.entries.iter().map(record::Entry::from).collect(),
        committed: sent.or(request.leader_commit).map(record::LogId::from),
    }
}

fn to_wire_vote(request: &VoteRequest<TypeConfig>) -> Ballot {
    Ballot {
        vote: request.vote.into(),
        last: request.last_log_id.map(record::LogId::from),
        transfer: request.leadership_transfer_from.is_some(),
    }
}

/// Maps a rejection to `Unreachable`, so that openraft backs off instead of retrying immediately.
fn rejection_error(refused: &RpcRejection) -> RpcError {
    RPCError::Unreachable(errors::Unreachable::from_string(format!("request rejected: {refused:?}")))
}

fn transport_error<E: std::error::Error + 'static>(error: &E) -> RpcError {
    RPCError::Network(errors::NetworkError::new(error))
}

fn unexpected_response(response: &RpcResponse) -> RpcError {
    RPCError::Network(errors::NetworkError::from_string(format!("unexpected response: {response:?}")))
}

#[cfg(test)]
mod tests;
