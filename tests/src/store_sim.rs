//! Deterministic simulator for the store.
//!
//! Runs several stores on one thread from one seed. Each store has a host with its own clock and
//! disk. Concurrent clients write, read and watch while network, disk, clock, process and
//! membership faults are injected at random times. The simulator then heals all faults and checks
//! every response against the committed history.
//!
//! ```text
//! tick: inject faults ─► deliver messages ─► step clients and watchers ─► run hosts ─► check statuses
//! ```
//!
//! Invariant: a seed produces the same run in every process, because hosts run sequentially and all
//! randomness derives from the seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hash as _,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::{
    ids::NodeId,
    kv::{
        range::KeyRange,
        txn::Revision,
        watch::{WatchFrom, WatchSpec},
    },
    random::Random as _,
};
use quorate_raft::{
    LogLimits, MemoryEngine, MessagePriority, Retention, Status, Timing,
    membership::{Policy, RegisteredNode, Step, plan},
    testing::durability::{AppliedEntry, Invariants},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use self::{
    client::{Client, Recorder},
    faults::FaultInjector,
    history::{ClientAction, Operation, RangeWatchHistory, WatchHistory, WriteResult},
    host::StoreHost,
    lease_client::LeaseClient,
    network::{Body, Message, StoreNetwork},
    raft_invariants::StatusObserver,
    watcher::{Audit, Watcher},
};
use crate::sim::clock::SimRandom;

pub mod check;
mod client;
mod disk_rollback;
mod duplicate_identity;
mod faults;
pub mod history;
mod host;
mod lease_client;
mod network;
mod raft_invariants;
mod report;
mod watcher;

pub use report::SimReport;

/// Length of a tick, in milliseconds.
const TICK_MILLIS: u64 = 5;
/// Length of the fault injection phase: 30 seconds.
const FAULT_TICKS: u64 = 6_000;
/// Time allowed for the stores to converge and serve after all faults are healed: 15 seconds with
/// the fastest timing profile.
const RECOVERY_TICKS: u64 = 3_000;
/// Time for the leader to learn the free space of all disks after healing. Disks are polled every
/// second.
const DISK_REPORT_TICKS: u64 = 300;
/// Time for an election to follow a failed leadership transfer, with the fastest timing.
const TRANSFER_TICKS: u64 = 300;
/// Number of read and write clients.
const CLIENTS: usize = 5;
/// Number of lease clients.
const LEASE_CLIENTS: u64 = 2;
/// Interval between runs of the membership planner.
const PLAN_INTERVAL_TICKS: u64 = 60;
/// Interval between durability checks.
const DURABILITY_CHECK_TICKS: u64 = 7;
/// Coverage point that every run must reach, in addition to a write.
const FAULT_TOOK_EFFECT: &str = "a fault took effect";

/// The hosts, the network and the recorded state of one run.
struct StoreSim {
    random: StdRng,
    seeds: SimRandom,
    network: Arc<StoreNetwork>,
    hosts: BTreeMap<NodeId, StoreHost>,
    /// The desired members of the cluster.
    registered: BTreeSet<NodeId>,
    /// Whether a membership change is in flight.
    planning: Arc<AtomicBool>,
    recorder: Recorder,
    audit: Arc<Mutex<Audit>>,
    observed: StatusObserver,
    invariants: Invariants,
    /// The applied entries observed so far, by log index.
    applied: BTreeMap<u64, AppliedEntry>,
    coverage: BTreeSet<&'static str>,
    violations: Vec<String>,
    limits: LogLimits,
    retention: Retention,
    nodes: u64,
    /// Nodes whose disk was lost.
    lost: BTreeSet<NodeId>,
    /// Whether two hosts have the same node ID, or did until recently. It is then undefined which
    /// disk belongs to the node.
    duplicate_identity: bool,
    /// Largest factor by which any node has slowed its election timing relative to the fastest
    /// profile.
    timing_factor: u64,
    /// The latest term whose leader was told to transfer its leadership.
    transfer_term: Option<u64>,
    /// The node that votes but must not lead, if this seed has one.
    witness: Option<NodeId>,
}

/// Runs the simulation for one seed.
///
/// # Panics
/// If the simulator itself fails.
#[must_use]
pub fn run(seed: u64) -> SimReport {
    crate::seeds::init_logging();
    let mut world = StoreSim::new(seed);
    world.bootstrap();
    world.witness = world.registered.last().copied().filter(|_| seed % 8 == 7 && world.registered.len() >= 3);
    let mut workload = Workload::new(&mut world);
    let mut faults = FaultInjector::new(seed, world.now(), &mut world.random);
    let end = world.now() + FAULT_TICKS;
    while (world.now() < end || faults.must_continue(world.now()))
        && world.violations.is_empty()
        && world.observed.violations.is_empty()
    {
        faults.step(&mut world);
        world.step_clients(&mut workload, true);
        world.tick();
    }
    faults.heal_all(&mut world);
    world.check_recovery(&mut workload);
    if workload.watchers.iter().any(|watcher| watcher.resumptions > 3) {
        world.coverage.insert("a watch was resumed on other nodes");
    }
    world.report()
}

/// All clients of the stores.
struct Workload {
    clients: Vec<Client>,
    lease_clients: Vec<LeaseClient>,
    watchers: Vec<Watcher>,
}

impl Workload {
    fn new(world: &mut StoreSim) -> Self {
        let recorder = &world.recorder;
        let mut watchers = vec![Watcher::new(Revision(0), recorder), Watcher::new(Revision(25), recorder)];
        for _ in 0..3 {
            let range = match world.random.random_range(0..3) {
                0 => KeyRange::all(),
                1 => KeyRange::prefix(client::PREFIX).expect("valid key range"),
                _ => KeyRange::key(&client::random_key(&mut world.random)),
            };
            let from = match world.random.random_range(0..4) {
                0 => WatchFrom::Now,
                _ => WatchFrom::After(Revision(world.random.random_range(0..50))),
            };
            let filters = world.random.random_range(0..6);
            let spec = WatchSpec {
                no_puts: filters == 0,
                no_deletes: filters == 1,
                previous: world.random.random_range(0..2) == 0,
                progress_millis: Some(world.random.random_range(50..1000)),
                ..WatchSpec::new(range, from)
            };
            watchers.push(Watcher::range(spec, recorder));
        }
        Self {
            clients: (0..CLIENTS).map(Client::new).collect(),
            lease_clients: (0..LEASE_CLIENTS).map(LeaseClient::new).collect(),
            watchers,
        }
    }
}

impl StoreSim {
    fn new(seed: u64) -> Self {
        let seeds = SimRandom::new(seed);
        let mut random = StdRng::seed_from_u64(seeds.number());
        let limits = match random.random_range(0..3) {
            0 => LogLimits { bytes: u64::MAX, entries: 30, retained_entries: 3 },
            1 => LogLimits { bytes: 20_000, entries: 400, retained_entries: 40 },
            _ => LogLimits::default(),
        };
        let retention = match random.random_range(0..3) {
            0 => Retention {
                time: Duration::from_secs(2),
                revisions: random.random_range(1..60),
                ..Retention::default()
            },
            _ => Retention::default(),
        };
        Self {
            network: Arc::new(StoreNetwork::new(seeds.number())),
            random,
            seeds,
            hosts: BTreeMap::new(),
            registered: BTreeSet::new(),
            planning: Arc::default(),
            recorder: Recorder { history: Arc::default(), tick: Arc::new(AtomicU64::new(1)) },
            audit: Arc::default(),
            observed: StatusObserver::default(),
            invariants: Invariants::default(),
            applied: BTreeMap::new(),
            coverage: BTreeSet::new(),
            violations: Vec::new(),
            limits,
            retention,
            nodes: 0,
            lost: BTreeSet::new(),
            duplicate_identity: false,
            timing_factor: 1,
            transfer_term: None,
            witness: None,
        }
    }

    fn now(&self) -> u64 {
        self.recorder.now()
    }

    /// Logs an event and records it as a coverage point.
    fn record_event(&mut self, description: &'static str, node: NodeId) {
        tracing::info!(tick = self.now(), %node, "{description}");
        self.coverage.insert(description);
    }

    /// Returns whether a fault took effect, by stopping a host or by affecting a message.
    fn fault_took_effect(&self) -> bool {
        self.coverage.contains(FAULT_TOOK_EFFECT) || self.network.fault_took_effect()
    }

    /// Adds a host and registers its node as a desired member.
    fn add_host(&mut self) -> NodeId {
        self.nodes += 1;
        let node = NodeId(u128::from(self.nodes));
        let drift = self.random.random_range(-100..100);
        self.hosts.insert(node, StoreHost::new(node, drift, self.limits, self.retention));
        self.registered.insert(node);
        self.start(node);
        node
    }

    /// Starts a copy of a node's disk on another host, under the same node ID. From then on,
    /// neither disk counts as the node's.
    fn start_duplicate(&mut self, node: NodeId, disk: MemoryEngine) -> NodeId {
        self.nodes += 1;
        let second = NodeId(u128::from(self.nodes));
        let drift = self.random.random_range(-100..100);
        let mut host = StoreHost::new(second, drift, self.limits, self.retention);
        (host.node, host.disk) = (node, disk);
        self.lose_disk(node);
        self.hosts.insert(second, host);
        self.duplicate_identity = true;
        self.network.set_duplicate_hosts(Some((node, second)));
        self.start(second);
        second
    }

    /// Excludes a node's disk from further durability checks. It is checked one last time, because
    /// other nodes may rely on its most recent vote.
    fn lose_disk(&mut self, node: NodeId) {
        self.check_durable();
        self.lost.insert(node);
    }

    /// Powers a host on.
    fn start(&mut self, node: NodeId) {
        let seed = self.seeds.number();
        let host = self.hosts.get_mut(&node).expect("unknown host");
        if host.running.is_some() {
            return;
        }
        match host.start(&self.network, seed) {
            Ok(()) => {
                if let Some(running) = &host.running {
                    watcher::spawn_auditor(host, running, &self.audit, &self.recorder);
                }
            }
            Err(_) if host.sync_fault_persists => {
                self.record_event("a store failed to start because its syncs still failed", node);
            }
            Err(error) => {
                self.violations.push(format!("tick {}: {node} failed to start: {error}", self.recorder.now()));
            }
        }
    }

    /// Cuts a host's power and notifies the other hosts of the broken connections.
    fn kill(&mut self, node: NodeId) {
        let host = self.hosts.get_mut(&node).expect("unknown host");
        let unsynced = host.disk.unsynced();
        if host.running.is_some() {
            self.coverage.insert(FAULT_TOOK_EFFECT);
            if unsynced > 0 {
                self.coverage.insert("unsynced writes were lost");
            }
        }
        let [log, state] = [(); 2].map(|()| self.random.random_range(0..=unsynced));
        host.kill(log, state);
        for other in self.hosts.values().filter(|other| other.id != node) {
            if let Some(running) = &other.running {
                running.deliver(Message { from: node, to: other.id, body: Body::Broken });
            }
        }
    }

    /// Bootstraps the cluster on one node and joins the others.
    fn bootstrap(&mut self) {
        let first = self.add_host();
        let running = self.hosts[&first].running.as_ref().expect("the first host failed to start");
        let store = running.store.clone();
        running.tasks.spawn_on(async move { drop(store.initialize().await) }, running.runtime.handle());
        let count = [3, 3, 3, 4, 5, 5][self.random.random_range(0..6)];
        for _ in 1..count {
            self.add_host();
        }
        let voters = if count % 2 == 0 { count - 1 } else { count };
        for _ in 0..RECOVERY_TICKS {
            self.tick();
            let status =
                |host: &StoreHost| host.running.as_ref().map(|running| running.store.status().borrow().clone());
            let voting = |host: &StoreHost| {
                status(host).is_some_and(|status| status.members.iter().filter(|member| member.voter).count() == voters)
            };
            if self.hosts.values().all(voting) {
                return;
            }
        }
        self.violations.push("the cluster never came up".to_owned());
    }

    /// Advances all clients by one step. They start new operations only if `more` is set.
    fn step_clients(&mut self, workload: &mut Workload, more: bool) {
        let hosts: Vec<&StoreHost> =
            self.hosts.values().filter(|host| host.running.is_some() && self.registered.contains(&host.node)).collect();
        let targets = if more { &hosts[..] } else { &[] };
        for client in workload.clients.iter_mut().filter(|client| more || client.is_waiting()) {
            if client.step(targets, &self.recorder, &mut self.random) {
                self.coverage.insert("a request was retried");
            }
        }
        for holder in &mut workload.lease_clients {
            holder.step(targets, &self.recorder, &mut self.random);
        }
        for watcher in &mut workload.watchers {
            watcher.step(&hosts, &self.recorder, &mut self.random, more);
        }
    }

    /// Runs one tick.
    fn tick(&mut self) {
        let now = self.recorder.tick.fetch_add(1, Ordering::Relaxed) + 1;
        for message in self.network.take_due(now * TICK_MILLIS * 1000) {
            self.deliver(now, message);
        }
        if now.is_multiple_of(PLAN_INTERVAL_TICKS) {
            self.plan();
        }
        if now.is_multiple_of(DURABILITY_CHECK_TICKS) {
            self.check_durable();
        }
        for host in self.hosts.values_mut() {
            host.run(TICK_MILLIS);
            let Some(running) = host.running.as_ref().filter(|_| !host.is_frozen()) else { continue };
            let status = running.store.status().borrow().clone();
            self.observed.observe(now, host.id, host.incarnation, &status);
            let factor = running.store.timing().heartbeat.as_millis() / Timing::SIMULATED.heartbeat.as_millis();
            if factor > 1 {
                self.coverage.insert("elections became slower");
                self.timing_factor = self.timing_factor.max(factor as u64);
            }
        }
        if !self.is_healthy() {
            self.observed.timeline.record_fault(now);
        }
    }

    /// Returns whether the network and all hosts that can still run are free of faults.
    fn is_healthy(&self) -> bool {
        self.network.is_healthy() && self.hosts.values().all(|host| host.is_healthy() || self.lost.contains(&host.id))
    }

    /// Checks durability. Raft's invariants must hold on all disks, no two nodes may apply
    /// different entries at one index, and every applied entry must be on a majority of the voters'
    /// disks.
    fn check_durable(&mut self) {
        if self.duplicate_identity {
            return;
        }
        // The contents of a lost disk are unknown, so its last observed state is used.
        let intact = self.hosts.values().filter(|host| !self.lost.contains(&host.id));
        let violations = self.invariants.check(intact.map(|host| (host.id, host.lifecycle_id(), &host.disk)));
        let tick = self.now();
        self.violations.extend(violations.into_iter().map(|description| format!("tick {tick}: {description}")));
        let applied = self.hosts.values().filter_map(|host| Some((host.id, AppliedEntry::from_disk(&host.disk)?)));
        let applied: Vec<(NodeId, AppliedEntry)> = applied.collect();
        for (node, applied) in &applied {
            let known = self.applied.entry(applied.index()).or_insert_with(|| applied.clone());
            if *known != *applied {
                self.violations
                    .push(format!("tick {tick}: {node} applied {applied:?}, but another node applied {known:?}"));
            }
        }
        let Some((_, applied)) = applied.into_iter().max_by_key(|(_, applied)| applied.index()) else { return };
        // The contents of a lost disk are unknown.
        if applied.voters.iter().any(|voter| self.lost.contains(voter)) {
            return;
        }
        let has = |voter: &&NodeId| self.hosts.get(*voter).is_some_and(|host| applied.is_durable_on(&host.disk));
        let having = applied.voters.iter().filter(has).count();
        if having <= applied.voters.len() / 2 {
            let (tick, index, voters) = (self.now(), applied.index(), applied.voters.len());
            self.violations
                .push(format!("tick {tick}: entry {index} is applied but durable on only {having} of {voters} voters"));
        }
    }

    fn deliver(&mut self, now: u64, message: Message) {
        let Message { from, to, body } = &message;
        let bytes = match body {
            Body::Request { bytes, .. } | Body::Response { bytes, .. } | Body::Frame { bytes, .. } => &bytes[..],
            _ => &[],
        };
        (now, from, to, bytes).hash(&mut self.observed.trace);
        if let Body::Request { urgency: MessagePriority::Bulk, .. } = body {
            self.coverage.insert("a Raft snapshot was sent");
        }
        match self.hosts.get(to).and_then(|host| host.running.as_ref()) {
            Some(running) => running.deliver(message),
            None => {
                if let Some(running) = self.hosts.get(from).and_then(|host| host.running.as_ref()) {
                    running.deliver(Message { from: *to, to: *from, body: Body::Broken });
                }
            }
        }
    }

    /// Runs the membership planner's next step on the leader.
    fn plan(&mut self) {
        let policy =
            Policy { max_voters: 5, promote_after: Duration::from_millis(500), replace_after: Duration::from_secs(4) };
        let registration =
            |node| RegisteredNode { may_vote: true, may_lead: Some(node) != self.witness, zone: String::new() };
        let registered: BTreeMap<_, _> = self.registered.iter().map(|node| (*node, registration(*node))).collect();
        for host in self.hosts.values().filter(|host| host.is_active()) {
            let Some(running) = &host.running else { continue };
            // Enter the host's runtime, because the real clock applies outside it.
            let inside = running.runtime.enter();
            let Some(view) = running.store.view(registered.clone(), policy) else { continue };
            drop(inside);
            let Some((step, _)) = plan(&view).step else { continue };
            if self.planning.swap(true, Ordering::Relaxed) {
                return;
            }
            self.coverage.insert("the voters were changed");
            if matches!(step, Step::Transfer(_)) {
                self.transfer_term = Some(running.store.status().borrow().term);
            }
            let (store, planning) = (running.store.clone(), ClearOnDrop(Arc::clone(&self.planning)));
            let take = async move {
                // A rejected step is planned again.
                drop(store.step(&view, step).await);
                drop(planning);
            };
            running.tasks.spawn_on(take, running.runtime.handle());
        }
    }

    /// Returns a node that reports itself as the leader.
    fn leader(&self) -> Option<NodeId> {
        let leads =
            |host: &&StoreHost| host.running.as_ref().is_some_and(|running| running.store.status().borrow().leading);
        self.hosts.values().filter(|host| host.is_active()).find(leads).map(|host| host.id)
    }

    /// Checks recovery after all faults are healed. The stores must converge, every node must
    /// serve, and every outstanding request must get a response.
    fn check_recovery(&mut self, workload: &mut Workload) {
        // Restart leaving nodes too, because they may be voters until they are removed.
        for node in self.hosts.keys().copied().collect::<Vec<_>>() {
            if !self.lost.contains(&node) {
                self.start(node);
            }
        }
        let healed_at = self.now();
        // If a fault swallowed a leadership transfer, the leader rejects writes until the next election.
        let awaits_election =
            |world: &Self| world.is_transferring() && world.now() < healed_at + TRANSFER_TICKS * world.timing_factor;
        while self.now() < healed_at + DISK_REPORT_TICKS || !self.has_converged() || awaits_election(self) {
            if self.now() > healed_at + RECOVERY_TICKS * self.timing_factor {
                let diagnostics = self.diagnostics();
                self.violations
                    .push(format!("the stores did not converge after all faults were healed:\n{diagnostics}"));
                return;
            }
            self.step_clients(workload, false);
            self.tick();
        }
        self.check_serving();
        for _ in 0..RECOVERY_TICKS * self.timing_factor {
            if self.outstanding(workload).is_none() {
                return;
            }
            self.step_clients(workload, false);
            self.tick();
        }
        if let Some(description) = self.outstanding(workload) {
            let diagnostics = self.diagnostics();
            self.violations.push(format!("long after all faults were healed, {description}:\n{diagnostics}"));
        }
    }

    /// Returns whether the leader was told to transfer its leadership. It may have refused.
    fn is_transferring(&self) -> bool {
        let leader = self.leader().and_then(|leader| self.hosts[&leader].running.as_ref());
        leader.is_some_and(|leader| Some(leader.store.status().borrow().term) == self.transfer_term)
    }

    /// Describes the first recovery condition that is not yet met.
    fn outstanding(&self, workload: &Workload) -> Option<&'static str> {
        if workload.clients.iter().any(Client::is_waiting) {
            Some("a client is still waiting for a response")
        } else if !self.has_converged() {
            Some("the stores have not converged")
        } else if !self.watches_caught_up() {
            Some("a watch has not caught up with the store")
        } else {
            self.lock_audit().has_leased_keys().then_some("a lease without keep-alives has not expired")
        }
    }

    /// Checks that every node grants a lease and serves writes and reads.
    fn check_serving(&mut self) {
        let nodes: Vec<NodeId> = self.registered.iter().copied().collect();
        for (number, node) in (0..).zip(&nodes) {
            let Some(running) = &self.hosts[node].running else { continue };
            let (store, leased) = (running.store.clone(), Arc::new(AtomicBool::new(false)));
            let granted = Arc::clone(&leased);
            let lease =
                async move { granted.store(lease_client::serves_leases(&store, number).await, Ordering::Relaxed) };
            running.tasks.spawn_on(lease, running.runtime.handle());
            self.run_until(&leased);
            if !leased.load(Ordering::Relaxed) {
                let diagnostics = self.diagnostics();
                self.violations.push(format!("{node} granted no lease after all faults were healed:\n{diagnostics}"));
                return;
            }
        }
        for round in 0..10_u64 {
            for write in [true, false] {
                let node = nodes[usize::try_from(round).unwrap_or_default() % nodes.len()];
                let description = if write { client::final_write(round) } else { client::final_read() };
                let host = &self.hosts[&node];
                let Some(running) = &host.running else { continue };
                let operation = Operation {
                    client: CLIENTS,
                    node,
                    incarnation: host.incarnation,
                    called: self.now(),
                    returned: None,
                    action: description,
                };
                let (number, finished) = client::start_operation(operation, running, &self.recorder);
                self.run_until(&finished);
                let served = match self.recorder.with_history(|history| history.operations[number].action.clone()) {
                    ClientAction::Write { response, .. } => matches!(response, WriteResult::Decided(_)),
                    ClientAction::Read { page, .. } => page.is_some(),
                };
                if !served {
                    let diagnostics = self.diagnostics();
                    self.violations
                        .push(format!("{node} does not serve requests after all faults were healed:\n{diagnostics}"));
                    return;
                }
            }
        }
    }

    /// Runs ticks until `flag` is set, for at most five seconds times `timing_factor`.
    fn run_until(&mut self, flag: &AtomicBool) {
        for _ in 0..1000 * self.timing_factor {
            if flag.load(Ordering::Relaxed) {
                return;
            }
            self.tick();
        }
    }

    /// Returns whether there is a leader and exactly the desired nodes are members, all at the same
    /// revision. Every node must know the voter set, because a change that only the leader knows of
    /// could be lost with it.
    fn has_converged(&self) -> bool {
        let members = self.hosts.values().filter(|host| self.registered.contains(&host.id));
        let mut statuses =
            members.map(|host| host.running.as_ref().map(|running| running.store.status().borrow().clone()));
        let Some(leader) = self.leader().and_then(|leader| self.hosts[&leader].running.as_ref()) else { return false };
        let leader = leader.store.status().borrow().clone();
        let belongs: BTreeSet<NodeId> = leader.members.iter().map(|member| member.id).collect();
        let is_same = |status: Status| status.revision == leader.revision && !status.changing;
        let is_settled = !leader.changing && belongs == self.registered && self.leader() != self.witness;
        statuses.all(|status| status.is_some_and(is_same)) && is_settled
    }

    /// Returns whether the cluster can tolerate the permanent loss of a member: it has converged,
    /// all desired members are active, and there is more than one voter.
    fn tolerates_member_loss(&self) -> bool {
        // A single voter remains temporarily if a voter was removed before its replacement was
        // promoted.
        let votes_alone = |host: &StoreHost| {
            let status = host.running.as_ref().map(|running| running.store.status().borrow().clone());
            status.is_some_and(|status| status.members.iter().filter(|member| member.voter).count() == 1)
        };
        let is_fit = |host: &StoreHost| host.is_active() && !votes_alone(host);
        self.has_converged() && self.hosts.values().all(|host| is_fit(host) || !self.registered.contains(&host.id))
    }

    /// Returns whether every watch has reached the store's latest revision.
    fn watches_caught_up(&self) -> bool {
        let last = self.lock_audit().newest().unwrap_or_default();
        self.recorder.with_history(|history| {
            let mut reached = history
                .watches
                .iter()
                .map(WatchHistory::upto)
                .chain(history.range_watches.iter().map(RangeWatchHistory::upto));
            reached.all(|reached| reached >= last)
        })
    }

    /// Locks the changes that all nodes have reported.
    fn lock_audit(&self) -> MutexGuard<'_, Audit> {
        self.audit.lock()
    }

    /// Formats each host's status for failure messages.
    fn diagnostics(&self) -> String {
        let describe = |host: &StoreHost| match &host.running {
            Some(running) => format!("{}: {:?}", host.id, *running.store.status().borrow()),
            None => format!("{}: off", host.id),
        };
        self.hosts.values().map(describe).collect::<Vec<_>>().join("\n")
    }
}

/// Clears a flag on drop.
struct ClearOnDrop(Arc<AtomicBool>);

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}
