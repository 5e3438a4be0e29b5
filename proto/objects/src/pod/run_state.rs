//! The annotations that stop, pause and signal the containers of a pod that stays on its node, and the
//! status with which the node confirms each.

use crate::{accessors::ContainerStatus, object::Object};

/// Keeps the containers stopped. The value is the longest time in seconds that they get to stop. On a workload, the
/// annotation passes to each new pod, so that a replacement is stopped too.
/// Manual: annotations/run-state; confirmation: The waiting reason `Stopped` of each container
pub const STOPPED: &str = "quorate.dev/stopped";

/// Keeps the pod's processes frozen, with any value.
/// Manual: annotations/run-state; confirmation: The pod condition `ContainersPaused`
pub const PAUSED: &str = "quorate.dev/paused";

/// Sends a signal. The value is `SIGNAL NONCE CONTAINER…`, such as `SIGHUP 1 web`. The node acts on each value at most
/// once, so change the nonce to send the same signal again.
/// Manual: annotations/run-state; confirmation: The pod condition `SignalSent`. Its message repeats the value, and
/// gives the cause if the signal could not be sent.
pub const SIGNAL: &str = "quorate.dev/signal";

/// Marks a Compose workload whose [`STOPPED`] is from an operation on its project, and not from a user.
pub const HELD: &str = "quorate.dev/held";

/// The waiting reason of a container that [`STOPPED`] keeps from running.
pub const STOPPED_REASON: &str = "Stopped";

/// The condition of a pod whose running containers are all frozen because of [`PAUSED`].
pub const PAUSED_CONDITION: &str = "ContainersPaused";

/// The condition that answers [`SIGNAL`]. Its message is the annotation's value, and after a failure also
/// a colon and the cause.
pub const SIGNAL_CONDITION: &str = "SignalSent";

/// Returns whether a container's node reports it as stopped on request.
#[must_use]
pub fn is_container_stopped(status: ContainerStatus<'_>) -> bool {
    status.state().waiting().is_some_and(|waiting| waiting.reason() == Some(STOPPED_REASON))
}

/// Returns whether a pod is meant not to run. Its containers may still be stopping.
#[must_use]
pub fn is_stopped(pod: &Object) -> bool {
    pod.annotation(STOPPED).is_some()
}

/// Returns whether an operation has stopped a workload, and no user has stopped or started it since.
#[must_use]
pub fn is_held(workload: &Object) -> bool {
    is_stopped(workload) && workload.annotation(HELD).is_some()
}

/// Returns whether a pod's node reports it as paused.
#[must_use]
pub fn is_paused(pod: &Object) -> bool {
    pod.is_true(PAUSED_CONDITION)
}
