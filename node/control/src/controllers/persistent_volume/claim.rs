//! Reconciliation of one PersistentVolumeClaim.
//!
//! Invariant: a claim whose volume or node is deleted becomes `Lost` and never gets another volume.
//! Its users would otherwise find an empty volume in place of their data. It becomes `Bound` again
//! if a node that has the data adopts the volume.
//!
//! Invariant: once a claim is bound to a CSI volume, its capacity, its attributes class and their
//! conditions belong to the driver's resizer and to the nodes.

use quorate_objects::{
    compose::is_export_pod,
    kinds::{NODES, PERSISTENTVOLUMES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{
    csi,
    persistent_volume::{self, CLAIM_IN_USE},
    replicated_volume::{ReplicatedVolume, SLOT},
    volume_operation::{
        LOCK,
        create::{self, Hold, NewOperation, held_reason},
        readers::pending_reader,
    },
};
use serde_json::json;

use super::{
    claim_users,
    error::ProvisionError,
    matching::{
        Provisioner, attributes_class, is_reserved_for, matching_volumes, mismatched_field, waits_for_consumer,
    },
    provision::{claim_ref, provision},
    replicas::{ReplicaError, ReplicaPlacer},
    selected_node::{
        SELECTED_NODE, expire_tried_nodes, forget_tried_nodes, reject_unusable_node, select_node, usable_node,
        was_tried,
    },
    storage_class,
};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{Condition, set_condition, unset_condition, update, update_as_lock, update_or_remove},
        event::{self, Event},
    },
    state::ClusterState,
};

/// The condition that explains why a claim is not bound.
const BOUND: &str = "Bound";

/// The reason of a claim whose provisioner cannot create a volume.
const PROVISIONING_FAILED: &str = "ProvisioningFailed";

/// The annotation without which kube-scheduler does not consider a claim bound.
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";

/// The annotations that name the external provisioner which must act on a claim.
const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

/// The binding state of a claim.
enum ClaimPhase<'a> {
    /// The claim is bound to this volume.
    Bound(&'a Object),
    /// The claim can bind to this available volume.
    Binding(&'a Stored),
    /// The built-in provisioner can create the volume on this node.
    Provision { class: &'a Object, node: &'a Stored },
    /// No node can have a replicated volume for the claim.
    Unreplicable(ReplicaError),
    /// The claim must become a copy of the claim with this name.
    Clone(String),
    /// The claim waits for an external provisioner. `node` must still be selected for it.
    Provisioning { provisioner: &'a str, node: Option<&'a str> },
    /// The claim has no volume yet. Holds the condition's reason and message.
    Pending(&'static str, String),
    /// The claim no longer has its volume. Holds the condition's reason and message.
    Lost(&'static str, String),
}

/// Reconciles a PersistentVolumeClaim.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    claim: &Stored,
    decision: &mut Decision,
) {
    let objects = state.objects;
    let users = claim_users(objects, &claim.object);
    let mut next = claim.object.clone();
    if next.is_terminating() {
        // The node would otherwise remove the data while a step still writes it.
        if let Some(operation) = next.annotation(LOCK) {
            decision.explain(&claim.key, format!("the claim will be deleted when operation {operation} releases it"));
            return;
        }
        if let Some(reader) = pending_reader(objects, &claim.object) {
            decision.explain(&claim.key, format!("the claim will be deleted when {reader}"));
            return;
        }
        // The pod of an export is still scheduled, unless the claim has no data for it.
        let is_bound = next.as_storage().phase() == Some("Bound");
        match users.iter().find(|pod| pod.as_pod().node_name().is_some() || (is_bound && is_export_pod(pod))) {
            Some(pod) => {
                decision.explain(
                    &claim.key,
                    format!("in use by pod {}: the claim will be deleted when the pod terminates", pod.name()),
                );
            }
            None => {
                next.remove_finalizer(CLAIM_IN_USE);
                decision.propose(update_or_remove(Txn::new(), claim, &next));
            }
        }
        return;
    }
    if let Some(txn) = reject_unusable_node(objects, claim, context) {
        decision.propose(txn);
        return;
    }
    expire_tried_nodes(&mut next, context, decision);
    next.add_finalizer(CLAIM_IN_USE);
    // A default class also applies to older claims, unless they already have a volume.
    if next.as_storage().class_name_json().is_none()
        && !was_bound(&next)
        && let Ok(class) = storage_class(objects, &next)
    {
        next.set_storage_class_name(class.object.name());
    }
    let mut txn = Txn::new();
    let (phase, reason, message) = match claim_phase(objects, &next, &users) {
        ClaimPhase::Bound(volume) => {
            mark_bound(&mut next, volume);
            decision.propose(update(txn, claim, &next));
            return;
        }
        ClaimPhase::Binding(volume) => {
            let mut reserved = volume.object.clone();
            reserved.set_claim_ref(claim_ref(&next));
            next.set_volume_name(reserved.name());
            txn = update(txn, volume, &reserved);
            ("Pending", "Binding", format!("binding to volume {}", reserved.name()))
        }
        ClaimPhase::Provision { class, node } => {
            match ReplicaPlacer::new(objects).place_for_class(&next, class, &node.object, context.random) {
                Ok(replicated) => {
                    // On a node that was deleted meanwhile, the claim would be lost before its first use.
                    txn = txn.expect(node.key.clone(), Some(node.modified));
                    decision.propose(provision(txn, claim, class, &node.object, replicated.as_ref(), context));
                    return;
                }
                Err(error) => {
                    let message = format!("failed to provision a volume on node {}: {error}", node.object.name());
                    warn_of_failure(objects, &next, &message, context, decision);
                    ("Pending", PROVISIONING_FAILED, message)
                }
            }
        }
        ClaimPhase::Unreplicable(error) => {
            let message = error.to_string();
            warn_of_failure(objects, &next, &message, context, decision);
            ("Pending", PROVISIONING_FAILED, message)
        }
        ClaimPhase::Clone(source) => {
            let identity = NewOperation::new(context.random, context.wall.as_second());
            match identity.clone_claim(objects, &next, &source).and_then(|clone| create::transaction(&clone)) {
                Ok(creation) => {
                    txn = creation;
                    // The hold also keeps the next reconcile from creating a second operation.
                    Hold::Uncloned.set(&mut next);
                    ("Pending", "WaitForData", Hold::Uncloned.reason().to_owned())
                }
                Err(error) => ("Pending", "WaitForSource", format!("waiting to copy claim {source}: {error}")),
            }
        }
        ClaimPhase::Provisioning { provisioner, node } => {
            for key in PROVISIONER_ANNOTATIONS {
                next.set(&["metadata", "annotations", key], provisioner);
            }
            if let Some(node) = node {
                select_node(&mut next, node);
            }
            let message = format!("waiting for the provisioner `{provisioner}` to create a volume");
            ("Pending", "ExternalProvisioning", message)
        }
        ClaimPhase::Pending(reason, message) => ("Pending", reason, message),
        ClaimPhase::Lost(reason, message) => ("Lost", reason, message),
    };
    next.set(&["status", "phase"], phase);
    set_condition(&mut next, Condition { kind: BOUND, status: "False", reason, message: &message }, context.wall);
    decision.explain(&claim.key, message);
    decision.propose(update_as_lock(txn, claim, &next));
}

fn warn_of_failure(
    objects: &Snapshot,
    claim: &Object,
    message: &str,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) {
    let event =
        Event { kind: "Warning", reason: PROVISIONING_FAILED, message, component: "persistentvolume-controller" };
    decision.propose(event::record_lasting(objects, claim, event, context));
}

fn was_bound(claim: &Object) -> bool {
    matches!(claim.as_storage().phase(), Some("Bound" | "Lost"))
}

fn claim_phase<'a>(objects: &'a Snapshot, claim: &Object, users: &[&Object]) -> ClaimPhase<'a> {
    let Some(name) = claim.as_claim().bound_volume() else {
        return unbound_phase(objects, claim, users);
    };
    let Some(volume) = objects.find(&PERSISTENTVOLUMES, None, name) else {
        return if was_bound(claim) {
            ClaimPhase::Lost("DataLost", format!("volume {name} no longer exists"))
        } else {
            ClaimPhase::Pending("VolumeNotFound", format!("volume {name} not found"))
        };
    };
    let object = &volume.object;
    if persistent_volume::is_bound_to(object, claim) {
        return match data_loss_reason(objects, object) {
            Some(message) => ClaimPhase::Lost("DataLost", message),
            None => ClaimPhase::Bound(object),
        };
    }
    let is_taken = object.as_volume().claim_ref_json().is_some() && !is_reserved_for(object, claim);
    if is_taken && was_bound(claim) {
        // A volume populator hands the volume of its temporary claim to the real one, and then waits
        // for this phase.
        return ClaimPhase::Lost("ClaimMisbound", format!("volume {name} is now bound to another claim"));
    }
    if is_taken || object.is_terminating() {
        return ClaimPhase::Pending(
            "VolumeTaken",
            format!("volume {name} is bound to another claim or is being deleted"),
        );
    }
    if let Some(field) = mismatched_field(object, claim) {
        return ClaimPhase::Pending("VolumeMismatch", format!("the `{field}` of volume {name} does not fit the claim"));
    }
    ClaimPhase::Binding(volume)
}

/// Returns the state of a claim that names no volume.
fn unbound_phase<'a>(objects: &'a Snapshot, claim: &Object, users: &[&Object]) -> ClaimPhase<'a> {
    // Its operation provisions the volume.
    if let Some(reason) = held_reason(claim) {
        return ClaimPhase::Pending("WaitForData", reason.to_owned());
    }
    let class = storage_class(objects, claim).map(|class| &class.object);
    let waits = class.as_ref().is_ok_and(|class| waits_for_consumer(class));
    let selected = claim.annotation(SELECTED_NODE);
    // The built-in scheduler binds no pod before its claims, so this pod has bypassed it.
    let mut active_users = users.iter().filter(|pod| pod.as_pod().is_active());
    let pod_node = active_users.find_map(|pod| usable_node(objects, pod.as_pod().node_name()?));

    let candidates = matching_volumes(objects, claim);
    for volume in candidates.iter().copied() {
        let is_on_pod_node =
            pod_node.is_some_and(|node| persistent_volume::is_accessible_from(&volume.object, &node.object));
        // With a selected node, a provisioner may already be at work.
        if !waits || is_reserved_for(&volume.object, claim) || (is_on_pod_node && selected.is_none()) {
            return ClaimPhase::Binding(volume);
        }
    }
    let class = match class {
        Ok(class) => class,
        Err(error) => return ClaimPhase::Pending("NoStorageClass", error.to_string()),
    };
    match Provisioner::of(class, claim) {
        Ok(Provisioner::Builtin) => {
            if persistent_volume::is_replicated_class(class)
                && candidates.is_empty()
                && let Err(error) = ReplicaPlacer::new(objects).check_cluster(claim)
            {
                return ClaimPhase::Unreplicable(error);
            }
            // The pod's node comes first, because the pod cannot move to the volume.
            if let Some(node) = pod_node.or_else(|| usable_node(objects, selected?)) {
                return ClaimPhase::Provision { class, node };
            }
        }
        Ok(Provisioner::External(provisioner)) => {
            if !waits || selected.is_some() {
                return ClaimPhase::Provisioning { provisioner, node: None };
            }
            if let Some(node) = pod_node.map(|node| node.object.name()) {
                if was_tried(claim, node) {
                    let message = format!("the provisioner `{provisioner}` could not create a volume for node {node}");
                    return ClaimPhase::Pending(PROVISIONING_FAILED, message);
                }
                return ClaimPhase::Provisioning { provisioner, node: Some(node) };
            }
        }
        Err(ProvisionError::AwaitsClone { claim: source }) if candidates.is_empty() => {
            return ClaimPhase::Clone(source);
        }
        Err(error) if candidates.is_empty() || pod_node.is_some() => {
            return ClaimPhase::Pending("FailedBinding", error.to_string());
        }
        Err(_) => {} // The scheduler can still choose one of the static volumes.
    }
    match users.first() {
        Some(pod) => {
            ClaimPhase::Pending("WaitForPodScheduled", format!("waiting for pod {} to be scheduled", pod.name()))
        }
        None => ClaimPhase::Pending(
            "WaitForFirstConsumer",
            "waiting for first consumer to be created before binding".to_owned(),
        ),
    }
}

/// Returns a message if a provisioned volume's data is lost because its nodes were deleted.
pub(crate) fn data_loss_reason(objects: &Snapshot, volume: &Object) -> Option<String> {
    if !persistent_volume::is_provisioned(volume) {
        return None;
    }
    // An unreadable record does not show that the data is lost.
    if let Some((_, replicated)) = ReplicatedVolume::of(objects, volume).ok()? {
        let [first, second] = replicated.record.replicas.map(|replica| replica.node);
        let node_exists = [&first, &second].into_iter().any(|node| objects.find(&NODES, None, node).is_some());
        return (!node_exists).then(|| format!("the data was on nodes {first} and {second}, which have been deleted"));
    }
    if volume.annotation(SLOT).is_some() {
        return Some("the cluster has no record of the volume's copies".to_owned());
    }
    let node_exists = objects.nodes().any(|node| persistent_volume::is_on(volume, &node.object));
    let node = persistent_volume::node_name(volume).unwrap_or_default();
    (!node_exists).then(|| format!("the data was on node {node}, which has been deleted"))
}

/// Marks a claim as bound to a volume.
pub(super) fn mark_bound(claim: &mut Object, volume: &Object) {
    let is_newly_bound = claim.as_storage().phase() != Some("Bound");
    claim.set_volume_name(volume.name());
    claim.set(&["metadata", "annotations", BIND_COMPLETED], "yes");
    forget_tried_nodes(claim);
    claim.merge(&json!({"status": {"phase": "Bound", "accessModes": volume.as_storage().access_modes_json()}}));
    // A resizer raises the capacity of a CSI volume before the node has grown its file system.
    if is_newly_bound || csi::driver_of(volume).is_none() {
        claim.merge(&json!({"status": {
            "capacity": volume.as_volume().capacity(),
            "currentVolumeAttributesClassName": attributes_class(volume),
        }}));
    }
    if claim.condition(BOUND).is_some() {
        unset_condition(claim, BOUND);
        if claim.items(&["status", "conditions"]).is_empty() {
            claim.unset(&["status", "conditions"]);
        }
    }
}
