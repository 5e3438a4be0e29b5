//! What a pod says of itself, wherever that is asked.
//!
//! Invariant: a phase that is not known yet is none of an end: the pod counts.

pub mod default_container;
pub mod node_capacity;
pub mod priority;
pub mod resources;

use std::net::Ipv4Addr;

use crate::object::Object;

/// What `status.reason` says of a pod whose node is not heard.
pub const LOST: &str = "NodeLost";

/// Why a node is not ready whose runtime does not answer, and where no container of a pod runs any more.
pub const CONTAINERS_ENDED: &str = "ContainersEnded";

/// The annotation of a pod that its user deleted by force: nobody waits for its node if that fails.
pub const FORCED: &str = "quorate.dev/forced";

/// The node a pod is bound to.
#[must_use]
pub fn node_name(pod: &Object) -> Option<&str> {
    pod.gist().node.as_deref()
}

/// A pod's own address, once it has one.
#[must_use]
pub fn address(pod: &Object) -> Option<Ipv4Addr> {
    pod.gist().address
}

/// Whether a pod is ready.
#[must_use]
pub fn is_ready(pod: &Object) -> bool {
    pod.gist().ready
}

/// Whether nobody can tell if a pod still runs: its node is not heard.
#[must_use]
pub fn is_lost(pod: &Object) -> bool {
    pod.gist().lost
}

/// Whether a pod has ended: its containers have ended for good, or its agent has said that none is left. One that was asked to end may still
/// be there, because of its finalizers: it takes nothing of its node any more.
#[must_use]
pub fn is_finished(pod: &Object) -> bool {
    pod.gist().finished
}

/// Whether nothing of a pod runs any more: it has ended, or it was asked to before it had a node.
#[must_use]
pub fn has_ended(pod: &Object) -> bool {
    is_finished(pod) || pod.is_terminating() && node_name(pod).is_none()
}
