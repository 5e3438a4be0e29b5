//! Raft RPC messages and their wire encoding.
//!
//! Invariant: variants are only ever appended. openraft's error types never cross the wire; only
//! [`RpcRejection`] does.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::{
    codec::{self, WireError, cap},
    ids::NodeId,
    kv::{
        lease::LeaseId,
        txn::{CommandOutcome, Revision},
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    config::TimingProfile,
    history::{Head, History},
    integrity::ack_history::AckedState,
    record::{Entry, LogId, Vote},
    storage::disk_space::DiskSpace,
};

/// A request from one store to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RpcRequest {
    /// `AppendEntries`, or a heartbeat if it has no entries. Response: `Appended`.
    Append(AppendRequest),
    /// Requests a vote. Response: `Voted`.
    Vote(Ballot),
    /// Checks whether a vote would be granted. Response: `Voted`.
    PreVote(Ballot),
    /// Transfers leadership. Response: `Transferred`.
    Transfer { from: Vote, to: NodeId, last: Option<LogId> },
    /// Announces a snapshot or queries its transfer progress. Response: `BlocksReceived`, or
    /// `Installed` if the state already covers it.
    Snapshot(SnapshotId),
    /// One block of an announced snapshot. Response: `BlocksReceived`.
    Block { snapshot: SnapshotId, index: u64, crc: u32, bytes: Bytes },
    /// Installs a fully received snapshot. Response: `Installed`.
    Install { snapshot: SnapshotId, vote: Vote },
    /// Forwards the envelope of a `quorate_proto::kv::txn::Command` to the leader. Response:
    /// `Outcome`.
    Propose(Bytes),
    /// Requests from the leader the entry that must be applied before a linearizable read.
    /// Response: `ReadAt`.
    ReadIndex,
    /// Forwards a batch of commands to the leader. Response: `Outcomes`, or one rejection for the
    /// whole batch.
    ProposeBatch(Vec<Bytes>),
    /// Requests a lease's remaining time from the leader, renewing it first if `keep_alive` is set.
    /// Response: `Lease`.
    Lease { lease: LeaseId, keep_alive: bool },
    /// Requests the hash of the state at a revision. Response: `Hash`.
    Hash(Revision),
    /// Exchanges the caller's acknowledgement history for the peer's. Response: `AckHistory`.
    AckHistory(BTreeMap<NodeId, AckedState>),
    /// A heartbeat whose response also reports free disk space. Response: `Heartbeat`.
    Heartbeat(AppendRequest),
    /// Exchanges timing reports. The caller also measures the round-trip time. Response: `Timing`.
    Timing(TimingReport),
    /// Asks whether the peer has the caller's last applied entry. Response: `HeadFound` or `HeadMissing`.
    FindHead(Head),
    /// Shows the peer a history that has forked from its own. Response: `ForkRecorded`.
    ReportFork(History),
}

/// The response to an [`RpcRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RpcResponse {
    Appended(AppendResult),
    Voted {
        vote: Vote,
        granted: bool,
        last: Option<LogId>,
    },
    Transferred(bool),
    /// Number of contiguous snapshot blocks received.
    BlocksReceived(u64),
    Installed(Vote),
    Outcome(CommandOutcome),
    ReadAt(LogId),
    Rejected(RpcRejection),
    /// One result per command, in request order. Responses do not nest, so a malicious frame cannot
    /// overflow the stack.
    Outcomes(Vec<Result<CommandOutcome, RpcRejection>>),
    /// `None` if the lease does not exist.
    Lease(Option<LeaseTtl>),
    /// `None` if the revision has not been reached or is too old.
    Hash(Option<u32>),
    /// The responding node's acknowledgement history.
    AckHistory(BTreeMap<NodeId, AckedState>),
    Heartbeat {
        appended: AppendResult,
        disk_space: DiskSpace,
    },
    Timing(TimingReport),
    HeadFound,
    /// The responding node's history.
    HeadMissing(History),
    ForkRecorded,
}

impl From<Result<CommandOutcome, RpcRejection>> for RpcResponse {
    fn from(result: Result<CommandOutcome, RpcRejection>) -> Self {
        match result {
            Ok(outcome) => Self::Outcome(outcome),
            Err(rejection) => Self::Rejected(rejection),
        }
    }
}

/// Timing data that a node reports so that its peers can select a timing profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct TimingReport {
    /// Typical `fsync` latency, or `None` if there are too few samples.
    pub(crate) sync_micros: Option<u32>,
    /// The node's timing profile, if it is the leader.
    pub(crate) leader_profile: Option<TimingProfile>,
}

/// The TTL and remaining time of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseTtl {
    pub(crate) ttl_seconds: u64,
    pub(crate) remaining_millis: u64,
}

/// The reason why a node rejected a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RpcRejection {
    /// The caller is not a member, according to this node's membership.
    NotMember,
    /// This node is not the leader. The request had no effect.
    NotLeader(Option<NodeId>),
    /// The outcome is unknown: the request may have been applied, or may still be.
    Unknown,
    /// The store is stopping or has failed.
    Stopped,
    /// The request cannot be decoded or exceeds a limit.
    Malformed(String),
    /// The responding node has too little disk space. Contains its free bytes. The request had no
    /// effect.
    DiskFull(u64),
    /// The first attempt is older than the deduplication window, so it may have been applied. This
    /// attempt was not. Contains the current number of completed requests.
    DedupExpired(u64),
    /// Like `DiskFull`, but for another node that is needed for quorum.
    PeerDiskFull(NodeId, u64),
}

/// An `AppendEntries` request: the entries that follow `previous`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    pub(crate) vote: Vote,
    pub(crate) previous: Option<LogId>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) committed: Option<LogId>,
}

impl AppendRequest {
    /// Returns the follower's last log ID once it has accepted this request.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.id).or(self.previous)
    }

    /// Removes a commit index that belongs to a later leader than the one that sends this request.
    ///
    /// The pinned openraft checks its leadership before it reads the commit index. If its
    /// replication task is descheduled between the two while the node is deposed and re-elected, the
    /// request combines the old vote with the new commit index. A follower that still accepts the old
    /// vote would apply entries that were never committed.
    pub(crate) fn without_later_commit(self) -> Self {
        let committed = self.committed.filter(|id| (id.term, id.node) <= (self.vote.term, self.vote.node));
        Self { committed, ..self }
    }

    /// Returns whether the entries directly follow `previous` and each other.
    pub(crate) fn is_contiguous(&self) -> bool {
        let first = self.previous.map_or(0, |id| id.index + 1);
        (first..).zip(&self.entries).all(|(index, entry)| entry.id.index == index)
    }
}

/// The result of an [`AppendRequest`]. A pipe carries one per request, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResult {
    /// The log is durable through this entry.
    Upto(Option<LogId>),
    /// The follower's log conflicts at this entry. `None` is a protocol error.
    Conflict(Option<LogId>),
    /// The follower has a newer vote.
    HigherVote(Vote),
    /// The caller was rejected, or the store has stopped.
    Rejected(RpcRejection),
}

/// A vote request: the candidate and its last log ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) vote: Vote,
    pub(crate) last: Option<LogId>,
    /// Whether the election is part of a leadership transfer.
    pub(crate) transfer: bool,
}

impl Ballot {
    /// Returns whether the leader with this vote asked for the election, so that its lease does not
    /// apply. The request does not name that leader, but its successor campaigns in the next term.
    pub(crate) fn is_transfer_from(&self, leader: Vote) -> bool {
        self.transfer && leader.term.checked_add(1) == Some(self.vote.term)
    }
}

/// Unique ID of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotId {
    pub(crate) last: Option<LogId>,
    pub(crate) digest: u32,
    pub(crate) blocks: u64,
}

/// Encodes a message.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes, WireError> {
    codec::encode(message, cap::APPEND)
}

/// Decodes a message.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    codec::decode(bytes, cap::APPEND)
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;
    use crate::record::{Body, Membership};

    const ID: LogId = LogId { term: 3, node: NodeId(7), index: 9 };
    const VOTE: Vote = Vote { term: 1, node: NodeId(2), committed: true };

    #[test]
    fn transfer_overrides_only_the_lease_of_the_preceding_term() {
        let ballot =
            |term, transfer| Ballot { vote: Vote { term, node: NodeId(3), committed: false }, last: None, transfer };
        assert!(ballot(2, true).is_transfer_from(VOTE));
        assert!(!ballot(2, false).is_transfer_from(VOTE));
        assert!(!ballot(1, true).is_transfer_from(VOTE), "a delayed request from an earlier transfer");
        assert!(!ballot(3, true).is_transfer_from(VOTE), "a transfer by a leader that this node does not know");
    }

    /// Asserts that each value encodes to the given bytes after the version byte, and decodes from
    /// them. The cases must cover every variant, in order.
    fn assert_encodings<T: Serialize + DeserializeOwned + PartialEq + Debug>(messages: &[(T, &[u8])]) {
        for (message, bytes) in messages {
            let bytes = [&[codec::VERSION][..], *bytes].concat();
            assert_eq!(encode(message).unwrap(), bytes, "the encoding of {message:?} changed");
            assert_eq!(&decode::<T>(&bytes).unwrap(), message);
        }
        let mut numbers: Vec<usize> = messages.iter().map(|(_, bytes)| usize::from(bytes[0])).collect();
        numbers.dedup();
        assert_eq!(numbers, (0..numbers.len()).collect::<Vec<_>>());
        let next = decode::<T>(&[codec::VERSION, numbers.len() as u8]).unwrap_err().to_string();
        assert!(next.contains("expected variant index"), "a variant has no test case: {next}");
    }

    fn heartbeat() -> AppendRequest {
        AppendRequest { vote: VOTE, previous: None, entries: Vec::new(), committed: None }
    }

    fn ack_history() -> BTreeMap<NodeId, AckedState> {
        [(NodeId(7), AckedState::new(Some(VOTE), Some(ID)))].into()
    }

    fn history() -> History {
        History { applied: Some(ID), revision: Revision(4), leaderships: Default::default() }
    }

    #[test]
    fn request_encoding_is_stable() {
        let members = || [NodeId(7)].into();
        let bodies = [
            Body::Blank,
            Body::Command(Bytes::from_static(b"x")),
            Body::Membership(Membership { voters: vec![members()], members: members() }),
        ];
        let entries = bodies.into_iter().map(|body| Entry { id: ID, body }).collect();
        let append = AppendRequest { vote: VOTE, previous: Some(ID), entries, committed: Some(ID) };
        let ballot = || Ballot { vote: VOTE, last: Some(ID), transfer: true };
        let snapshot = || SnapshotId { last: Some(ID), digest: 4, blocks: 5 };
        let lease = LeaseId::new(6).unwrap();
        let bytes = Bytes::from_static(b"x");
        assert_encodings(&[
            (
                RpcRequest::Append(append),
                &[
                    0, 1, 2, 1, 1, 3, 7, 9, 3, // vote, previous, count
                    3, 7, 9, 0, 3, 7, 9, 1, 1, b'x', 3, 7, 9, 2, 1, 1, 7, 1, 7, // entries
                    1, 3, 7, 9, // committed
                ],
            ),
            (RpcRequest::Vote(ballot()), &[1, 1, 2, 1, 1, 3, 7, 9, 1]),
            (RpcRequest::PreVote(ballot()), &[2, 1, 2, 1, 1, 3, 7, 9, 1]),
            (RpcRequest::Transfer { from: VOTE, to: NodeId(8), last: None }, &[3, 1, 2, 1, 8, 0]),
            (RpcRequest::Snapshot(snapshot()), &[4, 1, 3, 7, 9, 4, 5]),
            (
                RpcRequest::Block { snapshot: snapshot(), index: 6, crc: 7, bytes: bytes.clone() },
                &[5, 1, 3, 7, 9, 4, 5, 6, 7, 1, b'x'],
            ),
            (RpcRequest::Install { snapshot: snapshot(), vote: VOTE }, &[6, 1, 3, 7, 9, 4, 5, 1, 2, 1]),
            (RpcRequest::Propose(bytes.clone()), &[7, 1, b'x']),
            (RpcRequest::ReadIndex, &[8]),
            (RpcRequest::ProposeBatch(vec![bytes]), &[9, 1, 1, b'x']),
            (RpcRequest::Lease { lease, keep_alive: true }, &[10, 6, 1]),
            (RpcRequest::Hash(Revision(5)), &[11, 5]),
            (RpcRequest::AckHistory(ack_history()), &[12, 1, 7, 1, 1, 2, 1, 3, 7, 9]),
            (RpcRequest::Heartbeat(heartbeat()), &[13, 1, 2, 1, 0, 0, 0]),
            (
                RpcRequest::Timing(TimingReport { sync_micros: Some(9), leader_profile: Some(TimingProfile::Lan) }),
                &[14, 1, 9, 1, 1],
            ),
            (RpcRequest::FindHead(Head { entry: ID, leadership: 5 }), &[15, 3, 7, 9, 5]),
            (RpcRequest::ReportFork(history()), &[16, 1, 3, 7, 9, 4, 0]),
        ]);
    }

    #[test]
    fn response_encoding_is_stable() {
        let left = LeaseTtl { ttl_seconds: 60, remaining_millis: 50 };
        assert_encodings(&[
            (RpcResponse::Appended(AppendResult::Upto(Some(ID))), &[0, 0, 1, 3, 7, 9]),
            (RpcResponse::Voted { vote: VOTE, granted: true, last: None }, &[1, 1, 2, 1, 1, 0]),
            (RpcResponse::Transferred(true), &[2, 1]),
            (RpcResponse::BlocksReceived(5), &[3, 5]),
            (RpcResponse::Installed(VOTE), &[4, 1, 2, 1]),
            (RpcResponse::Outcome(CommandOutcome::Applied(Revision(5))), &[5, 0, 5]),
            (RpcResponse::ReadAt(ID), &[6, 3, 7, 9]),
            (RpcResponse::Rejected(RpcRejection::NotMember), &[7, 0]),
            (
                RpcResponse::Outcomes(vec![Ok(CommandOutcome::Applied(Revision(5))), Err(RpcRejection::Unknown)]),
                &[8, 2, 0, 0, 5, 1, 2],
            ),
            (RpcResponse::Lease(Some(left)), &[9, 1, 60, 50]),
            (RpcResponse::Hash(Some(5)), &[10, 1, 5]),
            (RpcResponse::AckHistory(ack_history()), &[11, 1, 7, 1, 1, 2, 1, 3, 7, 9]),
            (
                RpcResponse::Heartbeat { appended: AppendResult::Upto(None), disk_space: DiskSpace::Enough },
                &[12, 0, 0, 0],
            ),
            (RpcResponse::Timing(TimingReport::default()), &[13, 0, 0]),
            (RpcResponse::HeadFound, &[14]),
            (RpcResponse::HeadMissing(history()), &[15, 1, 3, 7, 9, 4, 0]),
            (RpcResponse::ForkRecorded, &[16]),
        ]);
        assert_encodings(&[
            (TimingProfile::Quick, &[0]),
            (TimingProfile::Lan, &[1]),
            (TimingProfile::Careful, &[2]),
            (TimingProfile::Wan, &[3]),
            (TimingProfile::Edge, &[4]),
        ]);
        assert_encodings(&[
            (AppendResult::Upto(None), &[0, 0]),
            (AppendResult::Conflict(Some(ID)), &[1, 1, 3, 7, 9]),
            (AppendResult::HigherVote(VOTE), &[2, 1, 2, 1]),
            (AppendResult::Rejected(RpcRejection::Stopped), &[3, 3]),
        ]);
        assert_encodings(&[
            (RpcRejection::NotMember, &[0]),
            (RpcRejection::NotLeader(Some(NodeId(2))), &[1, 1, 2]),
            (RpcRejection::Unknown, &[2]),
            (RpcRejection::Stopped, &[3]),
            (RpcRejection::Malformed("x".to_owned()), &[4, 1, b'x']),
            (RpcRejection::DiskFull(9), &[5, 9]),
            (RpcRejection::DedupExpired(9), &[6, 9]),
            (RpcRejection::PeerDiskFull(NodeId(2), 9), &[7, 2, 9]),
        ]);
        assert_encodings(&[
            (DiskSpace::Enough, &[0]),
            (DiskSpace::Low { free: 7 }, &[1, 7]),
            (DiskSpace::None { free: 7 }, &[2, 7]),
        ]);
    }
}
