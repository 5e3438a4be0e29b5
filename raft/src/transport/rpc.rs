//! What stores say to each other, and its bytes.
//!
//! Invariant: variants are only ever added at the end. An error of openraft's never crosses the wire, only our own few.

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
    consensus::timing_profile::Pace,
    integrity::ack_history::Promise,
    record::{Entry, LogId, Vote},
    storage::disk_space::Room,
};

/// Asked of a node by another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Entries, or none: a heartbeat. Answer: `Appended`.
    Append(Append),
    /// Asks for a vote. Answer: `Voted`.
    Vote(Ballot),
    /// Asks whether a vote would be given. Answer: `Voted`.
    PreVote(Ballot),
    /// The leader hands over. Answer: `Transferred`.
    Transfer { from: Vote, to: NodeId, last: Option<LogId> },
    /// Announces a snapshot, or asks how much of it has arrived. Answer: `Have`, or `Installed` if the state has all of it.
    Snapshot(SnapshotId),
    /// One block of an announced snapshot. Answer: `Have`.
    Block { snapshot: SnapshotId, index: u64, crc: u32, bytes: Bytes },
    /// All blocks have arrived: install. Answer: `Installed`.
    Install { snapshot: SnapshotId, vote: Vote },
    /// The envelope of a `proto::txn::Command`, for the leader. Answer: `Outcome`.
    Propose(Bytes),
    /// Up to which entry a read must have applied, for the leader. Answer: `ReadAt`.
    ReadIndex,
    /// Several commands, for the leader. Answer: `All`, or one refusal for all of them.
    ProposeAll(Vec<Bytes>),
    /// How long a lease has left, for the leader; kept alive first, if that is asked for. Answer: `Lease`.
    Lease { lease: LeaseId, keep_alive: bool },
    /// The hash of the state at a revision. Answer: `Hash`.
    Hash(Revision),
    /// What all nodes have promised, as far as the caller knows. Answer: `Promises`.
    Promises(BTreeMap<NodeId, Promise>),
    /// A heartbeat whose answer also says how much room the disk has. Answer: `Beat`.
    Beat(Append),
    /// What the caller says of itself; how long the answer takes is measured. Answer: `Pace`.
    Pace(Paced),
}

/// A node's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Appended(Appended),
    Voted {
        vote: Vote,
        granted: bool,
        last: Option<LogId>,
    },
    Transferred(bool),
    /// So many blocks have arrived, without a gap.
    Have(u64),
    Installed(Vote),
    Outcome(CommandOutcome),
    ReadAt(LogId),
    Refused(Refused),
    /// To each command what it would have been answered alone, in their order. No answer holds another: the stack is no frame's to use up.
    All(Vec<Result<CommandOutcome, Refused>>),
    /// `None`: there is no such lease.
    Lease(Option<Left>),
    /// `None`: the revision is not reached, or too long ago.
    Hash(Option<u32>),
    /// As far as the node knew.
    Promises(BTreeMap<NodeId, Promise>),
    Beat {
        appended: Appended,
        room: Room,
    },
    Pace(Paced),
}

impl From<Result<CommandOutcome, Refused>> for Answer {
    fn from(answered: Result<CommandOutcome, Refused>) -> Self {
        match answered {
            Ok(outcome) => Self::Outcome(outcome),
            Err(refused) => Self::Refused(refused),
        }
    }
}

/// What a node says of itself, so that others know how fast elections may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Paced {
    /// How long its disk usually takes for a sync; `None` if it has written too little to say.
    pub(crate) sync_micros: Option<u32>,
    /// Its pace, if it leads.
    pub(crate) leads_at: Option<Pace>,
}

/// What a lease has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Left {
    pub(crate) ttl_seconds: u64,
    pub(crate) remaining_millis: u64,
}

/// Why a node does not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refused {
    /// The caller does not belong to the cluster, as far as this node knows.
    Stranger,
    /// Not the leader; nothing was done.
    NotLeader(Option<NodeId>),
    /// It may have been done, or may yet be.
    Unknown,
    /// The store stops, or has failed.
    Stopped,
    /// Not understood, or beyond a limit.
    Malformed(String),
    /// The disk of whoever answers has so little room, in bytes, that this is not written. Nothing was done.
    Full(u64),
    /// It was tried first so long ago that it may have been done and forgotten; it was not done now. So many requests are answered by now.
    Forgotten(u64),
    /// As `Full`, because of the disk of another node that is needed for a majority.
    FullAt(NodeId, u64),
}

/// Entries that follow `previous`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) vote: Vote,
    pub(crate) previous: Option<LogId>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) committed: Option<LogId>,
}

impl Append {
    /// Up to where a log reaches that has taken it.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.id).or(self.previous)
    }

    /// Whether the entries follow on what is before them, and on each other: what is read from a log that is cut meanwhile does not.
    pub(crate) fn is_whole(&self) -> bool {
        let first = self.previous.map_or(0, |id| id.index + 1);
        (first..).zip(&self.entries).all(|(index, entry)| entry.id.index == index)
    }
}

/// What became of entries: on the way of a pipe, one for each [`Append`], in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Appended {
    /// Durable up to here.
    Upto(Option<LogId>),
    /// The log differs at this entry.
    Conflict(Option<LogId>),
    /// There is a newer vote.
    HigherVote(Vote),
    /// The caller is refused, or the store has stopped.
    Refused(Refused),
}

/// A candidate and how far its log reaches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) vote: Vote,
    pub(crate) last: Option<LogId>,
    /// The leader itself asked for this election.
    pub(crate) transfer: bool,
}

/// Tells snapshots apart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotId {
    pub(crate) last: Option<LogId>,
    pub(crate) digest: u32,
    pub(crate) blocks: u64,
}

/// Writes a message.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes, WireError> {
    codec::encode(message, cap::APPEND)
}

/// Reads a message.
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

    /// Each value is written as these bytes behind the version, and read from them. Every variant has its place, from the first on.
    fn are<T: Serialize + DeserializeOwned + PartialEq + Debug>(messages: &[(T, &[u8])]) {
        for (message, bytes) in messages {
            let bytes = [&[codec::VERSION][..], *bytes].concat();
            assert_eq!(encode(message).unwrap(), bytes, "{message:?} is written otherwise");
            assert_eq!(&decode::<T>(&bytes).unwrap(), message);
        }
        let mut numbers: Vec<usize> = messages.iter().map(|(_, bytes)| usize::from(bytes[0])).collect();
        numbers.dedup();
        assert_eq!(numbers, (0..numbers.len()).collect::<Vec<_>>());
        let next = decode::<T>(&[codec::VERSION, numbers.len() as u8]).unwrap_err().to_string();
        assert!(next.contains("expected variant index"), "there is a variant without bytes: {next}");
    }

    fn heartbeat() -> Append {
        Append { vote: VOTE, previous: None, entries: Vec::new(), committed: None }
    }

    fn promises() -> BTreeMap<NodeId, Promise> {
        [(NodeId(7), Promise::new(Some(VOTE), Some(ID)))].into()
    }

    #[test]
    fn what_nodes_of_every_version_ask_each_other_is_written_as_ever() {
        let members = || [NodeId(7)].into();
        let bodies = [
            Body::Blank,
            Body::Command(Bytes::from_static(b"x")),
            Body::Membership(Membership { voters: vec![members()], members: members() }),
        ];
        let entries = bodies.into_iter().map(|body| Entry { id: ID, body }).collect();
        let append = Append { vote: VOTE, previous: Some(ID), entries, committed: Some(ID) };
        let ballot = || Ballot { vote: VOTE, last: Some(ID), transfer: true };
        let snapshot = || SnapshotId { last: Some(ID), digest: 4, blocks: 5 };
        let lease = LeaseId::new(6).unwrap();
        let bytes = Bytes::from_static(b"x");
        are(&[
            (
                Request::Append(append),
                &[
                    0, 1, 2, 1, 1, 3, 7, 9, 3, // vote, previous, count
                    3, 7, 9, 0, 3, 7, 9, 1, 1, b'x', 3, 7, 9, 2, 1, 1, 7, 1, 7, // entries
                    1, 3, 7, 9, // committed
                ],
            ),
            (Request::Vote(ballot()), &[1, 1, 2, 1, 1, 3, 7, 9, 1]),
            (Request::PreVote(ballot()), &[2, 1, 2, 1, 1, 3, 7, 9, 1]),
            (Request::Transfer { from: VOTE, to: NodeId(8), last: None }, &[3, 1, 2, 1, 8, 0]),
            (Request::Snapshot(snapshot()), &[4, 1, 3, 7, 9, 4, 5]),
            (
                Request::Block { snapshot: snapshot(), index: 6, crc: 7, bytes: bytes.clone() },
                &[5, 1, 3, 7, 9, 4, 5, 6, 7, 1, b'x'],
            ),
            (Request::Install { snapshot: snapshot(), vote: VOTE }, &[6, 1, 3, 7, 9, 4, 5, 1, 2, 1]),
            (Request::Propose(bytes.clone()), &[7, 1, b'x']),
            (Request::ReadIndex, &[8]),
            (Request::ProposeAll(vec![bytes]), &[9, 1, 1, b'x']),
            (Request::Lease { lease, keep_alive: true }, &[10, 6, 1]),
            (Request::Hash(Revision(5)), &[11, 5]),
            (Request::Promises(promises()), &[12, 1, 7, 1, 1, 2, 1, 3, 7, 9]),
            (Request::Beat(heartbeat()), &[13, 1, 2, 1, 0, 0, 0]),
            (Request::Pace(Paced { sync_micros: Some(9), leads_at: Some(Pace::Lan) }), &[14, 1, 9, 1, 1]),
        ]);
    }

    #[test]
    fn what_they_answer_is_written_as_ever() {
        let left = Left { ttl_seconds: 60, remaining_millis: 50 };
        are(&[
            (Answer::Appended(Appended::Upto(Some(ID))), &[0, 0, 1, 3, 7, 9]),
            (Answer::Voted { vote: VOTE, granted: true, last: None }, &[1, 1, 2, 1, 1, 0]),
            (Answer::Transferred(true), &[2, 1]),
            (Answer::Have(5), &[3, 5]),
            (Answer::Installed(VOTE), &[4, 1, 2, 1]),
            (Answer::Outcome(CommandOutcome::Applied(Revision(5))), &[5, 0, 5]),
            (Answer::ReadAt(ID), &[6, 3, 7, 9]),
            (Answer::Refused(Refused::Stranger), &[7, 0]),
            (
                Answer::All(vec![Ok(CommandOutcome::Applied(Revision(5))), Err(Refused::Unknown)]),
                &[8, 2, 0, 0, 5, 1, 2],
            ),
            (Answer::Lease(Some(left)), &[9, 1, 60, 50]),
            (Answer::Hash(Some(5)), &[10, 1, 5]),
            (Answer::Promises(promises()), &[11, 1, 7, 1, 1, 2, 1, 3, 7, 9]),
            (Answer::Beat { appended: Appended::Upto(None), room: Room::Enough }, &[12, 0, 0, 0]),
            (Answer::Pace(Paced::default()), &[13, 0, 0]),
        ]);
        are(&[(Pace::Quick, &[0]), (Pace::Lan, &[1]), (Pace::Careful, &[2]), (Pace::Wan, &[3]), (Pace::Edge, &[4])]);
        are(&[
            (Appended::Upto(None), &[0, 0]),
            (Appended::Conflict(Some(ID)), &[1, 1, 3, 7, 9]),
            (Appended::HigherVote(VOTE), &[2, 1, 2, 1]),
            (Appended::Refused(Refused::Stopped), &[3, 3]),
        ]);
        are(&[
            (Refused::Stranger, &[0]),
            (Refused::NotLeader(Some(NodeId(2))), &[1, 1, 2]),
            (Refused::Unknown, &[2]),
            (Refused::Stopped, &[3]),
            (Refused::Malformed("x".to_owned()), &[4, 1, b'x']),
            (Refused::Full(9), &[5, 9]),
            (Refused::Forgotten(9), &[6, 9]),
            (Refused::FullAt(NodeId(2), 9), &[7, 2, 9]),
        ]);
        are(&[(Room::Enough, &[0]), (Room::Low { free: 7 }, &[1, 7]), (Room::None { free: 7 }, &[2, 7])]);
    }
}
