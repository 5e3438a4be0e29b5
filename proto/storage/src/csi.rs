//! CSI volumes: the names and predicates that controllers, agents and the API server share.
//!
//! A node may use a volume only while its `status.volumesAttached` lists it. That entry is the grant,
//! also for a driver that attaches nothing. The node lists the volume in `status.volumesInUse` until
//! it has unstaged it.

use data_encoding::HEXLOWER;
pub use quorate_objects::accessors::ephemeral_claim_name;
use quorate_objects::{
    disk,
    kinds::{CSIDRIVERS, PERSISTENTVOLUMECLAIMS},
    meta::selector::is_label_name,
    object::Object,
    snapshot::Snapshot,
};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::persistent_volume;

/// The taint by which an operator confirms that a node is powered off.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// The annotation that reserves a single-node PersistentVolume for a node. Only the cluster writes it.
pub const ATTACHED_NODE: &str = "quorate.dev/attached-node";

/// The annotation of a Node with its ID for each driver, as a JSON object.
pub const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// Maximum number of CSI drivers on one node.
pub const MAX_DRIVERS: usize = 64;

/// Maximum number of labels that a Node can reach through the topologies of its drivers.
pub const MAX_LABELS: usize = 256;

/// Returns whether a name is valid for a CSI or DRA driver: a DNS subdomain of at most 63 bytes, in any case.
#[must_use]
pub fn is_driver_name(name: &str) -> bool {
    // The prefix of a label's name is a DNS subdomain.
    name.len() <= 63 && is_label_name(&format!("{}/name", name.to_ascii_lowercase()))
}

/// Returns the driver of a PersistentVolume, if it is a CSI volume. An `iscsi`, `fc` or `flexVolume`
/// volume is one, with a [built-in driver](quorate_objects::disk).
#[must_use]
pub fn driver_of(volume: &Object) -> Option<&str> {
    volume.as_volume().csi().driver().or_else(|| Some(disk::built_in_source(volume)?.0))
}

/// Returns the driver's ID of a PersistentVolume, if it is a CSI volume.
#[must_use]
pub fn handle_of(volume: &Object) -> Option<String> {
    volume.as_volume().csi().handle().map(str::to_owned).or_else(|| Some(disk::built_in_source(volume)?.1))
}

/// Returns the name of a volume in a Node's status.
#[must_use]
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// Returns the [`unique_name`] of a PersistentVolume, if it is a CSI volume.
#[must_use]
pub fn unique_name_of(volume: &Object) -> Option<String> {
    Some(unique_name(driver_of(volume)?, &handle_of(volume)?))
}

/// Returns the name of the VolumeAttachment of a volume on a node. Some drivers compute it too, so it
/// must be the same as in Kubernetes.
#[must_use]
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    let digest = Sha256::digest(format!("{handle}{driver}{node}"));
    format!("csi-{}", HEXLOWER.encode(&digest))
}

/// Returns whether the volumes of a driver need a VolumeAttachment. Without a CSIDriver, they do.
#[must_use]
pub fn is_attach_required(snapshot: &Snapshot, driver: &str) -> bool {
    if disk::is_built_in(driver) {
        return false;
    }
    let stored = snapshot.find(&CSIDRIVERS, None, driver);
    let required = stored.and_then(|stored| stored.object.at(&["spec", "attachRequired"]));
    required.and_then(Value::as_bool).unwrap_or(true)
}

/// Returns whether a node may use a volume.
#[must_use]
pub fn is_granted(node: &Object, unique_name: &str) -> bool {
    node.as_node().granted_volumes().any(|name| name == unique_name)
}

/// Returns whether a node may have a volume staged.
#[must_use]
pub fn is_in_use(node: &Object, unique_name: &str) -> bool {
    node.as_node().volumes_in_use().any(|name| name == unique_name)
}

/// Returns an unparsed copy of the CSI volume that is bound to a claim. A claim's author can name any
/// volume, so the volume must name the claim too.
#[must_use]
pub fn bound_volume(snapshot: &Snapshot, claim: &Object) -> Option<Object> {
    let volume = snapshot.named_volume(claim)?.object.unparsed();
    let is_match = driver_of(&volume).is_some() && persistent_volume::is_bound_to(&volume, claim);
    is_match.then_some(volume)
}

/// Returns the CSI volumes that are bound to a pod's claims.
#[must_use]
pub fn bound_volumes(snapshot: &Snapshot, pod: &Object) -> Vec<Object> {
    let mut volumes = Vec::new();
    for name in pod.as_pod().claims() {
        if let Some(claim) = snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), &name) {
            volumes.extend(bound_volume(snapshot, &claim.object.unparsed()));
        }
    }
    volumes
}

/// Iterates over the drivers of a pod's inline volumes.
pub fn inline_drivers(pod: &Object) -> impl Iterator<Item = &str> {
    pod.items(&["spec", "volumes"]).iter().filter_map(|volume| volume["csi"]["driver"].as_str())
}

/// Returns whether a data source is a claim or a snapshot. Any other needs a volume populator.
#[must_use]
pub fn is_standard_data_source(group: &str, kind: &str) -> bool {
    matches!((group, kind), ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot"))
}

/// Copies a claim's `dataSource` to its `dataSourceRef`, or the reverse, if it has only one of them.
/// Provisioners read the first, and volume populators the second.
pub fn mirror_data_source(claim: &mut Object) {
    match (claim.as_claim().data_source().cloned(), claim.as_claim().data_source_ref().cloned()) {
        (Some(source), None) => {
            let group = source["apiGroup"].as_str().unwrap_or_default();
            // Validation refuses any other source that is not in `dataSourceRef`.
            if is_standard_data_source(group, source["kind"].as_str().unwrap_or_default()) {
                claim.set_data_source_ref(source);
            }
        }
        (None, Some(mut reference)) => {
            // The schema admits only an empty namespace, and `dataSource` has no such field.
            if let Value::Object(fields) = &mut reference {
                fields.remove("namespace");
            }
            claim.set_data_source(reference);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(kind: &str, fields: &Value) -> Object {
        let empty = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "x"}});
        let mut object = Object::from_value(empty).unwrap();
        object.merge(fields);
        object
    }

    #[test]
    fn names_are_those_of_kubernetes() {
        let volume = object("PersistentVolume", &json!({"spec": {"csi": {"driver": "b", "volumeHandle": "a"}}}));
        assert_eq!(unique_name_of(&volume).as_deref(), Some("kubernetes.io/csi/b^a"));
        // The digest of `abc`.
        assert_eq!(
            attachment_name("b", "a", "c"),
            "csi-ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
    }

    #[test]
    fn claims_include_those_of_ephemeral_volumes() {
        let volumes = json!([
            {"name": "a", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "b", "ephemeral": {"volumeClaimTemplate": {}}},
            {"name": "c", "emptyDir": {}},
        ]);
        let pod = object("Pod", &json!({"spec": {"volumes": volumes}}));
        assert_eq!(pod.as_pod().claims().collect::<Vec<_>>(), ["data", "x-b"]);
    }
}
