//! Seeded random histories of the planner against the model of DRBD, with faults and mutants.

mod tests;

use std::time::Duration;

use quorate_storage::replicated_volume::{
    record::{MIN_SIZE_BYTES, Phase, Record, Replica, Stored},
    transition::{Proposal, Transition, TransitionError},
};

use crate::{
    fence::{FENCE_PROPOSAL, Verdict},
    model::{FILESYSTEM, Model, Writes},
    planner::Planner,
    random::Random,
    status::{Disk, Role},
    step::{Observation, Operation, Step, Want},
};

const NODES: [&str; 3] = ["a", "b", "c"];
const EVENTS: usize = 3000;
const TICK: Duration = Duration::from_millis(500);

/// One rule of the protocol that is broken, between the planner and its surroundings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    PromoteConsistent,
    AttachKeepsStandby,
    ArmIgnoresRevision,
    FenceSkipsUnchangedWrite,
    FenceIgnoresOwner,
    ReleaseWithoutKill,
    ConstantToken,
    PromoteWithoutFlush,
    NeverDiscard,
    RestoreTrustsRecord,
    FirstReadIsStale,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Task,
    Kernel,
    Deliver,
    Write,
    Tick,
    Schedule,
    Partition,
    Heal,
    StoreOutage,
    PowerCut,
    /// It ends with the next restart of the daemon, or the next move of the pod.
    Shutdown,
    DiskFailure,
    DaemonRestart,
    Administer,
}

const WEIGHTS: [(Event, usize); 14] = [
    (Event::Task, 300),
    (Event::Kernel, 150),
    (Event::Deliver, 100),
    (Event::Write, 15),
    (Event::Tick, 60),
    (Event::Schedule, 4),
    (Event::Partition, 5),
    (Event::Heal, 12),
    (Event::StoreOutage, 1),
    (Event::PowerCut, 1),
    (Event::Shutdown, 1),
    (Event::DiskFailure, 3),
    (Event::DaemonRestart, 3),
    (Event::Administer, 1),
];

struct Node {
    planner: Planner,
    want: Want,
    /// The step that is decided but has not run, so that faults fall between the two.
    planned: Option<Step>,
    /// The request that the task waits for.
    awaited: Option<usize>,
    /// The handler's call and exit code, which DRBD has yet to see.
    verdict: Option<(u64, u8)>,
    reaches_store: bool,
}

struct Request {
    id: usize,
    from: usize,
    proposal: Proposal,
}

#[derive(Debug, Default)]
struct Counts {
    failovers: usize,
    replacements: usize,
    forced: usize,
    restores: usize,
}

struct Simulation {
    random: Random,
    mutant: Option<Mutant>,
    model: Model,
    nodes: [Node; 3],
    /// Every version of the record. The last is current.
    history: Vec<Stored>,
    requests: Vec<Request>,
    serial: usize,
    now: Duration,
    next_write: Writes,
    /// Writes that a forced promotion was allowed to lose.
    forfeited: Writes,
    is_forfeiting: bool,
    has_been_mounted: bool,
    is_healed: bool,
    counts: Counts,
}

fn index_of(node: &str) -> usize {
    NODES.iter().position(|name| *name == node).unwrap()
}

impl Simulation {
    fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let record = Record::new(Replica::new("a", 1), Replica::new("b", 2), 0).unwrap();
        let node = |name| Node {
            planner: Planner::new(name),
            want: if name == "a" { Want::Serve } else { Want::Replicate },
            planned: None,
            awaited: None,
            verdict: None,
            reaches_store: true,
        };
        Self {
            random: Random(seed),
            mutant,
            model: Model::new(&NODES),
            nodes: NODES.map(node),
            history: vec![Stored { record, revision: 0 }],
            requests: Vec::new(),
            serial: 2,
            now: Duration::ZERO,
            next_write: 2,
            forfeited: 0,
            is_forfeiting: false,
            has_been_mounted: false,
            is_healed: false,
            counts: Counts::default(),
        }
    }

    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn stored(&self) -> &Stored {
        self.history.last().unwrap()
    }

    fn put(&mut self, record: Record) -> Stored {
        self.history.push(Stored { record, revision: self.stored().revision + 1 });
        self.stored().clone()
    }

    /// Commits a proposal, as a member does.
    fn commit(&mut self, from: usize, mut proposal: Proposal) -> Result<Stored, TransitionError> {
        let mut stored = self.stored().clone();
        match (self.mutant, proposal.transition) {
            (Some(Mutant::ArmIgnoresRevision), Transition::Arm) => proposal.revision = Some(stored.revision),
            (Some(Mutant::AttachKeepsStandby), Transition::Disarm) => proposal.transition = Transition::Confirm,
            (Some(Mutant::FenceIgnoresOwner), Transition::Fence) if stored.record.owner != NODES[from] => {
                return Ok(stored);
            }
            _ => {}
        }
        let record = proposal.apply(&stored, NODES[from])?;
        match proposal.transition {
            Transition::Fence if self.has(Mutant::FenceSkipsUnchangedWrite) && record == stored.record => {
                return Ok(stored);
            }
            Transition::Promote if record.owner != stored.record.owner => self.counts.failovers += 1,
            Transition::Replace => self.counts.replacements += 1,
            Transition::ForcePromote => {
                self.counts.forced += 1;
                self.is_forfeiting = true;
            }
            Transition::Arm => self.is_forfeiting = false,
            _ => {}
        }
        stored = self.put(record);
        Ok(stored)
    }

    fn observe(&self, at: usize) -> Observation {
        let mut seen = self.model.observe(at);
        if self.has(Mutant::PromoteConsistent) && seen.status.disk == Disk::Consistent {
            seen.status.disk = Disk::UpToDate;
        }
        if self.has(Mutant::ReleaseWithoutKill) && seen.status.is_suspended {
            seen.has_users = false;
        }
        seen
    }

    /// Advances a node's task by half a step: it either decides or acts.
    fn run_task(&mut self, at: usize) -> Result<(), String> {
        if self.nodes[at].awaited.is_some() {
            // The request times out, but may still commit.
            if !self.is_healed && self.random.one_in(8) {
                self.nodes[at].awaited = None;
            }
            return Ok(());
        }
        let Some(step) = self.nodes[at].planned.take() else {
            let lag = if self.is_healed { 0 } else { self.random.below(4) };
            let seen = self.observe(at);
            let node = &mut self.nodes[at];
            if node.reaches_store {
                node.planner.offer_record(&self.history[self.history.len().saturating_sub(1 + lag)]);
            }
            node.planned = Some(node.planner.next(&seen, node.want, self.now));
            if node.planner.may_start_pods(&seen, node.want) {
                self.model.start_user(at);
            }
            return self.check_kill(at, &seen);
        };
        match step {
            Step::Read if self.nodes[at].reaches_store => {
                let lag = if self.has(Mutant::FirstReadIsStale) { self.random.below(self.history.len()) } else { 0 };
                self.nodes[at].planner.read_succeeded(&self.history[self.history.len() - 1 - lag]);
            }
            Step::Commit(proposal) if self.nodes[at].reaches_store => {
                self.serial += 1;
                self.nodes[at].awaited = Some(self.serial);
                self.requests.push(Request { id: self.serial, from: at, proposal });
            }
            Step::Run(operation) => return self.run_operation(at, operation),
            _ => {}
        }
        Ok(())
    }

    fn run_operation(&mut self, at: usize, mut operation: Operation) -> Result<(), String> {
        match &mut operation {
            Operation::Format if self.has_been_mounted => return Err("a used volume was formatted".into()),
            Operation::Connect { token, .. } if self.has(Mutant::ConstantToken) => token.clear(),
            Operation::Connect { discard, .. } if self.has(Mutant::NeverDiscard) => *discard = false,
            _ => {}
        }
        let needs_consent = operation == Operation::Promote { force: false } && self.model.promotion_fences(at);
        if needs_consent && self.call_handler(at) != Verdict::Resume {
            return Ok(());
        }
        let is_skipped = operation == Operation::Flush && self.has(Mutant::PromoteWithoutFlush);
        if is_skipped || self.model.run(at, &operation).is_ok() {
            self.has_been_mounted |= operation == Operation::Mount;
            self.nodes[at].planner.run_succeeded(operation);
        }
        Ok(())
    }

    fn call_handler(&mut self, at: usize) -> Verdict {
        let answer = self.nodes[at].reaches_store.then(|| self.commit(at, FENCE_PROPOSAL));
        Verdict::from_answer(answer.as_ref())
    }

    fn deliver(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        let index = self.random.below(self.requests.len());
        let is_awaited = self.nodes[self.requests[index].from].awaited == Some(self.requests[index].id);
        // An abandoned request lingers, so that it lands long after its sender has moved on.
        if !is_awaited && !self.is_healed && !self.random.one_in(8) {
            return;
        }
        let request = self.requests.swap_remove(index);
        let answer = self.commit(request.from, request.proposal);
        let node = &mut self.nodes[request.from];
        if is_awaited {
            node.awaited = None;
            if let Ok(written) = answer {
                node.planner.commit_succeeded(request.proposal.transition, &written);
            }
        }
    }

    fn run_kernel(&mut self, at: usize, choice: usize) {
        match choice {
            0 => self.model.detect_link_loss(at),
            1 => self.model.handshake(at),
            2 => self.model.advance_resync(at),
            _ => {
                if let Some((call, code)) = self.nodes[at].verdict.take() {
                    self.model.handler_exits(at, call, code);
                } else if let Some(call) = self.model.handler_call(at) {
                    self.nodes[at].verdict = self.call_handler(at).exit_code().map(|code| (call, code));
                }
            }
        }
    }

    fn restart_daemon(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.planner = Planner::new(NODES[at]);
        node.planned = None;
        node.awaited = None;
        if node.want == Want::Shutdown {
            node.want = Want::Replicate;
        }
    }

    /// Moves the pod to a node. The old node's pod may or may not have been told to end.
    fn schedule(&mut self, to: usize) {
        for at in (0..NODES.len()).filter(|at| *at != to) {
            if self.is_healed || !self.random.one_in(4) {
                self.nodes[at].want = Want::Replicate;
                self.model.run(at, &Operation::KillUsers).unwrap();
            }
        }
        self.nodes[to].want = self.random.pick(&[Want::Serve, Want::TakeOver]);
    }

    /// Fails a disk while the other copy is current and durable. Two failures lose data.
    fn fail_disk(&mut self, at: usize) {
        let pair = self.stored().record.replicas.each_ref().map(|replica| index_of(&replica.node));
        for index in pair {
            self.model.detect_link_loss(index);
        }
        if pair.contains(&at) && pair.iter().all(|index| self.model.observe(*index).status.is_in_sync()) {
            let peer = pair[usize::from(pair[0] == at)];
            self.model.run(peer, &Operation::Flush).unwrap();
            self.model.fail_disk(at);
        }
    }

    fn administer(&mut self, at: usize) {
        let mut record = self.stored().record.clone();
        self.serial += 1;
        let is_accepted = match self.random.below(4) {
            0 => record.grow(record.size_bytes + MIN_SIZE_BYTES).is_ok(),
            1 => record.force_promotion(NODES[at]).is_ok(),
            2 => {
                let spare = Replica::new(self.random.pick(&NODES), self.serial as u64);
                record.request_replacement(NODES[at], spare).is_ok()
            }
            _ => return self.restore(),
        };
        if is_accepted {
            self.put(record);
        }
    }

    /// Restores a backup of the store. One from before a replacement would need an operator.
    fn restore(&mut self) {
        let backup = self.random.below(self.history.len());
        let mut record = self.history[backup].record.clone();
        let current = &self.stored().record;
        if record.phase != Phase::Formatted || record.replicas != current.replicas || self.is_forfeiting {
            return;
        }
        if !self.has(Mutant::RestoreTrustsRecord) {
            record.mark_restored();
        }
        self.history = vec![self.put(record)];
        self.requests.clear();
        (0..NODES.len()).for_each(|at| self.restart_daemon(at));
        self.counts.restores += 1;
    }

    fn apply(&mut self, event: Event, at: usize) -> Result<(), String> {
        match event {
            Event::Task => self.run_task(at)?,
            Event::Kernel => {
                let choice = self.random.below(4);
                self.run_kernel(at, choice);
            }
            Event::Deliver => self.deliver(),
            Event::Write if self.model.observe(at).has_users => {
                self.model.write(at, self.next_write);
                self.next_write <<= 1;
            }
            Event::Write => {}
            Event::Tick => self.now += TICK,
            Event::Schedule => self.schedule(at),
            Event::Partition => {
                self.model.set_cut_off(at, true);
                self.nodes[at].reaches_store = self.random.one_in(2);
            }
            Event::Heal => {
                self.model.set_cut_off(at, false);
                self.nodes[at].reaches_store = true;
            }
            Event::StoreOutage => self.nodes.iter_mut().for_each(|node| node.reaches_store = false),
            Event::PowerCut => {
                self.model.cut_power(at);
                self.nodes[at].verdict = None;
                self.restart_daemon(at);
            }
            Event::Shutdown => self.nodes[at].want = Want::Shutdown,
            Event::DiskFailure => self.fail_disk(at),
            Event::DaemonRestart => self.restart_daemon(at),
            Event::Administer => self.administer(at),
        }
        self.check()
    }

    /// Checks that every copy that may serve without force has every acknowledged write, and that only the owner
    /// can acknowledge one alone.
    fn check(&mut self) -> Result<(), String> {
        if self.is_forfeiting {
            self.forfeited = self.model.acknowledged();
        }
        let required = self.model.acknowledged() & !self.forfeited;
        let record = &self.stored().record;
        for (at, name) in NODES.into_iter().enumerate() {
            let seen = self.model.observe(at);
            let is_listed = record.replica(name).is_some_and(|replica| Some(replica.generation) == seen.generation);
            let is_entitled = is_listed && record.phase == Phase::Formatted && (record.owner == name || record.standby);
            if is_entitled && seen.status.disk == Disk::UpToDate && required & !self.model.contents(at) != 0 {
                return Err(format!("{name} lacks an acknowledged write: {seen:?} {record:?}"));
            }
            let status = &seen.status;
            let is_writable = status.role == Role::Primary && !status.is_suspended && status.disk == Disk::UpToDate;
            // A forced promotion does not wait for the old primary, and a restored record may name either node.
            let is_deposed = record.owner != name && record.phase == Phase::Formatted && self.counts.forced == 0;
            if is_deposed && is_writable && !status.connection.is_established() {
                return Err(format!("{name} is deposed, and can write alone: {seen:?} {record:?}"));
            }
        }
        Ok(())
    }

    /// Checks that a node does not plan to kill pods that may continue, as after a restart of its daemon.
    fn check_kill(&self, at: usize, seen: &Observation) -> Result<(), String> {
        let record = &self.stored().record;
        let is_entitled = record.owner == NODES[at] && record.phase == Phase::Formatted;
        let is_working = !seen.status.is_suspended && seen.status.disk == Disk::UpToDate;
        let stays_up = self.nodes[at].want != Want::Shutdown;
        if is_entitled && is_working && stays_up && self.nodes[at].planned == Some(Step::Run(Operation::KillUsers)) {
            return Err(format!("{} kills pods that may continue: {seen:?} {record:?}", NODES[at]));
        }
        Ok(())
    }

    /// Runs every part fairly and without faults, until `is_done`.
    fn settle(&mut self, goal: &str, is_done: impl Fn(&mut Self) -> bool) -> Result<(), String> {
        self.is_healed = true;
        for _ in 0..400 {
            for at in 0..NODES.len() {
                for event in [Event::Heal, Event::Task, Event::Deliver] {
                    self.apply(event, at)?;
                }
                (0..4).for_each(|choice| self.run_kernel(at, choice));
            }
            self.now += TICK;
            if is_done(self) {
                return Ok(());
            }
        }
        Err(format!("never {goal}: {:?} {:?}", self.stored(), [0, 1, 2].map(|at| self.model.observe(at))))
    }

    /// Places the pod as the controller does, and returns whether nothing is left to do.
    fn is_serving(&mut self) -> bool {
        let record = self.stored().record.clone();
        let owner = index_of(&record.owner);
        let seen = self.model.observe(owner);
        let has_failed = seen.status.role == Role::Primary && seen.status.disk == Disk::Diskless;
        let is_given_up = record.replacement.as_ref().is_some_and(|replacement| replacement.lost == record.owner);
        if has_failed || is_given_up {
            self.schedule(index_of(&record.peer(&record.owner).node));
        } else {
            self.schedule(owner);
        }
        // A copy that was forced before it had received the file system has nothing to mount.
        if self.counts.forced > 0 && seen.status.is_in_sync() && self.model.contents(owner) & FILESYSTEM == 0 {
            return true;
        }
        let is_finished = record.capacity_bytes == record.size_bytes && record.replacement.is_none();
        seen.has_users && seen.status.is_in_sync() && record.standby && is_finished && record.retired.is_empty()
    }

    fn run(&mut self) -> Result<(), String> {
        // Each seed has its own mix, so that some histories are calm and others dwell on one fault.
        let mut events = Vec::new();
        for (event, weight) in WEIGHTS {
            let factor = if weight > 10 { self.random.pick(&[1, 2, 4]) } else { self.random.pick(&[0, 1, 4]) };
            events.extend(std::iter::repeat_n(event, weight * factor));
        }
        for _ in 0..EVENTS {
            let (event, at) = (self.random.pick(&events), self.random.below(NODES.len()));
            self.apply(event, at)?;
        }
        self.settle("served", Self::is_serving)?;

        let mut record = self.stored().record.clone();
        record.delete();
        self.put(record);
        self.settle("deleted", |simulation| {
            let is_clean = |at| simulation.model.observe(at) == Observation::default();
            simulation.stored().record.is_deleted() && (0..NODES.len()).all(is_clean)
        })
    }
}
