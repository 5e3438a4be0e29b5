//! Persistent volumes: directories of the nodes, which claims hold and pods mount; and the words by which controllers, nodes and API know
//! what each may do with them.
//!
//! A volume is made when the first pod that uses its claim is bound to a node, and stays on that node. Its data is removed by the node
//! itself, and only when it is told to.
//!
//! Invariant: a volume belongs to a node object by its uid, not by its name: another machine of the same name does not have the data.

use serde_json::{Value, json};

use crate::{
    kinds::{PERSISTENTVOLUMES, STORAGECLASSES},
    object::Object,
    snapshot::{Snapshot, Stored},
};

/// The class that every cluster begins with.
pub const CLASS: &str = "local";
/// Who makes volumes of it.
pub const PROVISIONER: &str = "quorate.dev/local";
/// The annotation of the class that claims get which name none.
pub const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The finalizer that keeps a claim while a pod uses it.
pub const CLAIM_IN_USE: &str = "kubernetes.io/pvc-protection";
/// The finalizer that keeps a volume while a claim holds it.
pub const VOLUME_IN_USE: &str = "kubernetes.io/pv-protection";
/// The finalizer that keeps a volume until its node has removed the data.
pub const DATA: &str = "quorate.dev/data";
/// The most claims of each pod of a stateful set: one pod and its claims are made in one transaction.
pub const MAX_CLAIMS: usize = 16;
/// The annotation of a volume with the uid of the node that has it.
pub const NODE_UID: &str = "quorate.dev/node-uid";

/// The class that every cluster begins with, as an object.
#[must_use]
pub fn class() -> Value {
    json!({
        "apiVersion": STORAGECLASSES.api_version(),
        "kind": STORAGECLASSES.kind,
        "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS: "true"}},
        "provisioner": PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// Where a volume is on its node, below the daemon's data directory.
#[must_use]
pub fn path(volume: &str) -> String {
    format!("pods/volumes/{volume}")
}

/// The names of the claims that a pod mounts.
pub fn claims(pod: &Object) -> impl Iterator<Item = &str> {
    let volumes = pod.items(&["spec", "volumes"]).iter();
    volumes.filter_map(|volume| volume.pointer("/persistentVolumeClaim/claimName")?.as_str())
}

/// Whether a node has a volume.
#[must_use]
pub fn is_on(volume: &Object, node: &Object) -> bool {
    volume.annotation(NODE_UID).is_some_and(|uid| uid == node.uid())
}

/// The name of the node that has a volume.
#[must_use]
pub fn node_name(volume: &Object) -> Option<&str> {
    let terms = volume.at(&["spec", "nodeAffinity", "required", "nodeSelectorTerms"])?;
    terms.pointer("/0/matchExpressions/0/values/0")?.as_str()
}

/// Whether a claim holds a volume.
#[must_use]
pub fn is_held_by(volume: &Object, claim: &Object) -> bool {
    volume.text(&["spec", "claimRef", "uid"]).is_some_and(|uid| uid == claim.uid())
}

/// Whether the data of a volume is to be removed now: it was deleted, its policy is not to keep the data, and no claim holds it any more.
#[must_use]
pub fn is_to_be_removed(volume: &Object) -> bool {
    volume.is_terminating()
        && volume.finalizers() == [DATA]
        && volume.text(&["spec", "persistentVolumeReclaimPolicy"]) == Some("Delete")
}

/// The volumes whose data a node has.
pub fn on<'a>(snapshot: &'a Snapshot, node: &'a Object) -> impl Iterator<Item = &'a Stored> {
    let volumes = snapshot.list(&PERSISTENTVOLUMES).map(AsRef::as_ref);
    volumes.filter(move |volume: &&Stored| is_on(&volume.object, node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_removed_only_from_a_volume_that_was_deleted_and_that_nobody_holds() {
        let volume = |deleted: bool, finalizers: &[&str], policy: &str| {
            let mut volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {"name": "v", "finalizers": finalizers}, "spec": {"persistentVolumeReclaimPolicy": policy}});
            if deleted {
                volume["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z".into();
            }
            is_to_be_removed(&Object::from_value(volume).unwrap())
        };
        assert!(volume(true, &[DATA], "Delete"));
        assert!(!volume(false, &[DATA], "Delete"));
        assert!(!volume(true, &[VOLUME_IN_USE, DATA], "Delete"));
        assert!(!volume(true, &[DATA], "Retain"));
        assert!(!volume(true, &[DATA], ""));
    }
}
