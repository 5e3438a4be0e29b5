//! Execution of planned pod actions.
//!
//! Runs each action to completion and reports the outcome to the sync loop.
//!
//! Invariant: every action is idempotent. It can be repeated after an interruption at any point,
//! and replaces or finishes partial work.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{self, BoxFuture, Shared},
};
use parking_lot::{Mutex, MutexGuard};
use quorate_objects::meta::quantity::Quantity;
use quorate_offload::{FairSlots, Slot};
use quorate_proto::kv::txn::Revision;
use quorate_runtime::{
    ContainerSpec, FailureCause, FreezerState, Limits, PodRef, ProbeResult, ReplicatedMounts, Runtime, RuntimeError,
    RuntimeInfo, SandboxSpec, StorageUsage,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    device::{ClaimFailure, registry::DeviceManager},
    eviction::evictor::Eviction,
    image::ImageManager,
    pod::{BoundPod, MIN_GRACE, run_as},
    status::{
        event::Event,
        inputs::{SentSignal, Waiting, WaitingReason},
    },
    sync::{
        attach_gate::AttachGate,
        claim_gate::{ClaimGate, ClaimLocks},
        claim_users::ClaimQuery,
        endpoint_drain::EndpointDrain,
        lifecycle_hook::{Hook, HookCall, HookFailure},
        network_gate::NetworkGate,
        paused::PausedContainers,
        plan::Action,
        pod_state::MountedVolumes,
        runtime_spec::ContainerImages,
    },
    volume::{
        persistent,
        plugin::{Published, Volumes},
        replicated::PodMounts,
        token::TokenSource,
    },
};

mod image_choice;
mod image_pull;
mod mount;
mod shared_pull;

/// Number of namespaces that can each pull an image, however slow the pulls of the others are.
const PULLING_NAMESPACES: usize = 8;
/// The same for starts. It is lower, because a start has a deadline and keeps a core busy.
const STARTING_NAMESPACES: usize = 4;

/// Timeout of a `postStart` hook. Kubernetes has no limit, but a hook that takes an hour is a
/// mistake.
const POST_START_TIMEOUT: Duration = Duration::from_secs(3600);

/// The outcome of an action.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The pod's volumes are mounted.
    Mounted(MountedVolumes),
    /// The pod sandbox is running.
    SandboxStarted,
    /// The container with this name and attempt number is running.
    Started { name: String, attempt: u32 },
    /// A container's `postStart` hook has finished. `failed` holds its error, if any.
    PostStartFinished { name: String, id: String, failed: Option<String> },
    /// A container's resource limits have been updated.
    Resized { name: String, id: String, limits: Limits },
    /// A container has been paused or let continue. `paused` is its ID in the first case.
    FreezerChanged { name: String, paused: Option<String> },
    /// A request for a signal has been handled. A failure is not retried.
    Signalled(SentSignal),
    /// The pod's volumes have been removed, and its ResourceClaims released.
    Unmounted,
    /// The action finished or was cancelled. The next container listing shows the result.
    Done,
    /// The action failed for a reason specific to the pod, and is retried later.
    Failed(Waiting),
    /// The action failed because the runtime is not responding.
    Unavailable(RuntimeError),
}

/// A message to the sync loop.
#[derive(Debug)]
pub(crate) enum SyncMessage {
    /// An action has finished.
    ActionFinished { uid: String, slot: String, outcome: Outcome },
    /// An event to record for a pod.
    PodEvent { pod: PodRef, event: Event },
    /// A mount is still running, and waits for what the message says.
    MountPending { uid: String, message: String },
    /// A container is still waiting for its image, as the message says.
    ImagePending { uid: String, container: String, message: String },
    /// A probe has returned a result.
    ProbeFinished {
        uid: String,
        name: String,
        id: String,
        purpose: crate::probe::ProbeKind,
        result: Result<ProbeResult, RuntimeError>,
    },
    /// A pod's ephemeral storage usage has been measured.
    StorageMeasured { uid: String, usage: Result<StorageUsage, RuntimeError> },
    /// No node routes new connections to a terminating pod any more.
    EndpointDrained { uid: String },
    /// The runtime's deferred housekeeping has failed.
    HousekeepingFailed,
    /// The node cannot start sandboxes for this reason or, with `None`, can start them again.
    SandboxFault(Option<String>),
    /// Current information about the runtime and the machine.
    RuntimeInfo(RuntimeInfo),
    /// A pod must be evicted because the node is short of a resource.
    Evict(Eviction),
    /// A volume operation asks which pods use its claims.
    ClaimQuery(ClaimQuery),
}

impl From<Eviction> for SyncMessage {
    fn from(eviction: Eviction) -> Self {
        Self::Evict(eviction)
    }
}

impl SyncMessage {
    /// Returns the UID of the pod that the message is about, or `None` if it may concern any pod.
    pub(crate) fn pod_uid(&self) -> Option<&str> {
        match self {
            Self::ActionFinished { uid, .. }
            | Self::MountPending { uid, .. }
            | Self::ImagePending { uid, .. }
            | Self::ProbeFinished { uid, .. }
            | Self::StorageMeasured { uid, .. }
            | Self::Evict(Eviction { uid, .. })
            | Self::EndpointDrained { uid } => Some(uid),
            Self::PodEvent { pod, .. } => Some(&pod.uid),
            _ => None,
        }
    }
}

/// The result of a hook. The outer error means that it could not be run, and the inner one that it
/// failed. Every stop that waits for the hook gets a clone.
type HookResult = Result<Result<(), Arc<HookFailure>>, RuntimeError>;

/// Running and finished hooks by container ID.
type PreStopHooks = BTreeMap<String, Shared<BoxFuture<'static, HookResult>>>;

/// Runs actions and holds the state that they share.
#[derive(Clone)]
pub(crate) struct ActionExecutor {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) volumes: Volumes,
    pub(crate) replicated_mounts: watch::Receiver<ReplicatedMounts>,
    pub(crate) messages: mpsc::Sender<SyncMessage>,
    /// Requested when a sandbox fails, which may be a fault of the node.
    pub(crate) sandbox_check: Arc<super::sandbox_health::SandboxCheck>,
    pub(crate) images: ImageManager,
    pub(crate) tokens: Arc<dyn TokenSource>,
    pub(crate) withdrawal: Arc<dyn EndpointDrain>,
    pub(crate) network_gate: Option<Arc<dyn NetworkGate>>,
    pub(crate) attach_gate: Arc<AttachGate>,
    pub(crate) device_manager: Arc<DeviceManager>,
    pub(crate) in_flight: Arc<InFlight>,
    pub(crate) claim_gate: ClaimGate,
    pub(crate) paused: Arc<PausedContainers>,
    /// The locks of the claims of the pod that [`Self::for_pod`] has selected.
    pub(crate) claims: ClaimLocks,
}

/// The state by which concurrent actions coordinate.
pub(crate) struct InFlight {
    starts: FairSlots,
    pulls: FairSlots,
    /// The `preStop` hooks of stopping containers. Each runs once, even if the stop is repeated. An
    /// entry is removed with its container.
    hooks: Mutex<PreStopHooks>,
}

impl InFlight {
    /// The arguments are the numbers for a namespace that is alone. Zero counts as one.
    pub(crate) fn new(parallel_starts: usize, parallel_pulls: usize) -> Self {
        Self {
            starts: FairSlots::new(parallel_starts, STARTING_NAMESPACES),
            pulls: FairSlots::new(parallel_pulls, PULLING_NAMESPACES),
            hooks: Mutex::default(),
        }
    }
}

impl ActionExecutor {
    /// Returns an executor that waits while one of the pod's claims is frozen.
    pub(crate) fn for_pod(&self, bound: Option<&BoundPod>) -> Self {
        let claims =
            bound.map(|bound| self.claim_gate.locks(&bound.reference.namespace, &persistent::all_claims(bound)));
        Self { claims: claims.unwrap_or_default(), ..self.clone() }
    }

    /// Waits until no node routes new connections to endpoints that `revision` removed, then
    /// notifies the sync loop.
    pub(crate) async fn drain_endpoint(self, uid: String, revision: Revision) {
        self.withdrawal.wait_until_drained(revision).await;
        // The channel closes on shutdown. The next agent repeats the wait.
        let _ = self.messages.send(SyncMessage::EndpointDrained { uid }).await;
    }

    /// Measures a pod's ephemeral storage usage and reports it to the sync loop.
    pub(crate) async fn measure_storage(self, pod: PodRef) {
        let usage = self.runtime.usage(&pod).await;
        let _ = self.messages.send(SyncMessage::StorageMeasured { uid: pod.uid, usage }).await;
    }

    /// Runs the runtime's deferred housekeeping and notifies the sync loop if it fails.
    pub(crate) async fn run_housekeeping(self) {
        if !self.runtime.run_housekeeping().await {
            let _ = self.messages.send(SyncMessage::HousekeepingFailed).await;
        }
    }

    /// Queries runtime and machine information and reports it to the sync loop.
    pub(crate) async fn refresh_info(self) {
        // Errors are ignored here, because the container listing detects an unresponsive runtime.
        if let Ok(info) = self.runtime.info().await {
            let _ = self.messages.send(SyncMessage::RuntimeInfo(info)).await;
        }
    }

    /// Executes one action and reports the outcome to the sync loop. Cancelling `cancel` aborts
    /// waiting for volumes, an image, a `postStart` hook or a container stop.
    pub(crate) async fn execute(self, pod: PodRef, action: Action, cancel: CancellationToken) {
        let slot = action.slot().to_owned();
        let (name, began) = (action.name(), Instant::now());
        let result = self.perform(&pod, action, &cancel).await;
        crate::metrics::record_action(name, result.is_ok(), began.elapsed());
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => self.report_error(&pod, error).await,
        };
        // The channel closes on shutdown. The next agent recovers the state from the containers.
        let _ = self.messages.send(SyncMessage::ActionFinished { uid: pod.uid, slot, outcome }).await;
    }

    async fn perform(&self, pod: &PodRef, action: Action, cancel: &CancellationToken) -> Result<Outcome, ActionError> {
        match action {
            Action::Mount { volumes, tokens, version, rotate_at } => {
                let replicated = PodMounts::of(&volumes);
                let Published { paths, repeat_at } = tokio::select! {
                    published = self.mount(pod, volumes, tokens, rotate_at) => published?,
                    // The unmount that follows releases whatever has been set up.
                    () = cancel.cancelled() => return Ok(Outcome::Done),
                };
                Ok(Outcome::Mounted(MountedVolumes { version, rotate_at: repeat_at, paths, replicated }))
            }
            Action::StartSandbox(sandbox) => {
                // Checked first, because this failure says nothing about the node's health.
                sandbox.hostname_override().map_err(ActionError::sandbox)?;
                let started = self.start_sandbox(&sandbox).await;
                if started.is_err() {
                    self.sandbox_check.request();
                }
                started.map_err(ActionError::sandbox)?;
                Ok(Outcome::SandboxStarted)
            }
            Action::Start { container, images, field, address, replicated } => {
                if let Some(gate) = &self.network_gate {
                    gate.check_host_paths(pod).await.map_err(ActionError::without_event)?;
                }
                if let Some((gate, address)) = self.network_gate.as_ref().zip(address) {
                    gate.wait_for_policies(pod, address).await.map_err(ActionError::sandbox)?;
                }
                self.start(pod, *container, &images, &field, &replicated, cancel).await
            }
            Action::PostStart { name, id, call, .. } => {
                // A previous agent may have run the hook without being able to report it.
                if self.runtime.is_post_start_done(pod, &name, &id).await.map_err(ActionError::without_event)? {
                    return Ok(Outcome::PostStartFinished { name, id, failed: None });
                }
                let _thawed = self.claims.share().await;
                let hook_result = tokio::select! {
                    hook_result = self.run_hook(&id, call, POST_START_TIMEOUT) => hook_result,
                    // The hook may run for an hour, which must not delay the pod's termination.
                    () = cancel.cancelled() => return Ok(Outcome::Done),
                };
                let failed = hook_result.map_err(ActionError::without_event)?.err().map(|failure| failure.to_string());
                if let Some(why) = &failed {
                    let event = Event::warning("FailedPostStartHook", format!("PostStartHook failed: {why}"));
                    self.record_event(pod, event.with_field_path(&format!("spec.containers{{{name}}}"))).await;
                } else if let Err(error) = self.runtime.mark_post_start_done(pod, &name, &id).await {
                    tracing::warn!(pod = %pod.name, %error, "failed to record postStart hook completion, the hook may run again");
                }
                Ok(Outcome::PostStartFinished { name, id, failed })
            }
            Action::UpdateLimits { name, id, limits, lowers_memory, .. } => {
                let field = format!("spec.containers{{{name}}}");
                self.resize(&id, limits, lowers_memory).await.map_err(|error| {
                    let event = Event::warning("ResizeError", format!("Error resizing container {name}: {error}"));
                    ActionError::new(WaitingReason::ResizeError, error, event.with_field_path(&field))
                })?;
                self.record_event(
                    pod,
                    Event::normal("ResizeCompleted", format!("Resized container {name}")).with_field_path(&field),
                )
                .await;
                Ok(Outcome::Resized { name, id, limits })
            }
            Action::Stop { name, id, grace, why, call, interrupts } => {
                if interrupts && let Err(error) = self.runtime.mark_interrupted(pod, &name, &id).await {
                    tracing::warn!(pod = %pod.name, %error, "an interrupted container may be reported as completed");
                }
                let field = format!("spec.containers{{{name}}}");
                self.record_event(pod, Event::normal("Killing", why).with_field_path(&field)).await;
                let stopped = async {
                    let _thawed = self.claims.share().await;
                    // A frozen process handles no signal.
                    self.paused.thaw(&*self.runtime, &id).await.map_err(ActionError::without_event)?;
                    let left = self.run_pre_stop(pod, &id, call, grace, &field).await?;
                    self.runtime.stop(&id, left).await.map_err(ActionError::without_event)
                };
                tokio::select! {
                    stopped = stopped => stopped?,
                    () = cancel.cancelled() => {}
                }
                Ok(Outcome::Done)
            }
            Action::SetFreezer { name, id, state, .. } => {
                let changed = cancel.run_until_cancelled(Box::pin(self.set_freezer(name, id, state))).await;
                changed.unwrap_or(Ok(Outcome::Done))
            }
            Action::Signal { request, signal, ids } => {
                let mut failure = ids.is_empty().then(|| "the container is not running".to_owned());
                for id in &ids {
                    let error = self.runtime.signal(id, &signal).await.err();
                    failure = failure.or(error.map(|error| error.to_string()));
                }
                Ok(Outcome::Signalled(SentSignal { request, failure }))
            }
            Action::Remove { id } => {
                self.paused.forget(&id);
                self.runtime.remove(&id).await.map_err(ActionError::without_event)?;
                self.hooks().remove(&id);
                Ok(Outcome::Done)
            }
            Action::Unmount => self.unmount(pod).await,
        }
    }

    async fn set_freezer(&self, name: String, id: String, state: FreezerState) -> Result<Outcome, ActionError> {
        // A backup must find each container either paused or running.
        let _thawed = self.claims.share().await;
        let changed = match state {
            FreezerState::Frozen => self.paused.freeze(&*self.runtime, &id).await,
            FreezerState::Thawed => self.paused.thaw(&*self.runtime, &id).await,
        };
        changed.map_err(|error| {
            let event = Event::warning("FailedPause", format!("Failed to pause or unpause container {name}: {error}"));
            ActionError::new(WaitingReason::RunContainerError, error, event)
        })?;
        Ok(Outcome::FreezerChanged { name, paused: (state == FreezerState::Frozen).then_some(id) })
    }

    /// Updates a container's limits. Fails if it uses more memory than the new limit, because the
    /// kernel would OOM-kill it.
    async fn resize(&self, id: &str, limits: Limits, takes_memory: bool) -> Result<(), RuntimeError> {
        if let Some(memory_limit) = limits.memory.filter(|_| takes_memory) {
            let used = self.runtime.container_stats(id).await?.memory;
            if u64::try_from(memory_limit).is_ok_and(|memory_limit| used > memory_limit) {
                let memory_limit = Quantity::from_bytes(memory_limit);
                let why = format!(
                    "memory usage exceeds the new limit of {memory_limit}, so the current limits stay until usage \
                     drops"
                );
                return Err(RuntimeError::Rejected(why));
            }
        }
        self.runtime.update_limits(id, &limits).await
    }

    /// Runs a container's `preStop` hook and returns the remaining grace period.
    async fn run_pre_stop(
        &self,
        pod: &PodRef,
        id: &str,
        call: Option<HookCall>,
        grace: Duration,
        field: &str,
    ) -> Result<Duration, ActionError> {
        let Some(call) = call.filter(|_| !grace.is_zero()) else { return Ok(grace) };
        // Measure elapsed time instead of computing a deadline, because a huge grace period would
        // overflow `Instant`.
        let started_at = Instant::now();
        let known = self.hooks().get(id).cloned();
        let hook_result = if let Some(hook_result) = known {
            // An earlier stop with a longer grace period has already started the hook.
            let late = |_| Ok(Err(Arc::new(HookFailure::GraceExpired { grace })));
            timeout(grace, hook_result).await.unwrap_or_else(late)
        } else {
            let hook_result = self.run_hook(id, call, grace).shared();
            self.hooks().insert(id.to_owned(), hook_result.clone());
            hook_result.await
        };
        let failed = match hook_result {
            Ok(hook_result) => hook_result.err(),
            Err(error) => {
                self.hooks().remove(id);
                return Err(ActionError::without_event(error));
            }
        };
        // Later stops neither wait for the hook nor report its failure again.
        let done: HookResult = Ok(Ok(()));
        self.hooks().insert(id.to_owned(), future::ready(done).boxed().shared());
        if let Some(why) = failed {
            let event = Event::warning("FailedPreStopHook", format!("PreStopHook failed: {why}"));
            self.record_event(pod, event.with_field_path(field)).await;
        }
        Ok(grace.saturating_sub(started_at.elapsed()).max(MIN_GRACE))
    }

    fn hooks(&self) -> MutexGuard<'_, PreStopHooks> {
        self.in_flight.hooks.lock()
    }

    /// Runs a hook with a timeout.
    fn run_hook(&self, id: &str, call: HookCall, within: Duration) -> BoxFuture<'static, HookResult> {
        let (runtime, id) = (Arc::clone(&self.runtime), id.to_owned());
        let hook_result = async move {
            match call.hook {
                Hook::Request(check) => {
                    let result = runtime.check(&id, call.address, &check, within).await;
                    Ok(result?.map(drop).map_err(|failure| Arc::new(HookFailure::Request(failure))))
                }
                Hook::Sleep(time) => {
                    sleep(time.min(within)).await;
                    if time > within {
                        return Ok(Err(Arc::new(HookFailure::SleepTooLong { limit: within })));
                    }
                    Ok(Ok(()))
                }
            }
        };
        hook_result.boxed()
    }

    async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
        let _permit = self.in_flight.starts.acquire(&sandbox.pod.namespace).await;
        let published = self.network_gate.as_ref().map(|gate| gate.published_addresses(&sandbox.pod));
        let sandbox =
            &SandboxSpec { published_addresses: published.into_iter().flatten().collect(), ..sandbox.clone() };
        let started = self.runtime.start_sandbox(sandbox).await;
        if !matches!(started, Err(RuntimeError::NotFound(_))) {
            return started;
        }
        // The network or the sandbox image was removed externally. Recreate them.
        self.runtime.prepare().await?;
        self.runtime.start_sandbox(sandbox).await
    }

    async fn start(
        &self,
        pod: &PodRef,
        mut container: ContainerSpec,
        images: &ContainerImages,
        field: &str,
        replicated: &PodMounts,
        cancel: &CancellationToken,
    ) -> Result<Outcome, ActionError> {
        tokio::select! {
            obtained = self.ensure_images(pod, &mut container, images, field) => obtained?,
            () = cancel.cancelled() => return Ok(Outcome::Done),
        }
        if container.run_as_non_root || run_as::needs_image_user(container.user.as_deref()) {
            // Look up the image by ID, because its name may now refer to another image.
            let user = self.runtime.image_user(&container.image_id).await.map_err(ActionError::without_event)?;
            if container.run_as_non_root {
                run_as::check_not_root(&user)
                    .map_err(|error| ActionError::config(RuntimeError::Rejected(error.to_string())))?;
            }
            container.user = run_as::with_image_user(container.user.take(), &user);
        }
        let failed = |reason, error: RuntimeError| {
            let error = error.with_hint();
            let event = Event::warning("Failed", format!("Error: {error}")).with_field_path(field);
            ActionError::new(reason, error, event)
        };
        // This precedes the permit, so that a device plugin that hangs delays no other pod.
        let preparing = Box::pin(self.device_manager.prepare(&mut container));
        let Some(prepared) = cancel.run_until_cancelled(preparing).await else { return Ok(Outcome::Done) };
        prepared
            .map_err(|error| failed(WaitingReason::CreateContainerError, RuntimeError::Rejected(error.to_string())))?;
        let preparing = Box::pin(self.device_manager.prepare_claims(&mut container));
        match cancel.run_until_cancelled(preparing).await {
            Some(Ok(())) => {}
            None | Some(Err(ClaimFailure::PodGone)) => return Ok(Outcome::Done),
            Some(Err(failure)) => return Err(ActionError::claim(&failure)),
        }
        // This precedes the permit, so that a frozen pod delays no other.
        let _thawed = self.claims.share().await;
        let permit = self.start_permit(pod, replicated).await;
        // The pull may have taken minutes. The next plan says what the container waits for.
        if self.is_withdrawn(replicated) {
            return Ok(Outcome::Done);
        }
        let name = &container.name;
        let id = self.runtime.create(&container).await.map_err(|error| match error.cause() {
            // The kubelet mounts subpaths while it builds the container's configuration.
            Some(FailureCause::SubPathUnusable) => ActionError::config(error.with_hint()),
            _ => failed(WaitingReason::CreateContainerError, error),
        })?;
        // A container that is started again runs its `preStop` hook again.
        self.hooks().remove(&id);
        self.record_event(pod, Event::normal("Created", format!("Created container: {name}")).with_field_path(field))
            .await;
        let (client, _permit) = if self.attach_gate.holds(pod, name) {
            // A container that waits for its client must not delay the starts of other pods.
            drop(permit);
            let client = self.attach_gate.wait_for_client(pod, name, &id, cancel).await;
            if cancel.is_cancelled() {
                return Ok(Outcome::Done);
            }
            (Some(client), self.start_permit(pod, replicated).await)
        } else {
            (None, permit)
        };
        if self.is_withdrawn(replicated) {
            return Ok(Outcome::Done);
        }
        self.runtime.start(&id).await.map_err(|error| failed(WaitingReason::RunContainerError, error))?;
        if let Some(client) = client {
            client.confirm_start();
        }
        // The scheduler has counted the pages, so the container can run without the limits.
        if !container.huge_pages.is_empty()
            && let Err(error) = self.runtime.limit_huge_pages(&id, &container.huge_pages).await
        {
            let event = Event::warning("HugePagesNotLimited", format!("Container {name} has no limit: {error}"));
            self.record_event(pod, event.with_field_path(field)).await;
        }
        self.record_event(pod, Event::normal("Started", format!("Started container {name}")).with_field_path(field))
            .await;
        Ok(Outcome::Started { name: name.clone(), attempt: container.attempt })
    }

    /// Waits until a container may start. One with replicated volumes holds no permit, because its
    /// start hangs if they freeze, and would then block those of other pods.
    async fn start_permit(&self, pod: &PodRef, replicated: &PodMounts) -> Option<Slot<'_>> {
        let permit = self.in_flight.starts.acquire(&pod.namespace).await;
        replicated.is_empty().then_some(permit)
    }

    fn is_withdrawn(&self, replicated: &PodMounts) -> bool {
        !replicated.are_current(&self.replicated_mounts.borrow())
    }

    async fn report_error(&self, pod: &PodRef, failure: ActionError) -> Outcome {
        let ActionError { reason, error, event } = failure;
        if matches!(error, RuntimeError::Unavailable { .. } | RuntimeError::Timeout { .. })
            && !matches!(reason, WaitingReason::ErrImagePull { .. })
        {
            return Outcome::Unavailable(error);
        }
        if let Some(event) = event {
            self.record_event(pod, *event).await;
        }
        Outcome::Failed(Waiting::new(reason, error.to_string()))
    }

    async fn record_event(&self, pod: &PodRef, event: Event) {
        let _ = self.messages.send(SyncMessage::PodEvent { pod: pod.clone(), event }).await;
    }

    /// Runs one probe and reports the result to the sync loop.
    pub(crate) async fn run_probe(
        self,
        uid: String,
        container: (String, String),
        address: std::net::Ipv4Addr,
        purpose: crate::probe::ProbeKind,
        (check, timeout): (quorate_runtime::ProbeHandler, Duration),
    ) {
        let (name, id) = container;
        let thawed = self.claims.share().await;
        let result = self.runtime.check(&id, address, &check, timeout).await;
        drop(thawed);
        let _ = self.messages.send(SyncMessage::ProbeFinished { uid, name, id, purpose, result }).await;
    }
}

/// The error of a failed action.
struct ActionError {
    reason: WaitingReason,
    error: RuntimeError,
    event: Option<Box<Event>>,
}

impl ActionError {
    fn new(reason: WaitingReason, error: RuntimeError, event: Event) -> Self {
        Self { reason, error, event: Some(Box::new(event)) }
    }

    fn sandbox(error: RuntimeError) -> Self {
        let event = Event::warning("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {error}"));
        Self::new(WaitingReason::CreatePodSandboxError, error, event)
    }

    fn claim(failure: &ClaimFailure) -> Self {
        let message = format!("Failed to prepare dynamic resources: {failure}");
        let event = Event::warning("FailedPrepareDynamicResources", message);
        Self::new(WaitingReason::ContainerCreating, RuntimeError::Rejected(failure.to_string()), event)
    }

    /// Creates an error for an invalid pod configuration. It has no event, because the sync loop
    /// emits one for the waiting state.
    const fn config(error: RuntimeError) -> Self {
        Self { reason: WaitingReason::CreateContainerConfigError, error, event: None }
    }

    /// Creates an error without an event. The action is retried.
    const fn without_event(error: RuntimeError) -> Self {
        Self { reason: WaitingReason::CreateContainerError, error, event: None }
    }
}
