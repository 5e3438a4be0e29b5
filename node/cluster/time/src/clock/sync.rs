//! The task that compares this machine's clock with the members', adjusts the daemon's clock and
//! raises the alarm.
//!
//! Every handshake states a peer's clock, and causes a decision at once. A node has thus compared
//! its clock with a peer's before it has exchanged anything else with that peer. Polls then keep
//! the readings current.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::{OptionFuture, join_all};
use quorate_mesh::{PeerState, Peers};
use quorate_objects::node_fault::NodeFault;
use quorate_offload::offload;
use quorate_peer::{self as peer, ConnectionClass, LinkError, PeerTransport, StreamHeader, Upstream};
use quorate_proto::{
    clock::{Clock as _, ClockReading, Instant, TimeQuality, Timestamp, distance},
    codec::cap,
    error::chain,
    ids::NodeId,
};
use quorate_raft::{Member, Status};
use quorate_state::faults::NodeFaults;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{Anchor, ClusterClock};
use crate::{
    decision::{self, PeerClock, Problem, TOLERANCE, TimeInUse, Verdict},
    last_known,
};

/// Interval between decisions. Nothing signals that the system clock has jumped.
const DECISION_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between the polls of a worker whose clock is right. Its link may be metered.
const WORKER_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of a poll, which also bounds the error of its reading.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which the reading of a peer that is no longer connected still counts.
const READING_LIFETIME: Duration = Duration::from_secs(20);

/// Time after the start for which a member without a vote is waited for.
const LEARNER_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// With fewer voters than this, other members are asked too, so that no single clock decides.
const MIN_CLOCKS: usize = 3;

/// Delay before a failed save is repeated.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The nodes whose clocks count.
pub enum ClockSources {
    /// The Raft group, for a member or witness.
    Group {
        /// The store's status, which names the leader.
        status: watch::Receiver<Status>,
        /// The peers from the join, which count until the store knows the group.
        known: Vec<NodeId>,
    },
    /// A worker's member.
    Upstream(Upstream),
}

/// A peer's latest answer to a poll.
#[derive(Debug, Clone, Copy)]
struct Answer {
    system: Anchor,
    in_use: Anchor,
    quality: TimeQuality,
}

/// The results of the polls.
#[derive(Debug, Clone, Default)]
struct Answers {
    by_node: BTreeMap<NodeId, Answer>,
    /// The start of the latest round of polls that has ended.
    polled_at: Instant,
}

/// The task's dependencies.
pub struct ClockSync {
    /// The source of the time.
    pub clock: Arc<ClusterClock>,
    /// This node's ID.
    pub own: NodeId,
    /// The machine's own clocks.
    pub sources: ClockSources,
    /// The nodes whose clocks this one compares with.
    pub peers: watch::Receiver<Peers>,
    /// The streams to other nodes.
    pub links: Arc<dyn PeerTransport>,
    /// The faults that this node reports.
    pub faults: NodeFaults,
    /// The data directory.
    pub directory: PathBuf,
}

struct Decider {
    sync: Arc<ClockSync>,
    answers: watch::Receiver<Answers>,
    poll_now: Arc<Notify>,
    peers: watch::Receiver<Peers>,
    upstream: Option<Upstream>,
    started: Instant,
    previous_problem: Option<Problem>,
    step_proposed_at: Option<Instant>,
    saved: Option<Timestamp>,
    save_retry_at: Option<Instant>,
}

impl Task for Decider {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let upstream_changed = OptionFuture::from(self.upstream.as_mut().map(watch::Receiver::changed));
        tokio::select! {
            Ok(()) = self.peers.changed() => {
                if !is_settled(self.sync.clock.state().verdict) {
                    self.poll_now.notify_one();
                }
            }
            Some(Ok(())) = upstream_changed => self.poll_now.notify_one(),
            changed = self.answers.changed() => changed?,
        }
        Ok(())
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let (sync, clock) = (&self.sync, &self.sync.clock);
        let known = Arc::clone(&self.peers.borrow_and_update());
        let answered = self.answers.borrow_and_update().clone();
        let proposed = sync.decide(&known, &answered, self.started);
        // An outdated reading and a new one can form a majority that never existed. So before a
        // confirmed time is given up, every peer is asked again.
        self.step_proposed_at = clock.would_step(proposed).then(|| self.step_proposed_at.unwrap_or(clock.now()));
        match self.step_proposed_at {
            Some(proposed_at) if answered.polled_at <= proposed_at => self.poll_now.notify_one(),
            _ => {
                clock.adopt(proposed);
                self.step_proposed_at = None;
            }
        }
        let verdict = clock.state().verdict;
        if sync.report(&mut self.previous_problem, verdict.problem) {
            // The other clocks may have been set at the same moment.
            self.poll_now.notify_one();
        }

        let (time, now) = (clock.certain_time(), clock.now());
        let is_save_due = last_known::is_due(self.saved, time, verdict.quality == TimeQuality::Confirmed);
        if is_save_due && self.save_retry_at.is_some_and(|retry_at| now < retry_at) {
            pass.inconclusive();
        } else if is_save_due {
            match offload(|| last_known::save(&sync.directory, time)) {
                Ok(saved) => self.saved = Some(saved),
                Err(error) => {
                    self.save_retry_at = Some(now + SAVE_RETRY_DELAY);
                    pass.failed(format!("failed to save the time in the data directory: {error}"));
                }
            }
        }
        Ok(Next::After(DECISION_INTERVAL))
    }
}

struct Poller {
    sync: Arc<ClockSync>,
    answers: watch::Sender<Answers>,
    poll_now: Arc<Notify>,
}

impl Task for Poller {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.poll_now.notified().await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Self { sync, answers, .. } = &*self;
        let (sources, began) = (sync.current_sources(), sync.clock.now());
        join_all(sources.iter().map(|source| sync.poll(source.id, answers))).await;
        answers.send_modify(|answers| {
            answers.by_node.retain(|node, _| sources.iter().any(|source| source.id == *node));
            answers.polled_at = began;
        });
        sleep(MIN_POLL_INTERVAL).await;
        let is_worker = matches!(sync.sources, ClockSources::Upstream(_));
        let may_rest = is_worker && is_settled(sync.clock.state().verdict);
        Ok(Next::After(if may_rest { WORKER_POLL_INTERVAL } else { POLL_INTERVAL }))
    }
}

impl ClockSync {
    /// Starts the tasks that ask the peers for the time, and that decide which time to use.
    pub fn spawn(self, runner: &Runner) {
        let (sync, poll_now) = (Arc::new(self), Arc::new(Notify::new()));
        let answers = watch::Sender::new(Answers::default());
        let upstream = match &sync.sources {
            ClockSources::Upstream(upstream) => Some(upstream.clone()),
            ClockSources::Group { .. } => None,
        };
        let decider = Decider {
            answers: answers.subscribe(),
            poll_now: Arc::clone(&poll_now),
            peers: sync.peers.clone(),
            upstream,
            started: sync.clock.now(),
            previous_problem: None,
            step_proposed_at: None,
            saved: last_known::read(&sync.directory),
            save_retry_at: None,
            sync: Arc::clone(&sync),
        };
        // The task fails if the node cannot save the [last known time](nodes.md#when-no-clock-is-set).
        // Manual: problems/tasks
        runner.spawn("clock", decider);
        runner.spawn("clock_polls", Poller { sync, answers, poll_now });
    }

    /// Chooses the time from the current readings.
    fn decide(&self, peers: &Peers, answers: &Answers, started: Instant) -> Verdict {
        let now = self.clock.now();
        let (mut heard, mut silent) = (Vec::new(), 0);
        for source in self.current_sources() {
            match peers.get(&source.id).and_then(|peer| peer_clock(peer, answers.by_node.get(&source.id), now)) {
                Some(clock) => heard.push(clock),
                // The cluster works without a learner, so a lost one must not stop the time.
                None if source.voter || now.since(started) < LEARNER_GRACE_PERIOD => silent += 1,
                None => {}
            }
        }
        match self.sources {
            ClockSources::Group { .. } => self.clock.evaluate(&heard, silent, decision::decide),
            ClockSources::Upstream(_) => self.clock.evaluate(&heard, usize::from(heard.is_empty()), decision::follow),
        }
    }

    /// Updates the alarm, and returns whether it changed.
    ///
    /// Each change is a write. A problem is therefore compared with the `previous` decision's, not with
    /// the one in the message, so that drift never adds up to a change.
    fn report(&self, previous: &mut Option<Problem>, problem: Option<Problem>) -> bool {
        match (std::mem::replace(previous, problem), problem) {
            (None, None) => return false,
            (Some(previous), Some(problem)) if previous.resembles(problem) => return false,
            (_, Some(problem)) => tracing::warn!("this machine has the wrong time: {}", problem.message()),
            (Some(_), None) => tracing::info!("this machine's clock is in use again"),
        }
        self.faults.set(NodeFault::ClockSkew, problem.map(Problem::message));
        true
    }

    /// Returns the other nodes whose clocks count now.
    fn current_sources(&self) -> Vec<Member> {
        let voter = |id| Member { id, voter: true };
        let mut sources: Vec<Member> = match &self.sources {
            ClockSources::Upstream(upstream) => upstream.borrow().iter().copied().map(voter).collect(),
            ClockSources::Group { status, known } => {
                let mut group = status.borrow().members.clone();
                if group.is_empty() {
                    group.extend(known.iter().copied().map(voter));
                }
                let voters = group.iter().filter(|member| member.voter).count();
                group.sort_by_key(|member| !member.voter);
                group.truncate(voters.max(MIN_CLOCKS));
                group
            }
        };
        sources.retain(|source| source.id != self.own);
        sources
    }

    /// Asks a peer for the time. Failure is normal: the peer may be down.
    async fn poll(&self, node: NodeId, answers: &watch::Sender<Answers>) {
        let sent = self.clock.now();
        let reading = match timeout(POLL_TIMEOUT, Box::pin(self.ask(node))).await {
            Ok(Ok(reading)) => reading,
            Ok(Err(error)) => return tracing::debug!(%node, error = %chain(&error), "failed to ask for the time"),
            Err(_) => return tracing::debug!(%node, "asking for the time timed out"),
        };
        let taken = self.clock.now();
        let anchor = |millis| Timestamp::from_millisecond(millis).ok().map(|wall| Anchor { wall, taken });
        // A process that was suspended finds the answer before it notices the timeout.
        if taken.since(sent) <= POLL_TIMEOUT
            && let Some((system, in_use)) = anchor(reading.system_millis).zip(anchor(reading.wall_millis))
        {
            answers.send_modify(|answers| {
                answers.by_node.insert(node, Answer { system, in_use, quality: reading.quality });
            });
        }
    }

    async fn ask(&self, node: NodeId) -> Result<ClockReading, LinkError> {
        let (_writer, mut reader) = peer::open(&*self.links, node, ConnectionClass::Peer, StreamHeader::Clock).await?;
        peer::receive(&mut reader, cap::CONTROL).await
    }
}

fn is_settled(verdict: Verdict) -> bool {
    verdict.quality == TimeQuality::Confirmed && verdict.problem.is_none()
}

/// Returns a peer's clock at `now`, from its latest answer and its latest handshake.
fn peer_clock(peer: &PeerState, answer: Option<&Answer>, now: Instant) -> Option<PeerClock> {
    let is_current = |anchor: &Anchor| peer.is_up || now.since(anchor.taken) <= READING_LIFETIME;
    let handshake = peer.clock.map(|stated| Anchor { wall: stated.wall, taken: stated.received }).filter(is_current);
    // The peer has restarted with another time since it answered.
    let is_outdated = |answer: &Answer| {
        handshake.is_some_and(|handshake| {
            handshake.taken > answer.system.taken && distance(handshake.at(now), answer.system.at(now)) > TOLERANCE
        })
    };
    match answer {
        Some(answer) if is_current(&answer.system) && !is_outdated(answer) => {
            let in_use = TimeInUse { time: answer.in_use.at(now), quality: answer.quality };
            Some(PeerClock { system: answer.system.at(now), in_use: Some(in_use) })
        }
        _ => handshake.map(|handshake| PeerClock { system: handshake.at(now), in_use: None }),
    }
}

#[cfg(test)]
mod tests {
    use quorate_mesh::HandshakeTime;

    use super::*;

    #[test]
    fn latest_reading_counts_until_the_peer_has_been_gone_for_a_while() {
        let instant = |second| Instant(Duration::from_secs(second));
        let wall = |second| Timestamp::from_second(second).unwrap();
        let anchor = Anchor { wall: wall(1000), taken: instant(10) };
        let answer = Answer { system: anchor, in_use: anchor, quality: TimeQuality::Confirmed };
        for (is_up, stated, received, now, expected) in [
            (true, 5000, 5, 100, Some((1090, true))),
            (true, 1005, 15, 100, Some((1090, true))),
            (true, 5000, 15, 100, Some((5085, false))),
            (false, 5000, 5, 20, Some((1010, true))),
            (false, 5000, 5, 100, None),
        ] {
            let clock = Some(HandshakeTime { wall: wall(stated), received: instant(received) });
            let peer = PeerState { is_up, clock, ..PeerState::default() };
            let found = peer_clock(&peer, Some(&answer), instant(now));
            assert_eq!(found.map(|clock| (clock.system.as_second(), clock.in_use.is_some())), expected);
        }
    }
}
