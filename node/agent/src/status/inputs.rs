//! The parts of a pod's status that the sync loop decides and the runtime does not report.

use std::time::Duration;

use quorate_objects::pod::run_state::STOPPED_REASON;
use quorate_runtime::PodRef;

use crate::status::event::Event;

/// Why a container is waiting.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum WaitingReason {
    ContainerCreating,
    PodInitializing,
    CrashLoopBackOff,
    InvalidImageName,
    ErrImageNeverPull,
    ErrImagePull {
        image: String,
    },
    /// Pulling this image has failed more than once.
    ImagePullBackOff {
        image: String,
    },
    /// A volume could not be set up. The status shows this as `CreateContainerConfigError`.
    FailedMount,
    /// A claim is yet to be created or bound. The status shows this as `ContainerCreating`.
    ClaimPending,
    CreateContainerConfigError,
    CreatePodSandboxError,
    CreateContainerError,
    RunContainerError,
    ResizeError,
    /// The pod's annotation keeps the container from running.
    Stopped,
    /// The container was stopped on request, so its exit is no fault. The status shows this as `ContainerCreating`.
    Resuming,
}

impl WaitingReason {
    /// Returns the Kubernetes reason, as shown in the container's status.
    pub(crate) const fn as_str(&self) -> &'static str {
        match self {
            Self::ContainerCreating | Self::ClaimPending | Self::Resuming => "ContainerCreating",
            Self::PodInitializing => "PodInitializing",
            Self::CrashLoopBackOff => "CrashLoopBackOff",
            Self::InvalidImageName => "InvalidImageName",
            Self::ErrImageNeverPull => "ErrImageNeverPull",
            Self::ErrImagePull { .. } => "ErrImagePull",
            Self::ImagePullBackOff { .. } => "ImagePullBackOff",
            Self::FailedMount | Self::CreateContainerConfigError => "CreateContainerConfigError",
            Self::CreatePodSandboxError => "CreatePodSandboxError",
            Self::CreateContainerError => "CreateContainerError",
            Self::RunContainerError => "RunContainerError",
            Self::ResizeError => "ResizeError",
            Self::Stopped => STOPPED_REASON,
        }
    }
}

/// The state of a waiting container.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Waiting {
    pub(crate) reason: WaitingReason,
    pub(crate) message: String,
}

impl Waiting {
    pub(crate) fn new(reason: WaitingReason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }

    /// Returns the message for the container's status.
    pub(crate) fn status_message(&self) -> String {
        match &self.reason {
            WaitingReason::ImagePullBackOff { image } => {
                format!("{}: ErrImagePull: {}", pull_backoff(image), self.message)
            }
            _ => self.message.clone(),
        }
    }

    /// Returns the event for this state. Other states have none, or the failed action emits it.
    pub(crate) fn event(&self, pod: &PodRef, container: &str) -> Option<Event> {
        let PodRef { namespace, name, uid } = pod;
        let (reason, message) = match &self.reason {
            WaitingReason::CrashLoopBackOff => (
                "BackOff",
                format!("Back-off restarting failed container {container} in pod {name}_{namespace}({uid})"),
            ),
            // The pull itself reports the cause.
            WaitingReason::ImagePullBackOff { image } => ("BackOff", pull_backoff(image)),
            // Volumes belong to the pod, so its containers and the failed mount share one event.
            WaitingReason::FailedMount | WaitingReason::ClaimPending => {
                return Some(Event::warning("FailedMount", self.message.clone()));
            }
            WaitingReason::CreateContainerConfigError => ("Failed", format!("Error: {}", self.message)),
            _ => return None,
        };
        Some(Event::warning(reason, message).with_field_path(&format!("spec.containers{{{container}}}")))
    }
}

fn pull_backoff(image: &str) -> String {
    format!("Back-off pulling image {image:?}")
}

/// The reason for terminating a pod whose containers have not exited. They are stopped and never
/// restarted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Termination {
    /// The Kubernetes reason: `Evicted`, `DeadlineExceeded` or `NodePorts`.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// Grace period for the containers. `None` means the pod's own.
    pub(crate) grace: Option<Duration>,
    /// Whether the node rather than the pod is the cause, which sets the condition
    /// `DisruptionTarget`.
    pub(crate) is_disruption: bool,
}

/// The parts of a container's status that the runtime does not provide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct ContainerReadiness {
    /// The container is running but its `postStart` hook has not completed.
    pub(crate) starting: bool,
    /// The container is running and has passed its startup probe.
    pub(crate) started: bool,
    /// The container is running and may receive traffic.
    pub(crate) ready: bool,
    /// The container is running, but frozen on request.
    pub(crate) paused: bool,
}

/// The result of a request for a signal.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct SentSignal {
    /// The value of the pod's annotation.
    pub(crate) request: String,
    /// Why a container may not have received it.
    pub(crate) failure: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(waiting: &Waiting) -> Option<String> {
        let pod = PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() };
        waiting.event(&pod, "app").map(|event| format!("{} {}", event.reason, event.message))
    }

    #[test]
    fn event_depends_on_reason_and_not_on_message() {
        let mount = Waiting::new(WaitingReason::FailedMount, "disk error");
        assert_eq!(event(&mount).unwrap(), "FailedMount disk error");
        let config = Waiting::new(WaitingReason::CreateContainerConfigError, "MountVolume is not set");
        assert_eq!(event(&config).unwrap(), "Failed Error: MountVolume is not set");
        assert_eq!(mount.reason.as_str(), config.reason.as_str());
        assert_eq!(event(&Waiting::new(WaitingReason::ErrImagePull { image: "web:9".into() }, "denied")), None);
    }

    #[test]
    fn mount_failure_is_one_event_for_the_whole_pod() {
        let pod = PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() };
        for reason in [WaitingReason::FailedMount, WaitingReason::ClaimPending] {
            let waiting = Waiting::new(reason, "disk error");
            for container in ["app", "sidecar"] {
                assert_eq!(waiting.event(&pod, container), Some(Event::warning("FailedMount", "disk error")));
            }
        }
    }

    #[test]
    fn pull_backoff_shows_cause_only_in_status() {
        let waiting = Waiting::new(WaitingReason::ImagePullBackOff { image: "web:9".into() }, "denied");
        assert_eq!(waiting.status_message(), "Back-off pulling image \"web:9\": ErrImagePull: denied");
        assert_eq!(event(&waiting).unwrap(), "BackOff Back-off pulling image \"web:9\"");
    }
}
