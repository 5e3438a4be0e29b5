//! Substitute for the daemon's credential manager, which needs TLS.
//!
//! The simulator has no certificates, but a CA rotation waits until each Node records the new
//! issuer. Each member records it for itself, and for the workers and witnesses that are online.
//!
//! Invariant: a member stores the cluster key before it records the issuer.

use std::{sync::Arc, time::Duration};

use quorate_keys::sealer::SecretSealer;
use quorate_membership::roles;
use quorate_mesh::{ClusterKey, fingerprint};
use quorate_objects::{
    kinds::{CLUSTERS, NODES},
    node_role::{self, ISSUER, NodeRole},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{ids::NodeId, random::Random};
use quorate_raft::Store;
use quorate_state::cluster_config::CLUSTER;
use tokio::{sync::watch, time::sleep};

/// Minimum interval between passes.
const PASS_INTERVAL: Duration = Duration::from_millis(200);

/// The task that maintains a member's key file and the issuer records.
pub(super) struct CredentialManager {
    pub(super) own: NodeId,
    pub(super) store: Store,
    pub(super) sealer: SecretSealer,
    pub(super) key_file: watch::Sender<ClusterKey>,
    pub(super) random: Arc<dyn Random>,
}

impl CredentialManager {
    /// Reconciles the records until the node stops.
    pub(super) async fn run(self, mut snapshots: watch::Receiver<Arc<Snapshot>>) {
        loop {
            let snapshot = Arc::clone(&snapshots.borrow_and_update());
            let is_settled = self.reconcile(&snapshot).await;
            sleep(PASS_INTERVAL).await;
            if is_settled && snapshots.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns `false` if a proposal failed and must be repeated.
    async fn reconcile(&self, snapshot: &Snapshot) -> bool {
        let Some(issuer) = issuer(snapshot, &self.sealer) else { return true };
        self.key_file.send_replace(self.sealer.key());
        let renews_here = |node: &Object| match node_role::role(node) {
            NodeRole::Member => node.as_node().id() == Some(self.own),
            NodeRole::Worker | NodeRole::Witness => node.as_node().ready_status() != Some("Unknown"),
        };
        let nodes = snapshot.list(&NODES).filter(|node| renews_here(&node.object));
        let records: Vec<_> =
            nodes.filter_map(|node| roles::record_certificate(node, node.key.name(), &issuer)).collect();
        for txn in records {
            if self.store.propose(self.random.request_id(), txn).await.is_err() {
                return false;
            }
        }
        true
    }
}

/// Returns the fingerprint of the issuing CA, provided that `sealer` can unseal its key.
fn issuer(snapshot: &Snapshot, sealer: &SecretSealer) -> Option<String> {
    fingerprint(sealer.authority(snapshot).ok()?.certificate()).ok()
}

/// Returns the cluster key if the node `name` lacks a certificate from the issuing CA, as a join or
/// a renewal would. Returns `None` during a rotation, when the node learns the key from the log.
pub(super) fn missed_key(snapshot: &Snapshot, sealer: &SecretSealer, name: &str) -> Option<ClusterKey> {
    let is_rotating = snapshot.find(&CLUSTERS, None, CLUSTER)?.object.at(&["spec", "rotation"]).is_some();
    let recorded = snapshot.find(&NODES, None, name).and_then(|node| node.object.annotation(ISSUER));
    (!is_rotating && recorded != Some(issuer(snapshot, sealer)?.as_str())).then(|| sealer.key())
}
