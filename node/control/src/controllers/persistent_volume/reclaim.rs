//! One volume: who holds it, and what becomes of it when nobody does.
//!
//! Invariant: the data of a volume whose policy is `Retain` is never removed, whoever deletes the volume.

use quorate_objects::{
    admission::Amounts,
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
    persistent_volume::{self, DATA, VOLUME_IN_USE},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use super::claim::lost;
use crate::{
    decision::{Decision, Moment},
    object::{
        edit::{mark_deleted, update},
        pod::is_terminating,
    },
};

/// Keeps one volume.
pub(super) fn keep(objects: &Snapshot, volume: &Stored, moment: &Moment<'_>, decision: &mut Decision) {
    let mut next = volume.object.clone();
    let lost = lost(objects, &next);
    let claimed = next.at(&["spec", "claimRef"]).is_some();
    let claim = holder(objects, &next);
    let held = claim.is_some();
    let deletes = next.text(&["spec", "persistentVolumeReclaimPolicy"]) == Some("Delete");
    let (phase, reason) = match (&lost, claimed, held) {
        (Some(_), ..) => ("Failed", Some("NodeDeleted")),
        (None, false, _) => ("Available", None),
        (None, true, true) => ("Bound", None),
        (None, true, false) => ("Released", None),
    };
    next.merge(&json!({"status": {"phase": phase, "reason": reason, "message": lost}}));
    if let Some(claim) = claim {
        grow(&mut next, claim);
    }
    if claimed && !held && deletes && !is_terminating(&next) {
        mark_deleted(&mut next, moment.wall);
    }
    if is_terminating(&next) && held {
        decision.explain(&volume.key, "a claim holds it; it goes when that is gone");
    } else if is_terminating(&next) {
        next.remove_finalizer(VOLUME_IN_USE);
        if !deletes || lost.is_some() {
            next.remove_finalizer(DATA);
        } else {
            let node = persistent_volume::node_name(&next).unwrap_or_default();
            decision.explain(&volume.key, format!("node {node} is to remove its data"));
        }
        if next.finalizers().is_empty() {
            return decision.propose(Txn::new().remove(volume.key.clone(), volume.modified));
        }
    }
    decision.propose(update(Txn::new(), volume, &next));
}

/// The claim that a volume names, if it is there.
fn holder<'a>(objects: &'a Snapshot, volume: &Object) -> Option<&'a Object> {
    let text = |field: &str| volume.text(&["spec", "claimRef", field]);
    let claim = objects.find(&PERSISTENTVOLUMECLAIMS, text("namespace"), text("name")?)?;
    Some(&claim.object).filter(|claim| persistent_volume::is_held_by(volume, claim))
}

/// A volume is as large as the most that was asked of it: nothing has to be done for that.
fn grow(volume: &mut Object, claim: &Object) {
    const CAPACITY: [&str; 2] = ["spec", "capacity"];
    let size = |amounts: Option<&Value>| Amounts::read(amounts).get("storage");
    let asked = claim.at(&["spec", "resources", "requests"]);
    if let Some(asked) = asked.filter(|asked| size(Some(asked)) > size(volume.at(&CAPACITY))) {
        volume.set(&CAPACITY, asked.clone());
    }
}
