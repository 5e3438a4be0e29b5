//! Disk rollback fault: an older copy of a node's disk is restored.
//!
//! The node must detect the rollback before it votes or acknowledges anything, and then rejoin
//! under a new ID.
//!
//! ```text
//! copy disk ─► run for some seconds ─► restore the copy and start ─► fenced ─► rejoin as a new node
//! ```
//!
//! Other faults are suspended meanwhile. Peers remember what a node has voted for and acknowledged
//! only while one of them keeps running.
//!
//! Invariant: a copy is restored only after the peers have learnt of something that it lacks.

use quorate_proto::ids::NodeId;
use quorate_raft::{Fault, MemoryEngine, testing::durability::AppliedEntry};
use rand::RngExt as _;

use super::StoreSim;

/// Time for peers to learn a node's acknowledged state, which is sent after a heartbeat.
const PROPAGATION_TICKS: u64 = 60;
/// Time allowed for a node to detect the rollback.
const DETECTION_TICKS: u64 = 400;
/// Time after which the fault is abandoned if its preconditions have not been met.
const ABANDON_TICKS: u64 = 3_000;

/// State machine of a disk rollback fault.
pub(super) struct DiskRollback {
    node: NodeId,
    since: u64,
    phase: Phase,
}

enum Phase {
    /// Waiting for the cluster to be healthy.
    Waiting,
    /// Waiting for the copy to become outdated. No host may restart meanwhile, which `total_starts`
    /// detects.
    Copied { disk: MemoryEngine, total_starts: u64, until: u64 },
    /// The node is running on the copy.
    Restored,
}

impl DiskRollback {
    pub(super) const fn new(node: NodeId, now: u64) -> Self {
        Self { node, since: now, phase: Phase::Waiting }
    }

    /// Returns whether the node is running on the older copy.
    pub(super) const fn is_restored(&self) -> bool {
        matches!(self.phase, Phase::Restored)
    }

    /// Advances the fault. `quiet` indicates that no other fault is active. Returns `None` once it
    /// has finished.
    pub(super) fn step(self, world: &mut StoreSim, quiet: bool) -> Option<Self> {
        let (now, node) = (world.now(), self.node);
        let total_starts: u64 = world.hosts.values().map(|host| host.incarnation).sum();
        let quiet = quiet && world.tolerates_member_loss();
        let phase = match self.phase {
            Phase::Restored => return self.check_detected(world),
            _ if now > self.since + ABANDON_TICKS => return None,
            Phase::Waiting if quiet => {
                let until = now + world.random.random_range(100..1000);
                Phase::Copied { disk: world.hosts[&node].disk.crash(), total_starts, until }
            }
            Phase::Copied { total_starts: before, .. } if before != total_starts => return None,
            // Wait until the node has persisted newer entries and its peers know of them.
            Phase::Copied { disk, until, .. }
                if now < until && now + PROPAGATION_TICKS >= until && !is_ahead_of_copy(world, node, &disk) =>
            {
                Phase::Copied { disk, total_starts, until: until + 1 }
            }
            Phase::Copied { disk, until, .. } if quiet && now >= until => {
                world.record_event("a disk was rolled back", node);
                world.kill(node);
                world.lose_disk(node);
                world.hosts.get_mut(&node).expect("unknown host").disk = disk;
                world.start(node);
                return Some(Self { node, since: now, phase: Phase::Restored });
            }
            phase => phase,
        };
        Some(Self { phase, ..self })
    }

    fn check_detected(self, world: &mut StoreSim) -> Option<Self> {
        let fault = world.hosts[&self.node].running.as_ref().and_then(|running| running.store.fault());
        match fault {
            Some(Fault::Outdated { .. }) => {
                world.record_event("a disk rollback was detected and its node was replaced", self.node);
                world.kill(self.node);
                world.registered.remove(&self.node);
                world.add_host();
                None
            }
            _ if world.now() > self.since + DETECTION_TICKS => {
                let (tick, node) = (world.now(), self.node);
                world
                    .violations
                    .push(format!("tick {tick}: {node} participates in the Raft group with a rolled-back disk"));
                None
            }
            _ => Some(self),
        }
    }
}

/// Returns whether a node has applied more entries than the copy of its disk.
fn is_ahead_of_copy(world: &StoreSim, node: NodeId, copy: &MemoryEngine) -> bool {
    let applied = |disk: &MemoryEngine| AppliedEntry::from_disk(disk).map(|applied| applied.index());
    applied(copy).is_some_and(|before| applied(&world.hosts[&node].disk) > Some(before))
}
