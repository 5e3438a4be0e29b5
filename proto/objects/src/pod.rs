//! Accessors for a pod's node, address and lifecycle state.
//!
//! Invariant: a pod whose phase is not yet known is not finished.

pub mod default_container;
pub mod node_capacity;
pub mod priority;
pub mod resources;

use std::net::Ipv4Addr;

use crate::object::Object;

/// The `status.reason` of a pod whose node is unreachable.
pub const LOST: &str = "NodeLost";

/// The not-ready reason of a node whose runtime is unresponsive and on which no pod container is
/// running.
pub const CONTAINERS_ENDED: &str = "ContainersEnded";

/// The annotation of a force-deleted pod. If its node fails, deletion does not wait for the node.
pub const FORCED: &str = "quorate.dev/forced";

/// The node a pod is bound to.
#[must_use]
pub fn node_name(pod: &Object) -> Option<&str> {
    pod.cached().node.as_deref()
}

/// Returns the pod's IP address, once it has one.
#[must_use]
pub fn address(pod: &Object) -> Option<Ipv4Addr> {
    pod.cached().address
}

/// Whether a pod is ready.
#[must_use]
pub fn is_ready(pod: &Object) -> bool {
    pod.cached().ready
}

/// Returns whether the pod's state is unknown because its node is unreachable.
#[must_use]
pub fn is_lost(pod: &Object) -> bool {
    pod.cached().lost
}

/// Returns whether the pod's containers have terminated permanently, or its agent has reported that
/// none are left. Finalizers may retain such a pod, but it no longer uses node resources.
#[must_use]
pub fn is_finished(pod: &Object) -> bool {
    pod.cached().finished
}

/// Returns whether the pod is finished, or was deleted before it was bound to a node.
#[must_use]
pub fn is_terminated(pod: &Object) -> bool {
    is_finished(pod) || pod.is_terminating() && node_name(pod).is_none()
}
