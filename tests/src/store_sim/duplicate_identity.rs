//! Two nodes with one identity: a node's disk is copied while it is off, and then both are started.
//!
//! ```text
//! switched off ─► copied ─► started again ─► the copy is started, too ─► both are given up, and another node comes in their place
//! ```
//!
//! As the mesh does it, every other node hears only the one that was started last, as soon as that calls. That one asks all others what its
//! node has promised before it promises anything: if the first one has promised more meanwhile, it is told so, and takes no part. So for as
//! long as both reach the same nodes there is one vote. Where a fault lets each reach others than the other does, there are two, and no
//! majority can be relied on: other faults rest meanwhile. Nor can it where the node votes alone, as either is a majority by itself. A daemon that
//! is the first one stands aside when it is told; here it goes on.
//!
//! Invariant: while there are two, no disk is taken for that of the node.

use quorate_proto::ids::NodeId;
use quorate_raft::{Fault, Memory};
use rand::RngExt as _;

use super::World;

/// After so many ticks without an occasion it is given up, and so it is if the others do not go on as a whole.
const GIVEN_UP: u64 = 3_000;

/// How far it has come.
pub(super) struct Twins {
    node: NodeId,
    since: u64,
    step: Step,
}

enum Step {
    /// It is waited until all is well.
    Chosen,
    /// The node runs again; the copy is started at this time.
    Copied { disk: Memory, at: u64 },
    /// Both run, the copy on a host of its own, until this time.
    Both { second: NodeId, until: u64 },
    /// Both are gone, and the others do without them.
    Replaced,
}

impl Twins {
    pub(super) const fn new(node: NodeId, now: u64) -> Self {
        Self { node, since: now, step: Step::Chosen }
    }

    /// Whether something has begun that must come to its end.
    pub(super) const fn must_go_on(&self) -> bool {
        matches!(self.step, Step::Both { .. } | Step::Replaced)
    }

    /// Goes on, if no other fault is in force; `None` when it has come to its end.
    pub(super) fn step(self, world: &mut World, quiet: bool) -> Option<Self> {
        let (now, node) = (world.now(), self.node);
        let step = match self.step {
            Step::Replaced if now > self.since + GIVEN_UP || world.is_whole() => {
                world.doubled = false;
                return None;
            }
            Step::Chosen if now > self.since + GIVEN_UP => return None,
            Step::Chosen if quiet && world.is_whole() && others_vote(world) => {
                world.kill(node);
                let disk = world.hosts[&node].disk.crash();
                world.start(node);
                // At once, or when the first one has gone on for a while.
                let later = if world.random.random_range(0..2) == 0 { 0 } else { world.random.random_range(0..400) };
                Step::Copied { disk, at: now + later }
            }
            Step::Copied { disk, at } if now >= at => {
                world.note("two nodes had one identity", node);
                let second = world.double(node, disk);
                Step::Both { second, until: now + world.random.random_range(100..1000) }
            }
            Step::Both { second, until } if now >= until => {
                give_up(world, node, second);
                return Some(Self { node, since: now, step: Step::Replaced });
            }
            step => step,
        };
        Some(Self { step, ..self })
    }
}

/// Whether more than one node votes, as the leader has it.
fn others_vote(world: &World) -> bool {
    let leader = world.leader().and_then(|leader| world.hosts[&leader].running.as_ref());
    leader.is_some_and(|leader| {
        let status = leader.store.status();
        status.borrow().members.iter().filter(|member| member.voter).count() > 1
    })
}

/// Switches both off for good, and has another node come in their place.
fn give_up(world: &mut World, node: NodeId, second: NodeId) {
    let fault = world.hosts[&second].running.as_ref().and_then(|running| running.store.fault());
    match fault {
        None => {}
        Some(Fault::Outdated { .. }) => world.note("the second node of one identity was told to take no part", node),
        Some(fault) => {
            let tick = world.now();
            world.wrong.push(format!("tick {tick}: a copy of {node} that was started beside it has failed: {fault}"));
        }
    }
    world.kill(second);
    world.hosts.remove(&second);
    world.wire.set_twins(None);
    world.kill(node);
    world.registered.remove(&node);
    world.add();
}
