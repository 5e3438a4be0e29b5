//! Local persistent volumes, and the annotations and finalizers shared by controllers, agents and
//! the API server.
//!
//! A static volume is written by a user or an external provisioner, and Quorate never removes its
//! data. A provisioned volume is a directory on a node. It is created when the first pod that uses
//! its claim is bound, and stays on that node. The node removes the data itself, and only when
//! instructed to.
//!
//! Invariant: a volume refers to its node by UID, because another machine with the same name does
//! not have the data.

use serde_json::{Value, json};

use crate::{
    kinds::{PERSISTENTVOLUMES, STORAGECLASSES},
    meta::selector::Requirement,
    object::Object,
    snapshot::{Snapshot, Stored},
};

/// The name of the built-in storage class.
pub const CLASS: &str = "local";
/// The provisioner of the built-in storage class.
pub const PROVISIONER: &str = "quorate.dev/local";
/// The annotation that marks the default storage class.
pub const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The finalizer that protects a claim while a pod uses it.
pub const CLAIM_IN_USE: &str = "kubernetes.io/pvc-protection";
/// The finalizer that protects a volume while it is bound to a claim.
pub const VOLUME_IN_USE: &str = "kubernetes.io/pv-protection";
/// The finalizer that retains a volume until its node has removed the data.
pub const DATA_FINALIZER: &str = "quorate.dev/data";
/// Maximum number of claims per StatefulSet pod. A pod and its claims are created in one
/// transaction.
pub const MAX_CLAIMS: usize = 16;
/// The annotation of a volume with the uid of the node that has it.
pub const NODE_UID: &str = "quorate.dev/node-uid";

/// The end of the warning about the size of a claim that the built-in provisioner serves.
pub const SIZE_NOT_ENFORCED: &str = "is stored but not honoured: the size is recorded and displayed but not \
    enforced, because a volume is a directory on its node";

/// Returns the built-in StorageClass object.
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

/// Returns a volume's path relative to the daemon's data directory.
#[must_use]
pub fn path(volume: &str) -> String {
    format!("pods/volumes/{volume}")
}

/// Whether a node has a volume.
#[must_use]
pub fn is_on(volume: &Object, node: &Object) -> bool {
    volume.annotation(NODE_UID).is_some_and(|uid| uid == node.uid())
}

/// Returns whether the built-in provisioner created a volume. Other volumes are static.
#[must_use]
pub fn is_provisioned(volume: &Object) -> bool {
    volume.annotation(NODE_UID).is_some() || volume.finalizers().contains(&DATA_FINALIZER)
}

/// Returns whether a pod on `node` can mount a volume. An invalid node affinity matches no node.
#[must_use]
pub fn is_accessible_from(volume: &Object, node: &Object) -> bool {
    if is_provisioned(volume) {
        return is_on(volume, node);
    }
    let holds = |rule: &Value, is_field: bool| {
        // `Exists` and `DoesNotExist` have no values.
        let Ok(values) = serde_json::from_value::<Option<Vec<String>>>(rule["values"].clone()) else { return false };
        let values = values.unwrap_or_default();
        let [key, operator] = ["key", "operator"].map(|field| rule[field].as_str().unwrap_or_default());
        let actual = if is_field { Some(node.name()).filter(|_| key == "metadata.name") } else { node.label(key) };
        Requirement::new(key, operator, &values).is_ok_and(|requirement| requirement.holds(actual))
    };
    let matches = |term: &Value| {
        let rules =
            |field: &str, is_field| term[field].as_array().into_iter().flatten().map(move |rule| (rule, is_field));
        let mut rules = rules("matchExpressions", false).chain(rules("matchFields", true)).peekable();
        rules.peek().is_some() && rules.all(|(rule, is_field)| holds(rule, is_field))
    };
    volume.at(&["spec", "nodeAffinity", "required"]).is_none()
        || volume.items(&["spec", "nodeAffinity", "required", "nodeSelectorTerms"]).iter().any(matches)
}

/// Returns whether a claim requests access from several nodes, which a provisioned volume lacks.
#[must_use]
pub fn is_shared(claim: &Object) -> bool {
    claim.items(&["spec", "accessModes"]).iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
}

/// Returns whether a claim or a PersistentVolume is a raw block device.
#[must_use]
pub fn is_block(object: &Object) -> bool {
    object.text(&["spec", "volumeMode"]) == Some("Block")
}

/// The name of the node that has a volume.
#[must_use]
pub fn node_name(volume: &Object) -> Option<&str> {
    let terms = volume.at(&["spec", "nodeAffinity", "required", "nodeSelectorTerms"])?;
    terms.pointer("/0/matchExpressions/0/values/0")?.as_str()
}

/// Returns whether a volume is bound to a claim. A matching UID is not enough, because earlier releases
/// let a client give a claim the UID of one in another namespace.
#[must_use]
pub fn is_bound_to(volume: &Object, claim: &Object) -> bool {
    let text = |field: &str| volume.text(&["spec", "claimRef", field]);
    text("uid") == Some(claim.uid())
        && text("namespace").is_none_or(|namespace| Some(namespace) == claim.namespace())
        && text("name").is_none_or(|name| name == claim.name())
}

/// Returns whether a volume's data should be removed now: it is terminating, unbound, and its
/// reclaim policy is `Delete`.
#[must_use]
pub fn should_remove_data(volume: &Object) -> bool {
    volume.is_terminating()
        && volume.finalizers() == [DATA_FINALIZER]
        && volume.text(&["spec", "persistentVolumeReclaimPolicy"]) == Some("Delete")
}

/// Iterates over the volumes stored on `node`.
pub fn on_node<'a>(snapshot: &'a Snapshot, node: &'a Object) -> impl Iterator<Item = &'a Stored> {
    let volumes = snapshot.list(&PERSISTENTVOLUMES).map(AsRef::as_ref);
    volumes.filter(move |volume: &&Stored| is_on(&volume.object, node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_with_a_copied_uid_is_not_bound() {
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"},
            "spec": {"claimRef": {"namespace": "shop", "name": "data", "uid": "u1"}}});
        let volume = Object::from_value(volume).unwrap();
        let is_bound = |namespace: &str, name: &str| {
            let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"namespace": namespace, "name": name, "uid": "u1"}});
            is_bound_to(&volume, &Object::from_value(claim).unwrap())
        };
        assert!(is_bound("shop", "data"));
        assert!(!is_bound("lab", "data"));
        assert!(!is_bound("shop", "other"));
    }

    #[test]
    fn data_is_removed_only_for_deleted_unbound_volume() {
        let volume = |deleted: bool, finalizers: &[&str], policy: &str| {
            let mut volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {"name": "v", "finalizers": finalizers}, "spec": {"persistentVolumeReclaimPolicy": policy}});
            if deleted {
                volume["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z".into();
            }
            should_remove_data(&Object::from_value(volume).unwrap())
        };
        assert!(volume(true, &[DATA_FINALIZER], "Delete"));
        assert!(!volume(false, &[DATA_FINALIZER], "Delete"));
        assert!(!volume(true, &[VOLUME_IN_USE, DATA_FINALIZER], "Delete"));
        assert!(!volume(true, &[DATA_FINALIZER], "Retain"));
        assert!(!volume(true, &[DATA_FINALIZER], ""));
    }
}
