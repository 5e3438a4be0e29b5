//! Approval of a certificate renewal (pure).
//!
//! Workers and witnesses renew in this way, because they have no CA key. So does a member whose
//! store is out of date: one that missed a rotation, or its own demotion.
//!
//! Invariant: only the key that is recorded for a node renews, regardless of any certificate.

use quorate_mesh::join::RenewalAttempt;
use quorate_objects::{
    node_role::{self, NodeRole, PUBLIC_KEY},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::error::{ApiError, Reason};

const FAILED: &str = "failed to renew the node certificate";

/// Returns the node that may renew. `in_group` states whether it is in the Raft group.
pub(crate) fn approve<'a>(
    snapshot: &'a Snapshot,
    attempt: &RenewalAttempt,
    in_group: bool,
) -> Result<&'a Stored, ApiError> {
    let node = snapshot
        .node_by_id(attempt.node)
        .filter(|node| node.object.annotation(PUBLIC_KEY) == Some(&attempt.fingerprint));
    let node = node.ok_or_else(|| {
        ApiError::new(
            Reason::NotFound,
            FAILED,
            format!("the cluster has no node with ID {} and this key", attempt.node),
        )
        .hint("if the node was deleted, run `quorate join TOKEN --fresh` on its machine")
    })?;
    // A demoted node drops its log when it gets a worker's certificate, and the quorum may need it.
    if node_role::role(&node.object) == NodeRole::Worker && in_group {
        return Err(ApiError::new(Reason::Unavailable, FAILED, "the node is still in the Raft group").hint("try again"));
    }
    Ok(node)
}
