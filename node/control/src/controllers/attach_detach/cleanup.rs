//! Cleanup that is not the task of one PersistentVolume: the grants of a node that is out of service or
//! deleted, and the grants and VolumeAttachments of a volume whose objects were deleted.

use quorate_objects::{
    kinds::{NODES, PERSISTENTVOLUMES},
    object::Object,
    snapshot::Stored,
};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};
use quorate_storage::{
    csi,
    single_writer::{self, HOLD_FINALIZER},
};

use super::{COMPONENT, grants};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{delete, update_or_remove},
        event::{self, Event},
    },
    state::ClusterState,
};

/// Revokes all volumes of a node that has forfeited them, or else the unused ones that have no object.
pub(crate) fn reconcile_node(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    node: &Stored,
    decision: &mut Decision,
) {
    if node.object.is_terminating() && node.object.finalizers().contains(&HOLD_FINALIZER) {
        hold_volumes(state, node, decision);
        return;
    }
    if grants::listed(&node.object).next().is_none() {
        return;
    }
    if grants::is_forfeited(&node.object) {
        let message = "Revoked all CSI volumes without the node's confirmation: it is out of service or deleted";
        let event = Event { kind: "Warning", reason: "VolumesRevoked", message, component: COMPONENT };
        decision.propose(event::record(grants::revoke_all(node), &node.object, event, context));
        return;
    }
    let is_abandoned = |name: &str| {
        !csi::is_in_use(&node.object, name) && single_writer::volume_objects(state.objects, name).is_empty()
    };
    decision.propose(grants::revoke(node, is_abandoned));
}

/// Puts the volumes of a deleted node on hold, and then lets its deletion continue. Until then, its
/// entries in `volumesInUse` keep the volumes from other nodes.
fn hold_volumes(state: &ClusterState<'_>, node: &Stored, decision: &mut Decision) {
    let volumes = single_writer::exclusive_volumes(state.objects, &node.object);
    let holds = single_writer::holds_for_deletion(&volumes, node.object.name());
    if !holds.is_empty() {
        decision.propose_each(holds);
        return;
    }
    let mut next = node.object.clone();
    next.remove_finalizer(HOLD_FINALIZER);
    decision.propose(update_or_remove(Txn::new(), node, &next));
}

/// Deletes a VolumeAttachment whose PersistentVolume is gone, once its node no longer has the volume.
pub(crate) fn reconcile_attachment(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    attachment: &Stored,
    decision: &mut Decision,
) {
    let name = attachment.object.name();
    if attachment.object.is_terminating() || !is_generated_name(name) {
        return;
    }
    let Some(source) = attachment.object.as_attachment().volume_name() else { return };
    let Some(node_name) = attachment.object.as_attachment().node_name() else { return };
    let is_attached_volume = |unique_name: &str| {
        let parts = single_writer::parse_unique_name(unique_name);
        parts.is_some_and(|(driver, handle)| csi::attachment_name(driver, handle, node_name) == name)
    };

    // An object with the same name may refer to other storage.
    let volume = state.objects.find(&PERSISTENTVOLUMES, None, source);
    let unique_name = volume.and_then(|volume| csi::unique_name_of(&volume.object));
    if unique_name.as_deref().is_some_and(is_attached_volume) {
        return;
    }
    let node: Option<&Stored> = state.objects.find(&NODES, None, node_name).map(AsRef::as_ref);
    let has_volume = |node: &Object| grants::listed(node).any(is_attached_volume);
    if !node.is_some_and(|node| has_volume(&node.object)) {
        decision.propose(detach(attachment, node_name, node, context.wall));
    }
}

/// Returns whether a name has the form of [`csi::attachment_name`]. Any other VolumeAttachment belongs to
/// its creator.
fn is_generated_name(name: &str) -> bool {
    let digest = name.strip_prefix("csi-").unwrap_or_default();
    digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the transaction that deletes a VolumeAttachment. It fails if the node has got a grant since.
pub(super) fn detach(attachment: &Stored, node_name: &str, node: Option<&Stored>, wall: Timestamp) -> Txn {
    let mut txn = Txn::new();
    // No node can have a name that is not a valid key.
    if let Ok(key) = NODES.key(None, node_name) {
        txn = txn.expect(key, node.map(|node| node.modified));
    }
    delete(txn, attachment, wall)
}
