//! Attach/detach controller for CSI volumes.
//!
//! A node may use a volume only while its `status.volumesAttached` lists it. This controller writes that
//! grant, after the driver's attacher has completed a VolumeAttachment if the driver needs one. It revokes
//! the grant before it deletes the VolumeAttachment. Unlike in Kubernetes, no timeout forces a detach, and
//! drivers that attach nothing get grants too.
//!
//! PersistentVolumes with the same driver and handle are one volume, which the task of the oldest one
//! reconciles. The controller has no state, so a new leader finds all leftovers in the objects.
//!
//! Invariant: a single-node volume is attached or granted to a node only while no other node has a grant
//! or a VolumeAttachment for it. Every transaction that creates either also writes the volume's oldest
//! object, so of two leaders that decide differently, only one succeeds.

use quorate_objects::{kinds::VOLUMEATTACHMENTS, object::Object, snapshot::Stored};
use quorate_proto::{
    clock::rfc3339,
    kv::txn::{MAX_TXN, Txn},
};
use quorate_storage::csi::{self, ATTACHED_NODE};
use serde_json::json;

pub(crate) use self::cleanup::{reconcile_attachment, reconcile_node};
use self::{
    step::{Obstacle, Step},
    volume::{Usage, Volume},
};
use crate::{
    decision::{Decision, ReconcileContext, add_step},
    object::{
        edit::{update, update_as_lock},
        event::{self, Event},
    },
    state::ClusterState,
};

mod cleanup;
mod grants;
mod step;
mod volume;

/// The source of events, named as in Kubernetes.
const COMPONENT: &str = "attachdetach-controller";

/// Number of nodes that get a shared volume in one transaction. A change to any of them makes it stale.
const MAX_NODES_PER_TXN: usize = 8;

/// Number of pods per node that get the event of a successful attach. It keeps the transaction within
/// the store's limits.
const MAX_SUCCESS_EVENTS: usize = 4;

/// Moves a CSI volume one step towards the nodes whose pods need it.
pub(crate) fn reconcile_volume(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    let Some(volume) = Volume::observe(state.objects, stored) else { return };
    let node_limit = if volume.is_single_node { 1 } else { MAX_NODES_PER_TXN };
    let mut acquisitions = Txn::new();
    let mut acquirers: Vec<&str> = Vec::new();
    let mut obstacles = Vec::new();
    for usage in &volume.usages {
        let acquisition = match step::next(&volume, usage) {
            Step::Keep => continue,
            Step::Revoke(node) => {
                decision.propose(grants::revoke(node, |name| name == volume.unique_name));
                continue;
            }
            Step::Detach(attachment) => {
                decision.propose(cleanup::detach(attachment, usage.node_name, usage.node, context.wall));
                continue;
            }
            Step::Wait(obstacle) => {
                obstacles.push((usage, obstacle));
                continue;
            }
            Step::Attach(_) | Step::Grant(_) if acquirers.len() == node_limit => continue,
            Step::Attach(source) => attach(&volume, source, usage.node_name, context),
            Step::Grant(node) => grant(&volume, usage, node, context),
        };
        // The rest of the size limit is left for the volume's object.
        if !acquisition.writes.is_empty() && add_step(&mut acquisitions, acquisition, MAX_TXN / 2) {
            acquirers.push(usage.node_name);
        }
    }

    let reserved_for = if volume.is_single_node { volume.owner.or(acquirers.first().copied()) } else { None };
    decision.propose(update_as_lock(acquisitions, stored, &with_reservation(&stored.object, reserved_for)));
    // The copies tell users where the volume is, and outlast the oldest object.
    for alias in volume.objects.iter().skip(1) {
        decision.propose(update(Txn::new(), alias, &with_reservation(&alias.object, volume.owner)));
    }

    if let Some(hold) = volume.hold {
        decision.explain(&hold.key, Obstacle::on_hold(hold).to_string());
    }
    for (usage, obstacle) in &obstacles {
        report(state, context, usage, obstacle, decision);
    }
}

/// Returns a PersistentVolume that is reserved for a node, or for none.
fn with_reservation(volume: &Object, node: Option<&str>) -> Object {
    const PATH: [&str; 3] = ["metadata", "annotations", ATTACHED_NODE];
    let mut reserved = volume.clone();
    if volume.annotation(ATTACHED_NODE) != node {
        match node {
            Some(node) => reserved.set(&PATH, node),
            None => reserved.unset(&PATH),
        }
    }
    reserved
}

/// Returns the transaction that asks the driver's attacher to attach a volume to a node.
fn attach(volume: &Volume<'_>, source: &Stored, node: &str, context: &ReconcileContext<'_>) -> Txn {
    let name = csi::attachment_name(volume.driver, &volume.handle, node);
    let attachment = Object::from_value(json!({
        "apiVersion": VOLUMEATTACHMENTS.api_version(),
        "kind": VOLUMEATTACHMENTS.kind,
        "metadata": {"name": name, "uid": context.random.uid(), "creationTimestamp": rfc3339(context.wall)},
        "spec": {"attacher": volume.driver, "nodeName": node, "source": {"persistentVolumeName": source.object.name()}},
        "status": {"attached": false},
    }));
    match (VOLUMEATTACHMENTS.key(None, &name), attachment) {
        (Ok(key), Ok(attachment)) => Txn::new().create(key, attachment.to_document()),
        _ => Txn::new(), // A digest is a valid name, and the object has every required field.
    }
}

/// Returns the transaction that lets a node use a volume.
fn grant(volume: &Volume<'_>, usage: &Usage<'_>, node: &Stored, context: &ReconcileContext<'_>) -> Txn {
    let mut txn = grants::add(node, &volume.unique_name);
    let Some(attachment) = usage.attachment.filter(|_| volume.needs_attachment) else { return txn };
    // Its deletion may have begun since the snapshot.
    txn = txn.expect(attachment.key.clone(), Some(attachment.modified));
    for consumer in usage.consumers.iter().take(MAX_SUCCESS_EVENTS) {
        let message = format!("AttachVolume.Attach succeeded for volume \"{}\"", consumer.volume.object.name());
        let event = Event { kind: "Normal", reason: "SuccessfulAttachVolume", message: &message, component: COMPONENT };
        txn = event::record(txn, &consumer.pod.object, event, context);
    }
    txn
}

/// Tells the pods on a node why they do not have a volume.
fn report(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    usage: &Usage<'_>,
    obstacle: &Obstacle<'_>,
    decision: &mut Decision,
) {
    for consumer in &usage.consumers {
        let message = obstacle.message(consumer.volume.object.name());
        if obstacle.is_failure() {
            let event =
                Event { kind: "Warning", reason: "FailedAttachVolume", message: &message, component: COMPONENT };
            decision.propose(event::record_lasting(state.objects, &consumer.pod.object, event, context));
        }
        decision.explain(&consumer.pod.key, message);
    }
}

#[cfg(test)]
mod tests;
