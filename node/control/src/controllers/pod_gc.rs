//! Garbage collection of pods that their node evicted or rejected.
//!
//! An evicted pod is retained to show the cause, so repeated evictions accumulate pods. The namespaces
//! share [`MAX_EVICTED_PODS`] places for their newest ones. Other finished pods are left to their owner or the user.

use quorate_objects::snapshot::Flag;
use quorate_proto::{kv::txn::Txn, limits::fair_queue::in_turns};

use crate::{
    decision::{Decision, ReconcileContext},
    object::pod::delete_pod,
    state::ClusterState,
};

/// Number of evicted pods to retain.
const MAX_EVICTED_PODS: usize = 100;

/// Deletes the evicted pods beyond [`MAX_EVICTED_PODS`]: the oldest of the namespaces that have the most.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut evicted: Vec<_> = state
        .objects
        .flagged(Flag::EvictedPod)
        .filter(|pod| pod.object.as_pod().is_finished() && !pod.object.is_terminating())
        .collect();
    if evicted.len() > MAX_EVICTED_PODS {
        evicted.sort_by_cached_key(|pod| (pod.object.creation_time(), pod.modified));
        let by_importance = in_turns(evicted.into_iter().rev(), |pod| pod.object.namespace().map(str::to_owned));
        let surplus: Vec<_> = by_importance.skip(MAX_EVICTED_PODS).collect();
        decision.propose_each(surplus.iter().rev().map(|pod| delete_pod(Txn::new(), pod, context.wall)));
    }
    decision
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::PODS, pod::HOST_PORT_CONFLICT};
    use serde_json::json;

    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn retains_only_newest_evicted_pods() {
        let mut cluster = Cluster::with_nodes(1);
        for number in 0..MAX_EVICTED_PODS + 40 {
            let metadata = json!({"name": format!("p{number}"), "namespace": "default"});
            let reason = if number % 2 == 0 { "Evicted" } else { HOST_PORT_CONFLICT };
            let status = json!({"phase": "Failed", "reason": reason});
            cluster.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": "n1"}, "status": status}));
        }
        cluster.run();
        let stays = |name: &str| cluster.objects.find(&PODS, Some("default"), name).is_some();
        assert_eq!(cluster.objects.list(&PODS).count(), MAX_EVICTED_PODS);
        assert!(!stays("p39") && stays("p40"));
    }

    #[test]
    fn evictions_in_one_namespace_do_not_displace_those_in_another() {
        let mut cluster = Cluster::with_nodes(1);
        cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
        for number in 0..MAX_EVICTED_PODS + 10 {
            let namespace = if number == 0 { "shop" } else { "default" };
            cluster.apply(json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("p{number}"), "namespace": namespace},
                "spec": {"nodeName": "n1"}, "status": {"phase": "Failed", "reason": "Evicted"},
            }));
        }
        cluster.run();
        assert_eq!(cluster.objects.list(&PODS).count(), MAX_EVICTED_PODS);
        assert!(cluster.objects.find(&PODS, Some("shop"), "p0").is_some());
    }
}
