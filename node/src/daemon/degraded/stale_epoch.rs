//! What a node does whose cluster was recovered without it: it takes no part any more, for good, and its containers stop.
//!
//! The quorum was taken for lost, and a survivor went on alone. Nodes that come back after all may be enough to go on as the old cluster: there would
//! be two states under one name, and pods of stateful sets would run twice. So each of them is fenced as soon as it hears of the new epoch, whoever
//! else is there. Nothing is removed: what the survivor lacked can still be found here.
//!
//! Where it was the survivor that was cut off, and the others had a quorum all the while, they are not to stop for it. Who proves that is a node that
//! has spoken with the survivor before and has run ever since, in a cluster that had given the survivor up. It says so for all in the survivor's node
//! object, since not every node has met every other, and one that is started later has met nobody.
//!
//! Invariant: only a person undoes that a node is fenced so, by having the machine join as a new node, or by removing `fenced.json`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_apiserver::Desired as _;
use quorate_mesh::{Identity, Mesh, Peers};
use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::{
    error::{Reason, Refusal},
    ids::NodeId,
    kv::{query::Read, txn::Txn},
    random::Random,
};
use quorate_raft::{Fault, Store};
use serde_json::{Value, json};
use tokio::{sync::watch, time::sleep};

use crate::{
    backend::objects::Agreed,
    daemon::{Daemon, data_dir::Fenced},
    membership::registration,
};

/// The annotation of a node that went on alone although the others had a quorum: in which epoch it is.
const APART: &str = "quorate.dev/apart";

/// A node that has not met a survivor waits so long for the word of one that has: these look for the survivor at least as often.
const FIRST_WORD: Duration = Duration::from_secs(6);

/// How often the agreed state is asked. Each time there may be an election first.
const TRIES: usize = 5;
const AGAIN: Duration = Duration::from_secs(1);

/// Judges nodes that went on alone, and are in a later epoch than this one.
pub(crate) struct Survivors {
    later: watch::Receiver<BTreeMap<NodeId, u64>>,
    peers: watch::Receiver<Peers>,
    agreed: Agreed,
    random: Arc<dyn Random>,
}

impl Survivors {
    pub(crate) fn new(mesh: &Mesh, agreed: Agreed, random: Arc<dyn Random>) -> Self {
        Self { later: mesh.later_epochs(), peers: mesh.peers(), agreed, random }
    }

    /// Waits until there is one with which the cluster has gone on; the number of its epoch.
    pub(crate) async fn followed(mut self) -> u64 {
        let mut apart = BTreeMap::new();
        loop {
            let later = self.later.wait_for(|later| *later != apart).await.ok().map(|later| BTreeMap::clone(&later));
            // The mesh has ended with the rest of the node.
            let Some(later) = later else { return std::future::pending().await };
            for (survivor, epoch) in &later {
                if apart.get(survivor) != Some(epoch) && !self.is_apart(*survivor, *epoch).await {
                    return *epoch;
                }
            }
            apart = later;
        }
    }

    /// Whether a survivor is alone with its epoch, since the cluster lives on without it.
    async fn is_apart(&self, survivor: NodeId, epoch: u64) -> bool {
        let has_met = self.peers.borrow().get(&survivor).is_some_and(|peer| peer.incarnation > 0);
        if !has_met {
            sleep(FIRST_WORD).await;
        }
        for _ in 0..TRIES {
            let Ok(snapshot) = self.agreed.snapshot(Read::Linearizable).await else {
                sleep(AGAIN).await;
                continue;
            };
            let found = snapshot.list(&NODES).find(|node| registration::node_id(&node.object) == Some(survivor));
            // One that was deleted says nothing to this cluster.
            let Some(node) = found else { return true };
            if node.object.annotation(APART).is_some() {
                tracing::error!(
                    node = node.object.name(),
                    epoch,
                    "a node went on alone although the others had a quorum, and is not followed: stop it, `quorate delete node` it here, \
                     then run `quorate join TOKEN --fresh` there"
                );
                return true;
            }
            if !has_met || !is_given_up(&node.object) {
                return false;
            }
            let mut object = node.object.clone();
            object.merge(&json!({"metadata": {"annotations": {APART: epoch.to_string()}}}));
            let txn = Txn::new().update(node.key.clone(), node.modified, object.to_document());
            // Whatever comes of it, the next look shows whether it is said there.
            if let Err(refusal) = self.agreed.propose(self.random.request_id(), txn).await {
                tracing::debug!(because = refusal.because, "that a node went on alone was not written down");
            }
        }
        // What this node was a part of has no quorum.
        false
    }
}

/// Whether the leader has stopped hearing a node.
fn is_given_up(node: &Object) -> bool {
    let ready = node.condition("Ready").and_then(|ready| ready.get("status"));
    ready.and_then(Value::as_str) == Some("Unknown")
}

/// Fences this node: its store at once, then on the disk.
pub(crate) async fn fence(daemon: &Daemon, identity: &Identity, store: &Store, epoch: u64) -> Result<(), Refusal> {
    let fault = Fault::LeftBehind(epoch);
    let fenced = Fenced { left_behind: Some(epoch), ..daemon.noticed(identity, &fault.to_string()) };
    store.fence(fault);
    // A leader that is stopped before it takes notice hands over to another that was left behind.
    drop(store.status().wait_for(|status| status.fault.is_some()).await);
    daemon.home.fence(&fenced).map_err(|error| error.refusal("that this node was left behind was not written down"))
}

/// Why a node stands aside that was fenced so.
pub(crate) fn refusal(fenced: &Fenced) -> Refusal {
    let because = format!("this node is fenced since {}: {}", fenced.since, fenced.because);
    Refusal::new(Reason::Unavailable, "the request was not done", because).hint(
        "its containers are stopped; to have a node here again, stop this daemon and run `quorate join TOKEN --fresh`; if \
         the recovery was a mistake, see docs/operating/backup.md",
    )
}

#[cfg(test)]
mod tests {
    use quorate_mesh::PeerState;
    use quorate_proto::ids::RequestId;

    use super::*;
    use crate::{
        clock::SystemRandom,
        testing::{Alone, CLUSTER, within},
    };

    const SURVIVOR: NodeId = NodeId(3);

    fn survivor(ready: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n3"},
            "spec": {"providerID": registration::provider_id(CLUSTER, SURVIVOR)},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}})
    }

    /// Whether a node of this cluster goes on that has met the survivor since it was started, or has not.
    async fn goes_on(alone: &Alone, has_met: bool) -> bool {
        let met = PeerState { incarnation: u64::from(has_met), ..PeerState::default() };
        let (_told, later) = watch::channel(BTreeMap::from([(SURVIVOR, 1)]));
        let (_seen, peers) = watch::channel(Arc::new(BTreeMap::from([(SURVIVOR, met)])));
        let agreed = alone.node.agreed.clone();
        let survivors = Survivors { later, peers, agreed, random: Arc::new(SystemRandom) };
        within(survivors.is_apart(SURVIVOR, 1)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_that_lived_on_without_a_survivor_does_not_stop_for_it_nor_do_nodes_that_are_started_later() {
        let alone = Alone::start().await;
        alone.put(survivor("Unknown")).await;
        assert!(!goes_on(&alone, false).await, "it may have been off when the cluster was recovered");
        assert!(goes_on(&alone, true).await);
        assert!(goes_on(&alone, false).await, "it was told by the one before");
    }

    #[test]
    fn a_survivor_that_was_with_the_others_to_the_end_was_not_given_up() {
        let is_given_up = |ready| is_given_up(&Object::from_value(survivor(ready)).unwrap());
        assert_eq!(["True", "False", "Unknown"].map(is_given_up), [false, false, true]);
    }

    #[test]
    fn a_node_that_was_left_behind_says_so_and_how_it_becomes_a_node_again() {
        let fenced = Fenced {
            because: Fault::LeftBehind(1).to_string(),
            node: NodeId(1),
            request: RequestId(2),
            since: "2027-01-15T08:00:00Z".to_owned(),
            left_behind: Some(1),
        };
        let said = refusal(&fenced).to_string();
        let because = "fenced since 2027-01-15T08:00:00Z: the cluster was recovered without it, and is in epoch 1 now";
        assert!(said.contains(because) && said.contains("join TOKEN --fresh"), "{said}");
    }
}
