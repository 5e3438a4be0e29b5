//! Checks of the pods that a move or a restore must replace.
//!
//! Resources, taints and affinity need the scheduler, so the controller checks them when a move starts.

use std::collections::BTreeMap;

use quorate_objects::{
    compose::is_scheduled_run,
    kinds::{DAEMONSETS, PERSISTENTVOLUMECLAIMS},
    object::Object,
    pod::container_options::PodDefinition,
    snapshot::{Snapshot, Stored},
};

use super::error::CreateError;
use crate::persistent_volume;

/// Returns the unfinished pods that use any of the claims, by name.
#[must_use]
pub fn pods_using<'a>(snapshot: &'a Snapshot, claims: &[&Object]) -> Vec<&'a Stored> {
    let mut pods = BTreeMap::new();
    for claim in claims {
        for pod in snapshot.pods_using_claim(claim) {
            if !pod.object.as_pod().is_finished() {
                pods.insert(&pod.key, &**pod);
            }
        }
    }
    pods.into_values().collect()
}

/// Checks that the bound pods of the claims can be deleted without a loss.
///
/// # Errors
/// Fails if a claim is a pod's ephemeral volume or, without `force`, if a pod has no controller.
pub fn check_replaceable_pods(snapshot: &Snapshot, claims: &[&Object], force: bool) -> Result<(), CreateError> {
    for pod in pods_using(snapshot, claims) {
        let pod = &pod.object;
        if !pod.as_pod().is_active() || pod.as_pod().node_name().is_none() {
            continue;
        }
        if let Some(claim) = claims.iter().find(|claim| claim.is_controlled_by(pod)) {
            return Err(CreateError::Ephemeral { claim: claim.name().to_owned(), pod: pod.name().to_owned() });
        }
        if !force && !pod.has_controller() && !is_scheduled_run(pod) {
            return Err(CreateError::BarePod { pod: pod.name().to_owned() });
        }
    }
    Ok(())
}

/// Checks that the pods of the claims can follow them to another node, and to `target` if it is known.
///
/// # Errors
/// Fails if a pod's controller, its `nodeSelector` or another of its claims keeps it from that.
pub fn check_movable_pods(snapshot: &Snapshot, claims: &[&Object], target: Option<&Object>) -> Result<(), CreateError> {
    for pod in pods_using(snapshot, claims) {
        let pod = &pod.object;
        let is_bound = pod.as_pod().node_name().is_some();
        // A bound pod without a controller is deleted for good, so it need not fit anywhere.
        if !pod.as_pod().is_active() || (is_bound && !pod.has_controller()) {
            continue;
        }
        if is_bound && let Some(owner) = pinning_owner(snapshot, pod) {
            return Err(CreateError::PinnedPod { pod: pod.name().to_owned(), owner });
        }
        let Some(target) = target else { continue };
        let selector = pod.as_pod().spec().node_selector();
        if selector.into_iter().any(|(label, value)| target.label(label) != Some(value)) {
            return Err(CreateError::NodeSelector { pod: pod.name().to_owned(), node: target.name().to_owned() });
        }
        for name in pod.as_pod().named_claims() {
            let is_moved = claims.iter().any(|claim| claim.name() == name);
            if !is_moved && !is_available_on(snapshot, pod, name, target) {
                return Err(CreateError::TiedClaim {
                    pod: pod.name().to_owned(),
                    claim: name.to_owned(),
                    node: target.name().to_owned(),
                });
            }
        }
    }
    Ok(())
}

/// Returns whether the `nodeName`, the `nodeSelector` and the node affinity of a workload allow a node.
#[must_use]
pub fn allows_node(workload: &Object, node: &Object) -> bool {
    let Some(PodDefinition { spec, .. }) = PodDefinition::find(workload) else { return true };
    let has_name = spec["nodeName"].as_str().is_none_or(|name| name.is_empty() || name == node.name());
    let mut selector = spec["nodeSelector"].as_object().into_iter().flatten();
    let has_labels = selector.all(|(label, value)| node.label(label) == value.as_str());
    let affinity = spec.pointer("/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution");
    has_name && has_labels && affinity.is_none_or(|required| persistent_volume::selects_node(required, node))
}

/// Returns the kind of a pod's controller, if that would create the replacement on the same node.
fn pinning_owner(snapshot: &Snapshot, pod: &Object) -> Option<String> {
    let owner = pod.controller()?;
    if owner.kind == DAEMONSETS.kind {
        return Some(owner.kind);
    }
    let controller = snapshot.get(&snapshot.owner_key(pod.namespace(), &owner)?)?;
    let named = controller.object.as_workload().pod_spec().node_name()?;
    (pod.as_pod().node_name() == Some(named)).then_some(owner.kind)
}

/// Returns whether a node can mount one of a pod's claims. A claim without a volume follows the pod.
fn is_available_on(snapshot: &Snapshot, pod: &Object, claim: &str, node: &Object) -> bool {
    let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), claim);
    let volume = claim.and_then(|claim| snapshot.named_volume(&claim.object));
    volume.is_none_or(|volume| persistent_volume::is_accessible_from(&volume.object, node))
}
