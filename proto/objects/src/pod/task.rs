//! Tasks: containers that stay stopped after their exit while their pod stays, as under Docker Compose.
//!
//! The option `staysCompleted` makes a success final, and [`MAX_RESTARTS`] a failure.
//!
//! Invariant: an exit that the agent, the engine or a shutdown has caused is never final.

use super::{
    container_options::{has_completed, has_container_completed},
    run_state,
};
use crate::{accessors::ContainerStatus, kinds::JOBS, object::Object};

/// The number of restarts after which a container's failure is final.
/// Manual: annotations/quorate; on: Pod
pub const MAX_RESTARTS: &str = "quorate.dev/max-restarts";

/// The annotation of a workload that is stopped only because its task has finished in an earlier pod.
pub const FINISHED_EARLIER: &str = "quorate.dev/finished-earlier";

/// The reason of an exit that was not the container's own doing, in a pod with [`MAX_RESTARTS`].
pub const INTERRUPTED_REASON: &str = "Interrupted";

/// Returns whether a container has used up the restarts that `limit`, the value of [`MAX_RESTARTS`], allows.
#[must_use]
pub fn is_last_attempt(limit: Option<&str>, restarts: u64) -> bool {
    limit.and_then(|limit| limit.parse::<u32>().ok()).is_some_and(|limit| restarts >= u64::from(limit))
}

/// Returns whether a status shows a failure after which `limit` allows no restart.
#[must_use]
pub fn is_final_failure(limit: Option<&str>, status: ContainerStatus<'_>) -> bool {
    let reason = status.state().terminated().and_then(|exit| exit.reason());
    matches!(reason, Some("Error" | "OOMKilled")) && is_last_attempt(limit, status.restart_count().unwrap_or_default())
}

/// Returns the status of a container that has failed and stays stopped.
#[must_use]
pub fn failed_container(pod: &Object) -> Option<ContainerStatus<'_>> {
    let limit = pod.annotation(MAX_RESTARTS).filter(|_| pod.as_pod().is_active())?;
    pod.as_pod().status().container_statuses().find(|status| is_final_failure(Some(limit), *status))
}

/// Returns whether a pod has succeeded or failed, and runs again only on request.
#[must_use]
pub fn has_finished(pod: &Object) -> bool {
    has_completed(pod) || failed_container(pod).is_some()
}

/// Returns whether a workload's task has ended, and runs again only on request. `pods` are the workload's.
pub fn is_finished_workload<'a>(workload: &Object, pods: impl Iterator<Item = &'a Object>) -> bool {
    if has_finished_earlier(workload) {
        return true;
    }
    if workload.kind() == JOBS.kind {
        return workload.is_true("Complete") || workload.is_true("Failed");
    }
    let mut active = pods.filter(|pod| pod.as_pod().is_active()).peekable();
    active.peek().is_some() && active.all(has_finished)
}

/// Returns whether [`keep_finished`] has stopped a workload, and nobody has started it since.
#[must_use]
pub fn has_finished_earlier(workload: &Object) -> bool {
    run_state::is_stopped(workload) && workload.annotation(FINISHED_EARLIER).is_some()
}

/// Keeps the pods of a manifest stopped, because they would repeat a task that has finished.
pub fn keep_finished(manifest: &mut Object) {
    manifest.set(&["metadata", "annotations", run_state::STOPPED], "0");
    manifest.set(&["metadata", "annotations", FINISHED_EARLIER], "true");
}

/// Returns the statuses of the containers that have finished, unless a stop has prepared their next run.
pub fn finished_containers(pod: &Object) -> impl Iterator<Item = ContainerStatus<'_>> {
    pod.as_pod().status().container_statuses().filter(|status| {
        let has_completed = has_container_completed(pod, status.name().unwrap_or_default());
        !run_state::is_stopped(pod) && (has_completed || is_final_failure(pod.annotation(MAX_RESTARTS), *status))
    })
}

/// Returns whether a pod shows the exit of a container that has run in the pod that it replaces.
#[must_use]
pub fn has_inherited_exit(pod: &Object) -> bool {
    let mut statuses = pod.as_pod().status().container_statuses();
    statuses.any(|status| status.state().terminated().is_some() && status.container_id().is_none())
}

/// Returns whether a Job's pod with [`MAX_RESTARTS`] has ended because it was deleted or its node has stopped.
#[must_use]
pub fn was_interrupted(pod: &Object) -> bool {
    let status = pod.as_pod().status();
    let mut exits = status.container_statuses().filter_map(|status| status.state().terminated());
    // A pod has a reason of its own if its node has evicted or refused it.
    let was_ended = pod.is_terminating() || status.reason().is_some();
    pod.annotation(MAX_RESTARTS).is_some() && (was_ended || exits.any(|exit| exit.reason() == Some(INTERRUPTED_REASON)))
}
