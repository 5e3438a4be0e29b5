//! Writes: a transaction is proposed here or on the leader, and tried again while that is safe.
//!
//! Invariant: a proposal that is answered was committed exactly once; one that is refused without being unknown was not done.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt as _;
use openraft::{async_runtime::watch::WatchReceiver as _, errors::ClientWriteError, raft::WriteResult};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, CommandOutcome, MAX_OPERATIONS, MAX_TXN, Outcome, Txn},
};
use thiserror::Error;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};

use super::{Inner, PROPOSE, RETRY, Store, forward};
use crate::{
    consensus::type_config::{Proposal, Reply, TypeConfig},
    record,
    status::{confirmed, is_unconfirmed},
    storage::disk_space::RESERVE,
    testing::mutants::{self, Mutant},
    transport::{
        NetworkError,
        rpc::{Answer, Refused},
    },
};

/// Why a proposal has no outcome.
#[derive(Debug, Error)]
pub enum ProposeError {
    /// There is a leader, but it hears no majority, or cannot be reached. Nothing was done.
    #[error("no quorum: too few nodes reach each other; nothing was changed")]
    NoQuorum,
    /// Nobody leads. Nothing was done.
    #[error("no leader was elected in time; nothing was changed")]
    NoLeader,
    /// It may have been done, or may yet be. A retry with the same request id is safe until 65,536 other requests were answered since; another
    /// is not.
    #[error("whether the change was made is not known")]
    Unknown,
    /// Beyond a limit.
    #[error("a transaction of {found} {what} is beyond the limit of {limit}")]
    TooLarge {
        /// `operations` or `bytes`.
        what: &'static str,
        /// How many it has.
        found: usize,
        /// How many it may have.
        limit: usize,
    },
    /// The store was shut down, or has failed.
    #[error("the store has stopped")]
    Stopped,
    /// The leader's disk, or one that is needed for a majority, has too little room for it. Nothing was done.
    #[error("the disk of node {node} has only {} MiB left, of {} that are kept in reserve", free >> 20, RESERVE >> 20)]
    Full {
        /// Whose disk it is.
        node: NodeId,
        /// Bytes that are free there.
        free: u64,
    },
    /// The leader cannot read it, since its version is older, or a limit is passed that only the leader can know of. Nothing was done.
    #[error("node {node}, which leads, refuses it: {because}")]
    Refused {
        /// Who leads.
        node: NodeId,
        /// What it says.
        because: String,
    },
}

/// What one try to propose came to.
pub(crate) enum Tried {
    Done(CommandOutcome),
    /// Nothing was done; who may lead.
    NotLeader(Option<NodeId>),
    Unknown,
    Stopped,
    /// Nothing was done: on the disk of this node only so many bytes are free.
    Full {
        node: NodeId,
        free: u64,
    },
    /// This try did nothing, but an earlier one may have: so many requests were answered since that nobody knows. How many are by now.
    Forgotten(u64),
    /// Nothing was done: the leader does not take it.
    Refused {
        node: NodeId,
        because: String,
    },
}

/// Checks a transaction against the limits.
pub(crate) fn limits(txn: &Txn) -> Result<(), ProposeError> {
    let check = |what, found, limit| {
        if found > limit { Err(ProposeError::TooLarge { what, found, limit }) } else { Ok(()) }
    };
    check("operations", txn.longest(), MAX_OPERATIONS)?;
    check("bytes", txn.size(), MAX_TXN)
}

impl Store {
    /// Proposes a transaction, here or on the leader, and waits for its outcome. Tries again by itself while that is safe.
    ///
    /// May be dropped while it waits; the outcome is then unknown.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose(&self, request: RequestId, txn: Txn) -> Result<Outcome, ProposeError> {
        limits(&txn)?;
        let found = txn.size();
        let command = self.inner.dated(&Command::Apply { request, txn }).map_err(|_| ProposeError::TooLarge {
            what: "bytes",
            found,
            limit: MAX_TXN,
        })?;
        match self.submitted(command, false).await? {
            CommandOutcome::Applied(revision) => Ok(Outcome::Applied(revision)),
            CommandOutcome::Stale(key) => Ok(Outcome::Stale(key)),
            // The request id is that of another command: what became of this one is not known.
            _ => Err(ProposeError::Unknown),
        }
    }

    /// Has a command committed, here or on the leader. It is `dated`, so that every try says the same: none is done when the first one may have been
    /// and is forgotten. Whether it `reads`: it may then be answered with a page.
    pub(crate) async fn submitted(&self, mut dated: Bytes, reads: bool) -> Result<CommandOutcome, ProposeError> {
        if self.inner.proposing.is_closed() {
            return Err(ProposeError::Stopped);
        }
        let _waits = self.inner.proposing.token();
        let began = Instant::now();
        let (patience, deadline) =
            (began + self.inner.timing().patience(), began + PROPOSE.max(self.inner.timing().patience()));
        let mut unknown = false;
        let mut led = false;
        loop {
            let before = self.inner.leader();
            let mut tried = timeout_at(deadline, self.inner.submit(dated.clone())).await;
            if let Ok(Tried::NotLeader(Some(leader))) = tried {
                led = true;
                tried = timeout_at(deadline, self.inner.forward(leader, &dated, reads)).await;
            }
            match tried {
                Ok(Tried::Done(outcome)) => return Ok(outcome),
                Ok(Tried::Stopped) => return Err(if unknown { ProposeError::Unknown } else { ProposeError::Stopped }),
                Ok(Tried::Full { .. } | Tried::Refused { .. }) if unknown => return Err(ProposeError::Unknown),
                Ok(Tried::Full { node, free }) => return Err(ProposeError::Full { node, free }),
                Ok(Tried::Refused { node, because }) => return Err(ProposeError::Refused { node, because }),
                // It was the first that was tried at all: this node is only far behind.
                Ok(Tried::Forgotten(answered)) if !unknown => {
                    dated = record::since(answered, record::number(&dated).1);
                    continue;
                }
                Ok(Tried::Forgotten(_)) | Err(_) => return Err(ProposeError::Unknown),
                Ok(Tried::Unknown) => unknown = true,
                Ok(Tried::NotLeader(_)) => {}
            }
            // The request id makes trying again safe even when the first try may have been done.
            if Instant::now() >= if unknown { deadline } else { patience } {
                return Err(match (unknown, led || self.inner.is_leader()) {
                    (true, _) => ProposeError::Unknown,
                    (false, true) => ProposeError::NoQuorum,
                    (false, false) => ProposeError::NoLeader,
                });
            }
            self.inner.successor(before, RETRY).await;
        }
    }
}

impl Inner {
    /// Writes a command, and how many requests have been answered by now.
    pub(super) fn dated(&self, command: &Command) -> io::Result<Bytes> {
        record::encode_numbered(self.answered(), command)
    }

    /// Who leads as far as this node knows, which may be itself.
    fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow_watched().current_leader
    }

    /// Who leads, if that is another node as far as this one knows.
    pub(super) fn elsewhere(&self) -> Option<NodeId> {
        self.leader().filter(|leader| *leader != self.node)
    }

    /// Writes commands into the log in one piece, if this node leads, and waits for what they come to: each, in their order.
    pub(super) async fn write_all(&self, commands: Vec<Bytes>) -> Vec<Tried> {
        if is_unconfirmed(&self.metrics.borrow_watched(), self.node) {
            // It would refuse them, and whoever has just heard that it leads would come again later than that takes.
            drop(timeout(self.timing().heartbeat, confirmed(self.metrics.clone(), self.node)).await);
        }
        let count = commands.len();
        let Ok(written) = self.raft.client_write_many(commands.into_iter().map(Proposal)).await else {
            return std::iter::repeat_with(|| Tried::Stopped).take(count).collect();
        };
        // It ends early if the store stops: they may be in the log by then, and in that of the next leader.
        let tried = |result: WriteResult<TypeConfig>| self.tried(result.map(|response| response.response));
        let written: Vec<Tried> = written.map(|result| result.map_or(Tried::Unknown, tried)).collect().await;
        written.into_iter().chain(std::iter::repeat_with(|| Tried::Unknown)).take(count).collect()
    }

    fn tried(&self, result: Result<Reply, ClientWriteError<TypeConfig>>) -> Tried {
        match result {
            // Only commands are proposed here.
            Ok(reply) => reply.0.map_or_else(|| Tried::Forgotten(self.answered()), Tried::Done),
            // A leader that hands over names its heir, which does not lead yet: what counts is who does.
            Err(ClientWriteError::ForwardToLeader(_)) => Tried::NotLeader(self.elsewhere()),
            Err(_) => Tried::Unknown,
        }
    }

    /// Proposes on the leader: one hop, no further.
    async fn forward(&self, leader: NodeId, command: &Bytes, reads: bool) -> Tried {
        let (told, answer) = oneshot::channel();
        let proposal = forward::Proposal { leader, command: command.clone(), reads, told };
        if self.forwards.send(proposal).await.is_err() {
            return Tried::Stopped;
        }
        match answer.await {
            Ok(Ok(Answer::Outcome(outcome))) => Tried::Done(outcome),
            Ok(Ok(Answer::Refused(Refused::Full(free)))) => Tried::Full { node: leader, free },
            Ok(Ok(Answer::Refused(Refused::FullAt(node, free)))) => Tried::Full { node, free },
            Ok(Ok(Answer::Refused(Refused::Forgotten(answered)))) => Tried::Forgotten(answered),
            Ok(Ok(Answer::Refused(Refused::Malformed(because)))) => Tried::Refused { node: leader, because },
            Ok(Ok(Answer::Refused(Refused::NotLeader(_) | Refused::Stranger))) => Tried::NotLeader(None),
            Ok(Err(NetworkError::Unreachable(_))) => Tried::NotLeader(None),
            Ok(_) | Err(_) if mutants::is(Mutant::UnknownSaidNotDone) => Tried::NotLeader(None),
            Ok(_) | Err(_) => Tried::Unknown,
        }
    }
}
