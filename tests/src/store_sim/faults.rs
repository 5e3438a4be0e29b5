//! What goes wrong, and when: faults of network, processes, disks and clocks, and changes of membership, drawn from the seed.
//!
//! A run has only some kinds of faults, and those often: so that rare combinations come up that a run with everything would drown. Of a
//! few seeds in a row, each kind is in one at least. With which a run begins, and on whom, follows from the seed's number: that forty in a
//! row see each is no luck. Some runs soon have a host that is frozen for up to a minute, and last until it goes on.
//!
//! Invariant: a fault that strikes nobody is not noted as having happened, and no run ends without one that took effect.

use std::{sync::PoisonError, time::Duration};

use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::Revision,
    random::Random as _,
};
use quorate_raft::{RESERVE, Trouble};
use rand::{RngExt as _, rngs::StdRng};

use super::{STRIKE, World, disk_rollback::Outdated, duplicate_identity::Twins, host::Host, network::USUAL};

/// Kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Cut,
    /// Two are parted from all others.
    Split,
    OneWay,
    Part,
    Ring,
    Flap,
    Slow,
    Loss,
    Twice,
    Kill,
    KillAll,
    Stop,
    Freeze,
    /// Frozen for up to a minute: this comes early in a run, or never.
    Sleep,
    SlowDisk,
    SyncFails,
    Full,
    /// Little room is left, which the store is to notice before there is none.
    Short,
    Unreadable,
    Join,
    Leave,
    Wipe,
    Outdate,
    Double,
    Transfer,
    Compact,
}

/// Those that come at any time.
const KINDS: [Kind; 25] = [
    Kind::Cut,
    Kind::OneWay,
    Kind::Part,
    Kind::Flap,
    Kind::Slow,
    Kind::Loss,
    Kind::Twice,
    Kind::Kill,
    Kind::KillAll,
    Kind::Stop,
    Kind::Freeze,
    Kind::SlowDisk,
    Kind::SyncFails,
    Kind::Full,
    Kind::Unreadable,
    Kind::Join,
    Kind::Leave,
    Kind::Wipe,
    Kind::Outdate,
    Kind::Double,
    Kind::Transfer,
    Kind::Compact,
    Kind::Ring,
    Kind::Split,
    Kind::Short,
];

/// Of so many seeds in a row, each kind is in the run of one at least.
const TURNS: u64 = 8;
/// Of so many, one has a host that is frozen for long.
const SLEEPS: u64 = 16;

impl Kind {
    /// It, and each of the ways in which it strikes that are told apart.
    fn ways(self) -> impl Iterator<Item = (Self, u64)> {
        let ways = match self {
            // One is not heard by another, is heard by nobody, or hears nobody.
            Self::OneWay => 3,
            // The leader, or a follower; a disk that fails until it is mended, or until its process ends.
            Self::Cut | Self::Kill | Self::Freeze | Self::SyncFails => 2,
            _ => 1,
        };
        (0..ways).map(move |way| (self, way))
    }
}

/// What strikes first in the run of a seed, and in which way: the kinds whose turn it is take turns at that.
fn first(seed: u64) -> (Kind, u64) {
    let turn = (0_u64..).zip(KINDS).filter(|(place, _)| place % TURNS == seed % TURNS);
    let ways: Vec<_> = turn.flat_map(|(_, kind)| kind.ways()).collect();
    ways[usize::try_from(seed / TURNS).unwrap_or_default() % ways.len()]
}

/// What ends at a time.
enum Mend {
    Heal(NodeId),
    Start(NodeId),
    Thaw(NodeId),
    Disk(NodeId),
    Usual,
}

/// The faults of a run.
pub(super) struct Troubles {
    kinds: Vec<Kind>,
    /// What strikes before all others, the last one first, and in which way.
    first: Vec<(Kind, u64)>,
    next: u64,
    mends: Vec<(u64, Mend)>,
    /// Between two faults, in ticks, at most.
    pause: u64,
    /// If nothing took effect until then, somebody is killed.
    latest: u64,
    /// Until then a host is frozen for long.
    sleeps: u64,
    /// A disk that an older copy takes the place of.
    outdated: Option<Outdated>,
    /// A node beside which a copy of it is started.
    twins: Option<Twins>,
}

impl Troubles {
    /// The faults of a seed, from a tick on.
    pub(super) fn new(seed: u64, now: u64, random: &mut StdRng) -> Self {
        let mut chosen = |place: u64| place % TURNS == seed % TURNS || random.random_range(0..10) < 3;
        let mut kinds: Vec<Kind> = (0..).zip(KINDS).filter(|(place, _)| chosen(*place)).map(|(_, kind)| kind).collect();
        kinds.extend([Kind::Cut, Kind::Kill].into_iter().filter(|_| random.random_range(0..2) == 0));
        let first = first(seed);
        let (pause, latest) = (random.random_range(60..600), now + STRIKE / 2);
        let next = now + random.random_range(10..pause);
        let sleep = seed.is_multiple_of(SLEEPS).then_some((Kind::Sleep, 0));
        let first = sleep.into_iter().chain([first]).collect();
        Self { kinds, first, next, mends: Vec::new(), pause, latest, sleeps: 0, outdated: None, twins: None }
    }

    /// Mends what is due, and strikes when it is time.
    pub(super) fn step(&mut self, world: &mut World) {
        let now = world.now();
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.mends).into_iter().partition(|(at, _)| *at <= now);
        self.mends = later;
        for (_, mend) in due {
            apply(world, &mend);
        }
        self.restart(world);
        if now >= self.latest && !world.is_struck() {
            self.strike(world, Kind::Kill, None);
        }
        if let Some(outdated) = self.outdated.take() {
            self.outdated = outdated.step(world, self.mends.is_empty());
        } else if let Some(twins) = self.twins.take() {
            self.twins = twins.step(world, self.mends.is_empty());
        } else if now >= self.next {
            self.next = now + world.random.random_range(10..self.pause);
            if let Some((kind, way)) = self.first.pop() {
                if !self.strike(world, kind, Some(way)) {
                    // It waits for its occasion, and all others wait for it.
                    self.first.push((kind, way));
                    self.next = now;
                }
            } else {
                let kind = self.kinds[world.random.random_range(0..self.kinds.len())];
                self.strike(world, kind, None);
            }
        }
    }

    /// Whether something has begun that must come to its end.
    pub(super) fn must_go_on(&self, now: u64) -> bool {
        now < self.sleeps
            || self.outdated.as_ref().is_some_and(Outdated::is_put_back)
            || self.twins.as_ref().is_some_and(Twins::must_go_on)
    }

    /// Everything is mended.
    pub(super) fn end(&mut self, world: &mut World) {
        (self.outdated, self.twins) = (None, None);
        for (_, mend) in std::mem::take(&mut self.mends) {
            apply(world, &mend);
        }
        apply(world, &Mend::Usual);
        for node in world.hosts.keys().copied().collect::<Vec<_>>() {
            for mend in [Mend::Heal(node), Mend::Thaw(node), Mend::Disk(node)] {
                apply(world, &mend);
            }
        }
        self.restart(world);
    }

    /// A process whose disk has failed ends, and is started anew a little later.
    fn restart(&mut self, world: &mut World) {
        let fault = |host: &Host| host.running.as_ref()?.store.status().borrow().fault.clone();
        let excused = world.hosts.values().filter(|host| host.excused);
        let failed: Vec<_> = excused.filter_map(|host| Some((host.id, fault(host)?))).collect();
        for (node, fault) in failed {
            if fault.is_damage() {
                // It would be filled anew, and what it has is as it was written.
                let what = format!("tick {}: {node} takes a disk that only failed for a damaged one", world.now());
                world.wrong.push(format!("{what}: {fault}"));
            }
            world.note("a store stopped because its disk failed", node);
            world.kill(node);
            if !world.hosts[&node].worn {
                self.mends.push((world.now(), Mend::Disk(node)));
            }
            self.later(world, 20..400, Mend::Start(node));
        }
    }

    fn later(&mut self, world: &mut World, ticks: std::ops::Range<u64>, mend: Mend) {
        let at = world.now() + world.random.random_range(ticks);
        self.mends.push((at, mend));
    }

    /// Strikes in the given one of a kind's ways, or as chance has it. Returns whether there was an occasion.
    fn strike(&mut self, world: &mut World, kind: Kind, way: Option<u64>) -> bool {
        // Where it makes a difference who leads, the first way is about the leader.
        let differs = matches!(kind, Kind::Cut | Kind::Kill | Kind::Freeze | Kind::Leave | Kind::Transfer);
        let Some(victim) = victim(world, way.filter(|_| differs).map(|way| way == 0)) else { return false };
        let Some(other) = victim_but(world, victim) else { return false };
        let leads = world.leader() == Some(victim);
        match kind {
            Kind::Cut => {
                world.note(if leads { "a leader was cut off" } else { "a follower was cut off" }, victim);
                world.wire.change(|faults| faults.cut(victim));
                self.later(world, 20..1600, Mend::Heal(victim));
            }
            Kind::Split if world.registered.len() > 3 => {
                world.note("the nodes were split in two", victim);
                let side = [victim, other];
                let rest: Vec<NodeId> = world.registered.iter().copied().filter(|node| !side.contains(node)).collect();
                world.wire.change(|faults| faults.part(&side, &rest));
                let at = world.now() + world.random.random_range(20..1600);
                self.mends.extend(side.map(|node| (at, Mend::Heal(node))));
            }
            Kind::OneWay => {
                let others: Vec<NodeId> = world.registered.iter().copied().filter(|node| *node != victim).collect();
                match way.unwrap_or_else(|| world.random.random_range(0..3)) {
                    0 => {
                        world.note("a node was not heard by another", victim);
                        world.wire.change(|faults| faults.block(victim, other));
                    }
                    1 => {
                        world.note("a node was heard by nobody", victim);
                        world.wire.change(|faults| others.iter().for_each(|node| faults.block(victim, *node)));
                    }
                    _ => {
                        world.note("a node heard nobody", victim);
                        world.wire.change(|faults| others.iter().for_each(|node| faults.block(*node, victim)));
                    }
                }
                self.later(world, 20..1600, Mend::Heal(victim));
            }
            Kind::Part => {
                world.note("two nodes were parted", victim);
                world.wire.change(|faults| faults.part(&[victim], &[other]));
                self.later(world, 20..1600, Mend::Heal(victim));
            }
            Kind::Ring => {
                world.note("every node heard only one other", victim);
                let nodes: Vec<NodeId> = world.registered.iter().copied().collect();
                world.wire.change(|faults| faults.ring(&nodes));
                let at = world.now() + world.random.random_range(20..1600);
                self.mends.extend(nodes.into_iter().map(|node| (at, Mend::Heal(node))));
            }
            Kind::Flap => {
                world.note("a link came and went", victim);
                world.wire.change(|faults| faults.cut(victim));
                self.later(world, 10..100, Mend::Heal(victim));
                self.next = world.now() + world.random.random_range(10..100);
            }
            Kind::Slow => {
                world.note("messages were slow", victim);
                let slowest = world.random.random_range(10_000..200_000);
                world.wire.set_latency(1_000..slowest);
                // Mostly for long enough that elections follow.
                self.later(world, 100..3000, Mend::Usual);
            }
            Kind::Loss => {
                world.note("packets were lost", victim);
                let percent = world.random.random_range(1..50);
                world.wire.change(|faults| faults.lose(percent));
                self.later(world, 100..1000, Mend::Usual);
            }
            Kind::Twice => {
                world.note("requests and answers arrived twice", victim);
                world.wire.set_twice(30);
                self.later(world, 100..1000, Mend::Usual);
            }
            Kind::Kill => {
                world.note(if leads { "a leader was killed" } else { "a follower was killed" }, victim);
                world.kill(victim);
                self.later(world, 10..1000, Mend::Start(victim));
            }
            Kind::KillAll => {
                world.note("all were killed", victim);
                for node in world.hosts.keys().copied().collect::<Vec<_>>() {
                    // One that is frozen wakes up among those that were killed.
                    if world.hosts[&node].acts() {
                        world.kill(node);
                        self.later(world, 10..400, Mend::Start(node));
                    }
                }
            }
            Kind::Stop => {
                world.note("a store was shut down", victim);
                if let Some(running) = &world.hosts[&victim].running {
                    let store = running.store.clone();
                    running.tasks.spawn_on(async move { store.shutdown().await }, running.runtime.handle());
                }
                world.hosts.get_mut(&victim).expect("a host").stopping = true;
                // It is switched off when it has had the time to hand over.
                let at = world.now() + world.random.random_range(100..1000);
                self.mends.push((at, Mend::Start(victim)));
            }
            Kind::Freeze => {
                world.note(if leads { "a leader was frozen" } else { "a follower was frozen" }, victim);
                freeze(world, victim);
                self.later(world, 20..2000, Mend::Thaw(victim));
            }
            Kind::Sleep => {
                world.note("a node was frozen for long", victim);
                freeze(world, victim);
                self.sleeps = world.now() + world.random.random_range(2000..12_000);
                self.mends.push((self.sleeps, Mend::Thaw(victim)));
            }
            Kind::SlowDisk => {
                world.note("a disk was slow", victim);
                // From two seconds a sync down to what is hardly slow.
                let delay = Duration::from_millis(2000 >> world.random.random_range(0..8_u32));
                world.hosts.get_mut(&victim).expect("a host").set_trouble(Trouble { delay, ..Trouble::default() });
                self.later(world, 100..2000, Mend::Disk(victim));
            }
            Kind::SyncFails => {
                world.note("a disk failed to sync", victim);
                let trouble = Trouble { sync_fails: true, ..Trouble::default() };
                let worn = way.unwrap_or_else(|| world.random.random_range(0..2)) == 0;
                let at = world.now() + world.random.random_range(400..2000);
                let host = world.hosts.get_mut(&victim).expect("a host");
                host.set_trouble(trouble);
                host.worn = worn;
                if worn {
                    self.mends.extend([(at, Mend::Disk(victim)), (at, Mend::Start(victim))]);
                }
            }
            Kind::Full => {
                world.note("a disk was full", victim);
                world.hosts.get_mut(&victim).expect("a host").set_trouble(Trouble { full: true, ..Trouble::default() });
            }
            Kind::Short => {
                world.note("a disk was nearly full", victim);
                // From where nothing new is taken down to where nothing is, on one disk or on all.
                let free = (RESERVE - 1) >> world.random.random_range(0..6_u32);
                let all = world.random.random_range(0..3) == 0;
                let at = world.now() + world.random.random_range(400..2000);
                for node in world.registered.iter().filter(|node| all || **node == victim) {
                    world.hosts.get_mut(node).expect("a host").set_room(Some(free));
                    self.mends.push((at, Mend::Disk(*node)));
                }
            }
            Kind::Unreadable => {
                world.note("a disk could not be read", victim);
                let trouble = Trouble { unreadable: true, ..Trouble::default() };
                world.hosts.get_mut(&victim).expect("a host").set_trouble(trouble);
                self.later(world, 10..200, Mend::Disk(victim));
            }
            Kind::Join if world.registered.len() < 6 => {
                world.note("a node joined", victim);
                world.add();
            }
            Kind::Leave if world.registered.len() > 3 && world.is_whole() => {
                world.note("a node left", victim);
                if leads {
                    world.happened.insert("a leader left");
                }
                world.registered.remove(&victim);
            }
            Kind::Wipe if world.registered.len() < 6 && world.registered.len() > 2 && world.is_whole() => {
                world.note("a disk was lost, and its node came back as another", victim);
                world.kill(victim);
                world.lose_disk(victim);
                world.registered.remove(&victim);
                world.add();
            }
            Kind::Outdate if world.registered.len() < 6 && world.registered.len() > 2 => {
                self.outdated = Some(Outdated::new(victim, world.now()));
            }
            Kind::Double if world.registered.len() < 6 && world.registered.len() > 2 => {
                self.twins = Some(Twins::new(victim, world.now()));
            }
            Kind::Transfer => {
                if let (true, Some(running)) = (leads, &world.hosts[&victim].running) {
                    let store = running.store.clone();
                    let transfer = async move { drop(store.transfer(other).await) };
                    running.tasks.spawn_on(transfer, running.runtime.handle());
                    world.note("a leader handed over", other);
                }
            }
            Kind::Compact => {
                // Of what somebody was told, all but a little, or all.
                let newest = world.audit.lock().unwrap_or_else(PoisonError::into_inner).newest().unwrap_or_default();
                let back = [0, 1, 20, 200][world.random.random_range(0..4)];
                let revision = Revision(newest.0.saturating_sub(back));
                let request = RequestId(1 << 100 | u128::from(world.seeds.number()));
                world.recorder.note(|history| history.let_go.insert(revision));
                if let Some(running) = &world.hosts[&victim].running {
                    let store = running.store.clone();
                    let compact = async move { drop(store.compact(request, revision).await) };
                    running.tasks.spawn_on(compact, running.runtime.handle());
                    world.note("the past was let go of", victim);
                }
            }
            Kind::Split | Kind::Leave if way.is_some() && world.registered.len() <= 3 => {
                // There are too few for it.
                self.strike(world, Kind::Join, None);
                return false;
            }
            Kind::Split | Kind::Join | Kind::Leave | Kind::Wipe | Kind::Outdate | Kind::Double => return false,
        }
        true
    }
}

fn freeze(world: &mut World, node: NodeId) {
    world.wire.change(|faults| faults.freeze(node));
    world.hosts.get_mut(&node).expect("a host").freeze();
}

fn apply(world: &mut World, mend: &Mend) {
    match mend {
        // It takes nothing in before it goes on, and then all is well with it.
        Mend::Heal(node) if world.hosts.get(node).is_some_and(Host::is_frozen) => {}
        Mend::Heal(node) => world.wire.change(|faults| faults.heal(*node)),
        Mend::Start(node) => {
            if std::mem::take(&mut world.hosts.get_mut(node).expect("a host").stopping) {
                world.kill(*node);
            }
            if !world.lost.contains(node) {
                world.start(*node);
            }
        }
        Mend::Thaw(node) => {
            world.wire.change(|faults| faults.heal(*node));
            world.hosts.get_mut(node).expect("a host").thaw();
        }
        Mend::Disk(node) => {
            let host = world.hosts.get_mut(node).expect("a host");
            host.set_trouble(Trouble::default());
            host.set_room(None);
        }
        Mend::Usual => {
            world.wire.set_latency(USUAL);
            world.wire.set_twice(0);
            world.wire.change(|faults| faults.lose(0));
        }
    }
}

/// A node that acts: the one that leads or another one, if it is said which; otherwise often the one that leads.
fn victim(world: &mut World, leads: Option<bool>) -> Option<NodeId> {
    let mut acting: Vec<NodeId> = world
        .hosts
        .values()
        .filter(|host| host.acts() && !host.stopping && world.registered.contains(&host.id))
        .map(|host| host.id)
        .collect();
    let leader = world.leader().filter(|leader| acting.contains(leader));
    if leads.unwrap_or_else(|| leader.is_some() && world.random.random_range(0..100) < 40) {
        return leader;
    }
    acting.retain(|node| leads.is_none() || Some(*node) != leader);
    (!acting.is_empty()).then(|| acting[world.random.random_range(0..acting.len())])
}

fn victim_but(world: &mut World, not: NodeId) -> Option<NodeId> {
    let others: Vec<NodeId> = world.registered.iter().filter(|node| **node != not).copied().collect();
    (!others.is_empty()).then(|| others[world.random.random_range(0..others.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_forty_seeds_in_a_row_each_kind_begins_a_run_in_each_of_its_ways() {
        for from in 0..1000 {
            let seen: Vec<_> = (from..from + 40).map(first).collect();
            let lacks: Vec<_> = KINDS.into_iter().flat_map(Kind::ways).filter(|way| !seen.contains(way)).collect();
            assert!(lacks.is_empty(), "seeds from {from} on lack {lacks:?}");
        }
    }
}
