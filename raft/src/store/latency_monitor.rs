//! Latency monitor: measures disks and links and applies the resulting timing profile.
//!
//! ```text
//! every round:  select profile ─► voters probe each other, the leader probes all
//!                              ─► record round-trip time and the peer's fsync latency
//! ```
//!
//! Heartbeats cannot serve as probes. They time out early, so a link that is too slow for them
//! would never be measured.
//!
//! Invariant: a probe needs no leader and its response needs no disk I/O. A leader announces its
//! profile as soon as it is elected and whenever the profile changes.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::ids::NodeId;
use tokio::time::Instant;

use super::Inner;
use crate::{
    consensus::{
        sync_latency::RecentSamples,
        timing_profile::{ClusterLatency, MemberLatency, ProfileSelection},
    },
    transport::{
        MessagePriority,
        rpc::{self, RpcRequest, RpcResponse, TimingReport},
    },
};

/// Interval between rounds, and the timeout for a probe.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between rounds while there is no leader. The current profile may be too fast to elect
/// one.
const LEADERLESS_INTERVAL: Duration = Duration::from_millis(500);

/// Lifetime of a peer's report. It allows for one missed round.
const REPORT_TTL: Duration = Duration::from_secs(5);

/// Latency measurements and the profile selected from them.
#[derive(Debug)]
pub(super) struct LatencyMonitor {
    selection: ProfileSelection,
    /// Mean sync latency of each round that had syncs. An idle store retains its last samples.
    syncs: RecentSamples,
    /// Round-trip times per peer, with the end time of the latest probe.
    round_trips: BTreeMap<NodeId, (Instant, RecentSamples)>,
    /// The latest report of each peer, with its arrival time.
    reports: BTreeMap<NodeId, (Instant, TimingReport)>,
}

/// Runs until the store stops or is fenced. Peers must not count a fenced store towards a quorum.
pub(super) async fn run(inner: Arc<Inner>) {
    // Probes outlive their round, so an unresponsive peer delays nothing.
    let mut in_flight = FuturesUnordered::new();
    while inner.fence.fault().is_none() {
        let leader = inner.raft.server_metrics().borrow_watched().current_leader;
        inner.begin_round();
        in_flight.extend(inner.probe_targets().into_iter().map(|node| inner.probe_latency(node)));
        let interval = if inner.status.borrow().leader.is_some() { ROUND_INTERVAL } else { LEADERLESS_INTERVAL };
        let mut round_end = pin!(inner.wait_for_new_leader(leader, interval));
        loop {
            tokio::select! {
                () = inner.shutdown.cancelled() => return,
                () = &mut round_end => break,
                Some(()) = in_flight.next() => {}
            }
        }
    }
}

impl Inner {
    fn begin_round(&self) {
        let mut monitor = self.latency_monitor.lock();
        if let Some(sync) = self.local_latency.take_mean() {
            monitor.syncs.record(sync);
        }
        self.update_profile(&mut monitor, Instant::now());
    }

    /// Returns the peers that this node sends heartbeats to or may request votes from.
    fn probe_targets(&self) -> Vec<NodeId> {
        let members = Arc::clone(&self.metrics.borrow_watched().membership_config);
        let is_voter = |node: NodeId| members.voter_ids().any(|voter| voter == node);
        let is_target = |node: &NodeId| self.is_leader() || is_voter(self.node) && is_voter(*node);
        self.other_members().into_iter().filter(is_target).collect()
    }

    async fn probe_latency(&self, node: NodeId) {
        let Ok(request) = rpc::encode(&RpcRequest::Timing(self.timing_report())) else { return };
        let sent_at = Instant::now();
        let Ok(response) = self.network.call(node, request, MessagePriority::Urgent, ROUND_INTERVAL).await else {
            return;
        };
        let Ok(RpcResponse::Timing(report)) = rpc::decode(&response) else { return };
        self.latency_monitor.lock().record_round_trip(node, sent_at, Instant::now());
        self.record_timing_report(node, report);
    }

    /// Returns this node's timing report.
    pub(crate) fn timing_report(&self) -> TimingReport {
        let sync = self.latency_monitor.lock().syncs.minimum();
        TimingReport {
            sync_micros: sync.map(|sync| u32::try_from(sync.as_micros()).unwrap_or(u32::MAX)),
            leader_profile: self.is_leader().then(|| self.scaler.profile()),
        }
    }

    /// Records a peer's timing report.
    pub(crate) fn record_timing_report(&self, node: NodeId, report: TimingReport) {
        let (mut monitor, now) = (self.latency_monitor.lock(), Instant::now());
        monitor.reports.insert(node, (now, report));
        // Slow down now, or the leader's next heartbeat would arrive after this node's election
        // timeout.
        if report.leader_profile > Some(monitor.selection.profile) && !self.is_leader() {
            self.update_profile(&mut monitor, now);
        }
    }

    fn update_profile(&self, monitor: &mut LatencyMonitor, now: Instant) {
        let voters: Vec<NodeId> = self.metrics.borrow_watched().membership_config.voter_ids().collect();
        monitor.expire_reports(now);
        let mut measured = monitor.cluster_latency(self.node, &voters);
        // Two nodes that both consider themselves leader would otherwise keep each other slow.
        measured.leader.take_if(|_| self.is_leader());
        let before = monitor.selection.profile;
        monitor.selection = monitor.selection.updated(&measured, self.scaler.fastest, now);
        if monitor.selection.profile != before {
            self.scaler.set(monitor.selection.profile);
            let timing = self.scaler.timing();
            let slowest =
                |of: fn(&MemberLatency) -> Duration| measured.members.iter().map(of).max().unwrap_or_default();
            tracing::info!(
                slowest_sync = ?slowest(|member| member.sync),
                longest_round_trip = ?slowest(|member| member.round_trip),
                "switched to {} election timing: timeout is {} to {} ms",
                if monitor.selection.profile > before { "slower" } else { "faster" },
                timing.election_min.as_millis(),
                timing.election_max.as_millis(),
            );
        }
    }
}

impl LatencyMonitor {
    /// Creates a monitor without measurements.
    pub(super) fn new() -> Self {
        Self {
            selection: ProfileSelection::INITIAL,
            syncs: RecentSamples::default(),
            round_trips: BTreeMap::new(),
            reports: BTreeMap::new(),
        }
    }

    /// Records a round trip. Only one of several overlapping probes counts, because one outage may
    /// have delayed all of them.
    fn record_round_trip(&mut self, node: NodeId, sent_at: Instant, received_at: Instant) {
        let (ended, recent) = self.round_trips.entry(node).or_insert_with(|| (sent_at, RecentSamples::default()));
        if *ended <= sent_at {
            *ended = received_at;
            recent.record(received_at.duration_since(sent_at));
        }
    }

    fn expire_reports(&mut self, now: Instant) {
        self.reports.retain(|_, (at, _)| now.duration_since(*at) < REPORT_TTL);
        self.round_trips.retain(|node, _| self.reports.contains_key(node));
    }

    fn cluster_latency(&self, own: NodeId, voters: &[NodeId]) -> ClusterLatency {
        let sync = self.syncs.minimum().unwrap_or_default();
        let other = |(node, (_, report)): (&NodeId, &(Instant, TimingReport))| MemberLatency {
            voter: voters.contains(node),
            // Assume this node's latency if the peer reports none, since a cluster's machines are
            // usually alike.
            sync: report.sync_micros.map_or(sync, |micros| Duration::from_micros(micros.into())),
            round_trip: self.round_trips.get(node).and_then(|(_, recent)| recent.minimum()).unwrap_or_default(),
        };
        let own = MemberLatency { voter: voters.contains(&own), sync, round_trip: Duration::ZERO };
        ClusterLatency {
            members: self.reports.iter().map(other).chain([own]).collect(),
            voters: voters.len(),
            leader: self.reports.values().filter_map(|(_, report)| report.leader_profile).max(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_slow_only_after_three_sequential_slow_probes() {
        let (began, mut monitor) = (Instant::now(), LatencyMonitor::new());
        let mut usual = |(sent_at, received_at)| {
            let [sent_at, received_at] = [sent_at, received_at].map(|millis| began + Duration::from_millis(millis));
            monitor.record_round_trip(NodeId(2), sent_at, received_at);
            monitor.round_trips[&NodeId(2)].1.minimum().map(|usual| usual.as_millis())
        };
        assert_eq!([(0, 900), (1000, 1002), (1500, 1502)].map(&mut usual), [None, None, Some(2)]);
        assert_eq!([(2000, 3900), (2500, 3900), (3000, 3900), (3500, 3900)].map(&mut usual), [Some(2); 4]);
        assert_eq!([(4000, 4300), (4500, 4750)].map(&mut usual), [Some(2), Some(250)]);
    }

    #[test]
    fn unreported_sync_latency_defaults_to_local_value() {
        let (mut monitor, slow) = (LatencyMonitor::new(), Duration::from_millis(500));
        (0..3).for_each(|_| monitor.syncs.record(slow));
        monitor.reports.insert(NodeId(2), (Instant::now(), TimingReport::default()));
        let measured = monitor.cluster_latency(NodeId(1), &[NodeId(1), NodeId(2), NodeId(3)]);
        assert_eq!(measured.members.iter().map(|member| member.sync).collect::<Vec<_>>(), [slow; 2]);
    }
}
