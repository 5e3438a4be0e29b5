//! Runs the protocol's real decisions on a model of a primary, a standby node and the store, in steps of a second.
//!
//! Links are cut, messages arrive late, machines lose power, daemons die or restart, the primary's clock drifts, releases
//! replace the data, and the store is restored. Each [`Mutant`] breaks one duty of the code around the decisions.

use std::time::Duration;

use proptest::prelude::ProptestConfig;
use quorate_proto::{clock::Instant, random::Random as _, testing::SeededRandom};

use super::{
    Arming, ArmingState, FAILOVER_DELAY, Grant, GrantorMemory, LEASE, LeaseGrantor, LeaseHolder, LeaseRequest,
    PrimaryStep, PrimaryView, RENEWAL_INTERVAL, StandbyView, Transition,
};

const SEEDS: u64 = 20_000;

/// The seconds with faults, and those after which one node must serve again.
const FAULTY: u64 = 900;
const CALM: u64 = 400;

/// The seconds that must lie between the primary's last packet and a takeover. The slowest clock stretches the lease to 23.
const MARGIN: u64 = 7;

/// The seconds after which the leader takes a silent primary for lost.
const NODE_TIMEOUT: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    BootForgetsGuard,
    NoWaitAfterRestart,
    GrantsWhileTakingOver,
    LeaseCountsFromAnswer,
    TakesOldDisarming,
    DisarmsWithoutCommit,
    DaemonFences,
    LeaseWithoutMargin,
    RestoreKeepsArming,
}

#[derive(Debug, Clone, Copy)]
enum Link {
    Between,
    PrimaryToStore,
    StandbyToStore,
}

/// `life` names the process of a daemon, whose successor gets none of its answers.
#[derive(Debug, Clone, Copy)]
enum Message {
    Request { life: u64, request: LeaseRequest, at: Instant },
    Grant { life: u64, request: LeaseRequest, at: Instant, grant: Grant },
    Proposal(Transition),
    ToPrimary(Snapshot),
    ToStandby(Snapshot),
}

#[derive(Debug, Clone, Copy, Default)]
struct Snapshot {
    revision: u64,
    arming: Arming,
    is_primary_ready: bool,
    /// Whether a release has replaced the data, and the copy has not caught up.
    lacks_copy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Condition {
    #[default]
    Running,
    /// The daemon stops in an orderly way, until this second.
    Stopping(u64),
    Dead,
    Off,
}

#[derive(Debug, Default)]
struct Machine {
    condition: Condition,
    life: u64,
    snapshot: Snapshot,
}

impl Machine {
    const fn has_daemon(&self) -> bool {
        matches!(self.condition, Condition::Running | Condition::Stopping(_))
    }

    fn is_stopping(&self) -> bool {
        self.condition != Condition::Running
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    PrimaryServes,
    StandbyServes,
    TwoWriters,
    NobodyServes,
}

struct World {
    random: SeededRandom,
    mutant: Option<Mutant>,
    second: u64,
    /// The milliseconds that the primary's clock counts in a second.
    rate: u64,
    is_cut: [bool; 3],
    mail: Vec<(u64, Message)>,
    store: Snapshot,
    backup: Arming,
    primary_heard_at: u64,
    primary: Machine,
    holder: LeaseHolder,
    guard: Option<u64>,
    /// The end of the lease in the kernel, while that has a fence.
    fence: Option<Instant>,
    standby: Machine,
    grantor: LeaseGrantor,
}

impl World {
    fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let random = SeededRandom::new(seed);
        Self {
            rate: 900 + random.number() % 201,
            random,
            mutant,
            second: 0,
            is_cut: [false; 3],
            mail: Vec::new(),
            store: Snapshot::default(),
            backup: Arming::default(),
            primary_heard_at: 0,
            primary: Machine::default(),
            holder: LeaseHolder::default(),
            guard: None,
            fence: None,
            standby: Machine::default(),
            grantor: LeaseGrantor::new(GrantorMemory::default(), Instant::default()),
        }
    }

    /// Runs to the end. `disturb` is called at the start of each second with faults.
    fn run(mut self, disturb: impl Fn(&mut Self)) -> Outcome {
        let mut sent_at = None;
        for second in 0..FAULTY + CALM {
            self.second = second;
            if second < FAULTY {
                disturb(&mut self);
            } else {
                self.repair();
            }
            self.step_store();
            self.step_primary();
            self.step_standby();
            while let Some(due) = self.mail.iter().position(|(due, _)| *due <= second) {
                let (_, message) = self.mail.remove(due);
                self.deliver(message);
            }
            sent_at = self.can_primary_send().then_some(second).or(sent_at);
            let was_sending = sent_at.is_some_and(|sent_at| second < sent_at + MARGIN);
            if self.store.arming.state == ArmingState::TakenOver && was_sending {
                return Outcome::TwoWriters;
            }
        }
        match self.store.arming.state {
            ArmingState::TakenOver => Outcome::StandbyServes,
            ArmingState::Armed if self.can_primary_send() => Outcome::PrimaryServes,
            ArmingState::Armed | ArmingState::Disarmed => Outcome::NobodyServes,
        }
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn happens(&self, per_thousand: u64) -> bool {
        self.second < FAULTY && self.random.number() % 1000 < per_thousand
    }

    const fn primary_now(&self) -> Instant {
        Instant(Duration::from_millis(self.second * self.rate))
    }

    const fn standby_now(&self) -> Instant {
        Instant(Duration::from_secs(self.second))
    }

    fn can_primary_send(&self) -> bool {
        let is_open = self.fence.is_none_or(|end| self.primary_now() < end);
        self.primary.condition != Condition::Off
            && (is_open || self.is(Mutant::DaemonFences) && !self.primary.has_daemon())
    }

    fn disturb_at_random(&mut self) {
        self.is_cut = self.is_cut.map(|is_cut| is_cut ^ self.happens(if is_cut { 15 } else { 8 }));
        let [primary, standby] = [self.primary.condition, self.standby.condition].map(|condition| match condition {
            _ if self.happens(3) => Condition::Off,
            Condition::Running if self.happens(3) => Condition::Dead,
            Condition::Running if self.happens(2) => Condition::Stopping(self.second + 3),
            Condition::Stopping(end) if end <= self.second => Condition::Dead,
            Condition::Dead | Condition::Off if self.happens(40) => Condition::Running,
            condition => condition,
        });
        self.set_conditions(primary, standby);
        // The failover of a takeover has moved the data, which a restored store finds out before any pod starts.
        if self.store.arming.state == ArmingState::TakenOver {
            return;
        }
        if self.happens(2) {
            (self.store.arming, self.store.lacks_copy) = (self.store.arming.reset(), true);
        } else if self.happens(5) {
            self.backup = self.store.arming;
        } else if self.happens(2) {
            self.restore_store();
        }
    }

    /// Every node rejoins a restored store with a new process and without its snapshot, and no proposal reaches it.
    fn restore_store(&mut self) {
        self.store.arming = if self.is(Mutant::RestoreKeepsArming) { self.backup } else { self.backup.reset() };
        self.mail.clear();
        (self.primary.snapshot, self.standby.snapshot) = (self.store, self.store);
        let stop = |machine: &Machine| if machine.has_daemon() { Condition::Dead } else { machine.condition };
        self.set_conditions(stop(&self.primary), stop(&self.standby));
    }

    fn repair(&mut self) {
        self.is_cut = [false; 3];
        self.set_conditions(Condition::Running, Condition::Running);
    }

    fn set_conditions(&mut self, primary: Condition, standby: Condition) {
        if primary == Condition::Running && self.primary.condition != primary {
            (self.holder, self.primary.life) = (LeaseHolder::default(), self.primary.life + 1);
            if self.primary.condition == Condition::Off {
                self.fence = self.guard.filter(|_| !self.is(Mutant::BootForgetsGuard)).map(|_| Instant::default());
            }
        }
        if standby == Condition::Running && self.standby.condition != standby {
            let start = if self.is(Mutant::NoWaitAfterRestart) { Instant::default() } else { self.standby_now() };
            self.grantor = LeaseGrantor::new(self.grantor.memory, start);
        }
        (self.primary.condition, self.standby.condition) = (primary, standby);
    }

    fn send(&mut self, link: Link, message: Message) {
        let delay = if self.happens(70) { 1 + self.random.number() % 120 } else { 0 };
        if !self.is_cut[link as usize] {
            self.mail.push((self.second + delay, message));
        }
    }

    fn step_store(&mut self) {
        if self.primary.has_daemon() && !self.is_cut[Link::PrimaryToStore as usize] {
            self.primary_heard_at = self.second;
        }
        self.store.is_primary_ready = self.second < self.primary_heard_at + NODE_TIMEOUT;
        self.store.lacks_copy &= self.happens(900);
        self.store.revision += 1;
        self.send(Link::PrimaryToStore, Message::ToPrimary(self.store));
        self.send(Link::StandbyToStore, Message::ToStandby(self.store));
    }

    fn step_primary(&mut self) {
        if !self.primary.has_daemon() {
            return;
        }
        let (now, Snapshot { arming, lacks_copy, .. }) = (self.primary_now(), self.primary.snapshot);
        let view = PrimaryView {
            arming,
            guard: self.guard,
            wants_failover: !lacks_copy && !self.primary.is_stopping(),
            has_quorum: !self.is_cut[Link::PrimaryToStore as usize],
        };
        if self.second.is_multiple_of(RENEWAL_INTERVAL.as_secs()) || self.primary.is_stopping() {
            self.send(Link::Between, Message::Request { life: self.primary.life, request: view.request(), at: now });
        }
        match self.holder.step(view, now) {
            Some(PrimaryStep::Guard(serial)) => {
                (self.guard, self.fence) = (Some(serial), Some(self.holder.lease_end(serial).unwrap_or_default()));
            }
            Some(PrimaryStep::Unguard) => (self.guard, self.fence) = (None, None),
            Some(PrimaryStep::Propose(transition)) => {
                self.send(Link::PrimaryToStore, Message::Proposal(transition));
                let looks_disarmed = self.is(Mutant::TakesOldDisarming) && arming.state == ArmingState::Disarmed;
                if matches!(transition, Transition::Disarm(_))
                    && (looks_disarmed || self.is(Mutant::DisarmsWithoutCommit))
                {
                    (self.guard, self.fence) = (None, None);
                }
            }
            None => {}
        }
    }

    fn step_standby(&mut self) {
        let Snapshot { arming, is_primary_ready, lacks_copy, .. } = self.standby.snapshot;
        let view = StandbyView {
            arming,
            delay: (!lacks_copy).then_some(FAILOVER_DELAY),
            is_primary_ready,
            has_quorum: !self.is_cut[Link::StandbyToStore as usize],
            is_stopping: self.standby.is_stopping(),
        };
        let now = self.standby_now();
        if let Some(transition) = self.standby.has_daemon().then(|| self.grantor.step(view, now)).flatten() {
            self.send(Link::StandbyToStore, Message::Proposal(transition));
        }
    }

    fn deliver(&mut self, message: Message) {
        let is_newer = |snapshot: Snapshot, machine: &Machine| {
            machine.has_daemon() && snapshot.revision > machine.snapshot.revision
        };
        match message {
            Message::Request { life, request, at } if self.standby.has_daemon() => {
                if self.is(Mutant::GrantsWhileTakingOver) {
                    self.grantor.memory.revoked = 0;
                }
                if let Some(grant) = self.grantor.answer(request, true, self.standby.is_stopping(), self.standby_now())
                {
                    self.send(Link::Between, Message::Grant { life, request, at, grant });
                }
            }
            Message::Grant { life, request, at, grant } if self.primary.has_daemon() && life == self.primary.life => {
                let start = match self.mutant {
                    Some(Mutant::LeaseCountsFromAnswer) => self.primary_now(),
                    Some(Mutant::LeaseWithoutMargin) => at + LEASE / 4,
                    _ => at,
                };
                self.holder.record_grant(request, start, grant);
                // A late answer must not shorten the lease, just as it cannot follow a newer one on a real stream.
                self.fence = self.fence.max(self.guard.and_then(|serial| self.holder.lease_end(serial)));
            }
            Message::Proposal(transition) => {
                self.store.arming = self.store.arming.after(transition).unwrap_or(self.store.arming);
            }
            Message::ToPrimary(snapshot) if is_newer(snapshot, &self.primary) => self.primary.snapshot = snapshot,
            Message::ToStandby(snapshot) if is_newer(snapshot, &self.standby) => self.standby.snapshot = snapshot,
            _ => {}
        }
    }
}

#[test]
fn one_node_serves_at_a_time_and_one_serves_in_the_end() {
    // A build without optimisation lowers the properties' 256 cases, and these with them.
    let seeds = SEEDS * u64::from(ProptestConfig::default().cases) / 256;
    let mut takeovers = 0;
    for seed in 0..seeds {
        let outcome = World::new(seed, None).run(World::disturb_at_random);
        assert!(matches!(outcome, Outcome::PrimaryServes | Outcome::StandbyServes), "seed {seed}: {outcome:?}");
        takeovers += u64::from(outcome == Outcome::StandbyServes);
    }
    assert!(takeovers > seeds / 20, "only {takeovers} runs had a takeover");
}

#[test]
fn every_mutant_has_two_writers() {
    use Mutant::*;
    let of_fence = [BootForgetsGuard, DaemonFences, LeaseCountsFromAnswer, LeaseWithoutMargin];
    let of_record =
        [NoWaitAfterRestart, GrantsWhileTakingOver, TakesOldDisarming, DisarmsWithoutCommit, RestoreKeepsArming];
    let is_caught = |mutant: Mutant| {
        (0..SEEDS).any(|seed| World::new(seed, Some(mutant)).run(World::disturb_at_random) == Outcome::TwoWriters)
    };
    let missed: Vec<Mutant> = of_fence.into_iter().chain(of_record).filter(|mutant| !is_caught(*mutant)).collect();
    assert_eq!(missed, []);
}

#[test]
fn only_a_lost_primary_causes_a_takeover() {
    use Condition::*;
    let outcome = |disturb: fn(&mut World)| {
        World::new(1, None).run(|world| {
            if world.second >= 300 {
                disturb(world);
            }
        })
    };
    assert_eq!(outcome(|world| world.set_conditions(Off, Running)), Outcome::StandbyServes);
    assert_eq!(outcome(|world| world.is_cut = [true, true, false]), Outcome::StandbyServes);

    let orderly_stop =
        |world: &mut World| world.set_conditions(if world.second < 303 { Stopping(303) } else { Dead }, Running);
    let power_cut_of_site = |world: &mut World| {
        let back_at = |second| if world.second < second { Off } else { Running };
        world.set_conditions(back_at(550), back_at(400));
    };
    let flapping = |world: &mut World| world.is_cut = [world.second % 20 < 10, world.second % 20 < 10, false];
    for harmless in [orderly_stop, power_cut_of_site, flapping] {
        assert_eq!(outcome(harmless), Outcome::PrimaryServes);
    }
}

#[test]
fn primary_keeps_serving_without_its_standby_or_without_the_quorum() {
    for cut in [[true, false, true], [false, true, true]] {
        let outcome = World::new(1, None).run(|world| {
            world.is_cut = if world.second >= 300 { cut } else { [false; 3] };
            assert!(world.second < 300 || world.can_primary_send(), "{cut:?} at {}", world.second);
        });
        assert_eq!(outcome, Outcome::PrimaryServes);
    }
}
