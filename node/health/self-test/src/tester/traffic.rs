//! Judges the node's real traffic once in each period: that to its pods, that to the outside, and its volume.

use std::{fs, net::SocketAddrV4, sync::Arc, time::Duration};

use quorate_network::{Handshakes, host::Traffic};
use quorate_objects::node_fault::NodeFault;
use quorate_offload::blocking;
use quorate_task::{Next, Pass, PassResult, Task};

use super::{NETWORK_INTERVAL, STALL_TIMEOUT, Tester, firewall_fix, pod_ports::PodHistory};
use crate::handshake::{self, Answer};

/// A fault counts after this many bad periods in a row.
const BAD_PERIODS: u32 = 3;

/// Maximum number of outside servers that the node tries in one period.
const MAX_OUTSIDE_SERVERS: usize = 3;

/// The connection tracking table counts as full from this percentage. The kernel drops new connections at 100.
const FULL_PERCENT: u64 = 90;

/// The faults that explain failed connections better.
pub(super) const NETWORK_FAULTS: [NodeFault; 4] =
    [NodeFault::HostUnfit, NodeFault::PodTrafficBlocked, NodeFault::PeersUnreachable, NodeFault::ConnectionTableFull];

/// Counts a period, and returns whether the fault has lasted.
const fn has_lasted(bad_periods: &mut u32, is_bad: bool) -> bool {
    *bad_periods = if is_bad { bad_periods.saturating_add(1) } else { 0 };
    *bad_periods >= BAD_PERIODS
}

/// Returns the size of the connection tracking table if it is full. A kernel without one has neither file.
fn full_table_size() -> Option<u64> {
    let read = |name: &str| fs::read_to_string(format!("/proc/sys/net/netfilter/{name}")).ok()?.trim().parse().ok();
    let (count, size): (u64, u64) = (read("nf_conntrack_count")?, read("nf_conntrack_max")?);
    (size > 0 && count * 100 >= size * FULL_PERCENT).then_some(size)
}

/// Keeps the faults current that follow from the traffic.
pub(super) struct TrafficWatch {
    tester: Arc<Tester>,
    pods: PodHistory,
    /// The outside server that only the node could reach in the last period.
    blocked_server: Option<SocketAddrV4>,
    full_periods: u32,
    blocked_periods: u32,
    relayed_periods: u32,
}

impl TrafficWatch {
    /// Call this before the node reports its status, which replaces what the previous daemon has found.
    pub(super) fn new(tester: Arc<Tester>) -> Self {
        let pods = PodHistory::reported(&tester.snapshot(), tester.node.own.node, tester.node.clock.wall());
        Self { tester, pods, blocked_server: None, full_periods: 0, blocked_periods: 0, relayed_periods: 0 }
    }
}

impl Task for TrafficWatch {
    const STALL_TIMEOUT: Duration = STALL_TIMEOUT;

    async fn start(&mut self) -> Next {
        self.tester.wait_for_node().await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let (tester, faults) = (&self.tester, &self.tester.node.faults);
        let size = full_table_size();
        let is_full = has_lasted(&mut self.full_periods, size.is_some());
        let describe = |size| format!("its table of {size} connections is nearly full, so new ones may be dropped");
        faults.set(NodeFault::ConnectionTableFull, size.filter(|_| is_full).map(describe));

        let seen = blocking(Handshakes::read).await.unwrap_or_else(|error| {
            // A relaying node has no rules, and any other reports their loss.
            tracing::debug!(%error, "failed to read the recent handshakes");
            Handshakes::default()
        });
        Box::pin(tester.observe_pod_ports(&seen, &mut self.pods)).await;

        self.blocked_server = Box::pin(tester.find_blocked_server(&seen, self.blocked_server)).await;
        let is_blocked = has_lasted(&mut self.blocked_periods, self.blocked_server.is_some());
        faults.set(NodeFault::OutboundBlocked, if is_blocked { Some(tester.describe_blocked().await) } else { None });

        let relayed = tester.relayed_members();
        let is_relayed = has_lasted(&mut self.relayed_periods, !relayed.is_empty());
        faults.set(NodeFault::MembersRelayed, is_relayed.then(|| relayed.join(" ")));
        Ok(Next::After(NETWORK_INTERVAL))
    }
}

impl Tester {
    pub(super) fn has_network_fault(&self) -> bool {
        NETWORK_FAULTS.into_iter().any(|fault| self.node.faults.message(fault).is_some())
    }

    /// Returns an outside server that pods have tried in vain, and that accepts the node but not its test pod. A server
    /// that is down thus raises no alarm, whoever tries it. `suspect` is the result of the previous period.
    async fn find_blocked_server(&self, seen: &Handshakes, suspect: Option<SocketAddrV4>) -> Option<SocketAddrV4> {
        if seen.has_outside_answer || self.has_network_fault() {
            return None;
        }
        for server in suspect.iter().chain(&seen.outside_attempted).take(MAX_OUTSIDE_SERVERS) {
            // The check of Services reports the absence of test pods.
            let pods = self.probe_pods().await.ok()?;
            let is_blocked = pods.client.handshake(*server).await.is_ok_and(|answer| answer != Answer::Open);
            if is_blocked && handshake::from_host(*server).await == Some(Answer::Open) {
                return Some(*server);
            }
        }
        None
    }

    async fn describe_blocked(&self) -> String {
        let fallback = "check this machine's firewall and its rules for masquerading";
        let fix = firewall_fix(&[Traffic::Outbound(&self.node.network)], fallback).await;
        format!("its pods get no answer from outside the cluster, although the node itself does; {fix}")
    }

    /// Returns the names of the members that this one reaches only through a third.
    fn relayed_members(&self) -> Vec<String> {
        let snapshot = self.snapshot();
        let name_of = |id| {
            let member = snapshot.members().find(|member| member.object.as_node().id() == Some(id))?;
            Some(member.key.name().to_owned())
        };
        // A worker behind a NAT is meant to depend on its member.
        let peers = name_of(self.node.own.node).map(|_| self.node.links.relayed_peers());
        peers.into_iter().flatten().filter_map(name_of).collect()
    }
}
