//! How a connection to a peer comes up, is kept, and is found again.
//!
//! Invariant: at most one search runs per peer and purpose, and of two connections both sides keep the same (`peers.rs`).

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate_proto::{
    clock::Timestamp,
    codec::cap,
    ids::NodeId,
    kv::txn::Revision,
    rpc::handshake::{Epoch, Hello, Introduction, MAX_ADDRESSES},
};
use thiserror::Error;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use super::{Inner, Membership, Slot, State};
use crate::{
    close_reason::{clock_skew, stale_epoch, superseded::LaterStart},
    error::{MeshError, Tried, because},
    mesh::{
        address_book::{Origin, canonical},
        allow_list,
        connection::{Close, Link},
        tie_break::Rank,
    },
    pki::certificate::Subject,
    quic::{
        alpn::Alpn,
        frame::{self, FrameError},
        listener::{Caller, PeerConnections, expiry, serve_stream},
        stream::Stream,
        transport_config::{Allowance, HELLO},
    },
    tls,
};

/// Addresses are tried this far apart, until one answers.
const STAGGER: Duration = Duration::from_millis(150);
/// The pause after the first search in vain, and the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The longest version that is shown, in characters.
const MAX_BUILD: usize = 64;

/// Why there is no link after a hello.
#[derive(Debug, Error)]
enum HelloError {
    /// The stream or a frame on it was no good.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The other side is of another epoch.
    #[error("it belongs to another epoch of the cluster ({0})")]
    OtherEpoch(Epoch),
    /// A later start of the other side is known.
    #[error("an earlier start of it answered than the one that is known")]
    Earlier(LaterStart),
}

/// Takes over what the port accepted.
pub(super) struct Accepting(pub(super) Arc<Inner>);

#[async_trait]
impl PeerConnections for Accepting {
    async fn accepted(&self, connection: quinn::Connection, node: NodeId, alpn: Alpn) {
        match timeout(HELLO, self.0.answer_hello(&connection, node, alpn)).await {
            Ok(Ok(link)) => self.0.keep(link),
            Ok(Err(HelloError::OtherEpoch(theirs))) => self.0.refuse_epoch(&connection, node, theirs),
            Ok(Err(HelloError::Earlier(later))) => {
                tracing::debug!(%node, %alpn, ?later, "an earlier start was refused");
                later.close(&connection);
            }
            Ok(Err(error)) => {
                tracing::debug!(%node, %alpn, %error, "no hello");
                Close::Protocol.close(&connection);
            }
            Err(_) => Close::Protocol.close(&connection),
        }
    }

    fn expired(&self, node: NodeId, since: Timestamp) {
        // It would have renewed its certificate if its own clock had come as far.
        if self.0.is_apart(node, since) {
            tracing::warn!(
                peer = %node, %since,
                "a member is refused, since its certificate has ended: if it does not renew it at once, its clock or ours is wrong"
            );
        }
    }
}

impl Inner {
    /// A stream, from the connection there is or the one that comes up.
    pub(super) async fn open(self: &Arc<Self>, to: NodeId, alpn: Alpn) -> Result<Stream, MeshError> {
        if to == self.node || !self.members.is_member(to) {
            return Err(MeshError::NotMember(to));
        }
        let mut states = self.table().slots.entry((to, alpn)).or_default().state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            match state {
                State::Up(link) => match link.open().await {
                    Ok(stream) => return Ok(stream),
                    Err(_) => self.lost(&link),
                },
                State::Pausing(error) => return Err(error),
                State::Idle if self.is_outlived() => return Err(MeshError::Outlived),
                State::Idle => self.search(to, alpn),
                State::Searching => {}
            }
            tokio::select! {
                () = self.shutdown.cancelled() => return Err(MeshError::Stopping),
                changed = states.changed() => changed.map_err(|_| MeshError::NotMember(to))?,
            }
        }
    }

    /// Starts to look for a peer, unless it is there or being looked for.
    fn search(self: &Arc<Self>, to: NodeId, alpn: Alpn) {
        let started = self.table().slots.entry((to, alpn)).or_default().state.send_if_modified(|state| {
            let start = match state {
                State::Idle => true,
                State::Up(link) => !link.is_alive(),
                State::Searching | State::Pausing(_) => false,
            };
            if start {
                *state = State::Searching;
            }
            start
        });
        if started {
            let inner = Arc::clone(self);
            self.tasks.spawn(async move {
                let shutdown = inner.shutdown.clone();
                shutdown.run_until_cancelled(inner.search_until_up(to, alpn)).await;
            });
        }
    }

    /// Dials until there is a connection, whoever dialled it, or the peer is no member any more.
    async fn search_until_up(self: &Arc<Self>, to: NodeId, alpn: Alpn) {
        let mut pause = FIRST_PAUSE;
        loop {
            let error = match self.members.is_member(to) {
                true => match self.dial(to, alpn).await {
                    Ok(link) => return self.keep(link),
                    Err(error) => error,
                },
                false => MeshError::NotMember(to),
            };
            let Some((mut states, hurry)) =
                self.slot(to, alpn, |slot| (slot.state.subscribe(), Arc::clone(&slot.hurry)))
            else {
                return;
            };
            let gives_up = matches!(error, MeshError::NotMember(_) | MeshError::Outlived);
            tracing::debug!(%error, "not found");
            self.set(to, alpn, |state| match state {
                State::Up(_) => None,
                _ if gives_up => Some(State::Idle),
                _ => Some(State::Pausing(error)),
            });
            if gives_up {
                return;
            }
            tokio::select! {
                () = sleep(self.jitter(pause)) => {}
                () = hurry.notified() => {}
                _ = states.wait_for(|state| matches!(state, State::Up(_))) => return,
            }
            pause = (pause * 2).min(LONGEST_PAUSE);
            let mut up = false;
            self.set(to, alpn, |state| {
                up = matches!(state, State::Up(_));
                (!up).then_some(State::Searching)
            });
            if up {
                return;
            }
        }
    }

    /// Half to the whole of a pause, so that nodes that lost each other at once do not come back at once.
    fn jitter(&self, pause: Duration) -> Duration {
        let half = pause / 2;
        let share = u32::try_from(self.random.number() % 1000).unwrap_or_default();
        half + half * share / 1000
    }

    /// Races all known addresses, then exchanges hellos with whoever answered first.
    async fn dial(&self, to: NodeId, alpn: Alpn) -> Result<Link, MeshError> {
        if self.is_outlived() {
            return Err(MeshError::Outlived);
        }
        let candidates = self.table().addresses.get(&to).map(|known| known.candidates()).unwrap_or_default();
        if candidates.is_empty() {
            return Err(MeshError::NoAddress(to));
        }
        let mut dials: FuturesUnordered<_> = (0_u32..)
            .zip(candidates)
            .map(|(position, address)| async move {
                sleep(STAGGER * position).await;
                (address, self.port.dial(to, alpn, address).await)
            })
            .collect();
        let mut tried = Vec::new();
        while let Some((address, dialled)) = dials.next().await {
            let because = match dialled {
                Ok(connection) => match timeout(HELLO, self.say_hello(&connection, to, alpn)).await {
                    Ok(Ok(link)) => return Ok(link),
                    failed => {
                        let reason = connection.close_reason();
                        match &failed {
                            Ok(Err(HelloError::OtherEpoch(theirs))) => self.refuse_epoch(&connection, to, *theirs),
                            Ok(Err(HelloError::Earlier(later))) => later.close(&connection),
                            _ => Close::Protocol.close(&connection),
                        }
                        if let Some(reason) = &reason {
                            self.refused(to, reason);
                        }
                        match (reason, failed) {
                            (Some(reason), _) => because(&reason),
                            (None, Ok(Err(error))) => error.to_string(),
                            (None, _) => "it answered, but said no hello".to_owned(),
                        }
                    }
                },
                Err(because) => because,
            };
            tried.push(Tried { address: address.to_string(), because });
        }
        Err(MeshError::Unreachable { node: to, tried })
    }

    /// Takes notice of what a peer says when it refuses this node.
    fn refused(&self, by: NodeId, reason: &quinn::ConnectionError) {
        match stale_epoch::told(reason) {
            // It is the peer that went away.
            Some(theirs) if theirs > self.epoch.number => self.met(by, theirs),
            _ if Close::OtherEpoch.is(reason) || Close::NotMember.is(reason) => {
                self.judged(by, Some(allow_list::told(reason)));
            }
            _ => {}
        }
        if let Some(later) = LaterStart::told(reason) {
            self.outlived(later);
        }
        if let Some(there) = clock_skew::told(reason)
            && self.is_apart(by, there)
        {
            tracing::warn!(
                peer = %by, here = %self.clock.wall(), %there,
                "this node is refused, since its certificate has ended there: set the clock that is wrong"
            );
        }
    }

    /// Notes that the clock of a peer shows that time, or has not come as far. Whether it is news that this is far from the time here.
    fn is_apart(&self, peer: NodeId, there: Timestamp) -> bool {
        let ahead = there.as_second().saturating_sub(self.clock.wall().as_second());
        let is_news = ahead.unsigned_abs() > clock_skew::APART
            && self.peers.borrow().get(&peer).is_some_and(|peer| peer.ahead.is_none());
        if is_news {
            self.show(peer, |state| state.ahead = Some(ahead));
        }
        is_news
    }

    /// The dialling side of the hello.
    async fn say_hello(&self, connection: &quinn::Connection, to: NodeId, alpn: Alpn) -> Result<Link, HelloError> {
        let dial = self.next_dial(to);
        let streams = connection.open_bi().await.map_err(|error| FrameError::Stream(error.into()))?;
        let mut stream = Stream::new(connection, TaskTracker::new().token(), streams);
        let ours = self.introduction(dial, canonical(connection.remote_address()));
        stream.write_frame(&Hello::new(self.epoch, ours), cap::CONTROL).await?;
        stream.finish().map_err(FrameError::from)?;
        let theirs: Hello = frame::expect(&mut stream.receive, cap::CONTROL).await?;
        let theirs = self.check(to, theirs)?;
        if theirs.dial != dial {
            return Err(FrameError::Ended.into());
        }
        self.link(connection, to, alpn, self.node, theirs)
    }

    /// The accepting side of the hello.
    async fn answer_hello(&self, connection: &quinn::Connection, from: NodeId, alpn: Alpn) -> Result<Link, HelloError> {
        let streams = connection.accept_bi().await.map_err(|error| FrameError::Stream(error.into()))?;
        let mut stream = Stream::new(connection, TaskTracker::new().token(), streams);
        let theirs: Hello = frame::expect(&mut stream.receive, cap::CONTROL).await?;
        let theirs = self.check(from, theirs)?;
        let ours = self.introduction(theirs.dial, canonical(connection.remote_address()));
        let link = self.link(connection, from, alpn, from, theirs)?;
        stream.write_frame(&Hello::new(self.epoch, ours), cap::CONTROL).await?;
        stream.finish().map_err(FrameError::from)?;
        Ok(link)
    }

    /// Whether the others hear a later start of this node.
    fn is_outlived(&self) -> bool {
        self.later.borrow().is_some()
    }

    /// The latest start of a peer that is known, if this one was earlier.
    fn later_than(&self, peer: NodeId, incarnation: u64) -> Option<LaterStart> {
        let latest = self.peers.borrow().get(&peer).map_or(incarnation, |peer| peer.incarnation);
        let lives = |link: &Arc<Link>| link.rank.incarnation == latest && link.is_alive();
        (incarnation < latest).then(|| LaterStart { lives: self.links(peer).iter().any(lives), incarnation: latest })
    }

    /// Checks a hello against the certificate, and then whether it is of this epoch.
    fn check(&self, peer: NodeId, hello: Hello) -> Result<Introduction, HelloError> {
        let (epoch, introduction) = hello.into_parts();
        if introduction.cluster != self.cluster || introduction.node != peer {
            return Err(FrameError::Stream(std::io::Error::other(Close::Protocol.reason())).into());
        }
        if epoch == self.epoch { Ok(introduction) } else { Err(HelloError::OtherEpoch(epoch)) }
    }

    /// Tells a peer of another epoch that it does not belong here, or that this node is the one that was left behind.
    fn refuse_epoch(&self, connection: &quinn::Connection, peer: NodeId, theirs: Epoch) {
        self.met(peer, theirs.number);
        if theirs.number > self.epoch.number {
            return Close::LeftBehind.close(connection);
        }
        tracing::info!(%peer, %theirs, ours = %self.epoch, "a node of another epoch was refused: it must join again as a new node");
        // How far this epoch has come says nothing in any other.
        stale_epoch::refuse(connection, self.epoch, Revision::default());
    }

    pub(super) fn introduction(&self, dial: u64, seen: SocketAddr) -> Introduction {
        Introduction {
            cluster: self.cluster,
            node: self.node,
            incarnation: self.incarnation,
            dial,
            build: self.build.clone(),
            addresses: self.table().own_addresses.iter().copied().take(MAX_ADDRESSES).collect(),
            seen,
            wall: self.clock.wall().as_second(),
        }
    }

    /// Remembers what a hello tells.
    fn link(
        &self,
        connection: &quinn::Connection,
        peer: NodeId,
        alpn: Alpn,
        dialler: NodeId,
        theirs: Introduction,
    ) -> Result<Link, HelloError> {
        if let Some(later) = self.later_than(peer, theirs.incarnation) {
            return Err(HelloError::Earlier(later));
        }
        {
            let mut table = self.table();
            let highest = table.dials.entry(peer).or_default();
            *highest = theirs.dial.max(*highest);
            table.addresses.entry(peer).or_default().worked(connection.remote_address(), self.clock.now());
        }
        let apart = theirs.wall.abs_diff(self.clock.wall().as_second());
        if apart > clock_skew::APART {
            tracing::warn!(%peer, seconds = apart, "its clock and ours disagree: certificates may seem expired, or not good yet");
        }
        self.show(peer, |state| {
            state.incarnation = theirs.incarnation.max(state.incarnation);
            state.build = theirs.build.chars().take(MAX_BUILD).collect();
            state.sees_us_at = Some(canonical(theirs.seen));
            state.ahead = None;
        });
        self.learn(peer, Origin::Told, theirs.addresses);
        Ok(Link {
            peer,
            alpn,
            rank: Rank::new(theirs.incarnation, theirs.dial, dialler),
            connection: connection.clone(),
            streams: TaskTracker::new(),
        })
    }

    /// One more than any dial between the two nodes so far, as far as we know.
    fn next_dial(&self, to: NodeId) -> u64 {
        let mut table = self.table();
        let highest = table.dials.entry(to).or_default();
        *highest = highest.saturating_add(1);
        *highest
    }

    /// Keeps the better of a new connection and the one there is; lets the other run out, unless it is a ghost's.
    fn keep(self: &Arc<Self>, link: Link) {
        let link = Arc::new(link);
        self.judged(link.peer, None);
        if !self.members.is_member(link.peer) {
            self.members.refuse(&link.connection);
            self.set(link.peer, link.alpn, |state| matches!(state, State::Searching).then_some(State::Idle));
            return;
        }
        let mut other = None;
        self.table().slots.entry((link.peer, link.alpn)).or_default().state.send_modify(|state| match state {
            State::Up(present) if present.is_alive() && present.rank >= link.rank => other = Some(Arc::clone(&link)),
            State::Up(present) => {
                other = Some(Arc::clone(present));
                *state = State::Up(Arc::clone(&link));
            }
            _ => *state = State::Up(Arc::clone(&link)),
        });
        // On connections with an earlier start of the peer nobody answers any more: whoever waits there learns it now. If that start lives
        // after all, there are two of one node, and it is told so.
        let later = |link: &Arc<Link>| self.later_than(link.peer, link.rank.incarnation);
        for earlier in self.links(link.peer).iter().chain(&other).chain([&link]) {
            if let Some(later) = later(earlier) {
                later.close(&earlier.connection);
            }
        }
        if let Some(other) = other.filter(|other| later(other).is_none()) {
            tracing::debug!(peer = %other.peer, alpn = %other.alpn, "superseded");
            let shutdown = self.shutdown.clone();
            self.tasks.spawn(async move { shutdown.run_until_cancelled(other.retire()).await });
        }
        self.show(link.peer, |_| {});
        let inner = Arc::clone(self);
        self.tasks.spawn(async move { inner.attend(&link).await });
    }

    /// The connections to a peer that are in use.
    fn links(&self, peer: NodeId) -> Vec<Arc<Link>> {
        let table = self.table();
        let slots = [Alpn::Peer, Alpn::Data].into_iter().filter_map(|alpn| table.slots.get(&(peer, alpn)));
        slots.filter_map(Slot::link).collect()
    }

    /// Serves the streams of a connection until it ends; then looks for the peer anew, if it was the one in use.
    async fn attend(self: &Arc<Self>, link: &Arc<Link>) {
        let handler = if link.alpn == Alpn::Data { &self.handlers.data } else { &self.handlers.peer };
        let (_, leaf) = tls::presented(&link.connection);
        let not_after = leaf.ok().flatten().map(|leaf| leaf.not_after);
        let mut allowance = Allowance::new(link.alpn);
        let serving = async {
            while let Ok(streams) = link.connection.accept_bi().await {
                let (subject, address) = (Some(Subject::Node(link.peer)), link.remote());
                let caller = Caller { subject, address, alpn: link.alpn };
                serve_stream(handler, caller, link.stream(streams), &self.tasks, &self.shutdown);
                allowance.raise(&link.connection, link.streams.len());
            }
        };
        tokio::select! {
            () = self.shutdown.cancelled() => return Close::Stopping.close(&link.connection),
            () = expiry(&link.connection, not_after, &*self.clock) => {}
            () = serving => {}
        }
        self.lost(link);
    }

    /// A connection ended. If it was the one in use, the peer is looked for anew.
    fn lost(self: &Arc<Self>, link: &Arc<Link>) {
        let reason = link.connection.close_reason();
        if let Some(later) = reason.as_ref().and_then(LaterStart::told) {
            self.outlived(later);
        }
        if let Some(known) = self.table().addresses.get_mut(&link.peer) {
            known.worked(link.remote(), self.clock.now());
        }
        let was_used = self.set(link.peer, link.alpn, |state| match state {
            State::Up(present) if Arc::ptr_eq(present, link) => Some(State::Idle),
            _ => None,
        });
        if !was_used {
            return;
        }
        tracing::debug!(peer = %link.peer, alpn = %link.alpn, because = reason.as_ref().map(because), "lost");
        self.show(link.peer, |_| {});
        match reason.filter(|reason| Close::NotMember.is(reason)) {
            Some(reason) => self.judged(link.peer, Some(allow_list::told(&reason))),
            None => self.search(link.peer, link.alpn),
        }
    }

    /// Dials anew whatever was accepted, which cannot follow us to another address, or all there is. What a connection carries still goes its
    /// way on it.
    pub(super) fn redial(self: &Arc<Self>, which: impl Fn(&Link) -> bool) {
        let links: Vec<_> = self.table().slots.values().filter_map(Slot::link).filter(|link| which(link)).collect();
        for link in links {
            let inner = Arc::clone(self);
            self.tasks.spawn(async move {
                let shutdown = inner.shutdown.clone();
                let dialled = shutdown.run_until_cancelled(inner.dial(link.peer, link.alpn)).await;
                match dialled {
                    Some(Ok(newer)) => inner.keep(newer),
                    // The old connection ends by itself if it is dead, and then the peer is looked for.
                    Some(Err(error)) => tracing::debug!(%error, "not dialled anew"),
                    None => {}
                }
            });
        }
    }

    fn slot<T>(&self, to: NodeId, alpn: Alpn, read: impl FnOnce(&Slot) -> T) -> Option<T> {
        self.table().slots.get(&(to, alpn)).map(read)
    }

    /// Changes the state of a slot that exists; whether it did.
    fn set(&self, to: NodeId, alpn: Alpn, change: impl FnOnce(&State) -> Option<State>) -> bool {
        let changing = |slot: &Slot| {
            slot.state.send_if_modified(|state| match change(state) {
                Some(changed) => {
                    *state = changed;
                    true
                }
                None => false,
            })
        };
        self.slot(to, alpn, changing).unwrap_or(false)
    }
}
