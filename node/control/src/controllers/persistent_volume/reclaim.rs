//! Reconciliation of one PersistentVolume: its phase, capacity and reclaim policy.
//!
//! Invariant: the data of a volume with the `Retain` policy is never removed, even if the volume is
//! deleted.

use quorate_objects::{
    meta::{quantity::Quantity, resource_list::ResourceList},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use quorate_storage::{
    persistent_volume::{self, DATA_FINALIZER, VOLUME_IN_USE},
    replicated_volume::ReplicatedVolume,
};
use serde_json::{Value, json};

use super::claim::data_loss_reason;
use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::{mark_deleted, update},
    state::ClusterState,
};

/// Reconciles a PersistentVolume.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    volume: &Stored,
    decision: &mut Decision,
) {
    let objects = state.objects;
    let mut next = volume.object.clone();
    let lost = data_loss_reason(objects, &next);
    let is_provisioned = persistent_volume::is_provisioned(&next);
    // A `claimRef` without a UID only reserves the volume.
    let claimed = next.as_volume().claim_ref().uid().is_some_and(|uid| !uid.is_empty());
    if !is_provisioned && !next.is_terminating() {
        next.add_finalizer(VOLUME_IN_USE);
    }
    let claim = bound_claim(objects, &next);
    let is_bound = claim.is_some();
    // A static volume with the `Delete` policy is deleted by its external provisioner.
    let deletes = is_provisioned && next.as_volume().reclaim_policy() == Some("Delete");
    let (phase, reason) = match (&lost, claimed, is_bound) {
        (Some(_), ..) => ("Failed", Some("NodeDeleted")),
        (None, false, _) => ("Available", None),
        (None, true, true) => ("Bound", None),
        (None, true, false) => ("Released", None),
    };
    if next.as_storage().phase() != Some(phase) {
        next.set(&["status", "lastPhaseTransitionTime"], rfc3339(context.wall));
    }
    next.merge(&json!({"status": {"phase": phase, "reason": reason, "message": lost}}));
    let replicated = match ReplicatedVolume::of(objects, &next) {
        Ok(found) => found.map(|(_, replicated)| replicated),
        Err(error) => return decision.explain(&volume.key, error.to_string()),
    };
    if let Some(replicated) = &replicated {
        follow_file_system(&mut next, replicated);
    } else if let Some(claim) = claim.filter(|_| is_provisioned) {
        grow(&mut next, claim);
    }
    if claimed && !is_bound && deletes && !next.is_terminating() {
        mark_deleted(&mut next, context.wall);
    }
    if next.is_terminating() && is_bound {
        decision.explain(&volume.key, "bound to a claim: the volume will be deleted after the claim");
    } else if next.is_terminating() {
        next.remove_finalizer(VOLUME_IN_USE);
        if !deletes || lost.is_some() {
            next.remove_finalizer(DATA_FINALIZER);
        } else if let Some(replicated) = &replicated {
            let nodes: Vec<&str> = replicated.record.retired.iter().map(|replica| replica.node.as_str()).collect();
            decision.explain(&volume.key, format!("waiting for the nodes to remove the data: {}", nodes.join(", ")));
        } else {
            let node = persistent_volume::node_name(&next).unwrap_or_default();
            decision.explain(&volume.key, format!("waiting for node {node} to remove the data"));
        }
        if next.finalizers().is_empty() {
            return decision.propose(Txn::new().remove(volume.key.clone(), volume.modified));
        }
    }
    decision.propose(update(Txn::new(), volume, &next));
}

/// Returns the claim that a volume is bound to, if it exists.
fn bound_claim<'a>(objects: &'a Snapshot, volume: &Object) -> Option<&'a Object> {
    let claim = persistent_volume::bound_claim(objects, volume)?;
    // A provisioner can finish after the claim has got another volume. It deletes the surplus one
    // only once that is released.
    let named = claim.object.as_claim().bound_volume();
    if !persistent_volume::is_provisioned(volume) && named.is_some_and(|name| name != volume.name()) {
        return None;
    }
    Some(&claim.object)
}

/// Sets a replicated volume's capacity to the size of its file system, once that exists.
fn follow_file_system(volume: &mut Object, replicated: &ReplicatedVolume) {
    if let Ok(bytes @ 1..) = i64::try_from(replicated.record.capacity_bytes) {
        volume.set_storage_capacity(Quantity::from_bytes(bytes).to_string());
    }
}

/// Raises a volume's capacity to its claim's request. No work is needed on the node.
fn grow(volume: &mut Object, claim: &Object) {
    let size = |amounts: Option<&Value>| ResourceList::from_quantities(amounts).get("storage");
    let requested = claim.as_claim().requests();
    if let Some(requested) = requested.filter(|requested| size(Some(requested)) > size(volume.as_volume().capacity())) {
        volume.set_capacity(requested.clone());
    }
}
