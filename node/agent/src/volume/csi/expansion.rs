//! The decision whether a volume must be expanded on this node (pure).
//!
//! The driver's resizer grows the volume, raises the PersistentVolume's capacity, and then marks the
//! claim as waiting for a node. Only that mark starts the node's step.

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    meta::quantity::Quantity,
    object::Object,
    snapshot::{Snapshot, Stored},
};

use super::{
    driver::{Capability, Driver},
    state::{ClaimPhase, Consumer, Expansion, VolumeState},
};

/// The annotation by which a resizer says that it has finished a claim's expansion without any node.
const NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";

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
    let Stored { object: claim, modified: claim_revision, .. } = find_claim(snapshot, consumer)?;
    let persistent_volume = &snapshot.find(&PERSISTENTVOLUMES, None, &consumer.volume.name)?.object;
    let capacity = bytes(persistent_volume.as_volume().storage_capacity()?)?;
    let claim_phase = phase(claim, capacity)?;
    if let Some(settled) = volume.settled_expansion.filter(|settled| capacity <= settled.capacity) {
        // A resizer that repeats its step marks the claim again, and then waits for the node.
        let is_marked_again = claim_phase == ClaimPhase::Pending && *claim_revision > settled.claim_revision;
        if !is_marked_again {
            return None;
        }
    }
    if claim_phase == ClaimPhase::Finished {
        let is_required = driver.has(Capability::ExpandVolume) && claim.annotation(NOT_REQUIRED).is_none();
        let is_due = is_required && record.allows_several_nodes && record.capacity < capacity;
        if !is_due {
            return None;
        }
    }
    Some(Expansion { capacity, claim_phase, claim_revision: *claim_revision })
}

/// Returns the size in the status of a consumer's claim, or 0.
pub(super) fn claimed_capacity(snapshot: &Snapshot, consumer: &Consumer) -> u64 {
    find_claim(snapshot, consumer).and_then(|claim| status_capacity(&claim.object)).unwrap_or(0)
}

fn find_claim<'a>(snapshot: &'a Snapshot, consumer: &Consumer) -> Option<&'a Stored> {
    let claim = consumer.volume.claim.as_ref()?;
    let stored: &Stored = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&consumer.pod.namespace), &claim.name)?;
    (stored.object.uid() == claim.uid).then_some(stored)
}

/// Returns `None` while the controller is at work, and after the expansion proved infeasible.
fn phase(claim: &Object, capacity: u64) -> Option<ClaimPhase> {
    match claim.as_claim().resize_status() {
        Some("NodeResizePending") => Some(ClaimPhase::Pending),
        Some("NodeResizeInProgress") => Some(ClaimPhase::InProgress),
        Some(_) => None,
        None if status_capacity(claim)? >= capacity => Some(ClaimPhase::Finished),
        // Older resizers set only this condition.
        None => claim.is_true("FileSystemResizePending").then_some(ClaimPhase::Pending),
    }
}

fn status_capacity(claim: &Object) -> Option<u64> {
    bytes(claim.as_claim().storage_capacity()?)
}

fn bytes(size: &serde_json::Value) -> Option<u64> {
    let Some(text) = size.as_str() else { return size.as_u64() };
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
