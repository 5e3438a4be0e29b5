//! Peer connection establishment: dialling, the hello exchange and reconnection with backoff.
//!
//! Invariant: at most one reconnect loop runs per peer and ALPN. Given two connections, both sides
//! retain the same one (`node/net/mesh/src/mesh/tie_break.rs`).

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use quorate_proto::{
    clock::Timestamp,
    codec::cap,
    ids::NodeId,
    kv::txn::Revision,
    limits::backoff::Backoff,
    rpc::{
        cluster::NodeRole,
        handshake::{Epoch, Hello, MAX_ADDRESSES, PeerInfo},
    },
    version::StepTooLong,
};
use thiserror::Error;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use super::{HandshakeTime, Inner, Slot, SlotState};
use crate::{
    alpn::Alpn,
    close_reason::{CloseReason, clock_skew, not_member, stale_epoch, superseded::NewerIncarnation},
    error::{FailedAttempt, MeshError, describe_close},
    listener::{Caller, PeerConnections, allow_list::Membership, close_on_expiry, serve_stream},
    mesh::{address_book::AddressSource, connection::Link, on_demand, packets, tie_break::Rank},
    pki::certificate::Subject,
    quic::{
        bind::canonical,
        dial_error::DialError,
        frame::{self, FrameError},
        stream::Stream,
        stream_socket::RELAYED,
        transport_config::{HELLO_TIMEOUT, StreamLimit},
    },
    tls,
};

/// Delay between dials to successive addresses of a peer, until one responds.
const DIAL_STAGGER: Duration = Duration::from_millis(150);
/// Initial and maximum backoff after a failed connection attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum interval between attempts to replace a relayed connection with a direct one.
const MAX_DIRECT_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum length of a peer's reported version string, in characters.
const MAX_BUILD_LEN: usize = 64;

/// Failure of the hello exchange.
#[derive(Debug, Error)]
enum HelloError {
    /// The stream failed or carried an invalid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer belongs to a different epoch.
    #[error("the peer belongs to a different cluster epoch ({0})")]
    OtherEpoch(Epoch),
    /// The peer's release does not work beside this one.
    #[error(transparent)]
    StepTooLong(StepTooLong),
    /// A newer incarnation of the peer is known.
    #[error("the peer responded with a stale incarnation")]
    StaleIncarnation(NewerIncarnation),
    /// The peer is not known to be registered, and its certificate has expired.
    #[error("the peer is not registered here, and its certificate expired at {0}")]
    Expired(Timestamp),
}

/// Handles the peer connections that the listener accepts.
pub(super) struct PeerAcceptor(pub(super) Arc<Inner>);

#[async_trait]
impl PeerConnections for PeerAcceptor {
    async fn on_accepted(&self, connection: quinn::Connection, node: NodeId, alpn: Alpn) {
        self.0.accept_peer(connection, node, alpn).await;
    }

    fn on_certificate_expired(&self, node: NodeId, since: Timestamp) {
        // The peer would have renewed its certificate if its own clock had reached the expiry time.
        if self.0.record_clock_skew(node, since) {
            tracing::warn!(
                peer = %node, %since,
                "rejected member with an expired certificate: unless it renews immediately, its clock or the local \
                 clock is wrong"
            );
        }
    }
}

impl Inner {
    /// Opens a stream on the current connection, waiting for one to be established if necessary.
    pub(super) async fn open(self: &Arc<Self>, to: NodeId, alpn: Alpn) -> Result<Stream, MeshError> {
        if to == self.node || !self.members.is_member(to) {
            return Err(MeshError::NotMember(to));
        }
        let mut states = self.table.lock().slots.entry((to, alpn)).or_default().state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            match state {
                SlotState::Up(link) => match link.open().await {
                    Ok(stream) => return Ok(stream),
                    Err(_) => self.on_link_closed(&link),
                },
                SlotState::Backoff(error) => return Err(error),
                SlotState::Idle if self.is_superseded() => return Err(MeshError::StaleIncarnation),
                SlotState::Idle => self.ensure_connecting(to, alpn),
                SlotState::Dialling => {}
            }
            tokio::select! {
                () = self.shutdown.cancelled() => return Err(MeshError::Stopping),
                changed = states.changed() => changed.map_err(|_| MeshError::NotMember(to))?,
            }
        }
    }

    /// Exchanges hellos on an authorised inbound connection, then installs or closes it.
    pub(super) async fn accept_peer(self: &Arc<Self>, connection: quinn::Connection, node: NodeId, alpn: Alpn) {
        match timeout(HELLO_TIMEOUT, self.accept_hello(&connection, node, alpn)).await {
            Ok(Ok(link)) => self.install_link(link),
            Ok(Err(HelloError::OtherEpoch(theirs))) => self.reject_epoch(&connection, node, theirs),
            Ok(Err(HelloError::StepTooLong(_))) => CloseReason::StepTooLong.close(&connection),
            Ok(Err(HelloError::StaleIncarnation(later))) => {
                tracing::debug!(%node, %alpn, ?later, "rejected stale peer incarnation");
                later.close(&connection);
            }
            Ok(Err(error)) => {
                tracing::debug!(%node, %alpn, %error, "hello exchange failed");
                CloseReason::Protocol.close(&connection);
            }
            Err(_) => CloseReason::Protocol.close(&connection),
        }
    }

    /// Starts the reconnect loop for a peer, unless the peer is connected or the loop is running.
    pub(super) fn ensure_connecting(self: &Arc<Self>, to: NodeId, alpn: Alpn) {
        let started = self.table.lock().slots.entry((to, alpn)).or_default().state.send_if_modified(|state| {
            let start = match state {
                SlotState::Idle => true,
                SlotState::Up(link) => !link.is_alive(),
                SlotState::Dialling | SlotState::Backoff(_) => false,
            };
            if start {
                *state = SlotState::Dialling;
            }
            start
        });
        if started {
            let inner = Arc::clone(self);
            let reconnect = async move { inner.reconnect_loop(to, alpn).await };
            self.tasks.spawn_on(self.shutdown.clone().run_until_cancelled_owned(reconnect), &self.runtime);
        }
    }

    /// Dials until either side has established a connection or the peer is no longer a member. An
    /// on-demand connection gets one attempt and one backoff.
    async fn reconnect_loop(self: &Arc<Self>, to: NodeId, alpn: Alpn) {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            let error = match self.members.is_member(to) {
                true => match self.dial(to, alpn, true).await {
                    Ok(link) => return self.install_link(link),
                    Err(error) => error,
                },
                false => MeshError::NotMember(to),
            };
            let Some((mut states, hurry)) =
                self.slot(to, alpn, |slot| (slot.state.subscribe(), Arc::clone(&slot.retry_now)))
            else {
                return;
            };
            let gives_up = matches!(error, MeshError::NotMember(_) | MeshError::StaleIncarnation);
            tracing::debug!(%error, "failed to connect to peer");
            self.update_state(to, alpn, |state| match state {
                SlotState::Up(_) => None,
                _ if gives_up => Some(SlotState::Idle),
                _ => Some(SlotState::Backoff(error)),
            });
            if gives_up {
                return;
            }
            tokio::select! {
                () = sleep(self.jitter(backoff.next_delay())) => {}
                () = hurry.notified() => {}
                _ = states.wait_for(|state| matches!(state, SlotState::Up(_))) => return,
            }
            drop(self.take_queued(to, alpn));
            let (on_demand, mut next) = (self.is_on_demand(to), None);
            self.update_state(to, alpn, |state| {
                next = match state {
                    SlotState::Up(_) => None,
                    SlotState::Backoff(_) if on_demand => Some(SlotState::Idle),
                    _ => Some(SlotState::Dialling),
                };
                next.clone()
            });
            if !matches!(next, Some(SlotState::Dialling)) {
                return;
            }
        }
    }

    /// Returns 50% to 100% of `backoff`, so that nodes that disconnected together do not reconnect
    /// in lockstep.
    fn jitter(&self, backoff: Duration) -> Duration {
        let half = backoff / 2;
        let share = u32::try_from(self.random.number() % 1000).unwrap_or_default();
        half + half * share / 1000
    }

    /// Races all known addresses, and a relay if `may_relay` is set. Then exchanges hellos on the
    /// first connection that succeeds.
    async fn dial(self: &Arc<Self>, to: NodeId, alpn: Alpn, may_relay: bool) -> Result<Link, MeshError> {
        if self.is_superseded() {
            return Err(MeshError::StaleIncarnation);
        }
        let candidates = self.table.lock().addresses.get(&to).map(|known| known.candidates()).unwrap_or_default();
        if candidates.is_empty() {
            return Err(MeshError::NoAddress(to));
        }
        let direct = (0_u32..).zip(candidates).map(|(position, address)| async move {
            sleep(DIAL_STAGGER * position).await;
            (address, self.port.dial(to, (alpn, self.link_class(to)), address).await)
        });
        let relayed = stream::iter(may_relay.then_some(RELAYED));
        let relayed =
            relayed.filter_map(|address| async move { Some((address, Ok(self.dial_relayed(to, alpn).await?))) });
        let mut dials = stream::select(direct.collect::<FuturesUnordered<_>>(), Box::pin(relayed));
        let (mut tried, mut foreign, mut has_answer) = (Vec::new(), None, false);
        while let Some((address, dialled)) = dials.next().await {
            has_answer |= matches!(dialled, Err(DialError::Closed(_)));
            if dialled.as_ref().is_err_and(DialError::is_untrusted_peer) {
                foreign = Some(address);
            }
            let because = match dialled {
                Ok(connection) => match timeout(HELLO_TIMEOUT, self.initiate_hello(&connection, to, alpn)).await {
                    Ok(Ok(link)) => return Ok(link),
                    failed => {
                        let reason = connection.close_reason();
                        match &failed {
                            Ok(Err(HelloError::OtherEpoch(theirs))) => self.reject_epoch(&connection, to, *theirs),
                            Ok(Err(HelloError::StaleIncarnation(later))) => later.close(&connection),
                            Ok(Err(HelloError::StepTooLong(_))) => CloseReason::StepTooLong.close(&connection),
                            _ => CloseReason::Protocol.close(&connection),
                        }
                        if let Some(reason) = &reason {
                            self.on_rejected(to, reason);
                        }
                        match (reason, failed) {
                            (Some(reason), _) => describe_close(&reason),
                            (None, Ok(Err(error))) => error.to_string(),
                            (None, _) => "connected, but the peer sent no hello".to_owned(),
                        }
                    }
                },
                Err(error) => error.to_string(),
            };
            tried.push(FailedAttempt { address: address.to_string(), because });
        }
        // A server that refuses the protocol shows no certificate, and so leaves open whose it is.
        if foreign.is_some() || !has_answer {
            self.publish_peer(to, |state| state.foreign_address = foreign);
        }
        Err(MeshError::Unreachable { node: to, tried })
    }

    /// Processes the close reason of a peer that rejected this node.
    fn on_rejected(&self, by: NodeId, reason: &quinn::ConnectionError) {
        match stale_epoch::parse_peer_epoch(reason) {
            // The peer has moved on to a newer epoch.
            Some(theirs) if theirs > self.epoch.number => self.record_peer_epoch(by, theirs),
            _ if CloseReason::OtherEpoch.is(reason) || CloseReason::NotMember.is(reason) => {
                self.record_membership_verdict(by, Some(not_member::parse_peer_revision(reason)));
            }
            _ => {}
        }
        if let Some(later) = NewerIncarnation::from_close_reason(reason) {
            self.record_newer_incarnation(by, later);
        }
        let Some(there) = clock_skew::parse_peer_time(reason) else { return };
        // A node that is rejected for its expired certificate gets no hello. It must
        // still learn the time, or it could not renew the certificate.
        let stated = HandshakeTime { wall: there, received: self.clock.now() };
        self.publish_peer(by, |state| state.clock = Some(stated));
        if self.record_clock_skew(by, there) {
            tracing::warn!(
                peer = %by, here = %self.clock.wall(), %there,
                "peer rejected this node's certificate as expired: correct the clock that is wrong"
            );
        }
    }

    /// Records that the peer's clock shows `there`, or has not reached it yet. Returns `true` if
    /// this reveals clock skew that was not known before.
    fn record_clock_skew(&self, peer: NodeId, there: Timestamp) -> bool {
        let ahead = there.as_second().saturating_sub(self.clock.wall().as_second());
        let is_new_skew = ahead.unsigned_abs() > clock_skew::SKEW_WARNING_SECS
            && self.peers.borrow().get(&peer).is_some_and(|peer| peer.clock_skew_secs.is_none());
        if is_new_skew {
            self.publish_peer(peer, |state| state.clock_skew_secs = Some(ahead));
        }
        is_new_skew
    }

    /// Returns when a peer's certificate expires. As in `admit`, a registered node's does not.
    fn expiry(&self, connection: &quinn::Connection, peer: NodeId) -> Option<Timestamp> {
        if self.members.is_registered(peer) {
            return None;
        }
        let (_, leaf) = tls::handshake_info(connection);
        leaf.ok().flatten().map(|leaf| leaf.not_after)
    }

    /// Runs the dialling side of the hello exchange.
    async fn initiate_hello(&self, connection: &quinn::Connection, to: NodeId, alpn: Alpn) -> Result<Link, HelloError> {
        if let Some(not_after) = self.expiry(connection, to).filter(|not_after| *not_after < self.clock.wall()) {
            return Err(HelloError::Expired(not_after));
        }
        let dial = self.next_dial(to);
        let streams = connection.open_bi().await.map_err(|error| FrameError::Stream(error.into()))?;
        let mut stream = Stream::new(connection, TaskTracker::new().token(), streams);
        let ours = self.introduction(dial, canonical(connection.remote_address()));
        stream.write_frame(&Hello::new(self.epoch, ours), cap::CONTROL).await?;
        stream.finish().map_err(FrameError::from)?;
        let theirs: Hello = frame::expect(&mut stream.receive, cap::CONTROL).await?;
        let theirs = self.verify_hello(to, theirs)?;
        if theirs.dial != dial {
            return Err(FrameError::UnexpectedEnd.into());
        }
        self.build_link(connection, to, alpn, self.node, theirs)
    }

    /// Runs the accepting side of the hello exchange.
    async fn accept_hello(&self, connection: &quinn::Connection, from: NodeId, alpn: Alpn) -> Result<Link, HelloError> {
        let streams = connection.accept_bi().await.map_err(|error| FrameError::Stream(error.into()))?;
        let mut stream = Stream::new(connection, TaskTracker::new().token(), streams);
        let theirs: Hello = frame::expect(&mut stream.receive, cap::CONTROL).await?;
        let theirs = self.verify_hello(from, theirs)?;
        let ours = self.introduction(theirs.dial, canonical(connection.remote_address()));
        let link = self.build_link(connection, from, alpn, from, theirs)?;
        stream.write_frame(&Hello::new(self.epoch, ours), cap::CONTROL).await?;
        stream.finish().map_err(FrameError::from)?;
        Ok(link)
    }

    /// Returns `true` if peers know a newer incarnation of this node.
    fn is_superseded(&self) -> bool {
        self.newer_incarnation.borrow().is_some()
    }

    /// Returns the peer's latest known incarnation if it is newer than `incarnation`.
    fn newer_incarnation_than(&self, peer: NodeId, incarnation: u64) -> Option<NewerIncarnation> {
        let latest = self.peers.borrow().get(&peer).map_or(incarnation, |peer| peer.incarnation);
        let lives = |link: &Arc<Link>| link.rank.incarnation == latest && link.is_alive();
        (incarnation < latest)
            .then(|| NewerIncarnation { is_connected: self.links(peer).iter().any(lives), incarnation: latest })
    }

    /// Verifies a hello against the peer's certificate, then against the local epoch and release.
    fn verify_hello(&self, peer: NodeId, hello: Hello) -> Result<PeerInfo, HelloError> {
        let (epoch, introduction) = hello.into_parts();
        if introduction.cluster != self.cluster || introduction.node != peer {
            return Err(FrameError::Stream(std::io::Error::other(CloseReason::Protocol.reason())).into());
        }
        // The epoch comes first, because a node that was left behind must learn that in any release.
        if epoch != self.epoch {
            return Err(HelloError::OtherEpoch(epoch));
        }
        self.check_version(peer, &introduction.build)?;
        Ok(introduction)
    }

    /// Records the peer's version, and fails if it does not work beside this node's.
    fn check_version(&self, peer: NodeId, build: &str) -> Result<(), HelloError> {
        let build: String = build.chars().take(MAX_BUILD_LEN).collect();
        let step = StepTooLong::between(&build, &self.build);
        let is_news = self.peers.borrow().get(&peer).is_none_or(|known| known.build != build);
        if is_news {
            // Only a peer with an address book is published.
            self.table.lock().addresses.entry(peer).or_default();
            self.publish_peer(peer, |state| state.build.clone_from(&build));
        }
        let Some(step) = step else { return Ok(()) };
        if is_news {
            tracing::error!(%peer, because = %step, hint = step.ways_forward(), "refusing a node of another release");
        }
        Err(HelloError::StepTooLong(step))
    }

    /// Closes a connection from a different epoch. The close reason identifies which side is stale.
    fn reject_epoch(&self, connection: &quinn::Connection, peer: NodeId, theirs: Epoch) {
        self.record_peer_epoch(peer, theirs.number);
        if theirs.number > self.epoch.number {
            return CloseReason::LeftBehind.close(connection);
        }
        tracing::info!(%peer, %theirs, ours = %self.epoch, "rejected node from a different epoch: it must rejoin as a new node");
        // Revisions are not comparable across epochs.
        stale_epoch::reject(connection, self.epoch, Revision::default());
    }

    pub(super) fn introduction(&self, dial: u64, seen: SocketAddr) -> PeerInfo {
        PeerInfo {
            cluster: self.cluster,
            node: self.node,
            incarnation: self.incarnation,
            dial,
            build: self.build.clone(),
            addresses: self.table.lock().own_addresses.iter().copied().take(MAX_ADDRESSES).collect(),
            seen,
            wall: self.clock.system_wall().as_second(),
        }
    }

    /// Records the contents of a peer's hello and builds the link.
    fn build_link(
        &self,
        connection: &quinn::Connection,
        peer: NodeId,
        alpn: Alpn,
        dialler: NodeId,
        theirs: PeerInfo,
    ) -> Result<Link, HelloError> {
        if let Some(later) = self.newer_incarnation_than(peer, theirs.incarnation) {
            return Err(HelloError::StaleIncarnation(later));
        }
        {
            let mut table = self.table.lock();
            let highest = table.dials.entry(peer).or_default();
            *highest = theirs.dial.max(*highest);
            table.addresses.entry(peer).or_default().record_success(connection.remote_address(), self.clock.now());
        }
        let skew = theirs.wall.abs_diff(self.clock.wall().as_second());
        if skew > clock_skew::SKEW_WARNING_SECS {
            tracing::warn!(%peer, seconds = skew, "clock skew with peer");
        }
        let stated =
            Timestamp::from_second(theirs.wall).ok().map(|wall| HandshakeTime { wall, received: self.clock.now() });
        self.publish_peer(peer, |state| {
            state.incarnation = theirs.incarnation.max(state.incarnation);
            state.observed_address = Some(canonical(theirs.seen)).filter(|seen| *seen != RELAYED);
            state.clock_skew_secs = None;
            state.foreign_address = None;
            state.clock = stated;
        });
        self.learn(peer, AddressSource::Advertised, theirs.addresses);
        Ok(Link {
            peer,
            alpn,
            rank: Rank::new(theirs.incarnation, theirs.dial, dialler),
            connection: connection.clone(),
            streams: TaskTracker::new(),
            next_fragment: 0.into(),
            fast_path: Default::default(),
            used: true.into(),
        })
    }

    /// Returns a dial number higher than any seen so far between the two nodes.
    fn next_dial(&self, to: NodeId) -> u64 {
        let mut table = self.table.lock();
        let highest = table.dials.entry(to).or_default();
        *highest = highest.saturating_add(1);
        *highest
    }

    /// Installs the higher-ranked of the new and the current connection. The other one is drained,
    /// or closed immediately if it belongs to a stale incarnation.
    fn install_link(self: &Arc<Self>, link: Link) {
        let link = Arc::new(link);
        self.record_membership_verdict(link.peer, None);
        if !self.members.is_member(link.peer) {
            self.members.reject(&link.connection);
            self.update_state(link.peer, link.alpn, |state| {
                matches!(state, SlotState::Dialling).then_some(SlotState::Idle)
            });
            return;
        }
        let mut other = None;
        self.table.lock().slots.entry((link.peer, link.alpn)).or_default().state.send_modify(|state| match state {
            SlotState::Up(present) if present.is_alive() && present.rank >= link.rank => {
                other = Some(Arc::clone(&link));
            }
            SlotState::Up(present) => {
                other = Some(Arc::clone(present));
                *state = SlotState::Up(Arc::clone(&link));
            }
            _ => *state = SlotState::Up(Arc::clone(&link)),
        });
        // Connections to a stale incarnation get no responses, so close them to fail pending calls
        // now. If that incarnation is still running, the close reason informs it of the duplicate
        // identity.
        let later = |link: &Arc<Link>| self.newer_incarnation_than(link.peer, link.rank.incarnation);
        for earlier in self.links(link.peer).iter().chain(&other).chain([&link]) {
            if let Some(later) = later(earlier) {
                later.close(&earlier.connection);
            }
        }
        if let Some(other) = other.filter(|other| later(other).is_none()) {
            tracing::debug!(peer = %other.peer, alpn = %other.alpn, "connection superseded");
            let shutdown = self.shutdown.clone();
            self.tasks.spawn(async move { shutdown.run_until_cancelled(other.retire()).await });
        }
        self.publish_peer(link.peer, |_| {});
        self.take_queued(link.peer, link.alpn).iter().for_each(|packet| packets::send(&link, packet));
        if link.alpn == Alpn::Peer {
            // The peer is reachable again, so its packets need not wait for the backoff.
            self.slot(link.peer, Alpn::Packet, |slot| slot.retry_now.notify_waiters());
        }
        let inner = Arc::clone(self);
        self.tasks.spawn(async move { inner.serve_link(&link).await });
    }

    /// Returns the active connections to a peer.
    fn links(&self, peer: NodeId) -> Vec<Arc<Link>> {
        let table = self.table.lock();
        let slots = Alpn::BETWEEN_NODES.into_iter().filter_map(|alpn| table.slots.get(&(peer, alpn)));
        slots.filter_map(Slot::link).collect()
    }

    /// Serves a connection's streams until it closes, then reconnects if it was the active one.
    async fn serve_link(self: &Arc<Self>, link: &Arc<Link>) {
        let handler = if link.alpn == Alpn::Data { &self.handlers.data } else { &self.handlers.peer };
        let (_, leaf) = tls::handshake_info(&link.connection);
        let role = leaf.ok().flatten().map(|leaf| leaf.role);
        let not_after = self.expiry(&link.connection, link.peer);
        let may_close = link.is_outbound() && self.is_on_demand(link.peer);
        let mut allowance = StreamLimit::new(link.alpn);
        if let Some(sink) = self.handlers.packets.clone().filter(|_| link.alpn == Alpn::Packet) {
            self.serve_packets(link, sink);
        }
        let serving = async {
            while let Ok(streams) = link.connection.accept_bi().await {
                if link.alpn == Alpn::Packet {
                    self.spawn_relay(link.stream(streams));
                    continue;
                }
                let (subject, address) = (Some(Subject::Node(link.peer)), link.remote());
                let caller = Caller { subject, role: role.unwrap_or(NodeRole::Worker), address, alpn: link.alpn };
                serve_stream(handler, caller, link.stream(streams), &self.tasks, &self.shutdown);
                allowance.raise(&link.connection, link.streams.len());
            }
        };
        tokio::select! {
            () = self.shutdown.cancelled() => return CloseReason::Stopping.close(&link.connection),
            () = close_on_expiry(&link.connection, not_after, &*self.clock) => {}
            () = self.port.close_on_distrust(&link.connection) => {}
            () = self.members.close_on_retirement(&link.connection, link.peer) => {}
            () = on_demand::close_when_idle(link), if may_close => {}
            () = serving => {}
            () = self.retry_direct(link), if link.is_relayed() => {}
        }
        self.on_link_closed(link);
    }

    /// Tries to replace a relayed connection with a direct one, for as long as the future is polled.
    async fn retry_direct(self: &Arc<Self>, relayed: &Arc<Link>) {
        let mut backoff = Backoff::new(MAX_BACKOFF, MAX_DIRECT_RETRY_INTERVAL);
        loop {
            sleep(self.jitter(backoff.next_delay())).await;
            let is_active = self
                .slot(relayed.peer, relayed.alpn, Slot::link)
                .flatten()
                .is_some_and(|link| Arc::ptr_eq(&link, relayed));
            if is_active {
                self.spawn_redial(Arc::clone(relayed), false);
            }
        }
    }

    /// Handles a closed connection, and reconnects if it was the active one.
    fn on_link_closed(self: &Arc<Self>, link: &Arc<Link>) {
        let reason = link.connection.close_reason();
        if let Some(later) = reason.as_ref().and_then(NewerIncarnation::from_close_reason) {
            self.record_newer_incarnation(link.peer, later);
        }
        if let Some(known) = self.table.lock().addresses.get_mut(&link.peer) {
            known.record_success(link.remote(), self.clock.now());
        }
        let was_used = self.update_state(link.peer, link.alpn, |state| match state {
            SlotState::Up(present) if Arc::ptr_eq(present, link) => Some(SlotState::Idle),
            _ => None,
        });
        if !was_used {
            return;
        }
        tracing::debug!(peer = %link.peer, alpn = %link.alpn, because = reason.as_ref().map(describe_close), "connection to peer lost");
        self.publish_peer(link.peer, |_| {});
        match reason.filter(|reason| CloseReason::NotMember.is(reason)) {
            Some(reason) => self.record_membership_verdict(link.peer, Some(not_member::parse_peer_revision(&reason))),
            None if self.is_on_demand(link.peer) => {}
            None => self.ensure_connecting(link.peer, link.alpn),
        }
    }

    /// Redials the connections that match `filter`: either the accepted ones, which cannot migrate
    /// to a new local address, or all of them. Streams in flight continue on the old connection.
    pub(super) fn redial(self: &Arc<Self>, filter: impl Fn(&Link) -> bool) {
        let links: Vec<_> =
            self.table.lock().slots.values().filter_map(Slot::link).filter(|link| filter(link)).collect();
        links.into_iter().for_each(|link| self.spawn_redial(link, true));
    }

    fn spawn_redial(self: &Arc<Self>, link: Arc<Link>, may_relay: bool) {
        let inner = Arc::clone(self);
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(async move {
            match inner.dial(link.peer, link.alpn, may_relay).await {
                Ok(newer) => inner.install_link(newer),
                // A dead connection times out by itself, which starts the reconnect loop.
                Err(error) => tracing::debug!(%error, "failed to redial peer"),
            }
        }));
    }

    pub(super) fn slot<T>(&self, to: NodeId, alpn: Alpn, read: impl FnOnce(&Slot) -> T) -> Option<T> {
        self.table.lock().slots.get(&(to, alpn)).map(read)
    }

    /// Updates the state of an existing slot. Returns `true` if the state changed.
    fn update_state(&self, to: NodeId, alpn: Alpn, change: impl FnOnce(&SlotState) -> Option<SlotState>) -> bool {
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
