//! This node's membership state: member, leaving, left or removed.
//!
//! A running node that is deleted may never see the deletion in its log, because replication stops
//! once it is out of the Raft group. Its peers close its connections with a reason instead. The
//! node accepts that reason if no peer contradicts it within a grace period.
//!
//! Invariant: a node reports itself removed only if its Node object existed and is gone, or if
//! every reachable peer rejects it and one of them has reached at least its revision.

use std::time::Duration;

use quorate_apiserver::pipeline::node_leave;
use quorate_objects::object::Object;
use quorate_proto::{ids::NodeId, rpc::cluster_status::MemberState};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, either_changed, wait_until};
use tokio::sync::watch;

/// Time for which peers must keep rejecting this node before it accepts its removal. Another peer
/// may not have responded yet.
const REJECTION_GRACE: Duration = Duration::from_secs(10);
/// The shorter grace period for a leaving node, which expects the rejection.
const LEAVING_REJECTION_GRACE: Duration = Duration::from_secs(1);

/// Derives the state from the local Node object. `rejected` means that peers have rejected this
/// node for the full grace period.
#[must_use]
fn derive_state(own: Option<&Object>, before: MemberState, rejected: bool) -> MemberState {
    let leaving = own.map_or(matches!(before, MemberState::Leaving | MemberState::Left), node_leave::is_leaving);
    match (own.is_some() && !rejected, leaving) {
        (true, false) => MemberState::Member,
        (true, true) => MemberState::Leaving,
        (false, true) => MemberState::Left,
        (false, false) => MemberState::Removed,
    }
}

/// Starts to track the membership state. Returns it, and the channel that takes peers' rejections.
pub fn spawn(
    own: NodeId,
    snapshots: Snapshots,
    runner: &Runner,
) -> (watch::Receiver<MemberState>, watch::Sender<bool>) {
    let ((sender, member_state), (rejected, rejections)) = (watch::channel(MemberState::Member), watch::channel(false));
    runner.spawn(
        "member_state",
        StateTracker { own, snapshots, rejected: rejections, member_state: sender, is_known: false },
    );
    (member_state, rejected)
}

/// Maintains the membership state.
struct StateTracker {
    own: NodeId,
    snapshots: Snapshots,
    /// True while all reachable peers reject this node and one of them is up to date.
    rejected: watch::Receiver<bool>,
    member_state: watch::Sender<MemberState>,
    /// Whether the Node object has ever arrived.
    is_known: bool,
}

impl Task for StateTracker {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        either_changed(&mut self.snapshots, &mut self.rejected).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Self { own, snapshots, rejected, member_state, is_known } = self;
        let object = snapshots.borrow_and_update().node_by_id(*own).map(|stored| stored.object.clone());
        *is_known |= object.is_some();
        let before = *member_state.borrow();
        let is_rejected = *rejected.borrow_and_update();
        // A second grace period could be interrupted, which would start the node's pods again.
        let is_still_removed = is_rejected && before == MemberState::Removed;
        let needs_grace = is_rejected && !is_still_removed;
        let has_outlasted_grace = needs_grace && {
            let grace = if object.as_ref().is_some_and(node_leave::is_leaving) {
                LEAVING_REJECTION_GRACE
            } else {
                REJECTION_GRACE
            };
            tokio::select! {
                () = tokio::time::sleep(grace) => true,
                _ = wait_until(&mut *rejected, |rejected| !rejected) => false,
                _ = snapshots.changed() => {
                    // Keep the change pending for the next pass, because it may be the last
                    // one.
                    snapshots.mark_changed();
                    false
                }
            }
        };
        let confirmed = is_still_removed || has_outlasted_grace;
        // Until its Node object first arrives, the node trusts its local record that it is a
        // member.
        let now =
            if *is_known || confirmed { derive_state(object.as_ref(), before, confirmed) } else { MemberState::Member };
        let changed = member_state.send_if_modified(|member_state| std::mem::replace(member_state, now) != now);
        match now {
            MemberState::Removed if changed => tracing::error!(
                "this node was deleted from the cluster while running: its peers reject it, and its pods are \
                 stopped here and rescheduled elsewhere; keep its data directory, which has its volumes, and see \
                 `quorate status` here for how to rejoin"
            ),
            MemberState::Left if changed => tracing::info!("this node has left the cluster"),
            MemberState::Leaving if changed => tracing::info!("this node is leaving the cluster"),
            _ => {}
        }
        Ok(Next::OnWork)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_objects::{kinds::NODES, snapshot::Snapshot};
    use quorate_proto::{ids::ClusterId, kv::txn::Txn};
    use serde_json::json;

    use super::*;
    use crate::registration;

    fn node(leaving: bool) -> Object {
        let mut node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"},
            "spec": {"providerID": registration::provider_id(ClusterId(7), NodeId(2))}});
        if leaving {
            node["metadata"]["deletionTimestamp"] = "2027-01-01T12:00:00Z".into();
            node["metadata"]["finalizers"] = json!([node_leave::FINALIZER]);
        }
        Object::from_value(node).unwrap()
    }

    fn snapshot(object: Option<&Object>) -> Arc<Snapshot> {
        let mut snapshot = Snapshot::default();
        if let Some(object) = object {
            snapshot.commit(&Txn::new().create(NODES.key(None, "n2").unwrap(), object.to_document())).unwrap();
        }
        Arc::new(snapshot)
    }

    /// Applies each step (Node object, rejected by peers, duration in seconds) and returns the
    /// state after each.
    async fn states_after(steps: Vec<(Option<Object>, bool, u64)>) -> Vec<MemberState> {
        let (snapshots, receiver) = watch::channel(snapshot(steps[0].0.as_ref()));
        let runner = Runner::default();
        let (state_rx, rejected) = spawn(NodeId(2), receiver, &runner);
        rejected.send_replace(steps[0].1);
        let mut states = Vec::new();
        for (object, refuse, seconds) in steps {
            snapshots.send_replace(snapshot(object.as_ref()));
            rejected.send_if_modified(|before| std::mem::replace(before, refuse) != refuse);
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            states.push(*state_rx.borrow());
        }
        runner.shutdown.cancel();
        states
    }

    #[tokio::test(start_paused = true)]
    async fn leaving_node_has_left_when_its_object_is_deleted() {
        let states =
            states_after(vec![(Some(node(false)), false, 1), (Some(node(true)), false, 1), (None, false, 1)]).await;
        assert_eq!(states, [MemberState::Member, MemberState::Leaving, MemberState::Left]);
    }

    #[tokio::test(start_paused = true)]
    async fn peer_rejection_is_accepted_after_grace_period() {
        let steps = vec![(Some(node(false)), true, 8), (Some(node(false)), false, 30), (Some(node(false)), true, 11)];
        assert_eq!(states_after(steps).await, [MemberState::Member, MemberState::Member, MemberState::Removed]);
        let steps = vec![(Some(node(true)), false, 1), (Some(node(true)), true, 2)];
        assert_eq!(states_after(steps).await, [MemberState::Leaving, MemberState::Left]);
    }

    #[tokio::test(start_paused = true)]
    async fn deleted_node_is_removed_but_new_node_is_not() {
        assert_eq!(states_after(vec![(Some(node(false)), false, 1), (None, false, 1)]).await[1], MemberState::Removed);
        assert_eq!(states_after(vec![(None, true, 5), (Some(node(false)), false, 5)]).await, [MemberState::Member; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn new_snapshots_do_not_undo_a_confirmed_removal() {
        let steps = [11, 1, 1].map(|seconds| (Some(node(false)), true, seconds));
        assert_eq!(states_after(steps.to_vec()).await, [MemberState::Removed; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn deletion_during_grace_period_is_not_missed() {
        assert_eq!(states_after(vec![(Some(node(false)), true, 3), (None, true, 11)]).await[1], MemberState::Removed);
    }
}
