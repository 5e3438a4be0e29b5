//! Table columns for pods: `READY`, `STATUS` and `RESTARTS`.
//!
//! Sidecars count as containers. While the pod is initializing, only the init containers are
//! reported.
//!
//! Invariant: the output matches that of the Kubernetes API server (`printPod` in
//! `pkg/printers/internalversion/printers.go`).

use quorate_objects::{
    accessors::Condition,
    k8s::api::core::v1::{Container, ContainerStateTerminated, ContainerStatus, Pod},
    meta::age,
    object::Object,
};
use quorate_proto::clock::Timestamp;

/// Waiting reason of a container that is blocked on earlier ones. It adds no information.
const INITIALIZING: &str = "PodInitializing";

/// A pod, parsed once for all of its columns.
pub(crate) struct PodColumns<'a> {
    object: &'a Object,
    pod: Pod,
    /// Index of the first init container that has not completed.
    pending_init: Option<usize>,
}

impl<'a> PodColumns<'a> {
    /// Parses a pod. An invalid pod is treated as empty.
    pub(crate) fn new(object: &'a Object) -> Self {
        let mut columns = Self { object, pod: object.view().unwrap_or_default(), pending_init: None };
        let is_done = |status: &ContainerStatus| {
            terminated(status).is_some_and(|termination| termination.exit_code == 0)
                || status.started == Some(true) && columns.is_sidecar(status)
        };
        columns.pending_init = columns.init().iter().position(|status| !is_done(status));
        columns
    }

    fn init(&self) -> &[ContainerStatus] {
        self.pod.status.as_ref().and_then(|status| status.init_container_statuses.as_deref()).unwrap_or_default()
    }

    fn main(&self) -> &[ContainerStatus] {
        self.pod.status.as_ref().and_then(|status| status.container_statuses.as_deref()).unwrap_or_default()
    }

    fn init_containers(&self) -> &[Container] {
        self.pod.spec.as_ref().and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default()
    }

    /// Returns the init containers that keep running alongside the main containers.
    fn sidecars(&self) -> impl Iterator<Item = &Container> {
        self.init_containers().iter().filter(|container| container.restart_policy.as_deref() == Some("Always"))
    }

    fn is_sidecar(&self, status: &ContainerStatus) -> bool {
        self.sidecars().any(|sidecar| sidecar.name == status.name)
    }

    /// Returns whether initialization is complete or has completed before.
    fn is_initialized(&self) -> bool {
        self.pending_init.is_none()
            || self.object.as_pod().status().condition("Initialized").is_some_and(Condition::is_true)
    }

    /// Counts the main containers that are running and ready.
    fn running(&self) -> usize {
        let runs = |status: &&ContainerStatus| {
            status.ready
                && not_running_reason(status).is_none()
                && status.state.as_ref().is_some_and(|state| state.running.is_some())
        };
        if self.is_initialized() { self.main().iter().filter(runs).count() } else { 0 }
    }

    /// `READY`: `1/2`.
    pub(crate) fn ready(&self) -> String {
        let done = &self.init()[..self.pending_init.unwrap_or(self.init().len())];
        let ready_sidecars = done.iter().filter(|status| status.ready && terminated(status).is_none()).count();
        let own = self.pod.spec.as_ref().map_or(0, |spec| spec.containers.len());
        format!("{}/{}", ready_sidecars + self.running(), self.sidecars().count() + own)
    }

    /// `STATUS`.
    pub(crate) fn status(&self) -> String {
        let stored = self.object.as_pod().status();
        let [phase, reason] = [stored.phase(), stored.reason()].map(|text| text.filter(|text| !text.is_empty()));
        if self.object.is_terminating() {
            if reason == Some("NodeLost") {
                return "Unknown".to_owned();
            }
            if !matches!(phase, Some("Succeeded" | "Failed")) {
                return "Terminating".to_owned();
            }
        }
        // The containers of a pod that its node has refused never leave their first state.
        let has_run = self.init().iter().chain(self.main()).any(|status| terminated(status).is_some());
        if let Some(reason) = reason.filter(|_| phase == Some("Failed") && !has_run) {
            return reason.to_owned();
        }
        let gated = stored.condition("PodScheduled").and_then(Condition::reason);
        let gated = gated.filter(|reason| *reason == "SchedulingGated");
        let prepares = self.pending_init.map(|index| {
            let why = not_running_reason(&self.init()[index]).filter(|why| why != INITIALIZING);
            format!("Init:{}", why.unwrap_or_else(|| format!("{index}/{}", self.init_containers().len())))
        });
        let before = prepares.unwrap_or_else(|| gated.or(reason).or(phase).unwrap_or("Unknown").to_owned());
        if !self.is_initialized() {
            return before;
        }
        let status = self.main().iter().find_map(not_running_reason).unwrap_or(before);
        if status != "Completed" {
            return status;
        }
        // One container has completed, so derive the status from the others.
        let runs = self.running() > 0;
        let failed = || {
            self.main()
                .iter()
                .filter_map(terminated)
                .find(|termination| termination.exit_code != 0)
                .map(termination_reason)
        };
        match (runs, self.object.as_pod().is_ready()) {
            (true, true) => "Running".to_owned(),
            (true, false) => failed().unwrap_or_else(|| "NotReady".to_owned()),
            (false, _) => failed().unwrap_or(status),
        }
    }

    /// `RESTARTS`: `2 (5m ago)`.
    pub(crate) fn restarts(&self, now: Timestamp) -> String {
        let initialized = self.is_initialized();
        let reached = self.pending_init.map_or(self.init().len(), |index| index + 1);
        // Once the pod is initialized, restarts of regular init containers no longer count.
        let init = self.init()[..reached].iter().filter(|status| !initialized || self.is_sidecar(status));
        let all: Vec<_> = init.chain(self.main().iter().filter(|_| initialized)).collect();
        let count: i32 = all.iter().map(|status| status.restart_count).sum();
        let ends =
            all.iter().filter_map(|status| status.last_state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
        match ends.map(|time| time.0).max() {
            Some(last) if count > 0 => format!("{count} ({} ago)", age::since(last.to_string().as_str(), now)),
            _ => count.to_string(),
        }
    }
}

fn terminated(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    status.state.as_ref()?.terminated.as_ref()
}

/// Returns the reason why a container is waiting or has terminated.
fn not_running_reason(status: &ContainerStatus) -> Option<String> {
    let waiting = status.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.clone());
    waiting.filter(|reason| !reason.is_empty()).or_else(|| terminated(status).map(termination_reason))
}

fn termination_reason(termination: &ContainerStateTerminated) -> String {
    let reason = termination.reason.clone().filter(|reason| !reason.is_empty());
    reason.unwrap_or_else(|| match termination.signal {
        None | Some(0) => format!("ExitCode:{}", termination.exit_code),
        Some(signal) => format!("Signal:{signal}"),
    })
}
