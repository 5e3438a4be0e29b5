//! The agent's view of the cluster state: everything, except this node's pods once the node has
//! been removed.
//!
//! A node that was deleted during a partition may never learn from the log that its pods now run
//! elsewhere. Its peers report that it is no longer a member, and from then on it must not run the
//! cluster's pods.
//!
//! Invariant: pods are hidden only for a confirmed removal (see
//! `node/cluster/membership/src/member_state.rs`), never because an object is missing from this node's
//! copy.

use std::sync::Arc;

use quorate_objects::snapshot::Snapshot;
use quorate_proto::{kv::txn::Change, rpc::cluster_status::MemberState};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task, either_changed};
use tokio::sync::watch;

/// Returns the snapshot that the agent of node `own` sees.
fn agent_view(own: &str, snapshot: &Arc<Snapshot>, member_state: MemberState) -> Arc<Snapshot> {
    if member_state != MemberState::Removed {
        return Arc::clone(snapshot);
    }
    let bound = snapshot.pods_on_node(own);
    let mut without = Snapshot::clone(snapshot);
    for pod in bound {
        let deletion = Change { revision: snapshot.revision(), key: pod.key.clone(), now: None };
        if let Err(error) = without.apply(&deletion) {
            tracing::error!(%error, "failed to hide a pod from the agent of a removed node; the pod continues to run");
        }
    }
    Arc::new(without)
}

/// Publishes the agent's view after each change.
pub(crate) struct AgentView {
    pub(crate) own: String,
    pub(crate) snapshots: Snapshots,
    pub(crate) member_state: watch::Receiver<MemberState>,
    pub(crate) agent: watch::Sender<Arc<Snapshot>>,
}

impl Task for AgentView {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        either_changed(&mut self.snapshots, &mut self.member_state).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let member_state = *self.member_state.borrow_and_update();
        self.agent.send_replace(agent_view(&self.own, &self.snapshots.borrow_and_update(), member_state));
        Ok(Next::OnWork)
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::PODS, object::Object};
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_removed_node_has_its_pods_hidden() {
        let mut snapshot = Snapshot::default();
        for (name, node) in [("here", json!("n1")), ("there", json!("n2")), ("waiting", json!(null))] {
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"}, "spec": {"nodeName": node}});
            let pod = Object::from_value(pod).unwrap();
            snapshot.commit(&Txn::new().create(PODS.key(Some("shop"), name).unwrap(), pod.to_document())).unwrap();
        }
        let snapshot = Arc::new(snapshot);
        let names = |member_state| {
            let view = agent_view("n1", &snapshot, member_state);
            assert_eq!(view.revision(), snapshot.revision());
            view.list(&PODS).map(|pod| pod.object.name().to_owned()).collect::<Vec<_>>()
        };
        for member_state in [MemberState::Member, MemberState::Leaving, MemberState::Left] {
            assert_eq!(names(member_state), ["here", "there", "waiting"]);
        }
        assert_eq!(names(MemberState::Removed), ["there", "waiting"]);
    }
}
