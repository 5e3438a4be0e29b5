//! Deterministic cluster simulator.
//!
//! Runs a whole cluster on one thread, from one seed, in virtual time. Consensus, the API, the
//! controllers and the agents are real. The hosts, the network and the containers are simulated.
//!
//! Every node is a [`quorate_node::node::Node`] or a [`quorate_node::worker::Worker`], built as the
//! daemon builds it. Only the I/O traits have other implementations: in-memory storage, in-memory
//! links, the simulated container runtime, and a clock that jumps to the next deadline.
//!
//! Invariant: a seed determines a run. All randomness derives from the seed, and all waits use
//! virtual time. The exception is the CA key of [`Sim::bootstrap_with_keys`], which `ring` generates.

mod acknowledged;
mod check;
mod client;
pub(crate) mod clock;
mod convergence;
mod coverage;
mod credentials;
pub(crate) mod faults;
pub mod generator;
mod host;
mod in_process;
mod local_storage;
mod manifest;
mod network;
pub mod projects;
mod render;
pub mod replication;
pub mod scenario;
pub mod volumes;
mod wake_ups;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    future::Future,
    sync::Arc,
    time::Duration,
};

use futures_util::future::{Either, select};
use quorate_keys::sealer::SecretSealer;
use quorate_membership::{registration, roles::Privileges};
use quorate_mesh::{ClusterAuthority, ClusterKey};
use quorate_objects::{
    kinds::{JOINTOKENS, NODES},
    node_role::{NodeRole, PUBLIC_KEY},
    object::Object,
    snapshot::Snapshot,
};
use quorate_options::voters::MAX_VOTERS;
use quorate_proto::{
    clock::Clock as _,
    ids::{ClusterId, NodeId},
    kv::txn::{Outcome, Txn},
    random::Random as _,
};
use quorate_routing::endpoints;
use quorate_runtime::simulated::Behaviour;
use quorate_state::cluster_config::ClusterSettings;
use quorate_storage::replicated_volume::ReplicatedVolume;
use serde_json::{Value, json};
use tokio::{runtime::RngSeed, time::timeout};
use tokio_util::task::TaskTracker;

use self::{
    acknowledged::AcknowledgedWrites,
    check::InvariantChecker,
    clock::{SimClock, SimEnvironment, SimRandom},
    coverage::Coverage,
    host::Host,
    network::Network,
    projects::Operations,
    replication::{Mutant, Replication},
    volumes::Volumes,
};

#[cfg(not(tokio_unstable))]
compile_error!(
    "deterministic simulation requires `--cfg tokio_unstable`; note that a RUSTFLAGS variable overrides \
     .cargo/config.toml"
);

/// Virtual time allowed for a cluster to converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);
/// ID of the join token that simulated hosts use.
const JOIN_TOKEN_ID: &str = "sim";
/// The cluster key until the first rotation.
const INITIAL_KEY: [u8; 32] = [7; 32];

/// A simulated cluster.
pub struct Sim {
    world: SimEnvironment,
    hosts: BTreeMap<String, Host>,
    indexes: render::PodIndexes,
    acknowledged: AcknowledgedWrites,
    coverage: Coverage,
    /// The host that receives client requests while it is powered on.
    via: Option<String>,
    /// Background requests whose responses have not been awaited.
    pending: Vec<client::PendingRequest>,
    tasks: TaskTracker,
}

/// Runs a script in a new simulation.
///
/// # Panics
/// If the runtime cannot be built, or any task panics.
pub fn run<F: Future>(seed: u64, script: impl FnOnce(Sim) -> F) -> F::Output {
    crate::seeds::init_logging();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
        .expect("failed to build the single-threaded runtime");
    crate::task_panics::block_on(&runtime, async move {
        let random = Arc::new(SimRandom::new(seed));
        let clock = Arc::new(SimClock::start());
        let (operations, steps) = Operations::new(Arc::clone(&clock) as _, Arc::clone(&random) as _);
        match select(Box::pin(script(Sim::new(clock, random, operations))), Box::pin(steps)).await {
            Either::Left((output, _)) => output,
            Either::Right((never, _)) => match never {},
        }
    })
}

impl Sim {
    fn new(clock: Arc<SimClock>, random: Arc<SimRandom>, operations: Arc<Operations>) -> Self {
        let checker = Arc::new(InvariantChecker::new(&clock));
        let world = SimEnvironment {
            network: Arc::new(Network::new(random.number(), &checker)),
            settings: ClusterSettings {
                cluster_id: ClusterId(random.id()),
                service_range: "10.213.0.0/16".parse().expect("valid CIDR"),
                pod_range: "10.214.0.0/16".parse().expect("valid CIDR"),
                ipv6: None,
                zone: "cluster.local".to_owned(),
                max_voters: MAX_VOTERS,
            },
            clock,
            random,
            checker,
            checks_revisions: true,
            has_keys: false,
            replication: None,
            volumes: None,
            operations,
        };
        Self {
            world,
            hosts: BTreeMap::new(),
            indexes: render::PodIndexes::default(),
            acknowledged: AcknowledgedWrites::default(),
            coverage: Coverage::default(),
            via: None,
            pending: Vec::new(),
            tasks: TaskTracker::new(),
        }
    }

    /// Turns off the checks of each revision, which take a third of the time. No host must have started yet.
    pub fn skip_revision_checks(&mut self) {
        self.world.checks_revisions = false;
    }

    /// Gives simulated DRBD to the hosts with these names, which must not have started yet. Other
    /// hosts keep no copies of replicated volumes.
    pub fn install_drbd(&mut self, hosts: &[&str], mutant: Option<Mutant>) {
        let (network, checker) = (Arc::clone(&self.world.network), Arc::clone(&self.world.checker));
        let replication = Arc::new(Replication::new(hosts, mutant, network, checker));
        self.tasks.spawn(Arc::clone(&replication).run());
        self.world.replication = Some(replication);
    }

    /// Returns the DRBD devices of all hosts.
    ///
    /// # Panics
    /// Without [`Sim::install_drbd`].
    #[must_use]
    pub fn replication(&self) -> &Replication {
        self.world.replication.as_ref().expect("no host has DRBD")
    }

    /// Gives the hosts disks with data, and a backup target. None of them must have started yet.
    pub fn install_volumes(&mut self) {
        self.world.volumes = Some(Arc::new(Volumes::new(&self.world, self.world.random.number())));
    }

    /// Returns the disks of all hosts, and the backup target.
    ///
    /// # Panics
    /// Without [`Sim::install_volumes`].
    #[must_use]
    pub fn volumes(&self) -> &Volumes {
        self.world.volumes.as_ref().expect("no host has volumes with data")
    }

    /// Steps the wall time of all hosts by this many seconds.
    pub fn step_clock(&self, seconds: i64) {
        self.world.clock.step(seconds);
    }

    /// Bootstraps a cluster on `n1` and joins `n2` and the following nodes. Returns once all nodes
    /// are ready and the voter count is as expected.
    ///
    /// # Panics
    /// If the cluster does not come up.
    pub async fn bootstrap(&mut self, count: usize) {
        self.bootstrap_from(count, &json!({})).await;
    }

    /// Like [`Sim::bootstrap`], with a CA and a data key. The cluster then encrypts Secrets, issues
    /// service account tokens and can rotate its keys. [`Sim::trace`] differs between such runs.
    ///
    /// # Panics
    /// If the cluster does not come up.
    pub async fn bootstrap_with_keys(&mut self, count: usize) {
        self.world.has_keys = true;
        let SimEnvironment { settings, clock, random, .. } = &self.world;
        let authority = ClusterAuthority::generate(settings.cluster_id, clock.wall(), &**random)
            .expect("failed to generate the CA");
        let sealer = SecretSealer::new(ClusterKey::from_bytes(INITIAL_KEY), Arc::clone(random) as _);
        let keys = sealer.initial_state(&authority).expect("failed to seal the initial keys");
        self.bootstrap_from(count, &keys).await;
        self.wait_until("all nodes have recorded their keys", |sim| {
            sim.snapshot().list(&NODES).all(|node| node.object.annotation(PUBLIC_KEY).is_some())
        })
        .await;
    }

    async fn bootstrap_from(&mut self, count: usize, keys: &Value) {
        let first = NodeId(self.world.random.id());
        let context = registration::CreationContext { wall: self.world.clock.wall(), random: &*self.world.random };
        let initial = registration::bootstrap(&self.world.settings, keys, first, "n1", &context)
            .expect("failed to register the first node");
        let mut host = Host::new(first, "n1", NodeRole::Member, initial.pod_range, &self.world.clock);
        host.start(&self.world).await;
        host.store().initialize().await.expect("failed to initialise the store");
        host.store()
            .propose(self.world.random.request_id(), initial.txn)
            .await
            .expect("failed to store the initial objects");
        self.hosts.insert("n1".to_owned(), host);
        for index in 2..=count {
            self.join(&format!("n{index}"), NodeRole::Member).await;
        }
        let voters = if count < 3 { 1 } else { count - (count + 1) % 2 };
        self.wait_until("all nodes are ready and the voters are promoted", |sim| {
            let snapshot = sim.snapshot();
            let ready = snapshot.list(&NODES).filter(|stored| stored.object.is_true("Ready")).count();
            let voting = sim.alive().map(|host| host.voters()).min().unwrap_or_default();
            ready == count && voting == voters.min(5)
        })
        .await;
    }

    /// Records a fault for coverage if the host is powered on.
    fn record_fault(&self, name: &str, how: &str) {
        if self.host(name).is_on() {
            let is_leader = self.leader().as_deref() == Some(name);
            let part = match self.host(name).role() {
                _ if is_leader => "leader",
                NodeRole::Member => "follower",
                role => role.name(),
            };
            self.coverage.record(&format!("a {part} was {how}"));
        }
    }

    /// Returns the coverage points that this run has reached.
    #[must_use]
    pub fn coverage(&self) -> BTreeSet<String> {
        self.coverage.all()
    }

    /// Registers a new host and powers it on. Does not wait until its node is ready.
    ///
    /// # Panics
    /// If the registration fails.
    pub async fn join(&mut self, name: &str, role: NodeRole) {
        let expires = "2028-01-01T00:00:00Z";
        let token = json!({"apiVersion": "quorate.dev/v1", "kind": "JoinToken", "metadata": {"name": JOIN_TOKEN_ID},
            "spec": {"usesLeft": 1, "expires": expires}});
        let token = Object::from_value(token).expect("valid join token");
        let key = JOINTOKENS.key(None, JOIN_TOKEN_ID).expect("valid key");
        let store = self.any_member().store().clone();
        store
            .propose(self.world.random.request_id(), Txn::new().put(key, token.to_document()))
            .await
            .expect("failed to store the join token");
        self.wait_until("the join token is visible", |sim| {
            sim.snapshot()
                .find(&JOINTOKENS, None, JOIN_TOKEN_ID)
                .is_some_and(|token| token.object.at(&["spec", "usesLeft"]) == Some(&Value::from(1)))
        })
        .await;
        let node = NodeId(self.world.random.id());
        let candidate = registration::JoinCandidate {
            node,
            requested_name: name,
            token: JOIN_TOKEN_ID,
            request: name,
            addresses: &[],
            privileges: Privileges { role, ..Privileges::default() },
        };
        let context = registration::CreationContext { wall: self.world.clock.wall(), random: &*self.world.random };
        let snapshot = self.snapshot();
        let registered = registration::register(&snapshot, &self.world.settings, &candidate, &context)
            .expect("failed to register the node");
        let outcome = store
            .propose(self.world.random.request_id(), registered.txn)
            .await
            .expect("failed to store the registration");
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
        let mut host = Host::new(node, name, role, registered.pod_range, &self.world.clock);
        let members = self.hosts.values().filter(|host| host.role() == NodeRole::Member);
        host.set_seeds(members.map(Host::id).collect());
        if let Some(key) = self.missed_key(name) {
            host.store_key(&key);
        }
        host.start(&self.world).await;
        self.hosts.insert(name.to_owned(), host);
    }

    /// Partitions a host from all others. The host keeps running.
    pub fn cut(&self, name: &str) {
        self.record_fault(name, "cut off");
        self.world.network.update_faults(|faults| faults.cut(self.host(name).id()));
    }

    /// Silently drops all traffic to and from a host, as if its processes were suspended.
    pub fn freeze(&self, name: &str) {
        self.record_fault(name, "frozen");
        self.world.network.update_faults(|faults| faults.freeze(self.host(name).id()));
    }

    /// Drops the traffic from `from` to `to`.
    pub fn block(&self, from: &str, to: &str) {
        self.record_fault(from, "blocked in one direction");
        let (from, to) = (self.host(from).id(), self.host(to).id());
        self.world.network.update_faults(|faults| faults.block(from, to));
    }

    /// Partitions two hosts from each other. Other hosts still reach both.
    pub fn partition(&self, one: &str, other: &str) {
        self.record_fault(one, "partitioned from one peer");
        let (one, other) = (self.host(one).id(), self.host(other).id());
        self.world.network.update_faults(|faults| faults.partition(&[one], &[other]));
    }

    /// Sets the packet loss on all links, in percent.
    pub fn set_packet_loss(&self, percent: u32) {
        if percent > 0 {
            self.coverage.record("packets lost");
        }
        self.world.network.update_faults(|faults| faults.set_packet_loss(percent));
    }

    /// Reverts [`Sim::cut`], [`Sim::freeze`], [`Sim::block`] and [`Sim::partition`] for a host.
    pub fn heal(&self, name: &str) {
        self.world.network.update_faults(|faults| faults.heal(self.host(name).id()));
    }

    /// Cuts a host's power. Its daemon, its containers and its unsynced disk writes are lost.
    pub async fn kill(&mut self, name: &str) {
        self.record_fault(name, "killed");
        let host = self.hosts.get_mut(name).expect("unknown host");
        self.world.network.remove(host.id());
        if let Some(replication) = &self.world.replication {
            replication.cut_power(name);
        }
        host.kill().await;
    }

    /// Restarts a host's daemon. Its containers keep running.
    pub async fn restart(&mut self, name: &str) {
        self.record_fault(name, "restarted");
        self.stop(name).await;
        self.hosts.get_mut(name).expect("unknown host").start(&self.world).await;
    }

    /// Stops a host's daemon until [`Sim::start`]. Its containers keep running.
    pub async fn stop(&mut self, name: &str) {
        let host = self.hosts.get_mut(name).expect("unknown host");
        self.world.network.remove(host.id());
        if let Some(replication) = &self.world.replication {
            replication.daemon_stopped(name);
        }
        host.stop().await;
    }

    /// Powers on a killed host, or starts its stopped daemon. Does nothing if the daemon runs.
    pub async fn start(&mut self, name: &str) {
        if self.host(name).is_on() {
            return;
        }
        if let Some(key) = self.missed_key(name) {
            self.host(name).store_key(&key);
        }
        self.hosts.get_mut(name).expect("unknown host").start(&self.world).await;
    }

    /// Returns the cluster key that a member would grant to a host that has missed a rotation.
    fn missed_key(&self, name: &str) -> Option<ClusterKey> {
        let member = self.newest_member().filter(|_| self.world.has_keys)?;
        credentials::missed_key(&member.snapshot(), member.sealer(), name)
    }

    /// Returns the name of the leader among the reachable hosts.
    #[must_use]
    pub fn leader(&self) -> Option<String> {
        let leading = self.reachable().find(|host| host.is_leading())?;
        Some(leading.name().to_owned())
    }

    /// Returns the name of the node that a running host follows: its member if it is a worker, and
    /// the leader otherwise.
    #[must_use]
    pub fn upstream(&self, name: &str) -> Option<String> {
        let upstream = self.host(name).upstream()?;
        self.hosts.values().find(|host| host.id() == upstream).map(|host| host.name().to_owned())
    }

    /// Returns the host called `name`.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn host(&self, name: &str) -> &Host {
        self.hosts.get(name).expect("unknown host")
    }

    /// Advances virtual time.
    pub async fn advance(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    /// Returns the invariant violations found so far. See [`InvariantChecker`].
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        self.world.checker.violations()
    }

    /// Returns a digest of the run. Two runs have the same digest if they had the same events at
    /// the same times.
    #[must_use]
    pub fn trace(&self) -> u64 {
        self.world.checker.digest()
    }

    /// Requires that at least `ready` pods of a Deployment are ready at every later revision.
    pub fn require_min_ready(&self, deployment: &str, ready: usize) {
        self.world.checker.require_min_ready(deployment, ready);
    }

    /// Sets how containers of an image behave on all hosts from their next start, and whether the
    /// running ones are healthy.
    pub fn set_behaviour(&self, image: &str, behaviour: &Behaviour) {
        self.hosts.values().for_each(|host| host.set_behaviour(image, behaviour));
    }

    /// Removes an image from all hosts, and sets whether the registry has it.
    pub fn remove_image(&self, image: &str, in_registry: bool) {
        self.hosts.values().for_each(|host| host.runtime().set_image_missing(image, in_registry));
    }

    /// Points an image tag at another version in the registry. Hosts that already have the image
    /// retain their version.
    pub fn move_image(&self, image: &str, version: &str) {
        self.hosts.values().for_each(|host| host.runtime().publish(image, version));
    }

    /// Returns the names of all hosts.
    #[must_use]
    pub fn host_names(&self) -> Vec<String> {
        self.hosts.keys().cloned().collect()
    }

    /// Advances virtual time until `condition` holds.
    ///
    /// # Panics
    /// If it does not hold within the timeout.
    pub async fn wait_until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        let wait = async {
            while !condition(self) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(
            timeout(CONVERGENCE_TIMEOUT, wait).await.is_ok(),
            "timed out waiting until {description}:\n{}",
            self.diagnostics()
        );
    }

    /// Returns the newest snapshot among the reachable members, which is normally the leader's.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.newest_member().map(Host::snapshot).unwrap_or_default()
    }

    /// Renders all pods by owner and age, with their nodes and statuses.
    pub fn pods(&mut self) -> String {
        let snapshot = self.snapshot();
        render::pods(&snapshot, &mut self.indexes)
    }

    /// Renders the containers that are actually running, regardless of the cluster state.
    pub async fn containers(&mut self) -> String {
        let mut containers = Vec::new();
        for host in self.alive() {
            containers.extend(host.containers().await);
        }
        render::containers(containers, &self.indexes)
    }

    /// Renders all Services with the pods that their connections reach from the most up-to-date
    /// host.
    pub async fn services(&self) -> String {
        let Some(host) = self.newest_member() else { return String::new() };
        let mut text = String::new();
        for service in endpoints::derive(&host.overlay_snapshot()) {
            let mut pods = BTreeSet::new();
            for endpoint in service.pods.iter().filter(|endpoint| endpoint.ready && !endpoint.node.is_empty()) {
                let occupant = self.host(&endpoint.node).pod_at(endpoint.address).await;
                pods.extend(occupant.and_then(|uid| self.indexes.display_name(&uid)));
            }
            text.push_str(&render::service(&service.name, &pods));
        }
        text
    }

    /// Renders the rollout status of all Deployments and StatefulSets.
    #[must_use]
    pub fn rollouts(&self) -> String {
        render::rollouts(&self.snapshot())
    }

    /// Renders the pods whose status gives a reason for their state.
    #[must_use]
    pub fn reasons(&self) -> String {
        render::reasons(&self.snapshot(), &self.indexes)
    }

    /// Renders all PersistentVolumeClaims with their phase and the location of their data.
    #[must_use]
    pub fn claims(&self) -> String {
        render::claims(&self.snapshot())
    }

    /// Renders all nodes with their statuses.
    #[must_use]
    pub fn describe(&self) -> String {
        render::nodes(&self.snapshot())
    }

    /// Renders all nodes and each running host's view of the committed state, for failure messages.
    fn diagnostics(&self) -> String {
        let mut text = self.describe();
        for host in self.alive() {
            let (name, revision) = (host.name(), host.snapshot().revision());
            _ = match host.role() {
                NodeRole::Worker => writeln!(text, "{name} at revision {revision}, follows {:?}", self.upstream(name)),
                NodeRole::Member | NodeRole::Witness => {
                    let (leading, voters) = (host.is_leading(), host.voters());
                    writeln!(text, "{name} at revision {revision}, sees {voters} voters, is leader: {leading}")
                }
            };
        }
        if let Some(replication) = &self.world.replication {
            text.push_str(&replication.describe());
            for (_, volume) in ReplicatedVolume::readable(&self.snapshot()) {
                _ = writeln!(text, "{volume:?}");
            }
            text.push_str(&render::pods(&self.snapshot(), &mut render::PodIndexes::default()));
            text.push_str(&self.claims());
            text.push_str(&self.violations().join("\n"));
        }
        text
    }

    fn alive(&self) -> impl Iterator<Item = &Host> {
        self.hosts.values().filter(|host| host.is_on())
    }

    fn reachable(&self) -> impl Iterator<Item = &Host> {
        self.alive().filter(|host| !self.world.network.is_cut(host.id()))
    }

    fn newest_member(&self) -> Option<&Host> {
        self.reachable().filter(|host| host.role() == NodeRole::Member).max_by_key(|host| host.snapshot().revision())
    }

    fn any_member(&self) -> &Host {
        let mut hosts = self.reachable().chain(self.alive());
        hosts.find(|host| host.role() == NodeRole::Member).expect("no member is powered on")
    }
}

#[cfg(test)]
mod tests;
