//! Whether a pod on a lost node gets a replacement without an operator's intervention.
//!
//! The rules follow `taint_eviction` and `replicated_volume::failover`.

use quorate_objects::{
    k8s::api::core::v1::Taint,
    kinds::{DAEMONSETS, JOBS, PERSISTENTVOLUMECLAIMS, REPLICASETS, REPLICATIONCONTROLLERS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::rpc::node_loss::{PodOutcome, VolumeLoss};
use quorate_storage::{csi, persistent_volume, replicated_volume::Slot};
use serde_json::Value;

use crate::{
    controllers::job,
    object::taint::{self, NO_EXECUTE, UNREACHABLE},
};

const RELEASE_HINT: &str = "once the machine is off, give its node the taint `node.kubernetes.io/out-of-service`";

/// The reason why a pod does not simply move, with its remedy.
pub(super) struct Setback {
    pub(super) outcome: PodOutcome,
    pub(super) cause: String,
    pub(super) hint: &'static str,
}

impl Setback {
    pub(super) fn new(outcome: PodOutcome, cause: impl Into<String>, hint: &'static str) -> Self {
        Self { outcome, cause: cause.into(), hint }
    }
}

/// Checks that a pod on an unreachable node is replaced. `stranded` are the claims whose data is only there.
pub(super) fn check_after_loss(
    objects: &Snapshot,
    pod: &Object,
    lost: &Object,
    stranded: &[VolumeLoss],
    keeps_quorum: bool,
) -> Result<(), Setback> {
    let mut fails_over = false;
    let mut held_claim = None;
    for name in pod.as_pod().named_claims() {
        let Some(claim) = objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name) else { continue };
        let Some(volume) = objects.named_volume(&claim.object) else { continue };
        let volume = &volume.object;
        let is_claim =
            |loss: &VolumeLoss| loss.object.name == name && loss.object.namespace.as_deref() == pod.namespace();
        // The scheduler does not know that a host path is on one node, so it moves such a pod.
        let ties_pod =
            persistent_volume::is_provisioned(volume) || volume.as_volume().required_node_affinity().is_some();
        if ties_pod && stranded.iter().any(is_claim) {
            let cause = format!("the data of its claim {name} is only on {}", lost.name());
            let hint = "use a claim of the class `replicated`, or be ready to run `quorate restore` from a backup";
            return Err(Setback::new(PodOutcome::DataOnNode, cause, hint));
        }
        let stays_attached = csi::driver_of(volume).is_some() && !volume.as_storage().is_shared();
        if Slot::of(volume).is_some() {
            fails_over = true;
        } else if stays_attached || claim.object.as_storage().has_access_mode("ReadWriteOncePod") {
            held_claim = Some(name);
        }
    }
    check_controller(objects, pod)?;
    if !keeps_quorum {
        let cause = "nothing is replaced without a quorum";
        return Err(Setback::new(PodOutcome::NoQuorum, cause, "keep three healthy voters"));
    }
    if let Some(claim) = held_claim {
        let cause = format!("its claim {claim} stays with a node that may still write to it");
        return Err(Setback::new(PodOutcome::NotReplaced, cause, RELEASE_HINT));
    }
    // A failover deletes the volume's pods, whatever their controller and their tolerations.
    if fails_over { Ok(()) } else { check_eviction(objects, pod) }
}

/// Checks that a pod would be created again, for any node, if it were deleted.
pub(super) fn check_controller(objects: &Snapshot, pod: &Object) -> Result<(), Setback> {
    let not_replaced = |cause: &str, hint| Err(Setback::new(PodOutcome::NotReplaced, cause, hint));
    let Some(owner) = pod.controller() else {
        return not_replaced("it has no controller that would replace it", "run it in a Deployment");
    };
    if owner.kind == DAEMONSETS.kind {
        return not_replaced("the pod of a DaemonSet does not move", "let the DaemonSet select more nodes");
    }
    let controller = objects.owner_key(pod.namespace(), &owner).and_then(|key| objects.get(&key));
    let named = controller.and_then(|controller| controller.object.as_workload().pod_spec().node_name());
    if named.is_some_and(|name| !name.is_empty()) {
        return not_replaced("its template has a `nodeName`", "use a selector that matches several nodes");
    }
    Ok(())
}

/// Checks that a pod is evicted from an unreachable node, and that its controller does not wait for its end.
fn check_eviction(objects: &Snapshot, pod: &Object) -> Result<(), Setback> {
    let unreachable = Taint { key: UNREACHABLE.to_owned(), effect: NO_EXECUTE.to_owned(), ..Taint::default() };
    let toleration = taint::tolerations(pod).into_iter().find(|own| taint::tolerates(own, &unreachable));
    if toleration.is_some_and(|toleration| toleration.toleration_seconds.is_none()) {
        let cause = "it tolerates an unreachable node without a limit";
        return Err(Setback::new(PodOutcome::NotReplaced, cause, "give the toleration `tolerationSeconds`"));
    }
    if objects.controller_of(&JOBS, pod).is_some_and(|job| !job::replaces_lost_pods(&job.object)) {
        let cause = "its Job waits for the end of a lost pod, or fails with it";
        let hint = "use a `backoffLimit` above 0, and the `podReplacementPolicy` `TerminatingOrFailed`";
        return Err(Setback::new(PodOutcome::NotReplaced, cause, hint));
    }
    let replacing_kinds = [&REPLICASETS, &REPLICATIONCONTROLLERS, &JOBS];
    match pod.controller() {
        Some(owner) if !replacing_kinds.iter().any(|kind| kind.kind == owner.kind) => {
            let cause = format!("a {} waits for a pod that may still be running", owner.kind);
            Err(Setback::new(PodOutcome::NotReplaced, cause, RELEASE_HINT))
        }
        _ => Ok(()),
    }
}

/// Returns the pending pod that would replace a pod.
pub(super) fn build(pod: &Object) -> Result<Object, Setback> {
    if pod.as_pod().has_resource_claims() {
        let cause = "the allocation of devices for its resource claims is not simulated";
        return Err(Setback::new(PodOutcome::Unknown, cause, "check that another node has free devices of its class"));
    }
    let mut replacement = pod.clone();
    replacement.unset(&["spec", "nodeName"]);
    replacement.unset(&["status", "nominatedNodeName"]);
    if pod.as_pod().has_ephemeral_volume() {
        // The replacement gets new ephemeral volumes, so the present ones must not tie it to the node.
        let mut volumes: Vec<Value> = pod.as_pod().spec().volumes().as_json().to_vec();
        volumes.retain(|volume| volume["ephemeral"].is_null());
        replacement.set(&["spec", "volumes"], volumes);
    }
    Ok(replacement)
}
