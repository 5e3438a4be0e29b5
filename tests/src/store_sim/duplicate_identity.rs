//! Duplicate node identity fault: a node's disk is copied while it is off, and both copies are
//! started.
//!
//! ```text
//! power off ─► copy ─► restart ─► start the copy ─► remove both and add a new node
//! ```
//!
//! As in the mesh, each peer accepts only the later process once that has contacted it. Before the
//! later process votes or acknowledges anything, it queries all peers for its node's acknowledged
//! state. If the earlier process has advanced meanwhile, the later one is fenced. The node
//! therefore has a single vote as long as both processes reach the same peers.
//!
//! If a fault let them reach different peers, the node would have two votes and no majority would
//! be safe, so other faults are suspended meanwhile. The same applies to a sole voter, because each
//! copy is a majority by itself. A real daemon steps aside when it learns of a later incarnation,
//! but the simulated one keeps running.
//!
//! Invariant: while both processes exist, neither disk counts as the node's.

use quorate_proto::ids::NodeId;
use quorate_raft::{Fault, MemoryEngine};
use rand::RngExt as _;

use super::StoreSim;

/// Time after which to stop waiting for the fault's preconditions, or for the cluster to recover
/// from it.
const ABANDON_TICKS: u64 = 3_000;

/// State machine of a duplicate identity fault.
pub(super) struct DuplicateIdentity {
    node: NodeId,
    since: u64,
    phase: Phase,
}

enum Phase {
    /// Waiting for the cluster to be healthy.
    Waiting,
    /// The node is running again, and the copy starts at tick `at`.
    Copied { disk: MemoryEngine, at: u64 },
    /// Both processes run until tick `until`, the copy on its own host.
    Both { second: NodeId, until: u64 },
    /// Both processes are removed, and the cluster is recovering.
    Replaced,
}

impl DuplicateIdentity {
    pub(super) const fn new(node: NodeId, now: u64) -> Self {
        Self { node, since: now, phase: Phase::Waiting }
    }

    /// Returns whether the fault has reached a phase that must run to completion.
    pub(super) const fn must_continue(&self) -> bool {
        matches!(self.phase, Phase::Both { .. } | Phase::Replaced)
    }

    /// Advances the fault. `quiet` indicates that no other fault is active. Returns `None` once it
    /// has finished.
    pub(super) fn step(self, world: &mut StoreSim, quiet: bool) -> Option<Self> {
        let (now, node) = (world.now(), self.node);
        let phase = match self.phase {
            Phase::Replaced if now > self.since + ABANDON_TICKS || world.tolerates_member_loss() => {
                world.duplicate_identity = false;
                return None;
            }
            Phase::Waiting if now > self.since + ABANDON_TICKS => return None,
            Phase::Waiting if quiet && world.tolerates_member_loss() && has_several_voters(world) => {
                world.kill(node);
                let disk = world.hosts[&node].disk.crash();
                world.start(node);
                // Start the copy immediately, or after the original has run for a while.
                let delay = if world.random.random_range(0..2) == 0 { 0 } else { world.random.random_range(0..400) };
                Phase::Copied { disk, at: now + delay }
            }
            Phase::Copied { disk, at } if now >= at => {
                world.record_event("two nodes had one identity", node);
                let second = world.start_duplicate(node, disk);
                Phase::Both { second, until: now + world.random.random_range(100..1000) }
            }
            Phase::Both { second, until } if now >= until => {
                replace_both(world, node, second);
                return Some(Self { node, since: now, phase: Phase::Replaced });
            }
            phase => phase,
        };
        Some(Self { phase, ..self })
    }
}

/// Returns whether the leader's membership has more than one voter.
fn has_several_voters(world: &StoreSim) -> bool {
    let leader = world.leader().and_then(|leader| world.hosts[&leader].running.as_ref());
    leader.is_some_and(|leader| {
        let status = leader.store.status();
        status.borrow().members.iter().filter(|member| member.voter).count() > 1
    })
}

/// Removes both processes permanently and adds a replacement node.
fn replace_both(world: &mut StoreSim, node: NodeId, second: NodeId) {
    let fault = world.hosts[&second].running.as_ref().and_then(|running| running.store.fault());
    match fault {
        None => {}
        Some(Fault::Outdated { .. }) => world.record_event("the duplicate of a node was fenced", node),
        Some(fault) => {
            let tick = world.now();
            world.violations.push(format!("tick {tick}: the duplicate of {node} failed: {fault}"));
        }
    }
    world.kill(second);
    world.hosts.remove(&second);
    world.network.set_duplicate_hosts(None);
    world.kill(node);
    world.registered.remove(&node);
    world.add_host();
}
