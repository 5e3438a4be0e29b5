//! Split brain protection: a node whose cluster was recovered without it is fenced permanently, and
//! its containers are stopped.
//!
//! After quorum loss, a surviving member starts a new epoch alone. The other nodes may return and
//! form a quorum of the old cluster. There would then be two states under one name, and StatefulSet
//! pods would run twice. Each of them is therefore fenced as soon as it learns of the new epoch,
//! regardless of which other nodes are up. Nothing is deleted, so data that the survivor lacked can
//! still be retrieved.
//!
//! If instead the survivor was the partitioned node and the others had a quorum throughout, they
//! must keep running. The proof is a node that has been running since it last had contact with the
//! survivor, in a cluster that has marked the survivor as lost. It records this in the survivor's
//! Node object, because not every node has had contact with every other, and a node that starts
//! later has had none.
//!
//! Invariant: only an operator can lift this fence, by joining the machine as a new node or by
//! removing `fenced.json`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_apiserver::ObjectStore as _;
use quorate_mesh::{Identity, Mesh, Peers};
use quorate_objects::object::Object;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::NodeId,
    kv::{query::ReadConsistency, txn::Txn},
    random::Random,
};
use quorate_raft::{Fault, Store};
use quorate_state::data_dir::FenceRecord;
use serde_json::json;
use tokio::{sync::watch, time::sleep};

use crate::{backend::objects::RaftObjectStore, daemon::Daemon};

/// Annotation on a node that was recovered alone although the others had a quorum. The value is its
/// epoch.
const SPLIT_OFF_ANNOTATION: &str = "quorate.dev/apart";

/// Time that a node without contact to the survivor waits for another node's annotation. Those
/// nodes probe the survivor at least this often.
const ANNOTATION_WAIT: Duration = Duration::from_secs(6);

/// Number of attempts to read the cluster state. Each may have to wait for an election.
const MAX_ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Decides, for each peer in a later epoch, whether that peer or this node has split off from the
/// cluster.
pub(crate) struct EpochMonitor {
    later_epochs: watch::Receiver<BTreeMap<NodeId, u64>>,
    peers: watch::Receiver<Peers>,
    objects: RaftObjectStore,
    random: Arc<dyn Random>,
}

impl EpochMonitor {
    pub(crate) fn new(mesh: &Mesh, objects: RaftObjectStore, random: Arc<dyn Random>) -> Self {
        Self { later_epochs: mesh.later_epochs(), peers: mesh.peers(), objects, random }
    }

    /// Waits until the cluster has moved on with a survivor, and returns the new epoch.
    pub(crate) async fn wait_until_superseded(mut self) -> u64 {
        let mut split_off = BTreeMap::new();
        loop {
            let later =
                self.later_epochs.wait_for(|later| *later != split_off).await.ok().map(|later| BTreeMap::clone(&later));
            // The mesh has stopped with the rest of the node.
            let Some(later) = later else { return std::future::pending().await };
            for (survivor, epoch) in &later {
                if split_off.get(survivor) != Some(epoch) && !self.has_split_off(*survivor, *epoch).await {
                    return *epoch;
                }
            }
            split_off = later;
        }
    }

    /// Returns whether a survivor is alone in its epoch, because the cluster continues without it.
    async fn has_split_off(&self, survivor: NodeId, epoch: u64) -> bool {
        let had_contact = self.peers.borrow().get(&survivor).is_some_and(|peer| peer.incarnation > 0);
        if !had_contact {
            sleep(ANNOTATION_WAIT).await;
        }
        for _ in 0..MAX_ATTEMPTS {
            let Ok(snapshot) = self.objects.snapshot(ReadConsistency::Linearizable).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let found = snapshot.nodes().find(|node| node.object.as_node().id() == Some(survivor));
            // A deleted node has no effect on this cluster.
            let Some(node) = found else { return true };
            if node.object.annotation(SPLIT_OFF_ANNOTATION).is_some() {
                tracing::error!(
                    node = node.object.name(),
                    epoch,
                    "ignoring a node that was recovered alone while the other nodes had a quorum: stop it, run \
                     `quorate delete node` for it here, then run `quorate join TOKEN --fresh` there"
                );
                return true;
            }
            if !had_contact || !is_lost(&node.object) {
                return false;
            }
            let mut object = node.object.clone();
            object.merge(&json!({"metadata": {"annotations": {SPLIT_OFF_ANNOTATION: epoch.to_string()}}}));
            let txn = Txn::new().update(node.key.clone(), node.modified, object.to_document());
            // The next iteration checks whether the annotation was written.
            if let Err(error) = self.objects.propose(self.random.request_id(), txn).await {
                tracing::debug!(because = error.because, "failed to annotate the node that split off");
            }
        }
        // This node's side of the cluster has no quorum.
        false
    }
}

/// Returns whether the leader has stopped receiving a node's heartbeats (`Ready=Unknown`).
fn is_lost(node: &Object) -> bool {
    node.as_node().ready_status() == Some("Unknown")
}

/// Fences this node: first its store, then persistently on disk.
pub(crate) async fn fence(daemon: &Daemon, identity: &Identity, store: &Store, epoch: u64) -> Result<(), ApiError> {
    let fault = Fault::StaleEpoch(epoch);
    let fenced = FenceRecord { left_behind: Some(epoch), ..daemon.new_fence_record(identity, &fault.to_string()) };
    store.fence(fault);
    // Wait for the fault to take effect. A leader that is stopped earlier would transfer leadership
    // to another stale node.
    drop(store.status().wait_for(|status| status.fault.is_some()).await);
    daemon
        .data_dir
        .fence(&fenced)
        .map_err(|error| error.to_api_error("failed to record that this node is in a stale epoch"))
}

/// Returns the error with which a node in a stale epoch responds to every request.
pub(crate) fn stale_epoch_error(fenced: &FenceRecord) -> ApiError {
    let because = format!("this node has been fenced since {}: {}", fenced.since, fenced.because);
    ApiError::new(Reason::Unavailable, "failed to handle the request", because).hint(
        "its containers are stopped; to rejoin, stop this daemon and run `quorate join TOKEN --fresh`; if the \
         recovery was a mistake, see docs/reference/recovery.md",
    )
}

#[cfg(test)]
mod tests {
    use quorate_host::clock::SystemRandom;
    use quorate_keys::testing::CLUSTER;
    use quorate_mesh::PeerState;
    use quorate_proto::ids::RequestId;
    use serde_json::Value;

    use super::*;
    use crate::testing::{SingleNode, within};

    const SURVIVOR: NodeId = NodeId(3);

    fn survivor(ready: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n3"},
            "spec": {"providerID": quorate_membership::registration::provider_id(CLUSTER, SURVIVOR)},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}})
    }

    /// Returns whether a node of this cluster keeps running, depending on whether it has had
    /// contact with the survivor since it started.
    async fn keeps_running(alone: &SingleNode, had_contact: bool) -> bool {
        let met = PeerState { incarnation: u64::from(had_contact), ..PeerState::default() };
        let (_epochs, later_epochs) = watch::channel(BTreeMap::from([(SURVIVOR, 1)]));
        let (_seen, peers) = watch::channel(Arc::new(BTreeMap::from([(SURVIVOR, met)])));
        let objects = alone.node.objects.clone();
        let monitor = EpochMonitor { later_epochs, peers, objects, random: Arc::new(SystemRandom) };
        within(monitor.has_split_off(SURVIVOR, 1)).await
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_with_quorum_ignores_split_off_survivor() {
        let alone = SingleNode::start().await;
        alone.put(survivor("Unknown")).await;
        assert!(!keeps_running(&alone, false).await, "the node may have been off during the recovery");
        assert!(keeps_running(&alone, true).await);
        assert!(keeps_running(&alone, false).await, "the previous node has written the annotation");
    }

    #[test]
    fn only_ready_unknown_counts_as_lost() {
        let lost = |ready| is_lost(&Object::from_value(survivor(ready)).unwrap());
        assert_eq!(["True", "False", "Unknown"].map(lost), [false, false, true]);
    }

    #[test]
    fn stale_epoch_error_explains_how_to_rejoin() {
        let fenced = FenceRecord {
            because: Fault::StaleEpoch(1).to_string(),
            node: NodeId(1),
            request: RequestId(2),
            since: "2027-01-15T08:00:00Z".to_owned(),
            left_behind: Some(1),
            role_change: false,
            required_index: None,
        };
        let message = stale_epoch_error(&fenced).to_string();
        let because = "fenced since 2027-01-15T08:00:00Z: the cluster was recovered without this node and is now in \
            epoch 1";
        assert!(message.contains(because) && message.contains("join TOKEN --fresh"), "{message}");
    }
}
