//! Generic ephemeral volume controller.
//!
//! Creates the claim `POD-VOLUME` for each `ephemeral` volume of a pod. The pod owns the claim, so the
//! garbage collector deletes it with the pod.
//!
//! Invariant: an existing claim is never adopted, because the pod would get another workload's data
//! and delete it.

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::{Object, ObjectError},
    snapshot::Stored,
};
use quorate_policy::inventory;
use quorate_proto::kv::txn::Txn;
use quorate_storage::{csi, persistent_volume::CLAIM_IN_USE};
use serde_json::{Value, json};
use thiserror::Error;

use crate::{
    decision::{Decision, ReconcileContext},
    object::event::{self, Event},
    state::ClusterState,
    workload::{
        create_error::CreateError,
        ownership::{namespace_accepts_objects, owned_metadata},
        pod_template::TxnBudget,
    },
};

/// The reason why a pod's ephemeral volume has no claim.
#[derive(Debug, Error)]
enum ClaimError {
    #[error("it exists and does not belong to this pod: rename the pod or the volume, or delete the claim")]
    NameTaken,
    #[error(transparent)]
    Malformed(#[from] ObjectError),
    #[error(transparent)]
    Create(#[from] CreateError),
}

/// Returns whether an object is an active pod with a generic ephemeral volume.
pub(crate) fn needs_claims(Stored { key, object, .. }: &Stored) -> bool {
    PODS.matches_key(key) && object.as_pod().has_ephemeral_volume() && object.as_pod().is_active()
}

/// Creates the first missing claim of a pod. The next reconcile continues, so that each transaction
/// is small and sees the quota usage of the previous one.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    pod: &Stored,
    decision: &mut Decision,
) {
    if !namespace_accepts_objects(state.objects, &pod.object) {
        return;
    }
    for volume in pod.object.as_pod().spec().volumes().filter(|volume| volume.is_ephemeral()) {
        let name = csi::ephemeral_claim_name(pod.object.name(), volume.name().unwrap_or_default());
        let template = &volume.as_json()["ephemeral"]["volumeClaimTemplate"];
        let created = match state.objects.find(&PERSISTENTVOLUMECLAIMS, pod.object.namespace(), &name) {
            Some(claim) if claim.object.is_controlled_by(&pod.object) => continue,
            // Usually the claim of an earlier pod with this name. The scheduler reports the wait.
            Some(claim) if claim.object.is_terminating() => continue,
            Some(_) => Err(ClaimError::NameTaken),
            None => create_claim(state, context, pod, &name, template),
        };
        match created {
            Ok(txn) => decision.propose(txn),
            Err(error) => {
                let message = format!("cannot create the claim {name} of an ephemeral volume: {error}");
                let event = Event {
                    kind: "Warning",
                    reason: "FailedBinding",
                    message: &message,
                    component: "ephemeral_volume",
                };
                event::report_lasting(decision, state.objects, pod, event, context);
            }
        }
        return;
    }
}

fn create_claim(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    pod: &Stored,
    name: &str,
    template: &Value,
) -> Result<Txn, ClaimError> {
    let mut claim = Object::from_value(json!({
        "apiVersion": PERSISTENTVOLUMECLAIMS.api_version(),
        "kind": PERSISTENTVOLUMECLAIMS.kind,
        "metadata": owned_metadata(&pod.object, name, context),
        "spec": template["spec"],
        "status": {"phase": "Pending"},
    }))?;
    claim.add_finalizer(CLAIM_IN_USE);
    for field in ["labels", "annotations"] {
        let values = &template["metadata"][field];
        if values.is_object() {
            claim.set(&["metadata", field], values.clone());
        }
    }
    if claim.at(&["spec", "volumeMode"]).is_none() {
        claim.set(&["spec", "volumeMode"], "Filesystem");
    }
    // A template must not set what a client could not set on the claim itself.
    inventory::remove_protected(&PERSISTENTVOLUMECLAIMS, &mut claim);
    let mut txn = Txn::new().expect(pod.key.clone(), Some(pod.modified));
    let mut budget = TxnBudget::for_owner(&pod.object, state);
    budget.create_object(&mut txn, &PERSISTENTVOLUMECLAIMS, claim)?;
    Ok(txn)
}

#[cfg(test)]
mod tests;
