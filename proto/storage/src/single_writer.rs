//! The rule that a single-node CSI volume has one writer: the parts of it that the attach/detach
//! controller shares with node removal and disaster recovery.
//!
//! Grants in Node objects normally show where a volume may be written. An operation that discards that
//! knowledge puts the volume on hold, until an operator confirms that no machine still writes to it.

use std::collections::BTreeSet;

use quorate_objects::{
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::Value;

use crate::csi;

/// The annotation that keeps a PersistentVolume from being attached or detached. Its value is the cause.
pub const ATTACH_HOLD: &str = "quorate.dev/attach-hold";

/// The finalizer that keeps a deleted Node until the leader has put all of its volumes on hold.
pub const HOLD_FINALIZER: &str = "quorate.dev/hold-volumes";

/// The annotation of a Node that counts its reports which added or confirmed entries in `volumesInUse`.
pub const IN_USE_GENERATION: &str = "quorate.dev/volumes-in-use-generation";

/// The field of a node's status report that makes its `volumesInUse` a withdrawal of the unlisted entries.
/// Its value is the generation on which the node based the report. It is not stored.
pub const OBSERVED_GENERATION: &str = "observedVolumesGeneration";

const IN_USE: [&str; 2] = ["status", "volumesInUse"];

/// Splits the name of a volume in a Node's status into its driver and its handle.
#[must_use]
pub fn parse_unique_name(unique_name: &str) -> Option<(&str, &str)> {
    // A handle may contain the separator, but a driver's name may not.
    unique_name.strip_prefix("kubernetes.io/csi/")?.split_once('^')
}

/// Returns the PersistentVolumes that refer to one volume, oldest first.
#[must_use]
pub fn volume_objects<'a>(snapshot: &'a Snapshot, unique_name: &str) -> Vec<&'a Stored> {
    let Some((driver, handle)) = parse_unique_name(unique_name) else { return Vec::new() };
    let mut objects = snapshot.volumes_with_handle(driver, handle);
    objects.sort_by_key(|stored| stored.created);
    objects
}

/// Returns whether one of the objects of a volume restricts it to a single node.
#[must_use]
pub fn is_single_node(objects: &[&Stored]) -> bool {
    objects.iter().any(|stored| !stored.object.as_storage().is_shared())
}

/// Returns the transaction that puts a PersistentVolume on hold. It is empty if the volume is on hold.
#[must_use]
pub fn hold(volume: &Stored, cause: &str) -> Txn {
    if volume.object.annotation(ATTACH_HOLD).is_some() {
        return Txn::new();
    }
    let mut held = volume.object.clone();
    held.set(&["metadata", "annotations", ATTACH_HOLD], cause);
    Txn::new().update(volume.key.clone(), volume.modified, held.to_document())
}

/// Returns whether a node is known to write to no volume: an operator has declared it out of service,
/// and it is silent. A node that reports that it is not ready may still run containers.
#[must_use]
pub fn is_powered_off(node: &Object) -> bool {
    let node = node.as_node();
    let is_silent = !matches!(node.ready_status(), Some("True" | "False"));
    is_silent && node.taints().any(|taint| taint.key() == Some(csi::OUT_OF_SERVICE))
}

/// Returns the unique names of the volumes to which a node may be writing.
#[must_use]
pub fn volumes_in_use(node: &Object) -> Vec<&str> {
    if is_powered_off(node) {
        return Vec::new();
    }
    node.as_node().volumes_in_use().collect()
}

/// Returns the oldest PersistentVolume of each single-node volume to which a node may be writing.
#[must_use]
pub fn exclusive_volumes<'a>(snapshot: &'a Snapshot, node: &Object) -> Vec<&'a Stored> {
    let mut volumes = Vec::new();
    for unique_name in volumes_in_use(node) {
        let objects = volume_objects(snapshot, unique_name);
        if is_single_node(&objects) {
            volumes.extend(objects.first().copied());
        }
    }
    volumes
}

/// Returns the transactions that put the volumes of a deleted node on hold, one for each that is not yet.
#[must_use]
pub fn holds_for_deletion(volumes: &[&Stored], node: &str) -> Vec<Txn> {
    let cause = format!("node {node} was deleted while it used the volume");
    volumes.iter().map(|volume| hold(volume, &cause)).filter(|txn| !txn.writes.is_empty()).collect()
}

/// Returns the value of a Node's [`IN_USE_GENERATION`].
#[must_use]
pub fn in_use_generation(node: &Object) -> u64 {
    node.annotation(IN_USE_GENERATION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Applies a node's report to its `volumesInUse`.
///
/// Without an `observed` generation, the report adds the `listed` volumes. With one, it removes all
/// others. A report that has timed out may still arrive later. Every addition therefore starts a new
/// generation, even if the entries exist, and a withdrawal from an earlier one has no effect.
pub fn apply_in_use_report(node: &mut Object, listed: BTreeSet<String>, observed: Option<u64>) {
    let generation = in_use_generation(node);
    let stored = node.as_node().volumes_in_use();
    let mut entries: BTreeSet<String> = stored.map(str::to_owned).collect();
    match observed {
        None if !listed.is_empty() => {
            entries.extend(listed);
            node.set(&["metadata", "annotations", IN_USE_GENERATION], generation.wrapping_add(1).to_string());
        }
        Some(observed) if observed == generation => entries.retain(|name| listed.contains(name)),
        _ => return,
    }
    if entries.is_empty() {
        node.unset(&IN_USE);
    } else {
        node.set(&IN_USE, Value::from_iter(entries));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_tainted_node_that_is_silent_is_powered_off() {
        for (taint, ready, expected) in [
            (csi::OUT_OF_SERVICE, "Unknown", true),
            (csi::OUT_OF_SERVICE, "True", false),
            (csi::OUT_OF_SERVICE, "False", false),
            ("other", "Unknown", false),
        ] {
            let node = json!({
                "apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
                "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            });
            assert_eq!(is_powered_off(&Object::from_value(node).unwrap()), expected, "{taint} {ready}");
        }
    }

    #[test]
    fn unique_name_is_split_at_the_first_separator() {
        assert_eq!(parse_unique_name(&csi::unique_name("disk.example.com", "a^b")), Some(("disk.example.com", "a^b")));
        assert_eq!(parse_unique_name("kubernetes.io/nfs/a^b"), None);
    }
}
