//! In-memory pod state between sync passes: attempts, backoff, probe state and volumes (pure).
//!
//! Losing this state is safe. A restarted agent finds its containers by their labels and forgets
//! only the backoff.
//!
//! Invariant: per-container state is tied to one container ID. A new container with the same name
//! does not inherit it.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{
    accessors::{ContainerStatus, PodStatus},
    k8s::api::core::v1 as core,
    pod::run_state,
};
use quorate_proto::clock::{Instant, Timestamp};
use quorate_runtime::{Container, Limits, Role, RunState};
use serde_json::Value;

use crate::{
    pod::{
        BoundPod, Stage,
        observed::{current, current_sandbox},
    },
    probe::ContainerHealth,
    status::{
        self, ReportedStatus,
        inputs::{ContainerReadiness, SentSignal, Termination, Waiting},
        local_endpoints::is_ready,
    },
    sync::{backoff::FailureBackoff, lifecycle_hook},
    volume::replicated::PodMounts,
};

/// Time for which a container keeps running after its definition has changed. Clients follow such an update with
/// others, and rely on the kubelet being no faster.
const CHANGE_SETTLING_TIME: Duration = Duration::from_secs(2);

/// A pending kill of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingKill {
    pub(crate) id: String,
    pub(crate) message: String,
    /// Grace period for the container. `None` means the pod's.
    pub(crate) grace: Option<Duration>,
}

/// The agent's in-memory state for one container of a pod.
#[derive(Debug, Clone, Default)]
pub(crate) struct ContainerTracker {
    /// ID of the instance that exited last, and when the exit was observed.
    pub(crate) exited: Option<(String, Instant)>,
    /// Backoff for restarts after an exit.
    pub(crate) restarts: FailureBackoff,
    /// Backoff for failed starts, caused by the image or the configuration.
    pub(crate) failures: FailureBackoff,
    /// The cause of the last failed start, which will be retried.
    pub(crate) start_error: Option<Waiting>,
    /// ID of the instance whose `postStart` hook has completed.
    pub(crate) post_start_done: Option<String>,
    /// The limits last applied, with the ID of the instance.
    pub(crate) applied_limits: Option<(String, Limits)>,
    /// Probe state, with the ID of the instance.
    pub(crate) health: Option<(String, ContainerHealth)>,
    /// The instance that must be killed, if any.
    pub(crate) pending_kill: Option<PendingKill>,
    /// ID of the instance that is being stopped in order to be replaced.
    pub(crate) replaced: Option<String>,
    /// When the running instance will be stopped because its definition has changed.
    pub(crate) outdated_at: Option<Instant>,
    /// Whether it has been stopped on request since its last start. The next start is then no restart.
    pub(crate) was_stopped: bool,
    /// ID of the instance that is frozen on request.
    pub(crate) paused: Option<String>,
}

/// A pod's volumes as last mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MountedVolumes {
    /// Fingerprint of the volumes' inputs.
    pub(crate) version: u64,
    /// When to mount again, to replace service account tokens or because a plugin has asked for it.
    pub(crate) rotate_at: Option<Instant>,
    /// Host path of each volume, by name.
    pub(crate) paths: BTreeMap<String, String>,
    /// The mounts in which the paths of replicated volumes lie.
    pub(crate) replicated: PodMounts,
}

/// The node's decision whether a pod may start.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) enum Admission {
    /// The pod has not been considered yet.
    #[default]
    Undecided,
    /// The pod may start.
    Admitted,
    /// The pod is rejected at `reject_at` unless the obstacle, such as a host port in use, disappears.
    Blocked { reject_at: Instant, message: String },
}

/// The agent's in-memory state for one pod.
#[derive(Debug, Clone, Default)]
pub(crate) struct PodState {
    pub(crate) containers: BTreeMap<String, ContainerTracker>,
    pub(crate) admission: Admission,
    pub(crate) mounted: Option<MountedVolumes>,
    /// The number of steps that the wall time has made. Each outdates the tokens in the volumes.
    pub(crate) wall_steps: u64,
    pub(crate) unmounted: bool,
    /// Why the last mount failed, or what the running one waits for.
    pub(crate) mount_waiting: Option<Waiting>,
    /// The cause of the last failure to set up the sandbox, which will be retried.
    pub(crate) setup_error: Option<Waiting>,
    pub(crate) failures: FailureBackoff,
    /// The ID of the first sandbox that this agent has seen run since the last stop on request. Any other has
    /// replaced one that crashed, and not one that a reboot has ended.
    pub(crate) first_sandbox: Option<String>,
    /// When the deletion was first observed.
    pub(crate) deleting: Option<Instant>,
    /// Whether this agent has seen the pod's object disappear.
    pub(crate) was_removed: bool,
    /// When a graceful node shutdown reached the pod.
    pub(crate) node_shutdown: Option<Instant>,
    /// Whether the pod was locally ready at either time.
    pub(crate) ready_at_deletion: bool,
    /// Whether all nodes have since stopped sending new connections to the pod.
    pub(crate) drained: bool,
    /// The most recently computed status.
    pub(crate) status: Option<ReportedStatus>,
    /// The last status of a deleted pod, until it has released everything.
    pub(crate) final_status: Option<std::sync::Arc<serde_json::Value>>,
    /// The pod's `activeDeadlineSeconds`.
    pub(crate) active_deadline_seconds: Option<u64>,
    /// When the active deadline expires.
    pub(crate) deadline: Option<Instant>,
    pub(crate) termination: Option<Termination>,
    /// When the agent began stopping all containers. See [`crate::sync::plan::PodPlan::stopping`].
    pub(crate) stopping: Option<Instant>,
    /// When the grace period was last shortened.
    pub(crate) grace_shortened_at: Option<Instant>,
    /// The result of the last request for a signal.
    pub(crate) signal: Option<SentSignal>,
}

impl PodState {
    /// Updates the state from the pod's observed containers.
    pub(crate) fn observe(&mut self, bound: &BoundPod, observed: &[&Container], now: Instant, wall: Timestamp) {
        if bound.is_deleting() && self.deleting.is_none() {
            self.deleting = Some(now);
            self.ready_at_deletion |= self.last_status().is_some_and(is_ready);
        }
        self.enforce_active_deadline(bound, now, wall);
        self.observe_requests(bound, observed);
        if bound.is_stopped() {
            self.first_sandbox = None;
        } else if self.first_sandbox.is_none() {
            self.first_sandbox = current_sandbox(observed).map(|sandbox| sandbox.id.clone());
        }
        for (container, _) in bound.containers() {
            let memory = self.containers.entry(container.name.clone()).or_default();
            let Some(current) = current(observed, &container.name) else { continue };
            let has_changed =
                matches!(&current.role, Role::Container { hash, .. } if !bound.matches_hash(&container.name, hash));
            let outdated_at = memory.outdated_at.unwrap_or(now + CHANGE_SETTLING_TIME);
            memory.outdated_at = (has_changed && current.is_running()).then_some(outdated_at);
            match &current.state {
                RunState::Created => {}
                RunState::Running { started } => {
                    memory.start_error = None;
                    if lifecycle_hook::post_start(container).is_none()
                        || is_stored_as_running(&bound.status, &current.id)
                    {
                        memory.post_start_done = Some(current.id.clone());
                    }
                    if memory.post_start_done.as_ref() != Some(&current.id) {
                        continue;
                    }
                    if memory.health.as_ref().is_none_or(|(id, _)| *id != current.id) {
                        let age = u64::try_from(wall.as_millisecond() - started.as_millisecond()).unwrap_or(0);
                        let mut health = ContainerHealth::new(container, now - Duration::from_millis(age));
                        if let Some((started, ready)) = stored_readiness(&bound.status, &current.id) {
                            health.restore(started, ready);
                        }
                        memory.health = Some((current.id.clone(), health));
                    }
                }
                RunState::Exited { .. } => {
                    if memory.exited.as_ref().is_none_or(|(id, _)| *id != current.id) {
                        memory.exited = Some((current.id.clone(), now));
                        memory.restarts.reset_if_stable(now);
                        memory.health = None;
                        memory.pending_kill = None;
                        memory.paused = None;
                    }
                }
            }
        }
    }

    /// Notes the requests to stop and to signal, including those that an earlier agent has seen.
    fn observe_requests(&mut self, bound: &BoundPod, observed: &[&Container]) {
        let is_first_pass = self.status.is_none();
        if is_first_pass && let Some(request) = bound.annotation(run_state::SIGNAL) {
            let failure = Some("the node's agent has restarted".to_owned());
            self.signal = Some(SentSignal { request: request.to_owned(), failure });
        }
        for (container, _) in bound.containers().filter(|(_, stage)| matches!(stage, Stage::Main | Stage::Sidecar)) {
            let name = container.name.as_str();
            let was_left_stopped = || {
                let mut statuses = PodStatus::new(&bound.status).all_container_statuses();
                !current(observed, name).is_some_and(Container::is_running)
                    && statuses.any(|status| status.name() == Some(name) && run_state::is_container_stopped(status))
            };
            if bound.is_stopped() || is_first_pass && was_left_stopped() {
                self.containers.entry(name.to_owned()).or_default().was_stopped = true;
            }
        }
    }

    /// Returns whether a container has been stopped on request since its last start.
    pub(crate) fn was_stopped(&self, name: &str) -> bool {
        self.containers.get(name).is_some_and(|memory| memory.was_stopped)
    }

    /// Returns whether this instance is frozen on request.
    pub(crate) fn is_paused(&self, container: &Container) -> bool {
        self.containers.values().any(|memory| memory.paused.as_ref() == Some(&container.id))
    }

    /// Marks the pod as stopping for a node shutdown. Idempotent.
    pub(crate) fn begin_node_shutdown(&mut self, now: Instant) {
        self.node_shutdown.get_or_insert(now);
        self.ready_at_deletion |= self.last_status().is_some_and(is_ready);
    }

    /// Returns whether a terminating pod was receiving traffic: from any node if its stored status
    /// is ready, or from this node if it was locally ready.
    pub(crate) fn was_receiving_traffic(&self, bound: &BoundPod) -> bool {
        self.ready_at_deletion || is_ready(&bound.status)
    }

    /// Returns the most recently computed status.
    pub(crate) fn last_status(&self) -> Option<&Value> {
        self.status.as_ref().map(|reported| &*reported.patch)
    }

    /// Returns whether the most recently computed status has the phase `Failed`.
    pub(crate) fn has_failed(&self) -> bool {
        self.last_status().is_some_and(|status| PodStatus::new(status).phase() == Some("Failed"))
    }

    /// Terminates the pod once it exceeds `activeDeadlineSeconds`.
    fn enforce_active_deadline(&mut self, bound: &BoundPod, now: Instant, wall: Timestamp) {
        let limit = bound.spec.active_deadline_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        // Read the wall clock only once, because it may be corrected by years while the pod runs.
        if self.active_deadline_seconds != limit {
            self.active_deadline_seconds = limit;
            self.deadline = limit.map(|limit| {
                let start = status::start_time(bound, self.last_status())
                    .and_then(|text| text.parse::<Timestamp>().ok())
                    .unwrap_or(wall);
                let active = Duration::try_from(wall.duration_since(start)).unwrap_or_default();
                now + Duration::from_secs(limit).saturating_sub(active)
            });
        }
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.termination.get_or_insert_with(|| Termination {
                reason: "DeadlineExceeded",
                message: "Pod was active on the node longer than the specified deadline".to_owned(),
                grace: None,
                is_disruption: false,
            });
        }
    }

    /// Clears the error and backoff after the sandbox was set up.
    pub(crate) fn clear_setup_error(&mut self) {
        self.setup_error = None;
        self.failures = FailureBackoff::default();
    }

    /// Returns whether a container is running with its `postStart` hook still pending.
    pub(crate) fn is_post_start_pending(&self, container: &core::Container, current: &Container) -> bool {
        let begun = self.containers.get(&container.name).and_then(|memory| memory.post_start_done.as_ref());
        current.is_running() && lifecycle_hook::post_start(container).is_some() && begun != Some(&current.id)
    }

    /// Returns the readiness of the pod's containers, in start order.
    pub(crate) fn container_readiness(&self, bound: &BoundPod, observed: &[&Container]) -> Vec<ContainerReadiness> {
        let readiness = bound.containers().map(|(container, _)| {
            let current = current(observed, &container.name)?;
            let health = self.health(current).filter(|_| current.is_running());
            Some(ContainerReadiness {
                starting: self.is_post_start_pending(container, current),
                started: health.is_some_and(ContainerHealth::started),
                ready: self.node_shutdown.is_none() && health.is_some_and(ContainerHealth::ready),
                paused: current.is_running() && self.is_paused(current),
            })
        });
        readiness.map(Option::unwrap_or_default).collect()
    }

    /// Returns the probe state of a running container.
    pub(crate) fn health(&self, container: &Container) -> Option<&ContainerHealth> {
        let Role::Container { name, .. } = &container.role else { return None };
        let (id, health) = self.containers.get(name)?.health.as_ref()?;
        (*id == container.id).then_some(health)
    }
}

/// Returns the stored status of the container with this ID.
fn stored_status<'a>(status: &'a Value, id: &str) -> Option<ContainerStatus<'a>> {
    PodStatus::new(status)
        .all_container_statuses()
        .find(|status| status.container_id().is_some_and(|known| known.ends_with(&format!("://{id}"))))
}

/// Returns whether the stored status shows this container as running.
fn is_stored_as_running(status: &Value, id: &str) -> bool {
    stored_status(status, id).is_some_and(|status| status.state().running().is_some())
}

/// Returns the stored `started` and `ready` flags of this container.
fn stored_readiness(status: &Value, id: &str) -> Option<(bool, bool)> {
    let found = stored_status(status, id)?;
    Some((found.started(), found.ready()))
}
