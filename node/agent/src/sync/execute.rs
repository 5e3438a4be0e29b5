//! Does what was planned: one action, start to end, and what became of it.
//!
//! Invariant: every action can be done again after it was cut off anywhere; what it finds half done it replaces or finishes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{self, BoxFuture, Shared},
};
use quorate_objects::meta::quantity::Quantity;
use quorate_proto::kv::txn::Revision;
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    image::Images,
    pod::{
        LEAST_GRACE,
        cgroup_limits::Limits,
        lifecycle_hook::{Call, Hook},
        run_as,
        runtime_spec::Wanted,
    },
    probe::Answer,
    runtime::{ContainerSpec, Info, PodRef, Runtime, RuntimeError, Usage},
    status::event::Event,
    sync::{
        endpoint_drain::Withdrawal,
        plan::Action,
        pod_state::{Mounted, Waiting},
    },
};

mod error_hints;
mod image_pull;

use crate::sync::execute::image_pull::Order;

/// Images that are fetched at the same time: more only share the same line.
const PARALLEL_PULLS: usize = 3;

/// No hook is waited for any longer when a container was started: Kubernetes knows no limit, but an hour is a mistake.
const POST_START: Duration = Duration::from_secs(3600);

/// What became of an action.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The pod's volumes are there.
    Mounted(Mounted),
    /// The pod's holder runs.
    HolderStarted,
    /// A container of this name runs, for the so-manieth time.
    Started { name: String, attempt: u32 },
    /// The hook of a container that was started is done; why it failed, if it did.
    Begun { name: String, id: String, failed: Option<String> },
    /// A container may use so much from now on.
    Limited { name: String, id: String, limits: Limits },
    /// Nothing is left of the pod's volumes.
    Unmounted,
    /// Done, or not wanted any more; the next listing shows it.
    Done,
    /// Not done; it is the pod's own matter, and tried again later.
    Failed(Waiting),
    /// Not done, because the runtime does not answer.
    Unavailable(RuntimeError),
}

/// What the agent's loop is told.
#[derive(Debug)]
pub(crate) enum Message {
    /// An action came to its end.
    Acted { uid: String, slot: String, outcome: Outcome },
    /// Something happened on the way.
    Happened { pod: PodRef, event: Event },
    /// A probe was answered.
    Checked {
        uid: String,
        name: String,
        id: String,
        purpose: crate::probe::Purpose,
        answer: Result<Answer, RuntimeError>,
    },
    /// It was looked how much of the disk a pod takes.
    Measured { uid: String, usage: Result<Usage, RuntimeError> },
    /// Nobody sends new connections to a pod that is to be deleted.
    Withdrawn { uid: String },
    /// The runtime did not do what no pod needs to run.
    Unsettled,
    /// What the runtime is and what the machine has, now.
    Looked(Info),
}

/// What comes of a hook: why it failed, if it did; an error if it could not be called.
type Called = Result<Result<(), String>, RuntimeError>;

/// By the id of a container.
type Hooks = BTreeMap<String, Shared<BoxFuture<'static, Called>>>;

/// What all actions share.
#[derive(Clone)]
pub(crate) struct Hands {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) messages: mpsc::Sender<Message>,
    images: Images,
    withdrawal: Arc<dyn Withdrawal>,
    starts: Arc<Semaphore>,
    pulls: Arc<Semaphore>,
    /// The hooks of containers that are to stop: each is called once, however often its container is told to, and forgotten with that.
    hooks: Arc<Mutex<Hooks>>,
}

impl Hands {
    pub(crate) fn new(
        runtime: Arc<dyn Runtime>,
        images: Images,
        withdrawal: Arc<dyn Withdrawal>,
        messages: mpsc::Sender<Message>,
        parallel_starts: usize,
    ) -> Self {
        Self {
            runtime,
            images,
            withdrawal,
            messages,
            starts: Arc::new(Semaphore::new(parallel_starts.max(1))),
            pulls: Arc::new(Semaphore::new(PARALLEL_PULLS)),
            hooks: Arc::default(),
        }
    }

    /// Waits until nobody sends new connections to what a revision took away, and tells the loop.
    pub(crate) async fn withdraw(self, uid: String, revision: Revision) {
        self.withdrawal.withdrawn(revision).await;
        // A closed channel is the shutdown: whoever starts next asks again.
        let _ = self.messages.send(Message::Withdrawn { uid }).await;
    }

    /// Looks how much of the disk a pod takes, and tells the loop.
    pub(crate) async fn measure(self, pod: PodRef) {
        let usage = self.runtime.usage(&pod).await;
        let _ = self.messages.send(Message::Measured { uid: pod.uid, usage }).await;
    }

    /// Has the runtime do what no pod needs to run, and tells the loop if it did not.
    pub(crate) async fn settle(self) {
        if !self.runtime.settle().await {
            let _ = self.messages.send(Message::Unsettled).await;
        }
    }

    /// Looks at what the runtime is and what the machine has, and tells the loop.
    pub(crate) async fn look(self) {
        // One that does not answer is noticed by whoever lists.
        if let Ok(info) = self.runtime.info().await {
            let _ = self.messages.send(Message::Looked(info)).await;
        }
    }

    /// Does one action and tells the loop. Once its `end` is cancelled, it waits for no image, no hook of a start, and no container to stop.
    pub(crate) async fn act(self, pod: PodRef, action: Action, end: CancellationToken) {
        let slot = action.slot().to_owned();
        let outcome = match self.perform(&pod, action, &end).await {
            Ok(outcome) => outcome,
            Err(error) => self.failure(&pod, error).await,
        };
        // A closed channel is the shutdown: whoever starts next finds the containers as they are.
        let _ = self.messages.send(Message::Acted { uid: pod.uid, slot, outcome }).await;
    }

    async fn perform(&self, pod: &PodRef, action: Action, end: &CancellationToken) -> Result<Outcome, Failure> {
        match action {
            Action::Mount { volumes, version } => {
                let paths = self.runtime.mount(pod, &volumes).await.map_err(|error| {
                    let event = Event::warning("FailedMount", error.to_string());
                    Failure::new("CreateContainerConfigError", error, event)
                })?;
                Ok(Outcome::Mounted(Mounted { version, paths }))
            }
            Action::StartHolder(holder) => {
                let _permit = self.starts.acquire().await;
                let mut started = self.runtime.start_holder(&holder).await;
                if matches!(started, Err(RuntimeError::NotFound(_))) {
                    // Someone removed the network or the holder's image: make them again.
                    self.runtime.prepare().await.map_err(Failure::sandbox)?;
                    started = self.runtime.start_holder(&holder).await;
                }
                started.map_err(Failure::sandbox)?;
                Ok(Outcome::HolderStarted)
            }
            Action::Start { container, image, field } => self.start(pod, *container, &image, &field, end).await,
            Action::Begin { name, id, call, .. } => {
                // It may have been called by an agent that ran here before, and could not tell the cluster.
                if self.runtime.has_begun(pod, &name, &id).await.map_err(Failure::quiet)? {
                    return Ok(Outcome::Begun { name, id, failed: None });
                }
                let called = tokio::select! {
                    called = self.call(&id, call, POST_START) => called,
                    // It may go on for an hour, and the pod would not end before.
                    () = end.cancelled() => return Ok(Outcome::Done),
                };
                let failed = called.map_err(Failure::quiet)?.err();
                if let Some(why) = &failed {
                    let event = Event::warning("FailedPostStartHook", format!("PostStartHook failed: {why}"));
                    self.tell(pod, event.of(&format!("spec.containers{{{name}}}"))).await;
                } else if let Err(error) = self.runtime.note_begun(pod, &name, &id).await {
                    tracing::warn!(pod = %pod.name, %error, "its hook may be called again");
                }
                Ok(Outcome::Begun { name, id, failed })
            }
            Action::Limit { name, id, limits, takes_memory, .. } => {
                let field = format!("spec.containers{{{name}}}");
                self.limit(&id, limits, takes_memory).await.map_err(|error| {
                    let event = Event::warning("ResizeError", format!("Error resizing container {name}: {error}"));
                    Failure::new("ResizeError", error, event.of(&field))
                })?;
                self.tell(pod, Event::normal("ResizeCompleted", format!("Resized container {name}")).of(&field)).await;
                Ok(Outcome::Limited { name, id, limits })
            }
            Action::Stop { name, id, grace, why, call } => {
                let field = format!("spec.containers{{{name}}}");
                let why = if why == "Stopping container" { format!("{why} {name}") } else { why };
                self.tell(pod, Event::normal("Killing", why).of(&field)).await;
                let stopped = async {
                    let left = self.prepare_stop(pod, &id, call, grace, &field).await?;
                    self.runtime.stop(&id, left).await.map_err(Failure::quiet)
                };
                tokio::select! {
                    stopped = stopped => stopped?,
                    () = end.cancelled() => {}
                }
                Ok(Outcome::Done)
            }
            Action::Remove { id } => {
                self.runtime.remove(&id).await.map_err(Failure::quiet)?;
                self.hooks().remove(&id);
                Ok(Outcome::Done)
            }
            Action::Unmount => {
                self.runtime.unmount(&pod.uid).await.map_err(Failure::quiet)?;
                Ok(Outcome::Unmounted)
            }
        }
    }

    /// Changes what a container may use, unless it uses more memory than it is to have: the kernel would kill it.
    async fn limit(&self, id: &str, limits: Limits, takes_memory: bool) -> Result<(), RuntimeError> {
        if let Some(most) = limits.memory.filter(|_| takes_memory) {
            let used = self.runtime.consumed(id).await?.memory;
            if u64::try_from(most).is_ok_and(|most| used > most) {
                let most = Quantity::from_bytes(most);
                let why = format!("it uses more than {most} of memory, and keeps its limits until it uses less");
                return Err(RuntimeError::Refused(why));
            }
        }
        self.runtime.limit(id, &limits).await
    }

    /// Has the hook of a container called that is to stop; what is left of its grace then.
    async fn prepare_stop(
        &self,
        pod: &PodRef,
        id: &str,
        call: Option<Call>,
        grace: Duration,
        field: &str,
    ) -> Result<Duration, Failure> {
        let Some(call) = call.filter(|_| !grace.is_zero()) else { return Ok(grace) };
        // Not until when: a pod may ask for a grace that ends after all moments there are.
        let begun = Instant::now();
        let known = self.hooks().get(id).cloned();
        let called = if let Some(called) = known {
            // By whoever was to stop the container before there was less time.
            let late = |_| Ok(Err(format!("it was not done within the {} s that were left", grace.as_secs())));
            timeout(grace, called).await.unwrap_or_else(late)
        } else {
            let called = self.call(id, call, grace).shared();
            self.hooks().insert(id.to_owned(), called.clone());
            called.await
        };
        let failed = match called {
            Ok(called) => called.err(),
            Err(error) => {
                self.hooks().remove(id);
                return Err(Failure::quiet(error));
            }
        };
        // Whoever comes next has nothing to wait for, and nothing to tell.
        let done: Called = Ok(Ok(()));
        self.hooks().insert(id.to_owned(), future::ready(done).boxed().shared());
        if let Some(why) = failed {
            let event = Event::warning("FailedPreStopHook", format!("PreStopHook failed: {why}"));
            self.tell(pod, event.of(field)).await;
        }
        Ok(grace.saturating_sub(begun.elapsed()).max(LEAST_GRACE))
    }

    fn hooks(&self) -> MutexGuard<'_, Hooks> {
        // Nothing in it is half done.
        self.hooks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does what a hook says, no longer than a while.
    fn call(&self, id: &str, call: Call, within: Duration) -> BoxFuture<'static, Called> {
        let (runtime, id) = (Arc::clone(&self.runtime), id.to_owned());
        let called = async move {
            match call.hook {
                Hook::Ask(check) => {
                    let answer = runtime.check(&id, call.address, &check, within).await;
                    answer.map(|answer| answer.map(drop))
                }
                Hook::Sleep(time) => {
                    sleep(time.min(within)).await;
                    let late = || format!("it was to sleep longer than the {} s there were", within.as_secs());
                    Ok(if time > within { Err(late()) } else { Ok(()) })
                }
            }
        };
        called.boxed()
    }

    async fn start(
        &self,
        pod: &PodRef,
        mut container: ContainerSpec,
        wanted: &Wanted,
        field: &str,
        end: &CancellationToken,
    ) -> Result<Outcome, Failure> {
        container.image_id = tokio::select! {
            image = self.fetch(Order { pod, container: &container, wanted, field }) => image?,
            () = end.cancelled() => return Ok(Outcome::Done),
        };
        if container.not_root || run_as::is_incomplete(container.user.as_deref()) {
            // Its name may mean another image by now.
            let user = self.runtime.user(&container.image_id).await.map_err(Failure::quiet)?;
            if container.not_root {
                run_as::check_not_root(&user).map_err(Failure::config)?;
            }
            container.user = run_as::completed(container.user.take(), &user);
        }
        let _permit = self.starts.acquire().await;
        let name = &container.name;
        let failed = |reason, error: RuntimeError| {
            let error = error_hints::advised(error);
            let event = Event::warning("Failed", format!("Error: {error}")).of(field);
            Failure::new(reason, error, event)
        };
        let id = self.runtime.create(&container).await.map_err(|error| failed("CreateContainerError", error))?;
        self.tell(pod, Event::normal("Created", format!("Created container: {name}")).of(field)).await;
        self.runtime.start(&id).await.map_err(|error| failed("RunContainerError", error))?;
        self.tell(pod, Event::normal("Started", format!("Started container {name}")).of(field)).await;
        Ok(Outcome::Started { name: name.clone(), attempt: container.attempt })
    }

    async fn failure(&self, pod: &PodRef, failure: Failure) -> Outcome {
        let Failure { reason, error, event } = failure;
        if matches!(error, RuntimeError::Absent { .. } | RuntimeError::Timeout { .. }) && reason != "ErrImagePull" {
            return Outcome::Unavailable(error);
        }
        if let Some(event) = event {
            self.tell(pod, event).await;
        }
        Outcome::Failed(Waiting::new(reason, error.to_string()))
    }

    async fn tell(&self, pod: &PodRef, event: Event) {
        let _ = self.messages.send(Message::Happened { pod: pod.clone(), event }).await;
    }

    /// Asks a container once how it is, and tells the loop.
    pub(crate) async fn check(
        self,
        uid: String,
        container: (String, String),
        address: std::net::Ipv4Addr,
        purpose: crate::probe::Purpose,
        (check, timeout): (crate::probe::Check, Duration),
    ) {
        let (name, id) = container;
        let answer = self.runtime.check(&id, address, &check, timeout).await;
        let _ = self.messages.send(Message::Checked { uid, name, id, purpose, answer }).await;
    }
}

/// Why an action was not done.
struct Failure {
    reason: &'static str,
    error: RuntimeError,
    event: Option<Event>,
}

impl Failure {
    const fn new(reason: &'static str, error: RuntimeError, event: Event) -> Self {
        Self { reason, error, event: Some(event) }
    }

    fn sandbox(error: RuntimeError) -> Self {
        let event = Event::warning("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {error}"));
        Self::new("CreatePodSandboxError", error, event)
    }

    /// The pod asks for what cannot be. Whoever tells that it waits tells why.
    const fn config(why: String) -> Self {
        Self { reason: "CreateContainerConfigError", error: RuntimeError::Refused(why), event: None }
    }

    /// Nobody needs to be told: it is tried again.
    const fn quiet(error: RuntimeError) -> Self {
        Self { reason: "CreateContainerError", error, event: None }
    }
}
