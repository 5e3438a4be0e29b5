//! ResourceClaim controller, for dynamic resource allocation.
//!
//! Creates a pod's claims from their templates, and releases the claims of pods that have ended. The
//! scheduler allocates claims, and reserves them for the pods that it binds.
//!
//! Invariant: a generated claim and its entry in the pod's status are written in one transaction, so a
//! stale leader cannot create a second one.

use quorate_objects::{
    kinds::{NODES, PODS, RESOURCECLAIMS, RESOURCECLAIMTEMPLATES},
    object::{Object, ObjectError},
    resource_claim::{self, ClaimSource, FINALIZER, MAX_CONSUMERS, PodClaim},
    snapshot::{Snapshot, Stored},
};
use quorate_policy::inventory;
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};
use thiserror::Error;

use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{delete, update},
        event::{self, Event},
        node_affinity::NodeAffinity,
    },
    spec_error::SpecError,
    state::ClusterState,
    workload::{
        create_error::CreateError,
        ownership::{namespace_accepts_objects, owned_metadata},
        pod_template::TxnBudget,
    },
};

/// The annotation of a generated claim that names its entry in the pod's `spec.resourceClaims`.
const ENTRY_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";

/// Maximum length of a generated name before its dash and random suffix, so that it fits in a DNS label.
const MAX_STEM: usize = 57;

const RESERVED_FOR: [&str; 2] = ["status", "reservedFor"];
const CLAIM_STATUSES: [&str; 2] = ["status", "resourceClaimStatuses"];

/// The reason why a pod's claim cannot be created or reserved.
#[derive(Debug, Error)]
enum EntryError {
    #[error("the ResourceClaimTemplate {0} does not exist")]
    NoTemplate(String),
    #[error("the ResourceClaim {0} is reserved for {MAX_CONSUMERS} consumers, which is the limit")]
    TooManyConsumers(String),
    #[error("the devices of the ResourceClaim {0} are not available on the pod's node")]
    OtherNode(String),
    #[error(transparent)]
    NodeSelector(#[from] SpecError),
    #[error(transparent)]
    Malformed(#[from] ObjectError),
    #[error(transparent)]
    Create(#[from] CreateError),
}

/// Returns whether an object is an active pod with `resourceClaims`.
pub(crate) fn has_claims(Stored { key, object, .. }: &Stored) -> bool {
    PODS.matches_key(key) && object.as_pod().has_resource_claims() && object.as_pod().is_active()
}

/// Creates or reserves one claim of a pod. The next reconcile continues, so that each transaction is
/// small and sees the quota usage of the previous one.
pub(crate) fn reconcile_pod(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    pod: &Stored,
    decision: &mut Decision,
) {
    if !namespace_accepts_objects(state.objects, &pod.object) {
        return;
    }
    for entry in resource_claim::pod_claims(&pod.object) {
        let step = match entry.source {
            ClaimSource::Pending { template } => generate(state, context, pod, entry.name, template).map(Some),
            _ => reserve(state.objects, &pod.object, &entry),
        };
        match step {
            Ok(None) => continue,
            Ok(Some(txn)) => decision.propose(txn),
            Err(error) => {
                let message = format!("cannot provide the claim {}: {error}", entry.name);
                let reason = match entry.source {
                    ClaimSource::Pending { .. } => "FailedResourceClaimCreation",
                    _ => "FailedResourceClaimReservation",
                };
                let event = Event { kind: "Warning", reason, message: &message, component: "resource_claim" };
                event::report_lasting(decision, state.objects, pod, event, context);
            }
        }
        return;
    }
}

/// Creates the claim of a pod's entry from its template, and records it in the pod's status.
fn generate(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    pod: &Stored,
    entry: &str,
    template: &str,
) -> Result<Txn, EntryError> {
    // A client that replaces the pod's status may have removed the record of an existing claim.
    let owned = state.objects.controlled_by(&RESOURCECLAIMS, &pod.object);
    if let Some(existing) = owned.into_iter().find(|claim| claim.object.annotation(ENTRY_ANNOTATION) == Some(entry)) {
        return Ok(record(pod, entry, existing.object.name()));
    }
    let Some(template) = state.objects.find(&RESOURCECLAIMTEMPLATES, pod.object.namespace(), template) else {
        return Err(EntryError::NoTemplate(template.to_owned()));
    };
    let claim = new_claim(&pod.object, entry, &template.object, context)?;
    let mut txn = record(pod, entry, claim.name());
    let mut budget = TxnBudget::for_owner(&pod.object, state);
    budget.create_object(&mut txn, &RESOURCECLAIMS, claim)?;
    Ok(txn)
}

fn new_claim(
    pod: &Object,
    entry: &str,
    template: &Object,
    context: &ReconcileContext<'_>,
) -> Result<Object, ObjectError> {
    let stem = format!("{}-{entry}", pod.name());
    // A dot followed by a dash is not a valid name.
    let stem = stem[..stem.floor_char_boundary(MAX_STEM)].trim_end_matches('.');
    let name = format!("{stem}-{}", context.random.suffix(5));
    let mut claim = Object::from_value(json!({
        "apiVersion": RESOURCECLAIMS.api_version(),
        "kind": RESOURCECLAIMS.kind,
        "metadata": owned_metadata(pod, &name, context),
        "spec": template.at(&["spec", "spec"]),
        "status": {},
    }))?;
    claim.set(&["metadata", "generateName"], format!("{stem}-"));
    for field in ["labels", "annotations"] {
        if let Some(values) = template.at(&["spec", "metadata", field]).filter(|values| values.is_object()) {
            claim.set(&["metadata", field], values.clone());
        }
    }
    // A template must not set what a client could not set on the claim itself.
    inventory::remove_protected(&RESOURCECLAIMS, &mut claim);
    claim.set(&["metadata", "annotations", ENTRY_ANNOTATION], entry);
    Ok(claim)
}

/// Returns the transaction that records the claim of an entry in the pod's status.
fn record(pod: &Stored, entry: &str, claim: &str) -> Txn {
    let mut statuses = pod.object.items(&CLAIM_STATUSES).to_vec();
    statuses.push(json!({"name": entry, "resourceClaimName": claim}));
    let mut changed = pod.object.clone();
    changed.set(&CLAIM_STATUSES, statuses);
    update(Txn::new(), pod, &changed)
}

/// Reserves an allocated claim for a pod that was bound without a reservation, for example by its
/// `nodeName`. Returns `None` if there is nothing to reserve.
fn reserve(objects: &Snapshot, pod: &Object, entry: &PodClaim<'_>) -> Result<Option<Txn>, EntryError> {
    let Some(node) = pod.as_pod().node_name() else { return Ok(None) };
    // The agent reports a claim that is missing or belongs to another pod.
    let Ok(Some(stored)) = resource_claim::resolve(objects, pod, entry) else { return Ok(None) };
    let claim = &stored.object;
    if !resource_claim::is_allocated(claim) || claim.is_terminating() || resource_claim::is_reserved_for(claim, pod) {
        return Ok(None);
    }
    // The driver on another node could take the allocation to mean its own device of the same name.
    if let Some(selector) = claim.at(&["status", "allocation", "nodeSelector"]) {
        let Some(node) = objects.find(&NODES, None, node) else { return Ok(None) };
        if !NodeAffinity::from_node_selector(Some(selector))?.allows(&node.object) {
            return Err(EntryError::OtherNode(claim.name().to_owned()));
        }
    }
    let mut consumers = claim.items(&RESERVED_FOR).to_vec();
    if consumers.len() >= MAX_CONSUMERS {
        return Err(EntryError::TooManyConsumers(claim.name().to_owned()));
    }
    consumers.push(json!({"resource": PODS.plural, "name": pod.name(), "uid": pod.uid()}));
    let mut changed = claim.clone();
    changed.set(&RESERVED_FOR, consumers);
    Ok(Some(update(Txn::new(), stored, &changed)))
}

/// Removes the reservations of pods that have ended, frees the devices of a claim without consumers,
/// and deletes the generated claim of a pod that has ended.
pub(crate) fn reconcile_claim(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    let claim = &stored.object;
    let reserved = claim.items(&RESERVED_FOR);
    // The pods need no compares: one that has ended never runs again under its UID.
    let consumers: Vec<Value> =
        reserved.iter().filter(|consumer| !has_ended(state.objects, claim, consumer)).cloned().collect();
    let mut changed = claim.clone();
    if !consumers.is_empty() {
        if consumers.len() < reserved.len() {
            changed.set(&RESERVED_FOR, consumers);
            decision.propose(update(Txn::new(), stored, &changed));
        }
        return;
    }
    changed.unset(&RESERVED_FOR);
    // An allocation without the finalizer is not a scheduler's. A finalizer without an allocation is the
    // first of the two writes of kube-scheduler.
    if claim.finalizers().contains(&FINALIZER) && (resource_claim::is_allocated(claim) || claim.is_terminating()) {
        changed.unset(&["status", "allocation"]);
        changed.unset(&["status", "devices"]);
        changed.remove_finalizer(FINALIZER);
    }
    if changed != *claim {
        decision.propose(update(Txn::new(), stored, &changed));
    } else if state.objects.controller_of(&PODS, claim).is_some_and(|pod| pod.object.as_pod().is_terminated()) {
        decision.propose(delete(Txn::new(), stored, context.wall));
    }
}

/// Returns whether a consumer is a pod that is gone or finished. A terminating pod still uses its devices.
fn has_ended(objects: &Snapshot, claim: &Object, consumer: &Value) -> bool {
    let text = |field: &str| consumer[field].as_str().unwrap_or_default();
    if !text("apiGroup").is_empty() || text("resource") != "pods" {
        return false;
    }
    let pod = objects.find(&PODS, claim.namespace(), text("name"));
    pod.is_none_or(|pod| pod.object.uid() != text("uid") || pod.object.as_pod().is_terminated())
}

/// Deletes a ResourceSlice whose node is deleted. Not every driver makes the Node the slice's owner.
pub(crate) fn reconcile_slice(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    slice: &Stored,
    decision: &mut Decision,
) {
    let Some(name) = slice.object.text(&["spec", "nodeName"]).filter(|name| !name.is_empty()) else { return };
    let Ok(node) = NODES.key(None, name) else { return };
    if state.objects.uid(&node).is_none() {
        decision.propose(delete(Txn::new().expect(node, None), slice, context.wall));
    }
}

#[cfg(test)]
mod tests;
