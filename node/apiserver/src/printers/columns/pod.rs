//! The cells of pods: how many containers are ready, the one word that says how the pod is, how often it was restarted.
//!
//! Sidecars count among the containers. As long as something comes before the pod's own containers, only that is told of.
//!
//! Invariant: `kubectl get pods` has the same words from Kubernetes' own API server (`printPod` in the source that `cell.rs` names).

use quorate_objects::{
    k8s::api::core::v1::{Container, ContainerStateTerminated, ContainerStatus, Pod},
    meta::age,
    object::Object,
};
use quorate_proto::clock::Timestamp;

/// The reason of a container that waits for those before it: it says nothing that they do not.
const INITIALIZING: &str = "PodInitializing";

/// A pod, looked at once.
pub(super) struct Seen<'a> {
    object: &'a Object,
    pod: Pod,
    /// Which of the init containers is not done yet.
    preparing: Option<usize>,
}

impl<'a> Seen<'a> {
    /// Reads a pod; one that cannot be read has nothing to show.
    pub(super) fn of(object: &'a Object) -> Self {
        let mut seen = Self { object, pod: object.view().unwrap_or_default(), preparing: None };
        let is_done = |status: &ContainerStatus| {
            ended(status).is_some_and(|ended| ended.exit_code == 0)
                || status.started == Some(true) && seen.is_sidecar(status)
        };
        seen.preparing = seen.init().iter().position(|status| !is_done(status));
        seen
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

    /// The init containers that go on beside the pod's own.
    fn sidecars(&self) -> impl Iterator<Item = &Container> {
        self.init_containers().iter().filter(|container| container.restart_policy.as_deref() == Some("Always"))
    }

    fn is_sidecar(&self, status: &ContainerStatus) -> bool {
        self.sidecars().any(|sidecar| sidecar.name == status.name)
    }

    /// Whether the pod's own containers are what matters: all before them is done, or was done once.
    fn has_begun(&self) -> bool {
        self.preparing.is_none() || self.object.is_true("Initialized")
    }

    /// The pod's own containers that are ready.
    fn running(&self) -> usize {
        let runs = |status: &&ContainerStatus| {
            status.ready && said(status).is_none() && status.state.as_ref().is_some_and(|state| state.running.is_some())
        };
        if self.has_begun() { self.main().iter().filter(runs).count() } else { 0 }
    }

    /// `READY`: `1/2`.
    pub(super) fn ready(&self) -> String {
        let done = &self.init()[..self.preparing.unwrap_or(self.init().len())];
        let beside = done.iter().filter(|status| status.ready && ended(status).is_none()).count();
        let own = self.pod.spec.as_ref().map_or(0, |spec| spec.containers.len());
        format!("{}/{}", beside + self.running(), self.sidecars().count() + own)
    }

    /// `STATUS`.
    pub(super) fn status(&self) -> String {
        let text = |path: &[&str]| self.object.text(path).filter(|text| !text.is_empty());
        let (phase, reason) = (text(&["status", "phase"]), text(&["status", "reason"]));
        if self.object.is_terminating() {
            if reason == Some("NodeLost") {
                return "Unknown".to_owned();
            }
            if !matches!(phase, Some("Succeeded" | "Failed")) {
                return "Terminating".to_owned();
            }
        }
        let gated = self.object.condition("PodScheduled").and_then(|scheduled| scheduled["reason"].as_str());
        let gated = gated.filter(|reason| *reason == "SchedulingGated");
        let prepares = self.preparing.map(|index| {
            let why = said(&self.init()[index]).filter(|why| why != INITIALIZING);
            format!("Init:{}", why.unwrap_or_else(|| format!("{index}/{}", self.init_containers().len())))
        });
        let before = prepares.unwrap_or_else(|| gated.or(reason).or(phase).unwrap_or("Unknown").to_owned());
        if !self.has_begun() {
            return before;
        }
        let status = self.main().iter().find_map(said).unwrap_or(before);
        if status != "Completed" {
            return status;
        }
        // One has ended well: the others tell more.
        let runs = self.running() > 0;
        let failed = || self.main().iter().filter_map(ended).find(|ended| ended.exit_code != 0).map(ended_as);
        match (runs, self.object.is_true("Ready")) {
            (true, true) => "Running".to_owned(),
            (true, false) => failed().unwrap_or_else(|| "NotReady".to_owned()),
            (false, _) => failed().unwrap_or(status),
        }
    }

    /// `RESTARTS`: `2 (5m ago)`.
    pub(super) fn restarts(&self, now: Timestamp) -> String {
        let begun = self.has_begun();
        let reached = self.preparing.map_or(self.init().len(), |index| index + 1);
        // How often a pod was prepared says nothing of how it runs.
        let init = self.init()[..reached].iter().filter(|status| !begun || self.is_sidecar(status));
        let all: Vec<_> = init.chain(self.main().iter().filter(|_| begun)).collect();
        let count: i32 = all.iter().map(|status| status.restart_count).sum();
        let ends =
            all.iter().filter_map(|status| status.last_state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
        match ends.map(|time| time.0).max() {
            Some(last) if count > 0 => format!("{count} ({} ago)", age::since(last.to_string().as_str(), now)),
            _ => count.to_string(),
        }
    }
}

fn ended(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    status.state.as_ref()?.terminated.as_ref()
}

/// Why a container does not run.
fn said(status: &ContainerStatus) -> Option<String> {
    let waiting = status.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.clone());
    waiting.filter(|reason| !reason.is_empty()).or_else(|| ended(status).map(ended_as))
}

fn ended_as(ended: &ContainerStateTerminated) -> String {
    let reason = ended.reason.clone().filter(|reason| !reason.is_empty());
    reason.unwrap_or_else(|| match ended.signal {
        None | Some(0) => format!("ExitCode:{}", ended.exit_code),
        Some(signal) => format!("Signal:{signal}"),
    })
}
