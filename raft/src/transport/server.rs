//! The server side of agreement: what other nodes ask of this one.
//!
//! Callers are authenticated by the mesh. A node whose membership may be behind must still hear a leader it does not know, and vote for a
//! candidate that is ahead of it; a caller is refused only by one who knows better.
//!
//! Invariant: whatever arrives is decoded within its limit and checked before it reaches the log: what is proposed is a whole command.

use std::{
    sync::{Arc, OnceLock, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, SinkExt, StreamExt};
use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
};
use quorate_proto::{ids::NodeId, kv::txn::CommandOutcome};
use tokio::time::timeout;

use crate::{
    consensus::type_config::{self, LogId, TypeConfig},
    integrity::ack_history::Promise,
    record,
    snapshot::{Draft, receiver::Installing},
    storage::disk_space::RESERVE,
    store::{Store, Tried, lacking, lease::expiry::Asked},
    testing::mutants::{self, Mutant},
    transport::{
        FrameSink, Pipe,
        rpc::{self, Answer, Append, Appended, Ballot, Refused, Request},
    },
};

mod flow_control;

/// A forwarded proposal is not waited for any longer: the asker has given up by then.
const FORWARDED: Duration = Duration::from_secs(10);

impl Store {
    /// Answers a request of another node: the server side of [`Network::call`](crate::Network::call).
    ///
    /// `from` is the caller's proven identity. The request has at most `proto::wire::cap::APPEND` bytes, or is refused.
    pub async fn answer(&self, from: NodeId, request: Bytes) -> Bytes {
        let asked = rpc::decode(&request);
        // What is asked has its own copy of all that is in it.
        drop(request);
        let answer = match asked {
            _ if self.inner.fence.fault().is_some() => Answer::Refused(Refused::Stopped),
            Ok(request) => self.serve(from, request).await,
            Err(error) => Answer::Refused(Refused::Malformed(error.to_string())),
        };
        rpc::encode(&answer).unwrap_or_default()
    }

    /// Serves a pipe of another node: the server side of [`Network::open`](crate::Network::open). Returns when either side ends it.
    pub async fn accept(&self, from: NodeId, pipe: Pipe) {
        let Pipe { mut send, receive } = pipe;
        if !self.inner.may_promise(from).await {
            return refuse(send, Refused::Stopped).await;
        }
        tracing::debug!(%from, "receives entries");
        let (receive, mut unanswered) = flow_control::limited(receive);
        let room = self.inner.room.clone();
        let full = Arc::new(OnceLock::new());
        let noted = Arc::clone(&full);
        // Whatever is not understood ends the pipe, as a broken one does: the leader begins anew.
        let requests = receive
            .map(move |frame| {
                let append: Append = rpc::decode(&frame.ok()?).ok()?;
                if let Some(free) = lacking(*room.borrow(), &append.entries) {
                    noted.get_or_init(|| free);
                    return None;
                }
                restore(append).ok()
            })
            .take_while(|request| std::future::ready(request.is_some()))
            .filter_map(std::future::ready);
        let serve = async move {
            let mut answers = std::pin::pin!(self.inner.raft.stream_append(Box::pin(requests)));
            while let Some(answer) = answers.next().await {
                unanswered.answer();
                if let Ok(Ok(_) | Err(StreamAppendError::Conflict(_))) = &answer {
                    self.inner.heard.note(from);
                }
                let (answer, last) = match answer {
                    Ok(Ok(upto)) => (Appended::Upto(upto.map(record::LogId::from)), false),
                    Ok(Err(StreamAppendError::Conflict(id))) => (Appended::Conflict(Some(id.into())), true),
                    Ok(Err(StreamAppendError::HigherVote(vote))) => (Appended::HigherVote(vote.into()), true),
                    Err(_) => (Appended::Refused(Refused::Stopped), true),
                };
                let Ok(frame) = rpc::encode(&answer) else { break };
                if let Err(error) = send.send(frame).await {
                    // What has failed may not be used again, not even to close it: it ends by being dropped.
                    tracing::debug!(%from, %error, "receives no more entries");
                    return;
                }
                if last {
                    break;
                }
            }
            if let Some(free) = full.get() {
                // Whoever is full stays a member: heartbeats come by calls. The leader tries again later.
                return refuse(send, Refused::Full(*free)).await;
            }
            // The peer sees the end of the stream either way.
            let closed = send.close().await;
            tracing::debug!(%from, ?closed, "receives no more entries");
        };
        self.inner.scoped(self.inner.shutdown.run_until_cancelled(serve)).await;
    }

    async fn serve(&self, from: NodeId, request: Request) -> Answer {
        let raft = &self.inner.raft;
        let promises = matches!(
            request,
            Request::Append(_)
                | Request::Beat(_)
                | Request::Vote(_)
                | Request::PreVote(_)
                | Request::Transfer { .. }
                | Request::Install { .. }
        );
        if promises && !self.inner.may_promise(from).await {
            return Answer::Refused(Refused::Stopped);
        }
        match request {
            Request::Append(append) => match self.append(from, append).await {
                Ok(appended) => Answer::Appended(appended),
                Err(refused) => Answer::Refused(refused),
            },
            Request::Beat(append) => match self.append(from, append).await {
                Ok(appended) => Answer::Beat { appended, room: self.inner.room() },
                Err(refused) => Answer::Refused(refused),
            },
            Request::Vote(ballot) if self.knows_better(from, &ballot) => Answer::Refused(Refused::Stranger),
            Request::PreVote(ballot) if self.knows_better(from, &ballot) => Answer::Refused(Refused::Stranger),
            Request::Vote(ballot) => {
                // Whoever stands for election has voted for itself.
                self.inner.promises.note(from, Promise::new(Some(ballot.vote), None));
                voted(raft.vote(request_vote(&ballot)).await)
            }
            Request::PreVote(ballot) => voted(raft.pre_vote(request_vote(&ballot)).await),
            Request::Transfer { from, to, last } => {
                let request = TransferLeaderRequest::new(from.into(), to, last.map(LogId::from));
                match self.inner.scoped(raft.handle_transfer_leader(request)).await {
                    Ok(handed) => Answer::Transferred(handed.is_ok()),
                    Err(_) => Answer::Refused(Refused::Stopped),
                }
            }
            // The answer to its installation was lost, or another leader sent it.
            Request::Snapshot(ref id) if self.has(id) => {
                Answer::Installed(self.inner.metrics.borrow_watched().vote.into())
            }
            Request::Snapshot(_) | Request::Block { .. } if let Some(free) = self.inner.room().short() => {
                self.inner.inbound.lock().unwrap_or_else(PoisonError::into_inner).clear();
                Answer::Refused(Refused::Full(free))
            }
            Request::Snapshot(ref id) | Request::Install { snapshot: ref id, .. }
                if let Some(free) = self.no_room_for_snapshot(id) =>
            {
                Answer::Refused(Refused::Full(free))
            }
            Request::Snapshot(id) => self.inbound(|inbound| inbound.announce(id)),
            Request::Block { snapshot, index, crc, bytes } => {
                self.inbound(|inbound| inbound.block(&snapshot, index, crc, bytes))
            }
            Request::Install { snapshot, vote } => self.install(&snapshot, vote).await,
            Request::Propose(_)
            | Request::ProposeAll(_)
            | Request::ReadIndex
            | Request::Lease { .. }
            | Request::Hash(_)
                if !self.is_member(from) =>
            {
                Answer::Refused(Refused::Stranger)
            }
            Request::Promises(told) => {
                self.inner.learn(told);
                Answer::Promises(self.inner.promises.all())
            }
            Request::Pace(paced) => {
                self.inner.note_paced(from, paced);
                Answer::Pace(self.inner.paced())
            }
            Request::Propose(command) => self.proposed(command).await,
            Request::ProposeAll(commands) => self.proposed_all(commands).await,
            Request::Lease { lease, keep_alive } => match self.asked(lease, keep_alive).await {
                Asked::Left(left) => Answer::Lease(Some(left)),
                Asked::NoLease => Answer::Lease(None),
                Asked::NotLeading => Answer::Refused(Refused::NotLeader(None)),
            },
            Request::Hash(revision) => Answer::Hash(self.inner.hash_at(revision).await),
            Request::ReadIndex => match self.inner.read_index().await {
                Ok(id) => Answer::ReadAt(id),
                Err(refused) => Answer::Refused(refused),
            },
        }
    }

    /// Takes entries, or none: a heartbeat.
    async fn append(&self, from: NodeId, append: Append) -> Result<Appended, Refused> {
        if let Some(free) = lacking(self.inner.room(), &append.entries) {
            return Err(Refused::Full(free));
        }
        let last = append.last();
        let request = restore(append).map_err(|_| Refused::Malformed("an entry cannot be".to_owned()))?;
        let answer = self.inner.raft.append_entries(request).await.map_err(|_| Refused::Stopped)?;
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            self.inner.heard.note(from);
        }
        Ok(match answer {
            AppendEntriesResponse::Success => Appended::Upto(last),
            AppendEntriesResponse::PartialSuccess(upto) => Appended::Upto(upto.map(record::LogId::from)),
            AppendEntriesResponse::Conflict => Appended::Conflict(None),
            AppendEntriesResponse::HigherVote(vote) => Appended::HigherVote(vote.into()),
        })
    }

    async fn proposed(&self, command: Bytes) -> Answer {
        match self.check(&command) {
            Err(refused) => Answer::Refused(refused),
            Ok(()) => {
                let tried = timeout(FORWARDED, self.inner.submit(command)).await;
                Answer::from(self.answered(tried.unwrap_or(Tried::Unknown)))
            }
        }
    }

    async fn proposed_all(&self, commands: Vec<Bytes>) -> Answer {
        let refusals: Vec<Option<Refused>> = commands.iter().map(|command| self.check(command).err()).collect();
        let sound = commands.into_iter().zip(&refusals).filter(|(_, refusal)| refusal.is_none());
        let sound: Vec<Bytes> = sound.map(|(command, _)| command).collect();
        // Those of a message that is given up are all unknown, also those that were done.
        let tried = timeout(FORWARDED, self.inner.submit_all(sound)).await.unwrap_or_default();
        let mut tried = tried.into_iter();
        let answers = refusals.into_iter().map(|refusal| match refusal {
            Some(refused) => Err(refused),
            None => self.answered(tried.next().unwrap_or(Tried::Unknown)),
        });
        Answer::All(answers.collect())
    }

    fn answered(&self, tried: Tried) -> Result<CommandOutcome, Refused> {
        match tried {
            Tried::Done(outcome) => Ok(outcome),
            Tried::NotLeader(leader) => Err(Refused::NotLeader(leader)),
            Tried::Unknown => Err(Refused::Unknown),
            Tried::Stopped => Err(Refused::Stopped),
            Tried::Full { node, free } if self.inner.is_this(node) => Err(Refused::Full(free)),
            Tried::Full { node, free } => Err(Refused::FullAt(node, free)),
            Tried::Forgotten(answered) => Err(Refused::Forgotten(answered)),
            Tried::Refused { because, .. } => Err(Refused::Malformed(because)),
        }
    }

    fn inbound(&self, arrive: impl FnOnce(&mut crate::snapshot::receiver::Inbound) -> std::io::Result<u64>) -> Answer {
        let mut inbound = self.inner.inbound.lock().unwrap_or_else(PoisonError::into_inner);
        match arrive(&mut inbound) {
            Ok(blocks) => Answer::Have(blocks),
            Err(error) => {
                inbound.refuse(&error);
                Answer::Refused(Refused::Malformed(error.to_string()))
            }
        }
    }

    /// How many bytes are free, if a snapshot would not fit beside the reserve.
    fn no_room_for_snapshot(&self, id: &rpc::SnapshotId) -> Option<u64> {
        // Of a disk that cannot be asked it is found out when it is written.
        let free = self.inner.engine.free().ok()?;
        let mut inbound = self.inner.inbound.lock().unwrap_or_else(PoisonError::into_inner);
        let needs = inbound.needs(id);
        (free.saturating_sub(RESERVE) < needs).then(|| {
            let because = format!("it waits until {} MiB are free beside the reserve", needs >> 20);
            inbound.refuse(&std::io::Error::new(std::io::ErrorKind::StorageFull, because));
            free
        })
    }

    /// Has a snapshot that has arrived become the state. Whoever asks once more waits for the same.
    async fn install(&self, id: &rpc::SnapshotId, vote: record::Vote) -> Answer {
        let lock = || self.inner.inbound.lock().unwrap_or_else(PoisonError::into_inner);
        let begun = lock().install(id, vote, |draft| self.installing(draft, vote));
        let (by, installing) = match begun {
            Ok(begun) => begun,
            Err(error) => return self.inbound(|_| Err(error)),
        };
        let installed = installing.await;
        lock().installed(id);
        match installed {
            // Another leader's, which may have been refused because of its vote. Whoever asks again is told whether the state has it.
            Ok(_) if by != vote => Answer::Refused(Refused::Unknown),
            Ok(vote) => Answer::Installed(vote),
            Err(Refused::Malformed(because)) => self.inbound(|_| Err(std::io::Error::other(because))),
            Err(refused) => Answer::Refused(refused),
        }
    }

    fn installing(&self, draft: Draft, vote: record::Vote) -> Installing {
        let (images, raft) = (self.inner.images.clone(), self.inner.raft.clone());
        let installing = async move {
            let snapshot = images.keep(draft).await.map_err(|error| Refused::Malformed(error.to_string()))?;
            let installed = raft.install_full_snapshot(vote.into(), snapshot).await;
            installed.map(|response| record::Vote::from(response.vote)).map_err(|_| Refused::Stopped)
        };
        installing.boxed().shared()
    }

    /// Whether the state has all of a snapshot.
    fn has(&self, id: &rpc::SnapshotId) -> bool {
        id.last.is_some() && id.last <= self.inner.feed.reached().applied
    }

    /// Whether this node knows of a membership without the candidate that the candidate has not heard of: it was removed.
    fn knows_better(&self, candidate: NodeId, ballot: &Ballot) -> bool {
        let membership = Arc::clone(&self.inner.metrics.borrow_watched().membership_config);
        membership.get_node(&candidate).is_none() && membership.log_id().map(record::LogId::from) > ballot.last
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.inner.metrics.borrow_watched().membership_config.get_node(&node).is_some()
    }

    /// Checks that what is proposed is a whole command, within the limits.
    fn check(&self, command: &Bytes) -> Result<(), Refused> {
        let checked = record::command(command).map_err(|error| error.to_string());
        let checked =
            checked.and_then(|(_, command)| self.inner.check_limits(&command).map_err(|error| error.to_string()));
        checked.map_err(Refused::Malformed)
    }
}

/// Ends a pipe with a reason.
async fn refuse(mut send: FrameSink, refused: Refused) {
    // What has failed may not be used again, not even to close it.
    if let Ok(frame) = rpc::encode(&Appended::Refused(refused))
        && send.send(frame).await.is_ok()
    {
        drop(send.close().await);
    }
}

fn restore(append: Append) -> std::io::Result<AppendEntriesRequest<TypeConfig>> {
    if !append.is_whole() {
        return Err(record::damaged("entries that do not follow on each other".to_owned()));
    }
    Ok(AppendEntriesRequest {
        vote: append.vote.into(),
        prev_log_id: append.previous.map(LogId::from),
        entries: append.entries.into_iter().map(record::Entry::restore).collect::<std::io::Result<_>>()?,
        leader_commit: append.committed.map(LogId::from),
    })
}

fn request_vote(ballot: &Ballot) -> VoteRequest<TypeConfig> {
    let longest = record::LogId { term: u64::MAX, node: ballot.vote.node, index: u64::MAX };
    let last = if mutants::is(Mutant::VoteForShorterLog) { Some(longest) } else { ballot.last };
    let last = last.filter(|_| !mutants::is(Mutant::VoteWithheld));
    let mut request = VoteRequest::new(type_config::Vote::from(ballot.vote), last.map(LogId::from));
    request.leadership_transfer = ballot.transfer;
    request
}

fn voted<E>(response: Result<VoteResponse<TypeConfig>, E>) -> Answer {
    match response {
        Ok(response) => Answer::Voted {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(record::LogId::from),
        },
        Err(_) => Answer::Refused(Refused::Stopped),
    }
}

#[cfg(test)]
mod tests;
