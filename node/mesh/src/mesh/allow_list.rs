//! The peer allow list: members in the committed state, plus the Raft group and temporarily
//! admitted nodes.
//!
//! A node's copy of the committed state may be stale. The close reason for a non-member therefore
//! includes this node's revision, so that the peer does not conclude from outdated information that
//! it was removed. Rejected nodes are also recorded, because other members may know about them.
//!
//! Invariant: an additionally allowed node is treated as a full member and must present a
//! certificate of this cluster.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use arc_swap::ArcSwap;
use quinn::ConnectionError;
use quorate_proto::{ids::NodeId, kv::txn::Revision};
use tokio::sync::Notify;

use crate::mesh::{Membership, connection::CloseReason};

/// Maximum number of rejected nodes recorded until the list is drained.
const MAX_REJECTED: usize = 64;

/// The text before the revision in a close reason. Peers parse it, so it must not change.
const REVISION_MARKER: &str = "; this is revision ";

/// The set of nodes that may connect as members.
pub(crate) struct AllowList {
    committed: Arc<dyn Membership>,
    /// The Raft group. A deleted node remains in it until the membership change is committed.
    pub(crate) group: ArcSwap<BTreeSet<NodeId>>,
    /// Nodes that are not in the local state but are allowed because of other evidence.
    pub(crate) guests: ArcSwap<BTreeSet<NodeId>>,
    revision: OnceLock<Box<dyn Fn() -> Revision + Send + Sync>>,
    rejected: Mutex<BTreeSet<NodeId>>,
    rejected_notify: Notify,
}

impl Membership for AllowList {
    fn is_member(&self, node: NodeId) -> bool {
        self.committed.is_member(node) || self.group.load().contains(&node) || self.guests.load().contains(&node)
    }
}

impl AllowList {
    /// Creates an allow list that contains only the members in the committed state.
    pub(crate) fn new(committed: Arc<dyn Membership>) -> Self {
        Self {
            committed,
            group: ArcSwap::from_pointee(BTreeSet::new()),
            guests: ArcSwap::from_pointee(BTreeSet::new()),
            revision: OnceLock::new(),
            rejected: Mutex::default(),
            rejected_notify: Notify::new(),
        }
    }

    /// Sets the function that returns the revision of the local committed state.
    pub(crate) fn set_revision_source(&self, revision: impl Fn() -> Revision + Send + Sync + 'static) {
        let is_first = self.revision.set(Box::new(revision)).is_ok();
        debug_assert!(is_first, "the revision source must be set only once");
    }

    /// Returns the revision of the local committed state, or 0 if there is none yet.
    pub(crate) fn revision(&self) -> Revision {
        self.revision.get().map(|revision| revision()).unwrap_or_default()
    }

    /// Closes a connection to a non-member.
    pub(crate) fn reject(&self, connection: &quinn::Connection) {
        let close = CloseReason::NotMember;
        connection.close(close.code(), format!("{}{}", close.reason(), revision_suffix(self.revision())).as_bytes());
    }

    /// Records that a node of this cluster was rejected as a non-member.
    pub(crate) fn record_rejected(&self, node_id: NodeId) {
        let is_new = {
            let mut rejected = self.lock_rejected();
            rejected.len() < MAX_REJECTED && rejected.insert(node_id)
        };
        if is_new {
            self.rejected_notify.notify_one();
        }
    }

    /// Waits until a rejected node has been recorded, then drains the set. Cancel-safe.
    pub(crate) async fn take_rejected(&self) -> BTreeSet<NodeId> {
        loop {
            let rejected = std::mem::take(&mut *self.lock_rejected());
            if !rejected.is_empty() {
                return rejected;
            }
            self.rejected_notify.notified().await;
        }
    }

    fn lock_rejected(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.rejected.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Formats the close reason suffix for `revision`. Empty for revision 0.
pub(crate) fn revision_suffix(revision: Revision) -> String {
    if revision == Revision::default() { String::new() } else { format!("{REVISION_MARKER}{revision}") }
}

/// Parses the peer's revision from a non-member close reason. Returns 0 if it has none.
pub(crate) fn parse_peer_revision(error: &ConnectionError) -> Revision {
    let number = || {
        let ConnectionError::ApplicationClosed(close) = error else { return None };
        let (_, number) = std::str::from_utf8(&close.reason).ok()?.split_once(REVISION_MARKER)?;
        number.split(';').next()?.parse::<u64>().ok()
    };
    Revision(number().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::*;

    #[test]
    fn peer_revision_round_trips_through_close_reason() {
        let parse = |reason: String| {
            let close = ApplicationClose { error_code: CloseReason::NotMember.code(), reason: reason.into() };
            parse_peer_revision(&ConnectionError::ApplicationClosed(close)).0
        };
        let at = |revision| revision_suffix(Revision(revision));
        assert_eq!(parse(format!("the caller is not a cluster member{}", at(42))), 42);
        assert_eq!(parse(format!("the cluster was recovered{}; this is epoch 7", at(42))), 42);
        assert_eq!(parse(format!("the caller is not a cluster member{}", at(0))), 0);
        for reason in ["", "; this is epoch 7", "; this is revision ", "; this is revision -7"] {
            assert_eq!(parse(reason.to_owned()), 0, "{reason}");
        }
        assert_eq!(super::parse_peer_revision(&ConnectionError::TimedOut), Revision(0));
    }
}
