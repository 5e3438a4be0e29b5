//! A new volume, on the node that the first pod of its claim is bound to.
//!
//! Invariant: volume and claim name each other, both written by the transaction that binds the pod.

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    persistent_volume::{DATA, NODE_UID, PROVISIONER, VOLUME_IN_USE, path},
    snapshot::Stored,
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use serde_json::{Value, json};

use super::claim::hold;
use crate::decision::Moment;

/// Makes the volume of a claim that has none.
pub(crate) fn bind(txn: Txn, claim: &Stored, class: &Object, node: &Object, moment: &Moment<'_>) -> Txn {
    let volume = new_volume(&claim.object, class, node, moment);
    match volume.and_then(|volume| Some((PERSISTENTVOLUMES.key(None, volume.name()).ok()?, volume))) {
        Some((key, volume)) => {
            let mut holds = claim.object.clone();
            holds.set(&["spec", "storageClassName"], class.name());
            hold(&mut holds, &volume);
            txn.create(key, volume.to_document()).update(claim.key.clone(), claim.modified, holds.to_document())
        }
        None => txn,
    }
}

/// How a volume names the claim that holds it.
pub(super) fn reference(claim: &Object) -> Value {
    json!({
        "apiVersion": PERSISTENTVOLUMECLAIMS.api_version(),
        "kind": PERSISTENTVOLUMECLAIMS.kind,
        "namespace": claim.namespace(),
        "name": claim.name(),
        "uid": claim.uid(),
    })
}

fn new_volume(claim: &Object, class: &Object, node: &Object, moment: &Moment<'_>) -> Option<Object> {
    let name = format!("pvc-{}", claim.uid());
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name()]});
    let volume = json!({
        "apiVersion": PERSISTENTVOLUMES.api_version(),
        "kind": PERSISTENTVOLUMES.kind,
        "metadata": {
            "name": name,
            "uid": moment.random.uid(),
            "creationTimestamp": rfc3339(moment.wall),
            "generation": 1,
            "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER, NODE_UID: node.uid()},
            "finalizers": [VOLUME_IN_USE, DATA],
        },
        "spec": {
            "capacity": claim.at(&["spec", "resources", "requests"]),
            "accessModes": claim.at(&["spec", "accessModes"]),
            "persistentVolumeReclaimPolicy": class.text(&["reclaimPolicy"]).unwrap_or("Delete"),
            "storageClassName": class.name(),
            "volumeMode": "Filesystem",
            "claimRef": reference(claim),
            "local": {"path": path(&name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
        "status": {"phase": "Bound"},
    });
    Object::from_value(volume).ok()
}
