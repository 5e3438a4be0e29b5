//! Provisioning of a local volume on the node of its claim's first pod.
//!
//! Invariant: the volume and the claim reference each other, and one transaction writes both. If the
//! built-in scheduler places the pod, that transaction also binds it.

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    persistent_volume::{DATA_FINALIZER, NODE_UID, PROVISIONER, VOLUME_IN_USE, path},
    snapshot::Stored,
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use serde_json::{Value, json};

use super::claim::mark_bound;
use crate::decision::ReconcileContext;

/// Adds the creation of a volume for an unbound claim to a transaction, and binds the claim to it.
pub(crate) fn provision(
    txn: Txn,
    claim: &Stored,
    class: &Object,
    node: &Object,
    context: &ReconcileContext<'_>,
) -> Txn {
    let volume = new_volume(&claim.object, class, node, context);
    match volume.and_then(|volume| Some((PERSISTENTVOLUMES.key(None, volume.name()).ok()?, volume))) {
        Some((key, volume)) => {
            let mut bound = claim.object.clone();
            bound.set(&["spec", "storageClassName"], class.name());
            mark_bound(&mut bound, &volume);
            txn.create(key, volume.to_document()).update(claim.key.clone(), claim.modified, bound.to_document())
        }
        None => txn,
    }
}

/// Adds the binding of an unbound claim to a static volume to a transaction.
pub(crate) fn bind_static(txn: Txn, claim: &Stored, volume: &Stored) -> Txn {
    let (mut bound, mut reserved) = (claim.object.clone(), volume.object.clone());
    reserved.set(&["spec", "claimRef"], claim_ref(&bound));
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
    let name = format!("pvc-{}", claim.uid());
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name()]});
    let volume = json!({
        "apiVersion": PERSISTENTVOLUMES.api_version(),
        "kind": PERSISTENTVOLUMES.kind,
        "metadata": {
            "name": name,
            "uid": context.random.uid(),
            "creationTimestamp": rfc3339(context.wall),
            "generation": 1,
            "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER, NODE_UID: node.uid()},
            "finalizers": [VOLUME_IN_USE, DATA_FINALIZER],
        },
        "spec": {
            "capacity": claim.at(&["spec", "resources", "requests"]),
            "accessModes": claim.at(&["spec", "accessModes"]),
            "persistentVolumeReclaimPolicy": class.text(&["reclaimPolicy"]).unwrap_or("Delete"),
            "storageClassName": class.name(),
            "volumeMode": "Filesystem",
            "claimRef": claim_ref(claim),
            "local": {"path": path(&name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
        "status": {"phase": "Bound"},
    });
    Object::from_value(volume).ok()
}
