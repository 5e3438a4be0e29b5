//! Network faults between simulated hosts.
//!
//! A fault applies to one direction of a link between two hosts. A host-wide fault applies to all
//! links of that host.

use std::collections::BTreeSet;

use quorate_proto::ids::NodeId;

/// The active network faults.
#[derive(Debug, Default)]
pub(crate) struct NetworkFaults {
    cut: BTreeSet<NodeId>,
    frozen: BTreeSet<NodeId>,
    blocked: BTreeSet<(NodeId, NodeId)>,
    loss: u32,
}

impl NetworkFaults {
    /// Drops all traffic to and from a host.
    pub(crate) fn cut(&mut self, node: NodeId) {
        self.cut.insert(node);
    }

    /// Drops all traffic to and from a host silently. Callers get no response, not even a
    /// connection error.
    pub(crate) fn freeze(&mut self, node: NodeId) {
        self.frozen.insert(node);
    }

    /// Drops the traffic from `from` to `to`.
    pub(crate) fn block(&mut self, from: NodeId, to: NodeId) {
        self.blocked.insert((from, to));
    }

    /// Blocks all traffic between two groups of hosts.
    pub(crate) fn partition(&mut self, one: &[NodeId], other: &[NodeId]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.block(a, b);
            self.block(b, a);
        }
    }

    /// Lets each host receive only from its predecessor. The first host receives from the last.
    pub(crate) fn ring(&mut self, hosts: &[NodeId]) {
        for (to, before) in hosts.iter().zip(hosts.iter().cycle().skip(hosts.len().saturating_sub(1))) {
            let blocked_senders = hosts.iter().filter(|from| *from != to && *from != before);
            self.blocked.extend(blocked_senders.map(|from| (*from, *to)));
        }
    }

    /// Sets the packet loss on all links, in percent.
    pub(crate) fn set_packet_loss(&mut self, percent: u32) {
        self.loss = percent;
    }

    /// Removes all faults that involve a host, except packet loss.
    pub(crate) fn heal(&mut self, node: NodeId) {
        self.cut.remove(&node);
        self.frozen.remove(&node);
        self.blocked.retain(|(from, to)| *from != node && *to != node);
    }

    /// Returns whether packets can travel from `from` to `to`.
    pub(crate) fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        let open = |node| !self.cut.contains(&node) && !self.frozen.contains(&node);
        open(from) && open(to) && !self.blocked.contains(&(from, to))
    }

    /// Returns whether packets can travel in both directions, which a connection requires.
    pub(crate) fn connects(&self, one: NodeId, other: NodeId) -> bool {
        self.reaches(one, other) && self.reaches(other, one)
    }

    /// Returns whether a host is partitioned from all others.
    pub(crate) fn is_cut(&self, node: NodeId) -> bool {
        self.cut.contains(&node)
    }

    /// Returns whether calls to the host get no response at all.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.frozen.contains(&node)
    }

    /// Returns the packet loss, in percent.
    pub(crate) const fn loss(&self) -> u32 {
        self.loss
    }

    /// Returns whether any fault is active.
    pub(crate) fn any(&self) -> bool {
        self.loss > 0 || !(self.cut.is_empty() && self.frozen.is_empty() && self.blocked.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    #[test]
    fn one_way_block_breaks_connection_but_not_reverse_path() {
        let mut faults = NetworkFaults::default();
        faults.block(A, B);
        assert!(!faults.reaches(A, B) && faults.reaches(B, A));
        assert!(!faults.connects(A, B) && !faults.connects(B, A) && faults.connects(A, C));
    }

    #[test]
    fn partition_blocks_only_traffic_between_groups() {
        let mut faults = NetworkFaults::default();
        faults.partition(&[A, B], &[C]);
        assert!(faults.connects(A, B) && !faults.reaches(A, C) && !faults.reaches(C, B));
        faults.heal(A);
        assert!(faults.connects(A, C) && !faults.connects(B, C));
    }

    #[test]
    fn ring_lets_each_host_receive_from_one_peer() {
        let mut faults = NetworkFaults::default();
        faults.ring(&[A, B, C]);
        assert!(faults.reaches(A, B) && faults.reaches(B, C) && faults.reaches(C, A));
        assert!(!faults.reaches(B, A) && !faults.reaches(C, B) && !faults.reaches(A, C));
    }

    #[test]
    fn heal_removes_only_that_hosts_faults() {
        let mut faults = NetworkFaults::default();
        faults.cut(A);
        faults.freeze(A);
        faults.block(A, B);
        faults.block(B, C);
        faults.heal(A);
        assert!(faults.connects(A, B) && faults.connects(A, C) && !faults.connects(B, C));
        assert!(faults.any());
        faults.heal(C);
        assert!(!faults.any());
    }
}
