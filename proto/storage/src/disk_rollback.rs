//! The hold on the local volumes of a node that has started from an older copy of its disk.
//!
//! The node's store is repaired from its peers, but its volumes have no replica. The hold ends when
//! the newer copy takes the node back, when an operator removes [`OUTDATED_VOLUMES`], or with the Node.

use quorate_objects::{object::Object, snapshot::Snapshot};

use crate::{persistent_volume, replicated_volume::SLOT};

/// The annotation of a Node that holds its local volumes.
pub const OUTDATED_VOLUMES: &str = "quorate.dev/outdated-volumes";
/// The annotation of a Node with the Raft log index that a copy of its disk needs to take it back.
pub const REQUIRED_INDEX: &str = "quorate.dev/required-log-index";

/// Returns whether a node has a volume whose only data is on its disk.
#[must_use]
pub fn has_local_volumes(snapshot: &Snapshot, node: &Object) -> bool {
    persistent_volume::on_node(snapshot, node).any(|volume| volume.object.annotation(SLOT).is_none())
}

/// Returns whether no pod or operation may use the local volumes of a node.
#[must_use]
pub fn is_held(node: &Object) -> bool {
    node.annotation(OUTDATED_VOLUMES).is_some()
}

/// Holds the local volumes of a node until a copy of its disk with `required_index` returns.
pub fn hold(node: &mut Object, required_index: u64) {
    node.set(&["metadata", "annotations", OUTDATED_VOLUMES], "true");
    node.set(&["metadata", "annotations", REQUIRED_INDEX], required_index.to_string());
}

/// Returns whether the hold waits for a copy whose log ends at `last_index`.
#[must_use]
pub fn awaits_copy(node: &Object, last_index: u64) -> bool {
    let required = node.annotation(REQUIRED_INDEX).and_then(|index| index.parse::<u64>().ok());
    is_held(node) && required.is_some_and(|required| last_index >= required)
}

/// Keeps every other copy from taking a node back. A hold stays.
pub fn stop_awaiting(node: &mut Object) {
    node.unset(&["metadata", "annotations", REQUIRED_INDEX]);
}

/// Ends the hold.
pub fn release(node: &mut Object) {
    node.unset(&["metadata", "annotations", OUTDATED_VOLUMES]);
    stop_awaiting(node);
}
