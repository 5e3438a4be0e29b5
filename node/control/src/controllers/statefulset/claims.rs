//! The claims of a set's pods: `data-web-0` is made with `web-0`, found again by its successor, and goes when the set says so.
//!
//! Invariant: a claim is removed only because of `persistentVolumeClaimRetentionPolicy`, by what owns it: the set, or a pod that is scaled
//! away. A pod that is wanted again before it has gone keeps its claims.

use quorate_objects::{
    kinds::PERSISTENTVOLUMECLAIMS, object::Object, persistent_volume::CLAIM_IN_USE, snapshot::Stored,
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use serde_json::{Value, json};

use super::{ROOM, Set, ordinal::Ordinal};
use crate::{
    decision::Decision,
    object::{edit::update, pod::is_terminating},
    workload::{owner_index::controlled_by, pod_template::Room},
};

/// The name of a claim's template.
pub(super) fn name_of(template: &Value) -> Option<&str> {
    template.pointer("/metadata/name")?.as_str()
}

/// The name of a pod's claim.
pub(super) fn name(template: &str, pod: &str) -> String {
    format!("{template}-{pod}")
}

/// Makes the claims that an ordinal's pod needs and that are not there.
///
/// # Errors
/// Why the namespace does not let one in.
pub(super) fn make(set: Set<'_>, ordinal: &Ordinal<'_>, txn: &mut Txn, room: &mut Room<'_>) -> Result<(), String> {
    for template in &set.wanted.claims {
        let missing = name_of(template).map(|own| name(own, &ordinal.name)).filter(|name| find(set, name).is_none());
        if let Some(claim) = missing.and_then(|name| new_claim(set, template, &name)) {
            room.add(txn, &PERSISTENTVOLUMECLAIMS, claim)?;
        }
    }
    Ok(())
}

/// Has the claims of all pods go with whom they are to go with; makes those that a waiting pod lacks.
pub(super) fn settle(
    set: Set<'_>,
    ordinals: &[Ordinal<'_>],
    surplus: &[Ordinal<'_>],
    mut txn: Txn,
    room: &mut Room<'_>,
    decision: &mut Decision,
) -> Txn {
    let owner = set.wanted.delete_with_set.then(|| controlled_by(&set.set.object));
    let pods = ordinals.iter().map(|ordinal| (ordinal, false)).chain(surplus.iter().map(|ordinal| (ordinal, true)));
    for (ordinal, scaled_away) in pods {
        let Some(pod) = ordinal.pod else { continue };
        if txn.operations() > ROOM {
            break;
        }
        if ordinal.active().is_some()
            && let Err(reason) = make(set, ordinal, &mut txn, room)
        {
            decision.explain(&pod.key, reason);
        }
        let owner =
            if scaled_away && set.wanted.delete_with_pod { Some(controlled_by(&pod.object)) } else { owner.clone() };
        for template in set.wanted.claims.iter().filter_map(name_of) {
            let claim = find(set, &name(template, &ordinal.name)).filter(|claim| !is_terminating(&claim.object));
            if let Some(claim) = claim {
                txn = update(txn, claim, &owned_by(&claim.object, &set.set.object, &ordinal.name, owner.as_ref()));
            }
        }
    }
    txn
}

fn find<'a>(set: Set<'a>, name: &str) -> Option<&'a Stored> {
    set.snapshot.objects.find(&PERSISTENTVOLUMECLAIMS, set.set.object.namespace(), name).map(AsRef::as_ref)
}

/// A claim that has this owner, in the place of the set and its pod.
fn owned_by(claim: &Object, set: &Object, pod: &str, owner: Option<&Value>) -> Object {
    let mut owners = claim.items(&["metadata", "ownerReferences"]).to_vec();
    owners.retain(|found| {
        let is = |kind: &str, name: &str| {
            let text = |field: &str| found.get(field).and_then(Value::as_str);
            text("kind") == Some(kind) && text("name") == Some(name)
        };
        !is(set.kind(), set.name()) && !is("Pod", pod)
    });
    owners.extend(owner.cloned());
    let mut owned = claim.clone();
    if owners.is_empty() {
        owned.unset(&["metadata", "ownerReferences"]);
    } else {
        owned.set(&["metadata", "ownerReferences"], owners);
    }
    owned
}

fn new_claim(set: Set<'_>, template: &Value, name: &str) -> Option<Object> {
    let owner = &set.set.object;
    let mut labels = template.pointer("/metadata/labels").cloned().unwrap_or_else(|| json!({}));
    for (label, value) in owner.strings(&["spec", "selector", "matchLabels"]) {
        labels[label] = value.into();
    }
    let claim = json!({
        "apiVersion": PERSISTENTVOLUMECLAIMS.api_version(),
        "kind": PERSISTENTVOLUMECLAIMS.kind,
        "metadata": {
            "name": name,
            "namespace": owner.namespace(),
            "uid": set.moment.random.uid(),
            "creationTimestamp": rfc3339(set.moment.wall),
            "generation": 1,
            "labels": labels,
            "annotations": template.pointer("/metadata/annotations").cloned().unwrap_or_else(|| json!({})),
            "finalizers": [CLAIM_IN_USE],
        },
        "spec": template.get("spec"),
        "status": {"phase": "Pending"},
    });
    let mut claim = Object::from_value(claim).ok()?;
    if set.wanted.delete_with_set {
        claim.set(&["metadata", "ownerReferences"], vec![controlled_by(owner)]);
    }
    Some(claim)
}
