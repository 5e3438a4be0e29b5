//! The hold on the claims of a pod that was removed by force while its containers still ran.
//!
//! The pod's node starts no pod on the same claims until those containers have stopped. Other nodes cannot see
//! them, so a claim that they could mount records the node for as long as the stop may take.

use std::time::Duration;

use quorate_objects::{
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};

use crate::persistent_volume;

/// The annotation of a claim, with the node's name and the start of the hold, separated by a space.
pub const STOPPING_ON: &str = "quorate.dev/stopping-on";

/// The holder of a claim that more than one node may still use. It is no node's name, so all of them wait.
const SEVERAL_NODES: &str = "*";

/// Long enough for a node to stop a container, or to be found unreachable.
pub const HOLD: Duration = Duration::from_secs(15);

/// Returns the pod's claims that another node could mount right away.
#[must_use]
pub fn shared_claims<'a>(snapshot: &'a Snapshot, pod: &Object) -> Vec<&'a Stored> {
    let mut claims: Vec<&Stored> = Vec::new();
    for name in pod.as_pod().named_claims() {
        let Some(claim) = snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name) else { continue };
        let volume = snapshot.named_volume(&claim.object);
        let is_shared = volume.is_some_and(|volume| !persistent_volume::is_provisioned(&volume.object));
        if is_shared && claims.iter().all(|listed| listed.key != claim.key) {
            claims.push(claim);
        }
    }
    claims
}

/// Adds the hold on a claim to a transaction.
#[must_use]
pub fn hold(txn: Txn, claim: &Stored, node: &str, wall: Timestamp) -> Txn {
    let is_held_elsewhere = holder(&claim.object).is_some_and(|holder| holder != node);
    let node = if is_held_elsewhere { SEVERAL_NODES } else { node };
    let mut held = claim.object.clone();
    held.set(&["metadata", "annotations", STOPPING_ON], format!("{node} {}", rfc3339(wall)));
    txn.update(claim.key.clone(), claim.modified, held.to_document())
}

/// Returns the node that holds a claim.
#[must_use]
pub fn holder(claim: &Object) -> Option<&str> {
    claim.annotation(STOPPING_ON)?.split(' ').next()
}

/// Returns the rest of a claim's hold, if it has one. A hold far in the future has ended, because the
/// clock has been set back.
#[must_use]
pub fn time_left(claim: &Object, wall: Timestamp) -> Option<Duration> {
    let since = claim.annotation(STOPPING_ON)?.rsplit(' ').next().and_then(|time| time.parse::<Timestamp>().ok());
    let age = since.map(|since| wall.duration_since(since).unsigned_abs());
    Some(HOLD.saturating_sub(age.unwrap_or(HOLD)))
}
