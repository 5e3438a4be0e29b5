//! Reasons for the unbound pods that the built-in scheduler leaves alone.

use quorate_objects::{kinds::PODS, object::Object, snapshot::Stored};
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::{Condition, set_condition, update},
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
pub(crate) fn reconcile(_: &ClusterState<'_>, context: &ReconcileContext<'_>, pod: &Stored, decision: &mut Decision) {
    let reason = match pod.object.items(&["spec", "schedulingGates"]).first() {
        Some(gate) => {
            let message = "Scheduling is blocked due to non-empty scheduling gates";
            let gated = Condition { kind: "PodScheduled", status: "False", reason: "SchedulingGated", message };
            let mut next = pod.object.clone();
            if set_condition(&mut next, gated, context.wall) {
                decision.propose(update(Txn::new(), pod, &next));
            }
            format!("waiting for the removal of the scheduling gate {}", gate["name"])
        }
        None => {
            format!("waiting for the scheduler `{}`", pod.object.as_pod().spec().scheduler_name().unwrap_or_default())
        }
    };
    decision.explain(&pod.key, reason);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::Cluster;

    #[test]
    fn gated_pod_says_so() {
        let mut cluster = Cluster::with_nodes(1);
        let spec = json!({"schedulingGates": [{"name": "quota"}], "containers": [{"name": "web", "image": "web:1"}]});
        let pod = cluster.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec}));
        cluster.settle();
        assert_eq!(cluster.get(&pod).object.condition("PodScheduled").unwrap()["reason"], "SchedulingGated");
    }
}
