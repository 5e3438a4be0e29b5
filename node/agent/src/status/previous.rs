//! Lookups in a pod's earlier statuses (pure).
//!
//! The status outlives the containers and the agent's memory, so it supplies restart counts, exit
//! codes and timestamps after a restart of the agent or an external removal.

use quorate_objects::{
    accessors::{ContainerStatus, PodStatus},
    pod::READY_TO_START_CONTAINERS,
};
use serde_json::Value;

use crate::pod::BoundPod;

/// Returns the entry for a container name in a pod status.
pub(super) fn container_status<'a>(status: &'a Value, name: &str) -> Option<ContainerStatus<'a>> {
    let status = PodStatus::new(status);
    status
        .all_container_statuses()
        .chain(status.ephemeral_container_statuses())
        .find(|status| status.name() == Some(name))
}

/// Returns the ID of a container that the status shows as running.
pub(crate) fn running_id<'a>(status: &'a Value, name: &str) -> Option<&'a str> {
    let known = container_status(status, name)?.as_json();
    known["state"].get("running")?;
    without_scheme(known["containerID"].as_str()?)
}

/// Returns the next attempt number according to the stored status, for a container that no longer
/// exists locally.
pub(crate) fn next_attempt(status: &Value, name: &str) -> u32 {
    let Some(known) = container_status(status, name) else { return 0 };
    let count = known.restart_count().and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
    // The first instance has the restart count 0, like a container that has never started. Only the
    // ID tells them apart.
    let started = known.container_id().is_some_and(|id| !id.is_empty());
    count.saturating_add(u32::from(started))
}

/// Returns the ID of the previous container instance, from `lastState`.
pub(crate) fn last_terminated_id<'a>(status: &'a Value, name: &str) -> Option<&'a str> {
    let id = container_status(status, name)?.last_state().terminated()?.container_id()?;
    without_scheme(id)
}

/// Returns the runtime's ID from a `containerID` such as `docker://1f2e`.
fn without_scheme(container_id: &str) -> Option<&str> {
    let (_scheme, id) = container_id.split_once("://")?;
    Some(id)
}

/// Returns the image ID that a container last used, unless the pod now specifies a different image.
pub(crate) fn last_image<'a>(status: &'a Value, name: &str, image: &str) -> Option<&'a str> {
    let known = container_status(status, name)?;
    known.image_id().filter(|id| !id.is_empty() && known.image() == Some(image))
}

/// Returns the pod's earlier statuses: the `last` one computed here, then the stored one.
pub(super) fn previous_statuses<'a>(bound: &'a BoundPod, last: Option<&'a Value>) -> impl Iterator<Item = &'a Value> {
    last.into_iter().chain([&bound.status])
}

/// Returns whether a release before 0.3 started the pod. Its status does not get the fields and conditions
/// that were added since, so that an upgrade writes nothing.
pub(super) fn has_legacy_status(bound: &BoundPod, last: Option<&Value>) -> bool {
    let has_started = PodStatus::new(&bound.status).start_time().is_some();
    let is_current = |status: &Value| PodStatus::new(status).condition(READY_TO_START_CONTAINERS).is_some();
    has_started && !previous_statuses(bound, last).any(is_current)
}

/// Returns when the pod was first seen on this node (RFC 3339).
pub(crate) fn start_time<'a>(bound: &'a BoundPod, last: Option<&'a Value>) -> Option<&'a str> {
    previous_statuses(bound, last).find_map(|status| PodStatus::new(status).start_time())
}

/// The last reported status of a container that has exited.
pub(crate) struct TerminatedStatus<'a> {
    /// The container's entry in the pod status.
    pub(crate) status: &'a Value,
    pub(crate) exit_code: i32,
}

/// Returns the last status of a terminated container. The container itself may be gone after
/// `docker container prune`.
pub(crate) fn terminated_status<'a>(
    bound: &'a BoundPod,
    last: Option<&'a Value>,
    name: &str,
) -> Option<TerminatedStatus<'a>> {
    let known = previous_statuses(bound, last).find_map(|status| container_status(status, name))?;
    let code = known.state().terminated()?.exit_code()?;
    Some(TerminatedStatus { status: known.as_json(), exit_code: i32::try_from(code).ok()? })
}
