//! Measures disks and links for as long as a store runs, and has its elections go at the pace that follows.
//!
//! ```text
//! every round:  decide ─► voters ask each other, the leader asks all ─► how long the answer took, how long that node's disk takes
//! ```
//!
//! Heartbeats cannot serve for this: one that is answered late is given up, so a link that is too slow for them would never be measured.
//!
//! Invariant: a question needs no leader and its answer no disk; and a leader tells its pace as soon as it leads, and as soon as it has changed it.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::ids::NodeId;
use tokio::time::Instant;

use super::Inner;
use crate::{
    consensus::{
        sync_latency::Recent,
        timing_profile::{Chosen, Measured, Member},
    },
    transport::{
        Urgency,
        rpc::{self, Answer, Paced, Refused, Request},
    },
};

/// Between two rounds, and how long an answer may take.
const ROUND: Duration = Duration::from_secs(2);

/// Between two rounds while nobody leads: perhaps nobody can, at this pace.
const LEADERLESS: Duration = Duration::from_millis(500);

/// What a node has said counts for so long: a round may be missed.
const SAID: Duration = Duration::from_secs(5);

/// What is measured, and what was made of it.
#[derive(Debug)]
pub(super) struct Pacing {
    chosen: Chosen,
    /// The mean sync of each round that had any: an idle store writes nothing, and keeps what it knew.
    syncs: Recent,
    /// Each with when the last of them ended.
    round_trips: BTreeMap<NodeId, (Instant, Recent)>,
    /// What others have said last, and when.
    said: BTreeMap<NodeId, (Instant, Paced)>,
}

/// Keeps the pace until the store stops or is fenced: nobody is to count on it for a majority then.
pub(super) async fn keep(inner: Arc<Inner>) {
    // Nobody waits for one who does not answer.
    let mut under_way = FuturesUnordered::new();
    while inner.fence.fault().is_none() {
        let leader = inner.raft.server_metrics().borrow_watched().current_leader;
        inner.begin_round();
        under_way.extend(inner.to_measure().into_iter().map(|node| inner.measure(node)));
        let lasts = if inner.status.borrow().leader.is_some() { ROUND } else { LEADERLESS };
        let mut over = pin!(inner.successor(leader, lasts));
        loop {
            tokio::select! {
                () = inner.shutdown.cancelled() => return,
                () = &mut over => break,
                Some(()) = under_way.next() => {}
            }
        }
    }
}

impl Inner {
    fn begin_round(&self) {
        let mut pacing = self.pacing();
        if let Some(sync) = self.own_delay.take_mean() {
            pacing.syncs.note(sync);
        }
        self.choose(&mut pacing, Instant::now());
    }

    /// Whom this node sends heartbeats, or may ask for votes.
    fn to_measure(&self) -> Vec<NodeId> {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        let votes = |node: NodeId| members.voter_ids().any(|voter| voter == node);
        let asks = |node: &NodeId| self.is_leader() || votes(self.node) && votes(*node);
        self.others().into_iter().filter(asks).collect()
    }

    async fn measure(&self, node: NodeId) {
        let Ok(question) = rpc::encode(&Request::Pace(self.paced())) else { return };
        let asked = Instant::now();
        let Ok(answer) = self.network.call(node, question, Urgency::Urgent, ROUND).await else { return };
        let paced = match rpc::decode(&answer) {
            Ok(Answer::Pace(paced)) => paced,
            // An older version says nothing, and takes as long for that.
            Ok(Answer::Refused(Refused::Malformed(_))) => Paced::default(),
            _ => return,
        };
        self.pacing().note_round_trip(node, asked, Instant::now());
        self.note_paced(node, paced);
    }

    /// What this node says of itself.
    pub(crate) fn paced(&self) -> Paced {
        let sync = self.pacing().syncs.least();
        Paced {
            sync_micros: sync.map(|sync| u32::try_from(sync.as_micros()).unwrap_or(u32::MAX)),
            leads_at: self.is_leader().then(|| self.pacer.pace()),
        }
    }

    /// Another node has said this of itself.
    pub(crate) fn note_paced(&self, node: NodeId, paced: Paced) {
        let (mut pacing, now) = (self.pacing(), Instant::now());
        pacing.said.insert(node, (now, paced));
        // Its next heartbeat is later than this node would wait.
        if paced.leads_at > Some(pacing.chosen.pace) && !self.is_leader() {
            self.choose(&mut pacing, now);
        }
    }

    fn choose(&self, pacing: &mut Pacing, now: Instant) {
        let voters: Vec<NodeId> = self.metrics.borrow_watched().membership_config.voter_ids().collect();
        pacing.forget(now);
        let mut measured = pacing.measured(self.node, &voters);
        // Two that take themselves for the leader would keep each other slow.
        measured.leader.take_if(|_| self.is_leader());
        let before = pacing.chosen.pace;
        pacing.chosen = pacing.chosen.next(&measured, self.pacer.quickest, now);
        if pacing.chosen.pace != before {
            self.pacer.set(pacing.chosen.pace);
            let timing = self.pacer.timing();
            let slowest = |of: fn(&Member) -> Duration| measured.members.iter().map(of).max().unwrap_or_default();
            tracing::info!(
                slowest_sync = ?slowest(|member| member.sync),
                longest_round_trip = ?slowest(|member| member.round_trip),
                "elections are {} now: after {} to {} ms of silence",
                if pacing.chosen.pace > before { "slower" } else { "quicker" },
                timing.election_min.as_millis(),
                timing.election_max.as_millis(),
            );
        }
    }

    fn pacing(&self) -> MutexGuard<'_, Pacing> {
        self.pacing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pacing {
    /// Nothing is measured yet.
    pub(super) fn new() -> Self {
        Self { chosen: Chosen::FIRST, syncs: Recent::default(), round_trips: BTreeMap::new(), said: BTreeMap::new() }
    }

    /// Of those that were under way together only one counts: the same outage may have held up all of them.
    fn note_round_trip(&mut self, node: NodeId, asked: Instant, answered: Instant) {
        let (ended, recent) = self.round_trips.entry(node).or_insert_with(|| (asked, Recent::default()));
        if *ended <= asked {
            *ended = answered;
            recent.note(answered.duration_since(asked));
        }
    }

    fn forget(&mut self, now: Instant) {
        self.said.retain(|_, (at, _)| now.duration_since(*at) < SAID);
        self.round_trips.retain(|node, _| self.said.contains_key(node));
    }

    fn measured(&self, own: NodeId, voters: &[NodeId]) -> Measured {
        let sync = self.syncs.least().unwrap_or_default();
        let other = |(node, (_, paced)): (&NodeId, &(Instant, Paced))| Member {
            voter: voters.contains(node),
            // Machines of one cluster are mostly alike.
            sync: paced.sync_micros.map_or(sync, |micros| Duration::from_micros(micros.into())),
            round_trip: self.round_trips.get(node).and_then(|(_, recent)| recent.least()).unwrap_or_default(),
        };
        let own = Member { voter: voters.contains(&own), sync, round_trip: Duration::ZERO };
        Measured {
            members: self.said.iter().map(other).chain([own]).collect(),
            voters: voters.len(),
            leader: self.said.values().filter_map(|(_, paced)| paced.leads_at).max(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_slow_from_the_third_slow_answer_in_a_row_and_not_because_of_one_outage() {
        let (began, mut pacing) = (Instant::now(), Pacing::new());
        let mut usual = |(asked, answered)| {
            let [asked, answered] = [asked, answered].map(|millis| began + Duration::from_millis(millis));
            pacing.note_round_trip(NodeId(2), asked, answered);
            pacing.round_trips[&NodeId(2)].1.least().map(|usual| usual.as_millis())
        };
        assert_eq!([(0, 900), (1000, 1002), (1500, 1502)].map(&mut usual), [None, None, Some(2)]);
        assert_eq!([(2000, 3900), (2500, 3900), (3000, 3900), (3500, 3900)].map(&mut usual), [Some(2); 4]);
        assert_eq!([(4000, 4300), (4500, 4750)].map(&mut usual), [Some(2), Some(250)]);
    }

    #[test]
    fn the_disk_of_a_node_that_says_nothing_of_it_is_taken_to_be_like_this_one() {
        let (mut pacing, slow) = (Pacing::new(), Duration::from_millis(500));
        (0..3).for_each(|_| pacing.syncs.note(slow));
        pacing.said.insert(NodeId(2), (Instant::now(), Paced::default()));
        let measured = pacing.measured(NodeId(1), &[NodeId(1), NodeId(2), NodeId(3)]);
        assert_eq!(measured.members.iter().map(|member| member.sync).collect::<Vec<_>>(), [slow; 2]);
    }
}
