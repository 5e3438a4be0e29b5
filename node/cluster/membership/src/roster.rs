//! The nodes that this node knows to be registered, which the mesh admits.
//!
//! A new node has no state yet, or is replaying a log in which nodes come and go that were removed
//! long ago. Until it has reached its own registration, the peers from its join count instead.
//!
//! Invariant: no state that is older than this node's registration decides whom it admits.

use std::{collections::BTreeSet, sync::Arc};

use quorate_mesh::{Identity, Membership};
use quorate_objects::{
    node_role::{self, NodeRole},
    snapshot::Snapshot,
};
use quorate_proto::{ids::NodeId, kv::txn::Revision};
use quorate_state::snapshots::Snapshots;
use tokio::sync::SetOnce;

/// This node's own registration, as its certificate states it.
#[derive(Debug, Clone, Copy)]
pub struct OwnRegistration {
    /// The node's ID.
    pub node: NodeId,
    /// A revision at which it was registered. `None` in a certificate from an earlier release.
    pub revision: Option<Revision>,
}

impl OwnRegistration {
    /// Reads the registration from the node's certificate.
    pub fn from_identity(identity: &Identity) -> Self {
        Self { node: identity.node, revision: identity.registered_at().map(|registered| registered.revision) }
    }

    /// Returns whether a state is at least as new as this registration. It stays so after this node
    /// has been deleted.
    pub fn is_reached_by(self, snapshot: &Snapshot) -> bool {
        snapshot.node_by_id(self.node).is_some()
            || self.revision.is_some_and(|revision| snapshot.revision() >= revision)
    }

    /// Returns the revision up to which this node knows of every join of a member or witness.
    pub fn known_revision(self, snapshot: &Snapshot) -> Revision {
        match self.revision {
            // The peers from the join were read from the same state as the certificate's revision.
            Some(joined) if !self.is_reached_by(snapshot) => joined,
            _ => snapshot.revision(),
        }
    }
}

/// The mesh's source of membership.
pub struct Roster {
    /// This node's registration.
    pub own: OwnRegistration,
    /// The members and witnesses that were last known before this start.
    pub peers: BTreeSet<NodeId>,
    /// The latest snapshot of the objects, once the node has loaded one.
    pub snapshots: Arc<SetOnce<Snapshots>>,
}

impl Roster {
    fn snapshot(&self) -> Option<Arc<Snapshot>> {
        let snapshot = Arc::clone(&self.snapshots.get()?.borrow());
        self.own.is_reached_by(&snapshot).then_some(snapshot)
    }
}

impl Membership for Roster {
    fn is_member(&self, node: NodeId) -> bool {
        self.snapshot().map_or_else(|| self.peers.contains(&node), |snapshot| snapshot.node_by_id(node).is_some())
    }

    fn is_worker(&self, node: NodeId) -> bool {
        let snapshot = self.snapshot();
        let node = snapshot.as_ref().and_then(|snapshot| snapshot.node_by_id(node));
        node.is_some_and(|node| node_role::role(&node.object) == NodeRole::Worker)
    }
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::{CLUSTER, KeyedCluster};
    use serde_json::json;
    use tokio::sync::watch;

    use super::*;
    use crate::registration::provider_id;

    const OWN: NodeId = NodeId(9);
    const PEER: NodeId = NodeId(1);
    const REMOVED: NodeId = NodeId(2);

    fn register(cluster: &mut KeyedCluster, name: &str, id: NodeId) {
        cluster.patch_node(name, &json!({"spec": {"providerID": provider_id(CLUSTER, id)}}));
    }

    fn admitted(own: OwnRegistration, snapshot: &Snapshot) -> [bool; 2] {
        let (_sender, snapshots) = watch::channel(Arc::new(snapshot.clone()));
        let roster = Roster { own, peers: [PEER].into(), snapshots: Arc::new(SetOnce::new_with(Some(snapshots))) };
        [PEER, REMOVED].map(|node| roster.is_member(node))
    }

    #[test]
    fn replayed_history_admits_no_removed_node() {
        let mut cluster = KeyedCluster::new();
        register(&mut cluster, "n2", REMOVED);
        // This node had another ID at that time.
        register(&mut cluster, "n3", NodeId(3));
        let own = OwnRegistration { node: OWN, revision: Some(Revision(100)) };
        assert_eq!(admitted(own, &cluster.snapshot), [true, false]);
        assert_eq!(own.known_revision(&cluster.snapshot), Revision(100));
    }

    #[test]
    fn state_decides_from_the_own_registration_on() {
        let mut cluster = KeyedCluster::new();
        register(&mut cluster, "n3", OWN);
        // A renewed certificate can be newer than the local state.
        let own = OwnRegistration { node: OWN, revision: Some(Revision(100)) };
        assert_eq!(admitted(own, &cluster.snapshot), [false, false]);
        assert_eq!(own.known_revision(&cluster.snapshot), cluster.snapshot.revision());

        let own = OwnRegistration { node: OWN, revision: Some(cluster.snapshot.revision()) };
        register(&mut cluster, "n3", NodeId(10));
        assert_eq!(admitted(own, &cluster.snapshot), [false, false], "this node's ID has been retired");
    }
}
