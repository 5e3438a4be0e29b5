//! An older copy of a disk is put back: its node must notice before it promises anything, and comes back as another.
//!
//! ```text
//! copied ─► the node goes on for some seconds ─► put back, and started ─► fenced ─► comes back as another
//! ```
//!
//! Other faults rest meanwhile: what a node had promised is known to those who were told, for as long as one of them lives.
//!
//! Invariant: a copy is put back only where the others were told of something that it lacks.

use quorate_proto::ids::NodeId;
use quorate_raft::{Fault, Memory, testing::durability::Applied};
use rand::RngExt as _;

use super::World;

/// The others are told after a heartbeat; after so many ticks they know.
const TOLD: u64 = 60;
/// A node notices within so many ticks.
const NOTICED: u64 = 400;
/// After so many ticks without an occasion it is given up.
const GIVEN_UP: u64 = 3_000;

/// How far it has come.
pub(super) struct Outdated {
    node: NodeId,
    since: u64,
    step: Step,
}

enum Step {
    /// It is waited until all is well.
    Chosen,
    /// It is waited until this is old enough. Nobody may start anew until then: `lives` counts all starts.
    Copied { disk: Memory, lives: u64, until: u64 },
    /// The node runs on it.
    PutBack,
}

impl Outdated {
    pub(super) const fn new(node: NodeId, now: u64) -> Self {
        Self { node, since: now, step: Step::Chosen }
    }

    /// Whether a node runs on an older copy.
    pub(super) const fn is_put_back(&self) -> bool {
        matches!(self.step, Step::PutBack)
    }

    /// Goes on, if no other fault is in force; `None` when it has come to its end.
    pub(super) fn step(self, world: &mut World, quiet: bool) -> Option<Self> {
        let (now, node) = (world.now(), self.node);
        let lives: u64 = world.hosts.values().map(|host| host.incarnation).sum();
        let quiet = quiet && world.is_whole();
        let step = match self.step {
            Step::PutBack => return self.noticed(world),
            _ if now > self.since + GIVEN_UP => return None,
            Step::Chosen if quiet => {
                let until = now + world.random.random_range(100..1000);
                Step::Copied { disk: world.hosts[&node].disk.crash(), lives, until }
            }
            Step::Copied { lives: before, .. } if before != lives => return None,
            // What it has applied since is on its disk by then, and the others know.
            Step::Copied { disk, until, .. }
                if now < until && now + TOLD >= until && !has_gone_on(world, node, &disk) =>
            {
                Step::Copied { disk, lives, until: until + 1 }
            }
            Step::Copied { disk, until, .. } if quiet && now >= until => {
                world.note("an older copy of a disk was put back", node);
                world.kill(node);
                world.lose_disk(node);
                world.hosts.get_mut(&node).expect("a host").disk = disk;
                world.start(node);
                return Some(Self { node, since: now, step: Step::PutBack });
            }
            step => step,
        };
        Some(Self { step, ..self })
    }

    fn noticed(self, world: &mut World) -> Option<Self> {
        let fault = world.hosts[&self.node].running.as_ref().and_then(|running| running.store.fault());
        match fault {
            Some(Fault::Outdated { .. }) => {
                world.note("an older copy of a disk was noticed, and its node came back as another", self.node);
                world.kill(self.node);
                world.registered.remove(&self.node);
                world.add();
                None
            }
            _ if world.now() > self.since + NOTICED => {
                let (tick, node) = (world.now(), self.node);
                world.wrong.push(format!("tick {tick}: {node} takes part on an older copy of its disk"));
                None
            }
            _ => Some(self),
        }
    }
}

/// Whether a node has applied more than a copy of its disk has.
fn has_gone_on(world: &World, node: NodeId, copy: &Memory) -> bool {
    let applied = |disk: &Memory| Applied::of(disk).map(|applied| applied.index());
    applied(copy).is_some_and(|before| applied(&world.hosts[&node].disk) > Some(before))
}
