//! The handle to the node agent.
//!
//! Starts the agent's tasks, exposes its health, reads container logs and resolves the targets of
//! streaming connections. Only the sync loop creates and removes containers.

mod plugins;
pub(crate) mod volume_users;

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use quorate_objects::{kinds::PODS, snapshot::Snapshot};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::{ApiError, Reason},
    random::Random,
    rpc::{
        self,
        metrics::ContainerCounters,
        streaming::{Connect, StreamKind},
    },
};
use quorate_runtime::{
    AvailableResources, Container, CopyRights, LogOptions, ReplicatedMounts, Role, Runtime, RuntimeError, RuntimeInfo,
};
use quorate_task::{Runner, TaskRegistry};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::plugins::Plugins;
use crate::{
    config::Config,
    device::{DeviceAllocations, registry::DeviceManager},
    eviction::{
        evictor::{Evictor, Resource},
        node_pressure::{self, NodePressure},
    },
    image::{
        ClusterHandles, ImageManager, ImagePeers, gc,
        inventory::{Inventory, InventoryRefresh, StoredImage},
        recovery,
    },
    pod::{BoundPod, observed},
    pod_stats::{self, PodStats},
    status::{
        self,
        local_endpoints::LocalEndpoint,
        reporter::{Outbox, Reporter, StatusSender},
        runtime_health::RuntimeHealth,
    },
    sync::{
        self, SyncLoop,
        attach_gate::{AttachGate, HeldContainer},
        claim_gate::{ClaimGate, ClaimLocks},
        endpoint_drain::EndpointDrain,
        execute::{ActionExecutor, InFlight, SyncMessage},
        network_gate::NetworkGate,
        node_shutdown::NodeShutdown,
        plan_cache::PlanCache,
        sandbox_health,
    },
    volume::{plugin::Volumes, replicated::PodMounts},
};

/// Capacity of the channel from actions and probes to the sync loop.
const MESSAGE_QUEUE_CAPACITY: usize = 1024;

/// A handle to the running agent. Cheap to clone.
#[derive(Clone)]
pub struct Agent {
    shared: Arc<Shared>,
}

struct Shared {
    runtime: Arc<dyn Runtime>,
    node: String,
    host_address: Ipv4Addr,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    clock: Arc<dyn Clock>,
    health: watch::Receiver<Option<RuntimeHealth>>,
    info: watch::Receiver<Option<RuntimeInfo>>,
    images: ImageManager,
    inventory: watch::Receiver<Option<Vec<StoredImage>>>,
    pressure: watch::Receiver<Option<NodePressure>>,
    available: watch::Receiver<AvailableResources>,
    node_shutdown: watch::Sender<NodeShutdown>,
    attach_gate: Arc<AttachGate>,
    volumes: Volumes,
    replicated_mounts: watch::Receiver<ReplicatedMounts>,
    device_manager: Arc<DeviceManager>,
    claim_gate: ClaimGate,
    paused: Arc<sync::paused::PausedContainers>,
    sandbox_check: Arc<sandbox_health::SandboxCheck>,
    messages: mpsc::Sender<SyncMessage>,
    tasks: TaskTracker,
    /// Wakes the sync loop.
    changed: Arc<Notify>,
    /// Cancelled when the agent stops.
    stopped: CancellationToken,
}

impl std::fmt::Debug for Agent {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Agent").field("node", &self.shared.node).finish_non_exhaustive()
    }
}

/// The configuration and dependencies of the agent.
pub struct AgentDependencies {
    /// The node's configuration.
    pub config: Config,
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// The latest snapshot of the committed cluster state.
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    /// The replicated volumes on which containers may start.
    pub replicated_mounts: watch::Receiver<ReplicatedMounts>,
    /// Receives the agent's status updates.
    pub reporter: Arc<dyn Reporter>,
    /// Signals when no node routes connections to a pod any more.
    pub withdrawal: Arc<dyn EndpointDrain>,
    /// Signals when the network policies of a pod are in force. `None` for simulated pods.
    pub network_gate: Option<Arc<dyn NetworkGate>>,
    /// Other nodes, as a source of images that no registry provides.
    pub peers: Arc<dyn ImagePeers>,
    /// Provides the service account tokens of pods.
    pub tokens: Arc<dyn crate::TokenSource>,
    /// Publishes the local pods' addresses and readiness to the rest of this node.
    pub presence: watch::Sender<Vec<LocalEndpoint>>,
    /// The time source.
    pub clock: Arc<dyn Clock>,
    /// The random source.
    pub random: Arc<dyn Random>,
    /// Whether to plan every pod in every pass, and panic if skipping one would have been wrong.
    pub verify_incremental: bool,
    /// Receives the outcomes of the agent's background tasks.
    pub task_registry: TaskRegistry,
}

/// Spawns the tasks that repair the runtime's images, check its sandboxes and report OOM kills.
fn spawn_monitors(executor: &ActionExecutor, node: &str, runner: &Runner) {
    let (runtime, recovered) = (Arc::clone(&executor.runtime), executor.paused.recovered.clone());
    // The task fails if the node cannot discard interrupted or damaged images at startup.
    // Manual: problems/tasks
    runner.spawn("image_recovery", recovery::ImageRecovery { runtime, recovered });
    // The task fails if the node [cannot start sandboxes](images.md#a-node-that-cannot-start-pods).
    // Manual: problems/tasks
    runner.spawn("sandbox_health", sandbox_health::SandboxMonitor::new(executor));
    // The task fails if the node cannot find the container in which a process was killed for lack of memory.
    // Manual: problems/tasks
    runner.spawn("oom_events", sync::oom_kills::KillMonitor::new(executor, node));
}

impl Agent {
    /// Spawns the agent's tasks on `tasks`. They stop when `shutdown` is cancelled, and the
    /// containers keep running.
    #[must_use]
    pub fn start(parts: AgentDependencies, tasks: &TaskTracker, shutdown: &CancellationToken) -> Self {
        let runner = Runner::new(tasks, &parts.task_registry, shutdown);
        let changed = Arc::new(Notify::new());
        let Plugins { volumes, device_manager } = Plugins::start(&parts, &changed, &runner);
        let AgentDependencies {
            config,
            runtime,
            snapshots,
            replicated_mounts,
            reporter,
            withdrawal,
            network_gate,
            peers,
            tokens,
            presence: local_endpoints,
            clock,
            random,
            verify_incremental,
            task_registry: _,
        } = parts;
        let (health, health_receiver) = watch::channel(None);
        let (info, info_receiver) = watch::channel(None);
        let (pressure, pressure_receiver) = watch::channel(None);
        let samples = watch::Sender::new(AvailableResources::default());
        let (messages, inbox) = mpsc::channel(MESSAGE_QUEUE_CAPACITY);
        let outbox = Arc::new(Outbox::default());
        let inventory = Inventory::new();
        let beyond = Arc::new(ClusterHandles { peers: Arc::clone(&peers), reporter: Arc::clone(&reporter) });
        let full = Arc::new(Notify::new());
        let (space_requests, requested_space) = mpsc::channel(gc::MAX_SPACE_REQUESTS);
        let images = ImageManager::new(
            Arc::clone(&runtime),
            Arc::downgrade(&beyond),
            snapshots.clone(),
            inventory.clone(),
            space_requests,
        );
        let stopped = shutdown.clone().cancelled_owned();
        tasks.spawn(async move {
            stopped.await;
            drop(beyond);
        });
        let attach_gate = Arc::new(AttachGate::new(snapshots.clone()));
        let shared = Shared {
            runtime: Arc::clone(&runtime),
            node: config.node.clone(),
            host_address: config.host_address,
            snapshots: snapshots.clone(),
            clock: Arc::clone(&clock),
            health: health_receiver,
            info: info_receiver,
            images: images.clone(),
            inventory: inventory.watch(),
            pressure: pressure_receiver,
            available: samples.subscribe(),
            node_shutdown: watch::Sender::new(NodeShutdown::NotRequested),
            attach_gate: Arc::clone(&attach_gate),
            volumes: volumes.clone(),
            replicated_mounts: replicated_mounts.clone(),
            device_manager: Arc::clone(&device_manager),
            claim_gate: ClaimGate::default(),
            paused: Arc::default(),
            sandbox_check: Arc::default(),
            messages: messages.clone(),
            tasks: tasks.clone(),
            changed: Arc::clone(&changed),
            stopped: shutdown.clone(),
        };
        runner.spawn("pod_status", StatusSender::new(Arc::clone(&outbox), reporter));
        for resource in [Resource::Memory, Resource::Disk, Resource::Inodes] {
            let (node, runtime, reclaim_images) = (config.node.clone(), Arc::clone(&runtime), Arc::clone(&full));
            let evictor = Evictor { resource, node, runtime, snapshots: snapshots.clone(), reclaim_images };
            runner.spawn(resource.task_name(), evictor.into_task(samples.subscribe(), messages.clone()));
        }
        let collector = gc::Collector {
            runtime: Arc::clone(&runtime),
            peers,
            snapshots: snapshots.clone(),
            clock: Arc::clone(&clock),
            disk_pressure: full,
            space_requests: requested_space,
            requested_bytes: None,
            last_used: BTreeMap::new(),
        };
        runner.spawn("image_gc", collector);
        runner.spawn("image_inventory", InventoryRefresh { inventory, runtime: Arc::clone(&runtime) });
        runner.spawn("node_pressure", node_pressure::PressureMonitor::new(&runtime, &clock, pressure, samples));
        let events = sync::RuntimeEvents { runtime: Arc::clone(&runtime), changed: Arc::clone(&changed) };
        runner.spawn("runtime_events", events);
        let parallel_pulls = runtime.parallel_pulls();
        let executor = ActionExecutor {
            runtime,
            images,
            tokens,
            withdrawal,
            network_gate,
            attach_gate,
            volumes,
            replicated_mounts,
            device_manager,
            messages,
            sandbox_check: Arc::clone(&shared.sandbox_check),
            in_flight: Arc::new(InFlight::new(config.parallel_starts, parallel_pulls)),
            claim_gate: shared.claim_gate.clone(),
            paused: Arc::clone(&shared.paused),
            claims: ClaimLocks::default(),
        };
        spawn_monitors(&executor, &config.node, &runner);
        let now = clock.now();
        let sync_loop = SyncLoop {
            config,
            executor,
            clock,
            random,
            outbox,
            tasks: tasks.clone(),
            shutdown: shutdown.clone(),
            health,
            sandbox_fault: None,
            info,
            local_endpoints,
            node_shutdown: shared.node_shutdown.clone(),
            pods: BTreeMap::new(),
            plans: PlanCache::default(),
            verify_incremental,
            devices: DeviceAllocations::default(),
            removals: BTreeMap::new(),
            observed: None,
            wall_steps: sync::wall_steps::WallSteps::default(),
            engine_times: Default::default(),
            stale: true,
            // Schedule housekeeping, because a previous agent may have stopped before running it.
            started: Some((now, now)),
        };
        runner.spawn("pod_sync", sync::SyncTask::new(sync_loop, snapshots, inbox, changed));
        Self { shared: Arc::new(shared) }
    }

    /// Stops all pods gracefully because the machine is shutting down. This agent starts no
    /// container afterwards.
    ///
    /// Returns when the pods have stopped, or when they cannot be stopped because the runtime is
    /// unhealthy or the agent has exited.
    pub async fn stop_pods(&self) {
        let shared = &self.shared;
        let (mut progress, mut health) = (self.node_shutdown(), self.health());
        shared.node_shutdown.send_replace(NodeShutdown::StoppingPods);
        shared.changed.notify_one();
        let is_unavailable = |health: &Option<RuntimeHealth>| health.as_ref().is_some_and(|fault| !fault.is_responding);
        tokio::select! {
            _ = progress.wait_for(|progress| *progress == NodeShutdown::PodsStopped) => tracing::info!("stopped all pods"),
            Ok(_) = health.wait_for(is_unavailable) => tracing::warn!("failed to stop the pods: the runtime is unavailable"),
            () = shared.stopped.cancelled() => tracing::warn!("failed to stop the pods: the agent has exited"),
        }
    }

    /// Watches the progress of [`Agent::stop_pods`].
    #[must_use]
    pub fn node_shutdown(&self) -> watch::Receiver<NodeShutdown> {
        self.shared.node_shutdown.subscribe()
    }

    /// Watches the runtime's health. The value is `None` while it is healthy.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Option<RuntimeHealth>> {
        self.shared.health.clone()
    }

    /// Starts a container without an image, runs a command in it and reads its log. Lasting failures also
    /// appear in [`Agent::health`].
    ///
    /// # Errors
    /// Returns the error of the step that failed.
    pub fn test_containers(&self) -> BoxFuture<'_, Result<(), RuntimeError>> {
        Box::pin(self.shared.sandbox_check.next_result())
    }

    /// Watches runtime and machine information. The value is `None` until the runtime first
    /// responds.
    #[must_use]
    pub fn info(&self) -> watch::Receiver<Option<RuntimeInfo>> {
        self.shared.info.clone()
    }

    /// Watches the node's devices. The value is `None` until they are known.
    #[must_use]
    pub fn devices(&self) -> watch::Receiver<Option<crate::DeviceReport>> {
        self.shared.device_manager.report()
    }

    /// Returns this node's image manager.
    #[must_use]
    pub fn images(&self) -> &ImageManager {
        &self.shared.images
    }

    /// Watches the images on this node, largest first. The value is `None` until the runtime first
    /// responds.
    #[must_use]
    pub fn inventory(&self) -> watch::Receiver<Option<Vec<StoredImage>>> {
        self.shared.inventory.clone()
    }

    /// Watches the node's resource pressure. The value is `None` until the first measurement.
    #[must_use]
    pub fn pressure(&self) -> watch::Receiver<Option<NodePressure>> {
        self.shared.pressure.clone()
    }

    /// Returns the last measurement of the node's free memory and disk space, which is empty at
    /// first. It touches no disk, so one that hangs does not block the caller.
    #[must_use]
    pub fn available_resources(&self) -> AvailableResources {
        self.shared.available.borrow().clone()
    }

    /// Returns the usage of the claims, CSI volumes, NFS volumes and `emptyDir` volumes of this node's
    /// pods. Results are cached. It returns within about 2 s, without the volumes that have no result yet.
    pub fn volume_stats(&self) -> BoxFuture<'_, Vec<crate::volume::stats::MeasuredVolume>> {
        Box::pin(async move {
            let shared = &self.shared;
            let snapshot = Arc::clone(&shared.snapshots.borrow());
            let stored = snapshot.pods_on_node(&shared.node);
            let mut pods: Vec<BoundPod> = stored.filter_map(|pod| BoundPod::from_stored(pod, &shared.node)).collect();
            // Each measurement of a frozen volume could leave a process behind.
            let mounts = shared.replicated_mounts.borrow().clone();
            pods.retain(|bound| PodMounts::resolve(bound, &snapshot, &mounts).is_ok());
            shared.volumes.stats(&pods).await
        })
    }

    /// Samples the usage counters of this node's running containers. Each sample has its own
    /// timestamp.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    pub fn usage(&self) -> BoxFuture<'_, Result<Vec<ContainerCounters>, RuntimeError>> {
        Box::pin(async move {
            let mut containers = self.own_containers().await?;
            // Measuring the sandboxes would double the work, for a result that is not reported.
            containers.retain(|container| matches!(container.role, Role::Container { .. }));
            let samples = pod_stats::sample(&*self.shared.runtime, &*self.shared.clock, containers).await?;
            Ok(pod_stats::counters(samples))
        })
    }

    /// Measures every pod that has a container on this node, in the order of namespace and name.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    pub fn pod_stats(&self) -> BoxFuture<'_, Result<Vec<PodStats>, RuntimeError>> {
        Box::pin(async move {
            let containers = self.own_containers().await?;
            let samples = pod_stats::sample(&*self.shared.runtime, &*self.shared.clock, containers).await?;
            Ok(pod_stats::by_pod(samples))
        })
    }

    /// Lists this node's containers. Several nodes may share one runtime.
    async fn own_containers(&self) -> Result<Vec<Container>, RuntimeError> {
        let mut containers = self.shared.runtime.list().await?;
        containers.retain(|container| container.node == self.shared.node);
        Ok(containers)
    }

    /// Streams the log of a container on this node. The caller must have resolved the container
    /// name.
    ///
    /// # Errors
    /// Fails if the pod is not on this node, has no such container, or the runtime does not
    /// respond.
    pub async fn logs(&self, logs: &rpc::Logs) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let since = logs.since_seconds.map(|seconds| {
            // The runtime stamps log lines by this machine's clock.
            let wall = self.shared.clock.system_wall();
            Timestamp::from_second(wall.as_second().saturating_sub(i64::from(seconds))).unwrap_or(wall)
        });
        self.logs_since(logs, since).await
    }

    /// Like [`Agent::logs`], but starts at `since` and ignores `since_seconds`.
    ///
    /// # Errors
    /// Same as [`Agent::logs`].
    pub fn logs_since<'a>(
        &'a self,
        logs: &'a rpc::Logs,
        since: Option<Timestamp>,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>> {
        Box::pin(async move {
            let what = format!("failed to read logs of pod {}", logs.pod);
            let api_error = |reason, because: String| ApiError::new(reason, what.clone(), because);
            let bound = self.bound_pod(&logs.namespace, &logs.pod, &what)?;
            let names: Vec<&str> = bound.containers().map(|(container, _)| container.name.as_str()).collect();
            let name = logs.container.as_deref().unwrap_or_default();
            if !names.contains(&name) {
                return Err(api_error(Reason::NotFound, format!("the pod has no container `{name}`"))
                    .hint(format!("specify one of: {}", names.join(", "))));
            }
            let listed = self.shared.runtime.list().await.map_err(|error| error.into_api_error(what.clone()))?;
            let observed: Vec<&Container> =
                listed.iter().filter(|container| container.pod.uid == bound.reference.uid).collect();
            let last = status::last_terminated_id(&bound.status, name);
            let found = match logs.previous {
                true => observed
                    .iter()
                    .copied()
                    .find(|observed| Some(&*observed.id) == last)
                    .or_else(|| observed::previous(&observed, name)),
                false => observed::current(&observed, name),
            };
            let container = found.ok_or_else(|| {
                let has_run = status::next_attempt(&bound.status, name) > 0;
                let because = match (logs.previous, bound.is_finished() && has_run) {
                    (true, _) => format!("previous terminated container `{name}` in pod {} not found", logs.pod),
                    (false, false) => format!("container `{name}` in pod {} has not been created yet", logs.pod),
                    (false, true) => format!(
                        "the pod has finished and its container `{name}` was garbage collected to free disk space \
                     (oldest first)"
                    ),
                };
                api_error(Reason::BadRequest, because)
            })?;
            let lines = LogOptions { follow: logs.follow, tail: logs.tail, since, timestamps: logs.timestamps };
            let stream = self
                .shared
                .runtime
                .logs(&container.id, &lines)
                .await
                .map_err(|error| error.into_api_error(what.clone()))?;
            Ok(stream.map(move |item| item.map_err(|error| error.into_api_error(what.clone()))).boxed())
        })
    }

    pub(crate) fn runtime(&self) -> &dyn Runtime {
        &*self.shared.runtime
    }

    /// Returns the ID of the container that a streaming connection targets.
    pub(crate) async fn container(&self, connect: &Connect) -> Result<String, ApiError> {
        self.container_with_rights(connect).await.map(|(id, _)| id)
    }

    /// Like [`Self::container`], with the rights of a copy in that container.
    pub(crate) async fn container_with_rights(&self, connect: &Connect) -> Result<(String, CopyRights), ApiError> {
        let (bound, listed) = self.target_pod(connect).await?;
        let name = connect.container.as_deref().unwrap_or_default();
        let observed: Vec<&Container> = listed.iter().collect();
        let running = matches!(
            connect.purpose,
            StreamKind::Exec { .. } | StreamKind::ExecWith { .. } | StreamKind::Attach { .. }
        );
        let because = match observed::current(&observed, name) {
            Some(container) if !running || container.is_running() => {
                return Ok((container.id.clone(), bound.copy_rights(name)));
            }
            Some(_) => format!("container `{name}` is not running"),
            None => format!("container `{name}` has not been created yet"),
        };
        Err(pod_state_error(connect, &bound, because))
    }

    /// Takes the container that a streaming connection targets from those that wait for a client.
    pub(crate) fn held_container(&self, connect: &Connect) -> Result<HeldContainer, ApiError> {
        let bound = self.bound_pod(&connect.namespace, &connect.pod, &connect.failure_summary())?;
        let name = connect.container.as_deref().unwrap_or_default();
        let held = self.shared.attach_gate.take(&bound.reference.uid, name);
        held.ok_or_else(|| pod_state_error(connect, &bound, format!("container `{name}` is not waiting for a client")))
    }

    /// Returns the sandbox ID and the address of the pod that a streaming connection targets.
    pub(crate) async fn network(&self, connect: &Connect) -> Result<(String, Ipv4Addr), ApiError> {
        let (bound, listed) = self.target_pod(connect).await?;
        let observed: Vec<&Container> = listed.iter().collect();
        let sandbox = observed::current_sandbox(&observed);
        let address: Option<Ipv4Addr> =
            observed::pod_ip(&bound, sandbox, &self.shared.host_address.to_string()).parse().ok();
        let network = sandbox.map(|sandbox| sandbox.id.clone()).zip(address);
        network
            .ok_or_else(|| pod_state_error(connect, &bound, "the pod is not running and has no IP address".to_owned()))
    }

    /// Returns the pod that a streaming connection targets, and its containers.
    async fn target_pod(&self, connect: &Connect) -> Result<(BoundPod, Vec<Container>), ApiError> {
        let bound = self.bound_pod(&connect.namespace, &connect.pod, &connect.failure_summary())?;
        let mut listed =
            self.shared.runtime.list().await.map_err(|error| error.into_api_error(connect.failure_summary()))?;
        listed.retain(|container| container.pod.uid == bound.reference.uid);
        Ok((bound, listed))
    }

    /// Looks up a pod that is bound to this node.
    fn bound_pod(&self, namespace: &str, name: &str, what: &str) -> Result<BoundPod, ApiError> {
        let stored = self.shared.snapshots.borrow().find(&PODS, Some(namespace), name).cloned();
        let bound = stored.and_then(|stored| BoundPod::from_stored(&stored, &self.shared.node));
        bound.ok_or_else(|| {
            ApiError::new(Reason::NotFound, what, format!("pod {name} is not on node {}", self.shared.node))
        })
    }
}

/// Builds the error for a pod that is in the wrong state for a connection.
fn pod_state_error(connect: &Connect, bound: &BoundPod, because: String) -> ApiError {
    ApiError::new(Reason::Conflict, connect.failure_summary(), because)
        .hint(format!("run `quorate describe pod {}` to see its state", bound.reference.name))
}

#[cfg(test)]
mod tests;
