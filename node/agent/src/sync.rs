//! The agent's sync loop, which reconciles this node's containers with the latest snapshot.
//!
//! The loop wakes on relevant store changes, runtime events, mounts of replicated volumes, results of
//! its own actions, and probe and backoff timers. It depends only on the runtime, so a partitioned
//! node continues from its last snapshot.
//!
//! Invariant: the loop takes no action without a loaded snapshot and a successful container
//! listing, so missing information never stops a container.

mod admission;
pub(crate) mod attach_gate;
pub(crate) mod backoff;
mod bound_pods;
pub(crate) mod claim_gate;
pub(crate) mod claim_users;
pub(crate) mod endpoint_drain;
pub(crate) mod engine_times;
pub(crate) mod execute;
mod lifecycle_hook;
pub(crate) mod network_gate;
pub(crate) mod node_shutdown;
pub(crate) mod oom_kills;
pub(crate) mod paused;
pub(crate) mod plan;
pub(crate) mod plan_cache;
pub(crate) mod pod_state;
pub(crate) mod pod_worker;
pub(crate) mod runtime_spec;
pub(crate) mod sandbox_health;
mod skipped;
pub(crate) mod stop_all;
mod task;
mod volume_cleanup;
pub(crate) mod wall_steps;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use quorate_objects::{
    backstop::{self, Component},
    kinds::{NODES, PODS},
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    kv::txn::Revision,
    random::Random,
};
use quorate_runtime::{Container, PodRef, RUNTIME_RETRY_DELAY, ReplicatedMounts, Role, RuntimeError, RuntimeInfo};
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::task::{RuntimeEvents, SyncTask};
use self::{
    engine_times::EngineTimes,
    execute::{ActionExecutor, Outcome, SyncMessage},
    node_shutdown::NodeShutdown,
    plan::PodPlan,
    plan_cache::{Fingerprint, PlanCache},
    pod_worker::PodWorker,
    wall_steps::WallSteps,
};
use crate::{
    config::Config,
    device::DeviceAllocations,
    eviction::allocatable::machine_capacity,
    pod::{
        BoundPod,
        cgroup_limits::MachineCapacity,
        observed::{current, current_sandbox, pod_ip},
        resize::deferred,
    },
    status::{
        self, ReportedStatus, StatusInputs, event::Event, inputs::Termination, local_endpoints::LocalEndpoint,
        reporter::Outbox, runtime_health::RuntimeHealth,
    },
    volume::persistent::TerminatingPod,
};

/// Time for which a previously responsive runtime may fail before the node is reported unhealthy. A
/// busy machine occasionally responds late.
const UNHEALTHY_AFTER: Duration = Duration::from_secs(8);

/// Interval of the periodic full resync.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// Deferred runtime housekeeping runs after this long without a container start, and at the latest
/// after `HOUSEKEEPING_MAX_DELAY`.
const HOUSEKEEPING_IDLE_DELAY: Duration = Duration::from_secs(2);
const HOUSEKEEPING_MAX_DELAY: Duration = Duration::from_secs(30);

/// State of the sync loop.
pub(crate) struct SyncLoop {
    pub(crate) config: Config,
    pub(crate) executor: ActionExecutor,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
    pub(crate) health: watch::Sender<Option<RuntimeHealth>>,
    /// The health to publish while the runtime responds.
    pub(crate) sandbox_fault: Option<RuntimeHealth>,
    pub(crate) info: watch::Sender<Option<RuntimeInfo>>,
    pub(crate) local_endpoints: watch::Sender<Vec<LocalEndpoint>>,
    pub(crate) node_shutdown: watch::Sender<NodeShutdown>,
    /// Pod workers by pod UID.
    pub(crate) pods: BTreeMap<String, PodWorker>,
    /// The pods whose plans are current.
    pub(crate) plans: PlanCache,
    /// Whether to plan current pods too, to check that this has no effect.
    pub(crate) verify_incremental: bool,
    /// Current device allocations.
    pub(crate) devices: DeviceAllocations,
    /// Persistent volume removals by volume UID: the task, and the earliest retry time if the
    /// volume still exists.
    pub(crate) removals: BTreeMap<String, (JoinHandle<Option<()>>, Instant)>,
    /// The runtime's latest container listing, or `None` before the first one.
    pub(crate) observed: Option<Arc<[Container]>>,
    /// Corrects the times in the listing while this machine's clock is wrong.
    pub(crate) engine_times: EngineTimes,
    /// The steps of the wall time, after each of which the pods need new tokens.
    pub(crate) wall_steps: WallSteps,
    /// Whether the listing is out of date.
    pub(crate) stale: bool,
    /// Times of the first and the latest container start since the last housekeeping.
    pub(crate) started: Option<(Instant, Instant)>,
}

impl SyncLoop {
    /// Prepares the runtime if necessary and lists its containers.
    ///
    /// Containers left by a previous node may block preparation, so a sync pass runs to terminate
    /// them even if preparation fails.
    async fn refresh(&mut self, snapshot: &Snapshot) -> Result<(), RuntimeError> {
        let mut prepared = Ok(());
        if self.info.borrow().is_none() {
            let info = self.executor.runtime.info().await?;
            prepared = self.executor.runtime.prepare().await;
            if prepared.is_ok() {
                self.info.send_replace(Some(info));
            }
        }
        let began = self.clock.now();
        let mut listed = self.executor.runtime.list().await?;
        crate::metrics::record_listing(&listed, &self.config.node, self.clock.now().since(began));
        self.engine_times.correct(listed.iter_mut().map(|container| &mut container.state), &*self.clock);
        if self.observed.is_none() {
            self.adopt_orphaned_volumes(&listed).await?;
        }
        self.observed = Some(listed.into());
        if prepared.is_err() {
            self.sync_pods(snapshot);
        }
        prepared
    }

    /// Plans every pod whose plan is not current and starts the planned actions. Returns the time of
    /// the next pass.
    fn sync_pods(&mut self, snapshot: &Snapshot) -> Option<Instant> {
        let listed = match &self.observed {
            Some(listed) if snapshot.revision() > Revision(0) => Arc::clone(listed),
            _ => return None,
        };
        let observed: Vec<&Container> =
            listed.iter().filter(|container| self.is_managed(container, snapshot)).collect();
        let (now, wall) = (self.clock.now(), self.clock.wall());
        self.plans.advance(snapshot, &self.config.node);
        let bound_here = self.read_pods(snapshot, now);
        let mut by_pod: BTreeMap<&str, Vec<&Container>> = BTreeMap::new();
        for &container in &observed {
            by_pod.entry(&container.pod.uid).or_default().push(container);
            if !self.pods.contains_key(&container.pod.uid) {
                self.pods.insert(container.pod.uid.clone(), PodWorker::new(container.pod.clone(), now));
            }
        }
        let features = self.info.borrow().as_ref().map(|info| info.features);
        let support = admission::NodeSupport { allowed_sysctls: &self.config.allowed_unsafe_sysctls, features };
        admission::admit_pods(&mut self.pods, |uid| by_pod.contains_key(uid), support, now);
        self.advance_node_shutdown(&bound_here, &by_pod, now);
        let predecessors = self.terminating_pods(&bound_here, &by_pod);
        let machine = self.machine();
        self.allocate_devices(&observed);
        let bound = self.pods.values().filter_map(|worker| worker.bound.as_deref());
        let deferred = deferred::deferred_resizes(&self.config.node, snapshot, bound);
        // Skip bound pods that cannot be decoded, so that a release that can decode them takes
        // over. Until the runtime is prepared, skip all pods except terminating ones.
        let prepared = self.info.borrow().is_some();
        let replicated_mounts = self.executor.replicated_mounts.borrow().clone();
        let shared_inputs = (machine, &self.devices, &predecessors, &replicated_mounts, self.wall_steps.count());
        let (shared_inputs, tracked) = (Fingerprint::new(shared_inputs), self.plans.snapshot());
        let mut workers = std::mem::take(&mut self.pods);
        workers.retain(|uid, worker| {
            if !(prepared && worker.bound.is_some() || worker.is_terminating(&bound_here)) {
                self.plans.remove(uid);
                return true;
            }
            let observed = by_pod.get(uid.as_str()).map_or(&[][..], Vec::as_slice);
            let revision = worker.bound.as_ref().map(|bound| bound.modified);
            let gates = (&worker.state.admission, worker.state.node_shutdown.is_some());
            let inputs = Fingerprint::new((shared_inputs, revision, observed, deferred.get(uid), gates));
            let is_current = self.plans.is_current(uid, inputs, now);
            if is_current && !self.verify_incremental {
                return true;
            }
            let PodRef { namespace, name, .. } = &worker.reference;
            let stored = snapshot.find(&PODS, Some(namespace), name).filter(|_| worker.bound.is_some());
            // Returns whether the worker is still needed.
            let mut sync_pod = || {
                let (snapshot, expected) = (&tracked, is_current.then(|| worker.effects()));
                let plan = if let Some(bound) = worker.bound.clone() {
                    let bound = match deferred.get(uid) {
                        Some(why) => Arc::new(bound.with_deferred_resize(why)),
                        None => bound,
                    };
                    worker.reset_backoff_on_input_change(snapshot, &replicated_mounts);
                    worker.apply_shortened_grace(now);
                    worker.state.wall_steps = self.wall_steps.count();
                    worker.state.observe(&bound, observed, now, wall);
                    if worker.should_start_drain() {
                        self.spawn_background(self.executor.clone().drain_endpoint(uid.clone(), bound.modified));
                    }
                    let context = self.context(worker, snapshot, now, &predecessors, &replicated_mounts);
                    let plan = plan::plan_pod(&bound, observed, &worker.state, context);
                    self.report_status(&bound, observed, worker, &plan, wall);
                    if plan.cleaned_up {
                        self.outbox.set_gone(&bound);
                    }
                    plan
                } else {
                    let context = self.context(worker, snapshot, now, &predecessors, &replicated_mounts);
                    plan::plan_orphan(observed, &worker.state, context)
                };
                let probes = self.start_due_probes(worker, observed, snapshot, now);
                if worker.start_measurement_if_due(now) {
                    self.spawn_background(self.executor.clone().measure_storage(worker.reference.clone()));
                }
                self.plans.insert(uid, inputs, [plan.wake_at, probes, worker.measure_at].into_iter().flatten().min());
                let forget = plan.cleaned_up && worker.bound.is_none();
                plan.save_to(&mut worker.state);
                self.start_actions(worker, plan);
                if let Some(expected) = expected {
                    assert_eq!(worker.effects(), expected, "the plan of pod {} was not current", worker.reference.name);
                }
                if forget {
                    self.plans.remove(uid);
                }
                !forget
            };
            match stored {
                Some(stored) => backstop::run_on(Component::Agent, stored, sync_pod).unwrap_or(true),
                None => sync_pod(),
            }
        });
        self.pods = workers;
        self.publish_local_endpoints();
        self.remove_volumes(snapshot, now);
        [self.plans.next_deadline(), self.run_housekeeping_if_due(now)].into_iter().flatten().min()
    }

    /// Returns the inputs for planning a pod.
    fn context<'a>(
        &'a self,
        worker: &'a PodWorker,
        snapshot: &'a Snapshot,
        now: Instant,
        terminating_pods: &'a [TerminatingPod],
        replicated_mounts: &'a ReplicatedMounts,
    ) -> plan::Context<'a> {
        plan::Context {
            config: &self.config,
            snapshot,
            now,
            machine: self.machine(),
            devices: &self.devices,
            terminating_pods,
            replicated_mounts,
            busy: &worker.busy,
            backoff_until: &worker.backoff_until,
        }
    }

    /// Returns the terminating pods that have a running container or an action in flight.
    fn terminating_pods(
        &self,
        bound_here: &BTreeSet<&str>,
        by_pod: &BTreeMap<&str, Vec<&Container>>,
    ) -> Vec<TerminatingPod> {
        let pods = self.pods.iter().filter(|(uid, worker)| {
            let observed = by_pod.get(uid.as_str()).map_or(&[][..], Vec::as_slice);
            worker.is_terminating(bound_here) && worker.may_run(observed)
        });
        pods.map(|(_, worker)| TerminatingPod::new(&worker.reference, worker.bound.as_deref())).collect()
    }

    /// Spawns a task that is cancelled on shutdown.
    ///
    /// The work may take hours. A node that waited for it would send no heartbeats meanwhile, and
    /// its pods would be considered lost. The next agent repeats any interrupted work.
    fn spawn_background(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<Option<()>> {
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(backstop::inherit(work)))
    }

    /// Schedules housekeeping without a container start, because a node may start none for months.
    fn schedule_housekeeping(&mut self) {
        let later = self.clock.now() + RESYNC_INTERVAL;
        self.started.get_or_insert((later, later));
    }

    /// Starts the runtime's housekeeping if it is due. Otherwise returns when it will be.
    fn run_housekeeping_if_due(&mut self, now: Instant) -> Option<Instant> {
        let (first, last) = self.started?;
        let latest = first + HOUSEKEEPING_MAX_DELAY;
        // On a slow machine, a single start takes longer than the idle delay.
        let is_busy = self.pods.values().any(|worker| !worker.busy.is_empty());
        let due = if is_busy { latest } else { latest.min(last + HOUSEKEEPING_IDLE_DELAY) };
        if due > now {
            return Some(due);
        }
        self.started = None;
        self.tasks.spawn(self.executor.clone().run_housekeeping());
        None
    }

    /// Publishes the readiness of local pods to this node if it changed.
    fn publish_local_endpoints(&self) {
        let bound = self.pods.values().filter(|worker| worker.bound.is_some());
        let current = bound.filter_map(|worker| {
            let ReportedStatus { address, ready, .. } = *worker.state.status.as_ref()?;
            Some((&worker.reference, address, ready))
        });
        let current: Vec<_> = current.collect();
        let published = self.local_endpoints.borrow();
        if published.iter().map(|known| (&known.pod, known.address, known.ready)).ne(current.iter().copied()) {
            drop(published);
            let owned = current.iter().map(|&(pod, address, ready)| LocalEndpoint { pod: pod.clone(), address, ready });
            self.local_endpoints.send_replace(owned.collect());
        }
    }

    fn allocate_devices(&mut self, observed: &[&Container]) {
        let pods = self.pods.values().filter_map(|worker| worker.bound.as_deref());
        if let Some(info) = &*self.info.borrow() {
            self.devices = self.executor.device_manager.allocate(info, pods, observed);
        }
    }

    fn machine(&self) -> MachineCapacity {
        self.info.borrow().as_ref().map_or_else(MachineCapacity::default, machine_capacity)
    }

    /// Returns whether this agent manages the container. Another node may share the engine, but the
    /// containers of a node that has left the cluster are cleaned up here.
    fn is_managed(&self, container: &Container, snapshot: &Snapshot) -> bool {
        container.node == self.config.node || snapshot.find(&NODES, None, &container.node).is_none()
    }

    /// Reports the pod's status and emits events for its waiting containers.
    fn report_status(
        &self,
        bound: &BoundPod,
        observed: &[&Container],
        worker: &mut PodWorker,
        plan: &PodPlan,
        wall: Timestamp,
    ) {
        if bound.is_finished() {
            return;
        }
        if bound.is_deleting() {
            if bound.spec.containers.is_empty() {
                return; // The pod cannot be decoded.
            }
            // The final status is computed before the first container is removed. It is reported last, because
            // controllers take it to mean that the pod has released its volumes.
            if plan.has_stopped && worker.state.final_status.is_none() {
                worker.state.final_status = Some(self.status(bound, observed, worker, plan, true, wall).patch);
            }
            if let Some(status) = worker.state.final_status.as_ref().filter(|_| plan.cleaned_up) {
                self.outbox.set_status(bound, Arc::clone(status));
                return;
            }
            // No other status can be derived while a container is missing.
            if !bound.containers().all(|(container, _)| current(observed, &container.name).is_some()) {
                return;
            }
        }
        let status = self.status(bound, observed, worker, plan, false, wall);
        self.outbox.set_status(bound, Arc::clone(&status.patch));
        worker.metrics.record_phase(status.patch["phase"].as_str().unwrap_or_default(), self.clock.now());
        worker.state.status = Some(status);
        if let Some(Termination { reason, message, .. }) = worker.state.termination.clone() {
            self.emit_event(worker, &Event::warning(reason, message));
        }
        for event in plan.waiting.iter().filter_map(|(name, waiting)| waiting.event(&bound.reference, name)) {
            self.emit_event(worker, &event);
        }
    }

    fn status(
        &self,
        bound: &BoundPod,
        observed: &[&Container],
        worker: &PodWorker,
        plan: &PodPlan,
        has_stopped: bool,
        wall: Timestamp,
    ) -> ReportedStatus {
        let (info, vitals) = (self.info.borrow(), worker.state.container_readiness(bound, observed));
        let situation = StatusInputs {
            bound,
            observed,
            readiness: &vitals,
            waiting: &plan.waiting,
            termination: worker.completed_termination(observed),
            has_stopped,
            signal: worker.state.signal.as_ref(),
            first_sandbox: worker.state.first_sandbox.as_deref(),
            host: self.config.host_address,
            ipv6: self.config.ipv6,
            machine: info.as_ref().map_or_else(MachineCapacity::default, machine_capacity),
            scheme: info.as_ref().and_then(|info| info.version.split("://").next()).unwrap_or_default(),
        };
        status::compute(situation, worker.state.status.as_ref(), wall)
    }

    fn emit_event(&self, worker: &mut PodWorker, event: &Event) {
        if worker.bound.is_some() && worker.event_limiter.allows(event, self.clock.now()) {
            let update = event.to_update(&worker.reference, &self.config.node);
            self.outbox.push_event(&worker.reference.namespace, update);
        }
    }

    /// Starts the probes that are due and returns when the next one is due.
    fn start_due_probes(
        &self,
        worker: &mut PodWorker,
        observed: &[&Container],
        snapshot: &Snapshot,
        now: Instant,
    ) -> Option<Instant> {
        let is_stopping = worker.state.node_shutdown.is_some();
        let bound = worker.bound.clone().filter(|bound| !is_stopping && !bound.is_finished())?;
        let host = self.config.host_address.to_string();
        let address: Ipv4Addr = pod_ip(&bound, current_sandbox(observed), &host).parse().ok()?;
        let mut wake_at = None;
        for container in observed.iter().filter(|container| container.is_running()) {
            let Role::Container { name, .. } = &container.role else { continue };
            if bound.is_paused() || worker.state.is_paused(container) {
                continue;
            }
            let Some(memory) = worker.state.containers.get_mut(name) else { continue };
            let Some((_, health)) = memory.health.as_mut().filter(|(id, _)| *id == container.id) else { continue };
            if bound.is_deleting() {
                health.keep_only_readiness();
            }
            let (due, next) = health.due(now);
            for kind in due {
                if let Some(probe) = health.probe(kind) {
                    let (mut handler, timeout) = probe.begin(now);
                    crate::pod::env::reveal_secrets(&mut handler, &bound, name, snapshot);
                    let ids = (name.clone(), container.id.clone());
                    let uid = bound.reference.uid.clone();
                    self.spawn_background(self.executor.for_pod(Some(&bound)).run_probe(
                        uid,
                        ids,
                        address,
                        kind,
                        (handler, timeout),
                    ));
                }
            }
            wake_at = [wake_at, next].into_iter().flatten().min();
        }
        wake_at
    }

    fn start_actions(&self, worker: &mut PodWorker, plan: PodPlan) {
        if plan.terminating {
            std::mem::take(&mut worker.pod_token).cancel();
        }
        for action in plan.actions {
            if worker.busy.insert(action.slot().to_owned()) {
                let (pod, namespace) = (&worker.reference.name, &worker.reference.namespace);
                tracing::debug!(%pod, %namespace, action = %action.name(), slot = action.slot(), "starting action");
                let cancellation = worker.cancellation_for(&action);
                let executor = self.executor.for_pod(worker.bound.as_deref());
                self.spawn_background(executor.execute(worker.reference.clone(), action, cancellation));
            }
        }
    }

    /// Handles the result of an action or probe. Returns whether a sync pass is needed.
    fn handle_message(&mut self, message: SyncMessage) -> bool {
        let now = self.clock.now();
        match message.pod_uid() {
            Some(uid) => self.plans.invalidate(uid),
            None if matches!(message, SyncMessage::ClaimQuery(_)) => {}
            None => self.plans.invalidate_all(),
        }
        match message {
            SyncMessage::ClaimQuery(query) => {
                self.answer(query);
                return false;
            }
            SyncMessage::PodEvent { pod, event } => {
                if let Some(mut worker) = self.pods.remove(&pod.uid) {
                    self.emit_event(&mut worker, &event);
                    self.pods.insert(pod.uid, worker);
                }
                return false;
            }
            SyncMessage::ImagePending { uid, container, message } => {
                if let Some(worker) = self.pods.get_mut(&uid) {
                    worker.record_pending_image(&container, message);
                }
            }
            SyncMessage::MountPending { uid, message } => {
                if let Some(worker) = self.pods.get_mut(&uid) {
                    worker.record_pending_mount(message);
                }
            }
            SyncMessage::EndpointDrained { uid } => {
                if let Some(worker) = self.pods.get_mut(&uid) {
                    worker.state.drained = true;
                }
            }
            SyncMessage::Evict(eviction) => {
                if let Some(worker) = self.pods.get_mut(&eviction.uid) {
                    worker.evict_for_node_pressure(eviction.message);
                }
            }
            SyncMessage::SandboxFault(message) => {
                self.sandbox_fault = message.map(RuntimeHealth::sandbox_fault);
                // The next successful listing publishes it.
                self.stale = true;
            }
            SyncMessage::HousekeepingFailed => self.schedule_housekeeping(),
            SyncMessage::RuntimeInfo(info) => {
                // The size of some file systems varies with their contents. Ignore a change in that
                // alone.
                let is_known = |known: &RuntimeInfo| *known == RuntimeInfo { storage: known.storage, ..info.clone() };
                if self.info.borrow().as_ref().is_some_and(is_known) {
                    return false;
                }
                self.info.send_replace(Some(info));
            }
            SyncMessage::StorageMeasured { uid, usage } => {
                if let Some(worker) = self.pods.get_mut(&uid) {
                    worker.record_disk_usage(usage, now);
                }
            }
            SyncMessage::ActionFinished { uid, slot, outcome } => {
                // Volume actions do not invalidate the container listing.
                self.stale |= !matches!(outcome, Outcome::Mounted(_) | Outcome::Unmounted);
                if matches!(outcome, Outcome::SandboxStarted | Outcome::Started { .. }) {
                    self.started = Some((self.started.map_or(now, |(first, _)| first.min(now)), now));
                }
                let jitter = self.random.number();
                if let Some(worker) = self.pods.get_mut(&uid) {
                    worker.record_outcome(&slot, outcome, now, jitter);
                }
            }
            SyncMessage::ProbeFinished { uid, name, id, purpose: kind, result } => {
                let Some(mut worker) = self.pods.remove(&uid) else { return false };
                worker.metrics.record_probe(&worker.reference, &name, kind.name(), &result);
                if let Some(event) = worker.record_probe_result(&name, &id, kind, result, now) {
                    self.emit_event(&mut worker, &event);
                }
                self.pods.insert(uid, worker);
            }
        }
        true
    }
}
