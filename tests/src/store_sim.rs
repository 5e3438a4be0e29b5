//! The store's own simulation: several stores, each on a host with a clock and a disk of its own, in one thread, from one seed.
//!
//! Concurrent clients write, read and watch; faults of network, disks, clocks, processes and membership strike at any time. Then all is
//! mended, and what everybody was told is checked against what was decided.
//!
//! ```text
//! tick: faults strike ─► messages arrive ─► clients and watchers ask ─► every host runs for a tick ─► every status is looked at
//! ```
//!
//! Invariant: one seed is one run, whatever the process: hosts run one after the other, and all chance comes from the seed.

#![expect(clippy::expect_used, reason = "a simulation that cannot go on has failed")]

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hash as _,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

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
    LogLimits, Memory, Retention, Status, Timing, Urgency,
    membership::{Policy, Registered, plan},
    testing::durability::{Applied, Invariants},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use self::{
    client::{Client, Recorder},
    faults::Troubles,
    history::{Followed, Operation, Watched, What, Written},
    host::Host,
    lease_client::Holder,
    network::{Body, Message, Wire},
    raft_invariants::Observed,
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

pub use report::Report;

/// Milliseconds of a tick.
const TICK: u64 = 5;
/// For how many ticks faults strike: thirty seconds.
const STRIKE: u64 = 6_000;
/// Within how many ticks after all is mended the stores must agree and serve: fifteen seconds, at the quickest pace.
const HEALED: u64 = 3_000;
/// Within how many ticks after that the leader knows of all disks how much room they have: they are looked at every second.
const ROOM: u64 = 300;
/// How many clients there are.
const CLIENTS: usize = 5;
/// How many clients hold leases.
const HOLDERS: u64 = 2;
/// How often the voters are planned, in ticks.
const PLAN: u64 = 60;
/// How often it is looked at what would survive, in ticks.
const DURABLE: u64 = 7;
/// What every run must have seen beside a write.
const STRUCK: &str = "a fault took effect";

/// All hosts, and what goes on between them.
struct World {
    random: StdRng,
    seeds: SimRandom,
    wire: Arc<Wire>,
    hosts: BTreeMap<NodeId, Host>,
    /// The nodes that are to be members.
    registered: BTreeSet<NodeId>,
    /// Whether a step of the planner is under way.
    planning: Arc<AtomicBool>,
    recorder: Recorder,
    audit: Arc<Mutex<Audit>>,
    observed: Observed,
    invariants: Invariants,
    /// What was seen to be applied, by its number in the log.
    applied: BTreeMap<u64, Applied>,
    happened: BTreeSet<&'static str>,
    wrong: Vec<String>,
    limits: LogLimits,
    retention: Retention,
    nodes: u64,
    /// Nodes whose disk was lost.
    lost: BTreeSet<NodeId>,
    /// Whether two hosts say that they are the same node, or did a moment ago: whose disk counts is not known then.
    doubled: bool,
    /// So many times as long as at the quickest pace elections have taken on some node, at most.
    stretch: u64,
}

/// Runs the stores from a seed.
///
/// # Panics
/// If the simulation itself cannot go on.
#[must_use]
pub fn run(seed: u64) -> Report {
    crate::seeds::log();
    let mut world = World::new(seed);
    world.found();
    let mut asking = Asking::new(&mut world);
    let mut troubles = Troubles::new(seed, world.now(), &mut world.random);
    let end = world.now() + STRIKE;
    while (world.now() < end || troubles.must_go_on(world.now()))
        && world.wrong.is_empty()
        && world.observed.wrong.is_empty()
    {
        troubles.step(&mut world);
        world.ask(&mut asking, true);
        world.tick();
    }
    troubles.end(&mut world);
    world.heal(&mut asking);
    if asking.watchers.iter().any(|watcher| watcher.taken_up > 3) {
        world.happened.insert("a watch went on on other nodes");
    }
    world.report()
}

/// Everybody who asks the stores for something.
struct Asking {
    clients: Vec<Client>,
    holders: Vec<Holder>,
    watchers: Vec<Watcher>,
}

impl Asking {
    fn new(world: &mut World) -> Self {
        let recorder = &world.recorder;
        let mut watchers = vec![Watcher::new(Revision(0), recorder), Watcher::new(Revision(25), recorder)];
        for _ in 0..3 {
            let range = match world.random.random_range(0..3) {
                0 => KeyRange::all(),
                1 => KeyRange::prefix(client::PREFIX).expect("a range"),
                _ => KeyRange::key(&client::key(&mut world.random)),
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
            holders: (0..HOLDERS).map(Holder::new).collect(),
            watchers,
        }
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let seeds = SimRandom::new(seed);
        let mut random = StdRng::seed_from_u64(seeds.number());
        let limits = match random.random_range(0..3) {
            0 => LogLimits { bytes: u64::MAX, entries: 30, keep: 3 },
            1 => LogLimits { bytes: 20_000, entries: 400, keep: 40 },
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
            wire: Arc::new(Wire::new(seeds.number())),
            random,
            seeds,
            hosts: BTreeMap::new(),
            registered: BTreeSet::new(),
            planning: Arc::default(),
            recorder: Recorder { history: Arc::default(), tick: Arc::new(AtomicU64::new(1)) },
            audit: Arc::default(),
            observed: Observed::default(),
            invariants: Invariants::default(),
            applied: BTreeMap::new(),
            happened: BTreeSet::new(),
            wrong: Vec::new(),
            limits,
            retention,
            nodes: 0,
            lost: BTreeSet::new(),
            doubled: false,
            stretch: 1,
        }
    }

    fn now(&self) -> u64 {
        self.recorder.now()
    }

    /// Something happens that is worth something, and of which the log tells.
    fn note(&mut self, what: &'static str, node: NodeId) {
        tracing::info!(tick = self.now(), %node, "{what}");
        self.happened.insert(what);
    }

    /// Whether a fault took effect: somebody was switched off, or a message was struck.
    fn is_struck(&self) -> bool {
        self.happened.contains(STRUCK) || self.wire.is_hindered()
    }

    /// A new host joins: its node is to be a member.
    fn add(&mut self) -> NodeId {
        self.nodes += 1;
        let node = NodeId(u128::from(self.nodes));
        let drift = self.random.random_range(-100..100);
        self.hosts.insert(node, Host::new(node, drift, self.limits, self.retention));
        self.registered.insert(node);
        self.start(node);
        node
    }

    /// A copy of a node's disk is started on a host of its own, as the same node. From then on neither disk is the node's.
    fn double(&mut self, node: NodeId, disk: Memory) -> NodeId {
        self.nodes += 1;
        let second = NodeId(u128::from(self.nodes));
        let drift = self.random.random_range(-100..100);
        let mut host = Host::new(second, drift, self.limits, self.retention);
        (host.node, host.disk) = (node, disk);
        self.lose_disk(node);
        self.hosts.insert(second, host);
        self.doubled = true;
        self.wire.set_twins(Some((node, second)));
        self.start(second);
        second
    }

    /// A node's disk counts no more from now on, but for what it has done so far: others go by the vote that it gave a moment ago.
    fn lose_disk(&mut self, node: NodeId) {
        self.check_durable();
        self.lost.insert(node);
    }

    /// Switches a host on.
    fn start(&mut self, node: NodeId) {
        let seed = self.seeds.number();
        let host = self.hosts.get_mut(&node).expect("a host");
        if host.running.is_some() {
            return;
        }
        match host.start(&self.wire, seed) {
            Ok(()) => {
                if let Some(running) = &host.running {
                    watcher::audit(host, running, &self.audit, &self.recorder);
                }
            }
            Err(_) if host.worn => self.note("a store was started in vain, since its disk still failed to sync", node),
            Err(error) => self.wrong.push(format!("tick {}: {node} does not start: {error}", self.recorder.now())),
        }
    }

    /// Cuts a host's power, and tells the others that it is gone.
    fn kill(&mut self, node: NodeId) {
        let host = self.hosts.get_mut(&node).expect("a host");
        let unsynced = host.disk.unsynced();
        if host.running.is_some() {
            self.happened.insert(STRUCK);
            if unsynced > 0 {
                self.happened.insert("unsynced writes were lost");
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

    /// The cluster begins with one node; the others join.
    fn found(&mut self) {
        let first = self.add();
        let running = self.hosts[&first].running.as_ref().expect("a host that starts");
        let store = running.store.clone();
        running.tasks.spawn_on(async move { drop(store.initialize().await) }, running.runtime.handle());
        let count = [3, 3, 3, 4, 5, 5][self.random.random_range(0..6)];
        for _ in 1..count {
            self.add();
        }
        let voters = if count % 2 == 0 { count - 1 } else { count };
        for _ in 0..HEALED {
            self.tick();
            let status = |host: &Host| host.running.as_ref().map(|running| running.store.status().borrow().clone());
            let voting = |host: &Host| {
                status(host).is_some_and(|status| status.members.iter().filter(|member| member.voter).count() == voters)
            };
            if self.hosts.values().all(voting) {
                return;
            }
        }
        self.wrong.push("the cluster never came up".to_owned());
    }

    /// Lets everybody go on who asks; nobody begins anything new unless there is to be `more`.
    fn ask(&mut self, asking: &mut Asking, more: bool) {
        let hosts: Vec<&Host> =
            self.hosts.values().filter(|host| host.running.is_some() && self.registered.contains(&host.node)).collect();
        let asked = if more { &hosts[..] } else { &[] };
        for client in asking.clients.iter_mut().filter(|client| more || client.waits()) {
            if client.step(asked, &self.recorder, &mut self.random) {
                self.happened.insert("a request was tried again");
            }
        }
        for holder in &mut asking.holders {
            holder.step(asked, &self.recorder, &mut self.random);
        }
        for watcher in &mut asking.watchers {
            watcher.step(&hosts, &self.recorder, &mut self.random, more);
        }
    }

    /// Everything that happens within a tick.
    fn tick(&mut self) {
        let now = self.recorder.tick.fetch_add(1, Ordering::Relaxed) + 1;
        for message in self.wire.due(now * TICK * 1000) {
            self.deliver(now, message);
        }
        if now.is_multiple_of(PLAN) {
            self.plan();
        }
        if now.is_multiple_of(DURABLE) {
            self.check_durable();
        }
        for host in self.hosts.values_mut() {
            host.run(TICK);
            let Some(running) = host.running.as_ref().filter(|_| !host.is_frozen()) else { continue };
            let status = running.store.status().borrow().clone();
            self.observed.look(now, host.id, host.incarnation, &status);
            let stretch = running.store.timing().heartbeat.as_millis() / Timing::SIMULATED.heartbeat.as_millis();
            if stretch > 1 {
                self.happened.insert("elections became slower");
                self.stretch = self.stretch.max(stretch as u64);
            }
        }
        if !self.is_well() {
            self.observed.meanwhile.trouble(now);
        }
    }

    /// Whether nothing is wrong with the network, nor with any host that is ever to run again.
    fn is_well(&self) -> bool {
        self.wire.is_well() && self.hosts.values().all(|host| host.is_well() || self.lost.contains(&host.id))
    }

    /// Raft's invariants must hold on all disks, no two nodes may apply different entries in one place, and whatever any has applied must be on the
    /// disks of most voters.
    fn check_durable(&mut self) {
        if self.doubled {
            return;
        }
        // What was on a disk that was lost is not known: its last look counts.
        let kept = self.hosts.values().filter(|host| !self.lost.contains(&host.id));
        let wrong = self.invariants.look(kept.map(|host| (host.id, host.life(), &host.disk)));
        let tick = self.now();
        self.wrong.extend(wrong.into_iter().map(|what| format!("tick {tick}: {what}")));
        let applied = self.hosts.values().filter_map(|host| Some((host.id, Applied::of(&host.disk)?)));
        let applied: Vec<(NodeId, Applied)> = applied.collect();
        for (node, applied) in &applied {
            let known = self.applied.entry(applied.index()).or_insert_with(|| applied.clone());
            if *known != *applied {
                self.wrong.push(format!("tick {tick}: {node} has applied {applied:?}, and another one {known:?}"));
            }
        }
        let Some((_, applied)) = applied.into_iter().max_by_key(|(_, applied)| applied.index()) else { return };
        // What was on a disk that was lost is not known.
        if applied.voters.iter().any(|voter| self.lost.contains(voter)) {
            return;
        }
        let has = |voter: &&NodeId| self.hosts.get(*voter).is_some_and(|host| applied.is_on(&host.disk));
        let having = applied.voters.iter().filter(has).count();
        if having <= applied.voters.len() / 2 {
            let (tick, index, voters) = (self.now(), applied.index(), applied.voters.len());
            self.wrong.push(format!(
                "tick {tick}: entry {index} is applied, and on the disks of {having} of {voters} voters"
            ));
        }
    }

    fn deliver(&mut self, now: u64, message: Message) {
        let Message { from, to, body } = &message;
        let bytes = match body {
            Body::Request { bytes, .. } | Body::Answer { bytes, .. } | Body::Frame { bytes, .. } => &bytes[..],
            _ => &[],
        };
        (now, from, to, bytes).hash(&mut self.observed.trace);
        if let Body::Request { urgency: Urgency::Bulk, .. } = body {
            self.happened.insert("a Raft snapshot was sent");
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

    /// Has the leader take the planner's next step.
    fn plan(&mut self) {
        let policy = Policy { max_voters: 5, stable: Duration::from_millis(500), silent: Duration::from_secs(4) };
        let registered = Registered { may_vote: true, zone: String::new() };
        let registered: BTreeMap<_, _> = self.registered.iter().map(|node| (*node, registered.clone())).collect();
        for host in self.hosts.values().filter(|host| host.acts()) {
            let Some(running) = &host.running else { continue };
            // Outside of it, time would be the machine's.
            let inside = running.runtime.enter();
            let Some(view) = running.store.view(registered.clone(), policy) else { continue };
            drop(inside);
            let Some((step, _)) = plan(&view).step else { continue };
            if self.planning.swap(true, Ordering::Relaxed) {
                return;
            }
            self.happened.insert("the voters were changed");
            let (store, planning) = (running.store.clone(), Ended(Arc::clone(&self.planning)));
            let take = async move {
                // A refused step is planned anew.
                drop(store.step(&view, step).await);
                drop(planning);
            };
            running.tasks.spawn_on(take, running.runtime.handle());
        }
    }

    /// The node that leads, if one says so.
    fn leader(&self) -> Option<NodeId> {
        let leads = |host: &&Host| host.running.as_ref().is_some_and(|running| running.store.status().borrow().leading);
        self.hosts.values().filter(|host| host.acts()).find(leads).map(|host| host.id)
    }

    /// All is mended: the stores must agree, every one serve, and everybody who had asked for something before have an answer.
    fn heal(&mut self, asking: &mut Asking) {
        // Nodes that are to leave go on until they have left: they may vote until then.
        for node in self.hosts.keys().copied().collect::<Vec<_>>() {
            if !self.lost.contains(&node) {
                self.start(node);
            }
        }
        let mended = self.now();
        while self.now() < mended + ROOM || !self.agreed() {
            if self.now() > mended + HEALED * self.stretch {
                let account = self.account();
                self.wrong.push(format!("the stores do not agree after all was mended:\n{account}"));
                return;
            }
            self.ask(asking, false);
            self.tick();
        }
        self.serve();
        for _ in 0..HEALED * self.stretch {
            if self.outstanding(asking).is_none() {
                return;
            }
            self.ask(asking, false);
            self.tick();
        }
        if let Some(what) = self.outstanding(asking) {
            let account = self.account();
            self.wrong.push(format!("long after all was mended {what}:\n{account}"));
        }
    }

    /// What is still to come once all is mended, if anything is.
    fn outstanding(&self, asking: &Asking) -> Option<&'static str> {
        if asking.clients.iter().any(Client::waits) {
            Some("a client waits for an answer")
        } else if !self.agreed() {
            Some("the stores do not agree")
        } else if !self.watched() {
            Some("a watch was not told how far the store has come")
        } else {
            self.audited().has_leased().then_some("a lease lives that nobody keeps alive")
        }
    }

    /// Every node writes and reads, and has a lease for whoever wants one.
    fn serve(&mut self) {
        let nodes: Vec<NodeId> = self.registered.iter().copied().collect();
        for (number, node) in (0..).zip(&nodes) {
            let Some(running) = &self.hosts[node].running else { continue };
            let (store, leased) = (running.store.clone(), Arc::new(AtomicBool::new(false)));
            let told = Arc::clone(&leased);
            let lease = async move { told.store(lease_client::lease(&store, number).await, Ordering::Relaxed) };
            running.tasks.spawn_on(lease, running.runtime.handle());
            self.wait(&leased);
            if !leased.load(Ordering::Relaxed) {
                let account = self.account();
                self.wrong.push(format!("{node} has no lease for anybody after all was mended:\n{account}"));
                return;
            }
        }
        for round in 0..10_u64 {
            for write in [true, false] {
                let node = nodes[usize::try_from(round).unwrap_or_default() % nodes.len()];
                let what = if write { client::last_write(round) } else { client::last_read() };
                let host = &self.hosts[&node];
                let Some(running) = &host.running else { continue };
                let operation = Operation {
                    client: CLIENTS,
                    node,
                    incarnation: host.incarnation,
                    called: self.now(),
                    returned: None,
                    what,
                };
                let (number, ended) = client::ask(operation, running, &self.recorder);
                self.wait(&ended);
                let served = match self.recorder.note(|history| history.operations[number].what.clone()) {
                    What::Write { answer, .. } => matches!(answer, Written::Decided(_)),
                    What::Read { page, .. } => page.is_some(),
                };
                if !served {
                    let account = self.account();
                    self.wrong.push(format!("{node} does not serve after all was mended:\n{account}"));
                    return;
                }
            }
        }
    }

    /// Goes on until something is so, but for no longer than five seconds at the quickest pace.
    fn wait(&mut self, so: &AtomicBool) {
        for _ in 0..1000 * self.stretch {
            if so.load(Ordering::Relaxed) {
                return;
            }
            self.tick();
        }
    }

    /// Whether one leads, and all that are to be members are, at the same revision. All have to know who votes: a leader that has only
    /// just decided on that may take it with it.
    fn agreed(&self) -> bool {
        let members = self.hosts.values().filter(|host| self.registered.contains(&host.id));
        let mut statuses =
            members.map(|host| host.running.as_ref().map(|running| running.store.status().borrow().clone()));
        let Some(leader) = self.leader().and_then(|leader| self.hosts[&leader].running.as_ref()) else { return false };
        let leader = leader.store.status().borrow().clone();
        let belongs: BTreeSet<NodeId> = leader.members.iter().map(|member| member.id).collect();
        let is_same = |status: Status| status.revision == leader.revision && !status.changing;
        statuses.all(|status| status.is_some_and(is_same)) && !leader.changing && belongs == self.registered
    }

    /// Whether a member may be lost for good: all that are to be members are, and act, and several vote.
    fn is_whole(&self) -> bool {
        // One votes alone for a while when a voter was removed before another could take its place.
        let votes_alone = |host: &Host| {
            let status = host.running.as_ref().map(|running| running.store.status().borrow().clone());
            status.is_some_and(|status| status.members.iter().filter(|member| member.voter).count() == 1)
        };
        let is_fit = |host: &Host| host.acts() && !votes_alone(host);
        self.agreed() && self.hosts.values().all(|host| is_fit(host) || !self.registered.contains(&host.id))
    }

    /// Whether every watch has come as far as the store.
    fn watched(&self) -> bool {
        let last = self.audited().newest().unwrap_or_default();
        self.recorder.note(|history| {
            let mut come = history.watches.iter().map(Watched::upto).chain(history.followed.iter().map(Followed::upto));
            come.all(|come| come >= last)
        })
    }

    /// What all nodes have told.
    fn audited(&self) -> MutexGuard<'_, Audit> {
        self.audit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What each host says of itself: for whoever wonders why something is not so.
    fn account(&self) -> String {
        let say = |host: &Host| match &host.running {
            Some(running) => format!("{}: {:?}", host.id, *running.store.status().borrow()),
            None => format!("{}: off", host.id),
        };
        self.hosts.values().map(say).collect::<Vec<_>>().join("\n")
    }
}

/// Lowers a flag at its end, however that comes.
struct Ended(Arc<AtomicBool>);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}
