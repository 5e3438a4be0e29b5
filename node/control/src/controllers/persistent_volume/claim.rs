//! One claim: what it waits for, or which volume it holds.
//!
//! Invariant: a claim whose volume or node is gone says so, and never gets another volume: whoever used it would find an empty one where
//! data was.

use quorate_objects::{
    kinds::{NODES, PERSISTENTVOLUMES},
    object::Object,
    persistent_volume::{self, CLAIM_IN_USE},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use super::{class_of, provision::reference};
use crate::{
    decision::{Decision, Moment},
    object::{
        edit::{Condition, set_condition, update, update_as_lock},
        pod::{is_terminating, node_name},
    },
};

/// The condition of a claim that holds no volume, with what it waits for.
const BOUND: &str = "Bound";

/// How a claim stands.
enum Standing<'a> {
    /// It holds this volume.
    Holds(&'a Object),
    /// It can hold this volume, which nobody holds.
    Takes(&'a Stored),
    /// It has no volume yet; the reason in a word and in a sentence.
    Waits(&'static str, String),
    /// Its data is out of reach for good.
    Lost(String),
}

/// Keeps one claim; `users` are the pods that use it and have not ended.
pub(super) fn keep(
    objects: &Snapshot,
    claim: &Stored,
    users: &[&Object],
    moment: &Moment<'_>,
    decision: &mut Decision,
) {
    let mut next = claim.object.clone();
    if is_terminating(&next) {
        match users.iter().find(|pod| node_name(pod).is_some()) {
            Some(pod) => {
                decision.explain(&claim.key, format!("pod {} uses it; it goes when that has ended", pod.name()));
            }
            None => {
                next.remove_finalizer(CLAIM_IN_USE);
                decision.propose(if next.finalizers().is_empty() {
                    Txn::new().remove(claim.key.clone(), claim.modified)
                } else {
                    update(Txn::new(), claim, &next)
                });
            }
        }
        return;
    }
    next.add_finalizer(CLAIM_IN_USE);
    if next.at(&["spec", "storageClassName"]).is_none()
        && let Ok(class) = class_of(objects, &next)
    {
        next.set(&["spec", "storageClassName"], class.object.name());
    }
    let mut txn = Txn::new();
    let (phase, reason, message) = match standing(objects, &next, users) {
        Standing::Holds(volume) => {
            hold(&mut next, volume);
            decision.propose(update(txn, claim, &next));
            return;
        }
        Standing::Takes(volume) => {
            let mut held = volume.object.clone();
            held.set(&["spec", "claimRef"], reference(&next));
            txn = update(txn, volume, &held);
            ("Pending", "Binding", format!("takes volume {}", held.name()))
        }
        Standing::Waits(reason, message) => ("Pending", reason, message),
        Standing::Lost(message) => ("Lost", "DataLost", message),
    };
    next.set(&["status", "phase"], phase);
    set_condition(&mut next, Condition { kind: BOUND, status: "False", reason, message: &message }, moment.wall);
    decision.explain(&claim.key, message);
    decision.propose(update_as_lock(txn, claim, &next));
}

fn standing<'a>(objects: &'a Snapshot, claim: &Object, users: &[&Object]) -> Standing<'a> {
    let Some(name) = claim.text(&["spec", "volumeName"]).filter(|name| !name.is_empty()) else {
        return match (class_of(objects, claim), users.first()) {
            (Err(reason), _) => Standing::Waits("NoStorageClass", reason),
            (Ok(_), None) => Standing::Waits("WaitForFirstConsumer", "waits for the first pod that uses it".to_owned()),
            (Ok(_), Some(pod)) => {
                let message = format!("waits for pod {} to be bound to a node", pod.name());
                Standing::Waits("WaitForPodScheduled", message)
            }
        };
    };
    let had_one = matches!(claim.text(&["status", "phase"]), Some("Bound" | "Lost"));
    let Some(volume) = objects.find(&PERSISTENTVOLUMES, None, name) else {
        return if had_one {
            Standing::Lost(format!("its volume {name} is gone"))
        } else {
            Standing::Waits("VolumeNotFound", format!("there is no volume {name}"))
        };
    };
    let object = &volume.object;
    if persistent_volume::is_held_by(object, claim) {
        return lost(objects, object).map_or(Standing::Holds(object), Standing::Lost);
    }
    if object.at(&["spec", "claimRef"]).is_some() || is_terminating(object) {
        return Standing::Waits("VolumeTaken", format!("volume {name} is held by another claim, or is being deleted"));
    }
    Standing::Takes(volume)
}

/// Why nobody will reach the data of a volume again, if that is so.
pub(crate) fn lost(objects: &Snapshot, volume: &Object) -> Option<String> {
    let there = objects.list(&NODES).any(|node| persistent_volume::is_on(volume, &node.object));
    let node = persistent_volume::node_name(volume).unwrap_or_default();
    (!there).then(|| format!("its data was on node {node}, which was deleted"))
}

/// Notes in a claim that it holds a volume.
pub(super) fn hold(claim: &mut Object, volume: &Object) {
    let of_volume = |field: &str| volume.at(&["spec", field]).cloned().unwrap_or(Value::Null);
    claim.set(&["spec", "volumeName"], volume.name());
    claim.set(
        &["status"],
        json!({"phase": "Bound", "accessModes": of_volume("accessModes"), "capacity": of_volume("capacity")}),
    );
}
