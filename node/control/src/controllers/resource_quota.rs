//! Keeps each resource quota's status true: what it bounds, and how much of that is used.
//!
//! Whoever makes an object counts it at once; here is seen what went away.
//!
//! Invariant: a status that is true is not written.

use quorate_objects::{admission::status, kinds::RESOURCEQUOTAS};
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::edit::update,
};

/// Writes what has changed.
pub(crate) fn account(snapshot: &Snapshot<'_>, _: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    for quota in snapshot.objects.list(&RESOURCEQUOTAS) {
        decision.propose(update(Txn::new(), quota, &status(quota, snapshot.objects)));
    }
    decision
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
    fn a_set_gets_as_many_pods_as_its_quota_lets_in_and_says_what_it_lacks() {
        let mut cluster = Cluster::of_nodes(2);
        let limits = cluster.apply(quota(3));
        let web = cluster.apply(replicaset("web", 5));
        cluster.run();
        assert_eq!(cluster.active("web").len(), 3);
        let failure = cluster.get(&web).object.condition("ReplicaFailure").cloned().unwrap();
        assert_eq!(failure["message"], "quota shop is exceeded: 1 more of pods, 3 of 3 are used");
        assert_eq!(cluster.get(&limits).object.at(&["status", "used", "pods"]), Some(&json!("3")));

        cluster.apply(quota(5));
        cluster.run();
        assert_eq!(cluster.active("web").len(), 5);
        assert_eq!(cluster.get(&web).object.condition("ReplicaFailure"), None);
        assert_eq!(cluster.objects.list(&REPLICASETS).count(), 1);
    }

    #[test]
    fn a_pod_that_is_lost_with_its_node_does_not_take_the_room_of_its_successor() {
        let mut cluster = Cluster::of_nodes(3);
        let limits = cluster.apply(quota(3));
        cluster.apply(replicaset("web", 3));
        cluster.run();
        cluster.cut = vec!["n3".into()];
        cluster.pass(8);
        assert_eq!(cluster.show(), ["web n1 Ready", "web n2 Ready", "web n3 Terminating", "web n1 Ready"]);
        assert_eq!(cluster.get(&limits).object.at(&["status", "used", "pods"]), Some(&json!("3")));
    }

    #[test]
    fn what_goes_away_is_no_longer_counted() {
        let mut cluster = Cluster::of_nodes(1);
        let limits = cluster.apply(quota(9));
        let web = cluster.apply(replicaset("web", 4));
        cluster.run();
        cluster.patch(&web, &json!({"spec": {"replicas": 1}}));
        cluster.run();
        assert_eq!(cluster.get(&limits).object.at(&["status", "used", "pods"]), Some(&json!("1")));
    }
}
