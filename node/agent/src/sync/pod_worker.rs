//! Per-pod state of the sync loop: in-flight actions, backoff, and handling of action and probe
//! results (pure).
//!
//! Invariant: a slot is in exactly one state: busy, in backoff or free. Backoff ends as soon as the
//! pod's inputs change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_objects::snapshot::Snapshot;
use quorate_proto::{clock::Instant, limits::backoff::Backoff};
use quorate_runtime::{
    Container, PodRef, ProbeResult, RUNTIME_RETRY_DELAY, ReplicatedMounts, RuntimeError, StorageUsage,
};
use tokio_util::sync::CancellationToken;

use crate::{
    eviction::ephemeral_storage,
    metrics::PodMetrics,
    pod::BoundPod,
    probe::{ProbeKind, ProbeTransition},
    status::{
        event::{Event, EventRateLimiter},
        inputs::{Termination, Waiting, WaitingReason},
        local_endpoints::is_ready,
    },
    sync::{
        backoff::FailureBackoff,
        execute::Outcome,
        plan::{Action, MOUNT_SLOT, POD_SLOT, UNMOUNT_SLOT},
        pod_state::{ContainerTracker, PendingKill, PodState},
        runtime_spec,
    },
    volume::replicated::PodMounts,
};

/// Minimum delay after a disk usage measurement, as a multiple of its duration.
const MEASURE_DELAY_FACTOR: u32 = 20;

/// Grace period for the containers of an evicted pod, as in the kubelet.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// The delays after a failed volume action. They are shorter than others, because nothing signals
/// that a driver or a server has recovered.
const VOLUME_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// The sync loop's state for one pod.
pub(crate) struct PodWorker {
    pub(crate) reference: PodRef,
    /// `None` if the pod has local containers but is not bound to this node or cannot be decoded.
    pub(crate) bound: Option<Arc<BoundPod>>,
    pub(crate) state: PodState,
    /// Slots with an action in flight.
    pub(crate) busy: BTreeSet<String>,
    /// Slots whose last action failed, with the earliest retry time.
    pub(crate) backoff_until: BTreeMap<String, Instant>,
    /// Set if a volume action has failed since the last success or change of the pod's inputs.
    volume_backoff: Option<Backoff>,
    /// Cancelled when the pod terminates, which aborts its mount, image pulls and `postStart` hooks.
    pub(crate) pod_token: CancellationToken,
    /// The last known termination grace period.
    grace: Option<Duration>,
    /// Cancelled when the grace period is shortened, so that in-flight stops are aborted and
    /// reissued.
    stop_token: CancellationToken,
    pub(crate) event_limiter: EventRateLimiter,
    pub(crate) metrics: PodMetrics,
    /// Fingerprint of the pod's inputs at the last sync. See [`runtime_spec::inputs_fingerprint`].
    inputs_fingerprint: u64,
    /// Slots whose in-flight action was started from older inputs.
    outdated: BTreeSet<String>,
    /// Time of the next disk usage measurement.
    pub(crate) measure_at: Option<Instant>,
    /// Start time of the measurement in progress.
    pub(crate) measuring: Option<Instant>,
    /// Whether the endpoint drain of this terminating pod has been started.
    drain_started: bool,
}

impl PodWorker {
    pub(crate) fn new(reference: PodRef, now: Instant) -> Self {
        Self {
            reference,
            bound: None,
            state: PodState::default(),
            busy: BTreeSet::new(),
            backoff_until: BTreeMap::new(),
            volume_backoff: None,
            pod_token: CancellationToken::new(),
            grace: None,
            stop_token: CancellationToken::new(),
            event_limiter: EventRateLimiter::new(now),
            metrics: PodMetrics::default(),
            inputs_fingerprint: 0,
            outdated: BTreeSet::new(),
            measure_at: None,
            measuring: None,
            drain_started: false,
        }
    }

    /// Returns `true` once for a terminating pod that was receiving traffic. The caller then starts
    /// the endpoint drain.
    pub(crate) fn should_start_drain(&mut self) -> bool {
        let memory = &self.state;
        // During a node shutdown, the revision that removes the endpoint is the unready status.
        let is_removed =
            |bound: &BoundPod| bound.is_deleting() || (memory.node_shutdown.is_some() && !is_ready(&bound.status));
        let needs_drain =
            self.bound.as_ref().is_some_and(|bound| is_removed(bound) && memory.was_receiving_traffic(bound));
        needs_drain && !std::mem::replace(&mut self.drain_started, true)
    }

    /// Clears the backoff if the pod's inputs changed, so that a new ConfigMap, an added key or a
    /// corrected image is retried immediately.
    pub(crate) fn reset_backoff_on_input_change(&mut self, snapshot: &Snapshot, mounts: &ReplicatedMounts) {
        let Some(bound) = &self.bound else { return };
        let replicated = PodMounts::resolve(bound, snapshot, mounts).map_or(0, |resolved| resolved.version());
        let sources = runtime_spec::inputs_fingerprint(bound, snapshot).wrapping_add(replicated);
        if self.inputs_fingerprint == sources {
            return;
        }
        self.inputs_fingerprint = sources;
        self.backoff_until.clear();
        self.volume_backoff = None;
        self.outdated.clone_from(&self.busy);
        self.state.failures = FailureBackoff::default();
        for container in self.state.containers.values_mut() {
            container.failures = FailureBackoff::default();
        }
    }

    /// Detects that a repeated delete shortened the grace period. The new period starts now.
    pub(crate) fn apply_shortened_grace(&mut self, now: Instant) {
        let Some(grace) = self.bound.as_ref().map(|bound| bound.grace()) else { return };
        if self.grace.replace(grace).is_some_and(|before| grace < before) {
            std::mem::take(&mut self.stop_token).cancel();
            (self.state.stopping, self.state.grace_shortened_at) = (None, Some(now));
        }
    }

    /// Records that the pod's object has gone. If containers still run, it was removed by force, and its
    /// successor may be waiting. Stops that are in flight are reissued without the grace period.
    pub(crate) fn record_removal(&mut self) {
        self.state.was_removed = true;
        std::mem::take(&mut self.stop_token).cancel();
    }

    /// Returns the token that cancels an action.
    pub(crate) fn cancellation_for(&self, action: &Action) -> CancellationToken {
        if matches!(action, Action::Stop { .. }) { self.stop_token.clone() } else { self.pod_token.clone() }
    }

    /// Returns whether the pod must terminate on this node. `bound_here` holds the UIDs of the pods
    /// bound to it.
    pub(crate) fn is_terminating(&self, bound_here: &BTreeSet<&str>) -> bool {
        self.bound
            .as_ref()
            .map_or_else(|| !bound_here.contains(self.reference.uid.as_str()), |bound| bound.is_deleting())
    }

    /// Returns whether the pod has a running container or an action in flight. Releasing volumes does
    /// not count, so that a driver that hangs delays neither other pods nor a node shutdown.
    pub(crate) fn may_run(&self, observed: &[&Container]) -> bool {
        let is_busy = self.busy.iter().any(|slot| slot != UNMOUNT_SLOT);
        is_busy || observed.iter().any(|container| container.is_running_workload())
    }

    /// Returns the reason for which the pod was terminated, once nothing of it can still be
    /// running.
    pub(crate) fn completed_termination(&self, observed: &[&Container]) -> Option<&Termination> {
        self.state.termination.as_ref().filter(|_| !self.may_run(observed) || self.state.has_failed())
    }

    /// Returns what planning has caused so far: the slots with an action, and the reported status.
    pub(crate) fn effects(&self) -> (BTreeSet<String>, Option<Arc<serde_json::Value>>) {
        (self.busy.clone(), self.state.status.as_ref().map(|status| Arc::clone(&status.patch)))
    }

    /// Records the outcome of an action. `jitter` is a random number.
    pub(crate) fn record_outcome(&mut self, slot: &str, outcome: Outcome, now: Instant, jitter: u64) {
        self.busy.remove(slot);
        self.backoff_until.remove(slot);
        let outdated = self.outdated.remove(slot);
        let memory = &mut self.state;
        match outcome {
            Outcome::Done => {}
            Outcome::SandboxStarted => memory.clear_setup_error(),
            Outcome::Mounted(mut mounted) => {
                // An update leaves out the volumes whose source is missing, which stay mounted.
                if let Some(earlier) = memory.mounted.take() {
                    for (name, path) in earlier.paths {
                        mounted.paths.entry(name).or_insert(path);
                    }
                    mounted.replicated.keep_earlier(earlier.replicated);
                }
                memory.mounted = Some(mounted);
                memory.mount_waiting = None;
                self.volume_backoff = None;
            }
            Outcome::Unmounted => {
                memory.mounted = None;
                memory.unmounted = true;
            }
            Outcome::Started { name, attempt } => {
                // Clear the backoff of the previous instance, which may have exited before its hook
                // could run.
                self.backoff_until.retain(|slot, _| slot.split_once('/').is_none_or(|(of, _)| of != name));
                let container = memory.containers.entry(name).or_default();
                container.start_error = None;
                container.failures = FailureBackoff::default();
                if container.was_stopped {
                    // The Docker Engine starts the same container again, so its ID says nothing of this run.
                    *container = ContainerTracker::default();
                } else if attempt > 0 {
                    container.restarts.record_failure(now);
                }
            }
            Outcome::FreezerChanged { name, paused } => memory.containers.entry(name).or_default().paused = paused,
            Outcome::Signalled(sent) => memory.signal = Some(sent),
            Outcome::PostStartFinished { name, id, failed } => {
                let container = memory.containers.entry(name).or_default();
                if failed.is_some() {
                    let message = "FailedPostStartHook".to_owned();
                    container.pending_kill = Some(PendingKill { id: id.clone(), message, grace: None });
                }
                container.post_start_done = Some(id);
            }
            Outcome::Resized { name, id, limits } => {
                memory.containers.entry(name).or_default().applied_limits = Some((id, limits));
            }
            Outcome::Unavailable(error) => {
                tracing::warn!(pod = %self.reference.name, %error, "action failed because the runtime is unavailable; retrying");
                self.backoff_until.insert(slot.to_owned(), now + RUNTIME_RETRY_DELAY);
                self.set_waiting(slot, Waiting::new(WaitingReason::ContainerCreating, error.to_string()));
            }
            // The inputs have changed since the action started, so retry without backoff.
            Outcome::Failed(waiting) if outdated => self.set_waiting(slot, waiting),
            Outcome::Failed(waiting) if slot == MOUNT_SLOT || slot == UNMOUNT_SLOT => {
                let delay = self.volume_backoff.get_or_insert(VOLUME_BACKOFF).next_delay();
                self.backoff_until.insert(slot.to_owned(), now + delay);
                self.set_waiting(slot, waiting);
            }
            Outcome::Failed(mut waiting) => {
                let failures = match memory.containers.get_mut(slot) {
                    Some(container) => &mut container.failures,
                    None => &mut memory.failures,
                };
                if let WaitingReason::ErrImagePull { image } = &waiting.reason
                    && !failures.wait().is_zero()
                {
                    waiting.reason = WaitingReason::ImagePullBackOff { image: image.clone() };
                }
                // A pod's failures may be months apart.
                failures.reset_if_stable(now);
                failures.record_failure(now);
                // Add up to 10% jitter, so that many nodes do not retry a registry simultaneously.
                let tenth = u64::try_from(failures.wait().as_millis() / 10).unwrap_or(0).max(1);
                let until = failures.retry_at(now) + Duration::from_millis(jitter % tenth);
                self.backoff_until.insert(slot.to_owned(), until);
                self.set_waiting(slot, waiting);
            }
        }
    }

    /// Records what a running mount waits for. A failure with the same inputs says more, and the
    /// status would otherwise alternate between both on every retry.
    pub(crate) fn record_pending_mount(&mut self, message: String) {
        if self.volume_backoff.is_none() {
            self.set_waiting(MOUNT_SLOT, Waiting::new(WaitingReason::ContainerCreating, message));
        }
    }

    /// Records how far a container's image has come.
    pub(crate) fn record_pending_image(&mut self, container: &str, message: String) {
        self.set_waiting(container, Waiting::new(WaitingReason::ContainerCreating, message));
    }

    fn set_waiting(&mut self, slot: &str, waiting: Waiting) {
        if slot == MOUNT_SLOT {
            self.state.mount_waiting = Some(waiting);
        } else if slot == POD_SLOT {
            self.state.setup_error = Some(waiting);
        } else if let Some(container) = self.state.containers.get_mut(slot) {
            container.start_error = Some(waiting);
        }
    }

    /// Returns whether a disk usage measurement is due, and marks it as started. Only pods with a
    /// storage limit are measured.
    pub(crate) fn start_measurement_if_due(&mut self, now: Instant) -> bool {
        let limited =
            |bound: &BoundPod| !bound.is_deleting() && !bound.is_finished() && ephemeral_storage::is_limited(bound);
        if self.measuring.is_some() || !self.bound.as_deref().is_some_and(limited) {
            self.measure_at = None;
            return false;
        }
        let due = *self.measure_at.get_or_insert(now + ephemeral_storage::MEASURE_INTERVAL) <= now;
        if due {
            (self.measure_at, self.measuring) = (None, Some(now));
        }
        due
    }

    /// Records the pod's disk usage, and evicts the pod if it exceeds a limit.
    pub(crate) fn record_disk_usage(&mut self, usage: Result<StorageUsage, RuntimeError>, now: Instant) {
        // Walking a large volume is slow, so scale the interval to bound the load on the node.
        let took = self.measuring.take().map(|began| now.since(began)).unwrap_or_default();
        self.measure_at = Some(now + ephemeral_storage::MEASURE_INTERVAL.max(took * MEASURE_DELAY_FACTOR));
        let usage = match usage {
            Ok(usage) => usage,
            Err(error) => {
                tracing::debug!(pod = %self.reference.name, %error, "failed to measure pod disk usage");
                return;
            }
        };
        let excess = self.bound.as_ref().and_then(|bound| ephemeral_storage::excess(bound, &usage));
        if let Some(message) = excess {
            let ending = Termination { reason: "Evicted", message, grace: Some(EVICTION_GRACE), is_disruption: false };
            self.state.termination.get_or_insert(ending);
        }
    }

    /// Evicts the pod. Stops that are in flight are reissued with the shorter grace period.
    pub(crate) fn evict_for_node_pressure(&mut self, message: String) {
        if self.state.termination.as_ref().is_some_and(|termination| termination.grace == Some(EVICTION_GRACE)) {
            return;
        }
        let PodRef { namespace, name, .. } = &self.reference;
        tracing::warn!(pod = %name, %namespace, cause = %message, "evicting pod because of node pressure");
        let eviction = Termination { reason: "Evicted", message, grace: None, is_disruption: true };
        self.state.termination.get_or_insert(eviction).grace = Some(EVICTION_GRACE);
        self.state.stopping = None;
        std::mem::take(&mut self.stop_token).cancel();
    }

    /// Records a probe result and returns the event to emit, if any.
    pub(crate) fn record_probe_result(
        &mut self,
        name: &str,
        id: &str,
        kind: ProbeKind,
        result: Result<ProbeResult, RuntimeError>,
        now: Instant,
    ) -> Option<Event> {
        let is_paused = self.bound.as_ref().is_some_and(|bound| bound.is_paused());
        let memory = self.state.containers.get_mut(name)?;
        let (_, health) = memory.health.as_mut().filter(|(of, _)| of == id)?;
        let probe = health.probe(kind)?;
        let result = match result {
            // The pause may have begun during the probe.
            Ok(_) if is_paused => {
                probe.record_inconclusive(now);
                return None;
            }
            Ok(result) => result,
            Err(error) => {
                tracing::debug!(container = name, %error, "failed to run probe");
                probe.record_inconclusive(now);
                return None;
            }
        };
        let (verdict, grace) = (probe.record_result(result.is_ok(), now), probe.grace());
        if verdict == ProbeTransition::Fails && kind != ProbeKind::Readiness {
            let probe = kind.name().to_ascii_lowercase();
            let message = format!("Container {name} failed {probe} probe, will be restarted");
            memory.pending_kill = Some(PendingKill { id: id.to_owned(), message, grace });
        }
        let event = match result {
            Ok(warning) => Event::warning("ProbeWarning", format!("{} probe warning: {}", kind.name(), warning?)),
            Err(failure) => Event::warning("Unhealthy", format!("{} probe failed: {failure}", kind.name())),
        };
        Some(event.with_field_path(&format!("spec.containers{{{name}}}")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::probe::ContainerHealth;

    fn pod() -> PodRef {
        PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() }
    }

    #[test]
    fn restart_clears_hook_backoff_of_previous_instance() {
        let now = Instant(Duration::from_secs(100));
        let mut worker = PodWorker::new(pod(), now);
        for slot in ["web/postStart", "proxy/postStart"] {
            let refused = Waiting::new(WaitingReason::CreateContainerError, "the container is not running");
            worker.record_outcome(slot, Outcome::Failed(refused), now, 0);
        }
        worker.record_outcome("web", Outcome::Started { name: "web".into(), attempt: 1 }, now, 0);
        assert_eq!(worker.backoff_until.into_keys().collect::<Vec<_>>(), ["proxy/postStart"]);
    }

    #[test]
    fn failed_mount_is_retried_soon_and_keeps_its_message() {
        let now = Instant(Duration::from_secs(100));
        let mut worker = PodWorker::new(pod(), now);
        let message = |worker: &PodWorker| worker.state.mount_waiting.clone().unwrap().message;
        worker.record_pending_mount("waiting".to_owned());
        assert_eq!(message(&worker), "waiting");
        for delay in [500, 1000] {
            let refused = Waiting::new(WaitingReason::ContainerCreating, "refused");
            worker.record_outcome(MOUNT_SLOT, Outcome::Failed(refused), now, 0);
            assert_eq!(worker.backoff_until[MOUNT_SLOT], now + Duration::from_millis(delay));
        }
        worker.record_pending_mount("waiting".to_owned());
        assert_eq!(message(&worker), "refused");
    }

    #[test]
    fn pod_that_releases_its_volumes_no_longer_runs() {
        let mut worker = PodWorker::new(pod(), Instant::default());
        worker.busy.insert(UNMOUNT_SLOT.to_owned());
        assert!(!worker.may_run(&[]));
        worker.busy.insert(MOUNT_SLOT.to_owned());
        assert!(worker.may_run(&[]));
    }

    #[test]
    fn probe_warning_passes_and_emits_event() {
        let now = Instant(Duration::from_secs(100));
        let container = json!({"name": "web", "readinessProbe": {"httpGet": {"port": 80}}});
        let mut health = ContainerHealth::new(&serde_json::from_value(container).unwrap(), now);
        health.probe(ProbeKind::Readiness).unwrap().begin(now);
        let mut worker = PodWorker::new(pod(), now);
        worker.state.containers.entry("web".into()).or_default().health = Some(("id".into(), health));
        let event = worker
            .record_probe_result(
                "web",
                "id",
                ProbeKind::Readiness,
                Ok(Ok(Some("redirected to another host".into()))),
                now,
            )
            .unwrap();
        assert_eq!(
            (event.reason, event.message.as_str()),
            ("ProbeWarning", "Readiness probe warning: redirected to another host")
        );
        assert!(worker.state.containers["web"].health.as_ref().unwrap().1.ready());
    }
}
