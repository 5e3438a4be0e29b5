//! Reasons for the unbound pods that the built-in scheduler leaves alone.

use quorate_objects::{kinds::PODS, object::Object, snapshot::Stored};

use crate::{
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

/// The `schedulerName` that selects bin packing, like a Kubernetes scheduler profile with the
/// `MostAllocated` strategy.
pub(crate) const BIN_PACKING_SCHEDULER: &str = "bin-packing-scheduler";

/// Returns whether the built-in scheduler must place a pod, given that it is unbound.
pub(crate) fn is_pending(pod: &Object) -> bool {
    pod.as_pod().is_active()
        && pod.as_pod().spec().scheduling_gates().is_empty()
        && matches!(pod.as_pod().spec().scheduler_name(), None | Some("" | "default-scheduler" | BIN_PACKING_SCHEDULER))
}

/// Returns whether an object is an unbound pod that has a scheduling gate or another scheduler.
pub(crate) fn is_deferred(Stored { key, object, .. }: &Stored) -> bool {
    PODS.matches_key(key) && object.as_pod().node_name().is_none() && object.as_pod().is_active() && !is_pending(object)
}

/// Reports what a deferred pod waits for.
pub(crate) fn reconcile(_: &ClusterState<'_>, _: &ReconcileContext<'_>, pod: &Stored, decision: &mut Decision) {
    let reason = match pod.object.items(&["spec", "schedulingGates"]).first() {
        Some(gate) => format!("waiting for the removal of the scheduling gate {}", gate["name"]),
        None => {
            format!("waiting for the scheduler `{}`", pod.object.as_pod().spec().scheduler_name().unwrap_or_default())
        }
    };
    decision.explain(&pod.key, reason);
}
