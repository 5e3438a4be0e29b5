//! The decision whether a volume must be expanded on this node (pure).
//!
//! The driver's resizer grows the volume, raises the PersistentVolume's capacity, and then marks the
//! claim as waiting for a node. Only that mark starts the node's step.

use quorate_objects::{
    identity::member_before_0_3,
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    meta::quantity::Quantity,
    object::Object,
    snapshot::Snapshot,
};

use super::{
    driver::{Capability, Driver},
    state::{Consumer, VolumeState},
};

/// The node's step of an expansion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Expansion {
    /// The new size in bytes.
    pub(super) capacity: u64,
    pub(super) claim_phase: ClaimPhase,
}

/// How far the claim's status has advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClaimPhase {
    Pending,
    InProgress,
    /// Another node has finished the expansion of a shared volume.
    Finished,
}

/// Returns the expansion that is due for a consumer's volume.
pub(super) fn due(
    snapshot: &Snapshot,
    volume: &VolumeState,
    consumer: &Consumer,
    driver: &Driver,
) -> Option<Expansion> {
    // A file system cannot grow through a read-only mount.
    if consumer.volume.read_only {
        return None;
    }
    let record = volume.record.as_ref()?;
    let claim = find_claim(snapshot, consumer)?;
    let persistent_volume = &snapshot.find(&PERSISTENTVOLUMES, None, &consumer.volume.name)?.object;
    let capacity = bytes(persistent_volume, &["spec", "capacity", "storage"])?;
    if capacity <= volume.settled_capacity {
        return None;
    }
    let claim_phase = phase(claim, capacity)?;
    let is_due = if claim_phase == ClaimPhase::Finished {
        record.allows_several_nodes && record.capacity < capacity && driver.has(Capability::ExpandVolume)
    } else {
        // An older member could not decode the reports.
        member_before_0_3(snapshot).is_none()
    };
    is_due.then_some(Expansion { capacity, claim_phase })
}

/// Returns the size in the status of a consumer's claim, or 0.
pub(super) fn claimed_capacity(snapshot: &Snapshot, consumer: &Consumer) -> u64 {
    find_claim(snapshot, consumer).and_then(status_capacity).unwrap_or(0)
}

fn find_claim<'a>(snapshot: &'a Snapshot, consumer: &Consumer) -> Option<&'a Object> {
    let claim = consumer.volume.claim.as_ref()?;
    let stored = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&consumer.pod.namespace), &claim.name)?;
    Some(&stored.object).filter(|object| object.uid() == claim.uid)
}

/// Returns `None` while the controller is at work, and after the expansion proved infeasible.
fn phase(claim: &Object, capacity: u64) -> Option<ClaimPhase> {
    match claim.text(&["status", "allocatedResourceStatuses", "storage"]) {
        Some("NodeResizePending") => Some(ClaimPhase::Pending),
        Some("NodeResizeInProgress") => Some(ClaimPhase::InProgress),
        Some(_) => None,
        None if status_capacity(claim)? >= capacity => Some(ClaimPhase::Finished),
        // Older resizers set only this condition.
        None => claim.is_true("FileSystemResizePending").then_some(ClaimPhase::Pending),
    }
}

fn status_capacity(claim: &Object) -> Option<u64> {
    bytes(claim, &["status", "capacity", "storage"])
}

fn bytes(object: &Object, path: &[&str]) -> Option<u64> {
    let Some(text) = object.text(path) else { return object.at(path)?.as_u64() };
    u64::try_from(text.parse::<Quantity>().ok()?.units()).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_waits_for_the_resizer() {
        let step = |step: &str| json!({"capacity": {"storage": "1Ki"}, "allocatedResourceStatuses": {"storage": step}});
        let condition = json!([{"type": "FileSystemResizePending", "status": "True"}]);
        for (status, expected) in [
            (step("ControllerResizeInProgress"), None),
            (step("NodeResizePending"), Some(ClaimPhase::Pending)),
            (step("NodeResizeInProgress"), Some(ClaimPhase::InProgress)),
            (step("NodeResizeInfeasible"), None),
            (json!({"capacity": {"storage": "1Ki"}}), None),
            (json!({"capacity": {"storage": "1Ki"}, "conditions": condition}), Some(ClaimPhase::Pending)),
            (json!({"capacity": {"storage": "2Ki"}}), Some(ClaimPhase::Finished)),
        ] {
            let metadata = json!({"name": "data", "namespace": "shop"});
            let claim =
                json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "status": status});
            assert_eq!(phase(&Object::from_value(claim).unwrap(), 2048), expected, "{status}");
        }
    }
}
