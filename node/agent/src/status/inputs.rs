//! The parts of a pod's status that the sync loop decides and the runtime does not report.

use std::time::Duration;

/// The Kubernetes reason and message of a waiting container.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Waiting {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Waiting {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// The reason for terminating a pod whose containers have not exited. They are stopped and never
/// restarted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Termination {
    /// The Kubernetes reason: `Evicted` or `DeadlineExceeded`.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// Grace period for the containers. `None` means the pod's own.
    pub(crate) grace: Option<Duration>,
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
}
