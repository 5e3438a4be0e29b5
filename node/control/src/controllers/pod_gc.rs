//! Removes pods that were evicted, once there are many: each stays to say why, and one that is evicted again and again leaves one each time.
//!
//! Invariant: the newest [`KEPT`] stay; what else has ended is its owner's or its user's to remove.

use quorate_objects::kinds::PODS;
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::time,
        pod::{end, is_finished, is_terminating},
    },
};

/// How many pods that were evicted stay.
const KEPT: usize = 100;

/// Removes the oldest pods that were evicted, beyond those that stay.
pub(crate) fn forget(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut evicted: Vec<_> = snapshot
        .objects
        .list(&PODS)
        .filter(|pod| is_finished(&pod.object) && !is_terminating(&pod.object))
        .filter(|pod| pod.object.text(&["status", "reason"]) == Some("Evicted"))
        .collect();
    if evicted.len() > KEPT {
        evicted.sort_by_cached_key(|pod| (time(&pod.object, &["metadata", "creationTimestamp"]), pod.modified));
        evicted.truncate(evicted.len() - KEPT);
        decision.propose_each(evicted.iter().map(|pod| end(Txn::new(), pod, moment.wall)));
    }
    decision
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn the_newest_that_were_evicted_stay_and_say_why() {
        let mut cluster = Cluster::of_nodes(1);
        for number in 0..KEPT + 40 {
            let metadata = json!({"name": format!("p{number}"), "namespace": "default"});
            let status = json!({"phase": "Failed", "reason": "Evicted"});
            cluster.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": "n1"}, "status": status}));
        }
        cluster.run();
        let stays = |name: &str| cluster.objects.find(&PODS, Some("default"), name).is_some();
        assert_eq!(cluster.objects.list(&PODS).count(), KEPT);
        assert!(!stays("p39") && stays("p40"));
    }
}
