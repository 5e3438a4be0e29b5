//! The client side of agreement: what openraft sends, carried by the [`Network`].
//!
//! Entries go through a long-lived pipe, many under way at once. Heartbeats and votes are short calls of their own, so that no backlog
//! delays them. openraft waits for acknowledgements without limit, so a pipe that stops moving is given up here.
//!
//! Invariant: what the transport did not deliver is an error, never a grant.

use std::{
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    SinkExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{self, RPCError, ReplicationClosed, StreamingError},
    network::{RPCOption, RPCTypes, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use quorate_proto::ids::NodeId;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use crate::{
    consensus::{
        log_store::Committed,
        sync_latency::{Delays, Outstanding, STALLED},
        type_config::{self, LogId, Runtime, Snapshot, TypeConfig},
    },
    integrity::ack_history::{Promise, Promises},
    record,
    snapshot::{SnapshotFile, builder::Image, log_retention::Sending},
    storage::disk_space::Rooms,
    testing::mutants::{self, Mutant},
    transport::{
        Network, NetworkError, Pipe, Urgency,
        rpc::{self, Answer, Append, Appended, Ballot, Refused, Request, SnapshotId},
    },
};

type RpcError = RPCError<TypeConfig>;

/// A block of a snapshot that is not acknowledged for so long ends the transfer; the next one resumes it.
const BLOCK_DEADLINE: Duration = Duration::from_secs(10);

/// Installing may take longer than this: then it is asked for again, and nothing is sent twice.
const INSTALL_DEADLINE: Duration = Duration::from_secs(120);

/// For so long it is not told what is committed, in case that entries follow. A message costs both sides nearly the same whatever is in it, and takes
/// that from whoever writes next.
const HELD: Duration = Duration::from_millis(1);

/// For so long entries gather for a node without which the majority is quicker. While writes follow each other closely, whoever reads or watches there
/// is so much later; and when the quicker one falters, one write is.
const REST: Duration = Duration::from_millis(4);

/// A message with so many entries is worth what it costs: the next ones gather only for as long as [`HELD`].
const MANY: usize = 32;

/// Makes clients.
pub(crate) struct Peers {
    pub(crate) node: NodeId,
    pub(crate) network: Arc<dyn Network>,
    /// Is told how long acknowledgements take.
    pub(crate) delays: Arc<Delays>,
    /// Is told what others vote and acknowledge.
    pub(crate) promises: Arc<Promises>,
    /// Is told how much room their disks have.
    pub(crate) rooms: Arc<Rooms>,
    /// Is told when one is sent the state.
    pub(crate) sending: Arc<Sending>,
    /// Is asked whether the majority has done without an acknowledgement.
    pub(crate) committed: Committed,
}

/// Sends to one node.
pub(crate) struct Peer {
    node: NodeId,
    target: NodeId,
    network: Arc<dyn Network>,
    delays: Arc<Delays>,
    promises: Arc<Promises>,
    rooms: Arc<Rooms>,
    sending: Arc<Sending>,
    committed: Committed,
    /// Whether it sends heartbeats only.
    heartbeats: bool,
}

impl Peers {
    fn peer(&self, target: NodeId, heartbeats: bool) -> Peer {
        let (network, delays) = (Arc::clone(&self.network), Arc::clone(&self.delays));
        let (promises, rooms) = (Arc::clone(&self.promises), Arc::clone(&self.rooms));
        let (sending, committed) = (Arc::clone(&self.sending), Arc::clone(&self.committed));
        Peer { node: self.node, target, network, delays, promises, rooms, sending, committed, heartbeats }
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> Peer {
        self.peer(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _: &EmptyNode) -> Peer {
        self.peer(target, true)
    }
}

impl Peer {
    /// Asks for something; a refusal is an error.
    async fn call(
        &self,
        request: &Request,
        urgency: Urgency,
        kind: RPCTypes,
        deadline: Duration,
    ) -> Result<Answer, RpcError> {
        match self.ask(request, urgency, kind, deadline).await? {
            Answer::Refused(refused) => Err(refusal(&refused)),
            answer => Ok(answer),
        }
    }

    async fn ask(
        &self,
        request: &Request,
        urgency: Urgency,
        kind: RPCTypes,
        deadline: Duration,
    ) -> Result<Answer, RpcError> {
        let request = rpc::encode(request).map_err(|error| failed(&error))?;
        let answer = self.network.call(self.target, request, urgency, deadline).await;
        let answer = answer.map_err(|error| self.network_error(&error, kind, deadline))?;
        rpc::decode(&answer).map_err(|error| failed(&error))
    }

    /// Sends a heartbeat, and learns how much room the other node's disk has.
    async fn beat(&self, append: Append, deadline: Duration) -> Result<Answer, RpcError> {
        let beat = Request::Beat(append.clone());
        match self.ask(&beat, Urgency::Urgent, RPCTypes::AppendEntries, deadline).await? {
            Answer::Beat { appended, room } => {
                self.rooms.note(self.target, room);
                Ok(Answer::Appended(appended))
            }
            // An older version does not say it.
            Answer::Refused(Refused::Malformed(_)) => {
                self.call(&Request::Append(append), Urgency::Urgent, RPCTypes::AppendEntries, deadline).await
            }
            Answer::Refused(refused) => Err(refusal(&refused)),
            answer => Ok(answer),
        }
    }

    fn network_error(&self, error: &NetworkError, action: RPCTypes, timeout: Duration) -> RpcError {
        match error {
            NetworkError::Unreachable(_) => RPCError::Unreachable(errors::Unreachable::new(error)),
            NetworkError::Failed(_) => failed(error),
            NetworkError::TimedOut => {
                RPCError::Timeout(errors::Timeout { action, id: self.node, target: self.target, timeout })
            }
        }
    }

    /// The other node has acknowledged all up to an entry, and so the vote of whoever sent it.
    fn promised(&self, vote: type_config::Vote, upto: Option<record::LogId>) {
        self.promises.note(self.target, Promise::new(Some(vote.into()), upto));
    }

    async fn ballot(&self, request: &Request, option: &RPCOption) -> Result<VoteResponse<TypeConfig>, RpcError> {
        match self.call(request, Urgency::Urgent, RPCTypes::Vote, Runtime::stretched(option.soft_ttl())).await? {
            Answer::Voted { vote, granted, last } => {
                Ok(VoteResponse::new(type_config::Vote::from(vote), last.map(LogId::from), granted))
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn send_snapshot(&self, vote: type_config::Vote, image: Image) -> Result<type_config::Vote, RpcError> {
        // No file is written for a node that would not take it, nor for one that is not there. What that is asked makes no difference.
        if let Some(free) = self.rooms.of(self.target).short() {
            return Err(refusal(&Refused::Full(free)));
        }
        let there = Request::Promises(self.promises.all());
        let answer = self.ask(&there, Urgency::Urgent, RPCTypes::InstallSnapshot, BLOCK_DEADLINE).await?;
        if let Answer::Refused(stopped @ Refused::Stopped) = answer {
            return Err(refusal(&stopped));
        }
        let mut transfer = self.sending.begin();
        // Where it cannot be written now, it cannot be in a moment.
        let later = |error: io::Error| -> RpcError { RPCError::Unreachable(errors::Unreachable::new(&error)) };
        let file = image.file().await.map_err(later)?;
        let id = identify(&file).map_err(|error| failed(&error))?;
        transfer.is_of(id.blocks);
        let send = async |request: Request, deadline: Duration| {
            self.call(&request, Urgency::Bulk, RPCTypes::InstallSnapshot, deadline).await
        };
        let mut answer = send(Request::Snapshot(id.clone()), BLOCK_DEADLINE).await?;
        loop {
            match answer {
                Answer::Have(index) if index < id.blocks => {
                    transfer.arrived = index > 0;
                    let bytes = file.block(index).map_err(|error| failed(&error))?;
                    let block = Request::Block { snapshot: id.clone(), index, crc: crc32fast::hash(&bytes), bytes };
                    answer = send(block, BLOCK_DEADLINE).await?;
                }
                Answer::Have(_) => {
                    transfer.arrived = true;
                    let install = Request::Install { snapshot: id.clone(), vote: vote.into() };
                    answer = send(install, INSTALL_DEADLINE).await?;
                }
                Answer::Installed(vote) => {
                    transfer.arrived = true;
                    return Ok(vote.into());
                }
                other => return Err(unexpected(&other)),
            }
        }
    }

    /// Sends requests through a pipe, and yields what comes back. Opens it only for the first request: openraft's back-off waits inside
    /// `input`, and whoever opens before asking would spin against a peer that is gone.
    async fn pipe<'s, S>(&'s self, mut input: S, patience: Duration) -> Result<Answers<'s>, RpcError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let failed_pipe = move |error: NetworkError| self.network_error(&error, RPCTypes::AppendEntries, patience);
        let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty())) };
        let vote = first.vote;
        let opened = timeout(patience, self.network.open(self.target)).await;
        let Pipe { mut send, receive } = opened.unwrap_or(Err(NetworkError::TimedOut)).map_err(failed_pipe)?;
        // A pipe on which nothing is acknowledged for so long though something is due is given up.
        let outstanding = Arc::new(Outstanding::new(STALLED));
        let sent = Arc::clone(&outstanding);
        let all_sent = Arc::new(AtomicBool::new(false));
        let ended = Arc::clone(&all_sent);
        // The index of the first entry that is not acknowledged.
        let lacking = Arc::new(AtomicU64::new(0));
        let lacks = Arc::clone(&lacking);
        // Ends a rest: the node has acknowledged what is not committed yet. Another was slower, and will rest; if both did, writers would wait.
        let needed = Arc::new(Notify::new());
        let is_needed = Arc::clone(&needed);
        let sending = async move {
            let mut requests = stream::once(std::future::ready(first)).chain(input).fuse();
            let (mut next, mut held) = (requests.next().await, None);
            while let Some(request) = next {
                let append = append(&request);
                if !append.is_whole() {
                    // openraft reads the log while it cuts it. What is gone is sent as a snapshot when it begins anew.
                    return Err(failed_pipe(NetworkError::Failed("the log was cut while it was read".to_owned())));
                }
                let spare = is_spare(&append, lacks.load(Ordering::Relaxed));
                if append.entries.is_empty() {
                    // It tells only what is committed, and so does whatever follows it.
                    let until = *held.get_or_insert_with(|| Instant::now() + HELD);
                    if spare {
                        sleep_until(until).await;
                    }
                    if let Ok(Some(later)) = timeout_at(until, requests.next()).await {
                        next = Some(later);
                        continue;
                    }
                }
                held = None;
                let frame = rpc::encode(&append).map_err(|error| failed(&error))?;
                sent.send();
                send.send(frame).await.map_err(failed_pipe)?;
                if spare && !append.entries.is_empty() {
                    // openraft puts all that is written meanwhile into the next request.
                    let rest = if append.entries.len() < MANY { REST } else { HELD };
                    let until = Instant::now() + rest;
                    held = timeout_at(until, is_needed.notified()).await.is_err().then_some(until);
                }
                next = requests.next().await;
            }
            ended.store(true, Ordering::Relaxed);
            send.close().await.map_err(failed_pipe)
        };
        // Sending yields nothing but its failure; what arrives is what counts.
        let sending = stream::once(sending).filter_map(|sent| std::future::ready(sent.err().map(Err)));
        // One wait for all answers: with another for each, whatever is sent would wake this task once more, and begin a timer.
        let waits = Arc::clone(&outstanding);
        let overdue = Box::pin(async move { waits.overdue().await });
        let receiving = stream::unfold(Some((receive, outstanding, all_sent, overdue)), move |pipe| async move {
            let (mut receive, outstanding, all_sent, mut overdue) = pipe?;
            let frame = tokio::select! {
                frame = receive.next() => frame,
                () = &mut overdue => Some(Err(NetworkError::TimedOut)),
            };
            let frame = match frame {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Some((Err(failed_pipe(error)), None)),
                None if all_sent.load(Ordering::Relaxed) => return None,
                // What is sent from now on would be taken by nobody, and nobody would say so.
                None => {
                    let error = NetworkError::Failed("the peer has ended the pipe".to_owned());
                    return Some((Err(failed_pipe(error)), None));
                }
            };
            if let Some(took) = outstanding.acknowledge() {
                self.delays.note(self.target, took);
            }
            Some((acknowledged(&frame), Some((receive, outstanding, all_sent, overdue))))
        });
        let receiving = receiving.inspect(move |acknowledged| {
            if let Ok(Ok(upto)) = acknowledged {
                let upto = upto.map(record::LogId::from);
                self.promised(vote, upto);
                lacking.store(upto.map_or(0, |id| id.index + 1), Ordering::Relaxed);
                if upto > (self.committed)() {
                    needed.notify_waiters();
                }
            }
        });
        Ok(Box::pin(stream::select(receiving, Box::pin(sending))))
    }
}

type Answers<'s> = BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RpcError>>;

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Image;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        let append = append(&request);
        let last = append.last();
        // Entries go through the pipe: what comes here has none.
        let answer = self.beat(append, Runtime::stretched(option.hard_ttl())).await?;
        if let Answer::Appended(Appended::Upto(upto)) = &answer {
            self.promised(request.vote, *upto);
        }
        match answer {
            Answer::Appended(Appended::Upto(upto)) if upto == last => Ok(AppendEntriesResponse::Success),
            Answer::Appended(Appended::Upto(upto)) => Ok(AppendEntriesResponse::PartialSuccess(upto.map(LogId::from))),
            Answer::Appended(Appended::Conflict(_)) => Ok(AppendEntriesResponse::Conflict),
            Answer::Appended(Appended::HigherVote(vote)) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            other => Err(unexpected(&other)),
        }
    }

    fn stream_append<'s, S>(&'s mut self, input: S, option: RPCOption) -> BoxFuture<'s, Result<Answers<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats {
            return stream_append_sequential(self, input, option);
        }
        let answers = stream::once(async move {
            let answers = self.pipe(input, Runtime::stretched(option.soft_ttl())).await;
            answers.unwrap_or_else(|error| Box::pin(stream::once(std::future::ready(Err(error)))))
        });
        Box::pin(std::future::ready(Ok(Box::pin(answers.flatten()) as Answers<'s>)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let voted = self.ballot(&Request::Vote(ballot(&request)), &option).await?;
        // Granted or not, the vote that it tells is on its disk.
        self.promised(voted.vote, None);
        Ok(voted)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.ballot(&Request::PreVote(ballot(&request)), &option).await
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
        let request = Request::Transfer { from, to: *request.to_node_id(), last };
        let deadline = Runtime::stretched(option.soft_ttl());
        match self.call(&request, Urgency::Urgent, RPCTypes::TransferLeader, deadline).await? {
            Answer::Transferred(true) => Ok(Ok(())),
            other => Err(unexpected(&other)),
        }
    }
}

/// What tells a file apart from every other one. It may have more than was announced of it, so that is asked of itself.
fn identify(file: &SnapshotFile) -> io::Result<SnapshotId> {
    Ok(SnapshotId { last: file.read()?.0.last, digest: file.digest()?, blocks: file.blocks() })
}

fn append(request: &AppendEntriesRequest<TypeConfig>) -> Append {
    let sent = request.entries.last().filter(|_| mutants::is(Mutant::CommittedTooSoon)).map(|entry| entry.log_id);
    Append {
        vote: request.vote.into(),
        previous: request.prev_log_id.map(record::LogId::from),
        entries: request.entries.iter().map(record::Entry::from).collect(),
        committed: sent.or(request.leader_commit).map(record::LogId::from),
    }
}

/// Whether the majority does without a node that has yet to acknowledge the entry `lacking`: others have had that committed. Not so while the node
/// catches up, and is not even sent all that is committed.
fn is_spare(append: &Append, lacking: u64) -> bool {
    let sent = append.last();
    append.committed.zip(sent).is_some_and(|(committed, sent)| (lacking..=sent.index).contains(&committed.index))
}

fn ballot(request: &VoteRequest<TypeConfig>) -> Ballot {
    Ballot {
        vote: request.vote.into(),
        last: request.last_log_id.map(record::LogId::from),
        transfer: request.leadership_transfer,
    }
}

fn acknowledged(frame: &Bytes) -> Result<StreamAppendResult<TypeConfig>, RpcError> {
    match rpc::decode(frame).map_err(|error| failed(&error))? {
        Appended::Upto(upto) => Ok(Ok(upto.map(LogId::from))),
        Appended::Conflict(Some(id)) => Ok(Err(StreamAppendError::Conflict(id.into()))),
        Appended::HigherVote(vote) => Ok(Err(StreamAppendError::HigherVote(vote.into()))),
        Appended::Conflict(None) => {
            Err(RPCError::Network(errors::NetworkError::from_string("a conflict without an entry")))
        }
        Appended::Refused(refused) => Err(refusal(&refused)),
    }
}

/// Asking again at once makes no sense: it backs off.
fn refusal(refused: &Refused) -> RpcError {
    RPCError::Unreachable(errors::Unreachable::from_string(format!("refused: {refused:?}")))
}

fn failed<E: std::error::Error + 'static>(error: &E) -> RpcError {
    RPCError::Network(errors::NetworkError::new(error))
}

fn unexpected(answer: &Answer) -> RpcError {
    RPCError::Network(errors::NetworkError::from_string(format!("an answer to something else: {answer:?}")))
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Mutex, atomic::AtomicUsize},
        task::{Context, Poll, Wake, Waker},
    };

    use async_trait::async_trait;
    use futures_util::{FutureExt as _, sink};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;

    /// Has one pipe: what is sent is only counted, and the answers are those given here.
    struct Link(Mutex<Option<UnboundedReceiver<Bytes>>>, Arc<AtomicUsize>);

    #[async_trait]
    impl Network for Link {
        async fn call(&self, _: NodeId, _: Bytes, _: Urgency, _: Duration) -> Result<Bytes, NetworkError> {
            Err(NetworkError::TimedOut)
        }

        async fn open(&self, _: NodeId) -> Result<Pipe, NetworkError> {
            let mut answers = self.0.lock().unwrap().take().unwrap();
            let send = sink::unfold(Arc::clone(&self.1), async |sent, _: Bytes| {
                sent.fetch_add(1, Ordering::Relaxed);
                Ok::<_, NetworkError>(sent)
            });
            let receive = stream::poll_fn(move |context| answers.poll_recv(context)).map(Ok::<_, NetworkError>);
            Ok(Pipe { send: Box::pin(send), receive: Box::pin(receive) })
        }
    }

    /// Counts how often a task is woken.
    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn id(index: u64) -> record::LogId {
        record::LogId { term: 1, node: NodeId(1), index }
    }

    /// A request with one entry, and what answers it.
    fn exchange(index: u64) -> (AppendEntriesRequest<TypeConfig>, Bytes) {
        let entry = record::Entry { id: id(index), body: record::Body::Blank };
        let request = AppendEntriesRequest {
            vote: record::Vote { term: 1, node: NodeId(1), committed: true }.into(),
            prev_log_id: index.checked_sub(1).map(|previous| id(previous).into()),
            entries: vec![entry.restore().unwrap()],
            leader_commit: None,
        };
        (request, rpc::encode(&Appended::Upto(Some(id(index)))).unwrap())
    }

    /// Of a leader whose log is committed up to an entry.
    fn peer(acknowledgements: UnboundedReceiver<Bytes>, sent: Arc<AtomicUsize>, committed: u64) -> Peer {
        let peers = Peers {
            node: NodeId(1),
            network: Arc::new(Link(Mutex::new(Some(acknowledgements)), sent)),
            delays: Arc::default(),
            promises: Arc::default(),
            rooms: Arc::default(),
            sending: Arc::default(),
            committed: Arc::new(move || Some(id(committed))),
        };
        peers.peer(NodeId(2), false)
    }

    #[tokio::test(start_paused = true)]
    async fn entries_wait_a_moment_for_a_follower_that_the_majority_does_without_and_not_for_one_that_it_needs() {
        let (acknowledge, acknowledgements) = unbounded_channel();
        let (append, mut requests) = unbounded_channel();
        let sent = Arc::new(AtomicUsize::new(0));
        let mut peer = peer(acknowledgements, Arc::clone(&sent), 1);
        let requests = stream::poll_fn(move |context| requests.poll_recv(context));
        let mut answers = peer.stream_append(requests, RPCOption::new(Duration::from_secs(30))).await.unwrap();
        let write = |index, committed| {
            let leader_commit = Some(id(committed).into());
            append.send(AppendEntriesRequest { leader_commit, ..exchange(index).0 }).unwrap();
        };
        let mut sent = || {
            while answers.next().now_or_never().is_some() {}
            sent.load(Ordering::Relaxed)
        };
        append.send(exchange(0).0).unwrap();
        assert_eq!(sent(), 1);
        write(1, 0);
        write(2, 1);
        assert_eq!(sent(), 2, "the others have committed what it has not acknowledged");

        (0..2).for_each(|index| acknowledge.send(exchange(index).1).unwrap());
        assert_eq!(sent(), 2);
        tokio::time::advance(REST).await;
        write(3, 1);
        assert_eq!(sent(), 4, "nothing more is committed without it");

        write(4, 9);
        write(5, 9);
        assert_eq!(sent(), 6, "it catches up");

        let next = 6 + MANY as u64;
        let entries = (6..next).flat_map(|index| exchange(index).0.entries).collect();
        append.send(AppendEntriesRequest { entries, leader_commit: Some(id(6).into()), ..exchange(6).0 }).unwrap();
        write(next, 6);
        assert_eq!(sent(), 7);
        tokio::time::advance(HELD).await;
        assert_eq!(sent(), 8, "many have gathered without a long rest");

        write(next + 1, 6);
        assert_eq!(sent(), 8);
        acknowledge.send(exchange(next).1).unwrap();
        assert_eq!(sent(), 9, "it was quicker than the others, which are the ones to rest now");
    }

    #[tokio::test]
    async fn who_replicates_is_woken_by_an_entry_and_by_its_answer_and_by_nothing_else() {
        let (acknowledge, acknowledgements) = unbounded_channel();
        let (append, mut requests) = unbounded_channel();
        let mut peer = peer(acknowledgements, Arc::default(), 0);
        let requests = stream::poll_fn(move |context| requests.poll_recv(context));
        let mut answers = peer.stream_append(requests, RPCOption::new(Duration::from_secs(30))).await.unwrap();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        // As a task does, it looks again until there is nothing, and nothing has woken it since.
        let mut answered = || {
            let (mut count, mut seen) = (0, None);
            while seen != Some(woken.0.load(Ordering::Relaxed)) {
                seen = Some(woken.0.load(Ordering::Relaxed));
                while let Poll::Ready(answer) = answers.poll_next_unpin(&mut Context::from_waker(&waker)) {
                    answer.unwrap().unwrap().unwrap();
                    count += 1;
                }
            }
            count
        };
        assert_eq!(answered(), 0);
        let mut wakes = Vec::new();
        for index in 0..4 {
            let before = woken.0.load(Ordering::Relaxed);
            let (request, acknowledgement) = exchange(index);
            append.send(request).unwrap();
            assert_eq!(answered(), 0);
            acknowledge.send(acknowledgement).unwrap();
            assert_eq!(answered(), 1);
            wakes.push(woken.0.load(Ordering::Relaxed) - before);
        }
        // With the first one, the pipe begins.
        assert_eq!(wakes[1..], [2, 2, 2]);
    }
}
