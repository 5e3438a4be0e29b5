//! Provisioning of a local or replicated volume on the node of its claim's first pod.
//!
//! Invariant: the volume and the claim reference each other, and one transaction writes both. If the
//! built-in scheduler places the pod, that transaction also binds it.

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    snapshot::Stored,
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use quorate_storage::{
    persistent_volume::{DATA_FINALIZER, NODE_UID, PROVISIONER, VOLUME_IN_USE, name_for, path},
    replicated_volume::{self, ReplicatedVolume, SLOT},
    volume_space,
};
use serde_json::{Value, json};

use super::{claim::mark_bound, create_replicated};
use crate::{
    decision::ReconcileContext,
    object::event::{self, Event},
};

/// The annotation of a volume with the name of its provisioner.
pub(crate) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// Adds the creation of a volume for an unbound claim to a transaction, and binds the claim to it.
/// `replicated` is the result of [`ReplicaPlacer::place_for_class`](super::ReplicaPlacer::place_for_class).
pub(crate) fn provision(
    txn: Txn,
    claim: &Stored,
    class: &Object,
    node: &Object,
    replicated: Option<&ReplicatedVolume>,
    context: &ReconcileContext<'_>,
) -> Txn {
    let volume = new_volume(&claim.object, class, node, context);
    match volume.and_then(|volume| Some((PERSISTENTVOLUMES.key(None, volume.name()).ok()?, volume))) {
        Some((key, mut volume)) => {
            if let Some(replicated) = replicated {
                volume.set(&["metadata", "annotations", PROVISIONED_BY], replicated_volume::PROVISIONER);
                volume.set(&["metadata", "annotations", SLOT], replicated.slot.to_string());
            }
            let mut bound = claim.object.clone();
            bound.set_storage_class_name(class.name());
            mark_bound(&mut bound, &volume);
            let txn = txn.create(key, volume.to_document());
            let txn = txn.update(claim.key.clone(), claim.modified, bound.to_document());
            match replicated {
                Some(replicated) => create_replicated(txn, replicated),
                None => warn_of_missing_space(txn, claim, node, context),
            }
        }
        None => txn,
    }
}

/// Adds an event if the node has less free space than the claim requests. The request is not enforced,
/// so the volume works until the disk is full.
fn warn_of_missing_space(txn: Txn, claim: &Stored, node: &Object, context: &ReconcileContext<'_>) -> Txn {
    let requested = volume_space::requested_bytes(&claim.object);
    let Some(free) = volume_space::free_bytes(node).filter(|free| *free < requested) else { return txn };
    let message = format!(
        "the volume is on node {}, which has {} MiB free for a request of {} MiB",
        node.name(),
        free >> 20,
        requested >> 20
    );
    let event = Event {
        kind: "Warning",
        reason: "InsufficientSpace",
        message: &message,
        component: "persistentvolume-controller",
    };
    event::attach(txn, claim, event, context)
}

/// Adds the binding of an unbound claim to a static volume to a transaction.
pub(crate) fn bind_static(txn: Txn, claim: &Stored, volume: &Stored) -> Txn {
    let (mut bound, mut reserved) = (claim.object.clone(), volume.object.clone());
    reserved.set_claim_ref(claim_ref(&bound));
    mark_bound(&mut bound, &reserved);
    let txn = txn.update(volume.key.clone(), volume.modified, reserved.to_document());
    txn.update(claim.key.clone(), claim.modified, bound.to_document())
}

/// Builds the `claimRef` that points to a claim.
pub(super) fn claim_ref(claim: &Object) -> Value {
    json!({
        "apiVersion": PERSISTENTVOLUMECLAIMS.api_version(),
        "kind": PERSISTENTVOLUMECLAIMS.kind,
        "namespace": claim.namespace(),
        "name": claim.name(),
        "uid": claim.uid(),
    })
}

fn new_volume(claim: &Object, class: &Object, node: &Object, context: &ReconcileContext<'_>) -> Option<Object> {
    let name = name_for(claim);
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name()]});
    let volume = json!({
        "apiVersion": PERSISTENTVOLUMES.api_version(),
        "kind": PERSISTENTVOLUMES.kind,
        "metadata": {
            "name": name,
            "uid": context.random.uid(),
            "creationTimestamp": rfc3339(context.wall),
            "generation": 1,
            "annotations": {PROVISIONED_BY: PROVISIONER, NODE_UID: node.uid()},
            "finalizers": [VOLUME_IN_USE, DATA_FINALIZER],
        },
        "spec": {
            "capacity": claim.as_claim().requests(),
            "accessModes": claim.as_storage().access_modes_json(),
            "persistentVolumeReclaimPolicy": class.text(&["reclaimPolicy"]).unwrap_or("Delete"),
            "storageClassName": class.name(),
            "volumeMode": "Filesystem",
            "claimRef": claim_ref(claim),
            "local": {"path": path(&name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
        "status": {"phase": "Bound", "lastPhaseTransitionTime": rfc3339(context.wall)},
    });
    Object::from_value(volume).ok()
}
