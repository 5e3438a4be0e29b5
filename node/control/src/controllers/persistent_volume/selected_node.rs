//! The node for which the volume of a `WaitForFirstConsumer` claim is provisioned.
//!
//! A provisioner that cannot create the volume there removes [`SELECTED_NODE`]. The scheduler is
//! deterministic and would select the same node at once, so the claim records the nodes that were
//! tried. The record expires if no other node is selected within [`RETRY_DELAY`].

use std::time::Duration;

use quorate_objects::{
    kinds::NODES,
    node_role,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{rfc3339, time_between},
    kv::txn::Txn,
};
pub(crate) use quorate_storage::persistent_volume::SELECTED_NODE;

use super::{matching::waits_for_consumer, storage_class};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{time, update},
        event::{self, Event},
    },
};

/// The claim annotation with the comma-separated names of the nodes that were selected, oldest first.
const TRIED_NODES: &str = "quorate.dev/tried-nodes";

/// The path of the annotation with the time at which [`TRIED_NODES`] expires.
const RETRY_AT: [&str; 3] = ["metadata", "annotations", "quorate.dev/retry-nodes-at"];

/// Time after a rejection until the tried nodes can be selected again.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Maximum number of tried nodes. No further node is selected until the record expires.
const MAX_TRIED_NODES: usize = 64;

/// Asks the provisioner of a claim for a volume on a node.
pub(crate) fn select_node(claim: &mut Object, node: &str) {
    let tried = match claim.annotation(TRIED_NODES) {
        Some(earlier) => format!("{earlier},{node}"),
        None => node.to_owned(),
    };
    claim.set(&["metadata", "annotations", SELECTED_NODE], node);
    claim.set(&["metadata", "annotations", TRIED_NODES], tried);
    claim.unset(&RETRY_AT);
}

/// Returns whether a node must not be selected for a claim now, because its provisioner has failed.
pub(crate) fn was_tried(claim: &Object, node: &str) -> bool {
    let Some(tried) = claim.annotation(TRIED_NODES) else { return false };
    tried.split(',').count() >= MAX_TRIED_NODES || tried.split(',').any(|name| name == node)
}

/// Removes the record of the tried nodes.
pub(super) fn forget_tried_nodes(claim: &mut Object) {
    claim.unset(&["metadata", "annotations", TRIED_NODES]);
    claim.unset(&RETRY_AT);
}

/// Starts or ends the delay that follows a rejection.
pub(super) fn expire_tried_nodes(claim: &mut Object, context: &ReconcileContext<'_>, decision: &mut Decision) {
    if claim.annotation(TRIED_NODES).is_none() || claim.annotation(SELECTED_NODE).is_some() {
        return;
    }
    let Some(retry_at) = time(claim, &RETRY_AT) else {
        let retry_at = context.wall.checked_add(RETRY_DELAY).unwrap_or(context.wall);
        claim.set(&RETRY_AT, rfc3339(retry_at));
        return;
    };
    let left = time_between(context.wall, retry_at);
    // A time that is too far ahead means that the clock was set back.
    if left.is_zero() || left > RETRY_DELAY {
        forget_tried_nodes(claim);
    } else {
        decision.wake_at(context.now + left);
    }
}

/// Returns the node with a name, if it can have a volume.
///
/// Any editor of a claim can write [`SELECTED_NODE`]. That grants no more than a pod's `nodeName`,
/// because no data is written until a pod runs there. But only a node with an agent ever releases a
/// volume's finalizer.
pub(super) fn usable_node<'a>(objects: &'a Snapshot, name: &str) -> Option<&'a Stored> {
    let node: &Stored = objects.find(&NODES, None, name)?;
    (!node_role::is_witness(&node.object) && !node.object.is_terminating()).then_some(node)
}

/// Returns the transaction that removes [`SELECTED_NODE`] from an unbound claim, if that node cannot
/// have a volume. It makes the scheduler choose again, also for a claim restored from another cluster.
pub(super) fn reject_unusable_node(objects: &Snapshot, claim: &Stored, context: &ReconcileContext<'_>) -> Option<Txn> {
    let node = claim.object.annotation(SELECTED_NODE)?;
    let is_unbound = claim.object.as_claim().bound_volume().is_none();
    let waits = || storage_class(objects, &claim.object).is_ok_and(|class| waits_for_consumer(&class.object));
    if !is_unbound || !waits() || usable_node(objects, node).is_some() {
        return None;
    }
    let mut next = claim.object.clone();
    next.unset(&["metadata", "annotations", SELECTED_NODE]);
    let message = format!("the selected node {node:.253} does not exist or runs no pods: waiting for another");
    let event = Event {
        kind: "Warning",
        reason: "ProvisioningFailed",
        message: &message,
        component: "persistentvolume-controller",
    };
    Some(event::attach(update(Txn::new(), claim, &next), claim, event, context))
}
