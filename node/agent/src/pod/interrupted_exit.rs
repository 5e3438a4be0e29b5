//! Detection of containers that exited because the engine stopped (pure).
//!
//! An engine that shuts down, for an upgrade or a reboot, signals all containers at once. A
//! graceful exit then looks like successful completion. The pod sandbox distinguishes the two: it
//! never exits by itself, exits as soon as it is signalled, and is removed last when the agent
//! terminates a pod.
//!
//! Invariant: an exited sandbox is retained while it is the only evidence of an interruption, so
//! that a restarted agent reaches the same conclusion.

use std::time::Duration;

use quorate_objects::pod::task::{self, MAX_RESTARTS};
use quorate_runtime::{Container, RunState};

use crate::pod::{BoundPod, Stage};

/// Status message for an interrupted container.
pub(crate) const INTERRUPTED_MESSAGE: &str = "container exited together with its pod sandbox, as happens when the \
    engine or node shuts down: exit code 0 does not indicate completion";

/// Exit code of a process killed by `SIGTERM`.
const SIGTERM_EXIT_CODE: i32 = 143;

/// Time that an engine may take to signal all containers. The sandbox may be among the last.
///
/// This rarely misclassifies completed work, because a pod is no longer evaluated once its terminal
/// phase is stored.
const SHUTDOWN_SIGNAL_WINDOW: Duration = Duration::from_secs(5);

/// Returns a container's effective exit code, which is non-zero if it was interrupted.
pub(crate) fn exit_code(bound: &BoundPod, container: &Container, observed: &[&Container]) -> Option<i32> {
    let RunState::Exited { code, .. } = container.state else { return None };
    let interrupted =
        applies_to(bound) && code == 0 && observed.iter().any(|sandbox| exited_with_sandbox(container, sandbox));
    Some(if interrupted { SIGTERM_EXIT_CODE } else { code })
}

/// Returns whether a container of a pod with [`MAX_RESTARTS`] has ended through no fault of its own. A runtime
/// explains every exit that it or the agent has caused, or that it has missed.
pub(crate) fn is_interrupted_task(bound: &BoundPod, container: &Container, observed: &[&Container]) -> bool {
    let RunState::Exited { message, .. } = &container.state else { return false };
    bound.annotation(MAX_RESTARTS).is_some()
        && (!message.is_empty() || observed.iter().any(|sandbox| exited_with_sandbox(container, sandbox)))
}

/// Returns whether the exit of a container is a task's last one, whatever its code.
pub(crate) fn ends_task(bound: &BoundPod, container: &Container, observed: &[&Container]) -> bool {
    task::is_last_attempt(bound.annotation(MAX_RESTARTS), container.attempt.into())
        && !is_interrupted_task(bound, container, observed)
}

/// Returns whether an exited sandbox is evidence that a container was, or is about to be,
/// interrupted.
pub(crate) fn is_evidence(bound: &BoundPod, sandbox: &Container, observed: &[&Container]) -> bool {
    let is_task = bound.annotation(MAX_RESTARTS).is_some();
    let is_affected = |container: &&Container| match container.state {
        RunState::Exited { code, .. } => (code == 0 || is_task) && exited_with_sandbox(container, sandbox),
        _ => container.is_running() && container.has_joined(&sandbox.id),
    };
    applies_to(bound) && observed.iter().any(is_affected)
}

/// Returns whether interruptions affect this pod.
///
/// Exit codes are irrelevant if every container is restarted. For a terminating pod, the agent
/// removes the sandbox while the containers may still be listed.
fn applies_to(bound: &BoundPod) -> bool {
    let can_complete = bound.spec.containers.iter().any(|container| !bound.restarts(&container.name, Stage::Main, 0));
    !bound.is_deleting() && can_complete
}

/// Returns whether a container exited at about the same time as its sandbox, or later.
fn exited_with_sandbox(container: &Container, sandbox: &Container) -> bool {
    let (RunState::Exited { started, finished, .. }, RunState::Exited { finished: sandbox_finished, message, .. }) =
        (&container.state, &sandbox.state)
    else {
        return false;
    };
    // A clock that a reboot has set back dates the sandbox's exit before a run that ended long ago.
    if sandbox_finished < started && started < finished {
        return false;
    }
    // The difference is negative, and treated as zero, if the container exited after the sandbox.
    let before = Duration::try_from(sandbox_finished.duration_since(*finished)).unwrap_or_default();
    // If the engine reports an error for the sandbox, its exit time is unreliable.
    container.has_joined(&sandbox.id) && message.is_empty() && before <= SHUTDOWN_SIGNAL_WINDOW
}
