//! Node roles, and the Node metadata that records a node's privileges.
//!
//! The inventory in `proto/policy` says who may write each key, and keeps API clients from changing
//! a node's role or version.

use std::time::Duration;

pub use quorate_proto::rpc::cluster::NodeRole;

use crate::object::Object;
pub use crate::object::field_cache::{DOCKER_RUNTIME, NATIVE_RUNTIME, PLACEHOLDER_LABEL};

/// The label that names the role of a node that is not a member.
pub const ROLE_LABEL: &str = "quorate.dev/role";

/// The annotation that holds the SHA-256 of a node's public key, which outlives any CA.
pub const PUBLIC_KEY: &str = "quorate.dev/public-key";

/// The annotation that holds the fingerprint of the CA that issued a node's certificate.
pub const ISSUER: &str = "quorate.dev/issuer";

/// The annotation that permits a worker's promotion: [`PROMOTION_ALLOWED`] or
/// [`PROMOTION_REQUESTED`].
pub const PROMOTION: &str = "quorate.dev/promotion";

/// The leader may promote the worker when the cluster needs another member.
pub const PROMOTION_ALLOWED: &str = "allowed";

/// The worker is to become a member now.
pub const PROMOTION_REQUESTED: &str = "requested";

/// `true` [reduces a worker's traffic](nodes.md#metered-links).
/// Manual: annotations/quorate; on: Node label
///
/// It marks a worker whose link is billed by volume.
pub const METERED_LABEL: &str = "quorate.dev/metered";

/// `true` lets a worker [serve Ingresses](nodes.md#ingress-on-workers), for which it receives their Secrets.
/// Manual: annotations/quorate; on: Node label
pub const INGRESS_LABEL: &str = "quorate.dev/ingress";

/// The label with a node's container runtime, which the leader derives from the node's status.
pub const RUNTIME_LABEL: &str = "quorate.dev/runtime";

/// Number of heartbeat intervals after which a silent worker is lost.
const MISSED_HEARTBEATS: u32 = 4;

/// Returns a node's role. An unknown role has the fewest privileges.
#[must_use]
pub fn role(node: &Object) -> NodeRole {
    match node.label(ROLE_LABEL) {
        None => NodeRole::Member,
        Some("witness") => NodeRole::Witness,
        Some(_) => NodeRole::Worker,
    }
}

/// Records a node's role.
pub fn set_role(node: &mut Object, role: NodeRole) {
    match role {
        NodeRole::Member => node.unset(&["metadata", "labels", ROLE_LABEL]),
        role => node.set(&["metadata", "labels", ROLE_LABEL], role.name()),
    }
}

/// Returns whether a Node has the [`PLACEHOLDER_LABEL`].
#[must_use]
pub fn is_placeholder(node: &Object) -> bool {
    node.label(PLACEHOLDER_LABEL).is_some()
}

/// Returns whether a node is a witness, which has neither pods nor a data plane.
#[must_use]
pub fn is_witness(node: &Object) -> bool {
    role(node) == NodeRole::Witness
}

/// Returns whether a node is a worker on a metered link.
#[must_use]
pub fn is_metered(node: &Object) -> bool {
    role(node) == NodeRole::Worker && node.label(METERED_LABEL) == Some("true")
}

/// Returns whether a node runs the built-in Ingress controller.
#[must_use]
pub fn serves_ingress(node: &Object) -> bool {
    match role(node) {
        NodeRole::Member => true,
        NodeRole::Worker => node.label(INGRESS_LABEL) == Some("true"),
        NodeRole::Witness => false,
    }
}

/// Returns the interval between a worker's heartbeats. Both values are below the time for which NAT
/// gateways commonly keep a UDP mapping.
#[must_use]
pub fn heartbeat_interval(worker: &Object) -> Duration {
    Duration::from_secs(if is_metered(worker) { 20 } else { 10 })
}

/// Returns the time without heartbeats after which a node is lost, if it is a worker. It allows the
/// worker to notice the loss of its member and to reach another.
#[must_use]
pub fn worker_lost_after(node: &Object) -> Option<Duration> {
    (role(node) == NodeRole::Worker).then(|| heartbeat_interval(node) * MISSED_HEARTBEATS)
}

/// Returns the version that a node runs, in the form that `quorate --version` prints.
#[must_use]
pub fn version(node: &Object) -> Option<&str> {
    let version = node.as_node().status().kubelet_version()?;
    Some(version.strip_prefix('v').unwrap_or(version))
}
