//! The agent's loop: brings this node's containers to what the newest snapshot asks for.
//!
//! It wakes for what is new in the agreed state and matters here, for a change in the runtime, for what its own actions came to, for probes
//! and back-offs; else it sleeps.
//! It needs nobody but its runtime: a node that is cut off goes on from the snapshot it has.
//!
//! Invariant: nothing is stopped for want of knowledge: without a loaded snapshot, or a listing that succeeded, nothing is done.

pub(crate) mod backoff;
mod change_filter;
pub(crate) mod endpoint_drain;
pub(crate) mod execute;
pub(crate) mod interrupted_exit;
pub(crate) mod plan;
pub(crate) mod pod_state;
pub(crate) mod pod_worker;
pub(crate) mod stop_all;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use futures_util::StreamExt as _;
use quorate_objects::{
    kinds::{NODES, PODS},
    pod::node_name,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    kv::txn::Revision,
    limits::duty_cycle::DutyCycle,
    random::Random,
    rpc::Fact,
};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinHandle,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    execute::{Hands, Message, Outcome},
    plan::PodPlan,
    pod_state::{Ending, Waiting},
    pod_worker::{Kept, RETRY},
};
use crate::{
    config::Config,
    device::{self, Given},
    pod::{BoundPod, cgroup_limits::Machine, resize::deferred},
    runtime::{Container, Info, PodRef, Role, Runtime, RuntimeError},
    status::{
        self, Situation, Told, event::Event, local_endpoints::Presence, reporter::Outbox, runtime_health::Trouble,
    },
    volume::persistent::{self, Predecessor},
};

/// A runtime that has answered before is given so long before the node is said to be unwell: a busy machine answers late now and then.
const TROUBLE: Duration = Duration::from_secs(8);

/// How often everything is looked at although nothing happened.
const RESYNC: Duration = Duration::from_secs(60);

/// Once nothing was started for so long, the runtime does what no pod needs to run; where something always is started, after so long.
const QUIET: Duration = Duration::from_secs(2);
const BUSY: Duration = Duration::from_secs(30);

/// The loop.
pub(crate) struct Keeper {
    pub(crate) config: Config,
    pub(crate) hands: Hands,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
    pub(crate) health: watch::Sender<Option<Trouble>>,
    pub(crate) info: watch::Sender<Option<Info>>,
    pub(crate) presence: watch::Sender<Vec<Presence>>,
    /// By uid.
    pub(crate) pods: BTreeMap<String, Kept>,
    /// Which containers have which devices.
    pub(crate) devices: Given,
    /// Persistent volumes that are being removed, by uid: by which task, and when that is done again at the earliest if they are still there.
    pub(crate) removals: BTreeMap<String, (JoinHandle<Option<()>>, Instant)>,
    /// What the runtime showed when it was last asked; `None` before it answered.
    pub(crate) seen: Option<Arc<[Container]>>,
    /// Something changed since.
    pub(crate) stale: bool,
    /// When something was started, the first and the last time since the runtime did what no pod needs to run.
    pub(crate) started: Option<(Instant, Instant)>,
}

impl Keeper {
    /// Runs until shutdown.
    pub(crate) async fn run(
        mut self,
        mut snapshots: watch::Receiver<Arc<Snapshot>>,
        mut inbox: mpsc::Receiver<Message>,
        changed: Arc<Notify>,
    ) {
        let shutdown = self.shutdown.clone();
        let mut wake_at = self.clock.now();
        let (mut listed, mut looked) = (wake_at, wake_at);
        let mut failing: Option<Instant> = None;
        let mut known: Arc<Snapshot> = Arc::default();
        let mut duty = DutyCycle::default();
        loop {
            let sleep = wake_at.since(self.clock.now());
            let matters = tokio::select! {
                () = shutdown.cancelled() => return,
                update = snapshots.changed() => {
                    if update.is_err() {
                        return;
                    }
                    let older = std::mem::replace(&mut known, Arc::clone(&snapshots.borrow_and_update()));
                    change_filter::differs(&known, &older, &self.config.node)
                }
                () = changed.notified() => {
                    self.stale = true;
                    // What no pod needs to run may have been removed by hand.
                    self.settle_later();
                    true
                }
                message = inbox.recv() => {
                    let Some(message) = message else { return };
                    let mut matters = self.take(message);
                    while let Ok(message) = inbox.try_recv() {
                        matters |= self.take(message);
                    }
                    matters
                }
                () = tokio::time::sleep(sleep) => true,
            };
            if !matters {
                continue;
            }
            let now = self.clock.now();
            self.stale |= now.since(listed) >= RESYNC;
            let begun = self.seen.is_some() && self.info.borrow().is_some();
            if self.stale || !begun {
                let snapshot = Arc::clone(&snapshots.borrow());
                let refreshed = tokio::select! {
                    () = shutdown.cancelled() => return,
                    refreshed = self.refresh(&snapshot) => refreshed,
                };
                if let Err(error) = refreshed {
                    tracing::warn!(%error, "the runtime does not answer; what runs goes on running");
                    let since = *failing.get_or_insert(now);
                    if !begun || self.clock.now().since(since) >= TROUBLE {
                        let trouble = Trouble::of(&error, &*self.hands.runtime, self.seen.as_deref()).await;
                        self.health.send_replace(Some(trouble));
                    }
                    wake_at = self.clock.now() + RETRY;
                    continue;
                }
                self.health.send_if_modified(|health| health.take().is_some());
                listed = self.clock.now();
                // Another engine may be back, and drivers of devices may come after this process.
                if failing.take().is_some() || listed.since(looked) >= RESYNC {
                    looked = listed;
                    self.beside(self.hands.clone().look());
                }
                self.stale = false;
            }
            known = Arc::clone(&snapshots.borrow_and_update());
            let next = self.pass(&known);
            wake_at = next.map_or(listed + RESYNC, |next| next.min(listed + RESYNC));
            // While many containers start and end, the runtime has better to do than to list them after each.
            let rested = duty.worked(now, self.clock.now());
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(rested.since(self.clock.now())) => {}
            }
        }
    }

    /// Asks the runtime what there is, and has it prepared first. What an earlier node left may be in the way of that: it ends all the same.
    async fn refresh(&mut self, snapshot: &Snapshot) -> Result<(), RuntimeError> {
        let mut prepared = Ok(());
        if self.info.borrow().is_none() {
            let info = self.hands.runtime.info().await?;
            prepared = self.hands.runtime.prepare().await;
            if prepared.is_ok() {
                self.info.send_replace(Some(info));
            }
        }
        let listed = self.hands.runtime.list().await?;
        if self.seen.is_none() {
            self.orphan_volumes(&listed).await?;
        }
        self.seen = Some(listed.into());
        if prepared.is_err() {
            self.pass(snapshot);
        }
        prepared
    }

    /// Volumes whose pod has no container left, and may not be known any more, are found once, at the start.
    async fn orphan_volumes(&mut self, listed: &[Container]) -> Result<(), RuntimeError> {
        let now = self.clock.now();
        for uid in self.hands.runtime.mounted().await? {
            if !listed.iter().any(|container| container.pod.uid == uid) {
                let reference = PodRef { namespace: String::new(), name: String::new(), uid: uid.clone() };
                self.pods.insert(uid, Kept::new(reference, now));
            }
        }
        Ok(())
    }

    /// Decides for every pod and begins what was decided. Returns when to decide again.
    fn pass(&mut self, snapshot: &Snapshot) -> Option<Instant> {
        let listed = match &self.seen {
            Some(listed) if snapshot.revision() > Revision(0) => Arc::clone(listed),
            _ => return None,
        };
        let seen: Vec<&Container> = listed.iter().filter(|container| self.is_ours(container, snapshot)).collect();
        let (now, wall) = (self.clock.now(), self.clock.wall());
        let bound_here = self.read_pods(snapshot, now);
        let mut by_pod: BTreeMap<&str, Vec<&Container>> = BTreeMap::new();
        for &container in &seen {
            by_pod.entry(&container.pod.uid).or_default().push(container);
            self.pods.entry(container.pod.uid.clone()).or_insert_with(|| Kept::new(container.pod.clone(), now));
        }
        let predecessors = self.predecessors(&bound_here, &by_pod);
        let machine = self.machine();
        self.give_devices(&seen);
        let bound = self.pods.values().filter_map(|kept| kept.bound.as_deref());
        let deferred = deferred::of(&self.config.node, snapshot, bound);
        let mut wake_at = None;
        // What is bound here and cannot be read is left alone: a version that can goes on with it. So is all that is bound here until the runtime
        // is prepared, unless it is to end.
        let prepared = self.info.borrow().is_some();
        let known =
            self.pods.iter().filter(|(_, kept)| kept.is_to_end(&bound_here) || (prepared && kept.bound.is_some()));
        let uids: Vec<String> = known.map(|(uid, _)| uid.clone()).collect();
        for uid in uids {
            let Some(mut kept) = self.pods.remove(&uid) else { continue };
            let seen = by_pod.get(uid.as_str()).map_or(&[][..], Vec::as_slice);
            let plan = if let Some(bound) = kept.bound.clone() {
                let bound = match deferred.get(&uid) {
                    Some(why) => Arc::new(bound.deferred(why)),
                    None => bound,
                };
                kept.renew(snapshot);
                kept.hurry(now);
                kept.memory.observe(&bound, seen, now, wall);
                if kept.leaves() {
                    self.beside(self.hands.clone().withdraw(uid.clone(), bound.modified));
                }
                let context = kept.context(&self.config, snapshot, now, machine, &self.devices, &predecessors);
                let plan = plan::pod(&bound, seen, &kept.memory, context);
                self.explain(&bound, seen, &mut kept, &plan, wall);
                plan
            } else {
                let context = kept.context(&self.config, snapshot, now, machine, &self.devices, &predecessors);
                plan::orphan(seen, &kept.memory, context)
            };
            let probes = self.probe(&mut kept, seen, now);
            if kept.measures(now) {
                self.beside(self.hands.clone().measure(kept.reference.clone()));
            }
            wake_at = [wake_at, plan.wake_at, probes, kept.measure_at].into_iter().flatten().min();
            let forget = plan.gone && kept.bound.is_none();
            plan.remember(&mut kept.memory);
            self.begin(&mut kept, plan);
            if !forget {
                self.pods.insert(uid, kept);
            }
        }
        self.show();
        self.remove_volumes(snapshot, now);
        [wake_at, self.settle(now)].into_iter().flatten().min()
    }

    /// Pods that are to end here, and of which something still runs or may be about to.
    fn predecessors(
        &self,
        bound_here: &BTreeSet<String>,
        by_pod: &BTreeMap<&str, Vec<&Container>>,
    ) -> Vec<Predecessor> {
        let pods = self.pods.iter().filter(|(uid, kept)| {
            let seen = by_pod.get(uid.as_str()).map_or(&[][..], Vec::as_slice);
            kept.is_to_end(bound_here) && kept.may_run(seen)
        });
        pods.map(|(_, kept)| Predecessor::new(&kept.reference, kept.bound.as_deref())).collect()
    }

    /// Has something done beside the loop for as long as this node runs. It may take hours, and a node that waited for it before it stops would be
    /// silent meanwhile: the others would take its pods for lost. Whoever starts next has what was cut off done again.
    fn beside(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<Option<()>> {
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(work))
    }

    /// Maybe nothing is started here for months: that is no reason to leave undone what no pod needs to run.
    fn settle_later(&mut self) {
        let later = self.clock.now() + RESYNC;
        self.started.get_or_insert((later, later));
    }

    /// Has the runtime do what no pod needs to run, if it is time for that; otherwise returns when it is.
    fn settle(&mut self, now: Instant) -> Option<Instant> {
        let (first, last) = self.started?;
        let due = (last + QUIET).min(first + BUSY);
        if due > now {
            return Some(due);
        }
        self.started = None;
        self.tasks.spawn(self.hands.clone().settle());
        None
    }

    /// Shows this node how its pods are, if that changed.
    fn show(&self) {
        let bound = self.pods.values().filter(|kept| kept.bound.is_some());
        let now = bound.filter_map(|kept| Some(Presence::of(&kept.reference, kept.memory.told()?)));
        let now: Vec<Presence> = now.collect();
        self.presence.send_if_modified(|shown| {
            let changed = *shown != now;
            *shown = now;
            changed
        });
    }

    fn give_devices(&mut self, seen: &[&Container]) {
        let pods = self.pods.values().filter_map(|kept| kept.bound.as_deref());
        let info = self.info.borrow();
        let all = info.as_ref().map_or(&[][..], |info| &info.devices);
        self.devices = device::give(all, &self.devices, pods, seen);
    }

    fn machine(&self) -> Machine {
        self.info.borrow().as_ref().map_or_else(Machine::default, Machine::of)
    }

    /// Removes the persistent volumes that are to go. What was not done or not told is done again: nothing is lost by that.
    fn remove_volumes(&mut self, snapshot: &Snapshot, now: Instant) {
        // What is in a large one takes long to remove: whoever does it is not joined by another.
        self.removals.retain(|_, (removal, again)| *again > now || !removal.is_finished());
        for volume in persistent::leaving(snapshot, &self.config.node) {
            let uid = volume.object.uid().to_owned();
            if !self.removals.contains_key(&uid) {
                let (runtime, outbox) = (Arc::clone(&self.hands.runtime), Arc::clone(&self.outbox));
                let (name, removed) = (volume.object.name().to_owned(), uid.clone());
                let removal = self.beside(async move {
                    match runtime.remove_volume(&name).await {
                        Ok(()) => outbox.event(Fact::Removed { volume: name, uid: removed }),
                        Err(error) => tracing::warn!(%error, "the data of a deleted volume is still there"),
                    }
                });
                self.removals.insert(uid, (removal, now + RESYNC));
            }
        }
    }

    /// Takes over the pods that the snapshot binds to this node. Returns the uids of all of them, also of those that cannot be read.
    fn read_pods(&mut self, snapshot: &Snapshot, now: Instant) -> BTreeSet<String> {
        let mut bound_here = BTreeSet::new();
        for stored in snapshot.list(&PODS) {
            if node_name(&stored.object) != Some(&self.config.node) {
                continue;
            }
            let uid = stored.object.uid();
            bound_here.insert(uid.to_owned());
            let known = self.pods.get(uid).and_then(|kept| kept.bound.as_ref());
            if known.is_some_and(|bound| bound.modified == stored.modified) {
                continue;
            }
            if let Some(bound) = BoundPod::read(stored, &self.config.node) {
                let kept = self.pods.entry(uid.to_owned()).or_insert_with(|| Kept::new(bound.reference.clone(), now));
                // Of one of which only volumes were left, nothing but the uid was known.
                kept.reference.clone_from(&bound.reference);
                kept.bound = Some(Arc::new(bound));
            }
        }
        for (uid, kept) in &mut self.pods {
            if !bound_here.contains(uid) {
                kept.bound = None;
            }
        }
        self.outbox.keep(|uid| bound_here.contains(uid));
        bound_here
    }

    /// Another node of the cluster may use the same engine; what a node left that is no member any more is ours to clear.
    fn is_ours(&self, container: &Container, snapshot: &Snapshot) -> bool {
        container.node == self.config.node || snapshot.find(&NODES, None, &container.node).is_none()
    }

    /// Tells the pod's status, and what it waits for.
    fn explain(&self, bound: &BoundPod, seen: &[&Container], kept: &mut Kept, plan: &PodPlan, wall: Timestamp) {
        if plan.gone {
            self.outbox.gone(bound);
            return;
        }
        // Once containers are removed, what they did can no longer be read off them; nor can it if it is not known which there are.
        let is_there = |name: &str| pod_state::current(seen, name).is_some();
        let told =
            !bound.spec.containers.is_empty() && bound.containers().all(|(container, _)| is_there(&container.name));
        if bound.ended() || (bound.deleting() && !told) {
            return;
        }
        let status = self.status(bound, seen, kept, plan, wall);
        self.outbox.status(bound, Arc::clone(&status.patch));
        kept.memory.status = Some(status);
        if let Some(Ending { reason, message, .. }) = kept.memory.ending.clone() {
            self.tell(kept, &Event::warning(reason, message));
        }
        for (name, Waiting { reason, message }) in &plan.waiting {
            let event = match *reason {
                "CrashLoopBackOff" => {
                    let PodRef { namespace, name: pod, uid } = &bound.reference;
                    let message =
                        format!("Back-off restarting failed container {name} in pod {pod}_{namespace}({uid})");
                    Event::warning("BackOff", message)
                }
                // Why is told by the pull itself.
                "ImagePullBackOff" => {
                    Event::warning("BackOff", message.split(": ErrImagePull: ").next().unwrap_or_default())
                }
                "CreateContainerConfigError" if message.starts_with("MountVolume") => {
                    Event::warning("FailedMount", message.clone())
                }
                "CreateContainerConfigError" => Event::warning("Failed", format!("Error: {message}")),
                _ => continue,
            };
            self.tell(kept, &event.of(&format!("spec.containers{{{name}}}")));
        }
    }

    fn status(&self, bound: &BoundPod, seen: &[&Container], kept: &Kept, plan: &PodPlan, wall: Timestamp) -> Told {
        let (info, vitals) = (self.info.borrow(), kept.memory.vitals(bound, seen));
        let situation = Situation {
            bound,
            seen,
            vitals: &vitals,
            waiting: &plan.waiting,
            over: kept.over(seen),
            host: self.config.host_address,
            machine: info.as_ref().map_or_else(Machine::default, Machine::of),
            scheme: info.as_ref().and_then(|info| info.version.split("://").next()).unwrap_or_default(),
        };
        status::of(situation, kept.memory.status.as_ref(), wall)
    }

    fn tell(&self, kept: &mut Kept, event: &Event) {
        if kept.bound.is_some() && kept.budget.allows(event, self.clock.now()) {
            self.outbox.event(event.fact(&kept.reference, &self.config.node));
        }
    }

    /// Begins the probes that are due; returns when the next one is.
    fn probe(&self, kept: &mut Kept, seen: &[&Container], now: Instant) -> Option<Instant> {
        let bound = kept.bound.clone().filter(|bound| !bound.deleting() && !bound.ended())?;
        let host = self.config.host_address.to_string();
        let address: Ipv4Addr = plan::address(&bound, plan::holder(seen), &host).parse().ok()?;
        let mut wake_at = None;
        for container in seen.iter().filter(|container| container.is_running()) {
            let Role::Container { name, .. } = &container.role else { continue };
            let Some(memory) = kept.memory.containers.get_mut(name) else { continue };
            let Some((_, health)) = memory.health.as_mut().filter(|(id, _)| *id == container.id) else { continue };
            let (due, next) = health.due(now);
            for purpose in due {
                if let Some(probe) = health.probe(purpose) {
                    let check = probe.begin(now);
                    let ids = (name.clone(), container.id.clone());
                    let uid = bound.reference.uid.clone();
                    self.beside(self.hands.clone().check(uid, ids, address, purpose, check));
                }
            }
            wake_at = [wake_at, next].into_iter().flatten().min();
        }
        wake_at
    }

    fn begin(&self, kept: &mut Kept, plan: PodPlan) {
        if plan.over {
            std::mem::take(&mut kept.life).cancel();
        }
        for action in plan.actions {
            if kept.busy.insert(action.slot().to_owned()) {
                tracing::debug!(pod = %kept.reference.name, namespace = %kept.reference.namespace, ?action, "begun");
                let end = kept.end_of(&action);
                self.beside(self.hands.clone().act(kept.reference.clone(), action, end));
            }
        }
    }

    /// Takes in what actions and probes came to; whether there may be something to do because of it.
    fn take(&mut self, message: Message) -> bool {
        let now = self.clock.now();
        match message {
            Message::Happened { pod, event } => {
                if let Some(mut kept) = self.pods.remove(&pod.uid) {
                    self.tell(&mut kept, &event);
                    self.pods.insert(pod.uid, kept);
                }
                return false;
            }
            Message::Withdrawn { uid } => {
                if let Some(kept) = self.pods.get_mut(&uid) {
                    kept.memory.withdrawn = true;
                }
            }
            Message::Unsettled => self.settle_later(),
            Message::Looked(info) => {
                // The size of some file systems varies with what is on them: that alone is no news.
                let is_known = |known: &Info| *known == Info { storage: known.storage, ..info.clone() };
                if self.info.borrow().as_ref().is_some_and(is_known) {
                    return false;
                }
                self.info.send_replace(Some(info));
            }
            Message::Measured { uid, usage } => {
                if let Some(kept) = self.pods.get_mut(&uid) {
                    kept.measured(usage, now);
                }
            }
            Message::Acted { uid, slot, outcome } => {
                // Volumes are no containers.
                self.stale |= !matches!(outcome, Outcome::Mounted(_) | Outcome::Unmounted);
                if matches!(outcome, Outcome::HolderStarted | Outcome::Started { .. }) {
                    self.started = Some((self.started.map_or(now, |(first, _)| first.min(now)), now));
                }
                let jitter = self.random.number();
                if let Some(kept) = self.pods.get_mut(&uid) {
                    kept.acted(&slot, outcome, now, jitter);
                }
            }
            Message::Checked { uid, name, id, purpose, answer } => {
                let Some(mut kept) = self.pods.remove(&uid) else { return false };
                if let Some(event) = kept.checked(&name, &id, purpose, answer, now) {
                    self.tell(&mut kept, &event);
                }
                self.pods.insert(uid, kept);
            }
        }
        true
    }
}

/// Follows the runtime's events, again after each break, and tells that something changed.
pub(crate) async fn follow(runtime: Arc<dyn Runtime>, changed: Arc<Notify>, shutdown: CancellationToken) {
    let watch = async {
        loop {
            if let Ok(mut events) = runtime.events().await {
                // Whatever happened before this stream began is found by listing.
                changed.notify_one();
                while let Some(Ok(())) = events.next().await {
                    changed.notify_one();
                }
                // The runtime may be gone: whoever lists learns it.
                changed.notify_one();
            }
            // No longer after a long absence: until there is a stream, what ends by itself is found by `RESYNC` only.
            tokio::time::sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = watch => {}
    }
}
