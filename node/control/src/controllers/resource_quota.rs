//! ResourceQuota status controller.
//!
//! Usage increases in the transaction that creates an object. This controller recounts it to
//! account for deletions, and writes the status only if it differs.

use quorate_objects::snapshot::Stored;
use quorate_policy::admission::with_quota_status;
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::update,
    state::ClusterState,
};

/// Reconciles the status of a ResourceQuota.
pub(crate) fn reconcile(state: &ClusterState<'_>, _: &ReconcileContext<'_>, quota: &Stored, decision: &mut Decision) {
    decision.propose(update(Txn::new(), quota, &with_quota_status(quota, state.objects)));
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::REPLICASETS;
    use serde_json::{Value, json};

    use crate::testing::{Cluster, replicaset};

    fn quota(pods: u32) -> Value {
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": {"hard": {"pods": pods.to_string()}}})
    }

    #[test]
    fn quota_limits_replicas_and_sets_failure_condition() {
        let mut cluster = Cluster::with_nodes(2);
        let limits = cluster.apply(quota(3));
        let web = cluster.apply(replicaset("web", 5));
        cluster.run();
        assert_eq!(cluster.active("web").len(), 3);
        let failure = cluster.get(&web).object.condition("ReplicaFailure").cloned().unwrap();
        assert_eq!(failure["message"], "exceeded quota: shop, requested: pods=1, used: pods=3, limited: pods=3");
        assert_eq!(cluster.get(&limits).object.at(&["status", "used", "pods"]), Some(&json!("3")));

        cluster.apply(quota(5));
        cluster.run();
        assert_eq!(cluster.active("web").len(), 5);
        assert_eq!(cluster.get(&web).object.condition("ReplicaFailure"), None);
        assert_eq!(cluster.objects.list(&REPLICASETS).count(), 1);
    }

    #[test]
    fn pod_on_lost_node_does_not_use_quota() {
        let mut cluster = Cluster::with_nodes(3);
        let limits = cluster.apply(quota(3));
        cluster.apply(replicaset("web", 3));
        cluster.run();
        cluster.partitioned = vec!["n3".into()];
        cluster.advance(8);
        assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Running", "web n1 Ready"]);
        assert_eq!(cluster.get(&limits).object.at(&["status", "used", "pods"]), Some(&json!("3")));
    }

    #[test]
    fn deleted_pods_release_quota() {
        let mut cluster = Cluster::with_nodes(1);
        let limits = cluster.apply(quota(9));
        let web = cluster.apply(replicaset("web", 4));
        cluster.run();
        cluster.patch(&web, &json!({"spec": {"replicas": 1}}));
        cluster.run();
        assert_eq!(cluster.get(&limits).object.at(&["status", "used", "pods"]), Some(&json!("1")));
    }
}
