//! Local persistent volumes, and the annotations and finalizers shared by controllers, agents and
//! the API server.
//!
//! A static volume is written by a user or an external provisioner, and Quorate never removes its
//! data. A provisioned volume is a directory on a node. It is created when the first pod that uses
//! its claim is bound, and stays on that node until it is moved. The node removes the data itself,
//! and only when instructed to.
//!
//! Invariant: a volume refers to its node by UID, because another machine with the same name does
//! not have the data.

use quorate_objects::{
    json_list::items,
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, STORAGECLASSES},
    meta::selector::Requirement,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use serde_json::{Value, json};

use crate::replicated_volume;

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
/// The claim annotation that tells a provisioner which node a scheduler has chosen.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The annotation of a claim with the ID of the operation that has locked it.
pub const LOCK: &str = "quorate.dev/volume-operation";
/// The annotation of a claim that keeps pods from being scheduled or started. Its value is the keyword of a `Hold`.
pub const HOLD: &str = "quorate.dev/volume-hold";
/// Maximum number of claims per StatefulSet pod. A pod and its claims are created in one
/// transaction.
pub const MAX_CLAIMS: usize = 16;
/// The annotation of a volume with the uid of the node that has it.
pub const NODE_UID: &str = "quorate.dev/node-uid";
/// The annotation of a volume with the markers of the copies that a move has left behind, separated
/// by commas and oldest first. No node may adopt such a copy.
pub const STALE_COPIES: &str = "quorate.dev/stale-copies";
/// The annotation of a replicated volume with the generation of a copy that has failed, a space, and
/// the time since which the leader knows that.
pub const COPY_FAILED: &str = "quorate.dev/copy-failed";
/// Maximum number of [`STALE_COPIES`]. Only the entries of deleted nodes stay for good.
const MAX_STALE_COPIES: usize = 64;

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

/// Returns the built-in StorageClass object of replicated volumes.
#[must_use]
pub fn replicated_class() -> Value {
    json!({
        "apiVersion": STORAGECLASSES.api_version(),
        "kind": STORAGECLASSES.kind,
        "metadata": {"name": replicated_volume::CLASS},
        "provisioner": replicated_volume::PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// Returns whether the volumes of a storage class are replicated.
#[must_use]
pub fn is_replicated_class(class: &Object) -> bool {
    class.text(&["provisioner"]) == Some(replicated_volume::PROVISIONER)
}

/// Returns the name of the volume that is provisioned for a claim.
#[must_use]
pub fn name_for(claim: &Object) -> String {
    format!("pvc-{}", claim.uid())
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
    volume.as_volume().required_node_affinity().is_none_or(|required| selects_node(required, node))
}

/// Returns whether a required node affinity allows a node. An invalid one allows none.
#[must_use]
pub fn selects_node(required: &Value, node: &Object) -> bool {
    let holds = |rule: &Value, is_field: bool| {
        // `Exists` and `DoesNotExist` have no values.
        let Ok(values) = serde_json::from_value::<Option<Vec<String>>>(rule["values"].clone()) else { return false };
        let values = values.unwrap_or_default();
        let [key, operator] = ["key", "operator"].map(|field| rule[field].as_str().unwrap_or_default());
        let actual = if is_field { (key == "metadata.name").then(|| node.name()) } else { node.label(key) };
        Requirement::new(key, operator, &values).is_ok_and(|requirement| requirement.holds(actual))
    };
    let matches = |term: &Value| {
        let rules = |field: &str, is_field| items(&term[field]).iter().map(move |rule| (rule, is_field));
        let mut rules = rules("matchExpressions", false).chain(rules("matchFields", true)).peekable();
        rules.peek().is_some() && rules.all(|(rule, is_field)| holds(rule, is_field))
    };
    items(&required["nodeSelectorTerms"]).iter().any(matches)
}

/// The name of the node that has a volume.
#[must_use]
pub fn node_name(volume: &Object) -> Option<&str> {
    volume.as_volume().required_node_affinity()?.pointer("/nodeSelectorTerms/0/matchExpressions/0/values/0")?.as_str()
}

/// Returns whether a volume is bound to a claim. A matching UID is not enough, because earlier releases
/// let a client give a claim the UID of one in another namespace.
#[must_use]
pub fn is_bound_to(volume: &Object, claim: &Object) -> bool {
    let reference = volume.as_volume().claim_ref();
    reference.uid() == Some(claim.uid())
        && reference.namespace().is_none_or(|namespace| Some(namespace) == claim.namespace())
        && reference.name().is_none_or(|name| name == claim.name())
}

/// Returns the claim that a volume [is bound to](is_bound_to), if it exists.
#[must_use]
pub fn bound_claim<'a>(snapshot: &'a Snapshot, volume: &Object) -> Option<&'a Stored> {
    let reference = volume.as_volume().claim_ref();
    let claim: &Stored = snapshot.find(&PERSISTENTVOLUMECLAIMS, reference.namespace(), reference.name()?)?;
    is_bound_to(volume, &claim.object).then_some(claim)
}

/// Returns whether a volume's data should be removed now: it is terminating, unbound, and its
/// reclaim policy is `Delete`.
#[must_use]
pub fn should_remove_data(volume: &Object) -> bool {
    volume.is_terminating()
        && volume.finalizers() == [DATA_FINALIZER]
        && volume.as_volume().reclaim_policy() == Some("Delete")
}

/// Points a provisioned volume at a node.
pub fn assign(volume: &mut Object, node: &Object) {
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name()]});
    volume.merge(&json!({
        "metadata": {"annotations": {NODE_UID: node.uid()}},
        "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}}},
    }));
}

/// Returns the marker of the copy that a move takes its data from.
#[must_use]
pub fn source_marker(operation: &str) -> String {
    format!("{operation}-source")
}

/// Returns the marker of the copy that a move creates.
#[must_use]
pub fn target_marker(operation: &str) -> String {
    format!("{operation}-target")
}

/// Returns whether the copy of a volume with this marker is known to be outdated.
#[must_use]
pub fn is_stale_copy(volume: &Object, marker: &str) -> bool {
    stale_copies(volume).any(|stale| stale == marker.trim())
}

/// Records that the copy with this marker is outdated.
pub fn add_stale_copy(volume: &mut Object, marker: &str) {
    let mut markers: Vec<&str> = stale_copies(volume).filter(|stale| *stale != marker).collect();
    markers.push(marker);
    let listed = markers[markers.len().saturating_sub(MAX_STALE_COPIES)..].join(",");
    volume.set(&["metadata", "annotations", STALE_COPIES], listed);
}

/// Records that the copy with this marker has been deleted.
pub fn remove_stale_copy(volume: &mut Object, marker: &str) {
    let markers: Vec<&str> = stale_copies(volume).filter(|stale| *stale != marker).collect();
    let listed = markers.join(",");
    if listed.is_empty() {
        volume.unset(&["metadata", "annotations", STALE_COPIES]);
    } else {
        volume.set(&["metadata", "annotations", STALE_COPIES], listed);
    }
}

fn stale_copies(volume: &Object) -> impl Iterator<Item = &str> {
    volume.annotation(STALE_COPIES).into_iter().flat_map(|listed| listed.split(','))
}

/// Returns the newest of the classes that are marked as the default.
#[must_use]
pub fn default_class(snapshot: &Snapshot) -> Option<&Stored> {
    let classes = snapshot.list(&STORAGECLASSES).map(AsRef::as_ref);
    let defaults = classes.filter(|class: &&Stored| class.object.annotation(DEFAULT_CLASS) == Some("true"));
    defaults.max_by_key(|class| (class.created, class.key.clone()))
}

/// Returns the class of an unbound claim, if a built-in provisioner can create its volume, be it local
/// or replicated.
#[must_use]
pub fn builtin_class<'a>(snapshot: &'a Snapshot, claim: &Object) -> Option<&'a Stored> {
    let class: &Stored = match claim.as_storage().class_name() {
        Some(name) => &**snapshot.find(&STORAGECLASSES, None, name)?,
        None => default_class(snapshot)?,
    };
    let is_local = class.object.text(&["provisioner"]).is_none_or(|name| name == PROVISIONER);
    let is_builtin = is_local || is_replicated_class(&class.object);
    let needs_static_volume =
        claim.as_storage().is_shared() || claim.as_storage().is_block() || claim.as_claim().selector().is_some();
    (is_builtin && !needs_static_volume).then_some(class)
}

/// Returns the name of the claim that a claim's `dataSource` or `dataSourceRef` refers to, if it
/// refers to a claim.
#[must_use]
pub fn cloned_claim(source: &Value) -> Option<&str> {
    let is_core = source["apiGroup"].as_str().is_none_or(str::is_empty);
    let is_claim = source["kind"].as_str() == Some(&*PERSISTENTVOLUMECLAIMS.kind);
    source["name"].as_str().filter(|_| is_core && is_claim)
}

/// Returns the name of the claim of which a claim is a clone.
#[must_use]
pub fn clone_source(claim: &Object) -> Option<&str> {
    cloned_claim(claim.as_claim().data_source_ref().or(claim.as_claim().data_source())?)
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
    fn stale_copies_are_bounded_and_removed_one_by_one() {
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"}});
        let mut volume = Object::from_value(volume).unwrap();
        assert!(!is_stale_copy(&volume, ""));
        for number in 0..=MAX_STALE_COPIES {
            add_stale_copy(&mut volume, &source_marker(&number.to_string()));
        }
        assert!(!is_stale_copy(&volume, "0-source"));
        assert!(is_stale_copy(&volume, "1-source\n"));
        assert!(!is_stale_copy(&volume, "1-target"));
        for number in 1..=MAX_STALE_COPIES {
            let marker = source_marker(&number.to_string());
            assert!(is_stale_copy(&volume, &marker));
            remove_stale_copy(&mut volume, &marker);
        }
        assert_eq!(volume.annotation(STALE_COPIES), None);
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
